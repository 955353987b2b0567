//! `pontoon demo`, and details of many other commands: their output, exit codes and error messages.

mod compose;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::saved_images;
use crate::harness::{require, scenario, tests};
use crate::terminal::{Background, wait_for_exit};
use crate::workload::Workload;
use crate::world::{CommandOutput, World, binary, cluster_of_managers, text, wait_until};

tests![the_demo_succeeds_and_cleans_up, an_interrupted_demo_cleans_up];

scenario!(one_node: set_up => [
    logs_prints_the_last_line,
    node_inspect_prints_the_object,
    the_demo_refuses_json,
    the_server_binary_completes_its_commands,
    clients_use_the_options_of_the_daemon,
    missing_objects_are_reported_with_advice,
    ps_names_a_failing_probe_and_a_missing_namespace,
    exec_has_the_exit_codes_of_a_shell,
    closed_pipes_are_no_error,
    kubeconfig_prints_and_saves_credentials,
    ssh_keeps_the_working_directory,
    ssh_hides_tokens,
    images_are_loaded_tagged_and_removed,
    compose::a_converted_project_runs_and_is_removed,
    compose::names_with_dots_resolve_in_a_large_network,
    compose::a_service_that_is_left_is_removed,
    a_restarted_machine_runs_the_same_pod,
    service_rm_removes_the_pods,
    pods_run_again_after_an_interrupted_stop,
    all_machines_are_removed,
]);

fn the_demo_succeeds_and_cleans_up() {
    if !pontoon_test_support::is_root() {
        return;
    }
    let demo = Background::spawn(Command::new(binary()).args(["demo", "--once"]));
    let temp_dir = temp_dir_of_demo(&demo);
    // Each step has the usual time limit, which all together may exceed.
    let progress = demo.err.remaining();
    let result = CommandOutput { err: progress, ..demo.finish() }.expect_ok();
    let output = format!("{}{}", result.out, result.err);
    for text in [
        "a cluster of three managers",
        "6 replicas run, ",
        "respond in turn",
        "power off: demo-c",
        "6 replicas are running again ",
        "removed all machines",
    ] {
        assert!(output.contains(text), "no {text:?} in: {output}");
    }
    assert!(!temp_dir.exists(), "{} is left", temp_dir.display());
}

/// The directory in which a running `pontoon demo` has its machines.
fn temp_dir_of_demo(demo: &Background) -> PathBuf {
    std::env::temp_dir().join(format!("pontoon-demo-{}", demo.child.id()))
}

fn an_interrupted_demo_cleans_up() {
    if !pontoon_test_support::is_root() {
        return;
    }
    let demo = Background::spawn(Command::new(binary()).arg("demo"));
    let temp_dir = temp_dir_of_demo(&demo);
    assert_eq!(demo.err.next_line().as_deref(), Some("creating three machines …"));
    wait_until("a machine exists", || temp_dir.join("machines/demo-a/run").exists().then_some(()));
    let demo_pid = rustix::process::Pid::from_child(&demo.child);
    // Its terminal was closed.
    rustix::process::kill_process(demo_pid, rustix::process::Signal::HUP).unwrap();
    let progress = demo.finish().expect_ok().err;
    assert_eq!(progress.lines().last(), Some("removed all machines"), "{progress}");
    assert!(!temp_dir.exists(), "{} is left", temp_dir.display());
}

/// The only manager a, with the service `hello`.
struct OneNode {
    world: World,
    /// The name of the service's pod.
    pod: String,
}

fn set_up() -> Option<OneNode> {
    let world = cluster_of_managers(&["a"])?;
    world.run_app("a", "hello", &Workload::hello().port(80, 8080));
    let (pod, _) = world.wait_for_pods("a", "hello", 1).remove(0);
    Some(OneNode { world, pod })
}

fn logs_prints_the_last_line(OneNode { world, pod }: &OneNode) {
    let log = wait_until("the pod has a log", || {
        Some(world.pontoon("a", &["logs", pod, "--tail", "1"]).out).filter(|out| !out.is_empty())
    });
    assert!(log.contains("8080"), "{log}");
}

