//! Measures `/ui/live` on a made-up view of 5,000 nodes and 50,000 pods, of which 1,000 change each
//! second: `cargo run --release -p pontoon-page --example large_view`.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::Request;
use http_body_util::BodyExt;
use pontoon_cache::ClusterSettings;
use pontoon_dashboard::live::{CopyOfVolume, Live, Managers, Source};
use pontoon_dashboard::{Action, DashboardUser, Endpoint};
use pontoon_index::{Reports, SharedIndex};
use pontoon_manager::view::View;
use pontoon_metrics::usage::{History, PodUsage, Subject, Usage, UsageSource};
use pontoon_model::object::Object;
use pontoon_model::resource::{DEPLOYMENTS, NAMESPACES, NODES, PODS, REPLICA_SETS, Resource};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

const NODE_COUNT: usize = 5_000;
const POD_COUNT: usize = 50_000;
const PODS_PER_APP: usize = 25;
const NAMESPACE_COUNT: usize = 50;
const SECONDS: usize = 10;

struct MadeUp {
    view: Arc<View>,
    revision: AtomicUsize,
}

impl MadeUp {
    fn put(&self, resource: &'static Resource, mut object: Value) {
        object["apiVersion"] = json!(resource.api_version());
        object["kind"] = json!(resource.kind);
        let revision = self.revision.fetch_add(1, Ordering::Relaxed) as u64;
        self.view
            .apply_written(Object::from_value(resource, object, revision).expect("it is valid"));
    }

    fn fill(&self) {
        for number in 0..NAMESPACE_COUNT {
            self.put(NAMESPACES, json!({"metadata": {"name": format!("team-{number}")}}));
        }
        for number in 0..NODE_COUNT {
            let status = json!({"allocatable": {"cpu": "16", "memory": "64Gi", "pods": "110"},
                "conditions": [{"type": "Ready", "status": "True"}]});
            let metadata = json!({"name": format!("node-{number}"), "uid": format!("n{number}")});
            self.put(NODES, json!({"metadata": metadata, "status": status}));
        }
        for app in 0..POD_COUNT / PODS_PER_APP {
            let (name, set) = (format!("app-{app}"), format!("app-{app}-7d9"));
            let spec = json!({"replicas": PODS_PER_APP, "selector": {}, "template": {}});
            let status = json!({"replicas": PODS_PER_APP, "readyReplicas": PODS_PER_APP,
                "updatedReplicas": PODS_PER_APP});
            let object = |metadata| json!({"metadata": metadata, "spec": spec, "status": status});
            self.put(DEPLOYMENTS, object(metadata(app, &name, None)));
            self.put(REPLICA_SETS, object(metadata(app, &set, Some((DEPLOYMENTS, &name)))));
        }
        (0..POD_COUNT).for_each(|number| self.put_pod(number, true));
    }

    fn put_pod(&self, number: usize, is_ready: bool) {
        let app = number / PODS_PER_APP;
        let set = format!("app-{app}-7d9");
        let requests = json!({"cpu": "100m", "memory": "64Mi"});
        let container =
            json!({"name": "web", "image": "web:1", "resources": {"requests": requests}});
        let state = json!({"name": "web", "image": "web:1", "imageID": "", "ready": is_ready,
            "restartCount": 0, "state": {"running": {}}});
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let pod = json!({
            "metadata": metadata(app, &format!("{set}-{number}"), Some((REPLICA_SETS, &set))),
            "spec": {"nodeName": format!("node-{}", number % NODE_COUNT), "containers": [container]},
            "status": {"phase": "Running", "conditions": [ready], "containerStatuses": [state]},
        });
        self.put(PODS, pod);
    }

    /// Pods become not ready, and ready again a second later. Returns the share of a core that the
    /// process has used meanwhile.
    async fn churn(&self) -> f64 {
        let (start, ticks_before) = (Instant::now(), cpu_ticks());
        let mut interval = tokio::time::interval(Duration::from_millis(100));
        for round in 0..SECONDS * 10 {
            interval.tick().await;
            for pod in round * 50..(round + 1) * 50 {
                self.put_pod((pod + 500) * 7_919 % POD_COUNT, false);
                self.put_pod(pod * 7_919 % POD_COUNT, true);
            }
        }
        (cpu_ticks() - ticks_before) / 100.0 / start.elapsed().as_secs_f64()
    }
}

