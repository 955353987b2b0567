//! Stacks with images of the registry, and the logins of their namespaces.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{Cluster, HTPASSWD, IMAGE, REGISTRY_ADDRESS};
use crate::cluster::deploy::repository::Repository;
use crate::cluster::kubectl::{Kubectl, assert_contains, split_words};
use crate::world::{CommandOutput, binary, run, text, wait_until};

const PASSWORD: &str = "open sesame";
const COMMAND: &str = "command: [sh, -c, 'trap exit TERM; sleep 1000 & wait']";

fn pontoon(kubectl: &Kubectl, line: &str) -> CommandOutput {
    kubectl.world.pontoon("a", &split_words(line))
}

/// Deploys the stack `shop` with these services.
fn deploy(kubectl: &Kubectl, options: &str, services: &[String]) -> CommandOutput {
    let directory = kubectl.world.machine_dir("a").join("shop");
    fs::create_dir_all(&directory).unwrap();
    let file = format!("services: {{{}}}", services.join(", "));
    fs::write(directory.join("compose.yaml"), file).unwrap();
    pontoon(kubectl, &format!("deploy {} {options}", directory.display()))
}

fn service(name: &str, image: &str, replicas: u32) -> String {
    let deploy = format!("deploy: {{replicas: {replicas}, update_config: {{monitor: 1ms}}}}");
    format!("{name}: {{image: '{image}', {COMMAND}, {deploy}}}")
}

fn log_in(kubectl: &Kubectl, namespace: &str) {
    let line =
        format!("registry login {REGISTRY_ADDRESS} -n {namespace} --username me --password-stdin");
    kubectl.world.pontoon_with_input("a", &split_words(&line), PASSWORD).expect_ok();
}

fn logins(kubectl: &Kubectl, namespace: &str) -> String {
    pontoon(kubectl, &format!("registry ls -n {namespace} -o json")).expect_ok().out
}

#[track_caller]
fn assert_needs_login(result: CommandOutput) {
    let error = result.expect_error();
    assert_contains(&error, "team/box");
    assert_contains(&error, "without credentials");
}

pub(super) fn a_login_serves_only_its_namespace(Cluster { kubectl, .. }: &Cluster) {
    let web = [service("web", IMAGE, 1)];
    assert_needs_login(deploy(kubectl, "-n ours", &web));
    assert_eq!(kubectl.run_with_warnings("-n ours get deployments -o name"), "");

    log_in(kubectl, "ours");
    let listed = logins(kubectl, "ours");
    assert!(listed.contains(REGISTRY_ADDRESS) && !listed.contains(PASSWORD), "{listed}");
    deploy(kubectl, "-n ours", &web).expect_ok();
    let history = kubectl.world.json("a", &["stack", "history", "shop", "-n", "ours"]);
    assert_contains(&text(&history["deployments"][0]["images"]["web"]), "@sha256:");

    // The node has the image by now.
    assert_needs_login(deploy(kubectl, "-n theirs", &web));
    let pinned = text(&history["deployments"][0]["images"]["web"]);
    let cached = service("web", &pinned, 1).replacen('{', "{pull_policy: never, ", 1);
    assert_needs_login(deploy(kubectl, "-n theirs", &[cached]));
    assert!(!logins(kubectl, "theirs").contains(REGISTRY_ADDRESS));
}

pub(super) fn a_wrong_image_changes_no_service(Cluster { kubectl, .. }: &Cluster) {
    let workloads =
        || kubectl.run("-n ours get deployments -o jsonpath={.items[*].metadata.generation}");
    let (before, wrong) = (workloads(), format!("{IMAGE}1"));

    for services in [
        vec![service("web", &wrong, 1)],
        vec![service("web", IMAGE, 2), service("worker", &wrong, 1)],
    ] {
        let error = deploy(kubectl, "-n ours", &services).expect_error();
        assert_contains(error.rsplit("error: ").next().unwrap(), &wrong);
        assert_eq!(workloads(), before, "{error}");
    }
}

pub(super) fn a_commit_is_built_with_the_login(Cluster { kubectl, .. }: &Cluster) {
    let repository = Repository::new(&kubectl.world, "blog");
    let compose = "services: {web: {build: {context: ., pull: true}, deploy: {replicas: 0}}}";
    repository.push(&[("compose.yaml", compose), ("Dockerfile", &format!("FROM {IMAGE}"))]);
    let follow = |namespace: &str| {
        pontoon(kubectl, &format!("deploy -n {namespace} --poll 0 {}", repository.options()))
    };

    follow("ours").expect_ok();
    assert_needs_login(follow("theirs"));
}

