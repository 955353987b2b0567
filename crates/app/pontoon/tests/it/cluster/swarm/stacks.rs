//! Stack files as people publish them. They run with the image of this test, which has the names of
//! theirs.

use std::fs;
use std::path::Path;

use super::requests::get;
use super::{RunningTask, Swarm};
use crate::world::{run_with_input, wait_until};

/// The files in `crates/jobs/compose/testdata/stacks`, which have 12 services. The first two have a
/// service `db` each.
const STACKS: [&str; 4] = ["voting", "wordpress", "traefik", "portainer"];
const SERVICES: usize = 12;

/// Deploys all of them, and removes them again.
pub(super) fn published_stacks_run(swarm: &Swarm) {
    for stack in STACKS {
        deploy(swarm, stack);
    }
    let is_complete = |line: &str| {
        let replicas = line.split_whitespace().nth(1).and_then(|text| text.split_once('/'));
        replicas.is_some_and(|(running, desired)| running == desired && desired != "0")
    };
    swarm.wait_for_output("service ls --format '{{.Name}} {{.Replicas}}'", |out| {
        let is_of_stack = |line: &&str| STACKS.iter().any(|stack| line.starts_with(stack));
        let services: Vec<&str> = out.lines().filter(is_of_stack).collect();
        services.len() == SERVICES && services.into_iter().all(is_complete)
    });
    for (client, stack, other) in
        [("voting_worker", "voting", "wordpress"), ("wordpress_wordpress", "wordpress", "voting")]
    {
        assert_own_database(swarm, &task(swarm, client), stack, other);
    }
    let tasks = swarm.docker("stack ps --format '{{.Name}}' voting");
    assert!(tasks.contains("voting_db.1\n"), "{tasks}");
    let portainer = task(swarm, "portainer_portainer");
    wait_until("Portainer finds its agent on each node", || {
        (swarm.resolve(&portainer, "tasks.agent").len() == 3).then_some(())
    });
    // A port of all nodes, and one of the nodes with a task.
    for (node, port) in [("c", 5000), ("b", 80)] {
        let address = swarm.world.address(node);
        wait_until(&format!("a task answers at {address}:{port}"), || get(address, port).ok());
    }
    swarm.docker(&format!("stack rm {}", STACKS.join(" ")));
    assert_eq!(swarm.docker("stack ls --format '{{.Name}}'"), "");
}

/// Waits until the networks are gone, too, without another command.
pub(super) fn removed_stacks_leave_no_networks(swarm: &Swarm) {
    let networks = "network ls --filter type=custom --format '{{.Name}}'";
    swarm.wait_for_output(networks, |out| out == "demo-network\n");
}

fn deploy(swarm: &Swarm, stack: &str) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../jobs/compose/testdata/stacks");
    let file = fs::read_to_string(files.join(format!("{stack}.yaml"))).unwrap();
    // Paths that all servers with Docker have. Here, all machines have the files of the first.
    let volumes = swarm.world.machine_dir("a").join("volumes");
    fs::create_dir_all(&volumes).unwrap();
    let file = file.replace("/var/run/docker.sock:/", &format!("{}:/", swarm.socket("a")));
    let file = file.replace("/var/lib/docker/volumes:/", &format!("{}:/", volumes.display()));
    // Traefik has port 80.
    let file = file.replace("- 80:80", "- 88:80");
    // Docker 20.10 requires a version.
    let version = if file.starts_with("version:") { "" } else { "version: '3.8'\n" };
    let mut command = swarm.command("a", &["stack", "deploy", "--compose-file", "-", stack]);
    command.env("ACME_EMAIL", "a@example.com");
    run_with_input(command, &format!("{version}{file}")).expect_ok();
}

/// A task of a service that runs.
fn task(swarm: &Swarm, service: &str) -> RunningTask {
    swarm.tasks(service).remove(0)
}

/// The name `db` leads to that of the client's own stack, and that of the other stack is unknown.
fn assert_own_database(swarm: &Swarm, client: &RunningTask, stack: &str, other: &str) {
    let database = task(swarm, &format!("{stack}_db"));
    let host = swarm.exec(&database, "hostname").expect_ok().out;
    wait_until(&format!("{client:?} reaches the database of its stack"), || {
        let address = swarm.resolve(client, "db").pop_first()?;
        let answer = swarm.exec(client, &format!("fetch {address}")).out;
        answer.contains(host.trim_end()).then_some(())
    });
    assert!(!swarm.resolve(client, &format!("{stack}_db")).is_empty(), "{client:?}");
    // The name server has responded, and without an address.
    let lookup = swarm.exec(client, &format!("nslookup {other}_db"));
    let is_unknown = lookup.out.contains(&format!("server can't find {other}_db"));
    assert!(is_unknown && !lookup.out.contains("Address: "), "{client:?}: {lookup:?}");
}
