//! Who may read, change and enter a stack, and give it grants.

use std::path::Path;

use serde_json::{Value, json};

use super::{ADVICE, IDLE, PRIVILEGED, grants, host_dir, project};
use crate::cluster::deploy::repository::Repository;
use crate::cluster::deploy::{Cluster, assert_refused};
use crate::world::CommandOutput;

const PRIVILEGE: &str = "privilege=privileged";

/// Creates an object of the group `pontoon.io` with kubectl.
fn create(cluster: &Cluster, user: &str, kind: &str, object: &Value) -> CommandOutput {
    let mut object = object.clone();
    (object["apiVersion"], object["kind"]) = (json!("pontoon.io/v1"), json!(kind));
    let file = cluster.write("forged", &[("object.json", &object.to_string())]).join("object.json");
    cluster.kubectl_as(user, &format!("create -f {}", file.display()))
}

fn patch(cluster: &Cluster, user: &str, stack: &str, patch: &Value) -> CommandOutput {
    let file = cluster.write("forged", &[("patch.json", &patch.to_string())]).join("patch.json");
    let line = format!("patch stack {stack} --type merge --patch-file {}", file.display());
    cluster.kubectl_as(user, &line)
}

pub(in crate::cluster::deploy) fn a_viewer_reads_no_value_and_changes_nothing(cluster: &Cluster) {
    let kinds = "all,configmaps,controllerrevisions,events,pvc";
    let seen = cluster.kubectl_as("viewer", &format!("get {kinds} -A -o yaml")).expect_ok().out;
    assert!(seen.contains("inn_safe_db"));
    assert_eq!(Vec::from_iter(seen.lines().filter(|line| line.contains("hush-"))), [""; 0]);
    assert!(cluster.kubectl("get stack inn_safe -o yaml").contains("hush-root"));

    let task = cluster.task("default", "inn_safe_db");
    for line in
        ["get stacks", "get stackdeployments", "get secrets", &format!("exec {task} -- env")]
    {
        assert_refused(cluster.kubectl_as("viewer", line), &[r#"User "viewer" cannot"#]);
    }
    let directory = project(cluster, "view", IDLE);
    for line in ["deploy", "stack show inn_safe", "stack logs inn_safe", "registry ls"] {
        assert_refused(cluster.pontoon_as("viewer", &directory, line), &["viewer", "cannot"]);
    }
}

pub(in crate::cluster::deploy) fn only_holders_of_its_grants_touch_a_stack(cluster: &Cluster) {
    let grant = format!("host-path={}:ro", host_dir(cluster));
    let (directory, before) = (project(cluster, "usurper", IDLE), cluster.stack("inn_safe"));
    for line in [
        "deploy --name inn_safe",
        "env set --stack inn_safe PASSWORD=known",
        "domain add --no-site-check --stack inn_safe safe.test db:80",
        "stack redeploy inn_safe",
        "rollback inn_safe --to 1",
        &format!("stack revoke inn_safe {grant}"),
        "stack rm inn_safe",
    ] {
        let error = cluster.dev(&directory, line).expect_error();
        assert!(error.contains(&grant), "{line}: {error}");
    }
    // An owner that does not exist would have the stack collected.
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "none", "uid": "none"});
    for change in
        [json!({"spec": {"grants": null}}), json!({"metadata": {"ownerReferences": [owner]}})]
    {
        assert_refused(patch(cluster, "editor", "inn_safe", &change), &[&grant]);
    }
    assert_refused(cluster.kubectl_as("dev", "delete stack inn_safe"), &[&grant]);
    let all = "delete --raw /apis/pontoon.io/v1/namespaces/default/stacks?fieldSelector=metadata.name=inn_safe";
    assert_refused(cluster.kubectl_as("dev", all), &[&grant]);
    assert_eq!(cluster.stack("inn_safe")["spec"], before["spec"]);

    let task = cluster.task("default", "inn_safe_db");
    let enter = |task: &str| {
        [
            format!("exec {task} -- true"),
            format!("attach {task}"),
            format!("port-forward {task} :80"),
        ]
    };
    for line in enter(&task) {
        assert_refused(cluster.kubectl_as("editor", &line), &[&grant]);
    }
    for line in ["exec inn_safe_db -- true", "exec --new inn_safe_db -- true"] {
        assert_refused(cluster.dev(&directory, line), &[&grant]);
    }

    // A role can give that one grant.
    let rule = json!({"apiGroups": ["pontoon.io"], "resources": ["grants/host-path"], "verbs": ["use"],
        "resourceNames": [grant.split_once('=').unwrap().1]});
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    cluster.world.api_create("a", roles, &json!({"metadata": {"name": "host"}, "rules": [rule]}));
    cluster.kubectl("create rolebinding host --role host --user editor");
    cluster.kubectl_as("editor", &enter(&task)[0]).expect_ok();
    patch(cluster, "editor", "inn_safe", &json!({"spec": {"timeoutSeconds": 200}})).expect_ok();
    cluster.kubectl("delete rolebinding host");
}

