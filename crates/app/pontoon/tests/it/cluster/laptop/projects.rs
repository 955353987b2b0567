//! What a manager gets of a project.

use serde_json::{Value, json};

use super::{COMPOSE_FILE, DOCKERFILE, Laptop};
use crate::world::{run, wait_until};

/// The manager shares this disk, so it would find the file by itself.
pub(super) fn a_file_outside_of_the_project_is_sent_only_if_it_is_named(laptop: &Laptop) {
    laptop.write("../blog/.git", "");
    laptop.write("../blog/compose.yaml", "services: {web: {image: 'box:1', env_file: ../a.env}}");
    laptop.write("../a.env", "AUTHOR=${USER:?}");

    let refusal = laptop.pontoon("deploy ../blog --dry-run").expect_error();
    assert!(refusal.contains("add `--allow-path"), "{refusal}");

    let planned = laptop.pontoon("deploy ../blog --dry-run --allow-path ../a.env").expect_ok();
    assert!(planned.out.contains("plan for blog, from compose.yaml, ../a.env"), "{planned:?}");
    assert!(planned.err.contains("variables of this shell: USER"), "{planned:?}");
}

pub(super) fn a_deploy_needs_no_permission_to_watch(laptop: &Laptop) {
    let metadata = json!({"name": "unwatched"});
    let verbs = ["get", "list", "create", "update", "use"];
    let rule = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": verbs});
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    laptop.world.api_create("a", roles, &json!({"metadata": metadata, "rules": [rule]}));
    laptop.world.api_create("a", "/api/v1/namespaces", &json!({"metadata": metadata}));
    let pontoon = |line: &str| laptop.pontoon_as("otto", line).expect_ok();
    pontoon("login root@my-server --role unwatched --namespace unwatched");

    laptop.write("../quiet/compose.yaml", "services: {web: {image: 'box:1', scale: 0}}");
    let deployed = pontoon("deploy ../quiet");
    assert!(deployed.out.contains("quiet runs (deployment 1)"), "{deployed:?}");

    // Only the version has needed a stream.
    let streams = wait_until("the audit log has the deploy", || {
        let log = std::fs::read_to_string(laptop.world.data_dir("a").join("audit.log")).ok()?;
        let own = log.lines().filter(|line| line.contains("otto"));
        let events = own.filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let streams = events.filter(|event| event["responseStatus"]["code"] == 101);
        let paths = Vec::from_iter(streams.map(|event| event["requestURI"].to_string()));
        paths.iter().any(|path| path.contains("/projects/version")).then_some(paths)
    });
    assert!(!streams.iter().any(|path| path.contains("/projects/name")), "{streams:?}");
}

pub(super) fn a_preview_lacks_the_variable_file_of_its_parent(laptop: &Laptop) {
    let dockerfile = format!("{DOCKERFILE}COPY live.cfg /www/\n");
    laptop.write("../wiki/Dockerfile", &dockerfile);
    laptop.write("../wiki/compose.yaml", &COMPOSE_FILE.replace("shop", "wiki"));
    laptop.write("../wiki/page", "hello");
    laptop.write("../wiki/live.cfg", "KEY=live");
    laptop.pontoon("deploy ../wiki --env-file ../wiki/live.cfg").expect_ok();
    laptop.pontoon("preview enable --stack wiki --domain p.test").expect_ok();

    let refusal = laptop.pontoon("deploy ../wiki --preview draft").expect_error();
    assert!(refusal.contains("live.cfg") && refusal.contains("not found"), "{refusal}");
}

pub(super) fn files_for_another_context_change_nothing(laptop: &Laptop) {
    let both = "compose.yaml:staging.yaml";
    laptop.write("../pinned/compose.yaml", "services: {web: {build: ., scale: 0}}");
    laptop.write("../pinned/Dockerfile", "FROM box:1");
    laptop.write("../pinned/staging.yaml", "x-context: staging");

    let mut from_shell = laptop.command(super::OWNER, "deploy ../pinned");
    from_shell.env("COMPOSE_FILE", both);
    let mut results = vec![run(from_shell)];
    results.push(laptop.pontoon(&format!("deploy ../pinned --env COMPOSE_FILE={both}")));
    // Only the manager expands the variable.
    laptop.write("../pinned/.env", &format!("BOTH={both}\nCOMPOSE_FILE=$BOTH"));
    for options in ["", "--name pinned", "--name pinned --namespace pinned"] {
        results.push(laptop.pontoon(&format!("deploy ../pinned {options}")));
    }

    for result in results {
        let error = result.expect_error();
        assert!(error.contains("`x-context: staging`") && !error.contains("building"), "{error}");
    }
    for list in ["/api/v1/namespaces", "/apis/pontoon.io/v1/stacks"] {
        let objects = laptop.world.api_get("a", list).unwrap().to_string();
        assert!(!objects.contains("pinned"), "{objects}");
    }
    laptop.pontoon("deploy ../pinned --context my-server --dry-run").expect_ok();
}
