//! The whole way from the objects to a pod's rules, compared with the naive evaluator.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

use super::explain::{Connection, Decision, Objects};
use super::*;

const NAMESPACES: [&str; 3] = ["x", "y", "kube-system"];
/// The nodes have the pod ranges 10.0.1.0/24 and 10.0.2.0/24.
const NODES: [u8; 2] = [1, 2];

impl PodSource for Objects {
    fn pods_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Pod> {
        in_namespace(&self.pods, namespace).map(AsRef::as_ref)
    }
}

#[derive(Clone, Debug)]
enum Change {
    /// The namespace's index, the pod's number, and its [`pod`] unless it is deleted.
    Pod(usize, u8, Option<(Value, u16, &'static str)>),
    Namespace(usize, Option<Value>),
    Policy(usize, u8, Option<Value>),
    /// The managers send what has changed.
    Send,
}

/// A manager, and two nodes with their streams.
#[derive(Default)]
struct Cluster {
    objects: Objects,
    index: PolicyIndex,
    nodes: [(PolicyFeed, Policies); 2],
}

fn object<K: DeserializeOwned>(value: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(value).unwrap())
}

fn key(namespace: &str, name: impl ToString) -> (String, String) {
    (namespace.to_owned(), name.to_string())
}

fn gateway(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, node, 1)
}

/// A pod on the node `number % 2 + 1`, whose port `web` has this number. `state` is a phase or
/// `host`.
fn pod(namespace: usize, number: u8, (labels, web, state): (Value, u16, &str)) -> Arc<Pod> {
    let node = NODES[usize::from(number % 2)];
    let ports = json!([{"name": "web", "containerPort": web}, {"name": "dns", "containerPort": 81, "protocol": "UDP"}]);
    object(json!({
        "metadata": {"namespace": NAMESPACES[namespace], "labels": labels, "uid": format!("{web}{state}")},
        "spec": {"nodeName": node.to_string(), "hostNetwork": state == "host", "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": state, "podIP": format!("10.0.{node}.{}", 2 + 4 * namespace + usize::from(number))},
    }))
}

impl Cluster {
    /// An Ingress of `x` leads to the port `web` of the pods with `a=1`.
    fn new() -> Self {
        let mut objects = Objects::default();
        for node in NODES {
            let spec = json!({"podCIDR": format!("10.0.{node}.0/24")});
            objects.nodes.insert(key("", node), object(json!({"spec": spec})));
        }
        let spec = json!({"selector": {"a": "1"}, "ports": [{"port": 8, "targetPort": "web"}]});
        objects.services.insert(key("x", "web"), object(json!({"spec": spec})));
        let backend = json!({"service": {"name": "web", "port": {"number": 8}}});
        let ingress = object(json!({"spec": {"defaultBackend": backend}}));
        objects.ingresses.insert(key("x", "web"), ingress);
        Self { objects, ..Self::default() }
    }

    fn apply(&mut self, change: Change) {
        let before = self.index.policies().clone();
        let has_changed = match change {
            Change::Pod(namespace, number, new) => {
                let key = key(NAMESPACES[namespace], number);
                let new = new.map(|new| pod(namespace, number, new));
                let old = self.objects.pods.remove(&key);
                self.objects.pods.extend(new.clone().map(|new| (key.clone(), new)));
                self.nodes[usize::from(number % 2)].0.set_pod(key, new.as_ref());
                self.index.change_pod(old.as_deref(), new.as_deref())
            }
            Change::Namespace(namespace, labels) => {
                let name = NAMESPACES[namespace];
                self.objects.namespaces.remove(&key("", name));
                let new = labels.clone().map(|all| object(json!({"metadata": {"labels": all}})));
                self.objects.namespaces.extend(new.map(|new| (key("", name), new)));
                let labels = labels.map(object::<Labels>);
                self.index.set_namespace(name, labels.as_deref(), &self.objects)
            }
            Change::Policy(namespace, number, spec) => {
                let key = key(NAMESPACES[namespace], number);
                let new: Option<Arc<NetworkPolicy>> =
                    spec.map(|spec| object(json!({"metadata": {"name": key.1}, "spec": spec})));
                self.objects.policies.remove(&key);
                self.objects.policies.extend(new.clone().map(|new| (key.clone(), new)));
                let spec = new.as_ref().and_then(|new| new.spec.as_ref());
                self.index.set_policy(key, spec, &self.objects)
            }
            Change::Send => {
                for (feed, received) in &mut self.nodes {
                    for change in feed.changes(self.index.policies()) {
                        received.apply(serde_json::from_value(json!(change)).unwrap());
                    }
                }
                false
            }
        };
        let after = self.index.policies();
        assert!(has_changed || (before.all == after.all && before.sets == after.sets));
    }