pub(in crate::cluster::deploy) fn nobody_gives_a_grant_without_holding_it(cluster: &Cluster) {
    let directory = project(cluster, "climber", IDLE);
    let dev = |line: &str| cluster.dev(&directory, line);
    dev("deploy --detach --grant port=8400").expect_ok();
    for grant in [PRIVILEGE, "volume=inn_safe_data", "secret=*"] {
        assert_refused(dev(&format!("stack grant climber {grant}")), &[grant]);
        assert_refused(dev(&format!("deploy --grant {grant}")), &[grant]);
    }
    dev("stack grant climber domain=climber.test").expect_ok();
    dev("stack revoke climber port=8400").expect_ok();
    assert_eq!(grants(cluster, "climber"), ["domain=climber.test".to_owned()].into());

    // Without any grants, it would pass for an old stack, which gets what it uses.
    let version = json!({"files": {"compose.yaml": PRIVILEGED}});
    for spec in [json!({"grants": [PRIVILEGE]}), json!({"version": version, "grants": null})] {
        assert_refused(patch(cluster, "dev", "climber", &json!({ "spec": spec })), &[PRIVILEGE]);
        let stack = json!({"metadata": {"name": "forged"}, "spec": spec});
        assert_refused(create(cluster, "dev", "Stack", &stack), &[PRIVILEGE]);
    }
    let deployment = json!({"metadata": {"name": "climber-9", "labels": {"pontoon.io/stack": "climber"}},
        "spec": {"stack": "climber", "number": 9, "user": "admin", "version": version}});
    assert_refused(create(cluster, "editor", "StackDeployment", &deployment), &["cannot create"]);

    let names =
        ["author", "changed-by", "first-commit-grants"].map(|name| format!("pontoon.io/{name}"));
    let forged = Value::from_iter(names.into_iter().zip(["admin", "admin", "privilege"]));
    let change = json!({"metadata": {"annotations": forged}, "spec": {"timeoutSeconds": 200}});
    patch(cluster, "dev", "climber", &change).expect_ok();
    let stored = cluster.stack("climber?showBookkeeping=true");
    let annotations = stored["metadata"]["annotations"].to_string();
    assert!(annotations.contains("dev"), "{annotations}");
    assert!(!annotations.contains("admin") && !annotations.contains("privilege"), "{annotations}");

    // The first commit gets only what the person holds who has named the repository.
    cluster.kubectl("create rolebinding builder --clusterrole pontoon:deployer --user editor");
    let repository = Repository::new(&cluster.world, "climber");
    repository.push(&[("compose.yaml", PRIVILEGED)]);
    let follow = format!("deploy --poll 0 {}", repository.options());
    assert_refused(cluster.pontoon_as("editor", Path::new("/"), &follow), &[PRIVILEGE, ADVICE]);
    assert_eq!(cluster.state("climber"), "AwaitingApproval");
    assert!(!grants(cluster, "climber").contains(PRIVILEGE));
    cluster.root("stack rm climber");
}
