//! Tests of the index with networks, Services and pods of one namespace.

use std::net::{Ipv4Addr, SocketAddrV4};

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// The namespace of everything in these tests is `d`.
fn key(name: &str) -> ObjectKey {
    ("d".to_owned(), name.to_owned())
}

fn typed<T: serde::de::DeserializeOwned>(value: &Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value.clone()).unwrap())
}

/// The subnet of the network with this number.
fn subnet(number: u8) -> Ipv4Net {
    Ipv4Net::new(Ipv4Addr::new(10, 0, number, 0), 24).unwrap()
}

/// An endpoint of the pod with this number. The last number of its address is the same.
fn endpoint(prefix: &str, pod: u8, ready: bool) -> Value {
    json!({"addresses": [format!("{prefix}.{pod}")], "conditions": {"ready": ready},
        "nodeName": format!("n{}", pod % 2),
        "targetRef": {"kind": "Pod", "name": format!("Pod-{pod}"), "uid": format!("u-{pod}")}})
}

/// An EndpointSlice with the members of the network `net-NUMBER`, which are ready.
fn members(number: u8, pods: &[u8]) -> Arc<EndpointSlice> {
    let prefix = format!("10.0.{number}");
    let endpoints: Vec<_> = pods.iter().map(|pod| endpoint(&prefix, *pod, true)).collect();
    let aliases = json!({format!("{prefix}.2"): ["Cache"]}).to_string();
    let annotations = json!({"pontoon.io/aliases": aliases, "pontoon.io/docker-name": "My_Net"});
    typed(&json!({"metadata": {"namespace": "d", "annotations": annotations,
        "labels": {"pontoon.io/network": format!("net-{number}")}},
        "addressType": "IPv4", "endpoints": endpoints}))
}

