//! The everyday commands, and what a deploy shows on a terminal.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{
    Cluster, QUICK, SITE, assert_refused, build_box, changes, copies, guides, outcomes, procfile,
    protection, removal, scaling,
};
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::harness::{require, scenario};
use crate::world::{binary, cluster_of_managers, run, wait_until};

scenario!(one_server: set_up => [
    guides::their_commands_print_what_they_show,
    procfile::its_workers_run_and_get_sigterm,
    removal::only_the_same_project_gets_its_variables_back,
    protection::a_new_domain_leaves_no_way_around,
    changes::seven_deploys_are_seven_entries_that_outlive_the_stack,
    changes::kubectl_and_docker_are_recorded,
    copies::files_go_in_and_out_as_the_containers_user,
    outcomes::a_command_reports_the_deployment_with_its_change,
    outcomes::a_refused_value_does_not_stay,
    scaling::limits_reach_the_container_and_outlast_a_deploy,
    a_terminal_asks_first,
    every_command_finds_the_same_service,
    adjustments_run_no_migration_and_last,
    a_terminal_shows_only_the_log_that_matters (after adjustments_run_no_migration_and_last),
    the_contexts_namespace_counts (after adjustments_run_no_migration_and_last),
    only_an_unused_volume_is_removed (after adjustments_run_no_migration_and_last),
]);

const URL: &str = "https://shop.test/";

fn set_up() -> Option<Cluster> {
    for program in ["busybox", "curl", "docker", "kubectl", "python3"] {
        require(program);
    }
    let cluster = Cluster { world: cluster_of_managers(&["a"])? };
    build_box(&cluster);
    let file = cluster.path("dev.yaml");
    cluster.root(&format!(
        "user add dev --role pontoon:deployer --namespace default --file {}",
        file.display()
    ));
    Some(cluster)
}

fn write_shop(cluster: &Cluster, page: &str) -> PathBuf {
    let file = format!(
        "services:
  web: {{build: ., x-ports: ['shop.test:8080/https'], x-pre_deploy: {{command: echo migrated}}, {QUICK}}}
  worker: {{build: ., command: sleep 999, {QUICK}}}
  db: {{image: box:1, command: [sh, -c, 'touch /data/rows; sleep 999'], volumes: ['data:/data'], {QUICK}}}
volumes: {{data: {{}}}}"
    );
    cluster.write("shop", &[("compose.yaml", &file), ("Dockerfile", SITE), ("page", page)])
}

/// Two stacks have a `web`, and a third stack has that name.
fn every_command_finds_the_same_service(cluster: &Cluster) {
    let deploy = |name: &str| {
        let service = format!(
            "{{image: box:1, command: [sh, -c, 'echo of-{name}; sleep 999'], \
             environment: {{OWNER: {name}}}, {QUICK}}}"
        );
        let file = format!("services:\n  web: {service}\n  clock: {service}");
        let directory = cluster.write(name, &[("compose.yaml", &file)]);
        cluster.dev(&directory, "deploy").expect_ok();
        directory
    };
    let [north, ..] = ["north", "south", "web"].map(deploy);
    let inside = |line: &str| cluster.dev(&north, line);
    let outside = |line: &str| cluster.dev(Path::new("/"), line);

    let pod = cluster.task("default", "north_web");
    let services = cluster.dev_json("service ls --stack north");
    let workload = services["services"][1]["workload"].as_str().unwrap();
    for name in
        ["", "web", "web.1", "north_web", "north_web.1", "default/north_web", workload, &pod]
    {
        for result in [
            inside(&format!("exec {name} -- env")),
            outside(&format!("exec {name} --stack north -- env")),
        ] {
            assert!(result.expect_ok().out.contains("OWNER=north\n"), "{name}");
        }
        let pods = inside(&format!("ps {name}")).expect_ok().out;
        assert!(pods.contains("\nweb.1 ") && !pods.contains("south"), "{name}: {pods}");
    }
    assert!(inside("exec south_web env").expect_ok().out.contains("OWNER=south\n"));
    assert_refused(inside("exec south_web --stack north -- true"), &["north has no service"]);
    wait_until("both services have logged", || {
        let log = inside("logs").expect_ok().out;
        (log.contains("web.1 | of-north") && log.contains("clock.1 | of-north")).then_some(())
    });

    let plan = outside("restart south_clock.1 --dry-run").expect_ok().out;
    assert!(plan.contains("plan for south") && plan.contains("service  clock"), "{plan}");
    assert_eq!(inside("stack history south --stack north").code, Some(2));
    assert_refused(inside("stack stop clock"), &["`pontoon scale clock=0 --stack north`"]);

    cluster.write("north", &[("compose.yaml", "services: [")]);
    assert!(inside("ps").expect_ok().out.contains("south"), "a broken project limits no list");
    deploy("north");

    assert!(cluster.root("service rm clock --stack north --dry-run").contains("north_clock"));
    for line in ["stack rm", "stack stop"] {
        assert_refused(inside(line), &["north", "--yes"]);
    }
    assert!(inside("stack rm --dry-run").expect_ok().out.contains("removes the stack north"));
    assert_eq!(cluster.state("north"), "Succeeded");
    for line in ["stack rm --yes", "stack rm south", "stack rm --stack web"] {
        inside(line).expect_ok();
    }
}

