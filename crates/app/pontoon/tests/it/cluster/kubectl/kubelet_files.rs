//! The logs and volumes of pods at the kubelet's paths, where log shippers and backup tools look.

use super::Kubectl;
use crate::world::wait_until;

/// Reads a volume as it starts, like Velero. It doesn't mount `/var/log` itself, because that would
/// create mount points on the computer that runs the tests.
const READER: &str = "
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: box:1
    command: [sh, -c, 'cat /pods/*/volumes/kubernetes.io~empty-dir/data/first; exec sleep 600']
    volumeMounts:
    - {name: logs, mountPath: /var/log/pods, readOnly: true}
    - {name: links, mountPath: /var/log/containers, readOnly: true}
    - {name: pods, mountPath: /pods}
  volumes:
  - {name: logs, hostPath: {path: /var/log/pods, type: Directory}}
  - {name: links, hostPath: {path: /var/log/containers}}
  - {name: pods, hostPath: {path: /var/lib/kubelet/pods}}
";

pub(super) fn logs_and_volumes_are_at_the_kubelets_paths(kubectl: &Kubectl) {
    kubectl.run_with_input("apply -f -", READER).expect_ok();
    wait_until("the reader has found a volume of the pod box", || {
        (kubectl.try_run("logs reader").out == "made\n").then_some(())
    });

    kubectl.run("run later --image=box:1 --restart=Never --command -- echo hello");
    wait_until("the reader finds the log of a later pod", || {
        let read = "exec reader -- sh -c 'cat /var/log/containers/later_default_later-*.log'";
        kubectl.try_run(read).out.ends_with("Z stdout F hello\n").then_some(())
    });

    let logs = kubectl.world.data_dir("a").join("kubelet-logs");
    assert!(logs.exists());
    kubectl.run("delete pod reader later --wait=false");
    wait_until("the directories are gone with their reader", || (!logs.exists()).then_some(()));
    assert_eq!(kubectl.run("exec box -c main -- cat /data/first"), "made\n");
}
