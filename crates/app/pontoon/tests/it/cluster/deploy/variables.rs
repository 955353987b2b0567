//! The stack `diary`: where the values of its variables go, and who has changed its services.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{Cluster, NODES, QUICK, assert_refused};
use crate::world::{run, text, wait_until};

/// What all values begin with.
const MARK: &str = "hush-";
/// A value with all that Compose, Swarm, Kubernetes or a shell might replace.
const VALUE: &str = "hush-given $(FROM_FILE) $$(X) ${HUSH} {{.Task.Slot}} $$ \"\\\nnext line";

/// The health check and the step fail unless their argument is the same as the variable.
const DIARY: &str = r#"
x-quick: &quick {image: "box:1", QUICK}
x-same: &same 'test -n "$$0" && test "$$0" = "$$GIVEN"'
services:
  web:
    <<: *quick
    env_file: more.env
    environment:
      GIVEN: ${GIVEN}
      MIXED: "{{.Task.Slot}} ${GIVEN}"
      FROM_FILE:
      HUSH:
    entrypoint: [sh, -c, "trap exit TERM; sleep 1000 & wait", "${HUSH}"]
    command: ["--key=${GIVEN}"]
    healthcheck: {test: [CMD, sh, -c, *same, "${GIVEN}"], interval: 200ms}
    configs: [note]
    x-pre_deploy: {entrypoint: [sh, -c, *same], command: ["${GIVEN}"]}
  other:
    <<: *quick
    command: [sh, -c, "trap exit TERM; sleep 1000 & wait"]
    environment: [FROM_FILE]
  idle:
    image: box:1
    scale: 0
    environment: [GIVEN]
configs:
  note: {content: "key=${GIVEN}"}
"#;

/// Asserts that no value is in an object besides Secrets and stacks, in a file of a node, or in a
/// snapshot.
fn assert_hidden(cluster: &Cluster) {
    let kinds =
        "deployments,daemonsets,jobs,replicasets,controllerrevisions,pods,configmaps,events";
    let objects = cluster.kubectl(&format!("get {kinds} --show-managed-fields -o yaml"));
    assert!(objects.contains("diary_web"));
    assert_eq!(Vec::from_iter(objects.lines().filter(|line| line.contains(MARK))), [""; 0]);

    let snapshot = cluster.write("snapshots", &[]).join("store.snap");
    fs::remove_file(&snapshot).ok();
    cluster.root(&format!("store snapshot save {}", snapshot.display()));

    // The project's own file shows that the search works.
    let control = cluster.path("diary/.env");
    let mut grep = Command::new("grep");
    grep.args(["-rlF", "--devices=skip", "--exclude-dir=images", MARK]).arg(&control).arg(snapshot);
    for node in NODES {
        grep.arg(cluster.world.data_dir(node));
        grep.arg(cluster.world.machine_dir(node).join("machine.log"));
    }
    assert_eq!(run(grep).out.trim_end(), control.to_str().unwrap());
}

pub(super) fn values_arrive_unchanged_and_only_in_secrets(cluster: &Cluster) {
    if cluster.world.json("a", &["secrets-key", "status"])["current"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        cluster.root("secrets-key rotate");
    }
    let files = [
        ("compose.yaml", &*DIARY.replace("QUICK", QUICK)),
        (".env", "FROM_FILE=hush-file"),
        ("more.env", "MORE=hush-more"),
    ];
    let directory = cluster.write("diary", &files);
    cluster.dev(&directory, &format!("deploy --timeout 90s --env 'GIVEN={VALUE}'")).expect_ok();

    let (web, other) =
        (cluster.task("default", "diary_web"), cluster.task("default", "diary_other"));
    let read = |pod: &str, file: &str| cluster.root(&format!("exec {pod} -- cat {file}"));
    let variables = read(&web, "/proc/1/environ");
    let (given, mixed) = (format!("GIVEN={VALUE}"), format!("MIXED=1 {VALUE}"));
    for expected in [&*given, &mixed, "FROM_FILE=hush-file", "MORE=hush-more", "HUSH=hush-shell"] {
        assert!(variables.split('\0').any(|one| one == expected), "{expected}: {variables:?}");
    }
    let words = read(&web, "/proc/1/cmdline");
    assert!(words.ends_with(&format!("\0hush-shell\0--key={VALUE}\0")), "{words:?}");
    assert_eq!(read(&web, "/note"), format!("key={VALUE}"));

    cluster.dev(&directory, "env set --stack diary GIVEN=hush-set").expect_ok();
    assert_eq!(read(&cluster.task("default", "diary_web"), "/note"), "key=hush-set");
    assert_eq!(cluster.task("default", "diary_other"), other);
    assert_hidden(cluster);
    only_its_owner_and_ci_replace_an_env_file(cluster);
}

