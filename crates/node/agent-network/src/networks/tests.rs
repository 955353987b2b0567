//! Tests of the networks of a node with a fake kernel, which records the calls.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use pontoon_agent_state::{ProblemKind, Problems};
use pontoon_network::{Result, ServiceTable};
use pontoon_paths::{Choice, Choices};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::driver::SegmentSpec;
use super::*;
use crate::host_ports::PodPort;
use crate::membership::tests::attachment;
use crate::pod_network::PodNetwork;

/// The namespace of this process stands for that of a pod.
const NETNS: &str = "/proc/self/ns/net";

/// A kernel with segments. Its calls are texts such as `attach w-1 u-1 10.0.1.5 eth1`.
#[derive(Default)]
pub(crate) struct FakeKernel {
    calls: watch::Sender<Vec<String>>,
    /// The ports by segment.
    segments: Mutex<BTreeMap<String, BTreeMap<String, Ipv4Addr>>>,
    /// How many of the next creations of a segment fail.
    failures: AtomicU32,
    /// Whether other tasks run while a segment is created or checked.
    is_slow: AtomicBool,
}

impl FakeKernel {
    fn call(&self, call: String) {
        self.calls.send_modify(|calls| calls.push(call));
    }

    fn segments(&self) -> MutexGuard<'_, BTreeMap<String, BTreeMap<String, Ipv4Addr>>> {
        self.segments.lock()
    }

    /// Waits until there was this call after the first `skipped` ones.
    async fn until_called(&self, skipped: usize, call: &str) {
        let is_called = |calls: &Vec<String>| calls.iter().skip(skipped).any(|one| one == call);
        drop(self.calls.subscribe().wait_for(is_called).await.unwrap());
    }

    fn count(&self) -> usize {
        self.calls.borrow().len()
    }
}

impl SegmentDriver for FakeKernel {
    fn ensure<'a>(&'a self, id: &'a str, spec: SegmentSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let less_one = |n: u32| n.checked_sub(1);
            if self.failures.try_update(Ordering::Relaxed, Ordering::Relaxed, less_one).is_ok() {
                return Err(NetworkError::NoSuchLink("vxlan".to_owned()));
            }
            self.call(format!("ensure {id} {} {} mtu={}", spec.vni, spec.subnet, spec.mtu));
            for (node, path) in spec.paths {
                self.call(format!("path {id} {node} {:?}", path.mtu));
            }
            self.segments().entry(id.to_owned()).or_default();
            if self.is_slow.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move { Ok(self.segments().keys().cloned().collect()) })
    }

    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.segments().remove(id);
            self.call(format!("remove {id}"));
            Ok(())
        })
    }

    fn attach<'a>(&'a self, id: &'a str, port: SegmentPort) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.segments().get_mut(id).unwrap().insert(port.tag.clone(), port.address);
            self.call(format!("attach {id} {} {} {}", port.tag, port.address, port.interface));
            Ok(())
        })
    }

    fn detach<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if let Some(ports) = self.segments().get_mut(id) {
                ports.remove(tag);
            }
            self.call(format!("detach {id} {tag}"));
            Ok(())
        })
    }

    fn attachments<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<BTreeMap<String, Ipv4Addr>>> {
        Box::pin(async move { Ok(self.segments().get(id).cloned().unwrap_or_default()) })
    }

    fn set_members<'a>(
        &'a self,
        id: &'a str,
        remote: BTreeMap<Ipv4Addr, Ipv4Addr>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let members = remote.iter().map(|(address, node)| format!(" {address}@{node}"));
            self.call(format!("members {id}{}", members.collect::<String>()));
            Ok(())
        })
    }

    fn sync_services<'a>(
        &'a self,
        id: &'a str,
        table: Arc<ServiceTable>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let ports = table.services.iter().map(|(key, service)| {
                let backends = service.backends.iter().map(|backend| format!(" {backend}"));
                format!(" {}={}:{}", key.name, service.ip, backends.collect::<String>())
            });
            self.call(format!("services {id}{}", ports.collect::<String>()));
            Ok(())
        })
    }

    fn set_policies<'a>(
        &'a self,
        id: &'a str,
        table: Option<Arc<PolicyTable>>,
    ) -> BoxFuture<'a, Result<()>> {
        if let Some(table) = table {
            self.call(format!("policies {id} {:?}", Vec::from_iter(table.pods.keys())));
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn set_guard(&self, rules: Option<PodGuardRules>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.call(match rules {
                Some(rules) => format!("guard {:?} {:?}", rules.isolated, rules.internal),
                None => "no guard".to_owned(),
            });
            Ok(())
        })
    }
}

