//! Asks the nodes that serve sites whether a stack is idle, and whether a request waits for it.
//! None of this goes through the store.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::{Pod, Service};
use pontoon_cache::Cache;
use pontoon_controllers::ingress::{expected_nodes, serving_nodes};
use pontoon_controllers::service_backends::selected_workload;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use tokio::sync::{Notify, broadcast};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::read::host::StackHost;

const QUESTIONS_AT_ONCE: usize = 16;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node answers after 20 s if no request waits.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(25);
/// The pauses after a node has answered, and after it has not.
const ANSWER_PAUSE: Duration = Duration::from_millis(200);
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// A live node that is silent for this long may be holding requests, which it does for 60 s.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How often the list of nodes is renewed while a stack sleeps.
const NODES_INTERVAL: Duration = Duration::from_secs(1);
const SIGNALS_QUEUED: usize = 64;

fn node_names(cache: &Cache) -> BTreeSet<String> {
    expected_nodes(cache).filter_map(|node| node.metadata.name.clone()).collect()
}

/// Whether a Service of the stack's namespace leads to the stack's tasks.
fn leads_to(service: &Service, stack: &StackName, cache: &Cache) -> bool {
    let labels = selected_workload(service, cache).and_then(|found| found.metadata.labels.as_ref());
    labels.and_then(|labels| labels.get(LABEL_DOCKER_STACK)) == Some(&stack.label())
}

pub(crate) fn services_of(stack: &StackName, cache: &Cache) -> Vec<String> {
    let all = cache.list::<Service>(Some(&stack.namespace));
    let own = all.filter(|service| leads_to(service, stack, cache));
    own.filter_map(|service| service.metadata.name.clone()).collect()
}

/// For how long no node has had an open request for the stack. The error says which cannot tell.
pub(crate) async fn idle_time(host: &StackHost, stack: &StackName) -> Result<Duration, String> {
    let services = services_of(stack, &host.view.read()).join(",");
    let path = format!("/usage/idle/{}/{services}", stack.namespace);
    let nodes = node_names(&host.view.read());
    let questions = Vec::from_iter(nodes.iter().map(|node| idle_on(host, node, &path).boxed()));

    let mut answers = stream::iter(questions).buffered(QUESTIONS_AT_ONCE);
    let mut times = Vec::new();
    while let Some(answer) = answers.next().await {
        times.extend(answer?);
    }
    times.into_iter().min().ok_or_else(|| "no node serves its sites".to_owned())
}

/// `None` if the node is known to have no proxy, as when other programs have the ports.
async fn idle_on(host: &StackHost, node: &str, path: &str) -> Result<Option<Duration>, String> {
    let answer = host.volumes.dialer.get::<Option<Duration>>(node, path, ANSWER_TIMEOUT).await;
    let idle = answer.map_err(|_| {
        format!("the node {node} is not reporting its traffic; see `pontoon status`")
    })?;

    // Its proxy may be restarting.
    let cache = host.view.read();
    let serves = || serving_nodes(&cache).any(|other| other.metadata.name.as_deref() == Some(node));
    Ok(idle.or_else(|| serves().then_some(Duration::ZERO)))
}

/// Whether a pod is known to have a TCP port open for others.
pub(crate) async fn listens(host: &StackHost, pod: &Pod) -> bool {
    let Some((node, uid)) = pod.node_name().zip(pod.metadata.uid.as_ref()) else { return false };
    let all: BTreeMap<String, Vec<SocketAddrV4>> =
        host.volumes.dialer.get(node, "/listeners", ANSWER_TIMEOUT).await.unwrap_or_default();
    all.get(uid).into_iter().flatten().any(|address| !address.ip().is_loopback())
}

#[derive(Clone)]
enum WakeSignal {
    /// Requests wait for these Services, each named as `NAMESPACE/NAME`.
    Awaited(Arc<[String]>),
    /// A node cannot tell, so no stack may sleep.
    Unknown,
}

/// Passes the nodes' news of waiting requests to the reconcilers of sleeping stacks. A signal is
/// repeated as long as its cause lasts, so a reconciler may miss one.
pub(crate) struct WakeSignals {
    sender: broadcast::Sender<WakeSignal>,
    subscribed: Notify,
}

impl WakeSignals {
    pub(crate) fn new() -> Arc<Self> {
        let sender = broadcast::Sender::new(SIGNALS_QUEUED);
        Arc::new(Self { sender, subscribed: Notify::new() })
    }

    /// Listens to all nodes while any stack sleeps.
    pub(crate) async fn run(&self, host: &Arc<StackHost>) -> Infallible {
        loop {
            self.subscribed.notified().await;

            let mut listeners = BTreeMap::<String, AbortOnDropHandle<()>>::new();
            while self.sender.receiver_count() > 0 {
                let nodes = node_names(&host.view.read());
                listeners.retain(|node, _| nodes.contains(node));
                for node in nodes {
                    listeners.entry(node).or_insert_with_key(|node| {
                        let listening = listen(Arc::clone(host), node.clone(), self.sender.clone());
                        AbortOnDropHandle::new(tokio::spawn(listening))
                    });
                }
                sleep(NODES_INTERVAL).await;
            }
        }
    }

    /// Returns when a request may be waiting for the stack.
    pub(crate) async fn until_needed(&self, host: &StackHost, stack: &StackName) {
        let mut signals = self.sender.subscribe();
        self.subscribed.notify_one();

        let is_own = |service: &String| {
            let (cache, (namespace, name)) =
                (host.view.read(), service.split_once('/').unwrap_or_default());
            let service = cache.get::<Service>(Some(namespace), name);
            namespace == stack.namespace
                && service.is_some_and(|service| leads_to(service, stack, &cache))
        };
        loop {
            match signals.recv().await {
                Ok(WakeSignal::Unknown) => return,
                Ok(WakeSignal::Awaited(services)) if services.iter().any(is_own) => return,
                Ok(WakeSignal::Awaited(_)) | Err(_) => {}
            }
        }
    }
}

async fn listen(host: Arc<StackHost>, node: String, signals: broadcast::Sender<WakeSignal>) {
    let (dialer, mut silent_since) = (&host.volumes.dialer, None);
    loop {
        match dialer.get::<Vec<String>>(&node, "/usage/awaited", LISTEN_TIMEOUT).await {
            Ok(services) => {
                silent_since = None;
                if !services.is_empty() {
                    drop(signals.send(WakeSignal::Awaited(services.into())));
                }
                sleep(ANSWER_PAUSE).await;
            }
            Err(_) => {
                let silence = silent_since.get_or_insert_with(Instant::now).elapsed();
                if silence >= SILENCE_MAX {
                    drop(signals.send(WakeSignal::Unknown));
                }
                sleep(FAILURE_PAUSE).await;
            }
        }
    }
}
