//! kubectl with a running pod: logs, exec and cp, and the pod's volumes, variables and limits. Then
//! with pods that fail.

use std::fs;
use std::process::Command;

use pontoon_testing::skip_or_fail;

use super::pod_problems::check_problems;
use super::streams::check_streams;
use super::{Kubectl, assert_contains};
use crate::terminal::{Size, Terminal};
use crate::world::{CommandOutput, program, wait_until};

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

#[test]
fn kubectl_works_with_running_and_failing_pods() {
    let Some(kubectl) = Kubectl::with_box_image(&["a"]) else { return };
    let host_dir = kubectl.world.machine_dir("a").join("host");
    kubectl.apply(&BOX.replace("HOST", host_dir.to_str().unwrap()));
    kubectl.run("wait --for=condition=Ready pod/box --timeout=60s");
    check_logs(&kubectl);
    check_exec(&kubectl);
    check_cp(&kubectl);
    check_variables_and_volumes(&kubectl);
    shell(&kubectl, "main", "echo by the pod > /host/made");
    assert_eq!(fs::read_to_string(host_dir.join("made")).unwrap(), "by the pod\n");
    check_limits(&kubectl);
    check_streams(&kubectl);
    check_live_updates(&kubectl);
    check_deletion(&kubectl);
    check_problems(&kubectl);
}

fn check_logs(kubectl: &Kubectl) {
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

fn check_exec(kubectl: &Kubectl) {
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
    check_terminal(kubectl);
}

/// `exec -t` provides a terminal and returns the exit code.
fn check_terminal(kubectl: &Kubectl) {
    let mut command_line = vec!["kubectl".to_owned()];
    let global_options = kubectl.world.kubectl_command("a", &[]);
    command_line.extend(global_options.get_args().map(|word| word.to_str().unwrap().to_owned()));
    command_line
        .push("exec -it box -c main -- sh -c 'test -t 0 && echo on a terminal; exit 3'".to_owned());
    // kubectl itself must run on a terminal. The program `script` provides one.
    let script =
        Command::new("script").args(["-qec", &command_line.join(" "), "/dev/null"]).output();
    let Ok(output) = script else {
        return skip_or_fail("script is not installed");
    };
    let result = CommandOutput::from(output);
    assert_contains(&result.out, "on a terminal");
    assert_eq!(result.code, Some(3));
    // `pontoon exec` has the same arguments and uses the same API.
    let exec = ["exec", "-it", "box", "-c", "main"];
    let mut pontoon_exec = Command::new(program());
    pontoon_exec.arg("--run-dir").arg(kubectl.world.run_dir("a")).args(exec);
    for mut command in [pontoon_exec, kubectl.world.kubectl_command("a", &exec)] {
        command.args(["--", "sh", "-c", "while busybox stty size; do sleep 0.2; done"]);
        check_terminal_size(&command);
    }
}

/// Runs a command in a container that prints the size of its terminal again and again, rows first.
/// It must always be the size of the user's terminal, and Ctrl-C must end the program.
fn check_terminal_size(command: &Command) {
    let terminal = Terminal::spawn(command, Size { columns: 77, rows: 33 });
    terminal.wait_for("33 77");
    terminal.resize(Size { columns: 101, rows: 44 });
    terminal.wait_for("44 101");
    let ctrl_c = b"\x03";
    terminal.write_input(ctrl_c);
    let ended_by_sigint = Some(130);
    assert_eq!(terminal.exit_code(), ended_by_sigint);
}

fn check_cp(kubectl: &Kubectl) {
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
fn check_variables_and_volumes(kubectl: &Kubectl) {
    let (main, bound) =
        (|line: &str| shell(kubectl, "main", line), |line: &str| shell(kubectl, "bound", line));
    let variables = main("echo $COLOR $PW $NODE $MEMORY $BOTH $all_color $pw");
    assert_eq!(variables, "red s3cret a 67108864 red-s3cret red s3cret\n", "64Mi are 67108864");
    // The init container has written to the volume `data`.
    assert_eq!(main("cat /data/first /conf/file.txt"), "made\nhello");
    assert_contains(&main("cat /all/labels"), "app=\"box\"");
    assert_contains(&main("cat /etc/hosts /etc/resolv.conf"), "default.svc.cluster.local");
    assert_contains(&main("head -n 1 /etc/hosts"), "# Kubernetes-managed hosts file.");
    // Both containers have the group 2000 (`fsGroup`), to which the files of the volume belong.
    main("umask 027; echo in memory > /memory/file");
    assert_eq!(bound("cat /memory/file"), "in memory\n");
    // Volumes with the files of API objects are read-only, even if the mount does not ask for it.
    for file in ["/sec/pw", "/conf/color", "/all/labels"] {
        assert_eq!(main(&format!("echo no > {file} || echo kept")), "kept\n", "{file}");
    }
}

/// The resource limits and security settings of the pod's containers.
fn check_limits(kubectl: &Kubectl) {
    let (main, bound) =
        (|line: &str| shell(kubectl, "main", line), |line: &str| shell(kubectl, "bound", line));
    // All users may listen on port 80, and ping.
    assert_eq!(bound("busybox httpd -p 80 -h /data && echo serves"), "serves\n");
    assert_eq!(bound("cat /proc/sys/net/ipv4/ping_group_range"), "0\t2147483647\n");
    // As in Kubernetes, a container without a memory request is killed early when memory runs out.
    assert_eq!(bound("cat /proc/1/oom_score_adj; ulimit -n"), "999\n1024\n");
    // The daemon, which the machine's first process has started, is killed last.
    let script = "cat /proc/$(pgrep -P 1 -f 'pontoon daemon')/oom_score_adj";
    let score = kubectl.world.run_inside("a", &["sh", "-c", script]).expect_ok();
    let log = fs::read_to_string(kubectl.world.machine_dir("a").join("machine.log")).unwrap();
    // Some virtual machines let not even root lower a score.
    let is_refused = log.contains("failed to lower the OOM score");
    assert_eq!(score.out, if is_refused { "0\n" } else { "-999\n" });
    // The file of cgroup v2, or that of v1.
    let print_memory_limit =
        "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null";
    assert_contains(&main(print_memory_limit), "67108864");
    assert_eq!(bound("id -u; touch /x || echo cannot"), "1000\ncannot\n");
    assert_contains(&bound("cat /proc/1/status"), "CapEff:\t0000000000000000");
    assert_contains(&bound("cat /proc/1/status"), "NoNewPrivs:\t1");
    let seccomp_filter = "Seccomp:\t2";
    assert_contains(&main("cat /proc/1/status"), seccomp_filter);
}

/// Changes of a ConfigMap, a Secret and labels reach the volumes of the running pod.
fn check_live_updates(kubectl: &Kubectl) {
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

/// `logs -f` shows what a deleted pod prints until its end, and `run --rm` deletes the pod itself.
fn check_deletion(kubectl: &Kubectl) {
    let log = std::thread::scope(|scope| {
        let log = scope.spawn(|| kubectl.run("logs -f box -c main"));
        kubectl.run("delete pod box");
        log.join().unwrap()
    });
    assert_contains(&log, "line 1");
    // The container prints this after a SIGTERM.
    assert_contains(&log, "bye");
    // An attached client gets no earlier output, so the program waits for its input.
    let line = "run once --image=box:1 --restart=Never --rm -i -- cat";
    let once = kubectl.run_with_input(line, "out\n").expect_ok();
    assert_contains(&once.out, "out\n");
    assert_contains(&once.out, "pod \"once\" deleted");
}
