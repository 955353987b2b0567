//! NetworkPolicies with real traffic, on a manager and a worker with two pods each.

mod probes;

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use serde_json::{Value, json};

use crate::api::send_request;
use crate::harness::scenario;
use crate::world::{WAIT_TIMEOUT, World, in_network, machines, text, wait_until};
use probes::{Member, PROBE_TIMEOUT, Probe, all_probes, reached};

/// The pods, and their nodes.
const PODS: [(&str, &str); 4] = [("x/p", "a"), ("x/q", "b"), ("y/p", "b"), ("y/q", "a")];

scenario!(four_pods: start_pods => [
    ingress_rules_give_their_truth_table,
    egress_rules_give_their_truth_table,
    the_rule_for_kube_dns_opens_only_dns,
    proxies_reach_only_the_ports_that_an_ingress_names,
    new_pods_are_filtered_from_their_first_packet,
    a_stricter_policy_stops_a_connection,
    rules_outlive_the_daemon_and_are_restored,
    overlay_networks_are_filtered_unless_an_exception_is_stored,
]);

struct Pods {
    members: Vec<Member>,
    world: World,
}

fn start_pods() -> Option<Pods> {
    let world = machines(&["a", "b"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    for namespace in ["x", "y"] {
        world.api_create("a", "/api/v1/namespaces", &json!({"metadata": {"name": namespace}}));
        let account = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default");
        wait_until("the namespace has its account", || world.api_get("a", &account));
    }
    PODS.iter().for_each(|(id, node)| Member::create(&world, id, node));
    let members = PODS.iter().map(|(id, node)| Member::find(&world, id, node)).collect();
    let pods = Pods { members, world };
    pods.wait_for_table("without policies", |_| true);
    Some(pods)
}

impl Pods {
    /// Replaces all policies by these, with their namespaces.
    fn set_policies(&self, policies: &[(&str, Value)]) {
        let path =
            |name: &str| format!("/apis/networking.k8s.io/v1/namespaces/{name}/networkpolicies");
        for namespace in ["x", "y"] {
            let deleted = self.world.api_request("a", "DELETE", &path(namespace), &Value::Null);
            assert_eq!(deleted.unwrap().0, 200);
        }
        for (number, (namespace, spec)) in policies.iter().enumerate() {
            let policy = json!({"metadata": {"name": format!("policy-{number}")}, "spec": spec});
            self.world.api_create("a", &path(namespace), &policy);
        }
    }

    /// Waits until exactly the allowed probes get through, and returns them.
    fn wait_for_table(&self, when: &str, is_allowed: impl Fn(&Probe) -> bool) -> BTreeSet<Probe> {
        let expected = all_probes(&self.members).into_iter().filter(is_allowed).collect();
        wait_until(&format!("the truth table holds {when}"), || {
            (reached(&self.members) == expected).then_some(())
        });
        expected
    }

    /// The same, and `policy explain` must agree.
    fn check_table(&self, when: &str, is_allowed: impl Fn(&Probe) -> bool) {
        let allowed = self.wait_for_table(when, is_allowed);
        let direct = all_probes(&self.members).into_iter().filter(|probe| !probe.by_service);
        // A step that gives each port its turn.
        for probe in direct.step_by(4) {
            let answer = self.explain(probe.from, probe.to, probe.port);
            assert_eq!(answer["allowed"], allowed.contains(&probe), "{probe:?}: {answer}");
        }
    }

    fn explain(&self, from: &str, to: &str, port: &str) -> Value {
        self.world.json("a", &["policy", "explain", from, to, "--port", port])
    }

    fn label(&self, path: &str, labels: Value) {
        wait_until(&format!("{path} has its labels"), || {
            let mut object = self.world.api_get("a", path)?;
            object["metadata"]["labels"] = labels.clone();
            (self.world.api_request("a", "PUT", path, &object).ok()?.0 == 200).then_some(())
        });
    }
}

fn pods_named(name: &str) -> Value {
    json!({"matchLabels": {"pod": name}})
}

fn ingress_rules_give_their_truth_table(pods: &Pods) {
    let team = json!({"matchLabels": {"team": "blue"}});
    let rules = json!([
        {"from": [{"podSelector": pods_named("q")}], "ports": [{"port": "web"}]},
        {"from": [{"namespaceSelector": team}], "ports": [{"port": 9001, "endPort": 9005}]},
        {
            "from": [{"namespaceSelector": {}, "podSelector": pods_named("q")}],
            "ports": [{"protocol": "UDP"}],
        },
    ]);
    let except = [format!("{}/32", pods.members[0].address)];
    let block = json!([{"from": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}]}]);
    pods.set_policies(&[
        ("x", json!({"podSelector": pods_named("p"), "ingress": rules})),
        ("y", json!({"podSelector": {}})),
        ("y", json!({"podSelector": pods_named("p"), "ingress": block})),
    ]);
    let is_allowed = |probe: &Probe, is_blue: bool| match (probe.to, probe.port) {
        ("x/p", "9000/tcp") => probe.from == "x/q",
        ("x/p", "9001/tcp") => is_blue && probe.from.starts_with("y/"),
        ("x/p", _) => probe.from.ends_with("/q"),
        ("y/p", _) => probe.from != "x/p",
        (to, _) => to == "x/q",
    };
    pods.check_table("for ingress", |probe| is_allowed(probe, false));
    pods.label("/api/v1/namespaces/y", json!({"team": "blue"}));
    pods.wait_for_table("with a namespace's new label", |probe| is_allowed(probe, true));
    let explain = ["policy", "explain", "x/p", "p", "-n", "y", "--port", "9000"];
    let said = pods.world.pontoon("a", &explain).expect_ok().out;
    assert!(said.contains("no rule allows it in y/policy-1, y/policy-2"), "{said}");
    let reason = &pods.explain("y/q", "x/p", "9001")["ingress"]["reason"];
    assert_eq!(reason, "allowed by spec.ingress[1] of x/policy-0");
}