    /// Compares what a pod's node does with what the objects say, for all connections of the pod.
    fn check(&self, pod: &Pod, own: Ipv4Addr, others: &[Ipv4Addr]) {
        let (objects, node) = (&self.objects, own.octets()[2]);
        let received = &self.nodes[usize::from(node - 1)].1;
        let system = objects.namespaces.get(&key("", "kube-system"));
        let backends = ProxyBackends::of(
            pods::namespace(pod),
            &objects.ingresses,
            objects.routed.iter(),
            &objects.services,
        );
        let around = Surroundings {
            dns: gateway(node),
            dns_ports: &[53],
            system_labels: system.and_then(|system| system.metadata.labels.as_ref()),
            proxy_ports: &backends.ports(pod),
        };
        let compiled = received.compile(pod, &around);
        let mut sets = received.sets.clone();
        let gateways = NODES.map(|node| SocketAddrV4::new(gateway(node), 0));
        sets.insert(gateway_set(), gateways.into_iter().collect());
        for &other in others.iter().filter(|other| **other != own) {
            for protocol in [PortProtocol::Tcp, PortProtocol::Udp] {
                for port in [53, 80, 81, 82] {
                    let out = Connection { client: own, server: other, protocol, port };
                    let allowed = allows(compiled.egress.as_ref(), &sets, other, out);
                    assert_eq!(allowed, objects.egress(out).allows(), "egress of {out:?}");
                    let back = Connection { client: other, server: own, ..out };
                    // Packets of the node itself do not pass the filter.
                    let allowed = other == gateway(node)
                        || allows(compiled.ingress.as_ref(), &sets, other, back);
                    assert_eq!(allowed, objects.ingress(back).allows(), "ingress of {back:?}");
                }
            }
        }
    }
}

/// What the kernel does with the rules.
fn allows(
    rules: Option<&BTreeSet<Rule>>,
    sets: &OrdMap<SetName, Members>,
    peer: Ipv4Addr,
    to: Connection,
) -> bool {
    let has = |set: &SetName, address, port| {
        sets.get(set).is_some_and(|members| members.contains(&SocketAddrV4::new(address, port)))
    };
    let matches = |rule: &Rule| {
        let has_peer = match &rule.peers {
            Peers::Any => true,
            Peers::Set(set) => has(set, peer, 0),
            Peers::Range(first, last) => (*first..=*last).contains(&IpAddr::V4(peer)),
        };
        let has_port = match &rule.ports {
            Ports::Any => true,
            Ports::Range(protocol, first, last) => {
                *protocol == to.protocol && (*first..=*last).contains(&to.port)
            }
            Ports::Set(protocol, set) => *protocol == to.protocol && has(set, to.server, to.port),
        };
        has_peer && has_port
    };
    rules.is_none_or(|rules| rules.iter().any(matches))
}

fn any_labels() -> impl Strategy<Value = Value> {
    select(vec![json!({}), json!({"a": "1"}), json!({"a": "2"}), json!({"a": "1", "b": "1"})])
}

