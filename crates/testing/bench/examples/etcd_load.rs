//! Load tests that `etcd-bench` does not have, for this server or etcd, without TLS:
//!
//!     etcd_load mixed ENDPOINTS CLIENTS CONNECTIONS SECONDS [KEYS [BYTES]]  90 % reads, 10 % puts
//!     etcd_load lease ENDPOINTS CLIENTS CONNECTIONS SECONDS  lease keepalives
//!     etcd_load gap ENDPOINT 1 1 SECONDS                     longest time between puts
//!     etcd_load wait ENDPOINT 1 1 SECONDS                    waits for a read
//!
//! `mixed` and `lease` print a line in the format of `etcd-bench`. `gap` measures how long an
//! outage lasts for clients: it prints `ready` after the first put, and at the end `gap_us=N`, the
//! number of puts, and whether the outage was over. `wait` prints `ready`, or fails after the given
//! time.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use pontoon_api_etcd::client;
use pontoon_api_etcd::proto::{
    LeaseGrantRequest, LeaseId, LeaseResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use pontoon_grpc::client::{GrpcClient, GrpcError};
use tokio::task::JoinSet;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The TTL of leases in seconds, longer than any run.
const TTL: i64 = 600;
/// The timeout of a put of `gap`. It is short, because a new leader may be elected in the meantime.
const PUT_TIMEOUT: Duration = Duration::from_millis(200);
/// The pause before a failed call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

type Res<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The command line.
#[derive(Clone)]
struct EtcdLoad {
    /// Which load: `mixed`, `lease`, `gap` or `wait`.
    name: String,
    endpoints: Vec<SocketAddr>,
    clients: usize,
    connections: usize,
    /// How long the load runs. For `wait`, the timeout.
    duration: Duration,
    /// The number of different keys.
    keys: u64,
    /// The size of values.
    value_bytes: usize,
}

/// The measurements of one client, or of all.
#[derive(Default)]
struct EtcdMeasurements {
    /// Of the successful calls.
    latencies: Vec<Duration>,
    /// The number of failed calls.
    errors: u64,
}

impl EtcdLoad {
    fn parse(args: &[String]) -> Option<EtcdLoad> {
        // `None` if the argument is missing.
        let number = |index: usize| args.get(index).map(|arg| arg.parse::<u64>());
        let endpoints = args.get(1)?.split(',').map(|endpoint| endpoint.parse().ok());
        Some(EtcdLoad {
            name: args.first()?.clone(),
            endpoints: endpoints.collect::<Option<Vec<_>>>()?,
            clients: args.get(2)?.parse().ok()?,
            connections: args.get(3)?.parse().ok()?,
            duration: Duration::try_from_secs_f64(args.get(4)?.parse().ok()?).ok()?,
            keys: number(5).unwrap_or(Ok(10_000)).ok()?.max(1),
            value_bytes: usize::try_from(number(6).unwrap_or(Ok(256)).ok()?).ok()?,
        })
    }

    async fn run(&self) -> Res<()> {
        match self.name.as_str() {
            "gap" => return self.gap().await,
            "wait" => return self.wait().await,
            _ => {}
        }
        // The connections are distributed among the endpoints, and the clients among the
        // connections.
        let mut pool = Vec::new();
        for number in 0..self.connections.max(1) {
            pool.push(client::connect(self.endpoints[number % self.endpoints.len()]).await?);
        }
        let start = Instant::now();
        let mut clients = JoinSet::new();
        for number in 0..self.clients {
            let (load, client) = (self.clone(), pool[number % pool.len()].clone());
            let end = start + self.duration;
            clients.spawn(async move {
                match load.name.as_str() {
                    "mixed" => load.mixed(client, number as u64, end).await,
                    // `lease`: `main` accepts no other names.
                    _ => load.lease(client, end).await,
                }
            });
        }
        let mut all = EtcdMeasurements::default();
        while let Some(measurements) = clients.join_next().await {
            let measurements = measurements??;
            all.latencies.extend(measurements.latencies);
            all.errors += measurements.errors;
        }
        self.report(all, start.elapsed());
        Ok(())
    }

    /// Repeats nine linearizable reads and a put. Each client, by its number, begins at another
    /// point of this sequence, so that their puts do not coincide.
    async fn mixed(
        &self,
        client: GrpcClient,
        number: u64,
        end: Instant,
    ) -> Result<EtcdMeasurements, GrpcError> {
        let mut measurements = EtcdMeasurements::default();
        let value = vec![b'x'; self.value_bytes];
        // Xorshift: cheap, and the same keys in every run.
        let mut random = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number + 1);
        for turn in number.. {
            let sent_at = Instant::now();
            if sent_at >= end {
                break;
            }
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let key = format!("k{:07}", random % self.keys);
            let result = if turn % 10 == 0 {
                put(&client, key, value.clone()).await
            } else {
                get(&client, key).await
            };
            measurements.add(result.is_ok(), sent_at);
        }
        Ok(measurements)
    }

    /// Renews one lease, again as soon as each response arrives.
    async fn lease(&self, client: GrpcClient, end: Instant) -> Result<EtcdMeasurements, GrpcError> {
        let grant = LeaseGrantRequest { ttl: TTL, id: 0 };
        let lease: LeaseResponse = client.call(GRANT, &grant).await?;
        let id = LeaseId { id: lease.id };
        let mut stream = client.stream(KEEP_ALIVE, &id).await?;
        stream.receive::<LeaseResponse>().await?;
        let mut measurements = EtcdMeasurements::default();
        loop {
            let sent_at = Instant::now();
            if sent_at >= end {
                return Ok(measurements);
            }
            stream.send(&id).await?;
            let response = stream.receive::<LeaseResponse>().await?;
            measurements.add(response.is_some_and(|response| response.ttl > 0), sent_at);
        }
    }

    /// Sends one put after the other to a single member, and measures the longest time between two
    /// successful ones.
    async fn gap(&self) -> Res<()> {
        let client = client::connect(self.endpoints[0]).await?;
        let (mut puts, mut gap) = (0_u64, Duration::ZERO);
        let end = Instant::now() + self.duration;
        let mut last_success = Instant::now();
        while Instant::now() < end {
            let put = put(&client, "gap".to_owned(), puts.to_string().into_bytes());
            match tokio::time::timeout(PUT_TIMEOUT, put).await {
                Ok(Ok(())) => {
                    if puts == 0 {
                        println!("ready");
                    } else {
                        gap = gap.max(last_success.elapsed());
                    }
                    last_success = Instant::now();
                    puts += 1;
                }
                Ok(Err(_)) => tokio::time::sleep(RETRY_PAUSE).await,
                // After a timeout, the next put follows at once.
                Err(_) => {}
            }
        }
        // If the run ends during an outage, the gap is longer than measured.
        let outage_is_over = last_success.elapsed() < PUT_TIMEOUT;
        println!("gap_us={} puts={puts} over={outage_is_over}", gap.as_micros());
        Ok(())
    }

    /// Repeats a linearizable read until it succeeds.
    async fn wait(&self) -> Res<()> {
        let first_read = async {
            loop {
                if let Ok(client) = client::connect(self.endpoints[0]).await
                    && get(&client, "k0000000".to_owned()).await.is_ok()
                {
                    return println!("ready");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        Ok(tokio::time::timeout(self.duration, first_read).await?)
    }

    /// Prints a line in the format of `etcd-bench`.
    fn report(&self, mut all: EtcdMeasurements, elapsed: Duration) {
        all.latencies.sort_unstable();
        let last_index = all.latencies.len().saturating_sub(1);
        let percentile = |percent: usize| {
            all.latencies.get(last_index * percent / 100).map_or(0, |latency| latency.as_micros())
        };
        println!(
            "op={} clients={} conns={} ops={} errs={} ops_s={:.0} p50_us={} p90_us={} p99_us={} max_us={}",
            self.name,
            self.clients,
            self.connections,
            all.latencies.len(),
            all.errors,
            all.latencies.len() as f64 / elapsed.as_secs_f64(),
            percentile(50),
            percentile(90),
            percentile(99),
            percentile(100)
        );
    }
}

impl EtcdMeasurements {
    fn add(&mut self, is_ok: bool, sent_at: Instant) {
        if is_ok {
            self.latencies.push(sent_at.elapsed());
        } else {
            self.errors += 1;
        }
    }
}

async fn get(client: &GrpcClient, key: String) -> Result<(), GrpcError> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    client.call::<RangeResponse>(RANGE, &request).await.map(drop)
}

async fn put(client: &GrpcClient, key: String, value: Vec<u8>) -> Result<(), GrpcError> {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    client.call::<PutResponse>(PUT, &request).await.map(drop)
}

#[tokio::main]
async fn main() -> Res<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let load = EtcdLoad::parse(&args).filter(|load| {
        ["mixed", "lease", "gap", "wait"].contains(&load.name.as_str())
            && !load.endpoints.is_empty()
    });
    match load {
        Some(load) => load.run().await,
        None => Err("usage: etcd_load mixed|lease|gap|wait ENDPOINTS CLIENTS CONNECTIONS SECONDS [KEYS [BYTES]]".into()),
    }
}