fn egress_rules_give_their_truth_table(pods: &Pods) {
    let in_y = json!({"matchLabels": {"kubernetes.io/metadata.name": "y"}});
    let block = json!({"cidr": format!("{}/32", pods.members[3].address)});
    let rules = json!([
        {"to": [{"podSelector": {}}], "ports": [{"port": 9001}]},
        {"to": [{"namespaceSelector": in_y}], "ports": [{"port": "echo", "protocol": "UDP"}]},
        {"to": [{"ipBlock": block}], "ports": [{"port": "web"}]},
    ]);
    let only_p = json!([{"from": [{"namespaceSelector": {}, "podSelector": pods_named("p")}]}]);
    pods.set_policies(&[
        ("x", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules})),
        ("y", json!({"podSelector": pods_named("p"), "ingress": only_p})),
    ]);
    pods.check_table("for egress", |probe| {
        let may_leave = match probe.port {
            "9001/tcp" => probe.to.starts_with("x/"),
            "9000/udp" => probe.to.starts_with("y/"),
            _ => probe.to == "y/q",
        };
        (may_leave || probe.from.starts_with("y/")) && (probe.to != "y/p" || probe.from == "x/p")
    });
}

fn the_rule_for_kube_dns_opens_only_dns(pods: &Pods) {
    let client = &pods.members[1];
    let gateway = client.gateway();
    let _other =
        in_network(pods.world.pid("b"), move || TcpListener::bind((gateway, 9000)).unwrap());
    let wait_for_ports = |expected: [bool; 2]| {
        wait_until(&format!("DNS and another port of the node are open: {expected:?}"), || {
            let open = [53, 9000].map(|port| client.connect(gateway, port).is_some());
            (open == expected).then_some(())
        });
        wait_until(&format!("the Service kube-dns answers: {}", expected[0]), || {
            let (service, name) =
                (Ipv4Addr::new(10, 96, 0, 10), "kube-dns.kube-system.svc.cluster.local");
            let answers = ["+notcp", "+tcp"].map(|transport| client.dig(service, transport, name));
            (answers == [expected[0].then_some(service); 2]).then_some(())
        });
    };
    pods.set_policies(&[]);
    wait_for_ports([true, true]);
    pods.set_policies(&[("x", json!({"policyTypes": ["Egress"]}))]);
    wait_for_ports([false, false]);
    assert_eq!(pods.explain("x/q", "dns", "53/udp")["allowed"], false);
    let to = json!([{
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    }]);
    pods.set_policies(&[("x", json!({"policyTypes": ["Egress"], "egress": [{"to": to}]}))]);
    wait_for_ports([true, false]);
    let resolve = ["exec", "-n", "x", "q", "--", "/pontoon", "hello", "resolve", "p.y"];
    pods.world.pontoon("a", &resolve).expect_ok();
    assert_eq!(pods.explain("x/q", "dns", "53/udp")["allowed"], true);
}