/// A pod network that is up.
pub(crate) struct FakeNetwork;

impl PodNetwork for FakeNetwork {
    fn gateway(&self) -> Option<Ipv4Addr> {
        None
    }

    fn mtu(&self) -> Option<u32> {
        Some(1450)
    }

    fn allocate(&self, _: &str) -> Result<Ipv4Addr, PodNetworkError> {
        Err(PodNetworkError::NoRange)
    }

    fn check_ports<'a>(&'a self, _: &'a [PodPort]) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move { Ok(()) })
    }

    fn attach<'a>(
        &'a self,
        _: PathBuf,
        _: &'a str,
        _: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move { Ok(()) })
    }

    fn detach<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }
}

/// The networks of the node `n1`, with their reconciler.
struct NodeFixture {
    kernel: Arc<FakeKernel>,
    networks: Arc<NodeNetworks>,
    assignments: watch::Sender<Arc<Assignments>>,
    choices: watch::Sender<Arc<Choices>>,
    problems: Arc<Problems>,
    stop: CancellationToken,
}

impl Drop for NodeFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl NodeFixture {
    /// Starts the reconciler. `kernel` may have the segments of an earlier daemon, whose pods
    /// `adopted` are in the network 1.
    fn start(kernel: Arc<FakeKernel>, assignments: Assignments, adopted: &[&str]) -> Self {
        let (sender, receiver) = watch::channel(Arc::new(assignments));
        let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
        let networks = Arc::new(NodeNetworks::new(config, kernel.clone(), receiver));
        for uid in adopted {
            networks.join(uid, Some(member(&[1])));
        }
        let (problems, stop) = (Arc::new(Problems::default()), CancellationToken::new());
        let choices = watch::Sender::default();
        let reconciler = NetworkReconciler {
            choices: choices.subscribe(),
            networks: networks.clone(),
            pod_network: Arc::new(FakeNetwork),
            network_up: watch::channel(true).1,
            problems: problems.clone(),
        };
        tokio::spawn(reconciler.run(stop.clone()));
        Self { kernel, networks, assignments: sender, choices, problems, stop }
    }

    async fn connect(&self, uid: &str, pod: NetworkPod) -> Result<(), PodNetworkError> {
        self.networks.join(uid, Some(pod));
        self.networks.connect(uid, NETNS.into()).await
    }
}

/// A pod in the networks with these numbers.
fn member(networks: &[u8]) -> NetworkPod {
    let attachments = networks.iter().map(|n| attachment(*n, &format!("eth{n}"))).collect();
    NetworkPod {
        address: Some(Ipv4Addr::new(10, 244, 1, 5)),
        docker: None,
        namespace: "d".to_owned(),
        attachments,
        is_isolated: false,
        name_servers: Vec::new(),
        stack: None,
    }
}

