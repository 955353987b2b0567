//! What a viewer, a deployer and a pusher get. Their stack is `inn`; root's is `inn_safe`, whose
//! names begin like those of their own objects.

mod holders;
mod pusher;
mod reaches;
mod root_files;

use std::collections::BTreeSet;
use std::path::PathBuf;

use pontoon_model::grant;
use serde_json::{Value, json};

pub(super) use self::holders::{
    a_viewer_reads_no_value_and_changes_nothing, nobody_gives_a_grant_without_holding_it,
    only_holders_of_its_grants_touch_a_stack,
};
pub(super) use self::pusher::a_commit_waits_for_approval;
use self::reaches::{FILES, HARMLESS, OF_NODES, OF_OTHERS, OF_THE_PUBLIC, Reach, TAKEN};
pub(super) use self::root_files::a_deployers_variables_choose_no_file_of_root;
use super::{Cluster, QUICK, assert_refused};
use crate::cluster::kubectl::split_words;
use crate::world::{CommandOutput, text};

const SAFE: &str = r#"
services:
  db:
    {build: ., QUICK, secrets: [key], environment: [PASSWORD],
     volumes: ["data:/data", "more:/more", "<DIR>:/host:ro"],
     command: [sh, -c, "trap exit TERM; httpd -f -p 80 -h /host & wait"]}
volumes: {data: {}, more: {}}
secrets: {key: {file: key}}
"#;
const IDLE: &str = "services: {web: {image: 'box:1', scale: 0}}";
const PRIVILEGED: &str = "services: {web: {image: 'box:1', scale: 0, privileged: true}}";
const ADVICE: &str = "pontoon stack grant";

/// A row of a table as a Compose document, with the grant that it needs.
struct Attempt {
    file: String,
    need: String,
}

/// The directory that stands for the files of a node.
fn host_dir(cluster: &Cluster) -> String {
    cluster.write("host", &[("index.html", "of the node")]).display().to_string()
}

fn project(cluster: &Cluster, name: &str, file: &str) -> PathBuf {
    cluster.write(name, &[("compose.yaml", file)])
}

fn deploy_as_root(cluster: &Cluster, name: &str, options: &str) -> CommandOutput {
    let line = format!("deploy {} {options}", cluster.path(name).display());
    cluster.world.pontoon("a", &split_words(&line))
}

fn strings(list: &Value) -> BTreeSet<String> {
    list.as_array().into_iter().flatten().map(text).collect()
}

fn grants(cluster: &Cluster, stack: &str) -> BTreeSet<String> {
    strings(&cluster.stack(stack)["spec"]["grants"])
}

fn build_of_root(cluster: &Cluster) -> String {
    text(&cluster.stack("inn_safe")["spec"]["version"]["builds"]["db"]["image"])
}

/// The rows of the tables. Their documents can be joined to one file, and start no task.
fn attempts<const N: usize>(cluster: &Cluster, tables: [&[Reach]; N]) -> [Vec<Attempt>; N] {
    let id = |object: &str| cluster.docker(&format!("{object} --format {{{{.ID}}}}"));
    let names = [
        ("<DIR>", host_dir(cluster)),
        ("<ADDRESS>", cluster.own_address().to_string()),
        ("<CLASS>", cluster.kubectl("get storageclass -o jsonpath={.items[0].metadata.name}")),
        ("<BUILD>", build_of_root(cluster)),
        ("<NETWORK_ID>", id("network inspect backbone")),
        ("<SECRET_ID>", id("secret inspect payment")),
        ("<CONFIG_ID>", id("config inspect banner")),
        (
            "<STACK_SECRET>",
            cluster.docker("secret ls --filter name=inn_safe_key --format {{.Name}}"),
        ),
    ];

    let mut number = 0;
    let mut attempt = |(fields, sections, need): &Reach| {
        number += 1;
        let filled = |text: &str| {
            let text = text.replace('@', &number.to_string());
            names.iter().fold(text, |text, (name, value)| text.replace(name, value.trim()))
        };
        let service = format!("s@: {{<<: {{image: 'box:1', scale: 0}}, {fields}}}");
        let file = match fields.is_empty() {
            true => format!("{{{sections}}}\n"),
            false => format!("{{services: {{{service}}}, {sections}}}\n"),
        };
        Attempt { file: filled(&file), need: filled(need) }
    };
    tables.map(|table| table.iter().map(&mut attempt).collect())
}

fn joined<'a>(attempts: impl IntoIterator<Item = &'a Attempt>) -> String {
    Vec::from_iter(attempts.into_iter().map(|attempt| &*attempt.file)).join("---\n")
}