fn node_inspect_prints_the_object(OneNode { world, .. }: &OneNode) {
    let node = world.json("a", &["node", "inspect", "a"]);
    assert_eq!((text(&node["kind"]), text(&node["metadata"]["name"])), ("Node".into(), "a".into()));
}

fn the_demo_refuses_json(OneNode { world, .. }: &OneNode) {
    let demo_error = world.pontoon_on_host(&["demo", "--output", "json"]).expect_error();
    assert!(demo_error.contains("prints text only"), "{demo_error}");
}

fn the_server_binary_completes_its_commands(_: &OneNode) {
    let mut command = Command::new(binary());
    command.env("PONTOON_COMPLETE", "fish").args(["--", "pontoon", "unins"]);
    let candidates = CommandOutput::from(command.output().unwrap()).expect_ok().out;
    assert!(candidates.starts_with("uninstall\t"), "{candidates}");
}

/// Clients find the daemon by its option `--run-dir` in `PONTOON_OPTIONS`, and ignore its other
/// options there. The systemd service that runs `pontoon stop-pods` relies on that.
fn clients_use_the_options_of_the_daemon(OneNode { world, .. }: &OneNode) {
    let mut status = world.pontoon_on_host_command(&["status"]);
    let dir = world.run_dir("a");
    status.env("PONTOON_OPTIONS", format!("--max-pods 9 '--run-dir={}'", dir.display()));
    assert!(CommandOutput::from(status.output().unwrap()).expect_ok().out.contains("manager"));
}

/// If an object does not exist, the error recommends the command that lists the existing ones.
fn missing_objects_are_reported_with_advice(OneNode { world, .. }: &OneNode) {
    for (command, kind, list_command) in [
        ("logs nobody", "pod or application", "ps -A"),
        ("exec nobody -- true", "pod or application", "ps -A"),
        ("ps nobody", "application", "stack ls -A"),
        ("service rm nobody", "service", "service ls"),
        ("volume export nobody", "volume", "volume ls -A"),
    ] {
        let error = world.pontoon("a", &command.split(' ').collect::<Vec<_>>()).expect_error();
        let expected =
            format!("error: {kind} \"nobody\" not found; see `pontoon {list_command}`\n");
        assert_eq!(error, expected, "{command}");
    }
    let image_error = world.pontoon("a", &["image", "rm", "nobody:1", "--yes"]).expect_error();
    assert!(image_error.contains("nobody:1\" not found; see `pontoon image ls`"), "{image_error}");
    let add_user = ["user", "add", "eve", "--role", "view", "--namespace", "nowhere"];
    let user_error = world.pontoon("a", &add_user).expect_error();
    assert!(user_error.contains("`kubectl create namespace nowhere`"), "{user_error}");
}

fn ps_names_a_failing_probe_and_a_missing_namespace(OneNode { world, .. }: &OneNode) {
    world.run_app("a", "deaf", &Workload::hello().port(81, 81));
    wait_until("ps names the probe", || {
        let reasons = world.pontoon("a", &["ps"]).expect_ok().err;
        reasons.contains("Unhealthy: Container deaf is not ready: readiness probe").then_some(())
    });
    world.pontoon("a", &["service", "rm", "deaf"]).expect_ok();
    wait_until("its pod is gone", || {
        (!world.pontoon("a", &["ps"]).expect_ok().out.contains("deaf")).then_some(())
    });
    let in_namespace = |name| world.pontoon("a", &["ps", "-n", name]).expect_ok().err;
    assert_eq!(in_namespace("defualt"), "none found: namespace \"defualt\" does not exist\n");
    assert_eq!(in_namespace("kube-public"), "none found\n");
}

