//! `pontoon changes` lists what was done, and by whom.

use std::path::Path;

use serde_json::Value;

use super::{Cluster, QUICK};
use crate::world::wait_until;

fn changes(cluster: &Cluster, selection: &str) -> Vec<Value> {
    let list = cluster.root(&format!("changes {selection} -o json"));
    let list: Value = serde_json::from_str(&list).unwrap();
    list["changes"].as_array().unwrap().iter().rev().cloned().collect()
}

/// Each change and its user, oldest first.
fn lines(changes: &[Value]) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    changes.iter().map(|it| format!("{} [{}]", text(&it["what"]), text(&it["user"]))).collect()
}

pub(super) fn seven_deploys_are_seven_entries_that_outlive_the_stack(cluster: &Cluster) {
    let file = format!(
        "services:
  web: {{image: box:1, command: sleep 999, env_file: [{{path: .env, required: false}}], {QUICK}}}
  db: {{image: box:1, command: sleep 999, volumes: ['data:/data'], {QUICK}}}
volumes: {{data: {{}}}}"
    );
    let directory = cluster.write("diary", &[("compose.yaml", &file)]);
    for line in ["deploy", "env set KEY=hunter2", "env unset KEY", "scale web=2", "restart web"] {
        cluster.dev(&directory, line).expect_ok();
    }
    let earlier = changes(cluster, "--stack diary");
    cluster.root("rollback --stack diary --to 1");
    cluster.dev(&directory, "deploy").expect_ok();

    let all = changes(cluster, "--stack diary");
    assert_eq!(all[..5], earlier);
    let all = lines(&all);
    assert_eq!(all.len(), 7, "{all:#?}");
    for (line, (number, part)) in all.iter().zip((1..).zip([
        "web added",
        "env KEY changed",
        "env KEY changed",
        "scale web=2 [dev]",
        "restart web [dev]",
        "rollback to deployment 1 [admin]",
        "[dev]",
    ])) {
        assert!(line.starts_with(&format!("deployment {number} succeeded")), "{all:#?}");
        assert!(line.contains(part) && !line.contains("hunter2"), "{all:#?}");
        assert_eq!(line.contains("rollback"), number == 6, "{all:#?}");
    }

    let shown = cluster.dev(&directory, "changes").expect_ok();
    assert!(shown.err.contains("changes -A") && shown.out.contains("WHO"), "{}", shown.out);
    assert_eq!(shown.out.lines().count(), 8, "{}", shown.out);
    let everything = cluster.dev(Path::new("/"), "changes").expect_ok().out;
    assert!(!everything.contains("node a"), "a deployer can't list nodes: {everything}");

    cluster.root("stack rm diary");
    wait_until("the volume is unused", || {
        let removal = cluster.world.pontoon("a", &["volume", "rm", "diary_data", "--yes"]);
        (removal.code == Some(0)).then_some(())
    });
    let after = lines(&changes(cluster, "--stack diary"));
    assert_eq!(after[..7], all);
    assert_eq!(after[7..], ["deleted [admin]", "deleted [admin]"]);
}

pub(super) fn kubectl_and_docker_are_recorded(cluster: &Cluster) {
    cluster.kubectl("create deployment ledger --image box:1 --replicas 0 -- sleep 999");
    for line in ["set env deploy/ledger FIRST=1", "set env deploy/ledger SECOND=2"] {
        cluster.kubectl(line);
        cluster.kubectl("rollout status deploy/ledger");
    }
    cluster.kubectl("rollout undo deploy/ledger");
    cluster.kubectl("scale deploy/ledger --replicas 1");
    cluster.kubectl("delete deploy/ledger");
    let all = changes(cluster, "ledger");
    assert!(all.iter().all(|change| change["user"] == all[0]["user"]), "{all:#?}");
    let expected = [
        "created",
        "env FIRST changed",
        "env SECOND changed",
        "env SECOND changed",
        "scaled from 0 to 1",
        "deleted",
    ];
    assert_eq!(Vec::from_iter(all.iter().map(|change| change["what"].as_str().unwrap())), expected);

    cluster.docker("service create -d --name journal --replicas 0 box:1 sleep 999");
    cluster.docker("service update -d --env-add KEY=1 journal");
    cluster.docker("service rollback -d journal");
    cluster.docker("service rm journal");
    let expected = ["created", "env KEY changed", "rolled back: env KEY changed", "deleted"];
    assert_eq!(lines(&changes(cluster, "journal")), expected.map(|it| format!("{it} [docker]")));
}