fn any_selector() -> impl Strategy<Value = Value> {
    let expression = |operator: &str, values: &[&str]| json!({"matchExpressions": [{"key": "a", "operator": operator, "values": values}]});
    prop_oneof![
        2 => any_labels().prop_map(|labels| json!({"matchLabels": labels})),
        1 => select(vec![
            json!({"matchLabels": {"k8s-app": "kube-dns"}}),
            expression("In", &["1", "2"]),
            expression("NotIn", &["1"]),
            expression("Exists", &[]),
            expression("DoesNotExist", &[]),
        ]),
    ]
}

fn any_rules(peers_field: &'static str) -> impl Strategy<Value = Vec<Value>> {
    let block = |cidr: &'static str, holes: Vec<&'static str>| {
        let count = 0..=holes.len();
        let holes = subsequence(holes, count).prop_shuffle();
        holes.prop_map(move |except| json!({"ipBlock": {"cidr": cidr, "except": except}}))
    };
    let peer = prop_oneof![
        any_selector().prop_map(|pods| json!({"podSelector": pods})),
        any_selector().prop_map(|namespaces| json!({"namespaceSelector": namespaces})),
        (any_selector(), any_selector())
            .prop_map(|(pods, all)| json!({"podSelector": pods, "namespaceSelector": all})),
        prop_oneof![
            block("0.0.0.0/0", vec!["0.0.0.0/8", "10.0.0.0/8", "10.0.1.4/30", "128.0.0.0/1"]),
            block("10.0.1.0/24", vec!["10.0.1.0/30", "10.0.1.2/32", "10.0.1.8/29"]),
            block("::/0", vec!["fe80::/10"]),
        ],
    ];
    let port = select(vec![
        json!({"port": 80}),
        json!({"port": 53, "protocol": "UDP"}),
        json!({"port": 81, "endPort": 82}),
        json!({"protocol": "UDP"}),
        json!({"port": 80, "protocol": "SCTP"}),
        json!({"port": "web"}),
        json!({"port": "dns", "protocol": "UDP"}),
        json!({"port": "dns-tcp"}),
    ]);
    let rule = (prop::collection::vec(peer, 0..3), prop::collection::vec(port, 0..3));
    let rule = rule.prop_map(move |(peers, ports)| json!({peers_field: peers, "ports": ports}));
    prop::collection::vec(rule, 0..3)
}

