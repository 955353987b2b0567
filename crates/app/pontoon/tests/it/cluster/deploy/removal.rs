//! The variables of removed stacks.

use super::{Cluster, assert_refused};

/// It has no replicas, so its deployments are quick.
const IDLE: &str = "services: {web: {image: 'box:1', scale: 0, environment: {KEY: '${KEY:?}'}}}";

pub(super) fn only_the_same_project_gets_its_variables_back(cluster: &Cluster) {
    let file = format!(
        "name: vault
services:
  web: {{image: 'box:1', command: sleep 999, volumes: ['data:/data'], environment: {{KEY: '${{KEY:?}}'}}, {}}}
volumes: {{data: {{}}}}",
        super::QUICK
    );
    let [own, other] =
        ["vault", "namesake"].map(|it| cluster.write(it, &[("compose.yaml", &file)]));
    cluster.dev(&own, "deploy --env KEY=unlocks").expect_ok();
    cluster.kubectl("delete stack vault --cascade=foreground");
    cluster.world.run_leader_job("retained-variables");

    assert_refused(cluster.dev(&other, "deploy"), &["KEY"]);
    let refused = cluster.dev(&other, "deploy --env KEY=fresh");
    assert_refused(refused, &["vault_data", "KEY", "env ls --removed"]);
    let listed = cluster.dev(&other, "env list --removed --show-values").expect_ok().out;
    assert!(listed.contains("unlocks"), "{listed}");

    let log = cluster.dev(&own, "deploy").expect_ok().err;
    assert!(log.contains("from before the stack was removed") && !log.contains("unlocks"), "{log}");
    assert_eq!(cluster.stack("vault")["spec"]["version"]["variables"]["KEY"], "unlocks");
    let removed = cluster.dev(&own, "stack rm vault").expect_ok().out;
    assert!(removed.contains("get its environment variables back"), "{removed}");

    a_new_namespace_gets_nothing_from_its_predecessor(cluster);
}

fn a_new_namespace_gets_nothing_from_its_predecessor(cluster: &Cluster) {
    let directory = cluster.write("tenant", &[("compose.yaml", IDLE)]);
    cluster.root(&format!("deploy {} -n leased --env KEY=former", directory.display()));
    cluster.kubectl("delete namespace leased");
    cluster.kubectl("create namespace leased");
    cluster.kubectl("create rolebinding dev -n leased --clusterrole pontoon:deployer --user dev");

    let list = "env list --removed --show-values --stack tenant -n leased";
    assert!(cluster.root(list).contains("former"));
    assert_refused(cluster.dev(&directory, list), &["ask a cluster administrator"]);
    assert_refused(cluster.dev(&directory, "deploy -n leased"), &["KEY"]);
    cluster.kubectl("delete namespace leased --wait=false");
}
