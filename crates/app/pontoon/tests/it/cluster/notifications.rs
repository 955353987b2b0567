//! Each problem gives one message and one all-clear on every channel, through a change of leader.
//!
//! The set-up provokes the problems, and the checks of old logs run while these are being noticed.
//! The leader dies only after their messages, or it would be taken for their cause.

mod conditions;
mod faults;
mod receivers;
pub(super) mod viewer;

use std::sync::OnceLock;

use jiff::Timestamp;
use serde_json::Value;

use self::receivers::Receivers;
use super::failure::{other_names, wait_for_leader};
use super::kubectl::{box_archive, split_words};
use super::old_logs::{self, IDLE, pod_spec, workload};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, text, wait_until};

scenario!(three_managers: set_up => [
    every_channel_gets_a_test_message,
    old_logs::deleted_pods_are_merged_by_time,
    old_logs::a_flood_pushes_out_only_its_own_lines (
        after old_logs::deleted_pods_are_merged_by_time
    ),
    old_logs::a_namespace_does_not_inherit_lines,
    each_problem_is_one_message,
    log_lines_are_sent_where_asked_for_and_stay_text (after each_problem_is_one_message),
    viewer::sees_only_her_namespace (after each_problem_is_one_message),
    a_dead_leader_is_one_message (after each_problem_is_one_message),
    old_logs::a_node_that_is_off_is_named (
        after old_logs::deleted_pods_are_merged_by_time, a_dead_leader_is_one_message
    ),
    each_problem_has_one_all_clear (after a_dead_leader_is_one_message),
    old_logs::lines_outlive_a_restart (
        after old_logs::deleted_pods_are_merged_by_time, each_problem_has_one_all_clear
    ),
    a_namespace_hears_only_of_itself (after each_problem_has_one_all_clear),
    the_history_outlives_the_leader (after each_problem_has_one_all_clear),
]);

/// The cluster's channels. The first four send log lines.
const CHANNELS: [&str; 7] =
    ["slack", "discord", "telegram", "ntfy", "webhook", "email", "alertmanager"];
const CHATS: [&str; 3] = ["slack", "discord", "telegram"];
/// A webhook of the cluster that is down as long as the first leader lives.
const LATE: &str = "late";
/// A webhook of the namespace `shop`.
const SHOP: &str = "shop";
/// What is provoked, without the app `bank/noisy`, which is silenced.
const PROBLEMS: [&str; 3] = ["shop/cart", "shop.test", "volume bank/books"];

/// Three managers with the images `box:1` to `box:3`.
pub(super) struct Cluster {
    receivers: Receivers,
    pub world: World,
    /// The first leader, once it has been killed.
    pub killed: OnceLock<String>,
}

fn set_up() -> Option<Cluster> {
    for program in receivers::PROGRAMS.into_iter().chain(["busybox", "curl", "docker", "kubectl"]) {
        require(program);
    }
    let world = cluster_of_managers(&["a", "b", "c"])?;
    let cluster = Cluster { receivers: Receivers::beside(&world), world, killed: OnceLock::new() };
    let run = |line: &str| cluster.pontoon(line).expect_ok();

    run(&format!("image import {} box:1", box_archive(&cluster.world)));
    run("image tag box:1 box:2");
    run("image tag box:1 box:3");
    cluster.kubectl("create namespace shop");
    cluster.kubectl("create namespace bank");
    faults::prepare(&cluster);

    let options =
        CHANNELS.iter().enumerate().map(|(at, it)| (*it, if at < 4 { "--logs" } else { "" }));
    for (channel, option) in options.chain([(LATE, ""), (SHOP, "-n shop"), ("heartbeat", "")]) {
        run(&format!("notify add {} {option}", cluster.receivers.arguments(channel)));
    }
    run("notify silence noisy -n bank --for 1h");
    cluster.receivers.take_down(LATE);
    for chat in CHATS {
        cluster.receivers.make_busy(chat);
    }

    faults::provoke(&cluster);
    Some(cluster)
}

