//! A cluster that only the unpatched `docker` command makes and changes: two managers and a worker.
//! A service has to answer requests from outside while it is updated, and while nodes go.

mod daily;
mod jobs;
mod listen;
mod peers;
mod requests;
mod stacks;
mod streams;
mod tasks;
mod traefik;
mod web_image;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::terminal::{Size, Terminal};
use crate::world::{CommandOutput, World, machines, run_with_input, wait_until};
use requests::{WebAnswer, WebLoad, get};

const NODES: [&str; 3] = ["a", "b", "c"];
/// The port of the service `web` on all nodes. None of the stacks has it.
const PORT: u16 = 8090;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

scenario!(three_nodes: set_up => [
    all_nodes_balance_a_published_port,
    daily::the_cluster_is_described,
    daily::a_new_container_has_a_terminal,
    daily::a_log_is_followed_to_its_end,
    stacks::published_stacks_run,
    tasks_are_entered_and_resolved,
    streams::no_client_loses_output,
    peers::peers_find_each_other_and_follow_their_label,
    stacks::removed_stacks_leave_no_networks (after stacks::published_stacks_run),
    a_deployment_is_scaled,
    tasks::each_task_starts_empty_and_keeps_its_log,
    tasks::nodes_choose_host_ports,
    traefik::a_service_is_found_by_its_labels,
    updates_lose_no_request,
    nodes_are_drained_and_paused,
    jobs::jobs_complete_and_run_by_schedule,
    tasks_answer_after_nodes_are_lost,
]);

/// The cluster with the service `web`, which has three tasks of version 1.
fn set_up() -> Option<Swarm> {
    let swarm = Swarm::start()?;
    jobs::start(&swarm);
    create_web(&swarm);
    Some(swarm)
}

/// The versions of `docker` on this computer: the installed one, and that of Debian 11 if it is
/// beside Consul.
fn docker_binaries() -> Vec<PathBuf> {
    let works = |binary: &PathBuf| {
        let version = Command::new(binary).arg("--version").output();
        version.is_ok_and(|version| version.status.success())
    };
    let consul = std::env::var_os("PONTOON_CONSUL").map(PathBuf::from);
    let of_debian = consul.map(|consul| consul.with_file_name("docker")).filter(works);
    [require("docker")].into_iter().chain(of_debian).collect()
}

/// The machines, and the commands that use them.
struct Swarm {
    world: World,
    /// Versions of `docker`, which take turns.
    binaries: Vec<PathBuf>,
    command_count: AtomicUsize,
}

/// A running task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RunningTask {
    node: String,
    /// The name of its container.
    container: String,
}

impl Swarm {
    /// Makes the cluster, with the images; `None` if the test is skipped.
    fn start() -> Option<Self> {
        require("busybox");
        let binaries = docker_binaries();
        let swarm = Self { world: machines(&NODES)?, binaries, command_count: AtomicUsize::new(0) };
        let manager = format!("{}:2377", swarm.world.address("a"));
        let created = swarm.init(&manager);
        assert!(created.contains("docker swarm join --token SWMTKN-1-"), "{created}");
        let binary = swarm.binaries[0].to_str().unwrap();
        for (name, role) in [("b", "manager"), ("c", "worker")] {
            let token = swarm.docker(&format!("swarm join-token --quiet {role}"));
            // There, `docker` uses the machine's own API.
            let join = [binary, "swarm", "join", "--token", token.trim(), &manager];
            swarm.world.run_inside(name, &join).expect_ok();
        }
        // Either manager can lead.
        swarm.wait_for_output(
            "node ls --format '{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}}'",
            |out| {
                let out = out.replace("Leader", "Reachable");
                let lines: Vec<&str> = out.lines().map(str::trim_end).collect();
                lines == ["a Ready Active Reachable", "b Ready Active Reachable", "c Ready Active"]
            },
        );
        swarm.docker(&format!("load --input {}", web_image::archive(&swarm.world)));
        Some(swarm)
    }