fn adjustments_run_no_migration_and_last(cluster: &Cluster) {
    let directory = write_shop(cluster, "one");
    let dev = |line: &str| cluster.dev(&directory, line).expect_ok().err;
    let log = dev("deploy");
    assert!(log.contains("migrated") && log.matches("COPY page").count() == 1, "{log}");

    let db = cluster.task("default", "shop_db");
    let worker = cluster.task("default", "shop_worker");
    for line in ["scale web=2", "restart worker", "maintenance on"] {
        let log = dev(line);
        assert!(!log.contains("migrated") && !log.contains("warning"), "{line}: {log}");
    }
    wait_until("the worker is replaced", || {
        (cluster.task("default", "shop_worker") != worker).then_some(())
    });
    assert_eq!(cluster.task("default", "shop_db"), db);
    assert_refused(cluster.dev(&directory, "scale db=2"), &["shop_data", "--yes"]);

    write_shop(cluster, "two");
    dev("deploy");
    assert!(cluster.get("a", URL, &[]).contains("Down for maintenance"));
    dev("maintenance off");
    assert_eq!(cluster.get("a", URL, &[]), "two 200");

    dev("rollback");
    assert_eq!(cluster.get("a", URL, &[]), "one 200");
    let pods = cluster.dev_json("ps shop_web");
    let pods = pods["items"].as_array().unwrap().iter();
    assert_eq!(pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()).count(), 2);
    assert_eq!(cluster.state("shop"), "Succeeded");

    dev("domain add www.shop.test");
    assert_eq!(cluster.get("a", "https://www.shop.test/", &[]), "one 200");
}

/// The lines that a command leaves on a terminal, without the progress that it has overwritten.
fn on_terminal(cluster: &Cluster, directory: &Path, line: &str) -> String {
    let mut script = Command::new(require("script"));
    script.args(["--quiet", "--command", &format!("\"$BINARY\" {line}"), "/dev/null"]);
    script.env("BINARY", binary()).env("TERM", "xterm").env("SHELL", "/bin/sh").env("CI", "false");
    script.env("PONTOON_RUN_DIR", cluster.path("none")).env("KUBECONFIG", cluster.path("dev.yaml"));
    let mut script = with_deadline(&script, 3 * DEADLINE);
    script.current_dir(directory);

    let printed = run(script).out;
    Vec::from_iter(printed.lines().filter_map(|line| line.rsplit("\x1b[2K").next())).join("\n")
}

fn a_terminal_asks_first(cluster: &Cluster) {
    // The end of the input is a no.
    let ask = |line: &str| on_terminal(cluster, Path::new("/"), line);
    let asked = ask("registry logout ghcr.io");
    assert!(asked.contains("Continue? [y/N]") && asked.contains("canceled"), "{asked}");
    let confirmed = ask("registry logout ghcr.io --yes");
    assert!(confirmed.contains("has no registry credentials"), "{confirmed}");
}

