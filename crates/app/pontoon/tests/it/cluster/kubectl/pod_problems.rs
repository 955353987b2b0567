//! Failures of pods are reported, and pods recover when the cause is corrected. The image
//! `box:1` has a shell.

use super::{Kubectl, assert_contains};
use crate::world::wait_until;

/// The manifest of a pod with one container, which has these fields.
fn pod(name: &str, container_fields: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  - {{name: main, {container_fields}}}\n---\n"
    )
}

/// Deletes the pods with these names, whose restarts would take time from the next checks.
fn delete_pods(kubectl: &Kubectl, names: &str) {
    kubectl.run_with_warnings(&format!("delete pods {names} --force --grace-period=0"));
    kubectl.run(&format!("wait --for=delete pod {names} --timeout=60s"));
}

/// The field with the reason why a container does not run.
const WAITING_REASON: &str = ".status.containerStatuses[0].state.waiting.reason";

/// The program exits, is killed, or does not exist.
pub(super) fn exits_are_reported(kubectl: &Kubectl) {
    let pods = [
        // Each run prints another line, and repeats it in its termination message.
        pod(
            "crash",
            "image: 'box:1', terminationMessagePolicy: FallbackToLogsOnError, \
             command: [sh, -c, 'cat /proc/sys/kernel/random/uuid; exit 3']",
        ),
        // `tail` needs unlimited memory for this endless line.
        pod(
            "memory",
            "image: 'box:1', command: [tail, /dev/zero], resources: {limits: {memory: 16Mi}}",
        ),
        pod("noprogram", "image: 'box:1', command: [/nosuch]"),
    ];
    kubectl.apply(&pods.concat());
    kubectl.wait_for_event("BackOff", "crash");
    kubectl.wait_for_field("pod crash", WAITING_REASON, "CrashLoopBackOff");
    let last_exit = ".status.containerStatuses[0].lastState.terminated";
    wait_until("the previous log is that of the crash before the back-off", || {
        let message = kubectl.field("pod crash", &format!("{last_exit}.message"));
        let log = kubectl.run("logs crash -p");
        let is_backing_off = kubectl.field("pod crash", WAITING_REASON) == "CrashLoopBackOff";
        (is_backing_off && !log.is_empty() && log.trim() == message.trim()).then_some(())
    });
    assert_eq!(kubectl.field("pod crash", &format!("{last_exit}.exitCode")), "3");
    kubectl.wait_for_field("pod memory", &format!("{last_exit}.reason"), "OOMKilled");
    assert_contains(&kubectl.wait_for_event("Failed", "noprogram"), "cannot run \"/nosuch\"");
    delete_pods(kubectl, "crash memory noprogram");
}

pub(super) fn image_errors_are_reported(kubectl: &Kubectl) {
    let pods = [
        pod("noimage", "image: 'registry.invalid/nosuch:1'"),
        pod("badname", "image: 'Not/A/Name:'"),
        pod("never", "image: nosuch, imagePullPolicy: Never"),
    ];
    kubectl.apply(&pods.concat());
    assert_contains(&kubectl.wait_for_event("Failed", "noimage"), "Failed to pull image");
    kubectl.wait_for_event("BackOff", "noimage");
    kubectl.wait_for_field("pod noimage", WAITING_REASON, "ImagePullBackOff");
    kubectl.wait_for_field("pod badname", WAITING_REASON, "InvalidImageName");
    kubectl.wait_for_field("pod never", WAITING_REASON, "ErrImageNeverPull");
    // The rest of the message depends on whether the next attempt to pull has started.
    assert_contains(&kubectl.expect_error("logs noimage"), "is waiting to start: ");
    // A corrected image is pulled.
    kubectl.run("set image pod/noimage main=pontoon.local/hello");
    kubectl.run("wait --for=condition=Ready pod/noimage --timeout=90s");
    delete_pods(kubectl, "noimage badname never");
}

