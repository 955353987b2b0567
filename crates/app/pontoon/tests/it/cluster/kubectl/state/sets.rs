//! StatefulSets whose nodes lose power or the network. Each pod runs `hello store`, which locks a
//! file of the host, so that a second pod of the same ordinal would be noticed, wherever it runs.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::SERVER;
use crate::cluster::kubectl::{Kubectl, assert_contains};
use crate::world::wait_until;

/// The StatefulSet `SET` with a pod on each node. `HOST` stands for the directory with the locked
/// files. The volume `data` is missing.
const STATEFUL_SET: &str = "
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: SET}
spec:
  serviceName: SET
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy: {rollingUpdate: {maxUnavailable: 2}}
  selector: {matchLabels: {app: SET}}
  template:
    metadata: {labels: {app: SET}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: main
        image: pontoon.local/hello
        command: [/pontoon, hello, store, /data, --witness, /witness/$(POD_NAME)]
        env: [{name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        readinessProbe: {httpGet: {path: /own, port: 8080}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}, {name: witness, mountPath: /witness}]
      volumes:
      - {name: witness, hostPath: {path: HOST, type: DirectoryOrCreate}}
";
/// A claim for each ordinal of `fixed`, so that its pods stay on their nodes.
const CLAIMS: &str = "  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
";
/// Data that is lost with the pod, so that those of `moving` can move.
const SCRATCH: &str = "      - {name: data, emptyDir: {}}
";
/// The taint by which an administrator confirms that a node is off.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Makes the partition last for eight minutes.
const LONG_PARTITION: &str = "PONTOON_LONG_PARTITION";

pub(super) fn start(kubectl: &Kubectl) {
    let witness = witness_dir(kubectl);
    let manifest = |name: &str, data: &str| {
        let manifest = STATEFUL_SET.replace("SET", name) + data;
        manifest.replace("HOST", witness.to_str().unwrap())
    };
    kubectl.apply(&(manifest("fixed", CLAIMS) + &manifest("moving", SCRATCH)));
    wait_until_ready(kubectl);
    for ordinal in 0..3 {
        kubectl.store("POST", &backend(ordinal), "own", &json!(ordinal));
    }
}

fn witness_dir(kubectl: &Kubectl) -> PathBuf {
    kubectl.world.machine_dir("a").join("witness")
}

fn wait_until_ready(kubectl: &Kubectl) {
    kubectl.run("rollout status sts/fixed");
    kubectl.run("rollout status sts/moving");
}

/// Asserts that each ordinal has the data that it was given, and that none has run twice at the
/// same time.
#[track_caller]
fn assert_data(kubectl: &Kubectl) {
    for ordinal in 0..3 {
        let own = kubectl.store("GET", &backend(ordinal), "own", &Value::Null);
        assert_eq!(own, json!([ordinal]), "fixed-{ordinal}");
    }
    let files = fs::read_dir(witness_dir(kubectl)).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let refused: Vec<String> = names.filter(|name| name.ends_with(".refused")).collect();
    assert!(refused.is_empty(), "these ordinals ran twice at the same time: {refused:?}");
}

/// The highest ordinal is removed, and finds its data when it returns. Meanwhile, an update of
/// the other StatefulSet stops after two pods, because they do not become ready.
pub(super) fn an_ordinal_keeps_its_data(kubectl: &Kubectl) {
    let probe = r#"{"name":"main","readinessProbe":{"httpGet":{"port":1}}}"#;
    let template = format!(r#"{{"spec":{{"containers":[{probe}]}}}}"#);
    kubectl.run(&format!(r#"patch sts moving -p {{"spec":{{"template":{template}}}}}"#));
    kubectl.run("scale sts fixed --replicas=2");
    kubectl.run("wait --for=delete pod/fixed-2 --timeout=80s");
    assert_contains(&kubectl.run("get pvc data-fixed-2"), "Bound");
    kubectl.run("scale sts fixed --replicas=3");
    kubectl.wait_for_field("sts moving", ".status.updatedReplicas", "2");
    assert_eq!(kubectl.field("sts moving", ".status.readyReplicas"), "1");
    kubectl.run("rollout undo sts/moving");
    wait_until_ready(kubectl);
    assert_data(kubectl);
}

/// The pod of a StatefulSet on this node.
fn pod_on(kubectl: &Kubectl, set: &str, node: &str) -> String {
    let pods = kubectl.world.wait_for_pods(SERVER, set, 3);
    let (pod, _) = pods.into_iter().find(|(_, at)| at == node).expect("each node has a pod");
    pod
}

/// `Some` if all three pods of an application are ready on other nodes.
fn runs_without(kubectl: &Kubectl, app: &str, node: &str) -> Option<()> {
    let pods = kubectl.world.ready_pods(SERVER, app);
    (pods.len() == 3 && pods.iter().all(|(_, at)| at != node)).then_some(())
}

/// A node has lost power, and its taint says so. Then the pod with a volume there waits for the
/// node, and the other one moves.
pub(super) fn bring_back_lost_node(kubectl: &Kubectl, node: &str) {
    let world = &kubectl.world;
    wait_until("the pod without a volume has moved", || runs_without(kubectl, "moving", node));
    let message = r#".items[*].status.conditions[?(@.type=="PodScheduled")].message"#;
    wait_until("the pod with a volume says why it waits", || {
        let messages = kubectl.field("pods -l app=fixed", message);
        messages.contains(&format!("is on node \"{node}\", which does not respond")).then_some(())
    });
    kubectl.run(&format!("taint node {node} {OUT_OF_SERVICE}-"));
    world.start(node);
    wait_for_return(kubectl, node);
}

/// A node and its pods keep running, but nobody reaches them. Ordinary pods are replaced. Those
/// of StatefulSets are not, because they still run, and stay when the node returns soon.
///
/// With the variable [`LONG_PARTITION`], it returns after the lease on its pods has ended. Only
/// the pod with a volume there has none, and stays.
pub(super) fn partition_and_reconnect(kubectl: &Kubectl, node: &str) {
    let world = &kubectl.world;
    let [fixed, moving] = ["fixed", "moving"].map(|set| pod_on(kubectl, set, node));
    let uid = |pod: &str| kubectl.field(&format!("pod {pod}"), ".metadata.uid");
    let uids_before = [uid(&fixed), uid(&moving)];
    // The events below come at the end of the grace period.
    world.pontoon(SERVER, &["settings", "set", "node-monitor-grace-period=2s"]).expect_ok();
    world.pontoon_on_host(&["machine", "disconnect", node]).expect_ok();
    wait_until("ordinary pods run elsewhere", || runs_without(kubectl, "blog", node));
    // Earlier pods of the same names may have such events, too.
    for uid in &uids_before {
        let fields = format!("reason=NodeNotReady,involvedObject.uid={uid}");
        assert_contains(&kubectl.wait_for_event_with(&fields), "may run only once");
    }
    let is_long = std::env::var_os(LONG_PARTITION).is_some();
    if is_long {
        // That is longer than the deadline of other commands.
        let wait = ["wait", "--for=delete", "pod", &moving, "--timeout=600s"];
        assert_eq!(world.kubectl(SERVER, &wait).expect_ok().err, "");
        wait_until("the pod without a volume has moved", || runs_without(kubectl, "moving", node));
    }
    world.pontoon_on_host(&["machine", "connect", node]).expect_ok();
    wait_for_return(kubectl, node);
    let stayed = [uid(&fixed), uid(&moving)].map(|uid| uids_before.contains(&uid));
    assert_eq!(stayed, [true, !is_long]);
}

/// The node is back, and with it the pod that has its volume there.
fn wait_for_return(kubectl: &Kubectl, node: &str) {
    let world = &kubectl.world;
    world.wait_for_nodes(SERVER, 3);
    wait_until("no pod of the StatefulSets is terminating", || {
        let deletions = "get pods -l 'app in (fixed,moving)' -o jsonpath={.items[*].metadata.deletionTimestamp}";
        let terminating = kubectl.try_run(deletions);
        (terminating.ok && terminating.out.is_empty()).then_some(())
    });
    wait_until_ready(kubectl);
    pod_on(kubectl, "fixed", node);
    assert_data(kubectl);
}

/// The claims are deleted with the StatefulSet, and the volumes with them.
pub(super) fn claims_are_deleted_with_their_set(kubectl: &Kubectl) {
    assert_eq!(kubectl.run("get pvc -o name").lines().count(), 3);
    kubectl.run("delete sts fixed moving");
    wait_until("the volumes are deleted", || {
        let volumes = kubectl.try_run("get pv -o name");
        (volumes.ok && volumes.out.is_empty()).then_some(())
    });
}

/// The store of an ordinal, see [`Kubectl::store`].
fn backend(ordinal: usize) -> String {
    format!("pods/fixed-{ordinal}:8080")
}
