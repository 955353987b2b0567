//! `pontoon machine`: the limits of a machine, the variables and files of its clients, and
//! concurrent commands (several starts, and a removal during a start).

use std::fs;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::world::{CommandOutput, World, disk_with_room, machines, wait_until};

scenario!(concurrent_commands: two_machines => [
    several_starts_start_a_machine_once,
    a_removal_during_starts_leaves_nothing,
    a_start_completes_an_interrupted_stop,
]);

scenario!(limits: small_machine => [
    more_cpus_than_the_host_has_are_refused,
    the_node_has_the_requested_capacity,
    cpu_time_is_limited,
    variables_are_set_and_unset,
    variables_lead_to_the_docker_api,
    variables_lead_to_the_kubernetes_api,
    scp_copies_from_the_disk,
    memory_is_limited,
    // Before the disk is full: pressure that begins then has no room for its event.
    disk_pressure_is_reported,
    the_disk_is_limited,
    the_disk_survives_power_loss,
]);

/// Starts a `pontoon machine` command in the background.
fn spawn(world: &World, args: &[&str]) -> Background {
    Background::spawn(&mut world.pontoon_on_host_command(&[&["machine"], args].concat()))
}

/// The number of shims of a machine. A shim is the process `pontoon machine-keeper NAME …` that
/// holds the machine's namespaces; there is exactly one while the machine runs.
fn shim_count(name: &str) -> usize {
    // In /proc, a zero byte follows each argument.
    let arguments = format!("machine-keeper\0{name}\0");
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let command_lines =
        processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    command_lines
        .filter(|command_line| String::from_utf8_lossy(command_line).contains(&arguments))
        .count()
}

/// The machine that gets concurrent commands. No other test uses this name: [`shim_count`] sees
/// the processes of all.
fn racer() -> String {
    format!("racer-{}", std::process::id())
}

fn two_machines() -> Option<World> {
    machines(&["other", &racer()])
}

/// Starts a machine whose shutdown has begun, though the command that began it was killed.
fn a_start_completes_an_interrupted_stop(world: &World) {
    let name = "other";
    let init = world.pid(name);
    // It cannot shut the machine down before it continues.
    world.signal_init(name, Signal::STOP);
    let mut stop = spawn(world, &["stop", name]);
    let record = world.machine_dir(name).join("machine.json");
    wait_until("the shutdown has begun", || {
        let record: Value = serde_json::from_slice(&fs::read(&record).unwrap()).unwrap();
        (record["is_stopping"] == true).then_some(())
    });
    stop.child.kill().unwrap();
    stop.finish();
    world.signal_init(name, Signal::CONT);
    world.start(name);
    assert!(world.is_up(name));
    assert_ne!(world.pid(name), init, "it was shut down before it was started");
}

fn several_starts_start_a_machine_once(world: &World) {
    let name = &racer();
    // Two rounds, because a race does not show each time.
    for round in 0..2 {
        world.kill(name);
        assert_eq!(shim_count(name), 0, "there was one shim before round {round}");
        let starts: Vec<Background> = (0..4).map(|_| spawn(world, &["start", name])).collect();
        for start in starts {
            start.finish().expect_ok();
        }
        assert_eq!(shim_count(name), 1, "round {round}");
        assert!(world.is_up(name));
    }
}

fn a_removal_during_starts_leaves_nothing(world: &World) {
    let name = &racer();
    assert_removed_by(world, name, ["start", "rm", "start"]);
    world.pontoon_on_host(&["machine", "create", name]).expect_ok();
    assert_removed_by(world, name, ["rm", "start", "start"]);
    assert!(world.is_up("other"), "the other machine was not touched");
}

/// Runs these commands at the same time. Whatever their order, the machine is removed in the end.
fn assert_removed_by(world: &World, name: &str, commands: [&str; 3]) {
    assert_eq!(shim_count(name), 1, "{commands:?}");
    world.kill(name);
    let children = commands.map(|command| (command, spawn(world, &[command, name])));
    for (command, child) in children {
        let CommandOutput { ok, err: message, .. } = child.finish();
        // Only a start may fail, if the machine is removed before or during it.
        let was_removed = command == "start"
            && (message.contains("not found") || message.contains("switched off"));
        assert!(ok || was_removed, "{command}: {message}");
    }
    assert_eq!(shim_count(name), 0, "{commands:?}");
    assert!(!world.machine_dir(name).exists(), "{commands:?}");
    // Nor is there a temporary file beside the machines' directories. Its name would begin with the
    // machine's.
    let all_machines = fs::read_dir(world.machine_dir("other").parent().unwrap()).unwrap();
    let files: Vec<_> = all_machines.map(|entry| entry.unwrap().file_name()).collect();
    assert!(files.iter().all(|file| !file.to_string_lossy().starts_with(name)), "{files:?}");
}

/// The size in MiB of the disk of the machine `small`.
fn small_disk() -> u64 {
    disk_with_room(400)
}

/// The machine `small` is a cluster of one node.
fn small_machine() -> Option<World> {
    let mut world = machines(&["plain"])?;
    world.set_variable("PONTOON_EVICTION_PRESSURE_TRANSITION_PERIOD", "1");
    let disk = small_disk().to_string();
    world.create("small", &["--cpus", "1", "--memory", "640", "--disk", &disk]).expect_ok();
    world.run_inside("small", &["pontoon", "init"]).expect_ok();
    world.wait_for_nodes("small", 1);
    Some(world)
}

fn more_cpus_than_the_host_has_are_refused(world: &mut World) {
    let error = world.create("giant", &["--cpus", "4096"]).expect_error();
    assert!(error.contains("--cpus 4096 is too large: this computer has"), "{error}");
}