    /// Creates the cluster on machine a, which `docker` knows by the variables of `machine env`.
    fn init(&self, address: &str) -> String {
        let variables = self.world.pontoon_on_host(&["machine", "env", "--shell", "bash", "a"]);
        let mut shell = Command::new("sh");
        shell.env("VARIABLES", variables.expect_ok().out);
        shell.args(["-c", r#"eval $VARIABLES; exec "$0" "$@""#]).arg(&self.binaries[0]);
        shell.args(["swarm", "init", "--advertise-addr", address]);
        run_with_input(with_deadline(&shell, DEADLINE), "").expect_ok().out
    }

    /// A command of the next version of `docker`, for a machine. Some wait as long as a service
    /// does not converge, so they are ended after a while.
    fn command(&self, at: &str, words: &[&str]) -> Command {
        let count = self.command_count.fetch_add(1, Ordering::Relaxed);
        let mut command = Command::new(&self.binaries[count % self.binaries.len()]);
        command.arg("--host").arg(format!("unix://{}", self.socket(at))).args(words);
        with_deadline(&command, DEADLINE)
    }

    /// The path of a machine's Docker API.
    fn socket(&self, at: &str) -> String {
        self.world.run_dir(at).join("docker.sock").display().to_string()
    }

    /// Runs a command, whose arguments with spaces are in single quotes.
    fn try_docker(&self, at: &str, line: &str) -> CommandOutput {
        run_with_input(self.command(at, &split_words(line)), "")
    }

    /// Runs a command on machine a, which must succeed, and returns its output.
    #[track_caller]
    fn docker(&self, line: &str) -> String {
        let result = self.try_docker("a", line);
        assert!(result.ok, "{line}: {}{}", result.out, result.err);
        result.out
    }

    /// Waits until a command on machine a has such an output.
    #[track_caller]
    fn wait_for_output(&self, line: &str, is_expected: impl Fn(&str) -> bool) {
        let mut last = String::new();
        let condition = format!("`docker {line}` has the expected output");
        wait_until(&condition, || {
            let CommandOutput { out, err, .. } = self.try_docker("a", line);
            if is_expected(&out) {
                return Some(());
            }
            // The output in the log shows what is missing.
            if out != last {
                println!("docker {line}: {out}{err}");
                last = out;
            }
            None
        });
    }

    /// The running tasks of a service.
    fn tasks(&self, service: &str) -> Vec<RunningTask> {
        let format = "'{{.Node}} {{.CurrentState}} {{.Name}}.{{.ID}}'";
        let line = format!(
            "service ps --no-trunc --filter desired-state=running --format {format} {service}"
        );
        let out = self.try_docker("a", &line).out;
        let task = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            // Such as `a Running 5 seconds ago web.1.ID`.
            let [node, "Running", .., container] = words.as_slice() else { return None };
            Some(RunningTask { node: (*node).to_owned(), container: (*container).to_owned() })
        };
        out.lines().filter_map(task).collect()
    }

    /// Waits until a service has this number of running tasks, all on these nodes.
    #[track_caller]
    fn wait_for_tasks(&self, service: &str, count: usize, nodes: &[&str]) -> Vec<RunningTask> {
        wait_until(&format!("{count} tasks of {service} run on {nodes:?}"), || {
            let tasks = self.tasks(service);
            let is_elsewhere = |task: &RunningTask| !nodes.contains(&task.node.as_str());
            (tasks.len() == count && !tasks.iter().any(is_elsewhere)).then_some(tasks)
        })
    }

    /// Gives `web` this number of tasks, whatever earlier checks have left, and returns them.
    #[track_caller]
    fn scale_web(&self, count: usize) -> Vec<RunningTask> {
        if self.tasks("web").len() != count {
            self.docker(&format!("service scale web={count}"));
        }
        self.wait_for_tasks("web", count, &NODES)
    }

    /// Sends requests to `web` at machine a while `changes` runs. None may fail.
    fn under_load(&self, changes: impl FnOnce(&WebLoad)) {
        self.wait_for_answers("a", PORT, self.tasks("web").len(), "1");
        let load = WebLoad::new(self.world.address("a"));
        load.during(|| {
            load.wait_for(1);
            changes(&load);
            load.wait_for(1);
        });
    }

    /// Runs a command in a task.
    fn exec(&self, task: &RunningTask, command: &str) -> CommandOutput {
        self.try_docker("a", &format!("exec {} {command}", task.container))
    }

    /// The addresses of a name, as a task resolves it.
    fn resolve(&self, task: &RunningTask, name: &str) -> BTreeSet<String> {
        let out = self.exec(task, &format!("nslookup {name}")).out;
        // The address of the name server follows a tab.
        let addresses = out.lines().filter_map(|line| line.strip_prefix("Address: "));
        addresses.map(|address| address.trim().to_owned()).collect()
    }

    /// Waits until this number of tasks of `web` answers at the port of a node, all with this
    /// version.
    #[track_caller]
    fn wait_for_answers(&self, node: &str, port: u16, count: usize, version: &str) {
        let address = self.world.address(node);
        let expected = format!("{count} tasks with version {version} answer at {address}:{port}");
        wait_until(&expected, || {
            let answers: Vec<WebAnswer> =
                (0..2 * count).map(|_| get(address, port).ok()).collect::<Option<_>>()?;
            let hosts: BTreeSet<&str> = answers.iter().map(|answer| &*answer.host).collect();
            let is_current = answers.iter().all(|answer| answer.version == version);
            (hosts.len() == count && is_current).then_some(())
        });
    }
}

/// Creates the service `web`, and two versions of the files that its tasks get. The command returns
/// when its tasks are healthy.
fn create_web(swarm: &Swarm) {
    swarm.docker("network create --driver overlay --subnet 192.168.10.0/24 demo-network");
    let content = swarm.world.machine_dir("a").join("content");
    for version in [1, 2] {
        for kind in ["config", "secret"] {
            fs::write(&content, format!("{kind} {version}\n")).unwrap();
            swarm.docker(&format!("{kind} create {kind}-{version} {}", content.display()));
        }
    }
    let options = "--update-monitor 100ms --rollback-monitor 100ms --rollback-parallelism 0 \
                   --rollback-order start-first \
                   --config source=config-1,target=/file --secret source=secret-1,target=file";
    swarm.docker(&format!(
        "service create --quiet --name web --replicas 3 --network demo-network --publish {PORT}:80 \
         {options} web:1"
    ));
}

/// All nodes have the port, and balance over all tasks. These see the address of the client, which
/// is that of this computer in the machines' network.
fn all_nodes_balance_a_published_port(swarm: &Swarm) {
    let [first, second, third, _] = swarm.world.address("a").octets();
    for node in NODES {
        swarm.wait_for_answers(node, PORT, 3, "1");
        let answer = get(swarm.world.address(node), PORT).unwrap();
        assert_eq!(answer.client, format!("{first}.{second}.{third}.1"), "at {node}");
    }
}

/// Tasks can be entered from a manager, and their logs read, on whichever node they run.
fn tasks_are_entered_and_resolved(swarm: &Swarm) {
    let tasks = swarm.scale_web(4);
    for node in NODES {
        let task = tasks.iter().find(|task| task.node == node).unwrap();
        let ended = swarm.exec(task, "sh -c 'echo $VERSION; exit 6'");
        assert_eq!((ended.code, &*ended.out), (Some(6), "1\n"), "on {node}: {}", ended.err);
        assert_eq!(swarm.docker(&format!("logs {}", task.container)), "serving\n", "on {node}");
    }
    let on_worker = tasks.iter().find(|task| task.node == "c").unwrap();
    let label = r#"'{{index .Config.Labels "com.docker.swarm.service.id"}}'"#;
    let service = swarm.docker(&format!("inspect --format {label} {}", on_worker.container));
    assert_eq!(service, swarm.docker("service inspect --format '{{.ID}}' web"));
    let shell = swarm.command("a", &["exec", "-it", &on_worker.container, "sh"]);
    let terminal = Terminal::spawn(&shell, Size { columns: 80, rows: 24 });
    terminal.wait_for("# ");
    terminal.write_input(b"echo $((40 + 2)); exit 3\n");
    terminal.wait_for("42");
    assert_eq!(terminal.exit_code(), Some(3));
    swarm.wait_for_output("service logs web", |out| out.matches("serving").count() == 4);
    wait_until("the network has the names of the service", || {
        let addresses = swarm.resolve(on_worker, "tasks.web");
        let are_in_subnet = addresses.iter().all(|address| address.starts_with("192.168.10."));
        let virtual_addresses = swarm.resolve(on_worker, "web");
        (addresses.len() == 4 && are_in_subnet && virtual_addresses.len() == 1).then_some(())
    });
}

/// `docker service scale` changes the number of a Deployment's replicas, and leaves its sidecar.
fn a_deployment_is_scaled(swarm: &Swarm) {
    let labels = json!({ "app": "front" });
    let main = json!({ "name": "main", "image": "pontoon.local/hello" });
    let port = json!({ "name": "PORT", "value": "8081" });
    let sidecar = json!({ "name": "sidecar", "image": "pontoon.local/hello", "env": [port] });
    let template =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": [main, sidecar] } });
    let deployment = json!({ "metadata": { "name": "front" }, "spec": {
        "replicas": 1, "selector": { "matchLabels": labels }, "template": template } });
    let mut expected = swarm.world.api_create("a", DEPLOYMENTS, &deployment)["spec"].take();
    expected["replicas"] = json!(2);
    swarm.docker("service scale --detach front=2");
    let scaled = swarm.world.api_get("a", &format!("{DEPLOYMENTS}/front")).unwrap();
    assert_eq!(scaled["spec"], expected);
    let replicas = "service ls --filter name=front --format '{{.Replicas}}'";
    swarm.wait_for_output(replicas, |out| out == "2/2\n");
    swarm.docker("service rm front");
}

/// A rolling update of the image and the files, and the way back. The image's health check says
/// when a task counts.
fn updates_lose_no_request(swarm: &Swarm) {
    swarm.scale_web(4);
    let assert_version = |version: &str| {
        swarm.wait_for_answers("b", PORT, 4, version);
        let files = "busybox cat /file /run/secrets/file";
        let content = swarm.exec(&swarm.tasks("web")[0], files).expect_ok().out;
        assert_eq!(content, format!("config {version}\nsecret {version}\n"));
    };
    let options = "--update-parallelism 2 --update-delay 100ms --config-rm config-1 \
                   --config-add source=config-2,target=/file --secret-rm secret-1 \
                   --secret-add source=secret-2,target=file";
    swarm.under_load(|_| {
        swarm.docker(&format!("service update --quiet --image web:2 {options} web"));
        assert_version("2");
        swarm.docker("service rollback --quiet web");
        assert_version("1");
    });
}

/// Tasks leave a drained node, and stay on a paused one, which gets no others.
fn nodes_are_drained_and_paused(swarm: &Swarm) {
    let on_b = |tasks: Vec<RunningTask>| -> BTreeSet<RunningTask> {
        tasks.into_iter().filter(|task| task.node == "b").collect()
    };
    swarm.scale_web(4);
    swarm.under_load(|_| {
        swarm.docker("node update --availability drain c");
        let before = on_b(swarm.wait_for_tasks("web", 4, &["a", "b"]));
        swarm.docker("node update --availability active c");
        swarm.docker("node update --availability pause b");
        swarm.docker("service scale web=6");
        assert_eq!(on_b(swarm.wait_for_tasks("web", 6, &NODES)), before);
        swarm.docker("node update --availability active b");
    });
}

/// First the worker loses power, and then the second manager, so that nothing can be changed any
/// more. The tasks that are left go on answering, and accept all connections. The client repeats a
/// request only if its task is lost meanwhile.
fn tasks_answer_after_nodes_are_lost(swarm: &Swarm) {
    swarm.scale_web(6);
    tasks::start_global(swarm);
    swarm.under_load(|load| {
        load.be_patient();
        swarm.world.kill("c");
        swarm.wait_for_tasks("web", 6, &["a", "b"]);
        swarm.wait_for_output("node ls --format '{{.Hostname}} {{.Status}}'", |out| {
            out.contains("c Down")
        });
        tasks::check_global_without_c(swarm);
        swarm.world.kill("b");
        let missing_quorum = "2 managers, 1 reachable; 2 are needed for a quorum";
        wait_until("the manager knows that the quorum is lost", || {
            let status = swarm.world.json_or_null("a", &["status"]);
            status["problem"].as_str()?.contains(missing_quorum).then_some(())
        });
        let refused = swarm.try_docker("a", "service scale --detach web=1").expect_error();
        assert!(refused.contains(missing_quorum), "{refused}");
        load.wait_for(20);
    });
}
