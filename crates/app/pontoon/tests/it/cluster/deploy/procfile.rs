//! An app whose processes come from its Procfile.

use super::{Cluster, SITE};
use crate::world::wait_until;

/// The job is a child of a shell, which doesn't forward signals.
const PROCFILE: &str = "release: echo migrated $MODE\r
worker: sh /job; true\r
clock: trap '' TERM; sleep 999\r
console: false\r
";
const JOB: &str = "trap 'echo finished $MODE; exit' TERM; sleep 999 & wait";

pub(super) fn its_workers_run_and_get_sigterm(cluster: &Cluster) {
    let dockerfile = format!("{SITE}COPY job /job");
    let files = [("Dockerfile", &*dockerfile), ("page", "a"), ("job", JOB), ("Procfile", PROCFILE)];
    let directory = cluster.write("mailer", &files);
    let dev = |line: &str| cluster.dev(&directory, line).expect_ok();

    let log = dev("deploy --procfile --stop-grace-period 3s --env MODE=live").err;
    assert!(log.contains("migrated live") && log.contains("scale console=1"), "{log}");

    let log = dev("scale worker=0 clock=0").err;
    assert!(log.contains("mailer_clock was killed") && log.contains("--stop-grace"), "{log}");
    wait_until("the job has handled SIGTERM", || {
        dev("logs mailer --since 1h").out.contains("finished live").then_some(())
    });
    dev("stack rm mailer");
}
