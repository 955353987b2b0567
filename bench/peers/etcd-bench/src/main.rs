//! A closed-loop load generator for etcd's API. The benchmark `etcd` uses it for both sides.
//!
//! ```text
//! etcd-bench put|lin|ser ENDPOINTS CLIENTS CONNECTIONS SECONDS [KEYS] [VALUE_BYTES]
//! etcd-bench watch ENDPOINTS WATCHERS CONNECTIONS SECONDS [PUTS_PER_SECOND]
//! ```
//!
//! `lin` and `ser` are linearizable and serializable reads. Without a rate, `watch` writes as fast
//! as one client can. ENDPOINTS is a list of `host:port` with commas; connections go to each in
//! turn. The last line of the output has the rate, and the latencies in microseconds.

use etcd_client::{Client, EventType, GetOptions, WatchOptions};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn quantile(v: &[u32], p: f64) -> u32 {
    if v.is_empty() {
        return 0;
    }
    v[((v.len() - 1) as f64 * p).round() as usize]
}

fn key(i: u64) -> String {
    format!("k{i:07}")
}

async fn connect(endpoints: &[String], n: usize) -> Fallible<Vec<Client>> {
    let mut v = Vec::new();
    for i in 0..n {
        v.push(Client::connect([&endpoints[i % endpoints.len()]], None).await?);
    }
    Ok(v)
}

fn report(
    op: &str,
    clients: usize,
    conns: usize,
    secs: f64,
    ops: u64,
    errs: u64,
    latencies: &mut [u32],
) {
    latencies.sort_unstable();
    println!(
        "op={op} clients={clients} conns={conns} secs={secs:.2} ops={ops} errs={errs} ops_s={:.0} p50_us={} p90_us={} p99_us={} max_us={}",
        ops as f64 / secs,
        quantile(latencies, 0.5),
        quantile(latencies, 0.9),
        quantile(latencies, 0.99),
        latencies.last().copied().unwrap_or(0)
    );
}

async fn load(
    op: String,
    endpoints: Vec<String>,
    clients: usize,
    connections: usize,
    secs: f64,
    keys: u64,
    value_bytes: usize,
) -> Fallible<()> {
    let pool = connect(&endpoints, connections).await?;
    let value = "x".repeat(value_bytes);
    let full = pool[0].clone().get(key(keys - 1), None).await?.count() == 1;
    if op != "put" && !full {
        // Reads need the keys: 32 writers create them.
        let mut tasks = Vec::new();
        for w in 0..32u64 {
            let mut c = pool[w as usize % pool.len()].clone();
            let value = value.clone();
            tasks.push(tokio::spawn(async move {
                let mut i = w;
                while i < keys {
                    c.put(key(i), value.clone(), None).await?;
                    i += 32;
                }
                Ok::<_, etcd_client::Error>(())
            }));
        }
        for h in tasks {
            h.await??;
        }
    }
    let stop = Arc::new(AtomicBool::new(false));
    let errs = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let mut tasks = Vec::new();
    for w in 0..clients {
        let mut c = pool[w % pool.len()].clone();
        let (stop, errs, op, value) = (stop.clone(), errs.clone(), op.clone(), value.clone());
        tasks.push(tokio::spawn(async move {
            let mut latencies: Vec<u32> = Vec::new();
            let mut r = 0x9E3779B97F4A7C15u64.wrapping_mul(w as u64 + 1);
            while !stop.load(Relaxed) {
                r ^= r << 13;
                r ^= r >> 7;
                r ^= r << 17;
                let k = key(r % keys);
                let t = Instant::now();
                let ok = match op.as_str() {
                    "put" => c.put(k, value.clone(), None).await.is_ok(),
                    "lin" => c.get(k, None).await.is_ok(),
                    _ => c.get(k, Some(GetOptions::new().with_serializable())).await.is_ok(),
                };
                if ok {
                    latencies.push(t.elapsed().as_micros() as u32);
                } else {
                    errs.fetch_add(1, Relaxed);
                }
            }
            latencies
        }));
    }
    tokio::time::sleep(Duration::from_secs_f64(secs)).await;
    stop.store(true, Relaxed);
    let mut all = Vec::new();
    for h in tasks {
        all.extend(h.await?);
    }
    let elapsed = start.elapsed().as_secs_f64();
    let n = all.len() as u64;
    report(&op, clients, connections, elapsed, n, errs.load(Relaxed), &mut all);
    Ok(())
}

