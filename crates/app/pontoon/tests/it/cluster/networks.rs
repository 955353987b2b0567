//! Networks besides the cluster's on three machines. Two applications have their own network and
//! use the same names there. The networks' subnets are halves of the machines' own network.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

use super::failure::other_names;
use super::load::StopOnDrop;
use super::outage::gossip_status;
use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::world::{
    CommandOutput, ContainerStart, WAIT_TIMEOUT, World, binary, cluster_of_managers,
    pod_in_response, run_with_input, text, wait_until,
};

/// The applications, and their networks.
const APPS: [&str; 2] = ["shop", "blog"];
/// The annotation with the networks of a pod or Service.
const NETWORKS: &str = "k8s.v1.cni.cncf.io/networks";
/// The annotation with which a pod accepts no connections from pods over the cluster's network.
const ISOLATED: &str = "pontoon.io/isolated";
/// The timeout of a request in milliseconds. A blocked request fails earlier, with one of the
/// following errors, so a slow response never counts as blocked.
const TIMEOUT_MS: &str = "15000";
/// The error of a connection that a node's filter rejects.
const REJECTED: &str = "Connection refused";
/// The error of a connection to an address in another network. It leaves the pod by the default
/// route, and no machine has that address.
const NO_ROUTE: &str = "No route to host";

scenario!(two_apps: start_apps => [
    each_network_has_its_own_names,
    isolated_pods_accept_only_nodes,
    a_running_pod_joins_and_leaves_a_network,
    traffic_has_no_gap_while_a_daemon_is_down,
    requests_avoid_a_partitioned_node,
    requests_avoid_a_lost_node,
]);

/// Starts both applications, and waits until their pods reach each other.
fn start_apps() -> Option<[App; 2]> {
    require("kubectl");
    let world = Arc::new(cluster_of_managers(&["a", "b", "c"])?);
    let apps = APPS.map(|name| App::start(&world, name));
    for app in &apps {
        let all_pods = app.pods.iter().map(|(pod, _)| pod.clone()).collect();
        app.pods.iter().for_each(|(pod, _)| app.wait_for_responders(pod, &all_pods));
    }
    Some(apps)
}

/// An application: a pod on each node, in a network of its own, and a Service with the alias `db`
/// there.
struct App {
    world: Arc<World>,
    name: &'static str,
    /// The network's subnet without its last number: `10.213.1.`.
    lan: String,
    /// The names and nodes of the pods.
    pods: Vec<(String, String)>,
}

impl App {
    /// Creates everything. The pods of `blog` accept no connections from others over the cluster's
    /// network.
    fn start(world: &Arc<World>, name: &'static str) -> Self {
        let [first, second, third, _] = world.address("a").octets();
        let lan = format!("{first}.{second}.{third}.");
        let start = if name == APPS[0] { 0 } else { 128 };
        let is_isolated = (name == APPS[1]).to_string();
        let meta = json!({ "name": name });
        let network = json!({ "apiVersion": "pontoon.io/v1", "kind": "Network", "metadata": meta,
            "spec": { "subnet": format!("{lan}{start}/25") } });
        let labels = json!({ "app": name });
        let annotations = json!({ NETWORKS: name, ISOLATED: is_isolated });
        let container = json!({ "name": "hello", "image": "pontoon.local/hello" });
        let template = json!({ "metadata": { "labels": labels, "annotations": annotations },
            "spec": { "containers": [container] } });
        let daemon_set = json!({ "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": meta,
            "spec": { "selector": { "matchLabels": labels }, "template": template } });
        // Without ports: in a network, a Service has all of them.
        let request = json!([{ "name": name, "aliases": ["db"] }]).to_string();
        let service = json!({ "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": name, "annotations": { NETWORKS: request } },
            "spec": { "selector": labels } });
        let items = [network, daemon_set, service];
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string();
        run_with_input(world.kubectl_command("a", &["apply", "-f", "-"]), &list).expect_ok();
        let pods = world.wait_for_pods("a", name, 3);
        App { world: Arc::clone(world), name, lan, pods }
    }

    /// The pod on a node.
    fn pod_on(&self, node: &str) -> &str {
        &self.pods.iter().find(|(_, pods_node)| pods_node == node).unwrap().0
    }

    /// The address of a pod in the application's network.
    fn address_of(&self, pod: &str) -> String {
        let pod = self.world.kubectl_get("a", &["pod", pod]);
        let attachments = text(&pod["metadata"]["annotations"]["pontoon.io/network-attachments"]);
        let attachments: Value = serde_json::from_str(&attachments).unwrap();
        let of_app = |attachment: &&Value| attachment["network"] == self.name;
        text(&attachments.as_array().unwrap().iter().find(of_app).unwrap()["address"])
    }

    /// Every pod reaches all pods by the Service's names, and only those of this application.
    fn assert_names(&self) {
        let all_pods = self.pods.iter().map(|(pod, _)| pod.clone()).collect();
        let addresses: BTreeSet<String> =
            self.pods.iter().map(|(pod, _)| self.address_of(pod)).collect();
        for (pod, _) in &self.pods {
            self.wait_for_responders(pod, &all_pods);
            wait_until(&format!("{pod} resolves tasks.db to {addresses:?}"), || {
                (try_resolve(&self.world, pod, "tasks.db")? == addresses).then_some(())
            });
            let service = resolve(&self.world, pod, "DB");
            assert!(service.len() == 1 && service.is_disjoint(&addresses), "{service:?}");
            assert!(service.iter().all(|address| address.starts_with(&self.lan)), "{service:?}");
            assert_eq!(resolve(&self.world, pod, self.name), service);
            for (other, _) in &self.pods {
                let address = BTreeSet::from([self.address_of(other)]);
                assert_eq!(resolve(&self.world, pod, other), address, "{pod} looks up {other}");
            }
        }
    }

    /// Waits until exactly these pods respond to requests to `db`, each of them in turn.
    fn wait_for_responders(&self, client_pod: &str, expected: &BTreeSet<String>) {
        wait_until(&format!("{expected:?} respond to {client_pod}"), || {
            let request_count = 2 * expected.len();
            let url = "http://db:8080/";
            let responders = self.world.responding_pods("a", client_pod, url, request_count);
            let is_complete = responders.len() == request_count;
            (is_complete && responders.into_iter().collect::<BTreeSet<_>>() == *expected)
                .then_some(())
        });
    }

    /// Sets an annotation of a pod.
    fn annotate(&self, pod: &str, name: &str, value: &str) {
        let annotation = format!("{name}={value}");
        self.world.kubectl("a", &["annotate", "pod", pod, "--overwrite", &annotation]).expect_ok();
    }
}

