//! Networks besides the cluster's on three machines. Two applications have their own network and
//! use the same names there. The networks' subnets are halves of the machines' own network.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::failure::other_names;
use crate::world::{
    ContainerStart, World, cluster_of_managers, has_kubectl, program, run_with_input, text,
    wait_until,
};

/// The applications, and their networks.
const APPS: [&str; 2] = ["shop", "blog"];
/// The annotation with the networks of a pod or Service.
const NETWORKS: &str = "k8s.v1.cni.cncf.io/networks";
/// A timeout in milliseconds for requests that should fail.
const SHORT_TIMEOUT: &str = "500";

#[test]
fn networks_have_their_own_names_and_survive_restarts_and_a_lost_node() {
    if !has_kubectl() {
        return;
    }
    let Some(world) = cluster_of_managers(&["a", "b", "c"]) else { return };
    let apps = APPS.map(|name| App::start(&world, name));
    for app in &apps {
        app.check();
    }
    check_isolation(&apps);
    check_changes(&apps);
    check_restarted_daemon(&apps);
    check_partition(&apps);
    check_lost_node(&apps);
}

/// An application: a pod on each node, in a network of its own, and a Service with the alias `db`
/// there.
struct App<'w> {
    world: &'w World,
    name: &'static str,
    /// The network's subnet without its last number: `10.213.1.`.
    lan: String,
    /// The names and nodes of the pods.
    pods: Vec<(String, String)>,
}

