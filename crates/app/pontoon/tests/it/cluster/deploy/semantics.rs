//! Uploads, takeovers, and a comparison with Docker Compose.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};

use super::{Cluster, QUICK, assert_refused};
use crate::harness::require;
use crate::world::wait_until;

fn exec(cluster: &Cluster, service: &str, command: &str) -> String {
    cluster.world.pontoon("a", &["exec", service, "--", "sh", "-c", command]).expect_ok().out
}

const NOTES: &str = "services:
  app: {image: 'box:1', command: sleep 3600, init: true, volumes: ['./data:/data'], QUICK}
";

pub(super) fn an_upload_never_replaces_what_the_service_wrote(cluster: &Cluster) {
    let directory = cluster.write("notes", &[("compose.yaml", &NOTES.replace("QUICK", QUICK))]);
    let files = || exec(cluster, "notes_app", "cat /data/config /data/rows");
    cluster.write("notes/data", &[("config", "one "), ("rows", "seed")]);
    cluster.dev(&directory, "deploy").expect_ok();
    assert_eq!(files(), "one seed");

    exec(cluster, "notes_app", "printf live > /data/rows");
    cluster.write("notes/data", &[("config", "two ")]);
    cluster.dev(&directory, "deploy").expect_ok();
    assert_eq!(files(), "two live");

    cluster.root("rollback notes");
    assert_eq!(files(), "one live");

    cluster.write("notes/data", &[("config", "three "), ("rows", "laptop")]);
    assert_refused(cluster.dev(&directory, "deploy"), &["rows", "--overwrite"]);
    assert_eq!(files(), "one live");

    cluster.dev(&directory, "deploy --overwrite data").expect_ok();
    assert_eq!(files(), "three laptop");
    cluster.remove("notes");
}

const WIKI: &str = "services:
  app: {image: 'box:1', command: sleep 3600, init: true, restart: always, QUICK,
        hostname: wiki, working_dir: /data, environment: {PRICE: '$$5 each'},
        post_start: [{command: touch /started}],
        volumes: ['./data:/data', './data/pages:/pages', './run.sh:/run.sh:ro', 'rows:/rows']}
  reader: {image: 'box:1', command: sleep 3600, init: true, user: '1000:1000',
           network_mode: 'service:app', container_name: reader, stop_grace_period: 1s,
           volumes: ['./data:/data:ro', 'rows:/rows']}
volumes: {rows: {}}
";

/// Services, and commands that must print the same under both.
const PROBES: [(&str, &str); 8] = [
    ("app", "hostname && pwd && echo $PRICE"),
    ("app", "ls /started && ls -A /data"),
    ("app", "stat -c '%N %a %u:%g' /data /data/* /pages/* /run.sh"),
    ("app", "/run.sh && ! touch /run.sh"),
    ("app", "touch /pages/new && ls /data/pages && rm /pages/new"),
    ("reader", "id -u && cat /data/key"),
    ("reader", "cat /rows/row /data/pages/home"),
    ("reader", "touch /data/key || echo read-only"),
];

