//! Shared volumes, and volumes without a name.

use super::{Cluster, QUICK};

/// A node keeps the files of `/empty` and `/seeded` in different places.
const DOCKERFILE: &str = "FROM box:1
RUN mkdir /seeded && touch /seeded/rows
VOLUME /empty /seeded
CMD trap exit TERM; sleep 3600 & wait
";

const TALLY: &str = "services:
  db: {build: ., volumes: [/anonymous, 'shared:/shared'], QUICK,
       labels: ['pontoon.ephemeral-volumes=${EPHEMERAL}']}
  reader: {image: 'box:1', command: sleep 3600, volumes: ['shared:/shared:ro'], QUICK}
volumes: {shared: {}}
";

const FILES: &str = "/empty/rows /seeded/rows /anonymous/rows /shared/rows";

/// With the label, the first task has its volumes as under earlier releases.
pub(super) fn data_is_shared_and_outlives_its_task(cluster: &Cluster) {
    let tally = TALLY.replace("QUICK", QUICK);
    let directory = cluster.write("tally", &[("compose.yaml", &tally), ("Dockerfile", DOCKERFILE)]);
    let exec = |service: &str, command: &str| {
        let pod = cluster.task("default", service);
        cluster.world.kubectl("a", &["exec", &pod, "--", "sh", "-c", command]).expect_ok().out
    };

    cluster.dev(&directory, "deploy --env EPHEMERAL=all").expect_ok();
    exec("tally_db", &format!("echo row | tee {FILES}"));
    assert_eq!(exec("tally_reader", "cat /shared/rows"), "row\n");

    let first = cluster.task("default", "tally_db");
    cluster.dev(&directory, "stack set tally EPHEMERAL=/none").expect_ok();
    assert_ne!(cluster.task("default", "tally_db"), first);
    assert_eq!(exec("tally_db", &format!("cat {FILES}")), "row\n".repeat(4));
    cluster.remove("tally");
}
