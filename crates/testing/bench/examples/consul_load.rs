//! Load tests for this server or Consul. Each client has its own keep-alive connection, and sends
//! the next request when the response arrives.
//!
//!     consul_load put|get|txn ENDPOINTS CLIENTS SECONDS [KEYS [BYTES]]
//!     consul_load parked      ENDPOINTS QUERIES SECONDS     blocking queries on one key
//!
//! `txn` writes one key and reads another. The first three print one line of results. `parked`
//! prints `ready` when all queries are sent, writes the key when it reads a line from standard
//! input, and prints the latencies of the queries. SECONDS is its timeout.

use std::io::BufRead;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The number of connections that are opened at the same time. It must fit in the server's
/// backlog.
const PARALLEL_CONNECTS: usize = 64;
/// The key of `parked`.
const BLOCKING_KEY: &str = "/v1/kv/awaited";

type Res<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The command line.
#[derive(Clone)]
struct ConsulLoad {
    /// Which test: `put`, `get`, `txn` or `parked`.
    name: String,
    endpoints: Vec<SocketAddr>,
    clients: usize,
    duration: Duration,
    /// The number of different keys.
    keys: u64,
    value: Bytes,
}

/// A keep-alive connection.
struct ConsulLoadClient {
    sender: SendRequest<Full<Bytes>>,
    host: String,
}

/// The measurements of one client, or of all.
#[derive(Default)]
struct ConsulMeasurements {
    latencies: Vec<Duration>,
    errors: u64,
}

impl ConsulLoadClient {
    async fn connect(server: SocketAddr) -> Res<ConsulLoadClient> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(ConsulLoadClient { sender, host: server.to_string() })
    }

    /// Sends a request. Returns the response's status, its `X-Consul-Index` and its body.
    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Res<(StatusCode, u64, Bytes)> {
        let request = Request::builder().method(method).uri(path).header("host", &self.host);
        self.sender.ready().await?;
        let response = self.sender.send_request(request.body(Full::new(body))?).await?;
        let index = response.headers().get("x-consul-index").and_then(|index| index.to_str().ok());
        let index = index.and_then(|index| index.parse().ok()).unwrap_or(0);
        let status = response.status();
        Ok((status, index, response.into_body().collect().await?.to_bytes()))
    }
}

impl ConsulLoad {
    fn parse(args: &[String]) -> Option<ConsulLoad> {
        let number = |index: usize, default: u64| match args.get(index) {
            Some(arg) => arg.parse().ok(),
            None => Some(default),
        };
        let endpoints = args.get(1)?.split(',').map(|endpoint| endpoint.parse().ok());
        let is_valid = ["put", "get", "txn", "parked"].contains(&args.first()?.as_str());
        is_valid.then_some(())?;
        Some(ConsulLoad {
            name: args.first()?.clone(),
            endpoints: endpoints.collect::<Option<Vec<_>>>()?,
            clients: args.get(2)?.parse().ok()?,
            duration: Duration::try_from_secs_f64(args.get(3)?.parse().ok()?).ok()?,
            keys: number(4, 10_000)?.max(1),
            value: vec![b'x'; usize::try_from(number(5, 256)?).ok()?].into(),
        })
    }

    /// The server of a client. The clients are spread over all servers.
    fn endpoint(&self, client: usize) -> SocketAddr {
        self.endpoints[client % self.endpoints.len()]
    }

    async fn run(&self) -> Res<()> {
        let mut clients = Vec::new();
        for number in 0..self.clients {
            clients.push(ConsulLoadClient::connect(self.endpoint(number)).await?);
        }
        if self.name != "put" {
            self.write_all_keys(&mut clients[0]).await?;
        }
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for (number, client) in clients.into_iter().enumerate() {
            let load = self.clone();
            let end = start + self.duration;
            tasks.spawn(async move { load.run_client(client, number, end).await });
        }
        let mut all = ConsulMeasurements::default();
        while let Some(measurements) = tasks.join_next().await {
            let measurements = measurements?;
            all.latencies.extend(measurements.latencies);
            all.errors += measurements.errors;
        }
        self.report(all, start.elapsed());
        Ok(())
    }

    /// Writes all keys, so that each read finds one. A transaction has up to 64 operations.
    async fn write_all_keys(&self, client: &mut ConsulLoadClient) -> Res<()> {
        let keys: Vec<u64> = (0..self.keys).collect();
        for keys in keys.chunks(64) {
            let operations: Vec<String> = keys.iter().map(|key| self.set(*key, 0)).collect();
            let body = format!("[{}]", operations.join(","));
            let (status, _, message) = client.send(Method::PUT, "/v1/txn", body.into()).await?;
            if status != StatusCode::OK {
                return Err(format!("{status}: {}", String::from_utf8_lossy(&message)).into());
            }
        }
        Ok(())
    }

    /// A value that contains the number. A server might skip a write that changes nothing.
    fn value(&self, number: u64) -> Bytes {
        let head = format!("{number:016x}");
        let head = &head.as_bytes()[..head.len().min(self.value.len())];
        [head, &self.value[head.len()..]].concat().into()
    }

