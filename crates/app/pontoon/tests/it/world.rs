//! The local machines of a test, controlled by the command line and removed when the test ends.
//! Tests are skipped without root.
//!
//! A local machine (`pontoon machine create`) is a set of namespaces with its own init, daemon and
//! address. All machines share the file system of the host, so a path is valid on each of them.

// When a test fails, it prints the end of each node's log and removes the nodes. Set `PONTOON_KEEP`
// to leave them running instead. The test prints their data directory so that you can inspect them:
//
//     PONTOON_KEEP=1 PONTOON_LOG=info,pontoon_daemon=debug cargo xtask test -p pontoon --test it NAME
//     alias it='/var/cache/pontoon-build/target/*/debug/pontoon --data-dir /tmp/pontoon-it-…'
//     it machine ls
//     it machine ssh a -- pontoon status  # any command in node a; without one, a shell
//     less /tmp/pontoon-it-…/machines/a/machine.log  # the daemon's log; its data is in `data`
//     kubectl --kubeconfig /tmp/pontoon-it-…/machines/a/data/admin.kubeconfig get pods -A
//     it machine rm --all && rm -r /tmp/pontoon-it-…

mod jobs;
mod panics;
mod pod_connection;
mod wait;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use pontoon_model::names::CONDITION_NODE_RESPONDING;
use rustix::fd::AsFd;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

pub(crate) use self::pod_connection::PodConnection;
pub(crate) use self::wait::{WAIT_TIMEOUT, wait_long_until, wait_until};
use crate::harness::require;

/// The time limit of a command. It is longer than what any of them waits for itself.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(360);

/// If this variable is set, the machines of a failed test keep running.
const KEEP_VARIABLE: &str = "PONTOON_KEEP";

/// The file with the digest of the binary in the first machine's data directory, [`DIGEST_FILE`].
static BINARY_DIGEST: OnceLock<Vec<u8>> = OnceLock::new();
/// Where a daemon keeps the digest of its binary, for the built-in image.
const DIGEST_FILE: &str = "images/builtin.json";

/// The machines of one test, in a temporary directory. Some methods act on a machine, which is
/// their parameter `machine`. Others are clients of a cluster: their parameter `at` is the machine
/// whose daemon gets the request.
pub(crate) struct World {
    /// The `--data-dir` of `pontoon machine`, with a directory for each machine.
    dir: PathBuf,
    /// The names of the machines.
    names: Vec<String>,
    /// The names and values of environment variables for the daemons.
    daemon_variables: Vec<(String, String)>,
}

/// The result of a command that has exited.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    /// Whether it succeeded.
    pub ok: bool,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    /// The exit code; `None` after a signal.
    pub code: Option<i32>,
}

/// How often and when a container was started. It differs after any restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerStart {
    pub restart_count: u64,
    /// `None` if the container does not run.
    pub started_at: Option<String>,
}

/// The option of curl for a request whose body the server may not read. With HTTP/2, curl 7.88 drops
/// a response that ends the stream before the body is sent.
pub(crate) const CURL_FOR_REFUSAL: &str = "--http1.1";

/// The binary under test.
pub(crate) fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_pontoon"))
}

/// The size in MiB of a machine's own disk on which this much is left for a test. The built-in image
/// is a copy of the binary, and a share of any disk must stay free.
pub(crate) fn disk_with_room(mebibytes: u64) -> u64 {
    let binary_mebibytes = binary().metadata().unwrap().len() >> 20;
    mebibytes + binary_mebibytes * 3 / 2
}

/// Creates machines with these names; `None` if the test is skipped.
pub(crate) fn machines(names: &[&str]) -> Option<World> {
    machines_with_variables(names, &[])
}

/// Creates machines whose daemons have this environment variable, which can set an option.
pub(crate) fn machines_with_variable(names: &[&str], variable: &str, value: &str) -> Option<World> {
    machines_with_variables(names, &[(variable, value)])
}