/// `pontoon kubeconfig` prints the administrator's credentials, with the manager itself or another
/// address as the server.
fn kubeconfig_prints_and_saves_credentials(OneNode { world, .. }: &OneNode) {
    let config = world.pontoon("a", &["kubeconfig"]).expect_ok().out;
    assert!(config.contains("client-key-data:") && config.contains(":6443"), "{config}");
    // The certificates and the key are those of the file that the manager keeps for its own use.
    let saved = fs::read_to_string(world.data_dir("a").join("admin.kubeconfig")).unwrap();
    assert!(
        saved.lines().filter(|line| line.contains("-data: ")).all(|line| config.contains(line))
    );
    assert!(config.contains("name: pontoon-a\n"), "{config}");
    let with_server =
        world.pontoon("a", &["kubeconfig", "--server", "api.example.org"]).expect_ok().out;
    assert!(
        with_server.contains("https://api.example.org:6443") && with_server.contains("pontoon-a")
    );
    // A server without a domain must be a manager.
    let error = world.pontoon("a", &["kubeconfig", "--server", "nobody"]).expect_error();
    assert!(error.contains("is neither a manager"), "{error}");
    assert_eq!(text(&world.json("a", &["kubeconfig"])["kubeconfig"]), config);
    // With `--file` only its owner can read it, also if the file had another mode.
    let file = world.machine_dir("a").join("copied.kubeconfig");
    fs::write(&file, "").unwrap();
    let path = file.display().to_string();
    world.pontoon("a", &["kubeconfig", "--file", &path]).expect_ok();
    assert_eq!(fs::read_to_string(&file).unwrap(), config);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let dir = world.machine_dir("a").display().to_string();
    let error = world.pontoon("a", &["kubeconfig", "--file", &dir]).expect_error();
    assert!(error.contains("is not a file"), "{error}");
}

fn ssh_keeps_the_working_directory(OneNode { world, .. }: &OneNode) {
    let dir = world.machine_dir("a").canonicalize().unwrap();
    let mut command = world.pontoon_on_host_command(&["machine", "ssh", "a", "--", "pwd"]);
    let result = CommandOutput::from(command.current_dir(&dir).output().unwrap()).expect_ok();
    assert_eq!(result.out.trim_end(), dir.display().to_string());
}

/// Others can read the command line of `pontoon machine ssh` in `/proc`.
fn ssh_hides_tokens(OneNode { world, .. }: &OneNode) {
    let pgrep = require("pgrep");
    let token = "PNTN-1-a-b";
    let args = ["machine", "ssh", "a", "--", "sh", "-c", "read line", "sh", "--token", token];
    let mut command = world.pontoon_on_host_command(&args);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    // The process that enters the machine is a child of the command.
    let parent = child.id().to_string();
    wait_until("the token is hidden", || {
        let result = Command::new(&pgrep).args(["-a", "-P", &parent]).output().unwrap();
        let processes = String::from_utf8_lossy(&result.stdout).into_owned();
        (processes.contains("machine-enter") && processes.contains("--token *")).then_some(())
    });
    drop(child.stdin.take());
    wait_for_exit(&mut child);
}

/// The exit codes of `exec` are those of a shell, and `-t` requires a terminal.
fn exec_has_the_exit_codes_of_a_shell(OneNode { world, pod }: &OneNode) {
    let missing = world.pontoon("a", &["exec", pod, "--", "/nothing"]);
    assert_eq!(missing.code, Some(127), "{}", missing.err);
    assert!(
        missing.err.contains("/nothing") && missing.err.contains("No such file"),
        "{missing:?}"
    );
    let denied = world.pontoon("a", &["exec", pod, "--", "/etc/hosts"]);
    assert_eq!(denied.code, Some(126), "{}", denied.err);
    // The server has no IPv6 address, which `localhost` stands for, too.
    let get = ["exec", pod, "--", "/pontoon", "hello", "get", "http://localhost:8080/"];
    let response = world.pontoon("a", &get).expect_ok().out;
    assert!(response.contains(pod), "{response}");
    let usage_error = world.pontoon("a", &["exec", pod, "--", "/pontoon", "--port"]);
    assert_eq!(usage_error.code, Some(2), "{}", usage_error.err);
    let piped =
        world.pontoon_with_input("a", &["exec", "-it", pod, "--", "/pontoon", "--version"], "");
    assert_eq!((piped.ok, piped.out.as_str()), (false, ""));
    assert!(piped.err.contains("requires a terminal"), "{}", piped.err);
}