impl<'w> App<'w> {
    /// Creates everything. The pods of `blog` accept no connections from others over the cluster's
    /// network.
    fn start(world: &'w World, name: &'static str) -> Self {
        let [first, second, third, _] = world.address("a").octets();
        let lan = format!("{first}.{second}.{third}.");
        let start = if name == APPS[0] { 0 } else { 128 };
        let is_isolated = (name == APPS[1]).to_string();
        let meta = json!({ "name": name });
        let network = json!({ "apiVersion": "pontoon.io/v1", "kind": "Network", "metadata": meta,
            "spec": { "subnet": format!("{lan}{start}/25") } });
        let labels = json!({ "app": name });
        let annotations = json!({ NETWORKS: name, "pontoon.io/isolated": is_isolated });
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
        App { world, name, lan, pods }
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
    fn check(&self) {
        let all_pods = self.pods.iter().map(|(pod, _)| pod.clone()).collect();
        let addresses: BTreeSet<String> =
            self.pods.iter().map(|(pod, _)| self.address_of(pod)).collect();
        for (pod, _) in &self.pods {
            self.wait_for_responders(pod, &all_pods);
            wait_until(&format!("{pod} resolves tasks.db to {addresses:?}"), || {
                (resolve(self.world, pod, "tasks.db") == addresses).then_some(())
            });
            let service = resolve(self.world, pod, "DB");
            assert!(service.len() == 1 && service.is_disjoint(&addresses), "{service:?}");
            assert!(service.iter().all(|address| address.starts_with(&self.lan)), "{service:?}");
            assert_eq!(resolve(self.world, pod, self.name), service);
            for (other, _) in &self.pods {
                let address = BTreeSet::from([self.address_of(other)]);
                assert_eq!(resolve(self.world, pod, other), address, "{pod} looks up {other}");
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

    /// Puts a pod into these networks.
    fn join(&self, pod: &str, networks: &str) {
        let annotation = format!("{NETWORKS}={networks}");
        self.world.kubectl("a", &["annotate", "pod", pod, "--overwrite", &annotation]).expect_ok();
    }
}

/// The addresses of a name, as a pod resolves it.
fn resolve(world: &World, pod: &str, name: &str) -> BTreeSet<String> {
    let command = ["exec", pod, "--", "/pontoon", "hello", "resolve", name];
    world.pontoon("a", &command).out.lines().map(str::to_owned).collect()
}

/// Whether a pod gets a response from the port 8080 of this host.
fn reaches(world: &World, pod: &str, host: &str) -> bool {
    let url = format!("http://{host}:8080/");
    let request = ["hello", "get", &url, "--timeout-ms", SHORT_TIMEOUT];
    world.pontoon("a", &[&["exec", pod, "--", "/pontoon"], &request[..]].concat()).ok
}

/// Over the cluster's network, the pods of `shop` accept connections from others, and those of
/// `blog` only from nodes.
fn check_isolation([shop, blog]: &[App<'_>; 2]) {
    let world = shop.world;
    let cluster_address =
        |pod: &str| text(&world.kubectl_get("a", &["pod", pod])["status"]["podIP"]);
    for node in ["a", "b"] {
        let (open, isolated) =
            (cluster_address(shop.pod_on(node)), cluster_address(blog.pod_on(node)));
        let blog_reaches_shop = || reaches(world, blog.pod_on("a"), &open).then_some(());
        wait_until(&format!("blog reaches shop on {node}"), blog_reaches_shop);
        assert!(!reaches(world, shop.pod_on("a"), &isolated), "shop reaches blog on {node}");
        let url = format!("http://{isolated}:8080/");
        let request = [program().to_str().unwrap(), "hello", "get", &url];
        let node_reaches_blog = || world.run_inside("a", &request).ok.then_some(());
        wait_until(&format!("the node a reaches blog on {node}"), node_reaches_blog);
    }
}

/// A running pod joins another network and leaves it.
fn check_changes([shop, blog]: &[App<'_>; 2]) {
    let (world, pod) = (shop.world, shop.pod_on("b"));
    let starts = world.container_starts("a", shop.name);
    let in_blog = blog.address_of(blog.pod_on("a"));
    assert!(!reaches(world, pod, &in_blog), "the networks are not isolated");
    shop.join(pod, "shop,blog");
    wait_until("the pod has joined", || reaches(world, pod, &in_blog).then_some(()));
    let in_both = |name: &str| resolve(world, pod, name);
    assert_eq!(in_both("db"), in_both("db.shop"), "the first network's name counts");
    assert_eq!(in_both("db.blog"), resolve(world, blog.pod_on("a"), "db"));
    shop.join(pod, "shop");
    wait_until("the pod has left", || (!reaches(world, pod, &in_blog)).then_some(()));
    assert_eq!(world.container_starts("a", shop.name), starts, "the pods keep running");
    shop.check();
}

/// The pods of a node stay in their networks while its daemon is down, and under the next one.
fn check_restarted_daemon(apps: &[App<'_>; 2]) {
    let world = apps[0].world;
    let starts = APPS.map(|app| world.container_starts("a", app));
    world.keep_daemon_down("b");
    for app in apps {
        let address = app.address_of(app.pod_on("b"));
        let reaches_b = || reaches(world, app.pod_on("a"), &address).then_some(());
        wait_until(&format!("{} reaches b", app.name), reaches_b);
    }
    world.let_daemon_restart("b");
    world.wait_for_nodes("a", 3);
    world.wait_for_adoption("a", apps.iter().flat_map(|app| &app.pods).map(|(pod, _)| pod));
    apps.iter().for_each(App::check);
    assert_eq!(APPS.map(|app| world.container_starts("a", app)), starts, "no pod was restarted");
}

/// Names and requests avoid the pods of a partitioned node until the partition ends.
fn check_partition(apps: &[App<'_>; 2]) {
    let (world, lost) = (apps[0].world, "c");
    world.pontoon_on_host(&["machine", "disconnect", lost]).expect_ok();
    check_remaining(apps, lost);
    world.pontoon_on_host(&["machine", "connect", lost]).expect_ok();
    check_return(apps);
}

/// The pods on the other nodes reach only each other.
fn check_remaining(apps: &[App<'_>; 2], lost: &str) {
    for app in apps {
        let remaining = other_names(lost).map(|node| app.pod_on(node).to_owned());
        let remaining = BTreeSet::from(remaining);
        for pod in &remaining {
            app.wait_for_responders(pod, &remaining);
            wait_until(&format!("tasks.db has {} addresses for {pod}", remaining.len()), || {
                (resolve(app.world, pod, "tasks.db").len() == remaining.len()).then_some(())
            });
        }
    }
}

/// Waits until all nodes are back, and checks the networks.
fn check_return(apps: &[App<'_>; 2]) {
    let world = apps[0].world;
    world.wait_for_nodes("a", 3);
    for app in apps {
        world.wait_for_pods("a", app.name, 3);
        app.check();
    }
}

/// Requests avoid the pods of a lost node, which are in their networks again when it is back.
fn check_lost_node(apps: &[App<'_>; 2]) {
    let (world, lost) = (apps[0].world, "c");
    let starts = world.container_starts("a", APPS[0]);
    world.kill(lost);
    check_remaining(apps, lost);
    world.start(lost);
    world.wait_for_nodes("a", 3);
    wait_until("the pod on the lost node runs again", || {
        let is_restarted = |(pod, start): (&String, &ContainerStart)| {
            *pod != *apps[0].pod_on(lost) || starts.get(pod) != Some(start)
        };
        world.container_starts("a", APPS[0]).iter().all(is_restarted).then_some(())
    });
    check_return(apps);
}