/// The stack `memo` has no replicas, so its deployments are quick.
fn only_its_owner_and_ci_replace_an_env_file(cluster: &Cluster) {
    let checkout = |name: &str, variables: &str| {
        let file = "name: memo\nservices: {web: {image: 'box:1', scale: 0, env_file: .env}}";
        cluster.write(name, &[("compose.yaml", file), (".env", variables)])
    };
    cluster.add_user("colleague", "--role pontoon:deployer --namespace default");
    cluster.dev(&checkout("memo", "KEY=first"), "deploy").expect_ok();
    let edited = cluster.dev(&checkout("memo", "KEY=second"), "deploy").expect_ok().err;
    assert!(edited.contains("change variable KEY") && !edited.contains("your .env"), "{edited}");

    // `.env` doesn't name this variable.
    let plan = cluster.dev(Path::new("/"), "env set --stack memo EXTRA=1").expect_ok().err;
    assert!(plan.contains("change service"), "{plan}");

    let refused = cluster.pontoon_as("colleague", &checkout("memo-copy", "KEY=third"), "deploy");
    assert_refused(refused, &["your .env changes KEY", "that dev deployed", "--yes"]);

    let mut job = cluster.command_as("colleague", &checkout("memo-runner", "KEY=third"), "deploy");
    job.env("CI", "true");
    let log = run(job).expect_ok().err;
    assert_eq!(log.matches("warning: your .env changes KEY").count(), 1, "{log}");
    cluster.dev(Path::new("/"), "stack rm memo").expect_ok();
}

pub(super) fn the_audit_log_names_the_person_and_the_stack(cluster: &Cluster) {
    let events_of_stack = |node| {
        let log = fs::read_to_string(cluster.world.data_dir(node).join("audit.log"));
        let log = log.unwrap_or_default();
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let account = "system:stack:default:diary";
        Vec::from_iter(events.filter(|event| {
            event["impersonatedUser"]["username"] == account
                || event["annotations"]["pontoon.io/stack"] == "default/diary"
                    && event["requestURI"] == "/pontoon/v1/projects/version"
        }))
    };

    let events = wait_until("the audit log has the stack's services and secrets", || {
        let events = Vec::from_iter(NODES.into_iter().flat_map(events_of_stack));
        let has = |kind: &str| events.iter().any(|event| text(&event["requestURI"]).contains(kind));
        let paths = ["/projects/version", "/services/diary_web", "/secrets/diary_web"];
        paths.into_iter().all(has).then_some(events)
    });
    for event in events {
        assert_eq!(event["user"]["username"], "dev", "{event}");
    }
}

pub(super) fn changes_by_hand_are_noticed_and_undone(cluster: &Cluster) {
    let web = cluster.task("default", "diary_web");
    assert_eq!(cluster.state("diary"), "Succeeded");
    cluster.docker("service rm diary_other");
    cluster.docker("service update --detach --env-add BY=hand diary_idle");

    wait_until("both changes are a problem", || {
        let problems = cluster.world.pontoon("a", &["problems"]).out;
        let parts = ["other", "idle", "pontoon stack reset diary"];
        parts.iter().all(|part| problems.contains(part)).then_some(())
    });
    assert_eq!(cluster.state("diary"), "Drifted");

    cluster.dev(Path::new("/"), "stack reset diary").expect_ok();
    cluster.task("default", "diary_other");
    assert!(
        !cluster.docker("service inspect --format '{{json .Spec}}' diary_idle").contains("BY=hand")
    );
    assert_eq!(cluster.task("default", "diary_web"), web);
    wait_until("the drift is gone", || (cluster.state("diary") == "Succeeded").then_some(()));

    // This leaves the Service.
    cluster.kubectl("delete deployment -l com.docker.stack.namespace=diary");
    cluster.dev(Path::new("/"), "stack reset diary").expect_ok();
    let logs = format!("logs diary_web --kubeconfig {}", cluster.path("dev.yaml").display());
    cluster.dev(Path::new("/"), &logs).expect_ok();
}