impl Cluster {
    /// A manager that has always run.
    pub(super) fn manager(&self) -> &'static str {
        self.killed.get().map_or("b", |killed| other_names(killed)[0])
    }

    pub(super) fn pontoon(&self, line: &str) -> CommandOutput {
        self.world.pontoon(self.manager(), &split_words(line))
    }

    pub(super) fn kubectl(&self, line: &str) -> String {
        self.world.kubectl(self.manager(), &split_words(line)).expect_ok().out
    }

    /// The list in the JSON that a command prints. It is empty if the command fails.
    fn list(&self, line: &str, field: &str) -> Vec<Value> {
        let answer = self.world.json_or_null(self.manager(), &split_words(line));
        answer[field].as_array().cloned().unwrap_or_default()
    }

    fn wait_for_incident(&self, title: &str) -> Value {
        wait_until(&format!("{title} has an incident"), || {
            self.list("problems", "problems").into_iter().find(|it| it["title"] == title)
        })
    }

    /// Waits until a channel has heard that these problems have begun and those have ended, and
    /// asserts that it has heard nothing else, and nothing twice.
    #[track_caller]
    fn assert_told(&self, channel: &str, begun: &[&str], ended: &[&str]) {
        let mut expected = Vec::from_iter(begun.iter().map(|subject| (*subject).to_owned()));
        expected.extend(ended.iter().map(|subject| format!("Resolved: {subject}")));
        expected.sort();

        let told = wait_until(&format!("{channel} has heard of {expected:?}"), || {
            let told = self.receivers.subjects(channel);
            expected.iter().all(|subject| told.contains(subject)).then_some(told)
        });
        assert_eq!(told, expected, "{channel}");
    }

    /// The texts of all messages of a channel.
    fn texts(&self, channel: &str) -> String {
        let messages = self.receivers.messages(channel);
        String::from_iter(messages.iter().map(|it| text(&it["title"]) + "\n" + &text(&it["text"])))
    }
}

fn every_channel_gets_a_test_message(cluster: &Cluster) {
    let count = |channel: &str| cluster.texts(channel).matches("Test message from Pontoon").count();
    // Those of ntfy and Alertmanager are passed on.
    for channel in CHANNELS.into_iter().chain([LATE, SHOP]) {
        wait_until(&format!("{channel} has its test message"), || {
            (count(channel) == 1).then_some(())
        });
    }

    cluster.pontoon("notify test email").expect_ok();
    assert_eq!(count("email"), 2);
    let error = cluster.pontoon(&format!("notify test {LATE}")).expect_error();
    assert!(error.contains("503"), "{error}");
    let channels = cluster.list("notify ls", "channels");
    let late = channels.iter().find(|channel| channel["name"] == LATE).unwrap();
    assert!(text(&late["failure"]["message"]).contains("503"), "{late}");

    // A channel whose test fails is not saved.
    let mail = cluster.receivers.arguments("email");
    let stranger = mail.replace("--user ops", "--user stranger");
    for (line, why) in
        [(&*stranger, "Wrong password"), (mail.split(" --ca").next().unwrap(), "certificate")]
    {
        let error = cluster.pontoon(&format!("notify add {line} --name refused")).expect_error();
        assert!(error.contains(why), "{error}");
    }
    // Later checks show that the channel has kept its server, login and CA.
    for (option, change) in [("--deployments", "added"), ("--reset deployments", "removed")] {
        let notes =
            cluster.pontoon(&format!("notify add email {option} --no-test")).expect_ok().err;
        assert!(notes.contains(&format!("{change} --deployments\nkept --ca")), "{notes}");
    }

    let listed = cluster.pontoon("notify ls").expect_ok().out;
    assert!(listed.contains("telegram") && !listed.contains("refused"), "{listed}");
    assert!(!listed.contains("secret") && !listed.contains("the-token"), "{listed}");
    let of_shop = cluster.list("notify ls -n shop", "channels");
    assert_eq!(Vec::from_iter(of_shop.iter().map(|it| &it["name"])), [SHOP]);
}

fn each_problem_is_one_message(cluster: &Cluster) {
    assert!(cluster.wait_for_incident("noisy")["silencedUntil"].is_string());
    wait_until("the silence names its problem", || {
        let silences = cluster.list("notify ls", "silences");
        (silences.first()?["problems"][0]["title"] == "noisy").then_some(())
    });
    wait_until("a mistyped silence has a warning", || {
        let notes = cluster.pontoon("notify silence noisey -n bank").expect_ok().err;
        notes.contains("matches nothing").then_some(())
    });
    cluster.pontoon("notify unsilence noisey -n bank").expect_ok();
    let notes = cluster.pontoon("notify silence noisy -n bank --for 1h").expect_ok().err;
    assert!(!notes.contains("matches nothing"), "{notes}");
    for channel in CHANNELS {
        cluster.assert_told(channel, &PROBLEMS, &[]);
    }

    let mail = cluster.texts("email");
    for part in ["with code 3", "Since 2", "box:1 → box:2", "certificate expiring", "/data/dump"]
    {
        assert!(mail.contains(part), "{part} is not in {mail}");
    }
    // Each was busy once, and was left alone for as long as it had asked.
    for chat in CHATS {
        assert_eq!(cluster.receivers.refusals(chat), [429], "{chat}");
    }
}

fn log_lines_are_sent_where_asked_for_and_stay_text(cluster: &Cluster) {
    for (at, channel) in CHANNELS.into_iter().enumerate() {
        let messages = cluster.receivers.messages(channel);
        let has = |part: &str| messages.iter().any(|message| message.to_string().contains(part));
        assert!(if at < 4 { has(faults::LOG_LINE) } else { !has("no stock") }, "{messages:?}");
        assert!(messages.iter().all(|message| message["pings"] != true), "{messages:?}");
    }
}