/// Creates machines whose daemons have these environment variables, which can set options. Returns
/// `None` if the test is skipped.
pub(crate) fn machines_with_variables(names: &[&str], variables: &[(&str, &str)]) -> Option<World> {
    let mut world = no_machines(variables)?;
    world.names.extend(names.iter().map(|name| (*name).to_owned()));
    let digest_file = |name: &str| world.data_dir(name).join(DIGEST_FILE);
    // Hashing the binary would be a large part of each start.
    if let Some(digest) = BINARY_DIGEST.get() {
        for name in names {
            let file = digest_file(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, digest).unwrap();
        }
    }
    let command_line = [&["machine", "create"][..], &NO_REGISTRY, names].concat();
    run(world.machine_command(&command_line)).expect_ok();
    BINARY_DIGEST.get_or_init(|| fs::read(digest_file(names[0])).unwrap());
    Some(world)
}

/// Nothing listens at this address, so that tests never contact Docker Hub.
const NO_REGISTRY: [&str; 2] = ["--default-registry", "127.0.0.1:9"];

fn no_machines(variables: &[(&str, &str)]) -> Option<World> {
    if !pontoon_test_support::is_root() {
        return None;
    }
    let dir = tempfile::Builder::new().prefix("pontoon-it-").tempdir_in("/tmp").unwrap().keep();
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Some(World { dir, names: Vec::new(), daemon_variables: variables.collect() })
}

/// Creates machines with these options, such as a size, whose pressure ends soon after its cause.
pub(crate) fn small_machines(names: &[&str], options: &[&str]) -> Option<World> {
    let mut world = no_machines(&[("PONTOON_EVICTION_PRESSURE_TRANSITION_PERIOD", "3")])?;
    for name in names {
        world.create(name, &[&NO_REGISTRY, options].concat()).expect_ok();
    }
    Some(world)
}

/// Creates machines and a cluster with all of them as managers, and waits until all are ready.
/// `None` if the test is skipped.
pub(crate) fn cluster_of_managers(names: &[&str]) -> Option<World> {
    let world = machines(names)?;
    world.form_cluster(names);
    Some(world)
}

impl World {
    /// Makes these machines the managers of a new cluster, and waits until all are ready.
    pub(crate) fn form_cluster(&self, managers: &[&str]) {
        self.pontoon(managers[0], &["init"]).expect_ok();
        for name in &managers[1..] {
            self.join(name, managers[0], "manager").expect_ok();
        }
        self.wait_for_nodes(managers[0], managers.len());
    }

    /// Runs `docker` on the host as a client of a machine's daemon.
    pub(crate) fn docker(&self, at: &str, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(require("docker"));
        let socket = self.run_dir(at).join("docker.sock");
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command.env("DOCKER_CONFIG", self.machine_dir(at).join("docker")).args(args);
        run(command)
    }