async fn watch(
    endpoints: Vec<String>,
    watchers: usize,
    connections: usize,
    secs: f64,
    rate: f64,
) -> Fallible<()> {
    let pool = connect(&endpoints, connections).await?;
    let base = Instant::now();
    let mut tasks = Vec::new();
    let ready = Arc::new(AtomicU64::new(0));
    for w in 0..watchers {
        let mut c = pool[w % pool.len()].clone();
        let ready = ready.clone();
        tasks.push(tokio::spawn(async move {
            let mut latencies: Vec<u32> = Vec::new();
            let (_h, mut stream) = c.watch("w/", Some(WatchOptions::new().with_prefix())).await?;
            ready.fetch_add(1, Relaxed);
            'o: while let Some(m) = stream.message().await? {
                for e in m.events() {
                    if e.event_type() != EventType::Put {
                        continue;
                    }
                    if let Some(kv) = e.kv() {
                        let s = kv.value_str()?;
                        if s == "end" {
                            break 'o;
                        }
                        let t: u64 = s.parse().unwrap();
                        latencies.push((base.elapsed().as_micros() as u64 - t) as u32);
                    }
                }
            }
            Ok::<_, etcd_client::Error>(latencies)
        }));
    }
    while ready.load(Relaxed) < watchers as u64 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut w = Client::connect([&endpoints[0]], None).await?;
    let start = Instant::now();
    let mut puts = 0u64;
    while start.elapsed().as_secs_f64() < secs {
        if rate > 0.0 {
            let due = Duration::from_secs_f64(puts as f64 / rate);
            if let Some(d) = due.checked_sub(start.elapsed()) {
                tokio::time::sleep(d).await;
            }
        }
        w.put("w/k", (base.elapsed().as_micros() as u64).to_string(), None).await?;
        puts += 1;
    }
    let put_secs = start.elapsed().as_secs_f64();
    w.put("w/k", "end", None).await?;
    let mut all = Vec::new();
    for h in tasks {
        all.extend(h.await??);
    }
    let n = all.len() as u64;
    let elapsed = start.elapsed().as_secs_f64();
    println!(
        "# puts={puts} puts_s={:.0} expected_events={}",
        puts as f64 / put_secs,
        puts * watchers as u64
    );
    report("watch_event", watchers, connections, elapsed, n, 0, &mut all);
    Ok(())
}

#[tokio::main]
async fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let argument = |index: usize, default: &str| -> String {
        arguments.get(index).cloned().unwrap_or_else(|| default.into())
    };
    let op = argument(1, "");
    let endpoints: Vec<String> =
        argument(2, "127.0.0.1:2379").split(',').map(String::from).collect();
    let clients: usize = argument(3, "16").parse()?;
    let connections = argument(4, "4").parse::<usize>()?.max(1);
    let secs: f64 = argument(5, "5").parse()?;
    match op.as_str() {
        "put" | "lin" | "ser" => {
            let (keys, value_bytes) = (argument(6, "10000").parse()?, argument(7, "256").parse()?);
            load(op, endpoints, clients, connections, secs, keys, value_bytes).await
        }
        "watch" => watch(endpoints, clients, connections, secs, argument(6, "0").parse()?).await,
        _ => {
            Err("usage: etcd-bench put|lin|ser|watch ENDPOINTS CLIENTS CONNECTIONS SECONDS".into())
        }
    }
}