/// The endpoints of the Service `web` in the cluster's network, with the port 8080.
fn backends(pods: &[(u8, bool)]) -> Arc<EndpointSlice> {
    let endpoints: Vec<_> =
        pods.iter().map(|(pod, ready)| endpoint("10.244.1", *pod, *ready)).collect();
    typed(&json!({"metadata": {"namespace": "d", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints}))
}

/// The Service `web` with the virtual IP `10.0.NUMBER.100` in each of these networks.
fn service(networks: &[u8]) -> Arc<Service> {
    let attachment = |number: &u8| {
        json!({"namespace": "d", "network": format!("net-{number}"), "uid": "", "vni": 4096,
            "address": format!("10.0.{number}.100"), "subnet": subnet(*number),
            "gateway": format!("10.0.{number}.1"), "aliases": ["www"]})
    };
    let attachments: Vec<_> = networks.iter().map(attachment).collect();
    let annotations = json!({"pontoon.io/network-attachments": json!(attachments).to_string()});
    typed(&json!({"metadata": {"name": "web", "namespace": "d", "annotations": annotations},
        "spec": {"clusterIP": "10.96.0.9", "ports": [{"name": "http", "port": 80}]}}))
}

/// The objects and the joined networks that an index gets.
#[derive(Clone, Default)]
struct IndexInput {
    services: ObjectMap<Service>,
    slices: ObjectMap<EndpointSlice>,
    joined: JoinedNetworks,
}

impl IndexInput {
    /// The Service `web` in the network `net-1` with the pods 2 and 3. Pod 4 is not a member.
    fn web() -> Self {
        let mut input = Self::default();
        input.services.insert(key("web"), service(&[1]));
        input.slices.insert(key("web-x"), backends(&[(2, true), (3, true), (4, true)]));
        input.slices.insert(key("net-1-x"), members(1, &[2, 3]));
        input.joined.insert(key("net-1"), subnet(1));
        input
    }

    fn apply(&self, index: &mut NetworkIndex) -> BTreeSet<ObjectKey> {
        index.update(&self.services, &self.slices, &self.joined)
    }
}

fn index(input: &IndexInput) -> NetworkIndex {
    let mut index = NetworkIndex::new("n1");
    input.apply(&mut index);
    index
}

/// The backends of each port of `web` in the network `net-1`.
fn ports(index: &NetworkIndex) -> Vec<(String, Vec<String>)> {
    let services = index.get(&key("net-1")).unwrap().services();
    let text = |backends: &[SocketAddrV4]| backends.iter().map(ToString::to_string).collect();
    services[&key("web")].ports.iter().map(|p| (p.name.clone(), text(&p.backends))).collect()
}

#[test]
fn backends_have_the_addresses_of_the_members() {
    let index = index(&IndexInput::web());
    let expected = [
        ("http".to_owned(), vec!["10.0.1.2:8080".to_owned(), "10.0.1.3:8080".to_owned()]),
        ("0".to_owned(), vec!["10.0.1.2:0".to_owned(), "10.0.1.3:0".to_owned()]),
    ];
    assert_eq!(ports(&index), expected);
    let network = index.get(&key("net-1")).unwrap();
    let members: Vec<_> = network.members().collect();
    let address = |last| Ipv4Addr::new(10, 0, 1, last);
    assert_eq!(members, [(address(2), "n0"), (address(3), "n1")]);
    let service = &network.services()[&key("web")];
    assert_eq!(service.address, Some(address(100)));
    assert_eq!(service.ports[0].local_backends, [SocketAddrV4::new(address(3), 8080)]);
}

#[test]
fn a_pod_that_is_not_ready_is_no_backend_and_one_that_joins_is() {
    let (mut input, mut index) = (IndexInput::web(), index(&IndexInput::web()));
    input.slices.insert(key("web-x"), backends(&[(2, false), (3, true), (4, true)]));
    assert_eq!(input.apply(&mut index), [key("net-1")].into());
    assert_eq!(ports(&index)[1].1, ["10.0.1.3:0"]);
    input.slices.insert(key("net-1-y"), members(1, &[4]));
    assert_eq!(input.apply(&mut index), [key("net-1")].into());
    assert_eq!(ports(&index)[1].1, ["10.0.1.3:0", "10.0.1.4:0"]);
}

#[test]
fn changes_of_other_objects_change_no_network() {
    let (mut input, mut index) = (IndexInput::web(), index(&IndexInput::web()));
    assert!(input.apply(&mut index).is_empty());
    input.slices.insert(key("net-2-x"), members(2, &[5]));
    input.services.insert(key("other"), Arc::default());
    assert!(input.apply(&mut index).is_empty(), "a network that was not joined");
    input.joined.insert(key("net-2"), subnet(2));
    assert_eq!(input.apply(&mut index), [key("net-2")].into());
    assert_eq!(index.get(&key("net-2")).unwrap().members().count(), 1);
    input.joined.remove(&key("net-1"));
    assert_eq!(input.apply(&mut index), [key("net-1")].into());
    assert!(index.get(&key("net-1")).is_none());
}

/// While a pod moves from one slice to another, it may be in both.
#[test]
fn a_pod_in_two_slices_stays_until_it_is_in_none() {
    let (mut input, mut index) = (IndexInput::web(), index(&IndexInput::web()));
    input.slices.insert(key("net-1-y"), members(1, &[3]));
    assert!(input.apply(&mut index).is_empty());
    input.slices.insert(key("net-1-x"), members(1, &[2]));
    assert!(input.apply(&mut index).is_empty());
    input.slices.remove(&key("net-1-y"));
    assert_eq!(input.apply(&mut index), [key("net-1")].into());
    assert_eq!(ports(&index)[1].1, ["10.0.1.2:0"]);
}

/// A change of the objects or the joined networks.
#[derive(Clone, Debug)]
enum IndexChange {
    /// Replaces one of the two slices of a network; without pods, removes it.
    Members { slice: bool, network: u8, pods: Vec<u8> },
    /// Replaces the endpoints of the Service.
    Backends(Vec<(u8, bool)>),
    /// Replaces the Service; without networks, removes it.
    Service(Vec<u8>),
    /// Joins a network or leaves it.
    Join { network: u8, is_joined: bool },
}

fn any_change() -> impl Strategy<Value = IndexChange> {
    let pods = || prop::collection::btree_set(2..6_u8, 0..4);
    prop_oneof![
        (any::<bool>(), 1..3_u8, pods()).prop_map(|(slice, network, pods)| {
            IndexChange::Members { slice, network, pods: pods.into_iter().collect() }
        }),
        prop::collection::btree_map(2..6_u8, any::<bool>(), 0..4)
            .prop_map(|pods| IndexChange::Backends(pods.into_iter().collect())),
        prop::sample::subsequence(vec![1, 2], 0..3).prop_map(IndexChange::Service),
        (1..3_u8, any::<bool>())
            .prop_map(|(network, is_joined)| IndexChange::Join { network, is_joined }),
    ]
}

fn change(input: &mut IndexInput, change: IndexChange) {
    match change {
        IndexChange::Members { slice, network, pods } => {
            let key = key(&format!("net-{network}-{slice}"));
            match pods.as_slice() {
                [] => drop(input.slices.remove(&key)),
                pods => drop(input.slices.insert(key, members(network, pods))),
            }
        }
        IndexChange::Backends(pods) => drop(input.slices.insert(key("web-x"), backends(&pods))),
        IndexChange::Service(networks) if networks.is_empty() => {
            drop(input.services.remove(&key("web")));
        }
        IndexChange::Service(networks) => {
            drop(input.services.insert(key("web"), service(&networks)))
        }
        IndexChange::Join { network, is_joined } => {
            let key = key(&format!("net-{network}"));
            match is_joined {
                true => input.joined.insert(key, subnet(network)),
                false => input.joined.remove(&key),
            };
        }
    }
}

proptest! {
    #[test]
    fn incremental_updates_give_the_same_content_as_a_rebuild(
        changes in prop::collection::vec(any_change(), 1..30),
    ) {
        let (mut input, mut updated) = (IndexInput::default(), NetworkIndex::new("n1"));
        for next in changes {
            let before = index(&input);
            change(&mut input, next);
            let (changed, rebuilt) = (input.apply(&mut updated), index(&input));
            for number in 1..3 {
                let network = key(&format!("net-{number}"));
                let [before, updated, rebuilt] = [&before, &updated, &rebuilt].map(|index| {
                    let network = index.get(&network)?;
                    let members: BTreeSet<_> = network.members().collect();
                    Some((members, network.services(), network.names()))
                });
                prop_assert_eq!(&updated, &rebuilt);
                prop_assert!(changed.contains(&network) || before == updated);
            }
        }
    }
}

#[test]
fn an_exclusive_service_lists_its_pods_and_takes_the_names_of_containers() {
    let web = |input: &IndexInput| {
        let index = index(input);
        let network = index.get(&key("net-1")).unwrap();
        (network.services()[&key("web")].clone(), format!("{:?}", network.names()))
    };
    let mut input = IndexInput::web();
    assert_eq!(web(&input).0.exclusive_addresses, None);

    let mut slice = backends(&[(3, false)]);
    let annotation = ("pontoon.io/exclusive".to_owned(), r#"["Shop-DB-1"]"#.to_owned());
    Arc::make_mut(&mut slice).metadata.annotations = Some([annotation].into());
    input.slices.insert(key("web-x"), slice);
    let (service, names) = web(&input);
    assert_eq!(service.exclusive_addresses, Some([[10, 0, 1, 3].into()].into()));
    assert!(service.ports.iter().all(|port| port.backends.is_empty()));
    assert!(names.contains(r#"("shop-db-1", Service, "d/web"): [10.0.1.100]"#), "{names}");
}
