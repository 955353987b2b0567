//! kubectl with a running pod: logs, exec and cp, and the pod's volumes, variables and limits. Then
//! with pods that fail.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::clients::{DEADLINE, with_deadline};
use super::{Kubectl, assert_contains, kubelet_files, pod_problems, streams};
use crate::harness::{require, scenario};
use crate::terminal::{Size, Terminal};
use crate::world::{binary, wait_until};

/// The pod `box` with the containers `main` and `bound`. The first has every kind of variable and
/// volume; the second runs as a restricted user. `HOST` stands for a directory of the host. The
/// image `box:1` has a shell.
const BOX: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data: {color: red, file.txt: hello}
---
apiVersion: v1
kind: Secret
metadata: {name: sec}
stringData: {pw: s3cret}
---
apiVersion: v1
kind: Pod
metadata: {name: box, labels: {app: box}}
spec:
  terminationGracePeriodSeconds: 5
  securityContext: {fsGroup: 2000}
  initContainers:
  - {name: first, image: 'box:1', command: [sh, -c, 'echo made > /data/first; printf abc'], volumeMounts: [{name: data, mountPath: /data}]}
  containers:
  - name: main
    image: box:1
    command: [sh, -c, 'trap \"echo bye; exit 0\" TERM; for i in 1 2 3; do echo line $i; done; while :; do sleep 0.1; done']
    env:
    - {name: COLOR, valueFrom: {configMapKeyRef: {name: conf, key: color}}}
    - {name: PW, valueFrom: {secretKeyRef: {name: sec, key: pw}}}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
    - {name: BOTH, value: '$(COLOR)-$(PW)'}
    envFrom: [{prefix: all_, configMapRef: {name: conf}}, {secretRef: {name: sec}}]
    resources: {requests: {cpu: 100m}, limits: {cpu: 500m, memory: 64Mi}}
    volumeMounts:
    - {name: data, mountPath: /data}
    - {name: memory, mountPath: /memory}
    - {name: conf, mountPath: /conf}
    - {name: sec, mountPath: /sec, readOnly: true}
    - {name: host, mountPath: /host}
    - {name: all, mountPath: /all}
  - name: bound
    image: box:1
    command: [sh, -c, 'echo other; while :; do sleep 0.1; done']
    securityContext: {runAsUser: 1000, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: data, mountPath: /data}, {name: memory, mountPath: /memory}]
  volumes:
  - {name: data, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: conf, configMap: {name: conf}}
  - {name: sec, secret: {secretName: sec}}
  - {name: host, hostPath: {path: HOST, type: DirectoryOrCreate}}
  - {name: all, projected: {sources: [{configMap: {name: conf}}, {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}]}}
";

scenario!(one_node: set_up => [
    logs_are_selected_and_limited,
    exec_passes_streams_and_exit_codes,
    exec_provides_a_terminal,
    cp_copies_both_ways,
    variables_and_volumes_are_provided,
    volumes_of_api_objects_are_read_only,
    any_user_listens_on_port_80,
    limits_and_restrictions_apply,
    streams::exec_works_over_spdy,
    streams::port_forward_works_over_both_protocols (after any_user_listens_on_port_80),
    streams::a_command_gets_its_input_after_the_client_has_left,
    streams::a_command_that_has_begun_runs_to_its_end,
    streams::a_terminal_is_hung_up_when_the_client_leaves,
    streams::clients_attach_to_a_pod,
    streams::debug_enters_a_pod_and_a_node,
    kubelet_files::logs_and_volumes_are_at_the_kubelets_paths,
    volumes_follow_their_objects,
    run_removes_its_pod,
    logs_follow_a_pod_to_its_end,
    pod_problems::exits_are_reported,
    pod_problems::image_errors_are_reported,
    pod_problems::configuration_errors_are_reported,
    pod_problems::failed_probes_are_reported,
    pod_problems::readiness_decides_on_endpoints,
    the_daemon_is_killed_last,
]);

