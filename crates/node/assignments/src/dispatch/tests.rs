//! Tests of the manager's side of the assignment stream.

mod convergence;

use std::time::Duration;

use futures::future::join_all;
use pontoon_agent_state::Assignments;
use pontoon_cache::ClusterSettings;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::testing::node_record;
use pontoon_manager::view::{SHARED_RESOURCES, USED_RESOURCES};
use pontoon_model::object::Object;
use pontoon_model::resource::{Resource, ResourceRegistry};
use serde_json::{Value, json};

use super::*;
use crate::compressed::{CHUNK_EVENTS, decompress};
use crate::encode::put_json;
use crate::follow::AssignmentReceiver;
use crate::pacing::LISTS_MAX;

const OTHER_NODE: StreamReader = StreamReader::OtherNode { decompresses: false };

/// Creates, changes or (without a body) deletes an object in the namespace `n` of the watch
/// cache.
fn apply(view: &View, resource: &'static Resource, body: Option<Value>, name: &str) -> CacheChange {
    static REVISION: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    let revision = REVISION.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let object = body.map(|body| Object::from_value(resource, body, revision).unwrap());
    let mut changed = None;
    view.change(|cache| {
        changed = cache.apply(resource, Some("n"), name, object).unwrap();
        None
    });
    changed.unwrap()
}

fn secret(name: &str) -> Option<Value> {
    Some(json!({ "metadata": { "name": name, "namespace": "n", "uid": name } }))
}

/// A pod on the node `here` that uses a secret.
fn pod(name: &str, secret: &str) -> Option<Value> {
    let volume = json!({ "name": "v", "secret": { "secretName": secret } });
    Some(json!({
        "metadata": { "name": name, "namespace": "n", "uid": name },
        "spec": { "nodeName": "here", "containers": [], "volumes": [volume] },
    }))
}

/// An event as another node receives it.
fn transmit(event: &AssignmentEvent) -> AssignmentEvent {
    let mut line = Vec::new();
    put_json(event, &mut line);
    serde_json::from_slice(&line).unwrap()
}

/// The objects sent or removed since the last call: `Pod p1` or `no Pod p1`.
fn received(events: &mut mpsc::Receiver<AssignmentEvent>) -> Vec<String> {
    let mut found = Vec::new();
    while let Ok(event) = events.try_recv() {
        match transmit(&event) {
            AssignmentEvent::Put { kind, object } => {
                let object: Value = serde_json::from_str(object.get()).unwrap();
                let name = object["metadata"]["name"].as_str().unwrap().to_owned();
                found.push(format!("{kind:?} {name}"));
            }
            AssignmentEvent::Gone { kind, name, .. } => found.push(format!("no {kind:?} {name}")),
            _ => {}
        }
    }
    found
}

fn record(name: &str) -> NodeRecord {
    node_record(name, NodeRole::Worker)
}

/// What a stream is made from. Its channels are open as long as this exists.
struct SourceFixture {
    source: AssignmentSource,
    node_records: watch::Sender<Arc<Vec<NodeRecord>>>,
    _leader_contact: watch::Sender<bool>,
    _gossip_keys: watch::Sender<Option<Arc<GossipKeys>>>,
    _ca_bundle: watch::Sender<Option<CaBundle>>,
}

impl SourceFixture {
    fn new() -> Self {
        let (node_records, records) = watch::channel(Arc::default());
        let (_leader_contact, leader_contact) = watch::channel(true);
        let (_gossip_keys, gossip_keys) = watch::channel(None);
        let (_ca_bundle, ca_bundle) = watch::channel(None);
        let source = AssignmentSource {
            view: View::new(ClusterSettings::default()),
            node_records: records,
            leader_contact,
            gossip_keys,
            ca_bundle,
            domain: None,
            shared: Arc::default(),
        };
        Self { source, node_records, _leader_contact, _gossip_keys, _ca_bundle }
    }

