//! What a command's exit code says about its change.

use std::fs::File;

use super::{Cluster, QUICK, SITE, assert_refused};
use crate::world::wait_until;

/// Each deploy's service only becomes healthy once the variable `READY` has its page.
pub(super) fn a_command_reports_the_deployment_with_its_change(cluster: &Cluster) {
    let write = |page: &str| {
        let file = format!(
            "services:
  web:
    {{image: box:1, command: sleep 999, environment: {{PAGE: {page}, READY: '${{READY}}'}}, {QUICK},
     healthcheck: {{test: 'test $$READY = $$PAGE', interval: 200ms, start_period: 10m}}}}"
        );
        cluster.write("relay", &[("compose.yaml", &file)])
    };
    let directory = write("one");
    let dev = |line: &str| cluster.dev(&directory, line);
    dev("deploy --env READY=one").expect_ok();

    let overlap = |page: &str, other: &str| {
        write(page);
        let next = cluster.stack("relay")["status"]["latest"].as_u64().unwrap() + 1;
        std::thread::scope(|scope| {
            let deploy = scope.spawn(|| dev("deploy"));
            wait_until("the rollout has begun", || {
                let status = cluster.stack("relay")["status"].take();
                (status["latest"] == next).then_some(())
            });
            dev(other).expect_ok();
            deploy.join().unwrap()
        })
    };
    let shipped = overlap("two", "env set READY=two").expect_ok();
    assert!(shipped.out.contains("(deployment 3)"), "{}", shipped.out);
    assert_refused(overlap("three", "rollback"), &["doesn't include your change"]);
    dev("stack rm relay").expect_ok();
}

pub(super) fn a_refused_value_does_not_stay(cluster: &Cluster) {
    let long = format!("LONG={}", "x".repeat(200_000));
    let site = SITE.replace("CMD ", "CMD test -z \"$BROKEN\" || exit 1; ");
    let files = [("Dockerfile", site.as_str()), ("page", "one"), ("long.env", long.as_str())];
    let directory = cluster.write("picky", &files);
    let dev = |line: &str| cluster.dev(&directory, line);
    let version = || cluster.stack("picky")["spec"]["version"].take();
    dev("deploy --host picky.test --no-site-check").expect_ok();

    assert_refused(dev("env import long.env"), &["LONG", "128 KiB"]);
    assert!(version()["variables"]["LONG"].is_null());

    assert_refused(dev("deploy --replicas 100000"), &["addresses"]);
    let log = dev("deploy --timeout 10s --no-site-check").expect_ok().err;
    assert!(log.contains("--replicas of the last deploy wasn't saved"), "{log}");

    assert_refused(dev("domain add deaf.picky.test web:9999"), &["The domain wasn't saved"]);
    assert!(version()["domains"].is_null());

    assert_refused(dev("env set BROKEN=1"), &["the failed change wasn't saved"]);
    assert!(version()["variables"].is_null());
    dev("env set MOOD=fine").expect_ok();
    dev("stack rm picky").expect_ok();

    let file = "services: {web: {image: box:1, volumes: ['./data:/data']}}";
    let directory = cluster.write("heavy", &[("compose.yaml", file)]);
    let huge = cluster.write("heavy/data", &[]).join("huge");
    File::create(&huge).unwrap().set_len(1 << 40).unwrap();
    let refused = cluster.dev(&directory, "deploy");
    std::fs::remove_file(huge).unwrap();
    assert_refused(refused, &["data/huge (1 TiB)", "64 GiB"]);
}
