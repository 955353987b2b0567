//! Docker's named volumes as claims: they are listed, backed up, restored and moved, and deleting
//! their claims deletes no data.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use super::kubectl::{box_archive, split_words};
use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, machines, text, wait_until};

scenario!(two_nodes: set_up => [
    a_volume_of_compose_is_saved_and_restored,
    a_name_on_two_nodes_needs_a_choice,
    a_service_follows_its_volume,
    a_class_is_a_driver,
    only_a_manager_removes_a_needed_volume,
    a_snapshot_is_taken_restored_and_deleted_by_a_short_name,
    a_service_waits_for_lost_data,
]);

/// The manager a and the worker b.
fn set_up() -> Option<World> {
    for program in ["busybox", "docker", "kubectl"] {
        require(program);
    }
    let compose = require("docker-compose");
    let world = machines(&["a", "b"])?;
    world.form_cluster(&["a"]);
    world.join("b", "a", "worker").expect_ok();
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    world.wait_for_nodes("a", 2);

    let plugins = world.machine_dir("b").join("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(compose, plugins.join("docker-compose")).unwrap();
    Some(world)
}

fn docker(world: &World, at: &str, line: &str) -> CommandOutput {
    world.docker(at, &split_words(line))
}

fn pontoon(world: &World, line: &str) -> CommandOutput {
    world.pontoon("a", &split_words(line))
}

/// Writes a Compose file, and returns its path.
fn compose_file(world: &World, content: &Value) -> String {
    let path = world.machine_dir("a").join("compose.yaml");
    fs::write(&path, content.to_string()).unwrap();
    path.to_str().unwrap().to_owned()
}

/// A service that appends a line to a file in its volume at each start.
fn appender(volume: &str) -> Value {
    json!({
        "image": "box:1", "volumes": [format!("{volume}:/data")], "stop_grace_period": "0s",
        "command": ["sh", "-c", "echo start >> /data/log; sleep 600"],
    })
}

/// The entries of `pontoon volume ls` with this name.
fn listed(world: &World, name: &str) -> Vec<Value> {
    let all = world.json("a", &["volume", "ls"]);
    all["volumes"].as_array().unwrap().iter().filter(|it| it["name"] == name).cloned().collect()
}

/// Waits until a volume's entry has this value.
fn wait_for_entry(world: &World, name: &str, field: &str, value: &Value) -> Value {
    wait_until(&format!("{name} has {field} {value}"), || {
        listed(world, name).into_iter().find(|volume| volume[field] == *value)
    })
}

/// Waits until the file of [`appender`] on a node has this content.
fn wait_for_log(world: &World, node: &str, volume: &str, expected: &str) {
    let log = world.data_dir(node).join(format!("docker-volumes/{volume}/_data/log"));
    wait_until(&format!("{volume} on {node} has {expected:?}"), || {
        fs::read_to_string(&log).ok().filter(|content| content == expected)
    });
}

fn archive(world: &World, volume: &str) -> String {
    let path = world.machine_dir("a").join(format!("{volume}.tar")).display().to_string();
    pontoon(world, &format!("volume export {volume} --file {path}")).expect_ok();
    path
}

fn a_volume_of_compose_is_saved_and_restored(world: &World) {
    let volumes = json!({"Db": {"driver_opts": {"pontoon.io/copies": "every=1h"}}});
    let file =
        compose_file(world, &json!({"services": {"db": appender("Db")}, "volumes": volumes}));
    let compose = |line: &str| docker(world, "b", &format!("compose -p chat -f {file} {line}"));
    compose("up --detach").expect_ok();
    wait_for_log(world, "b", "chat_Db", "start\n");
    let volume = wait_for_entry(world, "chat_Db", "users", &json!(["chat-db-1"]));
    assert_eq!([&volume["node"], &volume["schedule"]], ["b", "every=1h"]);
    wait_until("it is measured", || {
        listed(world, "chat_Db")[0]["usedBytes"].as_u64().filter(|it| *it > 1)
    });

    let saved = archive(world, "chat_Db");
    compose("exec -T db sh -c 'echo mistake >> /data/log'").expect_ok();
    let restored = pontoon(world, &format!("volume restore chat_Db {saved}")).expect_ok().out;
    wait_for_log(world, "b", "chat_Db", "start\nstart\n");
    let (_, undo) = restored.split_once("to undo this, run: pontoon ").expect(&restored);
    pontoon(world, undo.trim()).expect_ok();
    wait_for_log(world, "b", "chat_Db", "start\nmistake\nstart\n");

    let error = pontoon(world, "volume move chat_Db a").expect_error();
    assert!(error.contains("in use by the container chat-db-1"), "{error}");

    // The claim returns, with its options.
    let claim = text(&volume["claim"]);
    for (kind, name) in [("pvc", &claim), ("pv", &text(&volume["volume"]))] {
        // kubectl's own wait can take the successor for the object that it has deleted.
        let get = ["get", kind, name, "--ignore-not-found", "-o", "jsonpath={.metadata.uid}"];
        let uid = || world.kubectl("a", &get).expect_ok().out;
        let deleted = uid();
        world.kubectl("a", &["delete", kind, name, "--wait=false"]).expect_ok();
        wait_until("the object is gone", || (uid() != deleted).then_some(()));
        wait_until("the claim is bound again", || {
            let phase = ["get", "pvc", &claim, "-o", "jsonpath={.status.phase}"];
            (world.kubectl("a", &phase).out == "Bound").then_some(())
        });
        assert_eq!(listed(world, "chat_Db")[0]["schedule"], "every=1h");
    }
    docker(world, "b", "volume create --label pontoon.io/copies=every=2h chat_Db").expect_ok();
    wait_for_entry(world, "chat_Db", "schedule", &json!("every=2h"));
    wait_for_log(world, "b", "chat_Db", "start\nmistake\nstart\n");

    compose("down --volumes").expect_ok();
    wait_until("the claim and its volume are gone", || {
        let left = world.kubectl("a", &["get", "pvc,pv", "-o", "name"]).expect_ok().out;
        (!left.contains(&claim) && !left.contains(&text(&volume["volume"]))).then_some(())
    });

    // The deletion is undone after a new volume has got the name.
    compose("up --detach").expect_ok();
    wait_for_log(world, "b", "chat_Db", "start\n");
    wait_for_entry(world, "chat_Db", "users", &json!(["chat-db-1"]));
    assert!(pontoon(world, "volume undelete chat_Db").expect_error().contains("--replace"));
    let undeleted = pontoon(world, "volume undelete chat_Db --replace").expect_ok().out;
    assert!(undeleted.contains("run: pontoon volume restore chat_Db --snapshot 2"), "{undeleted}");
    wait_for_log(world, "b", "chat_Db", "start\nmistake\nstart\nstart\n");

    compose("down --volumes").expect_ok();
    pontoon(world, "volume erase chat_Db --dry-run").expect_ok();
    assert!(pontoon(world, "volume erase chat_Db").expect_error().contains("--yes"));
    pontoon(world, "volume erase chat_Db --yes").expect_ok();
    assert!(pontoon(world, "volume undelete chat_Db").expect_error().contains("not found"));
}

fn a_name_on_two_nodes_needs_a_choice(world: &World) {
    let quota = "create quota none --hard persistentvolumeclaims=0,requests.storage=0";
    world.kubectl("a", &split_words(quota)).expect_ok();
    for node in ["a", "b"] {
        let run = format!("run --rm -v twin:/data box:1 sh -c 'echo from-{node} > /data/log'");
        docker(world, node, &run).expect_ok();
    }
    wait_until("both have a claim", || (listed(world, "twin").len() == 2).then_some(()));
    world.kubectl("a", &["delete", "quota", "none"]).expect_ok();

    let error = pontoon(world, "volume export twin").expect_error();
    assert!(error.contains("choose one of twin@a, twin@b"), "{error}");
    assert!(pontoon(world, "volume ls").expect_ok().out.contains("twin@b"));
    assert!(pontoon(world, "volume export twin@b").expect_ok().out.contains("from-b"));
    let error = pontoon(world, "volume move twin@a b").expect_error();
    assert!(error.contains("b already has a volume with this name"), "{error}");
}

fn a_service_follows_its_volume(world: &World) {
    // The volume is there before its service, as after `docker compose up`.
    docker(world, "b", "run --rm -v shop_db:/data box:1 sh -c 'echo old > /data/log'").expect_ok();
    wait_until("it is known to have data", || {
        listed(world, "shop_db").first()?["usedBytes"].as_u64().filter(|bytes| *bytes > 0)
    });
    let deploy = |labels: Value| {
        let volumes = json!({"db": {"labels": labels}});
        let file = json!({"services": {"db": appender("db")}, "volumes": volumes});
        let file = compose_file(world, &file);
        docker(world, "a", &format!("stack deploy --detach --resolve-image=never -c {file} shop"))
    };
    let error = deploy(json!({"pontoon.io/copies": "every=1"})).expect_error();
    assert!(error.contains("every=1 is not a duration"), "{error}");
    deploy(json!({"pontoon.io/copies": "every=9h"})).expect_ok();
    wait_for_log(world, "b", "shop_db", "old\nstart\n");
    wait_for_entry(world, "shop_db", "schedule", &json!("every=9h"));

    let update = "service update --detach --mount-add src=other,dst=/data shop_db";
    let error = docker(world, "a", update).expect_error();
    assert!(error.contains("pontoon.leave-volumes=shop_db"), "{error}");

    docker(world, "a", "node update --availability drain b").expect_ok();
    wait_until("the task waits for its volume", || {
        let tasks = docker(world, "a", "service ps --no-trunc shop_db").expect_ok().out;
        tasks.contains("pontoon volume move shop_db@b NODE").then_some(())
    });
    pontoon(world, "volume move shop_db@b a").expect_ok();
    pontoon(world, "node activate b").expect_ok();
    wait_for_log(world, "a", "shop_db", "old\nstart\nstart\n");
    docker(world, "b", "volume inspect shop_db").expect_error();

    deploy(json!({})).expect_ok();
    wait_for_entry(world, "shop_db", "schedule", &Value::Null);
    wait_for_log(world, "a", "shop_db", "old\nstart\nstart\nstart\n");
    pontoon(world, "service rm --project shop").expect_ok();
}

fn a_class_is_a_driver(world: &World) {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast"},
        "provisioner": "pontoon.io/local", "allowVolumeExpansion": true,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    world.kubectl("a", &["apply", "-f", &compose_file(world, &class)]).expect_ok();
    let deploy = |driver: &str, size: &str| {
        let volumes = json!({"db": {"driver": driver, "driver_opts": {"size": size}}});
        let file =
            json!({"version": "3.8", "services": {"db": appender("db")}, "volumes": volumes});
        let file = compose_file(world, &file);
        docker(world, "a", &format!("stack deploy --resolve-image never -c {file} bank"))
    };

    let error = deploy("slow", "5Mi").expect_error();
    assert!(
        error.contains("volume driver \"slow\" not found") && error.contains("fast"),
        "{error}"
    );
    deploy("fast", "5Mi").expect_ok();
    wait_for_entry(world, "bank_db", "capacity", &json!("5Mi"));
    wait_until("the task has written to the claim", || {
        pontoon(world, "volume export bank_db").out.contains("start\n").then_some(())
    });
    deploy("fast", "6Mi").expect_ok();
    wait_for_entry(world, "bank_db", "capacity", &json!("6Mi"));

    let shrunk = deploy("fast", "5Mi").expect_ok();
    assert!(shrunk.err.contains("keeps the size 6Mi"), "{shrunk:?}");
    let doubled = "service update -d --no-resolve-image --image postgres:17 --replicas 2 bank_db";
    let refusal = docker(world, "a", doubled).expect_error();
    assert!(refusal.contains("several replicas of bank_db would write"), "{refusal}");
    docker(world, "a", "stack rm bank").expect_ok();

    // A deleted claim returns with its data, and with the annotation that has Docker's name.
    let claim = text(&listed(world, "bank_db")[0]["claim"]);
    world.kubectl("a", &["delete", "pvc", &claim]).expect_ok();
    wait_until("the volume is listed as deleted", || {
        pontoon(world, "volume ls --deleted -o json").out.contains("bank_db").then_some(())
    });
    pontoon(world, "volume undelete bank_db").expect_ok();
    assert!(pontoon(world, "volume export bank_db").expect_ok().out.contains("start\n"));
}

fn only_a_manager_removes_a_needed_volume(world: &World) {
    let mut service = appender("db");
    service["deploy"] = json!({
        "placement": {"constraints": ["node.hostname == b"]}, "update_config": {"monitor": "1ms"},
    });
    let directory = world.machine_dir("a").join("diary");
    fs::create_dir_all(&directory).unwrap();
    let file = json!({"services": {"db": service}, "volumes": {"db": {}}});
    fs::write(directory.join("compose.yaml"), file.to_string()).unwrap();
    pontoon(world, &format!("deploy {}", directory.display())).expect_ok();
    pontoon(world, "stack stop diary").expect_ok();
    wait_for_entry(world, "diary_db", "users", &json!(["stack diary"]));

    // A client can't claim that a manager has checked its request.
    let socket = UnixStream::connect(world.run_dir("b").join("docker.sock")).unwrap();
    let path = "/volumes/diary_db?checkedByManager=true";
    let (status, body) = send_request(socket, "docker", "DELETE", path, "").unwrap();
    assert!(status == 409 && body.contains("belongs to the stack diary"), "{status} {body}");

    pontoon(world, "volume rm --force diary_db").expect_ok();
    docker(world, "b", "volume inspect diary_db").expect_error();
    pontoon(world, "stack rm diary").expect_ok();
}

fn a_snapshot_is_taken_restored_and_deleted_by_a_short_name(world: &World) {
    let mut service = appender("data");
    service["deploy"] = json!({
        "placement": {"constraints": ["node.hostname == b"]}, "update_config": {"monitor": "1ms"},
    });
    let directory = world.machine_dir("a").join("atlas");
    fs::create_dir_all(&directory).unwrap();
    let file = json!({"services": {"db": service}, "volumes": {"data": {}}});
    fs::write(directory.join("compose.yaml"), file.to_string()).unwrap();
    pontoon(world, &format!("deploy {}", directory.display())).expect_ok();
    wait_for_log(world, "b", "atlas_data", "start\n");
    wait_for_entry(world, "atlas_data", "stack", &json!("atlas"));
    let volume = |line: &str| pontoon(world, &format!("volume {line} --stack atlas"));
    assert!(volume("ls").expect_ok().out.contains("\ndata "));

    let taken = world.json("a", &["volume", "snapshot", "data", "--stack", "atlas"]);
    assert_eq!([&taken["purpose"], &taken["node"]], ["manual", "b"]);
    let name = text(&taken["name"]);

    // A schedule neither counts nor expires it.
    volume("set data --snapshots 1h,keep=1").expect_ok();
    let snapshots = || listed(world, "atlas_data")[0]["copies"].as_array().unwrap().clone();
    wait_until("the schedule has taken a snapshot", || {
        world.run_leader_job("copy-schedules");
        snapshots().into_iter().find(|snapshot| snapshot["purpose"] == "schedule")
    });
    volume("set data --snapshots off").expect_ok();
    world.run_leader_job("copy-schedules");
    let manual = snapshots().into_iter().find(|snapshot| snapshot["name"] == name.as_str());
    assert_eq!(manual.unwrap().get("expires"), None);

    let log = world.data_dir("b").join("docker-volumes/atlas_data/_data/log");
    fs::write(&log, "spoiled\n").unwrap();
    let restore = format!("restore data --snapshot {name}");
    assert!(volume(&format!("{restore} --dry-run")).expect_ok().out.contains(&name));
    assert_eq!(fs::read_to_string(&log).unwrap(), "spoiled\n");
    volume(&restore).expect_ok();
    wait_for_log(world, "b", "atlas_data", "start\nstart\n");

    assert!(volume(&format!("rm data --snapshot {name}")).expect_error().contains("--yes"));
    volume(&format!("rm data --snapshot {name} --yes")).expect_ok();
    assert!(!volume("ls --snapshots").expect_ok().out.contains(&name));
    pontoon(world, "stack rm atlas").expect_ok();
}

fn a_service_waits_for_lost_data(world: &World) {
    let wait_for_task = |expected: &str| {
        let tasks = "service ps --no-trunc --format '{{.Node}} {{.CurrentState}} {{.Error}}' mail";
        wait_until(&format!("a task shows `{expected}`"), || {
            docker(world, "a", tasks).expect_ok().out.contains(expected).then_some(())
        });
    };
    world.kubectl("a", &["cordon", "a"]).expect_ok();
    let options = "--detach --name mail --stop-grace-period 0s --mount src=mail,dst=/data";
    let script = "sh -c 'echo start >> /data/log; sleep 600'";
    docker(world, "a", &format!("service create {options} box:1 {script}")).expect_ok();
    wait_for_log(world, "b", "mail", "start\n");
    wait_for_task("b Running");
    world.kubectl("a", &["uncordon", "a"]).expect_ok();
    let saved = archive(world, "mail");
    // A volume that was last measured as empty is not worth restoring.
    wait_until("its data is measured", || {
        listed(world, "mail")[0]["usedBytes"].as_u64().filter(|bytes| *bytes > 1)
    });

    // The disk with the volumes is replaced.
    world.kill("b");
    fs::remove_dir_all(world.data_dir("b").join("docker-volumes/mail")).unwrap();
    world.start("b");
    wait_until("the volume has a problem", || listed(world, "mail")[0].get("problem").cloned());
    let error = docker(world, "b", "run --rm -v mail:/data box:1 echo").expect_error();
    assert!(error.contains("pontoon volume restore mail"), "{error}");
    pontoon(world, &format!("volume restore mail {saved}")).expect_ok();
    wait_for_log(world, "b", "mail", "start\nstart\n");

    // The whole node is lost.
    world.kill("b");
    wait_for_task("waiting for node b, which has the volume mail");
    wait_until("the list names the dead node", || {
        let note = "mail: its data is on node b, which is not responding";
        pontoon(world, "volume ls").err.contains(note).then_some(())
    });
    pontoon(world, &format!("volume restore mail {saved} --node-is-off")).expect_ok();
    wait_for_log(world, "a", "mail", "start\nstart\n");
    world.start("b");
    wait_until("b has given the volume up", || {
        let volumes = docker(world, "b", "volume ls --quiet");
        (volumes.ok && !volumes.out.contains("mail")).then_some(())
    });
    assert_eq!(listed(world, "mail").len(), 1);
}