pub(super) fn deploy_stores_the_clients_login(Cluster { kubectl, .. }: &Cluster) {
    let login = json!({"auth": STANDARD.encode(format!("me:{PASSWORD}"))});
    let config = json!({"auths": {REGISTRY_ADDRESS: login, "unused.test": login}});
    let directory = kubectl.world.client_config_dir();
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("config.json"), config.to_string()).unwrap();
    let web = [service("web", IMAGE, 0)];

    assert_needs_login(deploy(kubectl, "-n mine --no-registry-auth", &web));
    assert!(!logins(kubectl, "mine").contains(REGISTRY_ADDRESS));

    let shown = deploy(kubectl, "-n mine", &web).expect_ok().err;
    let says_so = |line: &str| line.contains("credentials") && line.contains(REGISTRY_ADDRESS);
    assert!(shown.lines().any(says_so), "{shown}");
    let listed = logins(kubectl, "mine");
    assert!(listed.contains(REGISTRY_ADDRESS) && !listed.contains("unused.test"), "{listed}");

    assert_contains(&listed, "/team/box");
    let secrets = kubectl.run_with_warnings("-n mine get secrets -o name");
    assert!(!secrets.contains("logins"), "{secrets}");

    // A teammate has no `docker login`.
    fs::remove_dir_all(directory).unwrap();
    deploy(kubectl, "-n mine", &[service("web", IMAGE, 1)]).expect_ok();
    let below = [service("web", &IMAGE.replace("box", "box/next"), 0)];
    assert_needs_login(deploy(kubectl, "-n mine --name other", &below));
    let dry_run = format!("registry logout {REGISTRY_ADDRESS} -n mine --dry-run");
    pontoon(kubectl, &dry_run).expect_ok();
    pontoon(kubectl, &format!("registry logout {REGISTRY_ADDRESS} -n mine")).expect_ok();
    assert!(pontoon(kubectl, &dry_run).expect_error().contains("has no registry credentials"));
    assert_needs_login(deploy(kubectl, "-n mine --name other", &web));
}

/// A helper for one registry is how people log in to Amazon ECR and Google Artifact Registry.
pub(super) fn deploy_runs_a_credential_helper(Cluster { kubectl, .. }: &Cluster) {
    let directory = kubectl.world.machine_dir("a").join("helped");
    fs::create_dir_all(&directory).unwrap();
    let helper = directory.join("docker-credential-cloud");
    let answer = json!({"Username": "me", "Secret": PASSWORD});
    fs::write(&helper, format!("#!/bin/sh\necho '{answer}'\n")).unwrap();
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755)).unwrap();
    let config = json!({"credHelpers": {REGISTRY_ADDRESS: "cloud"}});
    fs::write(directory.join("config.json"), config.to_string()).unwrap();
    let file = format!("services: {{{}}}", service("web", IMAGE, 0));
    fs::write(directory.join("compose.yaml"), file).unwrap();

    let mut deploy = Command::new(binary());
    deploy.arg("--run-dir").arg(kubectl.world.run_dir("a"));
    deploy.args(["deploy", "-n", "helped"]).arg(&directory);
    deploy.env("DOCKER_CONFIG", &directory).env("PATH", &directory);
    run(deploy).expect_ok();
    assert_contains(&logins(kubectl, "helped"), REGISTRY_ADDRESS);
}

pub(super) fn a_revoked_login_is_a_problem_until_it_is_removed(Cluster { kubectl, .. }: &Cluster) {
    let world = &kubectl.world;
    let is_reported = || {
        world.run_job("a", "conditions");
        pontoon(kubectl, "problems -o json").out.contains("in namespace revoked")
    };
    kubectl.run("create namespace revoked");
    log_in(kubectl, "revoked");
    world.run_job("a", "registry-credentials");
    assert!(!is_reported());

    // The registry reads this file again when it changes.
    let passwords = world.machine_dir("a").join("htpasswd");
    fs::write(&passwords, HTPASSWD.replace("me:", "you:")).unwrap();
    world.run_job("a", "registry-credentials");
    fs::write(&passwords, HTPASSWD).unwrap();
    wait_until("the rejected login is a problem", || is_reported().then_some(()));

    pontoon(kubectl, &format!("registry logout {REGISTRY_ADDRESS} -n revoked")).expect_ok();
    world.run_job("a", "registry-credentials");
    wait_until("the problem has ended", || (!is_reported()).then_some(()));
}