/// The addresses of a name, as a pod resolves it, or what the failed command has printed.
fn look_up(world: &World, pod: &str, name: &str) -> Result<BTreeSet<String>, String> {
    let result = world.pontoon("a", &["exec", pod, "--", "/pontoon", "hello", "resolve", name]);
    result.ok.then(|| result.out.lines().map(str::to_owned).collect()).ok_or(result.err)
}

/// `None` if the lookup fails.
fn try_resolve(world: &World, pod: &str, name: &str) -> Option<BTreeSet<String>> {
    look_up(world, pod, name).ok()
}

/// The addresses of a name that a pod must be able to resolve.
#[track_caller]
fn resolve(world: &World, pod: &str, name: &str) -> BTreeSet<String> {
    match look_up(world, pod, name) {
        Ok(addresses) if !addresses.is_empty() => addresses,
        other => panic!("{pod} cannot resolve {name}: {other:?}"),
    }
}

/// What has become of a request.
#[derive(Debug, PartialEq)]
enum Outcome {
    /// The pod with this name has responded.
    Response(String),
    /// The connection has failed with [`REJECTED`] or [`NO_ROUTE`].
    Blocked(&'static str),
    /// Anything else, such as a timeout or a failed `exec`, with the command's output.
    Failure(String),
}

impl From<CommandOutput> for Outcome {
    fn from(result: CommandOutput) -> Self {
        if let Some(pod) = result.out.lines().find_map(pod_in_response) {
            return Outcome::Response(pod);
        }
        let error = result.out.strip_prefix("error: connect to ").unwrap_or_default();
        let reason = [REJECTED, NO_ROUTE].into_iter().find(|reason| error.contains(reason));
        reason.map_or_else(|| Outcome::Failure(format!("{result:?}")), Outcome::Blocked)
    }
}

/// Sends a request from a pod to the port 8080 of this address.
fn request(world: &World, pod: &str, address: &str) -> Outcome {
    let url = format!("http://{address}:8080/");
    let get = ["exec", pod, "--", "/pontoon", "hello", "get", &url, "--timeout-ms", TIMEOUT_MS];
    world.pontoon("a", &get).into()
}

/// Waits until a [`request`] has this outcome.
#[track_caller]
fn wait_for_outcome(world: &World, pod: &str, address: &str, expected: &Outcome) {
    wait_until(&format!("a request of {pod} to {address} ends with {expected:?}"), || {
        (request(world, pod, address) == *expected).then_some(())
    });
}

fn each_network_has_its_own_names(apps: &[App; 2]) {
    apps.iter().for_each(App::assert_names);
}

/// Over the cluster's network, the pods of `shop` accept connections from others, and those of
/// `blog` only from nodes. That holds within a node and between nodes.
fn isolated_pods_accept_only_nodes([shop, blog]: &[App; 2]) {
    let (world, client) = (&*shop.world, shop.pod_on("a"));
    let cluster_address =
        |pod: &str| text(&world.kubectl_get("a", &["pod", pod])["status"]["podIP"]);
    for node in ["a", "b"] {
        let (open, isolated) = (shop.pod_on(node), blog.pod_on(node));
        let open_response = Outcome::Response(open.to_owned());
        wait_for_outcome(world, blog.pod_on("a"), &cluster_address(open), &open_response);
        let (address, response) = (cluster_address(isolated), Outcome::Response(isolated.into()));
        // This also shows that the pod listens, so that only the filter can refuse a connection.
        let url = format!("http://{address}:8080/");
        let get = [binary().to_str().unwrap(), "hello", "get", &url, "--timeout-ms", TIMEOUT_MS];
        wait_until(&format!("the node a reaches blog on {node}"), || {
            (Outcome::from(world.run_inside("a", &get)) == response).then_some(())
        });
        let rejected = Outcome::Blocked(REJECTED);
        assert_eq!(request(world, client, &address), rejected, "from shop to blog on {node}");
        // The control: without the annotation, the same request gets through.
        blog.annotate(isolated, ISOLATED, "false");
        wait_for_outcome(world, client, &address, &response);
        blog.annotate(isolated, ISOLATED, "true");
        wait_for_outcome(world, client, &address, &rejected);
    }
}

/// A pod reaches an address in another network only while it is in that network, too.
fn a_running_pod_joins_and_leaves_a_network([shop, blog]: &[App; 2]) {
    let world = &*shop.world;
    // A pod that happens to have its node's address drops the node's ICMP errors as its own.
    let has_address_of_b = shop.address_of(shop.pod_on("b")) == world.address("b").to_string();
    let pod = shop.pod_on(if has_address_of_b { "c" } else { "b" });

    let starts = world.container_starts("a", shop.name);
    let (in_blog, blocked) = (blog.address_of(blog.pod_on("a")), Outcome::Blocked(NO_ROUTE));
    assert_eq!(request(world, pod, &in_blog), blocked, "from one network to the other");
    shop.annotate(pod, NETWORKS, "shop,blog");
    wait_for_outcome(world, pod, &in_blog, &Outcome::Response(blog.pod_on("a").to_owned()));
    let in_both = |name: &str| resolve(world, pod, name);
    let db_of_blog = wait_until("it has blog's names", || try_resolve(world, pod, "db.blog"));
    assert_eq!(db_of_blog, resolve(world, blog.pod_on("a"), "db"));
    assert_eq!(in_both("db"), in_both("db.shop"), "the first network's name counts");
    shop.annotate(pod, NETWORKS, "shop");
    wait_for_outcome(world, pod, &in_blog, &blocked);
    assert_eq!(world.container_starts("a", shop.name), starts, "the pods keep running");
    shop.assert_names();
}

/// Requests over an application's network, from its pod on a to that on another node. The test
/// sends them itself, from the pod's network namespace, so that they depend on no daemon.
struct Probe {
    namespace: File,
    server: SocketAddr,
    response_count: AtomicUsize,
}

impl Probe {
    /// Less than the second after which TCP repeats a lost SYN, which would hide a short gap. The
    /// kernel completes the handshake, however busy the server is.
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
    /// The pause between two requests.
    const PAUSE: Duration = Duration::from_millis(10);
    /// The number of responses that show that traffic flows.
    const RESPONSES: usize = 20;