pub(super) fn containers_see_the_same_after_a_takeover(cluster: &Cluster) {
    let file = WIKI.replace("QUICK", QUICK);
    let directory = cluster.write("wiki", &[("compose.yaml", &file), ("run.sh", "echo runs")]);
    cluster.write("wiki/data/pages", &[("../key", "private")]);
    fs::set_permissions(directory.join("run.sh"), Permissions::from_mode(0o750)).unwrap();
    fs::set_permissions(directory.join("data/key"), Permissions::from_mode(0o600)).unwrap();
    chown(directory.join("data/key"), Some(1000), Some(1000)).unwrap();
    symlink("pages/home", directory.join("data/index")).unwrap();

    let plugins = cluster.world.machine_dir("a").join("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(require("docker-compose"), plugins.join("docker-compose")).unwrap();
    cluster.docker(&format!("compose --project-directory {} up --detach", directory.display()));
    let under_compose = |(service, command): (&str, &str)| {
        let container = if service == "app" { "wiki-app-1" } else { service };
        cluster.world.docker("a", &["exec", container, "sh", "-c", command]).expect_ok().out
    };
    under_compose(("app", "echo row > /rows/row && echo home > /pages/home"));
    let expected = PROBES.map(under_compose);

    assert_refused(cluster.dev(&directory, "deploy --yes"), &["wiki_rows"]);
    cluster.root(&format!("deploy {} --yes", directory.display()));

    let seen = PROBES.map(|(service, command)| exec(cluster, &format!("wiki_{service}"), command));
    assert_eq!(seen, expected);
    let format = "{{.State.Running}},{{.HostConfig.RestartPolicy.Name}}";
    assert_eq!(cluster.docker(&format!("inspect --format {format} wiki-app-1")), "false,no\n");

    cluster.docker("rm wiki-app-1 reader");
    assert_eq!(cluster.docker("exec reader id -u"), "1000\n");

    cluster.root("stack rm wiki");
}

const BUSY: &str = "services:
  db: {image: 'box:1', init: true, restart: always, volumes: ['rows:/rows'], QUICK,
       command: [sh, -c, 'echo start >> /starts; exec httpd -f -p 8000 -h /'],
       healthcheck: {test: '! cat /overloaded', interval: 300ms, retries: 1}}
  app: {image: 'box:1', command: sleep 3600, init: true, QUICK}
volumes: {rows: {}}
";

pub(super) fn an_unhealthy_database_is_reported_and_still_reachable(cluster: &Cluster) {
    let directory = cluster.write("busy", &[("compose.yaml", &BUSY.replace("QUICK", QUICK))]);
    cluster.dev(&directory, "deploy").expect_ok();
    exec(cluster, "busy_db", "echo too many clients > /overloaded");
    wait_until("the problem has the check's output", || {
        cluster.world.pontoon("a", &["problems"]).out.contains("too many clients").then_some(())
    });
    let starts = || exec(cluster, "busy_app", "timeout 5 wget -qO- http://db:8000/starts || true");
    assert_eq!(starts(), "start\n");

    // The command may end with its container.
    cluster.world.pontoon("a", &["exec", "busy_db", "--", "killall", "-KILL", "httpd"]);
    wait_until("it has restarted with its files", || (starts() == "start\nstart\n").then_some(()));
    cluster.remove("busy");
}

pub(super) fn a_takeover_keeps_what_a_swarm_service_wrote(cluster: &Cluster) {
    let file = NOTES.replace("QUICK", QUICK);
    let directory = cluster.write("older", &[("compose.yaml", &file)]).display().to_string();
    cluster.write("older/data", &[("rows", "seed")]);
    cluster.docker(&format!(
        "stack deploy --detach --resolve-image never -c {directory}/compose.yaml older"
    ));
    let run = |line| cluster.world.pontoon("a", &["exec", "older_app", "--", "sh", "-c", line]);
    let wait_for_rows = |rows: &str| {
        wait_until("the service has its rows", || {
            (run("cat /data/rows").out == rows).then_some(())
        });
    };
    wait_for_rows("seed");
    run("printf live > /data/rows").expect_ok();

    cluster.write("older", &[("compose.yaml", &file.replace("sleep 3600", "/absent"))]);
    let failed = cluster.world.pontoon("a", &["deploy", &directory, "--yes"]);
    assert_refused(failed, &["restoring the service older_app"]);
    wait_for_rows("live");
    run("printf newer > /data/rows").expect_ok();

    cluster.write("older", &[("compose.yaml", &file)]);
    cluster.root(&format!("deploy {directory} --yes"));
    wait_for_rows("newer");
    run("printf volume > /data/rows").expect_ok();
    assert_eq!(fs::read_to_string(format!("{directory}/data/rows")).unwrap(), "newer");
}

pub(super) fn a_nested_path_keeps_its_data_when_the_stack_is_recreated(cluster: &Cluster) {
    for namespace in ["default", "other"] {
        let deploy = |mounts: &str| {
            let file = NOTES.replace("QUICK", QUICK).replace("'./data:/data'", mounts);
            let directory = cluster.write("nested", &[("compose.yaml", &file)]);
            cluster.root(&format!("deploy -n {namespace} {}", directory.display()));
        };
        let run = |line: &str| cluster.root(&format!("exec -n {namespace} nested_app -- {line}"));
        deploy("./data/db:/db");
        run("touch /db/row");
        cluster.root(&format!("stack rm -n {namespace} nested"));

        deploy("./data:/all");
        assert_eq!(run("ls /all/db"), "row\n");
    }
}

pub(super) fn a_failed_hook_is_named(cluster: &Cluster) {
    let fields = format!("restart: 'no', post_start: [{{command: ls /absent}}], {QUICK}");
    let directory = cluster.write("hooked", &[("compose.yaml", &NOTES.replace("QUICK", &fields))]);
    let result = cluster.world.pontoon("a", &["deploy", directory.to_str().unwrap()]);
    assert_refused(result, &["post_start failed", "/absent"]);
}