fn metadata(app: usize, name: &str, owner: Option<(&Resource, &str)>) -> Value {
    let owners = Vec::from_iter(owner.map(|(resource, name)| {
        json!({"apiVersion": "apps/v1", "kind": resource.kind, "name": name, "uid": name,
            "controller": true})
    }));
    let namespace = format!("team-{}", app % NAMESPACE_COUNT);
    json!({"name": name, "namespace": namespace, "uid": name, "ownerReferences": owners})
}

/// The sum of some numbers in a file of this process.
fn own_numbers(file: &str, positions: std::ops::Range<usize>) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).expect("this is Linux");
    let words = Vec::from_iter(text.split(' '));
    words[positions].iter().filter_map(|word| word.parse::<f64>().ok()).sum()
}

fn cpu_ticks() -> f64 {
    own_numbers("stat", 13..15)
}

fn resident_megabytes() -> f64 {
    own_numbers("statm", 1..2) * 4_096.0 / 1e6
}

impl pontoon_index::Source for MadeUp {
    fn view(&self) -> &View {
        &self.view
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn warnings(&self) -> BoxStream<'_, Bytes> {
        stream::pending().boxed()
    }

    fn usage(&self) -> &dyn UsageSource {
        self
    }

    fn reports(&self) -> BoxFuture<'_, Reports> {
        ready(Reports::default()).boxed()
    }
}

impl Source for MadeUp {
    fn managers(&self) -> Managers {
        Managers::default()
    }

    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>> {
        ready(Vec::new()).boxed()
    }
}

impl UsageSource for MadeUp {
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, Usage>> {
        ready(BTreeMap::new()).boxed()
    }

    fn pods(&self, _: Vec<String>) -> BoxFuture<'_, Vec<PodUsage>> {
        ready(Vec::new()).boxed()
    }

    fn history(&self, _: Subject) -> BoxFuture<'_, Result<History, String>> {
        ready(Ok(History::default())).boxed()
    }
}

/// Opens a tab with 60 of all pods, and returns when it has them. `received` counts the rest.
async fn open_tab(live: &Arc<Live>, received: &Arc<AtomicUsize>) {
    let queries = json!({"queries": {"pods": {"list": "pods", "limit": 60}}}).to_string();
    let request = Request::post("/ui/live").body(Bytes::from(queries)).expect("it is valid");
    let user = DashboardUser { name: "admin".into(), permissions: Arc::new(|_: &Action<'_>| true) };
    let response = Arc::clone(live).handle(user, request).await.expect("it is allowed");
    let mut lines = response.into_body().into_data_stream().map(Result::unwrap_or_default);
    while lines.next().await.is_some_and(|line| !line.windows(4).any(|part| part == b"7d9-")) {}
    let received = Arc::clone(received);
    tokio::spawn(lines.for_each(move |line| {
        received.fetch_add(line.len(), Ordering::Relaxed);
        ready(())
    }));
}

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let view = View::new(ClusterSettings::default());
    let cluster = Arc::new(MadeUp { view, revision: AtomicUsize::new(1) });
    cluster.fill();
    let index = SharedIndex::new(cluster.clone(), CancellationToken::new());
    let live = Arc::new(Live::new(index, cluster.clone(), CancellationToken::new()));
    let (received, mut tabs) = (Arc::new(AtomicUsize::new(0)), 0_usize);
    let mut out = std::io::stdout();
    writeln!(out, "tabs  last one's first rows  CPU of the process  its memory  stream of a tab")?;
    for more in [0, 1, 10] {
        let mut first_rows = 0.0;
        for _ in 0..more {
            let start = Instant::now();
            open_tab(&live, &received).await;
            (first_rows, tabs) = (start.elapsed().as_secs_f64(), tabs + 1);
        }
        received.store(0, Ordering::Relaxed);
        let (cpu, memory) = (cluster.churn().await * 100.0, resident_megabytes());
        let rate = received.load(Ordering::Relaxed) / tabs.max(1) / SECONDS / 1_000;
        writeln!(out, "{tabs:4} {first_rows:20.2} s {cpu:17.1} % {memory:8.0} MB {rate:11} kB/s")?;
    }
    Ok(())
}