/// The nodes `n1` and `n2`, and the network `net-1` with a pod on each and the Service `web`, whose
/// pod is the one on `n2`.
fn assignments() -> Assignments {
    let mut all = Assignments { complete: true, ..Assignments::default() };
    for number in [1, 2] {
        set_node(&mut all, number, &format!("192.0.2.{number}"));
    }
    let endpoint = |address: &str, node: &str, uid: &str| {
        let target = json!({"name": uid, "uid": uid});
        json!({"addresses": [address], "nodeName": node, "targetRef": target})
    };
    let slice = |label: &str, owner: &str, endpoints: Vec<Value>| {
        let metadata = json!({"namespace": "d", "labels": {label: owner}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
        Arc::new(serde_json::from_value(slice).unwrap())
    };
    let key = |name: &str| ("d".to_owned(), name.to_owned());
    let members = vec![endpoint("10.0.1.5", "n1", "u-1"), endpoint("10.0.1.6", "n2", "u-2")];
    all.slices.insert(key("net-1-x"), slice("pontoon.io/network", "net-1", members));
    let backends = vec![endpoint("10.244.2.9", "n2", "u-2")];
    all.slices.insert(key("web-x"), slice("kubernetes.io/service-name", "web", backends));
    let mut place = attachment(1, "");
    place.address = Ipv4Addr::new(10, 0, 1, 100);
    let annotations = json!({"pontoon.io/network-attachments": json!([place]).to_string()});
    let service =
        json!({"metadata": {"annotations": annotations}, "spec": {"clusterIP": "10.96.0.9"}});
    all.services.insert(key("web"), Arc::new(serde_json::from_value(service).unwrap()));
    all
}

/// Sets the node `nNUMBER` with this address.
fn set_node(assignments: &mut Assignments, number: u8, address: &str) {
    let node = json!({"metadata": {}, "spec": {"podCIDR": format!("10.244.{number}.0/24")},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]}});
    let node = Arc::new(serde_json::from_value(node).unwrap());
    assignments.nodes.insert(format!("n{number}"), node);
}

/// The calls that set up the network 1.
const SET_UP: [&str; 3] = [
    "ensure w-1 4097 10.0.1.0/24 mtu=1450",
    "members w-1 10.0.1.6@192.0.2.2",
    "services w-1 web=10.0.1.100: 10.0.1.6:0",
];

#[tokio::test(start_paused = true)]
async fn a_network_is_set_up_before_its_first_pod_is_attached() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1])).await.unwrap();
    let calls = node.kernel.calls.borrow().clone();
    let calls: Vec<_> = calls.iter().filter(|call| *call != "no guard").collect();
    let attached = ["attach w-1 u-1 10.0.1.5 eth1"];
    assert_eq!(calls, SET_UP.iter().chain(&attached).collect::<Vec<_>>());
    // The next pod finds it ready.
    let before = node.kernel.count();
    node.connect("u-3", member(&[1])).await.unwrap();
    assert_eq!(node.kernel.calls.borrow()[before..], ["attach w-1 u-3 10.0.1.5 eth1"]);
}

#[tokio::test(start_paused = true)]
async fn members_follow_their_nodes() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1])).await.unwrap();
    node.assignments.send_modify(|all| set_node(Arc::make_mut(all), 2, "192.0.2.99"));
    node.kernel.until_called(0, "members w-1 10.0.1.6@192.0.2.99").await;
    let key = ("d".to_owned(), "net-1-x".to_owned());
    node.assignments.send_modify(|all| drop(Arc::make_mut(all).slices.remove(&key)));
    node.kernel.until_called(0, "members w-1").await;
    node.kernel.until_called(0, "services w-1 web=10.0.1.100:").await;
}

