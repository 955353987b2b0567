//! What Compose files take for granted: services that end, directories, and exposed ports.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::{Cluster, QUICK, assert_refused};

pub(super) fn a_migration_runs_from_a_copied_directory(cluster: &Cluster) {
    let file = format!(
        "services:
  migrate: {{image: box:1, command: /tools/bin/migrate,
    volumes: ['./tools:/tools:ro', /tools/cache]}}
  web: {{image: box:1, command: [sh, -c, 'sleep 4; httpd -f'], expose: [80], {QUICK},
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
  front: {{image: bare:1, command: /bin/busybox httpd -f, ports: [80], depends_on: [web], {QUICK}}}"
    );
    let directory = cluster.write("ledger", &[("compose.yaml", &file)]);
    let deploy = |script: &str| {
        let tools =
            cluster.write("ledger/tools/bin", &[("migrate", &format!("#!/bin/sh\n{script}"))]);
        fs::set_permissions(tools.join("migrate"), Permissions::from_mode(0o755)).unwrap();
        cluster.dev(&directory, "deploy")
    };

    assert_refused(deploy("touch /tools/row"), &["migrate failed", "Read-only file system"]);
    assert_refused(deploy("touch /tools/row"), &["restarted service ledger_migrate"]);

    // This is an update, whose task ends at once.
    deploy("touch /tools/cache/row").expect_ok();

    // By then, the service behind the public one listens.
    let web = cluster.task("default", "ledger_web");
    assert!(cluster.kubectl(&format!("exec {web} -- netstat -ltn")).contains(":80 "));
    cluster.remove("ledger");
}