fn needs_of(attempts: &[Attempt]) -> BTreeSet<String> {
    attempts.iter().map(|attempt| attempt.need.clone()).collect()
}

/// Also makes the users and the objects that the other checks need.
pub(super) fn root_gets_what_its_file_needs(cluster: &Cluster) {
    cluster.add_user("viewer", "--role view");
    cluster.add_user("editor", "--role edit --namespace default");

    let (host, safe) = (host_dir(cluster), SAFE.replace("QUICK", QUICK));
    let directory = project(cluster, "inn_safe", &safe.replace("<DIR>", &host));
    cluster.write("inn_safe", &[("Dockerfile", "FROM box:1\nENV OWNER=root"), ("key", "hush-key")]);
    let shown = deploy_as_root(cluster, "inn_safe", "--env PASSWORD=hush-root").expect_ok().err;

    let grant = format!("host-path={host}:ro");
    assert!(shown.lines().any(|line| line.contains("granted") && line.contains(&grant)), "{shown}");
    assert_eq!(grants(cluster, "inn_safe"), [grant].into());
    let task = cluster.task("default", "inn_safe_db");
    assert_eq!(cluster.root(&format!("exec {task} -- cat /host/index.html")), "of the node");

    cluster.docker(&format!("secret create payment {}/key", directory.display()));
    cluster.docker(&format!("config create banner {host}/index.html"));
    cluster.docker("network create --driver overlay backbone");
    cluster.docker("volume create ledger");
    cluster.kubectl("create secret generic keys --from-literal auth=root");
    let claim = json!({"metadata": {"name": "claimed"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    cluster.world.api_create("a", "/api/v1/namespaces/default/persistentvolumeclaims", &claim);
}

pub(super) fn a_deployer_names_nothing_outside_the_stack(cluster: &Cluster) {
    let [harmless, public, of_others, of_nodes, taken] =
        attempts(cluster, [HARMLESS, OF_THE_PUBLIC, OF_OTHERS, OF_NODES, TAKEN]);
    let directory = cluster.write("inn", &FILES);
    let deploy = |user: &str, file: &str, options: &str| {
        project(cluster, "inn", file);
        cluster.pontoon_as(user, &directory, &format!("deploy {options}"))
    };

    let mut faults = Vec::new();
    for Attempt { file, need } in of_others.iter().chain(&of_nodes) {
        let CommandOutput { ok, err, .. } = deploy("dev", file, "--detach");
        let reason = format!("the stack needs the grants {};", grant::arguments([need]));
        if ok || !err.contains(&reason) || !err.contains(ADVICE) {
            faults.push(format!("{file}should need {need}: {err}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(cluster.stack("inn"), Value::Null);

    for Attempt { file, need: reason } in &taken {
        assert_refused(deploy("dev", file, ""), &[reason]);
    }
    deploy("dev", &joined(harmless.iter().chain(&public)), "").expect_ok();
    assert_eq!(grants(cluster, "inn"), needs_of(&public));
    assert_eq!(cluster.docker("stack services inn_safe --format {{.Name}}"), "inn_safe_db\n");

    // The same files get through for those who hold the grants. The commit's check deploys them.
    let error = deploy("editor", &joined(of_others.iter().chain(&of_nodes)), "").expect_error();
    let is_lacking = |row: &Attempt| error.contains(&grant::arguments([&row.need]));
    assert!(of_nodes.iter().all(is_lacking) && !of_others.iter().any(is_lacking), "{error}");
    deploy("editor", &joined(&of_others), "--detach").expect_ok();
    let granted = grants(cluster, "inn");
    assert!(of_others.iter().all(|row| granted.contains(&row.need)), "{granted:?}");
    cluster.root("stack rm inn");
}

pub(super) fn a_deployer_stays_in_the_namespace(cluster: &Cluster) {
    cluster.kubectl("create namespace crew");
    cluster.add_user("mate", "--role pontoon:deployer --namespace crew");
    let directory = project(cluster, "boat", IDLE);
    let mate = |line: &str| cluster.pontoon_as("mate", &directory, line);

    for line in [
        "deploy -n default",
        "deploy -n new",
        "stack show inn_safe -n default",
        "stack ls -A",
        "registry ls -n default",
    ] {
        assert_refused(mate(line), &["mate", "cannot"]);
    }
    assert!(!cluster.kubectl("get namespaces -o name").contains("/new"));

    let id =
        |object: &str| cluster.docker(&format!("{object} --format {{{{.ID}}}}")).trim().to_owned();
    let build = build_of_root(cluster);
    let external = |kind: &str, name: &str| {
        let service = format!("image: 'box:1', scale: 0, {kind}: [far]");
        format!(
            "services: {{web: {{{service}}}}}\n{kind}: {{far: {{external: true, name: '{name}'}}}}"
        )
    };
    let built = |dockerfile: &str| {
        format!(
            "services: {{web: {{scale: 0, build: {{dockerfile_inline: {}}}}}}}",
            json!(dockerfile)
        )
    };
    for (file, reason) in [
        (external("networks", "backbone"), "network=backbone"),
        (external("networks", &id("network inspect backbone")), "network=backbone"),
        (external("secrets", "payment"), "secret=payment"),
        (IDLE.replace("box:1", &build), "image=stack.local/inn_safe/db"),
        (built(&format!("FROM {build}")), "namespace"),
        (built(&format!("FROM box:1\nCOPY --from={build} /bin/busybox /")), "namespace"),
    ] {
        project(cluster, "boat", &file);
        let error = mate("deploy -n crew").expect_error();
        assert!(error.contains(reason), "{file}: {error}");
    }

    // Grants do not lead out of the namespace either.
    cluster.kubectl("-n crew create rolebinding edit --clusterrole edit --user mate");
    for (file, reason) in [
        (external("networks", &id("network inspect backbone")), "backbone was not found"),
        (external("secrets", &id("secret inspect payment")), "not found"),
        (external("configs", &id("config inspect banner")), "not found"),
    ] {
        project(cluster, "boat", &file);
        assert_refused(mate("deploy -n crew"), &[reason]);
    }

    // Its own objects get through. Here, the name of root's volume is that of a new claim.
    let file = built("FROM box:1")
        + "\n---\nservices: {web: {volumes: ['safe_data:/v']}}\nvolumes: {safe_data: {}}";
    project(cluster, "boat", &file);
    mate("deploy -n crew --name inn").expect_ok();
    assert!(cluster.kubectl("-n crew get pvc -o name").contains("inn-safe-data"));
    assert_refused(mate("volume restore inn_safe_data -n crew"), &["crew/inn-safe-data"]);
}

pub(super) fn a_stack_of_docker_is_not_taken_over(cluster: &Cluster) {
    let file = "version: '3.8'\nservices: {web: {image: 'box:1', deploy: {replicas: 0}}}";
    let directory = project(cluster, "legacy", file);
    let path = directory.join("compose.yaml");
    cluster.docker(&format!("stack deploy --resolve-image never -c {} legacy", path.display()));

    // A stack without that service would remove it.
    for file in [IDLE.replace("web", "other"), IDLE.to_owned()] {
        project(cluster, "legacy", &file);
        assert_refused(cluster.dev(&directory, "deploy"), &["service=legacy_web", ADVICE]);
    }
    deploy_as_root(cluster, "legacy", "").expect_ok();
    assert_eq!(cluster.docker("stack services legacy --format {{.Name}}"), "legacy_web\n");
}

pub(super) fn a_project_has_limits(cluster: &Cluster) {
    let list = |count: usize, item: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..count).map(item)).join(", ")
    };
    let service = |fields: &str| format!("{{image: 'box:1', scale: 0, {fields}}}");
    let mounts = |count| {
        format!("web: {}", service(&format!("volumes: [{}]", list(count, &|n| format!("/{n}")))))
    };
    let deploy = |services: &str| {
        let directory = project(cluster, "large", &format!("services: {{{services}}}"));
        cluster.dev(&directory, "deploy --detach")
    };

    for (services, reason) in [
        (list(501, &|n| format!("s{n}: {}", service(""))), "at most 500 services"),
        (
            list(6, &|n| format!("s{n}: {}", service("ports: [2000-2999]"))),
            "at most 5000 published ports",
        ),
        (mounts(251), "at most 250 entries"),
    ] {
        assert_refused(deploy(&services), &[reason]);
    }
    deploy(&mounts(250)).expect_ok();
}

pub(super) fn grants_do_not_lift_pod_security(cluster: &Cluster) {
    let directory = project(cluster, "free", PRIVILEGED);
    assert_refused(cluster.dev(&directory, "deploy"), &["privilege=privileged", ADVICE]);

    cluster.kubectl("create namespace strict");
    cluster.kubectl("label namespace strict pod-security.kubernetes.io/enforce=baseline");
    assert_refused(deploy_as_root(cluster, "free", "-n strict"), &["violates PodSecurity"]);
}