fn proxies_reach_only_the_ports_that_an_ingress_names(pods: &Pods) {
    let (world, server) = (&pods.world, pods.members[0].address);
    pods.set_policies(&[("x", json!({"podSelector": pods_named("p")}))]);
    pods.wait_for_table("without an Ingress", |probe| probe.to != "x/p");
    let path = "/apis/networking.k8s.io/v1/namespaces/x/ingresses";
    let spec = json!({"defaultBackend": {"service": {"name": "p", "port": {"name": "http"}}}});
    world.api_create("a", path, &json!({"metadata": {"name": "site"}, "spec": spec}));
    let other_node = world.address("b");
    wait_until("the proxy of the other node reaches the pod", || {
        let stream = in_network(world.pid("a"), move || TcpStream::connect((other_node, 80)).ok())?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        (send_request(stream, "site.test", "GET", "/", "").ok()?.0 == 200).then_some(())
    });
    // Masqueraded clients of node ports have the same address as this connection.
    let connect = move || TcpStream::connect_timeout(&(server, 8080).into(), PROBE_TIMEOUT);
    assert_eq!(in_network(world.pid("b"), connect).unwrap_err().kind(), ErrorKind::TimedOut);
    let gateway = pods.members[1].gateway().to_string();
    assert_eq!(pods.explain(&gateway, "x/p", "8080")["allowed"], true);
    assert_eq!(pods.explain(&gateway, "x/p", "9000")["allowed"], false);
    external_names_stay_in_their_namespace(pods);
    for path in [path, &path.replace("/x/", "/y/")] {
        assert_eq!(world.api_request("a", "DELETE", path, &Value::Null).unwrap().0, 200);
    }
}

/// Needs the Ingress that leads to port 8080 of the pod `x/p`.
fn external_names_stay_in_their_namespace(pods: &Pods) {
    let (world, server) = (&pods.world, pods.members[0].address);
    let publish = |namespace: &str, name: &str, target: &str, port: u16| {
        let spec = json!({"type": "ExternalName", "externalName": target});
        let services = format!("/api/v1/namespaces/{namespace}/services");
        world.api_create("a", &services, &json!({"metadata": {"name": name}, "spec": spec}));
        let backend = json!({"service": {"name": name, "port": {"number": port}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let rules = json!([{"host": format!("{name}.test"), "http": {"paths": paths}}]);
        let meta = json!({"name": name});
        let ingresses = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses");
        world.api_create("a", &ingresses, &json!({"metadata": meta, "spec": {"rules": rules}}));
    };
    let wait_for = |name: &str, status: u16| {
        wait_until(&format!("{name}.test answers {status}"), || {
            let stream = TcpStream::connect((world.address("a"), 80)).ok()?;
            let response = send_request(stream, &format!("{name}.test"), "GET", "/", "").ok()?;
            (response.0 == status).then_some(())
        });
    };
    let of_pod = format!("{}.x.pod.cluster.local", server.to_string().replace('.', "-"));
    let detours = [
        ("by-name", "p.x.svc.cluster.local".to_owned(), 80),
        ("by-chain", "by-name.y.svc.cluster.local".to_owned(), 80),
        ("by-pod", of_pod, 8080),
        ("by-node", world.address("b").to_string(), 80),
    ];

    publish("x", "own", "p.x.svc.cluster.local", 80);
    wait_for("own", 200);
    for (name, target, port) in &detours {
        publish("y", name, target, *port);
        wait_for(name, 502);
    }
    wait_until("the Ingress names its problem", || {
        let path = "/apis/networking.k8s.io/v1/namespaces/y/ingresses/by-name";
        let ingress = world.api_get("a", &format!("{path}?showBookkeeping=true"))?;
        ingress["metadata"].to_string().contains("leads to the namespace x").then_some(())
    });
}

/// Pods that connect as soon as they start. The server accepts all of them by their label, but
/// half of them may not leave.
fn new_pods_are_filtered_from_their_first_packet(pods: &Pods) {
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"new": "true"}}}]}]);
    pods.set_policies(&[
        (
            "x",
            json!({"podSelector": {"matchLabels": {"free": "false"}}, "policyTypes": ["Egress"]}),
        ),
        ("x", json!({"podSelector": pods_named("p"), "ingress": from})),
    ]);
    pods.wait_for_table("before the new pods", |probe| probe.to != "x/p");
    let (world, path) = (&pods.world, "/api/v1/namespaces/x/pods");
    let url = format!("http://{}:8080/", pods.members[0].address);
    let is_free = |number: usize| number < 4;
    for number in 0..12 {
        let timeout = if is_free(number) { "60000" } else { "500" };
        let command = ["/pontoon", "hello", "get", url.as_str(), "--timeout-ms", timeout];
        let container = json!({"name": "c", "image": "pontoon.local/hello", "command": command});
        let labels = json!({"new": "true", "free": is_free(number).to_string()});
        let node = ["a", "b"][number % 2];
        let spec = json!({"nodeName": node, "restartPolicy": "Never", "containers": [container]});
        let metadata = json!({"name": format!("new-{number}"), "labels": labels});
        world.api_create("a", path, &json!({"metadata": metadata, "spec": spec}));
    }
    for number in 0..12 {
        let name = format!("new-{number}");
        wait_until(&format!("{name} has ended"), || {
            let pod = world.api_get("a", &format!("{path}/{name}"))?;
            matches!(pod["status"]["phase"].as_str()?, "Succeeded" | "Failed").then_some(())
        });
        let log = world.pontoon("a", &["logs", "-n", "x", &name]).expect_ok().out;
        let expected = if is_free(number) { "\"pod\":\"p\"" } else { "no response within" };
        assert!(log.contains(expected), "{name}: {log}");
    }
}

