//! `GET /containers/{id}/stats`.

use std::fs;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use pontoon_agent::{ContainerAccess, ContainerKey, Facts, Interface};
use pontoon_container::ContainerUsage;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::engine;
use pontoon_docker_types::error::DockerResult;
use pontoon_engine::containers::{FoundContainer, running_key};
use pontoon_http::Body;
use pontoon_metrics::process::NANOSECONDS_PER_TICK;
use serde_json::{Map, Value, json};

use crate::server::DockerServer;

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_secs(1);

/// Responds with one sample, or with a stream of samples. The stream ends when the container is
/// removed. For a container of any other pod, it ends when the container exits.
pub(super) async fn stats(
    server: &DockerServer,
    call: &DockerCall,
    found: &FoundContainer,
    name: String,
) -> DockerResult<Response<Body>> {
    let agent = server.engine.access().await.ok();
    let is_stream = call.parameter("stream").is_none_or(|_| call.flag("stream"));
    let facts = Facts::read(&server.engine.data_dir());
    let machine_memory = facts.within(&server.host.cgroup_parent()).memory_bytes;
    let container = found.clone();
    let sampler = StatsSampler { agent, container, name, machine_memory, last: None };
    let samples = sampler.samples(is_stream, call.flag("one-shot"));
    let frames = samples.map(|sample| {
        let line = sample.to_string() + "\n";
        Ok::<_, io::Error>(Frame::data(Bytes::from(line)))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

struct StatsSampler {
    agent: Option<ContainerAccess>,
    container: FoundContainer,
    name: String,
    /// The limit of a container without one, in bytes: the memory that `docker info` shows.
    machine_memory: u64,
    last: Option<StatsSample>,
}

/// The usage at one time.
struct StatsSample {
    at: Timestamp,
    cpu: Value,
}

impl StatsSampler {
    /// Clients compute the CPU usage from two samples. So the first one comes after an interval,
    /// unless the client wants a single one at once.
    fn samples(self, is_stream: bool, is_single: bool) -> impl Stream<Item = Value> + Send {
        let mut first = Some(is_single && !is_stream);
        futures::stream::unfold(Some(self), move |sampler| {
            let first = first.take();
            async move {
                let mut sampler = sampler?;
                if first == Some(false) {
                    sampler.sample().await;
                }
                if first != Some(true) {
                    tokio::time::sleep(INTERVAL).await;
                }
                let sample = sampler.sample().await;
                let goes_on = is_stream && sampler.has_more();
                Some((sample, goes_on.then_some(sampler)))
            }
        })
    }

    /// The agent, and its key for the container; `None` while the container does not run.
    fn run(&self) -> Option<(&ContainerAccess, ContainerKey)> {
        self.agent.as_ref().zip(running_key(&self.container).ok())
    }

    fn has_more(&self) -> bool {
        match &self.container {
            // The container may be started again.
            FoundContainer::Own(container) => !container.read(|record| record.is_removed),
            FoundContainer::Other(_) => {
                self.run().is_some_and(|(agent, key)| agent.is_running(&key))
            }
        }
    }

    /// Takes a sample. A container that does not run has none of its values.
    async fn sample(&mut self) -> Value {
        let now = Timestamp::now();
        let mut sample = self.empty(now);
        let Some((agent, key)) = self.run() else { return sample };
        let (Ok(usage), Ok(info)) = (agent.container_usage(&key), agent.container_info(&key).await)
        else {
            return sample;
        };
        let interfaces = fs::read_to_string(format!("/proc/{}/net/dev", info.pid.unwrap_or(0)));
        self.add_usage(&mut sample, now, &usage, &interfaces.unwrap_or_default());
        sample
    }

    /// Adds the usage of a running container. `interfaces` is the content of its `/proc/net/dev`.
    fn add_usage(
        &mut self,
        sample: &mut Value,
        at: Timestamp,
        usage: &ContainerUsage,
        interfaces: &str,
    ) {
        self.add_cpu(sample, at, cpu(usage));
        sample["memory_stats"] = memory(usage, self.machine_memory);
        sample["pids_stats"] = json!({"current": usage.total.pids});
        if let Some(limit) = usage.pids_limit {
            sample["pids_stats"]["limit"] = json!(limit);
        }
        let interfaces = interfaces_of(interfaces);
        if !interfaces.is_empty() {
            sample["networks"] = json!(interfaces);
        }
    }

    /// Adds the CPU usage, and that of the sample before.
    fn add_cpu(&mut self, sample: &mut Value, at: Timestamp, cpu: Value) {
        sample["cpu_stats"] = cpu.clone();
        if let Some(last) = self.last.replace(StatsSample { at, cpu }) {
            sample["preread"] = json!(engine::time(Some(last.at)));
            sample["precpu_stats"] = last.cpu;
        }
    }

    fn empty(&self, now: Timestamp) -> Value {
        let no_cpu = json!({
            "cpu_usage": {"total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0},
            "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
        });
        json!({
            "read": engine::time(Some(now)),
            "preread": engine::time(None),
            "pids_stats": {},
            "blkio_stats": {
                "io_service_bytes_recursive": [],
                "io_serviced_recursive": [],
                "io_queue_recursive": [],
                "io_service_time_recursive": [],
                "io_wait_time_recursive": [],
                "io_merged_recursive": [],
                "io_time_recursive": [],
                "sectors_recursive": [],
            },
            "num_procs": 0,
            "storage_stats": {},
            "cpu_stats": no_cpu,
            "precpu_stats": no_cpu,
            "memory_stats": {},
            "name": format!("/{}", self.name),
            "id": self.container.id(),
        })
    }
}

fn cpu(usage: &ContainerUsage) -> Value {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    json!({
        "cpu_usage": {
            "total_usage": usage.total.cpu_usage_ns,
            "usage_in_kernelmode": usage.cpu_system_ns,
            "usage_in_usermode": usage.cpu_user_ns,
        },
        "system_cpu_usage": machine_cpu(&fs::read_to_string("/proc/stat").unwrap_or_default()),
        "online_cpus": cpus,
        "throttling_data": {
            "periods": usage.cpu_periods,
            "throttled_periods": usage.cpu_throttled_periods,
            "throttled_time": usage.cpu_throttled_ns,
        },
    })
}

/// The CPU time of the whole machine in nanoseconds, idle time included, from `/proc/stat`.
fn machine_cpu(stat: &str) -> u64 {
    let fields = stat.lines().find_map(|line| line.strip_prefix("cpu "));
    let ticks = fields.into_iter().flat_map(str::split_whitespace).take(8);
    ticks.filter_map(|field| field.parse::<u64>().ok()).sum::<u64>() * NANOSECONDS_PER_TICK
}

fn memory(usage: &ContainerUsage, machine_memory: u64) -> Value {
    let limit = match usage.total.memory_limit_bytes {
        0 => machine_memory,
        limit => limit,
    };
    json!({"usage": usage.total.memory_usage_bytes, "stats": usage.memory, "limit": limit})
}

/// The counters of all interfaces but the loopback.
fn interfaces_of(text: &str) -> Map<String, Value> {
    let interface = |Interface { name, received, sent }| {
        let counters = json!({
            "rx_bytes": received.bytes, "rx_packets": received.packets,
            "rx_errors": received.errors, "rx_dropped": received.dropped,
            "tx_bytes": sent.bytes, "tx_packets": sent.packets,
            "tx_errors": sent.errors, "tx_dropped": sent.dropped,
        });
        (name, counters)
    };
    pontoon_agent::interfaces(text).map(interface).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_engine::containers::ContainerTable;

    use super::*;
    use crate::tests::recorded::{assert_like, recorded};

    #[test]
    fn counters_of_the_kernel_are_read() {
        let stat = "cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 1 1 1 1\n";
        assert_eq!(machine_cpu(stat), 36 * NANOSECONDS_PER_TICK);
        let text = "Inter-|   Receive\n face |bytes\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  \
            eth0: 100 2 0 0 0 0 0 0 300 4 0 0 0 0 0 0\n";
        let interfaces = interfaces_of(text);
        assert_eq!(interfaces.len(), 1);
        assert_eq!(
            (&interfaces["eth0"]["rx_bytes"], &interfaces["eth0"]["tx_bytes"]),
            (&json!(100), &json!(300))
        );
    }

    /// A sampler for a container that does not run.
    async fn sampler() -> (ContainerTable, StatsSampler) {
        let dir = tempfile::tempdir().unwrap();
        let table = ContainerTable::open(dir.path().to_owned());
        let record = json!({
            "name": "n", "created": "1970-01-01T00:00:00Z", "image": "a:1", "imageId": "",
            "request": {},
        });
        let record = serde_json::from_value(record).unwrap();
        let container = table.add("0a".repeat(32), record, |_| Ok(())).await.unwrap();
        let container = FoundContainer::Own(container);
        let name = "n".to_owned();
        let sampler =
            StatsSampler { agent: None, container, name, machine_memory: 1 << 30, last: None };
        (table, sampler)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopped_container_has_empty_samples_until_it_is_removed() {
        let (_, single) = sampler().await;
        let samples: Vec<Value> = single.samples(false, true).collect().await;
        assert_eq!((samples.len(), &samples[0]["name"]), (1, &json!("/n")));
        assert_eq!(samples[0]["preread"], "0001-01-01T00:00:00Z");
        let (table, stream) = sampler().await;
        let mut samples = Box::pin(stream.samples(true, false));
        assert!(samples.next().await.is_some() && samples.next().await.is_some());
        table.remove(&table.all()[0]);
        assert!(samples.next().await.is_some() && samples.next().await.is_none());
    }

    #[tokio::test]
    async fn the_second_sample_has_the_form_of_dockerd() {
        let (_, mut sampler) = sampler().await;
        let usage = ContainerUsage { pids_limit: Some(50), ..ContainerUsage::default() };
        let [_, second] = [0, 1].map(|_| {
            let mut sample = sampler.empty(Timestamp::UNIX_EPOCH);
            let interfaces = "  eth0: 100 2 0 0 0 0 0 0 300 4 0 0 0 0 0 0\n";
            sampler.add_usage(&mut sample, Timestamp::UNIX_EPOCH, &usage, interfaces);
            sample
        });
        // Only the first version of cgroups has these.
        let exceptions = [
            "cpu_stats.cpu_usage.percpu_usage",
            "precpu_stats.cpu_usage.percpu_usage",
            "memory_stats.max_usage",
            "memory_stats.stats",
        ];
        assert_like(&recorded("container_stats").response, &second, &exceptions);
    }

    #[test]
    fn a_container_without_a_limit_has_the_memory_of_the_machine() {
        let mut usage = ContainerUsage::default();
        assert_eq!(memory(&usage, 1000)["limit"], 1000);
        usage.total.memory_limit_bytes = 50;
        assert_eq!(memory(&usage, 1000)["limit"], 50);
    }

    #[tokio::test]
    async fn each_sample_has_the_cpu_usage_of_the_one_before() {
        let (_, mut sampler) = sampler().await;
        let samples = [1, 5].map(|usage| {
            let mut sample = sampler.empty(Timestamp::UNIX_EPOCH);
            sampler.add_cpu(&mut sample, Timestamp::UNIX_EPOCH, json!({ "usage": usage }));
            sample
        });
        assert_eq!(samples[1]["precpu_stats"], samples[0]["cpu_stats"]);
        assert_eq!(samples[1]["preread"], samples[0]["read"]);
    }
}
