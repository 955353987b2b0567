//! The leak check: repeating an operation must not raise any count of what the nodes hold, and a
//! restart of the daemons must not change the kernel's state.

// The leak check (`crates/app/pontoon/tests/it/cluster/leaks.rs`) repeats deploys, jobs, previews,
// `exec`, backups and `docker run` on two nodes. After each round, it counts nftables objects,
// routes, links, mounts, cgroups, processes, file descriptors, files, tasks, store keys and map
// entries. It fails if a count keeps growing, or if restarting the daemons changes kernel state.
// Run it with `cargo xtask test -p pontoon --test it leaks`.
//
// If you add an operation that creates something on a node, add it to this test. If you add a map
// with per-pod or per-request entries, wrap it in `Counted` (`crates/common/metrics/src/maps.rs`)
// so the test can see it. The counts come from `/pontoon/v1/debug/counts` on the daemon's socket,
// which isn't a stable API.

mod inventory;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use self::inventory::Inventory;
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{World, is_ready, machines, text, wait_until};

scenario!(manager_and_worker: set_up => [
    deployments,
    previews,
    docker_run,
    jobs,
    exec,
    backups,
    a_restart_changes_nothing_in_the_kernel (after jobs),
]);

const NODES: [&str; 2] = ["a", "b"];
/// A cache or a connection pool can raise a count, but not nearly every time. And one level count
/// can be chance, as when an idle connection closes.
const REPETITIONS_MAX: usize = 8;
const LEVEL_REPETITIONS: usize = 2;
/// The nodes have cleaned up if the kernel's state stays the same for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// What is kept on purpose, and is removed by age or size.
const HISTORY: [&str; 4] = [
    "store keys in pontoon/history",
    "store keys in pontoon/operations",
    "store keys in registry/core/events",
    "files in data/log-archive",
];

/// This stack runs during all checks, with a task on each node and one with a volume.
const RESIDENT: &str = "
x-server: &server {image: 'box:1', command: busybox httpd -f -p 8000, stop_grace_period: 0s}
services:
  web: {<<: *server, deploy: {mode: global}}
  db: {<<: *server, volumes: ['data:/data']}
volumes: {data: {}}";
const RESIDENT_PODS: usize = 3;

fn set_up() -> Option<World> {
    for program in ["busybox", "docker", "ip", "kubectl", "nft", "nsenter"] {
        require(program);
    }
    let world = machines(&NODES)?;
    world.form_cluster(&["a"]);
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);

    // Otherwise a node keeps the files of ended tasks for an hour.
    world.docker("a", &["swarm", "update", "--task-history-limit", "1"]).expect_ok();
    pontoon(&world, &format!("image import {} box:1", box_archive(&world)));
    deploy(&world, "resident", RESIDENT, "");

    let inventory = settled(&world, Inventory::of_everything);
    for kind in ["nftables elements", "routes", "mounts", "cgroups", "descriptors", "processes"] {
        assert_ne!(inventory.count(kind), 0, "the check sees no {kind}");
    }
    assert_eq!(inventory.count("store keys in registry/core/pods"), RESIDENT_PODS);
    Some(world)
}

/// Includes a rolling update, a published port, a site, a secret and a copied directory.
fn deployments(world: &World) {
    assert_no_leak(world, |number| {
        let name = format!("shop{number}");
        for version in [1, 2] {
            let file = format!(
                "
services:
  web:
    image: box:1
    command: busybox httpd -f -p 8000
    stop_grace_period: 0s
    environment: [VERSION={version}]
    ports: ['810{number}:8000']
    x-ports: ['{name}.example:8000/https']
    secrets: [key]
    volumes: ['./site:/site:ro']
    deploy: {{update_config: {{monitor: 1s}}}}
secrets: {{key: {{file: site/index.html}}}}"
            );
            deploy(world, &name, &file, "");
        }
        pontoon(world, &format!("stack rm {name}"));
    });
}

fn jobs(world: &World) {
    assert_no_leak(world, |number| run_jobs(world, number));
}

/// Runs a job of Kubernetes, and a stack's job on each node.
fn run_jobs(world: &World, number: usize) {
    let file = "
services: {report: {image: 'box:1', command: echo, deploy: {mode: global-job}}}
networks: {default: {name: resident_default, external: true}}";
    let name = format!("report{number}");
    let kubectl = |line: String| world.kubectl("a", &split_words(&line)).expect_ok();
    kubectl(format!("create job {name} --image box:1 -- echo"));
    deploy(world, &name, file, "");
    wait_until("the jobs have ended", || {
        let pods = world.api_get("a", "/api/v1/pods")?;
        let pods = pods["items"].as_array()?.iter();
        let ended = pods.filter(|pod| pod["status"]["phase"] == "Succeeded").count();
        (ended == NODES.len() + 1).then_some(())
    });

    kubectl(format!("delete job {name}"));
    pontoon(world, &format!("stack rm {name}"));
}

fn previews(world: &World) {
    assert_no_leak(world, |number| {
        pontoon(world, "preview enable --stack resident --domain preview.example --copy-volumes");
        deploy(world, "resident", RESIDENT, &format!("--preview branch{number}"));
        pontoon(world, "preview disable --stack resident");
    });
}