/// Commands succeed if the reader of their output has closed the pipe.
fn closed_pipes_are_no_error(OneNode { world, .. }: &OneNode) {
    for command_line in
        [&["node", "ls"][..], &["node", "ls", "-o", "json"], &["completion", "bash"]]
    {
        let mut command = world.pontoon_on_host_command(&["--run-dir"]);
        command
            .arg(world.run_dir("a"))
            .args(command_line)
            .stdout(closed_pipe())
            .stderr(Stdio::piped());
        let result = CommandOutput::from(command.output().unwrap());
        assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{command_line:?}");
    }
    // A command that prints a line for each argument still handles all of them.
    for name in ["gone-1", "gone-2"] {
        world.run_app("a", name, &Workload::hello());
    }
    let mut command = world.pontoon_on_host_command(&["--run-dir"]);
    command.arg(world.run_dir("a")).args(["service", "rm", "gone-1", "gone-2"]);
    assert!(command.stdout(closed_pipe()).status().unwrap().success());
    for name in ["gone-1", "gone-2"] {
        let missing = world.pontoon("a", &["service", "rm", name]).expect_error();
        assert!(missing.contains("not found"), "{missing}");
    }
}

/// The write end of a pipe whose read end is closed.
fn closed_pipe() -> Stdio {
    let (_reader, writer) = std::io::pipe().unwrap();
    writer.into()
}

/// `pontoon image` commands with the image `web:1` from an archive, and with the built-in image
/// `hello`.
fn images_are_loaded_tagged_and_removed(OneNode { world, .. }: &OneNode) {
    let archive = docker_archive(world);
    let loaded = world.pontoon("a", &["image", "load", &archive]).expect_ok().out;
    assert!(loaded.contains("web:1"), "{loaded}");
    let has_image = |reference: &str| {
        let images = world.json("a", &["image", "ls"]);
        let mut images = images["images"].as_array().unwrap().iter();
        images.any(|image| text(&image["reference"]).ends_with(reference))
    };
    assert!(has_image("web:1") && has_image("hello:latest"));
    world.pontoon("a", &["image", "tag", "web:1", "web:stable"]).expect_ok();
    // Built-in images, below `pontoon.local/`, cannot be tagged or replaced. Nor can a tag be a
    // digest.
    for (source, target, reason) in [
        // Here the short name does not stand for the built-in image.
        ("hello", "mine:1", "not found"),
        ("pontoon.local/hello", "mine:1", "built in"),
        ("web:1", "pontoon.local/web", "built in"),
        ("web:1", &format!("web@sha256:{}", "0".repeat(64)), "cannot have a digest"),
    ] {
        let error = world.pontoon("a", &["image", "tag", source, target]).expect_error();
        assert!(error.contains(reason), "{source} as {target}: {error}");
    }
    world.pontoon("a", &["image", "rm", "web:1", "--yes"]).expect_ok();
    assert!(!has_image("web:1") && has_image("web:stable"), "only this name is removed");
    let missing = world.pontoon("a", &["image", "rm", "web:1", "--yes"]).expect_error();
    assert!(missing.contains("web:1"), "{missing}");
    // No registry listens there.
    let pull_error = world.pontoon("a", &["image", "pull", "127.0.0.1:9/web:1"]).expect_error();
    assert!(pull_error.contains("127.0.0.1:9"), "{pull_error}");
    let truncated = format!("{archive}.cut");
    let bytes = fs::read(&archive).unwrap();
    fs::write(&truncated, &bytes[..bytes.len() / 2]).unwrap();
    let load_error = world.pontoon("a", &["image", "load", &truncated]).expect_error();
    assert!(load_error.contains("archive"), "{load_error}");
    assert!(!has_image("web:1"), "a truncated archive is refused");
    // `image import` is for the files of a root filesystem.
    let import_error = world.pontoon("a", &["image", "import", &archive, "box:1"]).expect_error();
    assert!(import_error.contains("docker-archive"), "{import_error}");
}