/// One node with [`BOX`], whose containers have written their first lines.
fn set_up() -> Option<Kubectl> {
    let kubectl = Kubectl::with_box_image(&["a"])?;
    kubectl.apply(&BOX.replace("HOST", host_dir(&kubectl).to_str().unwrap()));
    kubectl.run("wait --for=condition=Ready pod/box --timeout=60s");
    // Without a probe, a container is ready before its program has done anything.
    wait_until("both containers have written their logs", || {
        let logs = kubectl.run("logs box --all-containers");
        (logs.contains("line 3\n") && logs.contains("other\n")).then_some(())
    });
    Some(kubectl)
}

/// The directory of the volume `host`.
fn host_dir(kubectl: &Kubectl) -> PathBuf {
    kubectl.world.machine_dir("a").join("host")
}

fn logs_are_selected_and_limited(kubectl: &Kubectl) {
    assert_eq!(kubectl.run("logs box -c main"), "line 1\nline 2\nline 3\n");
    assert_eq!(kubectl.run("logs box -c main --tail=1"), "line 3\n");
    assert_eq!(kubectl.run("logs box -c main --since=1h --limit-bytes=6"), "line 1");
    assert_eq!(kubectl.run("logs box -c first"), "abc", "the last line may lack a newline");
    assert_contains(
        &kubectl.run("logs -l app=box --all-containers --prefix"),
        "[pod/box/bound] other",
    );
    assert_contains(&kubectl.run("logs box -c main --timestamps"), "Z line 2");
    assert_contains(
        &kubectl.expect_error("logs box -c nosuch"),
        "container nosuch is not valid for pod box",
    );
    // No container was restarted, so none has a previous log.
    assert_contains(&kubectl.expect_error("logs box -c main -p"), "previous terminated container");
    assert_contains(&kubectl.expect_error("logs nosuch"), "not found");
}

fn exec_passes_streams_and_exit_codes(kubectl: &Kubectl) {
    assert_eq!(kubectl.run("exec box -c main -- echo hi"), "hi\n");
    let failed = kubectl.try_run("exec box -c main -- sh -c 'echo out; echo err >&2; exit 7'");
    assert_eq!((failed.out.as_str(), failed.code), ("out\n", Some(7)), "{}", failed.err);
    assert_eq!(failed.err, "err\ncommand terminated with exit code 7\n");
    assert_contains(&kubectl.expect_error("exec box -c main -- nosuch"), "cannot run \"nosuch\"");
    assert_contains(
        &kubectl.expect_error("exec box -c nosuch -- ls"),
        "container nosuch is not valid for pod box",
    );
    assert_contains(&kubectl.expect_error("exec nosuch -- ls"), "pods \"nosuch\" not found");
    // More input than all buffers hold, for a program that returns it, and for one that does not
    // read it.
    let large_input: String = (0..200_000).map(|n| format!("{n}\n")).collect();
    let echoed = kubectl.run_with_input("exec -i box -c main -- cat", &large_input).expect_ok();
    assert_eq!(echoed.err, "");
    assert!(echoed.out == large_input, "{} bytes of {}", echoed.out.len(), large_input.len());
    let ignored =
        kubectl.run_with_input("exec -i box -c main -- echo deaf", &large_input).expect_ok();
    assert_eq!(ignored.out, "deaf\n");
}

/// `exec -t` provides a terminal and returns the exit code.
fn exec_provides_a_terminal(kubectl: &Kubectl) {
    let line = "exec -it box -c main -- sh -c 'test -t 0 && echo on a terminal; exit 3'";
    let terminal = Terminal::spawn(&kubectl.command(line), Size { columns: 80, rows: 24 });
    terminal.wait_for("on a terminal");
    assert_eq!(terminal.exit_code(), Some(3));
    // `pontoon exec` has the same arguments and uses the same API.
    let exec = ["exec", "-it", "box", "-c", "main"];
    let mut pontoon_exec = Command::new(binary());
    pontoon_exec.arg("--run-dir").arg(kubectl.world.run_dir("a")).args(exec);
    for mut command in [pontoon_exec, kubectl.world.kubectl_command("a", &exec)] {
        command.args(["--", "sh", "-c", "while busybox stty size; do sleep 0.2; done"]);
        assert_terminal_size(&with_deadline(&command, DEADLINE));
    }
}