fn a_stricter_policy_stops_a_connection(pods: &Pods) {
    let from = json!([{"from": [{"namespaceSelector": {}, "podSelector": pods_named("q")}]}]);
    pods.set_policies(&[("x", json!({"podSelector": pods_named("p"), "ingress": from}))]);
    pods.wait_for_table("at first", |probe| probe.to != "x/p" || probe.from.ends_with("/q"));
    let server = &pods.members[0];
    let open = |client: &Member| {
        let stream = wait_until("it connects", || client.connect(server.address, 9000));
        let is_it = |(_, from): &(TcpStream, _)| *from == stream.local_addr().unwrap();
        let (accepted, _) =
            wait_until("it is accepted", || server.tcp[0].accept().ok().filter(is_it));
        accepted.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        (stream, accepted)
    };
    let (mut kept, mut lost) = (open(&pods.members[1]), open(&pods.members[3]));
    // Its Service selects it by that label, too.
    pods.label("/api/v1/namespaces/y/pods/q", json!({"pod": "other"}));
    pods.wait_for_table("with a pod's new label", |probe| match probe.to {
        "x/p" => probe.from == "x/q",
        to => to != "y/q" || !probe.by_service,
    });
    // The lost connection has the shorter way.
    lost.0.write_all(b"x").unwrap();
    kept.0.write_all(b"x").unwrap();
    kept.1.read_exact(&mut [0]).unwrap();
    lost.1.set_nonblocking(true).unwrap();
    assert_eq!(lost.1.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    pods.label("/api/v1/namespaces/y/pods/q", json!({"pod": "q"}));
}

fn rules_outlive_the_daemon_and_are_restored(pods: &Pods) {
    let world = &pods.world;
    let from = json!([{"from": [{"podSelector": {}}]}]);
    pods.set_policies(&[("x", json!({"ingress": from}))]);
    let is_allowed = |probe: &Probe| probe.from.starts_with("x/") || probe.to.starts_with("y/");
    let allowed = pods.wait_for_table("at first", is_allowed);
    let holds_until = |condition: &str, is_reached: &dyn Fn() -> bool| {
        wait_until(condition, || {
            let (is_reached, passed) = (is_reached(), reached(&pods.members));
            assert!(passed.is_subset(&allowed), "{:?}", passed.difference(&allowed));
            (is_reached && passed == allowed).then_some(())
        });
    };
    world.keep_daemon_down("a");
    world.keep_daemon_down("b");
    holds_until("the rules hold without daemons", &|| true);
    world.let_daemon_restart("b");
    holds_until("the worker runs without a manager", &|| world.is_up("b"));
    world.let_daemon_restart("a");
    let resolve = ["exec", "-n", "x", "q", "--", "/pontoon", "hello", "resolve", "p"];
    holds_until("the manager is back", &|| world.pontoon("a", &resolve).out.contains('.'));
    let tables = || world.run_inside("b", &["nft", "list", "tables"]).expect_ok().out;
    world.run_inside("b", &["nft", "delete", "table", "ip", "pontoon-policy"]).expect_ok();
    pods.wait_for_table("after another program has removed it", is_allowed);
    assert!(tables().contains("pontoon-policy"));
    pods.set_policies(&[]);
    wait_until("the node has no table", || (!tables().contains("pontoon-policy")).then_some(()));
}

fn overlay_networks_are_filtered_unless_an_exception_is_stored(pods: &Pods) {
    let world = &pods.world;
    let annotate = |path: &str, name: &str, value: Value| {
        wait_until(&format!("{path} has its annotation"), || {
            let mut object = world.api_get("a", path)?;
            object["metadata"]["annotations"][name] = value.clone();
            object["metadata"]["annotations"].as_object_mut()?.retain(|_, value| !value.is_null());
            let (status, object) = world.api_request("a", "PUT", path, &object).ok()?;
            (status == 200).then_some(object)
        })
    };
    let metadata = json!({"name": "shared", "annotations": {"pontoon.io/shared": "true"}});
    let networks = "/apis/pontoon.io/v1/namespaces/default/networks";
    world.api_create("a", networks, &json!({ "metadata": metadata }));
    let join = |path: &str| -> Ipv4Addr {
        let joined = annotate(path, "k8s.v1.cni.cncf.io/networks", json!("default/shared"));
        let attachments =
            text(&joined["metadata"]["annotations"]["pontoon.io/network-attachments"]);
        text(&serde_json::from_str::<Value>(&attachments).unwrap()[0]["address"]).parse().unwrap()
    };
    let addresses =
        PODS.map(|(id, _)| join(&format!("/api/v1/namespaces/{}", id.replace('/', "/pods/"))));
    let service = join("/api/v1/namespaces/x/services/p");

    // Whether x/q, y/p and y/q reach x/p. Only the last is on the same node.
    let wait_for_clients = |expected: [bool; 3]| {
        for server in [addresses[0], service] {
            wait_until(&format!("the clients reach {server}: {expected:?}"), || {
                while pods.members[0].tcp[0].accept().is_ok() {}
                let reached = [1, 2, 3].map(|it| pods.members[it].reaches(server, 9000));
                (reached == expected).then_some(())
            });
        }
    };
    pods.set_policies(&[]);
    wait_for_clients([true, true, true]);

    let to_x = json!([{"to": [{"namespaceSelector": {}, "podSelector": pods_named("q")}]}]);
    pods.set_policies(&[("y", json!({"policyTypes": ["Egress"], "egress": to_x}))]);
    wait_for_clients([true, false, false]);
    let from_q = json!([{"from": [{"namespaceSelector": {}, "podSelector": pods_named("q")}]}]);
    pods.set_policies(&[("x", json!({"podSelector": pods_named("p"), "ingress": from_q}))]);
    wait_for_clients([true, false, true]);
    assert_eq!(pods.explain("y/p", &addresses[0].to_string(), "9000")["allowed"], false);

    // As after an upgrade.
    let (system, exceptions) = ("/api/v1/namespaces/kube-system", "pontoon.io/unfiltered-overlays");
    annotate(system, exceptions, Value::Null);
    wait_until("the exception is reported", || {
        world.run_leader_job("overlay-exceptions");
        let status = world.json("a", &["status"]);
        status["warning"].as_str()?.contains("`pontoon policy enforce x`").then_some(())
    });
    assert_eq!(world.api_get("a", system).unwrap()["metadata"]["annotations"][exceptions], "x");
    wait_for_clients([true, true, true]);

    world.pontoon("a", &["policy", "enforce", "x"]).expect_ok();
    wait_for_clients([true, false, true]);
    pods.set_policies(&[]);
    wait_for_clients([true, true, true]);
}