fn a_terminal_shows_only_the_log_that_matters(cluster: &Cluster) {
    let directory = write_shop(cluster, "three");
    let shown = on_terminal(cluster, &directory, "deploy");
    assert!(shown.contains("shop runs at") && !shown.contains("COPY page"), "{shown}");
    assert!(shown.lines().count() <= 12, "{shown}");
    assert!(cluster.root("ps shop").contains("\nweb.2 "));

    let broken = "FROM box:1\nRUN echo fine-$((1+1))\nRUN echo broken-$((1+2)); false";
    cluster.write("shop", &[("Dockerfile", broken)]);
    let shown = on_terminal(cluster, &directory, "deploy");
    assert!(shown.contains("broken-3") && !shown.contains("fine-2"), "{shown}");
    assert!(on_terminal(cluster, &directory, "deploy --verbose --no-cache").contains("fine-2"));
}

/// Sam's kubeconfig selects `staging`, and he also has a role in `default`, where `shop` runs.
fn the_contexts_namespace_counts(cluster: &Cluster) {
    cluster.world.api_create("a", "/api/v1/namespaces", &json!({"metadata": {"name": "staging"}}));
    for (namespace, file) in [("default", "sam-default.yaml"), ("staging", "sam.yaml")] {
        let file = cluster.path(file);
        let file = file.display();
        cluster.root(&format!("user add sam --role edit --namespace {namespace} --file {file}"));
    }
    let file = format!("services:\n  web: {{image: box:1, command: sleep 999, {QUICK}}}");
    let blog = cluster.write("blog", &[("compose.yaml", &file)]);
    let sam = |line: &str| cluster.pontoon_as("sam", &blog, line);

    for line in ["env list --stack shop", "ps shop_db", "logs shop_worker"] {
        let notes = sam(line).expect_ok().err;
        assert!(notes.contains("namespace: default (staging doesn't have"), "{line}: {notes}");
    }

    assert!(sam("deploy").expect_ok().err.contains("namespace: staging"));
    assert!(cluster.stack("blog").is_null());
    for line in ["stack ls", "ps", "ps web"] {
        let list = sam(line).expect_ok().out;
        assert!(list.contains("blog") && !list.contains("shop"), "{line}: {list}");
    }
    sam("stack rm blog").expect_ok();

    sam("deploy --name shop -n staging").expect_ok();
    for line in [
        "deploy --name shop",
        "env set A=b --stack shop",
        "db ls --stack shop",
        "rollback shop",
        "stack rm shop",
        "updates apply --all",
        // Only production has these, but they belong to a stack that staging has too.
        "exec shop_db -- true",
        "volume rm shop_data",
        "backup now shop_data",
    ] {
        assert_refused(sam(line), &["could be in", "add `-n staging` or `-n default`"]);
    }
    sam("stack rm shop -n staging").expect_ok();
    assert_eq!(cluster.stack("shop")["metadata"]["name"], "shop");
}

fn only_an_unused_volume_is_removed(cluster: &Cluster) {
    let remove = || cluster.world.pontoon("a", &["volume", "rm", "shop_data"]);
    assert_refused(cluster.dev(Path::new("/"), "volume rm shop_data"), &["persistentvolumeclaims"]);
    assert_refused(remove(), &["in use by shop_db"]);
    cluster.root("stack stop shop");
    wait_until("the replica is gone", || remove().expect_error().contains("--force").then_some(()));

    cluster.root("stack rm shop");
    wait_until("the removed stack needs the volume", || {
        cluster.root("volume ls").contains("removed stack shop").then_some(())
    });
    remove().expect_ok();
    assert!(!cluster.root("volume ls -o json").contains("shop_data"));

    let directory = write_shop(cluster, "again");
    let plan = cluster.dev(&directory, "deploy --dry-run").expect_ok();
    assert!(format!("{}{}", plan.out, plan.err).contains("shop_data starts empty"), "{}", plan.err);
    assert_refused(
        cluster.dev(&directory, "volume undelete shop_data"),
        &["persistentvolumeclaims"],
    );
    cluster.root("volume undelete shop_data");
    cluster.dev(&directory, "deploy").expect_ok();
}
