//! A stack that sleeps while it is idle.

use super::{Cluster, NODES};
use crate::world::wait_until;

/// The password is `password`. The page has a line for each run of `seed`.
const DOZE: &str = "services:
  seed: {image: 'box:1', command: [sh, -c, 'echo row >> /www/index.html'], volumes: ['www:/www']}
  web:
    image: box:1
    command: [sh, -c, 'trap exit TERM; httpd -f -p 8080 -h /www & wait']
    volumes: ['www:/www', 'web-only:/data']
    depends_on: {seed: {condition: service_completed_successfully}}
    deploy:
      update_config: {monitor: 1ms}
      labels:
        pontoon.io/ingress: doze.test:8080
        ingress.pontoon.io/basic-auth: 'ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='
volumes: {www: {}, web-only: {}}
";

pub(super) fn a_request_with_the_password_wakes_an_idle_stack(cluster: &Cluster) {
    let directory = cluster.write("doze", &[("compose.yaml", DOZE)]);
    cluster.dev(&directory, "deploy").expect_ok();
    // Unlike the command, this does not fail if a busy node answers late.
    let patch = r#"{"spec":{"sleepAfterSeconds":3}}"#;
    cluster
        .world
        .kubectl("a", &["patch", "stack", "doze", "--type=merge", "-p", patch])
        .expect_ok();
    wait_until("the stack sleeps", || {
        let has_task = || cluster.kubectl("get pods -o name").contains("doze-web");
        (cluster.state("doze") == "Asleep" && !has_task()).then_some(())
    });

    for node in NODES {
        let unused = cluster.world.docker(node, &["volume", "ls", "--filter", "dangling=true"]);
        assert!(!unused.expect_ok().out.contains("doze_web-only"));
    }

    let options = ["--user", "ann:password", "--max-time", "60"];
    assert_eq!(cluster.get("b", "https://doze.test/", &options), "row\n 200");

    cluster.dev(&directory, "stack sleep doze --never").expect_ok();
    assert_eq!(cluster.history("doze"), ["Succeeded dev"]);
    cluster.remove("doze");
}