/// Runs a command in a container that prints the size of its terminal again and again, rows first.
/// It must always be the size of the user's terminal, and Ctrl-C must end the program.
fn assert_terminal_size(command: &Command) {
    let terminal = Terminal::spawn(command, Size { columns: 77, rows: 33 });
    terminal.wait_for("33 77");
    terminal.resize(Size { columns: 101, rows: 44 });
    terminal.wait_for("44 101");
    let ctrl_c = b"\x03";
    terminal.write_input(ctrl_c);
    let ended_by_sigint = Some(130);
    assert_eq!(terminal.exit_code(), ended_by_sigint);
}

fn cp_copies_both_ways(kubectl: &Kubectl) {
    let dir = kubectl.world.machine_dir("a");
    let (source, copy) = (dir.join("there"), dir.join("back"));
    fs::write(&source, "some text").unwrap();
    kubectl.run(&format!("cp {} box:/tmp/there -c main", source.display()));
    assert_eq!(kubectl.run("exec box -c main -- cat /tmp/there"), "some text");
    // tar in the pod warns about absolute names.
    kubectl.run_with_warnings(&format!("cp box:tmp/there {} -c main", copy.display()));
    assert_eq!(fs::read_to_string(copy).unwrap(), "some text");
}

/// Runs a shell command in a container of the pod, which may fail, and returns its output.
fn shell(kubectl: &Kubectl, container: &str, line: &str) -> String {
    let result = kubectl.try_run(&format!("exec box -c {container} -- sh -c '{line}'"));
    // The command may write to standard error, but kubectl must not. It writes "Unknown stream id
    // 1, discarding message" if it loses output, because the server sent that too early.
    assert!(!result.err.contains("discarding message"), "{line}: {}", result.err);
    result.out
}

/// The pod has the variables and volumes of its manifest, [`BOX`].
fn variables_and_volumes_are_provided(kubectl: &Kubectl) {
    let (main, bound) =
        (|line: &str| shell(kubectl, "main", line), |line: &str| shell(kubectl, "bound", line));
    let variables = main("echo $COLOR $PW $NODE $MEMORY $BOTH $all_color $pw");
    assert_eq!(variables, "red s3cret a 67108864 red-s3cret red s3cret\n", "64Mi are 67108864");
    // The init container has written to the volume `data`.
    assert_eq!(main("cat /data/first /conf/file.txt"), "made\nhello");
    assert_contains(&main("cat /all/labels"), "app=\"box\"");
    assert_contains(&main("cat /etc/hosts /etc/resolv.conf"), "default.svc.cluster.local");
    assert_contains(&main("busybox head -n 1 /etc/hosts"), "# Kubernetes-managed hosts file.");
    // Both containers have the group 2000 (`fsGroup`), to which the files of the volume belong.
    main("umask 027; echo in memory > /memory/file");
    assert_eq!(bound("cat /memory/file"), "in memory\n");
    main("echo by the pod > /host/made");
    assert_eq!(fs::read_to_string(host_dir(kubectl).join("made")).unwrap(), "by the pod\n");
}

/// They are read-only even if the mount does not ask for it.
fn volumes_of_api_objects_are_read_only(kubectl: &Kubectl) {
    let write = |file: &str| format!("exec box -c main -- sh -c 'echo new > {file}'");
    kubectl.run(&write("/data/writable"));
    for file in ["/sec/pw", "/conf/color", "/all/labels"] {
        assert_contains(&kubectl.expect_error(&write(file)), "Read-only file system");
    }
}

