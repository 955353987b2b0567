//! Root deploys a stack on a manager after a deployer has changed it.

use serde_json::json;

use super::{Cluster, assert_refused, deploy_as_root, project};

const FILE: &str = "
services:
  web:
    build: ../lodge-source
    scale: 0
    environment: {KEY: '${KEY:?}'}
    env_file: [../lodge-etc/shared.env, '${EXTRA:-/dev/null}']
";

pub(in crate::cluster::deploy) fn a_deployers_variables_choose_no_file_of_root(cluster: &Cluster) {
    project(cluster, "lodge", FILE);
    cluster.write("lodge-source", &[("Dockerfile", "FROM box:1"), (".dockerignore", ".env")]);
    let files = [("shared.env", "A=1"), ("extra.env", "B=1"), ("secret.env", "C=only-for-root")];
    let secret = cluster.write("lodge-etc", &files).join("secret.env").display().to_string();

    // Root's own stored variables may lead anywhere.
    deploy_as_root(cluster, "lodge", "--env KEY=1 --env EXTRA=../lodge-etc/extra.env").expect_ok();
    deploy_as_root(cluster, "lodge", "--dry-run").expect_ok();

    let set_as_deployer = |name: &str, value: &str| {
        let variables = json!({"KEY": "2", name: value});
        // The variables of a deploy stay in the stack even if it fails, unlike those of `env set`.
        let request = format!("{name}-{}", value.len());
        let patch = json!([
            {"op": "add", "path": "/spec/version/variables", "value": variables},
            {"op": "add", "path": "/spec/request", "value": request},
            {"op": "add", "path": "/spec/images", "value": {"request": request, "resolveAll": true}},
        ]);
        let patch = patch.to_string();
        let args = ["--as", "dev", "patch", "stack", "lodge", "--type", "json", "--patch", &patch];
        cluster.world.kubectl("a", &args).expect_ok();
    };
    set_as_deployer("EXTRA", &secret);
    assert_refused(deploy_as_root(cluster, "lodge", ""), &["that dev stored", &secret]);

    // The default file uses this path, but the deployer cannot have it read in another role.
    set_as_deployer("COMPOSE_ENV_FILES", "../lodge-etc/shared.env");
    assert_refused(deploy_as_root(cluster, "lodge", ""), &["that dev stored", "shared.env"]);

    for name in ["COMPOSE_ENV_FILES", "COMPOSE_FILE", "EXTRA"] {
        set_as_deployer(name, &secret);
        assert_refused(deploy_as_root(cluster, "lodge", ""), &["that dev stored", "lodge-etc"]);
    }
    assert!(!cluster.kubectl("get stacks,stackdeployments -o json").contains("only-for-root"));
    deploy_as_root(cluster, "lodge", &format!("--dry-run --allow-path {secret}")).expect_ok();

    // The paths that the Compose file spells out need no option.
    set_as_deployer("OTHER", "1");
    deploy_as_root(cluster, "lodge", "").expect_ok();
    cluster.root("stack rm lodge");
}