    /// Gives an environment variable to the daemons of machines that start from now on.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        self.daemon_variables.push((name.to_owned(), value.to_owned()));
    }

    /// Creates one more machine, with these options.
    pub(crate) fn create(&mut self, name: &str, options: &[&str]) -> CommandOutput {
        self.names.push(name.to_owned());
        let command_line = [&["machine", "create"], options, &[name]].concat();
        run(self.machine_command(&command_line))
    }

    /// Creates a new machine with the name of one that was removed.
    pub(crate) fn create_again(&self, name: &str) {
        let command_line = [&["machine", "create"][..], &NO_REGISTRY, &[name]].concat();
        run(self.machine_command(&command_line)).expect_ok();
    }

    /// Runs `pontoon` on the host, for commands such as `pontoon machine ls`.
    pub(crate) fn pontoon_on_host(&self, args: &[&str]) -> CommandOutput {
        if args.starts_with(&["machine", "rm"]) {
            // The logs are removed with the machines.
            panics::assert_none(&self.logged_panics());
        }
        run(self.pontoon_on_host_command(args))
    }

    /// The command of [`World::pontoon_on_host`].
    pub(crate) fn pontoon_on_host_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.arg("--data-dir").arg(&self.dir).args(args);
        command
    }

    /// Runs `pontoon` as a client of a machine's daemon.
    pub(crate) fn pontoon(&self, at: &str, args: &[&str]) -> CommandOutput {
        self.pontoon_with_input(at, args, "")
    }

    /// The `DOCKER_CONFIG` of `pontoon`, which must not send the logins of whoever runs the tests.
    pub(crate) fn client_config_dir(&self) -> PathBuf {
        self.dir.join("client")
    }

    /// The process id of a machine's init.
    pub(crate) fn pid(&self, machine: &str) -> u64 {
        machine_pid(&self.dir, machine)
    }

    /// The process id of a machine's daemon.
    pub(crate) fn daemon_pid(&self, machine: &str) -> u64 {
        let init = self.pid(machine);
        let children = fs::read_to_string(format!("/proc/{init}/task/{init}/children")).unwrap();
        let is_daemon = |pid: &&str| {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.split('\0').nth(1) == Some("daemon")
        };
        children.split_whitespace().find(is_daemon).unwrap().parse().unwrap()
    }

    /// The address of a machine.
    pub(crate) fn address(&self, machine: &str) -> Ipv4Addr {
        let address = text(&machine_record(&self.dir, machine)["address"]);
        // With the length of the network's prefix, as in `10.213.3.2/24`.
        address.split('/').next().unwrap().parse().unwrap()
    }

    /// Whether a machine's daemon responds.
    pub(crate) fn is_up(&self, machine: &str) -> bool {
        !self.json_or_null(machine, &["status"]).is_null()
    }

    /// Runs a command inside a machine.
    pub(crate) fn run_inside(&self, machine: &str, args: &[&str]) -> CommandOutput {
        require_first(args);
        let mut command_line = vec!["machine", "ssh", machine, "--"];
        command_line.extend(args);
        self.pontoon_on_host(&command_line)
    }

    /// Starts a command inside a machine. It is killed with the machine.
    pub(crate) fn spawn_inside(&self, machine: &str, args: &[&str]) -> Child {
        require_first(args);
        let mut command = Command::new(binary());
        command.arg("--data-dir").arg(&self.dir).args(["machine", "ssh", machine, "--"]);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().unwrap()
    }

    /// Runs `pontoon` as a client of a machine's daemon, with this standard input.
    pub(crate) fn pontoon_with_input(&self, at: &str, args: &[&str], input: &str) -> CommandOutput {
        let mut command = Command::new(binary());
        command.arg("--run-dir").arg(self.run_dir(at)).args(args);
        command.env("DOCKER_CONFIG", self.client_config_dir());
        run_with_input(command, input)
    }

    /// Runs a command as [`World::pontoon`] does, with `--output json`. It must succeed.
    pub(crate) fn json(&self, at: &str, args: &[&str]) -> Value {
        let mut command_line = args.to_vec();
        command_line.extend(["--output", "json"]);
        let result = self.pontoon(at, &command_line).expect_ok();
        serde_json::from_str(&result.out)
            .unwrap_or_else(|e| panic!("{args:?}: {e}: {}", result.out))
    }

    /// The same as [`World::json`], but null if the command fails. Tests poll with it, so that the
    /// most frequent commands are replaced by the request that they send.
    pub(crate) fn json_or_null(&self, at: &str, args: &[&str]) -> Value {
        let path = match args {
            ["status"] => "/pontoon/v1/status",
            ["node", "ls"] => "/pontoon/v1/nodes",
            ["members"] => "/pontoon/v1/members",
            ["ps", "-A"] => "/api/v1/pods",
            _ => {
                let output = self.pontoon(at, &[args, &["--output", "json"]].concat()).out;
                return serde_json::from_str(&output).unwrap_or(Value::Null);
            }
        };
        self.api_get(at, path).unwrap_or(Value::Null)
    }

    /// Runs kubectl on the host as an administrator, with the manager `at` as the server.
    pub(crate) fn kubectl(&self, at: &str, args: &[&str]) -> CommandOutput {
        run(self.kubectl_command(at, args))
    }

    /// The command of [`World::kubectl`].
    pub(crate) fn kubectl_command(&self, at: &str, args: &[&str]) -> Command {
        let mut command = Command::new(require("kubectl"));
        command
            .arg("--kubeconfig")
            .arg(self.data_dir(at).join("admin.kubeconfig"))
            // kubectl caches the discovery, which is specific to this cluster.
            .arg("--cache-dir")
            .arg(self.dir.join("kubectl"))
            .args(args);
        command
    }

    /// The output of `kubectl get -o json` with these arguments.
    pub(crate) fn kubectl_get(&self, at: &str, args: &[&str]) -> Value {
        let mut command_line = vec!["get", "-o", "json"];
        command_line.extend(args);
        let result = self.kubectl(at, &command_line).expect_ok();
        serde_json::from_str(&result.out).unwrap()
    }

    /// Joins a machine to the cluster of a manager. `role` is `manager` or `worker`.
    pub(crate) fn join(&self, machine: &str, manager: &str, role: &str) -> CommandOutput {
        let token = self.json(manager, &["join-token", role]);
        let (token, address) = (text(&token["token"]), text(&token["address"]));
        self.pontoon(machine, &["join", "--token", &token, &address])
    }

    /// The directory with a machine's data, its sockets and its log `machine.log`. Tests also put
    /// their own files there.
    pub(crate) fn machine_dir(&self, machine: &str) -> PathBuf {
        self.dir.join("machines").join(machine)
    }

    /// The `--data-dir` of a machine's daemon.
    pub(crate) fn data_dir(&self, machine: &str) -> PathBuf {
        self.machine_dir(machine).join("data")
    }

    /// The parent of the cgroups of a machine's containers.
    pub(crate) fn cgroup_parent(&self, machine: &str) -> String {
        text(&machine_record(&self.dir, machine)["cgroup_parent"])
    }

    /// The `--run-dir` of a machine's daemon, with its socket.
    pub(crate) fn run_dir(&self, machine: &str) -> PathBuf {
        self.machine_dir(machine).join("run")
    }

    /// Power loss: kills all processes of the machine at once.
    pub(crate) fn kill(&self, machine: &str) {
        self.pontoon_on_host(&["machine", "kill", machine]).expect_ok();
    }

    /// Starts a stopped or killed machine.
    pub(crate) fn start(&self, machine: &str) {
        run(self.machine_command(&["machine", "start", machine])).expect_ok();
    }

    /// Starts a machine whose daemon has another environment variable.
    pub(crate) fn start_with_variable(&self, machine: &str, variable: &str, value: &str) {
        let mut command = self.machine_command(&["machine", "start", machine]);
        command.env(variable, value);
        run(command).expect_ok();
    }

    /// A command that starts machines, with the daemons' environment variables.
    fn machine_command(&self, args: &[&str]) -> Command {
        let mut command = self.pontoon_on_host_command(args);
        // Most tests expect that pods stay where they are.
        command.env("PONTOON_NO_REBALANCE", "true");
        command.envs(self.daemon_variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Kills a machine's daemon. The machine's init, which would restart it, is stopped until
    /// [`World::let_daemon_restart`].
    pub(crate) fn keep_daemon_down(&self, machine: &str) {
        self.signal_init(machine, rustix::process::Signal::STOP);
        self.kill_daemon(machine);
    }

    /// Lets the daemon restart after [`World::keep_daemon_down`].
    pub(crate) fn let_daemon_restart(&self, machine: &str) {
        self.signal_init(machine, rustix::process::Signal::CONT);
    }

    /// Kills a machine's daemon, which restarts at once.
    pub(crate) fn kill_daemon(&self, machine: &str) {
        self.run_inside(machine, &["pkill", "-KILL", "-f", "pontoon daemon"]).expect_ok();
    }

    /// Sends a signal to a machine's init, which restarts the daemon.
    pub(crate) fn signal_init(&self, machine: &str, signal: rustix::process::Signal) {
        let pid = i32::try_from(self.pid(machine)).unwrap();
        let init = rustix::process::Pid::from_raw(pid).unwrap();
        rustix::process::kill_process(init, signal).unwrap();
    }

    /// Waits until exactly this number of nodes is ready.
    pub(crate) fn wait_for_nodes(&self, at: &str, count: usize) {
        wait_until(&format!("{count} nodes are ready"), || {
            let nodes = self.json_or_null(at, &["node", "ls"]);
            let ready =
                nodes["nodes"].as_array()?.iter().filter(|n| n["status"] == "Ready").count();
            (ready == count).then_some(())
        });
    }

    /// The names and nodes of an application's ready pods, without terminating ones.
    pub(crate) fn ready_pods(&self, at: &str, app: &str) -> Vec<(String, String)> {
        let pods = self.json_or_null(at, &["ps", "-A"]);
        let mut ready_pods: Vec<(String, String)> = pods["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|pod| pod["metadata"]["labels"]["app"] == app && is_ready(pod))
            .map(|pod| (text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"])))
            .collect();
        ready_pods.sort();
        ready_pods
    }

    /// The starts of an application's containers by pod name. Each of its pods has one container.
    pub(crate) fn container_starts(&self, at: &str, app: &str) -> BTreeMap<String, ContainerStart> {
        let pods = self.json(at, &["ps"]);
        let pods = pods["items"].as_array().unwrap().iter();
        pods.filter(|pod| pod["metadata"]["labels"]["app"] == app)
            .map(|pod| {
                let status = &pod["status"]["containerStatuses"][0];
                let start = ContainerStart {
                    restart_count: status["restartCount"].as_u64().unwrap(),
                    started_at: status["state"]["running"]["startedAt"].as_str().map(str::to_owned),
                };
                (text(&pod["metadata"]["name"]), start)
            })
            .collect()
    }

    /// The ids of the processes of a machine's pods, if these run the built-in image: its program
    /// is `/pontoon hello`.
    pub(crate) fn pod_processes(&self, machine: &str) -> Vec<String> {
        let pids = self.run_inside(machine, &["pgrep", "-x", "-f", "/pontoon hello"]).out;
        pids.lines().map(str::to_owned).collect()
    }

    /// Waits until restarted daemons have adopted these pods of the built-in image, which kept
    /// running meanwhile. The status of a pod does not show it, but `exec` fails before. So each
    /// pod runs an HTTP client by `exec`, which requests the pod itself.
    pub(crate) fn wait_for_adoption<'p>(
        &self,
        at: &str,
        pods: impl IntoIterator<Item = &'p String>,
    ) {
        for pod in pods {
            wait_until(&format!("{pod} is adopted by its node's daemon"), || {
                let responder = self.responding_pod(at, pod, "http://127.0.0.1:8080/")?;
                (responder == *pod).then_some(())
            });
        }
    }

    /// Waits until an application has this number of ready pods, and returns their names and nodes.
    pub(crate) fn wait_for_pods(&self, at: &str, app: &str, count: usize) -> Vec<(String, String)> {
        wait_until(&format!("{count} pods of {app} are ready"), || {
            let pods = self.ready_pods(at, app);
            (pods.len() == count).then_some(pods)
        })
    }

    /// Sends an HTTP request from a pod of the built-in image to another, and returns the name of
    /// the pod that responds. `None` if the request fails.
    pub(crate) fn responding_pod(&self, at: &str, client_pod: &str, url: &str) -> Option<String> {
        let request_count = 1;
        self.responding_pods(at, client_pod, url, request_count).pop()
    }

    /// Sends this number of HTTP requests from a pod, one after the other, as in
    /// [`World::responding_pod`]. Returns the name of the responding pod for each that succeeds.
    pub(crate) fn responding_pods(
        &self,
        at: &str,
        client_pod: &str,
        url: &str,
        request_count: usize,
    ) -> Vec<String> {
        let times = request_count.to_string();
        let command =
            ["exec", client_pod, "--", "/pontoon", "hello", "get", url, "--times", &times];
        let result = self.pontoon(at, &command);
        result.out.lines().filter_map(pod_in_response).collect()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let logged_panics = self.logged_panics();
        if std::thread::panicking() {
            logged_panics.iter().for_each(|panic| eprintln!("--- {panic}"));
            for name in &self.names {
                let log = fs::read_to_string(self.machine_dir(name).join("machine.log"))
                    .unwrap_or_default();
                // Clients' writes would displace all other lines.
                let lines = log.lines().filter(|line| !line.contains(r#""target":"audit""#));
                let lines: Vec<&str> = lines.rev().take(40).collect();
                eprintln!("--- the end of the log of {name}");
                for line in lines.iter().rev() {
                    eprintln!("{line}");
                }
            }
            if std::env::var_os(KEEP_VARIABLE).is_some() {
                eprintln!(
                    "--- the machines still run: pontoon --data-dir {} machine ls",
                    self.dir.display()
                );
                return;
            }
        }
        for name in &self.names {
            if self.machine_dir(name).exists() {
                let result = run(self.pontoon_on_host_command(&["machine", "rm", name]));
                if !result.ok {
                    eprintln!("remove machine {name}: {}", result.err);
                }
            }
        }
        fs::remove_dir_all(&self.dir).ok();
        panics::assert_none(&logged_panics);
    }
}

impl CommandOutput {
    /// Panics if the command failed.
    #[track_caller]
    pub(crate) fn expect_ok(self) -> Self {
        assert!(self.ok, "failed: {}\n{}", self.err, self.out);
        self
    }

    /// The error message of a command that must fail.
    #[track_caller]
    pub(crate) fn expect_error(self) -> String {
        assert!(!self.ok, "should have failed, but printed: {}", self.out);
        self.err
    }
}

impl From<Output> for CommandOutput {
    fn from(Output { status, stdout, stderr }: Output) -> Self {
        CommandOutput {
            ok: status.success(),
            out: String::from_utf8_lossy(&stdout).into_owned(),
            err: String::from_utf8_lossy(&stderr).into_owned(),
            code: status.code(),
        }
    }
}

/// The process id of a machine's init. `data_dir` is the directory with all machines.
pub(crate) fn machine_pid(data_dir: &Path, machine: &str) -> u64 {
    machine_record(data_dir, machine)["init"]["pid"].as_u64().expect("the machine runs")
}

/// What `pontoon machine` has stored about a machine.
fn machine_record(data_dir: &Path, machine: &str) -> Value {
    let record = fs::read(data_dir.join("machines").join(machine).join("machine.json")).unwrap();
    serde_json::from_slice(&record).unwrap()
}

/// Runs a closure in the network namespace of a process. With [`World::pid`], that is the network
/// of a machine.
pub(crate) fn in_network<T: Send + 'static>(pid: u64, f: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = std::thread::spawn(move || {
        let namespace = fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        f()
    });
    thread.join().unwrap()
}

/// Skips the test if the program of a command line for a machine is missing. Machines have the
/// host's programs, and `pontoon`.
fn require_first(args: &[&str]) {
    if let Some(program) = args.first().filter(|name| **name != "pontoon" && !name.contains('/')) {
        require(program);
    }
}

/// Runs a command without input.
pub(crate) fn run(command: Command) -> CommandOutput {
    run_with_input(command, "")
}

/// Runs a command with this standard input. One that does not end is killed, and fails the test.
pub(crate) fn run_with_input(mut command: Command, input: &str) -> CommandOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (pid, input) = (rustix::process::Pid::from_child(&child), input.to_owned());
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || {
        // A command that fails early does not read it; its error message matters more.
        child.stdin.take().unwrap().write_all(input.as_bytes()).ok();
        sender.send(child.wait_with_output()).ok();
    });
    let Ok(output) = output.recv_timeout(COMMAND_TIMEOUT) else {
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).ok();
        panic!("{command:?} did not end in {} s", COMMAND_TIMEOUT.as_secs());
    };
    CommandOutput::from(output.unwrap())
}

/// The pod's name in a line of `pontoon hello get`, which prints the response to each request:
/// `{"pod":"hello-5d8f-x2x7p","path":"/",…}`. `None` for an error message.
pub(crate) fn pod_in_response(line: &str) -> Option<String> {
    Some(text(&serde_json::from_str::<Value>(line).ok()?["pod"]))
}

/// The text of a JSON string.
#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

/// Whether a pod is ready and not terminating. Does not wait for the grace period of a lost node.
pub(crate) fn is_ready(pod: &Value) -> bool {
    let conditions = || pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"]["deletionTimestamp"].is_null()
        && conditions().any(|c| c["type"] == "Ready" && c["status"] == "True")
        && conditions().all(|c| c["type"] != CONDITION_NODE_RESPONDING)
}