/// The server keeps running.
fn any_user_listens_on_port_80(kubectl: &Kubectl) {
    assert_eq!(shell(kubectl, "bound", "busybox httpd -p 80 -h /data && echo serves"), "serves\n");
}

/// The resource limits and security settings of the pod's containers.
fn limits_and_restrictions_apply(kubectl: &Kubectl) {
    let (main, bound) =
        (|line: &str| shell(kubectl, "main", line), |line: &str| shell(kubectl, "bound", line));
    // All users may ping.
    assert_eq!(bound("cat /proc/sys/net/ipv4/ping_group_range"), "0\t2147483647\n");
    // As in Kubernetes, a container without a memory request is killed early when memory runs out.
    assert_eq!(bound("cat /proc/1/oom_score_adj; ulimit -n"), "999\n1024\n");
    // The file of cgroup v2, or that of v1.
    let print_memory_limit =
        "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null";
    assert_contains(&main(print_memory_limit), "67108864");
    assert_eq!(bound("id -u"), "1000\n");
    // The reason matters: this user could not write to a writable root directory either.
    kubectl.run("exec box -c bound -- touch /data/x");
    assert_contains(
        &kubectl.expect_error("exec box -c bound -- touch /x"),
        "Read-only file system",
    );
    assert_contains(&bound("cat /proc/1/status"), "CapEff:\t0000000000000000");
    assert_contains(&bound("cat /proc/1/status"), "NoNewPrivs:\t1");
    let seccomp_filter = "Seccomp:\t2";
    assert_contains(&main("cat /proc/1/status"), seccomp_filter);
}

/// When memory runs out, the kernel kills containers first.
fn the_daemon_is_killed_last(kubectl: &Kubectl) {
    let pgrep = require("pgrep");
    // The machine's first process has started the daemon.
    let script = r#"cat /proc/$("$0" -P 1 -f 'pontoon daemon')/oom_score_adj"#;
    let score =
        kubectl.world.run_inside("a", &["sh", "-c", script, pgrep.to_str().unwrap()]).expect_ok();
    let log = fs::read_to_string(kubectl.world.machine_dir("a").join("machine.log")).unwrap();
    // Some virtual machines let not even root lower a score.
    let is_refused = log.contains("failed to lower the OOM score");
    assert_eq!(score.out, if is_refused { "0\n" } else { "-999\n" });
}

/// Changes of a ConfigMap, a Secret and labels reach the volumes of the running pod.
fn volumes_follow_their_objects(kubectl: &Kubectl) {
    kubectl.run(r#"patch cm conf -p '{"data":{"color":"blue"}}'"#);
    kubectl.run(r#"patch secret sec -p '{"stringData":{"pw":"new"}}'"#);
    kubectl.run("label pod box extra=1");
    for (file, expected) in [
        ("/conf/color", "blue"),
        ("/sec/pw", "new"),
        ("/all/color", "blue"),
        ("/all/labels", "extra"),
    ] {
        wait_until(&format!("{file} has {expected}"), || {
            let result = kubectl.try_run(&format!("exec box -c main -- cat {file}"));
            result.out.contains(expected).then_some(())
        });
    }
}

/// `logs -f` shows what a deleted pod prints until its end.
fn logs_follow_a_pod_to_its_end(kubectl: &Kubectl) {
    let mut following = kubectl.spawn("logs -f box -c main");
    assert_eq!(following.next_line(), "line 1\n");
    kubectl.run("delete pod box");
    let log = following.wait().expect_ok();
    assert_eq!(log.err, "");
    // The container prints this after a SIGTERM.
    assert_contains(&log.out, "bye");
}

fn run_removes_its_pod(kubectl: &Kubectl) {
    // An attached client gets no earlier output, so the program waits for its input.
    let line = "run once --image=box:1 --restart=Never --rm -i -- cat";
    let once = kubectl.run_with_input(line, "out\n").expect_ok();
    assert_contains(&once.out, "out\n");
    assert_contains(&once.out, "pod \"once\" deleted");
}
