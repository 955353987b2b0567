//! A webhook hears of the faults of the cluster itself, each with its cause and then its end. Some
//! of them keep the managers from storing anything.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::receivers::{PROGRAMS, Receivers};
use crate::cluster::kubectl::split_words;
use crate::cluster::small_disk;
use crate::harness::{require, scenario};
use crate::world::{World, machines, text, wait_until};

scenario!(two_managers: set_up => [
    a_channel_can_hear_that_a_deployment_is_live,
    a_refused_recipient_silences_nobody,
    a_full_store_a_full_disk_and_failing_snapshots_are_told,
    a_lost_quorum_and_a_wrong_clock_are_told,
    disks_that_take_no_writes_are_told,
]);

/// The managers a and b. The clock of b has jumped, and a has small disks for its store and volumes.
struct Cluster {
    receivers: Receivers,
    world: World,
}

fn set_up() -> Option<Cluster> {
    for program in PROGRAMS {
        require(program);
    }
    let world = machines(&["a", "b"])?;
    let cluster = Cluster { receivers: Receivers::beside(&world), world };
    let world = &cluster.world;

    small_disk::mount(world, "a");
    cluster.in_data_dir("mkdir -p volumes && mount -t tmpfs -o size=10m small volumes");
    world.kill("b");
    let year_ago = Timestamp::now() - SignedDuration::from_hours(365 * 24);
    fs::write(world.data_dir("b").join("clock.json"), json!({"seen": year_ago}).to_string())
        .unwrap();
    world.start("b");

    world.form_cluster(&["a", "b"]);
    cluster
        .pontoon(&format!("notify add {} --deployments", cluster.receivers.arguments("webhook")));
    // From here on the channel is known to work.
    cluster.wait_for("firing", "b", "clock");
    Some(cluster)
}

impl Cluster {
    fn pontoon(&self, line: &str) -> String {
        self.world.pontoon("a", &split_words(line)).expect_ok().out
    }

    fn in_data_dir(&self, script: &str) {
        let script = format!("cd {} && {script}", self.world.data_dir("a").display());
        self.world.run_inside("a", &["sh", "-c", &script]).expect_ok();
    }

    fn bodies(&self, status: &str) -> Vec<Value> {
        let all = self.receivers.messages("webhook").into_iter();
        all.map(|mut message| message["body"].take())
            .filter(|body| body["status"] == status)
            .collect()
    }

    /// What the webhook has heard of an object. The cluster has the empty name.
    fn heard(&self, status: &str, name: &str, topic: &str) -> Vec<Value> {
        let bodies = self.bodies(status);
        let all = bodies.iter().flat_map(|body| body["problems"].as_array().unwrap());
        all.filter(|problem| problem["name"] == name && problem["topic"] == topic)
            .cloned()
            .collect()
    }

    /// Waits until the webhook has heard of a problem, and returns its cause.
    fn wait_for(&self, status: &str, name: &str, topic: &str) -> String {
        let problem = wait_until(&format!("the {topic} of {name:?} is {status}"), || {
            self.heard(status, name, topic).pop()
        });
        text(&problem["cause"])
    }

    #[track_caller]
    fn assert_told(&self, name: &str, topic: &str, cause: &str) {
        wait_until(&format!("the {topic} of {name:?} is firing with {cause:?}"), || {
            let heard = self.heard("firing", name, topic);
            heard.into_iter().find(|problem| text(&problem["cause"]).contains(cause))
        });

        let listed = self.world.json("a", &["problems"]).to_string();
        assert!(listed.contains(cause), "{listed}");
    }
}

fn a_channel_can_hear_that_a_deployment_is_live(cluster: &Cluster) {
    let project = cluster.world.machine_dir("a").join("shop");
    fs::create_dir_all(&project).unwrap();
    fs::write(project.join("compose.yaml"), "services: {web: {image: pontoon.local/hello}}")
        .unwrap();
    cluster.pontoon(&format!("deploy {}", project.display()));

    let body = wait_until("the webhook hears of it", || cluster.bodies("deployed").pop());
    assert_eq!(body["title"], "stack shop: deployment 1 is live");
    assert!(text(&body["text"]).starts_with("Deployment 1 of stack shop, by "), "{body}");
}

fn a_refused_recipient_silences_nobody(cluster: &Cluster) {
    let channel = cluster.receivers.arguments("email").replace("--to ", "--to gone@shop.test,");
    cluster.pontoon(&format!("notify add {channel} --no-test"));

    cluster.assert_told("pontoon-notify-email", "recipients", "rejected gone@shop.test");
    wait_until("the other recipient hears of the clock, and of the refusal", || {
        let subjects = cluster.receivers.subjects("email");
        ["node b", "channel email"]
            .iter()
            .all(|subject| subjects.contains(&subject.to_string()))
            .then_some(())
    });
    cluster.pontoon("notify rm email --dry-run");
    cluster.pontoon("notify rm email");
}

fn a_full_store_a_full_disk_and_failing_snapshots_are_told(cluster: &Cluster) {
    cluster.in_data_dir("rm -rf backups && touch backups && fallocate -l 9800K volumes/ballast");
    for number in 0..8 {
        cluster.world.create_config_map_of_size("a", &format!("large-{number}"), 300_000).unwrap();
    }
    cluster.pontoon("settings set snapshot-interval=10s store-quota=2Mi");
    cluster.world.run_job("a", "store-snapshots");
    cluster.world.run_job("a", "conditions");

    let faults = [
        ("", "quota", "refuses new data"),
        ("a", "space", "volumes has less than 1 MiB free"),
        ("a", "snapshots", "the last automatic snapshot"),
    ];
    for (name, topic, cause) in faults {
        cluster.assert_told(name, topic, cause);
    }

    cluster.in_data_dir("rm backups volumes/ballast");
    cluster.pontoon("settings set store-quota=1Gi");
    cluster.world.run_job("a", "store-snapshots");
    cluster.world.run_job("a", "conditions");
    for (name, topic, _) in faults {
        cluster.wait_for("resolved", name, topic);
        assert_eq!(cluster.heard("firing", name, topic).len(), 1, "{topic}");
    }
    cluster.pontoon("settings set snapshot-interval=1h");
}

fn a_lost_quorum_and_a_wrong_clock_are_told(cluster: &Cluster) {
    let world = &cluster.world;
    cluster.assert_told("b", "clock", "clock has jumped 365 days ahead");

    world.kill("b");
    cluster.assert_told("", "quorum", "start b again");
    let warning = world.pontoon("a", &["problems", "no-such-app"]).expect_error();
    assert!(warning.contains("may be outdated"), "{warning}");

    world.kill_daemon("a");
    fs::remove_file(world.data_dir("b").join("clock.json")).unwrap();
    world.start("b");
    cluster.wait_for("resolved", "", "quorum");
    cluster.wait_for("resolved", "b", "clock");
    assert_eq!(cluster.heard("firing", "", "quorum").len(), 1);
}

fn disks_that_take_no_writes_are_told(cluster: &Cluster) {
    cluster.in_data_dir("mount -o remount,ro volumes");
    cluster.assert_told("a", "space", "volumes is read-only");

    small_disk::fill(&cluster.world, "a", "a", "ballast");
    let cause = cluster.wait_for("firing", "a", "store");
    assert!(cause.contains("full"), "{cause}");

    small_disk::free_space(&cluster.world, "a");
    cluster.wait_for("resolved", "a", "store");
    assert_eq!(cluster.heard("firing", "a", "store").len(), 1);
}