    fn new(app: &App, node: &str) -> Self {
        let variable = format!("HOSTNAME={}", app.pod_on("a"));
        let processes = fs::read_dir(format!("/proc/{}/root/proc", app.world.pid("a"))).unwrap();
        let mut processes = processes.map(|entry| entry.unwrap().path());
        let namespace = processes.find_map(|process| {
            let variables = fs::read_to_string(process.join("environ")).ok()?;
            variables.split('\0').find(|found| *found == variable)?;
            File::open(process.join("ns/net")).ok()
        });
        Probe {
            namespace: namespace.expect("the pod has a process"),
            server: SocketAddr::new(app.address_of(app.pod_on(node)).parse().unwrap(), 8080),
            response_count: AtomicUsize::new(0),
        }
    }

    /// Sends one request, on a new connection.
    fn request(&self) -> io::Result<()> {
        let connect = || {
            move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .unwrap();
            TcpStream::connect_timeout(&self.server, Self::CONNECT_TIMEOUT)
        };
        let stream = std::thread::scope(|scope| scope.spawn(connect).join().unwrap())?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let (code, body) = send_request(stream, "probe", "GET", "/", "")?;
        assert_eq!(code, 200, "{body}");
        self.response_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Sends requests until it is stopped. Returns the errors.
    fn run(&self, is_stopping: &AtomicBool) -> Vec<io::Error> {
        let mut errors = Vec::new();
        while !is_stopping.load(Ordering::Relaxed) {
            errors.extend(self.request().err());
            std::thread::park_timeout(Self::PAUSE);
        }
        errors
    }

    /// Waits until [`Probe::run`] has got further responses.
    fn wait_for_responses(&self, when: &str) {
        let count = || self.response_count.load(Ordering::Relaxed);
        let goal = count() + Self::RESPONSES;
        wait_until(&format!("{} responds {when}", self.server), || (count() >= goal).then_some(()));
    }
}

/// No request to the pods of a node fails, from before its daemon is killed until the next one has
/// adopted them.
fn traffic_has_no_gap_while_a_daemon_is_down(apps: &[App; 2]) {
    let world = &*apps[0].world;
    let starts = APPS.map(|app| world.container_starts("a", app));
    let probes = apps.each_ref().map(|app| Probe::new(app, "b"));
    let wait_for_traffic = |when| probes.iter().for_each(|probe| probe.wait_for_responses(when));
    let is_stopping = AtomicBool::new(false);
    let errors = std::thread::scope(|scope| {
        let stop = StopOnDrop(&is_stopping);
        let threads = probes.each_ref().map(|probe| scope.spawn(|| probe.run(&is_stopping)));
        wait_for_traffic("at first");
        world.keep_daemon_down("b");
        wait_until("gossip has noticed", || {
            (gossip_status(world, "a", "b")? == "failed").then_some(())
        });
        wait_for_traffic("while the daemon is down");
        world.let_daemon_restart("b");
        world.wait_for_nodes("a", 3);
        world.wait_for_adoption("a", apps.iter().flat_map(|app| &app.pods).map(|(pod, _)| pod));
        apps.iter().for_each(App::assert_names);
        wait_for_traffic("under the next daemon");
        drop(stop);
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(errors.iter().all(Vec::is_empty), "failed requests in {APPS:?}: {errors:?}");
    assert_eq!(APPS.map(|app| world.container_starts("a", app)), starts, "no pod was restarted");
}

/// Names and requests avoid the pods of a partitioned node until the partition ends.
fn requests_avoid_a_partitioned_node(apps: &[App; 2]) {
    let (world, lost) = (&*apps[0].world, "c");
    let probe = Probe::new(&apps[0], lost);
    probe.request().unwrap();
    world.pontoon_on_host(&["machine", "disconnect", lost]).expect_ok();
    // The partition is in effect, and a probe notices lost packets.
    assert_eq!(probe.request().map_err(|error| error.kind()), Err(ErrorKind::TimedOut));
    wait_for_remaining_pods(apps, lost);
    world.pontoon_on_host(&["machine", "connect", lost]).expect_ok();
    wait_for_return(apps);
}

/// Waits until the pods on the other nodes reach only each other.
fn wait_for_remaining_pods(apps: &[App; 2], lost: &str) {
    for app in apps {
        let remaining = other_names(lost).map(|node| app.pod_on(node).to_owned());
        let remaining = BTreeSet::from(remaining);
        for pod in &remaining {
            app.wait_for_responders(pod, &remaining);
            wait_until(&format!("tasks.db has {} addresses for {pod}", remaining.len()), || {
                (try_resolve(&app.world, pod, "tasks.db")?.len() == remaining.len()).then_some(())
            });
        }
    }
}

/// Waits until all nodes are back, and checks the networks.
fn wait_for_return(apps: &[App; 2]) {
    let world = &*apps[0].world;
    world.wait_for_nodes("a", 3);
    for app in apps {
        world.wait_for_pods("a", app.name, 3);
        app.assert_names();
    }
}

/// Requests avoid the pods of a lost node, which are in their networks again when it is back.
fn requests_avoid_a_lost_node(apps: &[App; 2]) {
    let (world, lost) = (&*apps[0].world, "c");
    let starts = world.container_starts("a", APPS[0]);
    world.kill(lost);
    wait_for_remaining_pods(apps, lost);
    world.start(lost);
    world.wait_for_nodes("a", 3);
    wait_until("the pod on the lost node runs again", || {
        let is_restarted = |(pod, start): (&String, &ContainerStart)| {
            *pod != *apps[0].pod_on(lost) || starts.get(pod) != Some(start)
        };
        world.container_starts("a", APPS[0]).iter().all(is_restarted).then_some(())
    });
    wait_for_return(apps);
}