/// Creates a minimal archive with the image `web:1`, and returns its path.
fn docker_archive(world: &World) -> String {
    let root = world.machine_dir("a").join("files");
    fs::create_dir(&root).unwrap();
    fs::write(root.join("file"), "x".repeat(100_000)).unwrap();
    saved_images::save(&root, &[(&["web:1"], serde_json::json!({ "Cmd": ["/file"] }))])
}

fn a_restarted_machine_runs_the_same_pod(OneNode { world, pod }: &OneNode) {
    let machine_state = || {
        let list = world.pontoon_on_host(&["machine", "ls", "--output", "json"]).expect_ok().out;
        let list: serde_json::Value = serde_json::from_str(&list).unwrap();
        text(&list["machines"][0]["state"])
    };
    assert_eq!(machine_state(), "running");
    let missing = world.pontoon_on_host(&["machine", "stop", "nobody"]).expect_error();
    assert!(
        missing.contains("machine \"nobody\" not found; see `pontoon machine ls`"),
        "{missing}"
    );
    world.pontoon_on_host(&["machine", "stop", "a"]).expect_ok();
    assert_eq!(machine_state(), "stopped");
    let ssh_error = world.pontoon_on_host(&["machine", "ssh", "a", "--", "true"]).expect_error();
    assert!(ssh_error.contains("machine start a"), "{ssh_error}");
    world.start("a");
    world.wait_for_nodes("a", 1);
    world.wait_for_pods("a", "hello", 1);
    world.wait_for_adoption("a", [pod]);
    // The pod's program prints `stopped` when it exits after a SIGTERM.
    let previous_log = world.pontoon("a", &["logs", "--previous", pod]).expect_ok().out;
    assert!(previous_log.contains("stopped"), "the program was stopped gracefully: {previous_log}");
}

fn service_rm_removes_the_pods(OneNode { world, .. }: &OneNode) {
    let removed = world.pontoon("a", &["service", "rm", "hello"]).expect_ok().out;
    assert_eq!(removed, "removed hello (service, deployment)\n");
    wait_until("its pods are removed", || {
        world.container_starts("a", "hello").is_empty().then_some(())
    });
}

fn all_machines_are_removed(OneNode { world, .. }: &OneNode) {
    world.pontoon_on_host(&["machine", "rm", "--all"]).expect_ok();
    let machine_list = world.pontoon_on_host(&["machine", "ls"]).expect_ok().out;
    assert_eq!(machine_list.lines().count(), 1, "only the headings: {machine_list}");
}

/// `pontoon machine stop` says what it waits for. If it is interrupted, the pods run again.
fn pods_run_again_after_an_interrupted_stop(OneNode { world, .. }: &OneNode) {
    world.run_app("a", "slow", &Workload::hello());
    let (pod, _) = world.wait_for_pods("a", "slow", 1).remove(0);
    let signal_pods = |option: &str| {
        world.run_inside("a", &["pkill", option, "-x", "-f", "/pontoon hello"]).expect_ok();
    };
    // The program cannot exit before it continues.
    signal_pods("-STOP");
    let mut stop = Background::spawn(&mut world.pontoon_on_host_command(&["machine", "stop", "a"]));
    let line = stop.err.next_line();
    assert_eq!(line.as_deref(), Some("stopping the pods of a, which have up to 30 s to end …"));
    stop.child.kill().unwrap();
    stop.finish();
    world.start("a");
    signal_pods("-CONT");
    wait_until("the pod was restarted", || {
        (world.container_starts("a", "slow").get(&pod)?.restart_count == 1).then_some(())
    });
    world.wait_for_pods("a", "slow", 1);
}