fn exec(world: &World) {
    assert_no_leak(world, |_| {
        for pod in resident_pods(world) {
            let cat = world.pontoon_with_input("a", &["exec", "-i", &pod, "--", "cat"], "input");
            assert_eq!(cat.expect_ok().out, "input");
            world.kubectl("a", &["exec", &pod, "--", "/missing"]).expect_error();

            let args = ["exec", "-i", &pod, "--", "sh", "-c", "echo started; cat"];
            let mut kubectl = world.kubectl_command("a", &args);
            let mut client = kubectl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let first_line = BufReader::new(client.stdout.take().unwrap()).lines().next();
            client.kill().unwrap();
            client.wait().unwrap();
            assert_eq!(first_line.unwrap().unwrap(), "started");
        }
        pontoon(world, "exec --new resident_web -- echo");
    });
}

fn backups(world: &World) {
    let target = world.machine_dir("a").join("backups");
    let keep = "--keep-last 1 --keep-hourly 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
    pontoon(world, &format!("backup setup {} --verify-every 0 {keep}", target.display()));
    assert_no_leak(world, |_| {
        pontoon(world, "backup now");
        pontoon(world, "backup prune");
        pontoon(world, "volume export resident_data");
    });
}

fn docker_run(world: &World) {
    assert_no_leak(world, |number| {
        let docker = |line: &str| world.docker("b", &split_words(line));
        let name = format!("own{number}");
        docker(&format!("network create {name}")).expect_ok();
        let options = format!("--name {name} --network {name} -p 820{number}:80 -v /data");
        docker(&format!("run -d {options} box:1 sleep 600")).expect_ok();
        docker(&format!("exec {name} echo")).expect_ok();
        docker("run --rm box:1 echo").expect_ok();
        docker("run --rm box:1 /missing").expect_error();

        docker(&format!("rm -f -v {name}")).expect_ok();
        docker(&format!("network rm {name}")).expect_ok();
    });
}

/// A new daemon writes only what its pods need, so this also finds what has leaked only once.
fn a_restart_changes_nothing_in_the_kernel(world: &World) {
    // A node keeps an unused network for half a minute.
    wait_until("each node has only the resident stack's network", || {
        (settled(world, Inventory::of_kernel).count("networks") == NODES.len()).then_some(())
    });
    let (pods, before) = (resident_pods(world), settled(world, Inventory::of_kernel));
    for node in NODES {
        world.kill_daemon(node);
    }
    for pod in &pods {
        wait_until(&format!("{pod} is adopted"), || {
            world.pontoon("a", &["exec", pod, "--", "echo"]).ok.then_some(())
        });
    }
    // A daemon writes its rules before it starts a pod.
    run_jobs(world, 0);

    let mut printed = BTreeSet::new();
    wait_until("the kernel has the state from before the restart", || {
        let after = settled(world, Inventory::of_kernel);
        for (change, one, other) in [("removed", &before, &after), ("added", &after, &before)] {
            for item in one.0.keys().flat_map(|kind| one.missing_in(other, kind)) {
                if printed.insert(item.clone()) {
                    eprintln!("{change} by the restart: {item}");
                }
            }
        }
        (after == before).then_some(())
    });
}

/// Repeats an operation until each count has stayed level twice. The operation gets a number for the
/// names of its objects, since a map by name would hide a leak under the same name.
fn assert_no_leak(world: &World, operation: impl Fn(usize)) {
    let run = |number| {
        operation(number);
        settled(world, Inventory::of_everything)
    };
    let mut before = run(0);
    let kinds = before.0.keys().filter(|kind| !HISTORY.contains(&kind.as_str()));
    let mut times_level = BTreeMap::from_iter(kinds.map(|kind| (kind.clone(), 0)));

    let mut report = Vec::new();
    for number in 1..=REPETITIONS_MAX {
        let after = run(number);
        times_level.retain(|kind, times| {
            *times += usize::from(after.count(kind) <= before.count(kind));
            *times < LEVEL_REPETITIONS
        });
        if times_level.is_empty() {
            return;
        }
        report = Vec::from_iter(times_level.keys().map(|kind| {
            let (from, to) = (before.count(kind), after.count(kind));
            format!("{kind}: from {from} to {to}: {:#?}", after.missing_in(&before, kind))
        }));
        before = after;
    }
    panic!("these counts keep rising:\n{}", report.join("\n"));
}

/// Takes an inventory once the nodes have removed what the last operation has ended.
fn settled(world: &World, take: fn(&World, &[&str]) -> Option<Inventory>) -> Inventory {
    resident_pods(world);
    let (mut earlier, mut since) = (Inventory::of_kernel(world, &NODES), Instant::now());
    wait_until("the kernel's state is quiet", || {
        if since.elapsed() < QUIET_PERIOD {
            return None;
        }
        let now = Inventory::of_kernel(world, &NODES);
        let is_quiet = now == earlier;
        (earlier, since) = (now, Instant::now());
        is_quiet.then(|| take(world, &NODES)).flatten()
    })
}

/// Waits until no other pods are left, and returns the names.
fn resident_pods(world: &World) -> Vec<String> {
    wait_until("only the resident pods are left", || {
        let list = world.api_get("a", "/api/v1/pods")?;
        let pods = list["items"].as_array()?;
        let names = pods.iter().map(|pod| text(&pod["metadata"]["name"])).collect();
        (pods.len() == RESIDENT_PODS && pods.iter().all(is_ready)).then_some(names)
    })
}

#[track_caller]
fn pontoon(world: &World, line: &str) {
    world.pontoon("a", &split_words(line)).expect_ok();
}

#[track_caller]
fn deploy(world: &World, name: &str, file: &str, options: &str) {
    let directory = world.machine_dir("a").join("projects").join(name);
    fs::create_dir_all(directory.join("site")).unwrap();
    fs::write(directory.join("site/index.html"), name).unwrap();
    fs::write(directory.join("compose.yaml"), file).unwrap();
    pontoon(world, format!("deploy {} {options}", directory.display()).trim_end());
}