#[tokio::test(start_paused = true)]
async fn a_segment_follows_the_choices_for_its_paths() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1])).await.unwrap();
    let before = node.kernel.count();
    let choice = Choice { mtu: Some(1300), is_unreachable: true, ..Choice::default() };
    node.choices.send_replace(Arc::new([("n2".to_owned(), choice)].into()));
    node.kernel.until_called(before, "path w-1 192.0.2.2 Some(1300)").await;
    // The last backend stays.
    node.kernel.until_called(before, SET_UP[2]).await;

    let near = json!({"addresses": ["10.244.1.5"], "nodeName": "n1", "targetRef": {"uid": "u-1"}});
    node.assignments.send_modify(|all| {
        let slice = Arc::make_mut(all).slices.get_mut(&("d".to_owned(), "web-x".to_owned()));
        let endpoints = Arc::make_mut(slice.unwrap()).endpoints.as_mut().unwrap();
        endpoints.push(serde_json::from_value(near).unwrap());
    });
    node.kernel.until_called(before, "services w-1 web=10.0.1.100: 10.0.1.5:0").await;

    // An encrypted network does not use the plain path that is cut.
    let place =
        NetworkAttachment { address: [10, 0, 1, 100].into(), encrypted: true, ..attachment(1, "") };
    let annotation = ("pontoon.io/network-attachments".to_owned(), json!([place]).to_string());
    node.assignments.send_modify(|all| {
        let service = Arc::make_mut(all).services.get_mut(&("d".to_owned(), "web".to_owned()));
        Arc::make_mut(service.unwrap()).metadata.annotations = Some([annotation].into());
    });
    node.kernel.until_called(before, "services w-1 web=10.0.1.100: 10.0.1.5:0 10.0.1.6:0").await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_leaves_networks_and_unused_ones_are_removed_later() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1, 2])).await.unwrap();
    node.connect("u-1", member(&[2])).await.unwrap();
    assert!(node.kernel.calls.borrow().contains(&"detach w-1 u-1".to_owned()));
    let left_at = Instant::now();
    node.kernel.until_called(0, "remove w-1").await;
    assert!(left_at.elapsed() >= Duration::from_secs(30));
    // A pod that comes back has it set up again.
    let before = node.kernel.count();
    node.connect("u-1", member(&[1, 2])).await.unwrap();
    node.kernel.until_called(before, SET_UP[0]).await;
    node.networks.leave("u-1").await;
    node.kernel.until_called(before, "remove w-1").await;
    node.kernel.until_called(before, "remove w-2").await;
    assert!(node.kernel.segments().is_empty() && node.networks.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unused_network_is_updated_before_the_next_pod_is_attached() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1])).await.unwrap();
    node.networks.leave("u-1").await;
    sleep(Duration::from_secs(1)).await;
    let key = ("d".to_owned(), "net-1-x".to_owned());
    node.assignments.send_modify(|all| drop(Arc::make_mut(all).slices.remove(&key)));
    sleep(Duration::from_secs(1)).await;
    let before = node.kernel.count();
    node.connect("u-3", member(&[1])).await.unwrap();
    let expected = ["members w-1", "services w-1 web=10.0.1.100:", "attach w-1 u-3 10.0.1.5 eth1"];
    assert_eq!(node.kernel.calls.borrow()[before..], expected);
}