    /// The stream of the node `here`, and its events.
    fn stream(&self) -> (NodeWatch, mpsc::Receiver<AssignmentEvent>) {
        let (out, events) = mpsc::channel(EVENTS_BUFFERED);
        (NodeWatch::new(self.source.clone(), &record("here"), OTHER_NODE, out), events)
    }

    fn publish(&self, nodes: &[&str]) {
        self.node_records.send_replace(Arc::new(nodes.iter().map(|name| record(name)).collect()));
    }
}

/// The names in the next list of all nodes; `None` if the stream ends.
async fn next_nodes(events: &mut mpsc::Receiver<AssignmentEvent>) -> Option<Vec<String>> {
    loop {
        if let AssignmentEvent::Nodes { nodes, .. } = transmit(&events.recv().await?) {
            return Some(nodes.into_iter().map(|node| node.name).collect());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_its_turn_with_pings_and_ends_if_its_node_is_removed() {
    let fixture = SourceFixture::new();
    fixture.publish(&["here"]);
    let turns = join_all((0..LISTS_MAX).map(|_| fixture.source.shared.pacing.turn())).await;
    let (stream, mut events) = fixture.stream();
    tokio::spawn(stream.list_and_watch());
    // Not `Current`, which would extend the node's lease on pods.
    for _ in 0..3 {
        assert!(matches!(events.recv().await, Some(AssignmentEvent::Ping)));
    }
    fixture.publish(&[]);
    drop(turns);
    assert_eq!(next_nodes(&mut events).await, None);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_do_not_read_their_lists_do_not_block_others() {
    let fixture = SourceFixture::new();
    fixture.publish(&["here"]);
    let mut stalled = Vec::new();
    for _ in 0..2 * LISTS_MAX {
        let (out, events) = mpsc::channel(1);
        let stream = NodeWatch::new(fixture.source.clone(), &record("here"), OTHER_NODE, out);
        tokio::spawn(stream.list_and_watch());
        stalled.push(events);
    }
    let (stream, mut events) = fixture.stream();
    tokio::spawn(stream.list_and_watch());
    let list = tokio::time::timeout(Duration::from_secs(60), next_nodes(&mut events));
    assert_eq!(list.await.unwrap().unwrap(), ["here"]);
}

#[tokio::test]
async fn a_secret_is_removed_with_the_last_pod_that_references_it() {
    let fixture = SourceFixture::new();
    let view = fixture.source.view.clone();
    let (mut stream, mut events) = fixture.stream();
    // The secret `both` is used by the pods `p1` and `p2`, and `one` by `p3`. Each is sent
    // before the first pod that uses it.
    for name in ["both", "one"] {
        apply(&view, resource::SECRETS, secret(name), name);
    }
    for (name, secret) in [("p1", "both"), ("p2", "both"), ("p3", "one")] {
        let change = apply(&view, resource::PODS, pod(name, secret), name);
        stream.send_change(&change).await.ok().unwrap();
    }
    let all = ["Secret both", "Pod p1", "Pod p2", "Secret one", "Pod p3"];
    assert_eq!(received(&mut events), all);
    // `both` stays until the second pod is deleted.
    for (name, expected) in [("p1", vec!["no Pod p1"]), ("p2", vec!["no Pod p2", "no Secret both"])]
    {
        let change = apply(&view, resource::PODS, None, name);
        stream.send_change(&change).await.ok().unwrap();
        assert_eq!(received(&mut events), expected);
    }
    // The node sees changes only of the secret that it still uses.
    for (name, expected) in [("both", vec![]), ("one", vec!["Secret one"])] {
        let change = apply(&view, resource::SECRETS, secret(name), name);
        stream.send_change(&change).await.ok().unwrap();
        assert_eq!(received(&mut events), expected, "{name} is changed");
    }
}

#[tokio::test]
async fn a_managers_own_node_shares_the_pods_of_the_watch_cache() {
    let fixture = SourceFixture::new();
    let change = apply(&fixture.source.view, resource::PODS, pod("p1", "none"), "p1");
    let mut received = Vec::new();
    for reader in [StreamReader::OwnNode, OTHER_NODE] {
        let (out, mut events) = mpsc::channel(EVENTS_BUFFERED);
        let source = fixture.source.clone();
        let mut stream = NodeWatch::new(source, &record("here"), reader, out);
        stream.send_change(&change).await.ok().unwrap();
        let mut receiver = AssignmentReceiver::new("here", Assignments::default());
        while let Ok(event) = events.try_recv() {
            receiver.apply(if reader == OTHER_NODE { transmit(&event) } else { event });
        }
        let assignments = receiver.assignments();
        received.extend(assignments.borrow().pods.values().cloned());
    }
    let cached = change.new.as_ref().and_then(|entry| entry.get::<Pod>()).unwrap();
    assert!(Arc::ptr_eq(&received[0], cached) && !Arc::ptr_eq(&received[1], cached));
    assert_eq!(received[0], received[1], "a worker decodes the same pod");
}

#[tokio::test]
async fn a_node_gets_only_the_secrets_with_which_it_mounts_its_own_volumes() {
    let fixture = SourceFixture::new();
    let (view, (mut stream, mut events)) = (&fixture.source.view, fixture.stream());
    let put = |resource: &'static Resource, namespace: Option<&str>, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": namespace, "uid": name});
        let body = json!({"metadata": metadata, "spec": spec});
        let (object, mut changed) = (Object::from_value(resource, body, 1).unwrap(), None);
        view.change(|cache| {
            changed = cache.apply(resource, namespace, name, Some(object)).unwrap();
            None
        });
        changed.unwrap()
    };
    let volume = |name: &str, claim: &str| {
        let secret = |name: &str| json!({"namespace": "driver", "name": name});
        let csi = json!({
            "driver": "d", "volumeHandle": name,
            "nodeStageSecretRef": secret(name), "controllerPublishSecretRef": secret("cloud"),
        });
        let owner = json!({"namespace": "n", "name": claim, "uid": claim});
        put(resource::PERSISTENT_VOLUMES, None, name, json!({"csi": csi, "claimRef": owner}))
    };
    let claim = |name: &str, volume: &str| {
        put(resource::PERSISTENT_VOLUME_CLAIMS, Some("n"), name, json!({"volumeName": volume}))
    };
    let attachment = |node: &str| {
        let spec = json!({"attacher": "d", "nodeName": node, "source": {}});
        put(resource::VOLUME_ATTACHMENTS, None, node, spec)
    };
    let secret = |name: &str| put(resource::SECRETS, Some("driver"), name, json!({}));

    let claims =
        ["mine", "thief"].map(|c| json!({"name": c, "persistentVolumeClaim": {"claimName": c}}));
    let pod = json!({"nodeName": "here", "containers": [], "volumes": claims});
    let changes: [(&dyn Fn() -> CacheChange, &[&str]); 11] = [
        (&|| secret("own"), &[]),
        (&|| secret("foreign"), &[]),
        (&|| put(resource::PODS, Some("n"), "p", pod.clone()), &["Pod p"]),
        (&|| volume("foreign", "other"), &[]),
        (&|| claim("thief", "foreign"), &["Claim thief", "Volume foreign"]),
        (&|| claim("mine", "own"), &["Claim mine"]),
        (&|| volume("own", "mine"), &["Secret own", "Volume own"]),
        (&|| secret("cloud"), &[]),
        (&|| attachment("there"), &[]),
        (&|| attachment("here"), &["Attachment here"]),
        (
            &|| apply(view, resource::PODS, None, "p"),
            &[
                "no Pod p",
                "no Secret own",
                "no Claim mine",
                "no Claim thief",
                "no Volume foreign",
                "no Volume own",
            ],
        ),
    ];
    for (change, expected) in changes {
        assert!(stream.send_change(&change()).await.is_ok());
        assert_eq!(received(&mut events), expected);
    }
}

#[test]
fn streams_are_told_of_all_that_nodes_receive() {
    for served in ResourceRegistry::default().iter() {
        let is_own = [
            resource::PODS,
            resource::NODES,
            resource::VOLUME_ATTACHMENTS,
            resource::POSTGRES_PAIRS,
        ]
        .contains(&served);
        let is_told =
            is_own || SHARED_RESOURCES.contains(&served) || USED_RESOURCES.contains(&served);
        let is_sent = AssignedKind::of(served).is_some()
            || [resource::INGRESSES, resource::INGRESS_CLASSES].contains(&served);
        // Of the namespaces, only `kube-system` is.
        assert_eq!(is_told || served == resource::NAMESPACES, is_sent, "{served}");
    }
}

#[tokio::test]
async fn a_compressed_list_has_the_same_objects_and_the_whole_own_node() {
    let fixture = SourceFixture::new();
    let names = (0..CHUNK_EVENTS).map(|number| format!("n{number}")).chain(["here".to_owned()]);
    for name in names {
        let uid = "long enough to be compressed".repeat(40);
        let node = json!({ "metadata": { "name": name, "uid": uid, "labels": { "a": "b" } } });
        let node = Object::from_value(resource::NODES, node, 1).ok();
        fixture
            .source
            .view
            .change(|cache| cache.apply(resource::NODES, None, &name, node).unwrap());
    }
    let mut lists = Vec::new();
    for decompresses in [false, true] {
        let (out, mut events) = mpsc::channel(2 * CHUNK_EVENTS);
        let reader = StreamReader::OtherNode { decompresses };
        let mut stream = NodeWatch::new(fixture.source.clone(), &record("here"), reader, out);
        assert!(stream.send_full_list().await.is_ok());
        let mut is_compressed = false;
        let mut receiver = AssignmentReceiver::new("here", Assignments::default());
        while let Ok(event) = events.try_recv() {
            is_compressed |= matches!(event, AssignmentEvent::Compressed(_));
            let decompressed = match event {
                AssignmentEvent::Compressed(compressed) => decompress(&compressed).unwrap(),
                event => vec![event],
            };
            decompressed.into_iter().for_each(|event| drop(receiver.apply(event)));
        }
        let assignments = receiver.assignments().borrow().clone();
        assert_eq!(is_compressed, decompresses);
        assert!(assignments.node.as_ref().unwrap().metadata.labels.is_some());
        assert_eq!(assignments.nodes.len(), CHUNK_EVENTS + 1);
        lists.push(assignments.nodes.clone());
    }
    assert!(lists[0] == lists[1]);
}

#[tokio::test]
async fn sets_and_policies_come_before_their_pod() {
    let fixture = SourceFixture::new();
    let view = &fixture.source.view;
    let add = |resource, body: Value| {
        view.apply_written(Object::from_value(resource, body, 1).unwrap());
    };
    let meta = |name: &str| json!({ "name": name, "namespace": "n", "uid": name });
    let rule = json!({ "from": [{ "podSelector": {} }] });
    let spec = json!({ "policyTypes": ["Ingress"], "ingress": [rule] });
    add(resource::NETWORK_POLICIES, json!({ "metadata": meta("policy"), "spec": spec }));
    add(resource::PODS, json!({ "metadata": meta("far"), "status": { "podIP": "10.0.0.2" } }));
    add(resource::PODS, pod("near", "s").unwrap());
    let (mut stream, mut events) = fixture.stream();
    assert!(stream.send_full_list().await.is_ok());
    let mut kinds = Vec::new();
    while let Ok(event) = events.try_recv() {
        let event = json!(transmit(&event));
        kinds.extend(event["policy"].as_object().into_iter().flatten().map(|(k, _)| k.clone()));
        kinds.extend(event["put"]["kind"].as_str().map(str::to_owned));
    }
    assert_eq!(kinds, ["added", "policy", "pod"]);
}