    /// The JSON of a transaction's operation that writes a key.
    fn set(&self, key: u64, number: u64) -> String {
        let value = STANDARD.encode(self.value(number));
        format!(r#"{{"KV":{{"Verb":"set","Key":"k{key:07}","Value":"{value}"}}}}"#)
    }

    /// Sends requests on one connection until `end`.
    async fn run_client(
        &self,
        mut client: ConsulLoadClient,
        number: usize,
        end: Instant,
    ) -> ConsulMeasurements {
        let mut measurements = ConsulMeasurements::default();
        // Xorshift: cheap, and the same keys in every run.
        let mut random = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number as u64 + 1);
        loop {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let key = random % self.keys;
            let sent_at = Instant::now();
            if sent_at >= end {
                return measurements;
            }
            if self.send_request(&mut client, key, random).await {
                measurements.latencies.push(sent_at.elapsed());
                continue;
            }
            measurements.errors += 1;
            if client.sender.is_closed() {
                match ConsulLoadClient::connect(self.endpoint(number)).await {
                    Ok(new_client) => client = new_client,
                    Err(_) => return measurements,
                }
            }
        }
    }

    /// Sends one request. Returns whether it succeeded.
    async fn send_request(&self, client: &mut ConsulLoadClient, key: u64, number: u64) -> bool {
        let path = format!("/v1/kv/k{key:07}");
        let response = match self.name.as_str() {
            "put" => client.send(Method::PUT, &path, self.value(number)).await,
            "get" => client.send(Method::GET, &path, Bytes::new()).await,
            _ => {
                let other = (key + 1) % self.keys;
                let get = format!(r#"{{"KV":{{"Verb":"get","Key":"k{other:07}"}}}}"#);
                let body = format!("[{},{get}]", self.set(key, number));
                client.send(Method::PUT, "/v1/txn", body.into()).await
            }
        };
        match response {
            Ok((StatusCode::OK, _, body)) => self.name != "put" || body.starts_with(b"true"),
            _ => false,
        }
    }

    /// Prints a line with the results of all clients.
    fn report(&self, mut all: ConsulMeasurements, elapsed: Duration) {
        all.latencies.sort_unstable();
        println!(
            "op={} clients={} ops={} errs={} ops_s={:.0} p50_us={} p99_us={} max_us={}",
            self.name,
            self.clients,
            all.latencies.len(),
            all.errors,
            all.latencies.len() as f64 / elapsed.as_secs_f64(),
            percentile(&all.latencies, 50),
            percentile(&all.latencies, 99),
            percentile(&all.latencies, 100)
        );
    }

    /// Sends blocking queries, and measures the time from a write until all have a response.
    async fn blocking_queries(&self) -> Res<()> {
        let mut writer = ConsulLoadClient::connect(self.endpoint(0)).await?;
        writer.send(Method::PUT, BLOCKING_KEY, Bytes::from_static(b"old")).await?;
        let (status, index, _) = writer.send(Method::GET, BLOCKING_KEY, Bytes::new()).await?;
        if status != StatusCode::OK || index == 0 {
            return Err(format!("reading {BLOCKING_KEY} failed with status {status}").into());
        }
        let connects = Arc::new(Semaphore::new(PARALLEL_CONNECTS));
        // The channel closes when every task has dropped its sender.
        let (connecting, mut all_connected) = tokio::sync::mpsc::channel(1);
        let mut queries = JoinSet::new();
        for number in 0..self.clients {
            let server = self.endpoint(number);
            let (connects, connecting) = (Arc::clone(&connects), connecting.clone());
            queries.spawn(async move {
                let permit = connects.acquire().await?;
                let mut client = ConsulLoadClient::connect(server).await?;
                drop((permit, connecting));
                let path = format!("{BLOCKING_KEY}?index={index}&wait=600s");
                let (status, ..) = client.send(Method::GET, &path, Bytes::new()).await?;
                Res::Ok((status == StatusCode::OK).then(Instant::now))
            });
        }
        drop(connecting);
        let _closed: Option<()> =
            tokio::time::timeout(self.duration, all_connected.recv())
                .await
                .map_err(|_| "timed out while connecting: the server may limit its connections")?;
        println!("ready");
        tokio::task::spawn_blocking(|| std::io::stdin().lock().read_line(&mut String::new()))
            .await??;
        let start = Instant::now();
        writer.send(Method::PUT, BLOCKING_KEY, Bytes::from_static(b"new")).await?;
        let write_latency = start.elapsed();
        let results = tokio::time::timeout(self.duration, queries.join_all()).await?;
        let (mut latencies, mut errors) = (Vec::new(), 0);
        for result in results {
            match result {
                Ok(Some(end)) => latencies.push(end.saturating_duration_since(start)),
                _ => errors += 1,
            }
        }
        latencies.sort_unstable();
        println!(
            "op=parked clients={} errs={errors} written_us={} p50_us={} all_us={}",
            self.clients,
            write_latency.as_micros(),
            percentile(&latencies, 50),
            percentile(&latencies, 100)
        );
        Ok(())
    }
}

/// A percentile of the latencies in microseconds.
fn percentile(sorted: &[Duration], percent: usize) -> u128 {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * percent / 100).map_or(0, Duration::as_micros)
}

#[tokio::main]
async fn main() -> Res<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match ConsulLoad::parse(&args).filter(|load| load.clients > 0) {
        Some(load) if load.name == "parked" => load.blocking_queries().await,
        Some(load) => load.run().await,
        None => {
            Err("usage: consul_load put|get|txn|parked ENDPOINTS CLIENTS SECONDS [KEYS [BYTES]]"
                .into())
        }
    }
}
