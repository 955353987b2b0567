//! Whatever changes and whenever it reconnects, a node ends up with what a full list has.

use pontoon_agent_state::ObjectMap;
use pontoon_cluster::known_nodes::KnownNodes;
use pontoon_cluster::records::TunnelRecord;
use pontoon_model::tunnel::{PublicKey, TunnelOffer};
use proptest::prelude::*;

use super::*;
use crate::follow::NodeUpdate;

const NAMES: [&str; 2] = ["here", "there"];

/// A manager whose objects change.
struct ChangingCluster {
    fixture: SourceFixture,
    revision: u64,
}

impl ChangingCluster {
    fn new() -> Self {
        let fixture = SourceFixture::new();
        fixture.publish(&["here"]);
        Self { fixture, revision: 0 }
    }

    /// Writes an object that refers to objects with the name `target`, or deletes it.
    fn set(&mut self, resource: &'static Resource, name: &str, target: Option<&str>) {
        self.revision += 1;
        let is_global = [resource::NODES, resource::PERSISTENT_VOLUMES].contains(&resource);
        let namespace = (!is_global).then_some("n");
        let object = target.map(|target| {
            let metadata = json!({"name": name, "namespace": namespace, "uid": name,
                "generation": self.revision});
            let mut body = json!({"metadata": metadata, "spec": spec(resource, name, target)});
            if resource == resource::ENDPOINT_SLICES {
                body["addressType"] = json!("IPv4");
                body["endpoints"] = endpoints(self.revision);
            }
            Object::from_value(resource, body, self.revision).unwrap()
        });
        let view = &self.fixture.source.view;
        view.change(|cache| cache.apply(resource, namespace, name, object).unwrap());
    }

    /// Writes the record of another node with its id and its tunnel's port, or deletes it.
    fn set_record(&self, name: &str, state: Option<(u64, Option<u16>)>) {
        let tunnel = |port| TunnelRecord {
            address: [241, 76, 0, 1].into(),
            offer: TunnelOffer { public_key: PublicKey([1; 32]), port, local_address: None },
            seen_at: None,
        };
        let mut records = self.fixture.node_records.borrow().to_vec();
        records.retain(|record| record.name != name);
        if let Some((node_id, port)) = state {
            records.push(NodeRecord { node_id, tunnel: port.map(tunnel), ..record(name) });
        }
        records.sort_by_key(|record| record.name.clone());
        self.fixture.node_records.send_replace(Arc::new(records));
    }
}

/// Some of twelve endpoints, which differ from revision to revision.
fn endpoints(revision: u64) -> Value {
    let endpoint = |n: u64| {
        json!({"addresses": [format!("10.0.0.{n}")], "nodeName": "x".repeat(200),
        "conditions": {"ready": n != revision % 12}})
    };
    (0..12).filter(|n| n % 4 >= revision % 5).map(endpoint).collect()
}

fn spec(resource: &Resource, name: &str, target: &str) -> Value {
    let reference = json!({"namespace": "n", "name": target, "uid": target});
    match AssignedKind::of(resource) {
        Some(AssignedKind::Pod) => json!({"nodeName": target, "containers": [], "volumes": [
            {"name": "m", "configMap": {"name": name}},
            {"name": "c", "persistentVolumeClaim": {"claimName": name}},
        ]}),
        Some(AssignedKind::Claim) => json!({"volumeName": target}),
        Some(AssignedKind::Volume) => json!({"claimRef": reference,
            "csi": {"driver": "d", "volumeHandle": name, "nodeStageSecretRef": reference}}),
        Some(AssignedKind::Node) => json!({"podCIDR": target}),
        None => json!({"ingressClassName": "pontoon",
            "tls": [{"hosts": ["a"], "secretName": target}]}),
        Some(_) => json!({}),
    }
}

/// The node `here`.
struct FollowingNode {
    reader: StreamReader,
    events: mpsc::Receiver<AssignmentEvent>,
    receiver: AssignmentReceiver,
    known: KnownNodes,
}

impl FollowingNode {
    fn new(cluster: &ChangingCluster, decompresses: bool) -> Self {
        let mut node = Self {
            reader: StreamReader::OtherNode { decompresses },
            events: mpsc::channel(1).1,
            receiver: AssignmentReceiver::new("here", Assignments::default()),
            known: KnownNodes::default(),
        };
        node.connect(cluster);
        node
    }

    fn connect(&mut self, cluster: &ChangingCluster) {
        self.receiver.discard_incomplete_list();
        let (out, events) = mpsc::channel(EVENTS_BUFFERED);
        let source = cluster.fixture.source.clone();
        let mut stream = NodeWatch::new(source, &record("here"), self.reader, out);
        stream.digests = Some(self.receiver.digests());
        tokio::spawn(stream.list_and_watch());
        self.events = events;
    }

    /// Reads until the stream is quiet, or this many lines. Returns the number of objects.
    async fn read(&mut self, lines: usize) -> usize {
        let mut objects = 0;
        for _ in 0..lines {
            let next = tokio::time::timeout(Duration::from_secs(1), self.events.recv());
            let Ok(Some(event)) = next.await else { break };
            let events = match transmit(&event) {
                AssignmentEvent::Compressed(compressed) => decompress(&compressed).unwrap(),
                event => vec![event],
            };
            for event in events {
                objects += usize::from(matches!(event, AssignmentEvent::Put { .. }));
                match self.receiver.apply(event) {
                    Some(NodeUpdate::Nodes(nodes)) => self.known.set_nodes(nodes),
                    Some(NodeUpdate::NodesChanged { put, gone }) => {
                        self.known.change_nodes(put, &gone)
                    }
                    _ => {}
                }
                assert!(!self.receiver.has_missed_change());
            }
        }
        objects
    }