pub(super) fn configuration_errors_are_reported(kubectl: &Kubectl) {
    let pods = [
        // The ConfigMap `settings` does not exist yet.
        pod(
            "noconfig",
            "image: 'box:1', command: [sleep, '1000'], env: [{name: K, valueFrom: {configMapKeyRef: {name: settings, key: k}}}]",
        ),
        // Nor does the Secret `missing`. The field follows the list of containers.
        pod("nosecret", "image: 'box:1', volumeMounts: [{name: v, mountPath: /v}]")
            .replace("---", "  volumes: [{name: v, secret: {secretName: missing}}]\n---"),
        // The image's user is root.
        pod(
            "asroot",
            "image: 'box:1', command: [sleep, '1000'], securityContext: {runAsNonRoot: true}",
        ),
    ];
    kubectl.apply(&pods.concat());
    assert_contains(
        &kubectl.wait_for_event("Failed", "noconfig"),
        "configmap \"settings\" not found",
    );
    kubectl.wait_for_field("pod noconfig", WAITING_REASON, "CreateContainerConfigError");
    kubectl.run("create configmap settings --from-literal=k=v");
    kubectl.run("wait --for=condition=Ready pod/noconfig --timeout=90s");
    assert_contains(&kubectl.wait_for_event("Failed", "asroot"), "runAsNonRoot");
    // Pontoon's commands also show the problems that are only in events.
    kubectl.wait_for_event("FailedMount", "nosecret");
    let error = kubectl.world.pontoon("a", &["logs", "nosecret"]).expect_error();
    assert_contains(&error, "FailedMount: ");
    delete_pods(kubectl, "noconfig nosecret asroot");
}

pub(super) fn failed_probes_are_reported(kubectl: &Kubectl) {
    let pods = [
        // Nothing listens on port 9.
        pod(
            "notlive",
            "image: pontoon.local/hello, livenessProbe: {tcpSocket: {port: 9}, periodSeconds: 1, failureThreshold: 1}",
        ),
        pod(
            "notstarted",
            "image: pontoon.local/hello, startupProbe: {httpGet: {path: /, port: 9}, periodSeconds: 1, failureThreshold: 1}",
        ),
    ];
    kubectl.apply(&pods.concat());
    assert_contains(&kubectl.wait_for_event("Unhealthy", "notlive"), "Liveness probe failed");
    assert_contains(
        &kubectl.wait_for_event("Killing", "notlive"),
        "failed liveness probe, will be restarted",
    );
    assert_contains(&kubectl.wait_for_event("Unhealthy", "notstarted"), "Startup probe failed");
    delete_pods(kubectl, "notlive notstarted");
}

/// A pod belongs to its service only while its readiness probe succeeds: as long as a file exists.
pub(super) fn readiness_decides_on_endpoints(kubectl: &Kubectl) {
    kubectl.apply(&pod(
        "probed",
        "image: 'box:1', command: [sleep, '1000'], readinessProbe: {exec: {command: [cat, /tmp/ready]}, periodSeconds: 1, failureThreshold: 1}",
    ));
    kubectl.run("expose pod probed --port=80");
    assert_contains(&kubectl.wait_for_event("Unhealthy", "probed"), "Readiness probe failed");
    let pod_ip = wait_until("the pod has an address", || {
        Some(kubectl.field("pod probed", ".status.podIP")).filter(|ip| !ip.is_empty())
    });
    kubectl.wait_for_field("endpoints probed", ".subsets[*].notReadyAddresses[*].ip", &pod_ip);
    let addresses = ".subsets[*].addresses[*].ip";
    assert_eq!(kubectl.field("endpoints probed", addresses), "");
    kubectl.run("exec probed -- touch /tmp/ready");
    kubectl.run("wait --for=condition=Ready pod/probed --timeout=60s");
    kubectl.wait_for_field("endpoints probed", addresses, &pod_ip);
    kubectl.run("exec probed -- rm /tmp/ready");
    kubectl.run("wait --for=condition=Ready=false pod/probed --timeout=60s");
    kubectl.wait_for_field("endpoints probed", addresses, "");
    delete_pods(kubectl, "probed");
}