#[tokio::test(start_paused = true)]
async fn interfaces_can_exchange_their_names() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    let mut pod = member(&[1, 2]);
    node.connect("u-1", pod.clone()).await.unwrap();
    for (attachment, name) in pod.attachments.iter_mut().zip(["eth2", "eth1"]) {
        attachment.interface = name.to_owned();
    }
    let before = node.kernel.count();
    node.connect("u-1", pod).await.unwrap();
    let attached = ["attach w-1 u-1 10.0.1.5 eth2", "attach w-2 u-1 10.0.2.5 eth1"];
    let expected = ["detach w-1 u-1", "detach w-2 u-1"].into_iter().chain(attached);
    assert_eq!(node.kernel.calls.borrow()[before..], expected.collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_network_that_cannot_be_set_up_is_a_problem_until_it_is() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.kernel.failures.store(3, Ordering::Relaxed);
    let error = node.connect("u-1", member(&[1])).await.unwrap_err().to_string();
    assert_eq!(error, "network d/net-1: network interface \"vxlan\" not found");
    let problem = node.problems.all()[&ProblemKind::Networks].clone();
    assert!(problem.starts_with("cannot set up the network d/net-1: "), "{problem}");
    let mut problems = node.problems.subscribe();
    drop(problems.wait_for(|all| !all.contains_key(&ProblemKind::Networks)).await.unwrap());
    node.connect("u-1", member(&[1])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_restarted_daemon_keeps_the_content_until_a_manager_responds() {
    let kernel = Arc::new(FakeKernel::default());
    let address = Ipv4Addr::new(10, 0, 1, 5);
    let ports = ["u-1", "gone"].map(|uid| (uid.to_owned(), address));
    kernel.segments().insert("w-1".to_owned(), ports.into());
    let remembered = Assignments { complete: false, remembered: true, ..assignments() };
    let node = NodeFixture::start(kernel, remembered, &["u-1"]);
    node.kernel.until_called(0, "detach w-1 gone").await;
    node.networks.connect("u-1", NETNS.into()).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    let is_content = |call: &String| call.starts_with("members") || call.starts_with("services");
    assert!(!node.kernel.calls.borrow().iter().any(is_content));
    assert!(!node.kernel.calls.borrow().contains(&"detach w-1 u-1".to_owned()));
    node.assignments.send_modify(|all| Arc::make_mut(all).complete = true);
    node.kernel.until_called(0, SET_UP[1]).await;
    node.kernel.until_called(0, SET_UP[2]).await;
}

#[tokio::test(start_paused = true)]
async fn what_another_program_has_removed_is_restored() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", NetworkPod { is_isolated: true, ..member(&[1]) }).await.unwrap();
    let (before, guard) = (node.kernel.count(), "guard {10.244.1.5} {}");
    node.kernel.until_called(0, guard).await;
    node.kernel.segments().clear();
    node.networks.check();
    for call in SET_UP.into_iter().chain([guard, "attach w-1 u-1 10.0.1.5 eth1"]) {
        node.kernel.until_called(before, call).await;
    }
}

#[tokio::test(start_paused = true)]
async fn networks_are_set_up_together_and_checked_in_turn() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.kernel.is_slow.store(true, Ordering::Relaxed);
    let steps_after = |skipped: usize| -> Vec<String> {
        let calls = node.kernel.calls.borrow();
        let steps = calls[skipped..].iter().filter_map(|call| call.split(' ').next());
        steps.filter(|step| ["ensure", "services"].contains(step)).map(str::to_owned).collect()
    };
    node.connect("u-1", member(&[1, 2])).await.unwrap();
    assert_eq!(steps_after(0), ["ensure", "ensure", "services", "services"]);

    let before = node.kernel.count();
    node.networks.check();
    node.kernel.until_called(before, "services w-2").await;
    assert_eq!(steps_after(before), ["ensure", "services", "ensure", "services"]);
}

#[tokio::test(start_paused = true)]
async fn restricted_pods_are_guarded_before_they_are_connected() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    let mut pod = NetworkPod { is_isolated: true, ..member(&[1]) };
    pod.attachments[0].internal = true;
    node.connect("u-1", pod).await.unwrap();
    let calls = node.kernel.calls.borrow().clone();
    let position = |call: &str| calls.iter().position(|one| one.starts_with(call)).unwrap();
    assert!(position("guard {10.244.1.5} {10.244.1.5}") < position("attach"));
    let before = node.kernel.count();
    node.networks.leave("u-1").await;
    assert_eq!(node.kernel.calls.borrow()[before..], ["detach w-1 u-1", "no guard"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_does_not_get_back_an_address_that_another_one_has() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    for uid in ["ended", "next"] {
        node.connect(uid, member(&[1])).await.unwrap();
    }
    // The port of the second pod has replaced that of the first one.
    node.kernel.segments().get_mut("w-1").unwrap().remove("ended");
    let before = node.kernel.count();
    node.networks.check();
    node.kernel.until_called(before, SET_UP[0]).await;
    sleep(Duration::from_secs(1)).await;
    let calls = node.kernel.calls.borrow()[before..].to_vec();
    assert!(!calls.iter().any(|call| call.starts_with("attach")), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_ends_before_it_has_left_its_networks_is_detached() {
    let node = NodeFixture::start(Arc::default(), assignments(), &[]);
    node.connect("u-1", member(&[1])).await.unwrap();
    node.networks.join("u-1", None);
    node.networks.leave("u-1").await;
    assert!(node.kernel.calls.borrow().contains(&"detach w-1 u-1".to_owned()));
    assert!(node.networks.lock().is_empty(), "its namespace is not held open");
}