fn any_change() -> impl Strategy<Value = Change> {
    use prop::option::weighted;
    let states = select(vec!["Running", "Running", "Running", "Pending", "Succeeded", "host"]);
    let pod = weighted(0.9, (any_labels(), 80..83_u16, states));
    let types = subsequence(vec!["Ingress", "Egress"], 1..=2);
    let spec = (any_selector(), types, any_rules("from"), any_rules("to")).prop_map(
        |(pods, types, ingress, egress)| {
            json!({"podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress})
        },
    );
    let namespace = || 0..NAMESPACES.len();
    prop_oneof![
        4 => (namespace(), 0..3_u8, pod).prop_map(|(n, i, pod)| Change::Pod(n, i, pod)),
        2 => (namespace(), weighted(0.9, any_labels()))
            .prop_map(|(n, labels)| Change::Namespace(n, labels)),
        3 => (namespace(), 0..2_u8, weighted(0.9, spec))
            .prop_map(|(n, i, spec)| Change::Policy(n, i, spec)),
        2 => Just(Change::Send),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn compiled_rules_agree_with_the_naive_evaluator(
        changes in prop::collection::vec(any_change(), 20..60),
    ) {
        let mut cluster = Cluster::new();
        changes.into_iter().for_each(|change| cluster.apply(change));
        // A manager may learn of a namespace after its pods, but it does in the end.
        for (index, name) in NAMESPACES.into_iter().enumerate() {
            if !cluster.objects.namespaces.contains_key(&key("", name)) {
                cluster.apply(Change::Namespace(index, Some(json!({}))));
            }
        }
        cluster.apply(Change::Send);
        let all_pods = || cluster.objects.pods.values();
        let reported = all_pods().filter_map(|pod| pod.status.as_ref()?.pod_ip.as_ref());
        let mut addresses: Vec<Ipv4Addr> = reported.map(|text| text.parse().unwrap()).collect();
        addresses.extend(NODES.map(gateway));
        addresses.extend([Ipv4Addr::new(1, 0, 0, 0), Ipv4Addr::BROADCAST]);
        for pod in all_pods() {
            if let Some(address) = pods::own_address(pod) {
                cluster.check(pod, address, &addresses);
            }
        }
    }
}

/// A cluster with a server on the first node, which accepts the pods with `a=2`.
fn cluster_with_server() -> Cluster {
    let mut cluster = Cluster::new();
    let from = json!([{"podSelector": {"matchLabels": {"a": "2"}}}]);
    let spec = json!({
        "podSelector": {"matchLabels": {"a": "1"}}, "policyTypes": ["Ingress"], "ingress": [{"from": from}],
    });
    cluster.apply(Change::Policy(0, 0, Some(spec)));
    cluster.apply(Change::Pod(0, 0, Some((json!({"a": "1"}), 80, "Running"))));
    cluster.apply(Change::Pod(0, 1, Some((json!({"a": "2"}), 80, "Running"))));
    cluster.apply(Change::Send);
    cluster
}

#[test]
fn only_nodes_that_need_a_set_get_its_differences() {
    let mut cluster = cluster_with_server();
    cluster.apply(Change::Pod(0, 3, Some((json!({"a": "2"}), 80, "Running"))));
    let sent = cluster.nodes.each_mut().map(|(feed, _)| feed.changes(cluster.index.policies()));
    // Nodes of other versions derive the same name.
    let added = json!({"set": "3ecc05583b8229b20812ab5b7347e325", "members": ["10.0.2.5:0"]});
    assert_eq!(json!(sent), json!([[{"added": added}], []]));
    for change in [Change::Policy(0, 0, None), Change::Send, Change::Send] {
        cluster.apply(change);
    }
    assert!(cluster.index.policies().sets.is_empty() && cluster.nodes[0].1.sets.is_empty());
}

#[test]
fn an_address_stays_a_member_while_another_pod_has_it() {
    let mut cluster = cluster_with_server();
    let duplicate = pod(0, 1, (json!({"a": "2"}), 81, "Running"));
    assert!(!cluster.index.change_pod(None, Some(&duplicate)));
    cluster.apply(Change::Pod(0, 1, None));
    assert_eq!(cluster.index.policies().sets.values().flatten().count(), 1);
    assert!(cluster.index.change_pod(Some(&duplicate), None));
    assert_eq!(cluster.index.policies().sets.values().flatten().count(), 0);
}

#[test]
fn decisions_have_their_reason() {
    let objects = cluster_with_server().objects;
    let decide = |client: &str, port| {
        let (client, server) = (client.parse().unwrap(), Ipv4Addr::new(10, 0, 1, 2));
        objects.ingress(Connection { client, server, protocol: PortProtocol::Tcp, port })
    };
    let denied = Decision::Denied { policies: vec!["0".to_owned()] };
    assert_eq!(decide("10.0.2.3", 81), Decision::Rule { policy: "0".to_owned(), index: 0 });
    assert_eq!(decide("10.0.1.2", 81), Decision::Itself);
    assert_eq!(decide("10.0.1.1", 81), Decision::OwnNode);
    assert_eq!(decide("10.0.2.1", 80), Decision::Proxy);
    assert_eq!(decide("10.0.2.1", 81), denied, "a port that no Ingress names");
    assert_eq!(decide("10.0.2.0", 80), denied, "a masqueraded client of a node port");
}