fn a_dead_leader_is_one_message(cluster: &Cluster) {
    let (world, leader) = (&cluster.world, wait_for_leader(&cluster.world, cluster.manager()));
    let apps = [("shop", "till"), ("bank", "vault"), ("bank", "safe")];
    for (namespace, name) in apps {
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets");
        world.api_create("a", &path, &workload(name, &pod_spec(Some(&leader), IDLE)));
    }
    for (_, name) in apps {
        world.wait_for_pods("a", name, 1);
    }
    wait_until_deliveries_are_stored(cluster);
    assert_eq!(cluster.receivers.subjects(LATE), [""; 0]);

    world.kill(cluster.killed.get_or_init(|| leader.clone()));
    let beats = cluster.receivers.messages("heartbeat").len();
    cluster.receivers.bring_up(LATE);

    let loss = cluster.wait_for_incident(&leader);
    for (_, name) in apps {
        assert_eq!(cluster.wait_for_incident(name)["parent"], loss["id"], "{name}");
    }
    let node = format!("node {leader}");
    for channel in CHANNELS.into_iter().chain([LATE]) {
        cluster.assert_told(channel, &[&PROBLEMS[..], &[&node]].concat(), &[]);
    }
    let mail = cluster.texts("email");
    let affected = mail.lines().find(|line| line.starts_with("Affected: ")).unwrap_or_default();
    assert!(apps.iter().all(|(_, name)| affected.contains(name)), "{mail}");

    wait_until("the new leader sends heartbeats", || {
        (cluster.receivers.messages("heartbeat").len() > beats + 1).then_some(())
    });
}

/// A leader that dies between a delivery and its record leaves the message to be sent again.
fn wait_until_deliveries_are_stored(cluster: &Cluster) {
    let time = |value: &Value| value.as_str().map(|text| text.parse::<Timestamp>().unwrap());
    let incidents = cluster.list("problems", "problems");
    let told = incidents.iter().filter(|it| it["silencedUntil"].is_null());
    let newest = told.map(|incident| time(&incident["opened"])).max().unwrap();

    wait_until("the leader has stored its deliveries", || {
        let channels = cluster.list("notify ls", "channels");
        let stored = channels.iter().filter(|it| time(&it["lastSent"]) >= newest);
        let stored = Vec::from_iter(stored.map(|channel| text(&channel["name"])));
        CHANNELS.iter().all(|name| stored.iter().any(|it| it == name)).then_some(())
    });
}

fn each_problem_has_one_all_clear(cluster: &Cluster) {
    let killed = cluster.killed.get().unwrap();
    cluster.world.start(killed);
    faults::mend(cluster);
    wait_until("no problem is left", || {
        let open = cluster.world.json_or_null(cluster.manager(), &["problems"]);
        open["problems"].as_array()?.is_empty().then_some(())
    });

    let node = format!("node {killed}");
    let all = [&PROBLEMS[..], &[&node]].concat();
    for channel in CHANNELS.into_iter().chain([LATE]) {
        cluster.assert_told(channel, &all, &all);
    }
}

/// It does not hear of the node, so it hears of its app on that node.
fn a_namespace_hears_only_of_itself(cluster: &Cluster) {
    let own = ["shop/cart", "shop.test", "shop/till"];
    cluster.assert_told(SHOP, &own, &own);

    for message in cluster.receivers.messages(SHOP).iter().map(Value::to_string) {
        for foreign in ["bank", "noisy", "books", "vault", r#""kind":"Node""#, "no stock"] {
            assert!(!message.contains(foreign), "{foreign} is in {message}");
        }
    }
}

fn the_history_outlives_the_leader(cluster: &Cluster) {
    let (history, killed) = (cluster.list("problems --since 1h", "problems"), cluster.killed.get());
    for (title, outcome) in [
        ("cart", "resolved"),
        ("shop.test", "resolved"),
        ("books", "resolved"),
        ("noisy", "deleted"),
        (killed.unwrap(), "resolved"),
    ] {
        let own = history.iter().filter(|it| it["title"] == title);
        assert_eq!(Vec::from_iter(own.map(|it| &it["outcome"])), [outcome], "{title}: {history:?}");
    }
    let table = cluster.pontoon("problems --since 1h -n shop").expect_ok().out;
    assert!(table.contains("Certificate expiring") && !table.contains("books"), "{table}");

    // Only the store still knows of this app.
    let table = cluster.pontoon("changes noisy -n bank --since 1h").expect_ok().out;
    assert_eq!(table.matches("box:1 → box:2").count(), 1, "{table}");
    assert_eq!(table.matches("deleted").count(), 1, "{table}");
    let changes = cluster.list("changes cart -n shop --since 1h", "changes");
    let place = |what: &str| changes.iter().position(|change| text(&change["what"]).contains(what));
    let places = place("box:2 → box:3").zip(place("box:1 → box:2"));
    assert!(places.is_some_and(|(newer, older)| newer < older), "{changes:?}");
}