fn the_node_has_the_requested_capacity(world: &World) {
    let node = world.api_get("small", "/api/v1/nodes/small").unwrap();
    let capacity = &node["status"]["capacity"];
    assert_eq!(capacity["cpu"], "1");
    assert_eq!(capacity["memory"], "640Mi");
    let disk = capacity["ephemeral-storage"].as_str().unwrap();
    let disk_mb = match disk.strip_suffix("Mi") {
        Some(mebibytes) => mebibytes.parse::<u64>().unwrap(),
        None => disk.trim_end_matches("Ki").parse::<u64>().unwrap() >> 10,
    };
    assert!((small_disk() * 5 / 6..=small_disk()).contains(&disk_mb), "{capacity}");
}

fn cpu_time_is_limited(world: &World) {
    // A period's time of one CPU, in microseconds. Only v1 of cgroups has a file with only the
    // quota.
    let group = world.cgroup_parent("small");
    let read = |file: String| fs::read_to_string(format!("/sys/fs/cgroup/{file}"));
    let quota = read(format!("{group}/cpu.max"));
    let quota = quota.or_else(|_| read(format!("cpu/{group}/cpu.cfs_quota_us"))).unwrap();
    assert_eq!(quota.split_whitespace().next(), Some("100000"));
    let machine = world.pontoon_on_host(&["machine", "inspect", "small"]).expect_ok().out;
    let machine: Value = serde_json::from_str(&machine).unwrap();
    assert_eq!((&machine["cpus"], &machine["state"]), (&json!(1), &json!("running")));
}

/// Runs a script in the machine `small`, in its data directory.
fn inside(world: &World, script: &str) -> CommandOutput {
    let script = format!("cd {} && {script}", world.data_dir("small").display());
    world.run_inside("small", &["sh", "-c", &script])
}

fn memory_is_limited(world: &World) {
    // `tail` keeps all that it reads until the first end of a line.
    let allocate = |size| inside(world, &format!("head -c {size} /dev/zero | tail > /dev/null"));
    allocate("50M").expect_ok();
    let too_much = allocate("900M");
    let ended_by_sigkill = Some(137);
    assert_eq!(too_much.code, ended_by_sigkill, "it has 640 MB of memory: {too_much:?}");
    assert!(world.is_up("small"));
}

fn the_disk_is_limited(world: &World) {
    inside(world, "fallocate -l 10M large").expect_ok();
    let error = inside(world, &format!("fallocate -l {}M large", small_disk())).expect_error();
    assert!(error.contains("No space left"), "{error}");
    // It keeps what it could allocate.
    inside(world, "rm large").expect_ok();
}

fn disk_pressure_is_reported(world: &World) {
    inside(world, "fallocate -l $(($(df --output=avail . | tail -1) - 30000))K large").expect_ok();
    let nodes = || world.pontoon("small", &["node", "ls"]).out;
    wait_until("the list of nodes shows the pressure", || {
        nodes().contains("Ready,DiskPressure").then_some(())
    });
    let status = world.pontoon("small", &["status"]).out;
    assert!(status.contains("DiskPressure: the disk of"), "{status}");
    wait_until("the node has an event", || {
        let events = world.api_get("small", "/api/v1/events")?;
        events.to_string().contains("NodeHasDiskPressure").then_some(())
    });
    inside(world, "rm large").expect_ok();
    wait_until("the pressure ends", || (!nodes().contains("Pressure")).then_some(()));
}

fn the_disk_survives_power_loss(world: &World) {
    inside(world, "echo kept > file").expect_ok();
    assert!(!world.data_dir("small").join("file").exists(), "the disk is the machine's own");
    for _ in 0..2 {
        world.kill("small");
        world.start("small");
        assert_eq!(inside(world, "cat file").expect_ok().out, "kept\n");
    }
}

fn scp_copies_from_the_disk(world: &World) {
    require("scp");
    inside(world, "echo copied > original").expect_ok();
    let original = format!("small:{}/original", world.data_dir("small").display());
    let copy = world.machine_dir("small").join("copy").display().to_string();
    world.pontoon_on_host(&["machine", "scp", "-q", &original, &copy]).expect_ok();
    assert_eq!(fs::read_to_string(copy).unwrap(), "copied\n");
}

/// Runs a script on the host with the variables for the clients of the machine `small`, and returns
/// its output. `eval $UNSET` removes them.
fn run_with_variables(world: &World, script: &str) -> String {
    let lines = |option: &str| {
        let command_line = ["machine", "env", option, "--shell", "bash"];
        world.pontoon_on_host(&command_line).expect_ok().out
    };
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("eval $SET; {script}"));
    shell.env("SET", lines("small")).env("UNSET", lines("--unset"));
    // kubectl has its cache there.
    shell.env("HOME", world.machine_dir("small"));
    Background::spawn(&mut shell).finish().expect_ok().out
}

fn variables_are_set_and_unset(world: &World) {
    // Inside, `docker` uses the same API.
    let inside = world.run_inside("small", &["printenv", "DOCKER_HOST"]).expect_ok().out;
    assert_eq!(run_with_variables(world, "echo $DOCKER_HOST"), inside);
    assert_eq!(run_with_variables(world, "eval $UNSET; echo $DOCKER_HOST$KUBECONFIG"), "\n");
}

fn variables_lead_to_the_docker_api(world: &World) {
    require("curl");
    let curl = "curl -s --unix-socket ${DOCKER_HOST#unix://} http://docker/info";
    let info: Value = serde_json::from_str(&run_with_variables(world, curl)).unwrap();
    assert_eq!(info["NCPU"], 1);
    assert_eq!(info["MemTotal"], 640 << 20);
}

fn variables_lead_to_the_kubernetes_api(world: &World) {
    require("kubectl");
    assert_eq!(run_with_variables(world, "kubectl get nodes --output name"), "node/small\n");
}