    async fn settled(&mut self) -> Arc<Assignments> {
        self.read(usize::MAX).await;
        self.receiver.assignments().borrow().clone()
    }
}

#[derive(Clone, Debug)]
enum StreamStep {
    Object(&'static Resource, &'static str, Option<&'static str>),
    Record(&'static str, Option<(u64, Option<u16>)>),
    Read(usize),
    Reconnect,
}

fn step() -> impl Strategy<Value = StreamStep> {
    let mut resources = vec![resource::PODS, resource::INGRESSES];
    resources.extend(USED_RESOURCES.into_iter().chain(pontoon_manager::view::LISTED_FOR_ALL));
    let name = || prop::sample::select(NAMES.to_vec());
    let object = (prop::sample::select(resources), name(), prop::option::weighted(0.8, name()));
    let state = prop::option::of((1..3_u64, prop::option::of(1..3_u16)));
    let record = (prop::sample::select(vec!["a", "b", "z"]), state);
    prop_oneof![
        20 => object.prop_map(|(kind, name, target)| StreamStep::Object(kind, name, target)),
        8 => Just(StreamStep::Object(resource::ENDPOINT_SLICES, NAMES[0], Some(""))),
        4 => record.prop_map(|(name, state)| StreamStep::Record(name, state)),
        8 => (1..20_usize).prop_map(StreamStep::Read),
        1 => Just(StreamStep::Reconnect),
    ]
}

fn includes<K: PartialEq>(all: &ObjectMap<K>, part: &ObjectMap<K>) -> bool {
    part.iter().all(|(key, object)| all.get(key) == Some(object))
}

/// With ten or more `other_streams`, changes come in batches.
async fn check_steps(steps: Vec<StreamStep>, other_streams: usize) {
    let mut cluster = ChangingCluster::new();
    let view = &cluster.fixture.source.view;
    let _others = Vec::from_iter((0..other_streams).map(|_| view.subscribe_node("other")));
    let mut node = FollowingNode::new(&cluster, true);
    for step in steps {
        match step {
            StreamStep::Object(resource, name, target) => cluster.set(resource, name, target),
            StreamStep::Record(name, state) => cluster.set_record(name, state),
            StreamStep::Read(lines) => drop(node.read(lines).await),
            StreamStep::Reconnect => node.connect(&cluster),
        }
    }

    let mut new_node = FollowingNode::new(&cluster, false);
    let (followed, listed) = (node.settled().await, new_node.settled().await);
    assert!(listed.complete);
    assert!(includes(&followed.config_maps, &listed.config_maps));
    assert!(includes(&followed.secrets, &listed.secrets));
    assert!(includes(&followed.claims, &listed.claims));
    assert!(includes(&followed.volumes, &listed.volumes));

    // What a changed claim or volume does not lead to any more is dropped with the next pod.
    cluster.set(resource::PODS, "last", Some("here"));
    cluster.set(resource::PODS, "last", None);
    assert_eq!(format!("{:?}", node.settled().await), format!("{listed:?}"));
    assert_eq!(format!("{:?}", node.known), format!("{:?}", new_node.known));
    assert_eq!(node.receiver.digests(), new_node.receiver.digests());
}

proptest! {
    #[test]
    fn changes_add_up_to_a_full_list(
        steps in prop::collection::vec(step(), 0..100),
        other_streams in 0..30_usize,
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(check_steps(steps, other_streams));
    }
}

#[tokio::test(start_paused = true)]
async fn another_manager_lists_only_the_buckets_that_differ() {
    let [first, mut second] = [(); 2].map(|()| {
        let mut cluster = ChangingCluster::new();
        (0..1000).for_each(|number| cluster.set(resource::SERVICES, &number.to_string(), Some("")));
        cluster
    });
    let mut node = FollowingNode::new(&first, true);
    assert_eq!(node.read(usize::MAX).await, 1000);

    second.set(resource::SERVICES, "1", None);
    second.set(resource::SERVICES, "new", Some(""));
    node.connect(&second);
    assert!(node.read(usize::MAX).await < 20);
    let listed = FollowingNode::new(&second, false).settled().await;
    assert_eq!(node.settled().await.services, listed.services);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_reconnects() {
    let mut cluster = ChangingCluster::new();
    let mut node = FollowingNode::new(&cluster, true);
    node.settled().await;

    (0..5000).for_each(|_| cluster.set(resource::SERVICES, "busy", Some("")));
    node.settled().await;
    assert!(node.events.is_closed());
    node.connect(&cluster);
    assert_eq!(node.settled().await.services.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_changed_slice_is_not_sent_whole_again() {
    let mut cluster = ChangingCluster::new();
    cluster.set(resource::ENDPOINT_SLICES, "web", Some(""));
    let mut node = FollowingNode::new(&cluster, true);
    node.settled().await;

    (0..2).for_each(|_| cluster.set(resource::ENDPOINT_SLICES, "web", Some("")));
    assert_eq!(node.read(usize::MAX).await, 0);
    let listed = FollowingNode::new(&cluster, false).settled().await;
    assert_eq!(node.settled().await.slices, listed.slices);
}
