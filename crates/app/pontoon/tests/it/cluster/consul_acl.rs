//! Consul ACLs in a real cluster, also with the original `consul` command if it is available, and
//! the permissions while ACLs are disabled.

use serde_json::{Value, json};

use super::consul::command::consul_binary;
use super::consul::{NAMES, consul_cluster, curl, get, lookup, put};
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, text, wait_until};

/// Sends a request to Consul's API as an unprivileged user of a machine. Returns the status code
/// and the body.
pub(super) fn unprivileged_request(
    world: &World,
    at: &str,
    method: &str,
    path: &str,
) -> (String, String) {
    let url = format!("127.0.0.1:8500/v1/{path}");
    require("curl");
    let setpriv = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    let curl = ["curl", "-s", "--max-time", "60", "-w", "\n%{http_code}", "-X", method, &url];
    // curl prints the status code in the last line.
    let output = world.run_inside(at, &[&setpriv[..], &curl].concat()).expect_ok().out;
    let (body, code) = output.rsplit_once('\n').unwrap();
    (code.to_owned(), body.to_owned())
}

/// The token of a request that has none. It has the permissions of the anonymous token.
pub(super) const NO_TOKEN: &str = "";

/// The status code of a GET request with a token, or 000 while no server listens.
pub(super) fn status_code(world: &World, at: &str, path: &str, token: &str) -> String {
    let (url, header) = (format!("127.0.0.1:8500/v1/{path}"), format!("X-Consul-Token: {token}"));
    curl(world, at, &["-o", "/dev/null", "-w", "%{http_code}", "-H", &header, &url]).out
}

scenario!(managers: start_cluster => [
    without_acls_only_root_changes_nodes,
    enabling_denies_by_default,
    only_root_bootstraps (after enabling_denies_by_default),
    the_default_policy_changes (after enabling_denies_by_default),
    dns_has_the_anonymous_permissions (after only_root_bootstraps),
    pods_are_registered_without_a_token (after only_root_bootstraps),
    a_restarted_server_denies_at_once (after enabling_denies_by_default),
    root_sets_a_management_token (after enabling_denies_by_default),
    disabling_allows_again (after enabling_denies_by_default),
]);

/// Three managers with the key `shared`.
struct Cluster {
    world: World,
    /// Empty until [`only_root_bootstraps`] has run.
    management_token: String,
}

fn start_cluster() -> Option<Cluster> {
    require("curl");
    let world = consul_cluster()?;
    put(&world, "a", "kv/shared", "");
    // The controls: without ACLs, the key and the nodes' names can be read.
    for name in NAMES {
        wait_until(&format!("the key can be read at {name}"), || {
            (status_code(&world, name, "kv/shared", NO_TOKEN) == "200").then_some(())
        });
    }
    wait_for_node_addresses(&world, 1);
    Some(Cluster { world, management_token: String::new() })
}

fn enabling_denies_by_default(Cluster { world, .. }: &Cluster) {
    world.pontoon("b", &["acl", "enable"]).expect_ok();
    for name in NAMES {
        assert_anonymous_read(world, name, "403");
    }
    let acl = &world.json("c", &["status"])["consulAcl"];
    assert_eq!(*acl, json!({ "enabled": true, "defaultPolicy": "deny" }));
}

fn only_root_bootstraps(Cluster { world, management_token }: &mut Cluster) {
    let (code, body) = unprivileged_request(world, "a", "PUT", "acl/bootstrap");
    assert!(code == "403" && body.contains("only root"), "{code} {body}");
    *management_token = bootstrap(world);
    assert_eq!(status_code(world, "c", "kv/shared", management_token), "200");
}

/// The default policy can be changed, and `deny` is the default of the command.
fn the_default_policy_changes(Cluster { world, .. }: &Cluster) {
    world.pontoon("b", &["acl", "enable", "--default-policy", "allow"]).expect_ok();
    assert_anonymous_read(world, "a", "200");
    assert_default_allow(world);
    world.pontoon("b", &["acl", "enable"]).expect_ok();
    for name in NAMES {
        assert_anonymous_read(world, name, "403");
    }
}

/// A restarted server applies ACLs from its first response on.
fn a_restarted_server_denies_at_once(Cluster { world, .. }: &Cluster) {
    world.kill_daemon("a");
    let first_code = wait_until("a responds again", || {
        let code = status_code(world, "a", "kv/shared", NO_TOKEN);
        (code != "000").then_some(code)
    });
    assert_eq!(first_code, "403");
}

fn disabling_allows_again(Cluster { world, .. }: &Cluster) {
    world.pontoon("c", &["acl", "disable"]).expect_ok();
    assert_anonymous_read(world, "a", "200");
}

/// Waits until the DNS server of b responds with this number of addresses for the node a.
fn wait_for_node_addresses(world: &World, count: usize) {
    wait_until(&format!("the node a has {count} addresses in DNS"), || {
        (lookup(world, "b", "a.node.consul.")?.len() == count).then_some(())
    });
}

/// Reading the key `shared` without a token has this status code: 200 if it is allowed, or 403.
#[track_caller]
fn assert_anonymous_read(world: &World, at: &str, expected_code: &str) {
    assert_eq!(status_code(world, at, "kv/shared", NO_TOKEN), expected_code, "at {at}");
}

/// While ACLs are disabled, only root may save a snapshot, and requests of web pages are refused.
fn without_acls_only_root_changes_nodes(Cluster { world, .. }: &Cluster) {
    assert_default_allow(world);
    let (code, body) = unprivileged_request(world, "a", "GET", "snapshot");
    assert!(code == "403" && body.contains("only root"), "{code} {body}");
    let save_snapshot = ["-o", "/dev/null", "-w", "%{http_code}", "127.0.0.1:8500/v1/snapshot"];
    assert_eq!(curl(world, "a", &save_snapshot).expect_ok().out, "200");
    // DNS rebinding: the host name of a web page resolves to this server.
    let foreign_host = ["-H", "Host: evil.example:8500", "127.0.0.1:8500/v1/kv/shared"];
    assert!(curl(world, "a", &foreign_host).expect_ok().out.contains("Permission denied"));
    let own_host = ["-f", "-H", "Host: localhost:8500", "127.0.0.1:8500/v1/kv/shared"];
    curl(world, "a", &own_host).expect_ok();
    assert_eq!(world.json("a", &["status"])["consulAcl"]["enabled"], false);
}

/// While ACLs are disabled or allow everything by default, all users may write keys, but only root
/// may change nodes.
fn assert_default_allow(world: &World) {
    let (code, _) = unprivileged_request(world, "a", "PUT", "kv/shared");
    assert_eq!(code, "200");
    for path in ["agent/leave", "agent/force-leave/b", "agent/maintenance?enable=true"] {
        let (code, body) = unprivileged_request(world, "a", "PUT", path);
        assert!(code == "403" && body.contains("only root"), "{path}: {code} {body}");
    }
    // As root.
    for enable in [true, false] {
        let url = format!("127.0.0.1:8500/v1/agent/maintenance?enable={enable}");
        curl(world, "a", &["-f", "-X", "PUT", &url]).expect_ok();
    }
}

/// Bootstraps ACLs with the `consul` command, which is also tested with other tokens; or else, if
/// it is not installed, with the same request. Returns the secret of the management token.
fn bootstrap(world: &World) -> String {
    let Some(binary) = consul_binary("`consul acl` is not tested") else {
        let output = put(world, "a", "acl/bootstrap", "");
        return text(&serde_json::from_str::<Value>(&output).unwrap()["SecretID"]);
    };
    let binary = binary.display().to_string();
    let consul =
        |at: &str, args: &[&str]| world.run_inside(at, &[&[binary.as_str()], args].concat());
    let management_secret = secret(&consul("a", &["acl", "bootstrap"]).expect_ok().out);
    let management = format!("-token={management_secret}");
    // Create a token that may only write keys below `app/`.
    let rules = r#"key_prefix "app/" { policy = "write" }"#;
    let create_policy = ["acl", "policy", "create", &management, "-name", "app", "-rules", rules];
    consul("c", &create_policy).expect_ok();
    let create_token = ["acl", "token", "create", &management, "-policy-name", "app"];
    let app = format!("-token={}", secret(&consul("c", &create_token).expect_ok().out));
    consul("c", &["kv", "put", &app, "app/a", "1"]).expect_ok();
    for denied in [&["kv", "put", &app, "other", "1"][..], &["leave", &app]] {
        let error = consul("c", denied).expect_error();
        assert!(error.contains("Permission denied"), "{denied:?}: {error}");
    }
    // The command exits with 2 if the list is empty, and with 1 after an error.
    let without_token = consul("c", &["members"]);
    assert!(without_token.code == Some(2) && without_token.out.is_empty(), "{without_token:?}");
    let members = consul("c", &["members", &management]).expect_ok().out;
    assert_eq!(members.lines().count(), 4, "the headings and three members: {members}");
    management_secret
}

/// The secret of a token in the output of `consul acl`, which has a line for each field, as in
/// `SecretID:         7b1c9a52-…`.
fn secret(output: &str) -> String {
    let value = output.lines().find_map(|line| line.strip_prefix("SecretID:"));
    value.unwrap().trim().to_owned()
}

/// DNS queries have the permissions of the anonymous token, which may read nothing at first.
fn dns_has_the_anonymous_permissions(Cluster { world, management_token }: &Cluster) {
    wait_for_node_addresses(world, 0);
    let header = format!("X-Consul-Token: {management_token}");
    let put = |path: &str, body: &str| {
        let url = format!("127.0.0.1:8500/v1/{path}");
        curl(world, "a", &["-f", "-X", "PUT", "-H", &header, "-d", body, &url]).expect_ok();
    };
    put("acl/policy", r#"{"Name":"names","Rules":"node_prefix \"\" { policy = \"read\" }"}"#);
    // Consul always gives the anonymous token this id.
    let anonymous_token = "acl/token/00000000-0000-0000-0000-000000000002";
    put(anonymous_token, r#"{"Policies":[{"Name":"names"}]}"#);
    wait_for_node_addresses(world, 1);
}

/// Pods get into the catalog without a token, because the cluster's own components need none.
fn pods_are_registered_without_a_token(Cluster { world, management_token }: &Cluster) {
    world.run_app("a", "hello", &Workload::hello().port(80, 8080));
    world.wait_for_pods("a", "hello", 1);
    let header = format!("X-Consul-Token: {management_token}");
    wait_until("its pod is in the catalog", || {
        let url = "127.0.0.1:8500/v1/health/service/hello?passing";
        let instances = curl(world, "c", &["-H", &header, url]).expect_ok().out;
        let instances: Value = serde_json::from_str(&instances).ok()?;
        (instances.as_array()?.len() == 1).then_some(())
    });
    let without_token = get(world, "c", "health/service/hello?passing");
    assert_eq!(without_token, json!([]), "a client sees the service only with a token");
}

/// Root can set another management token at any time. The command reads it from its standard input.
fn root_sets_a_management_token(Cluster { world, .. }: &Cluster) {
    let new_token = "7b1c9a52-6f0e-4c39-9f6b-0d6b3c3d2e11";
    assert_eq!(status_code(world, "b", "acl/tokens", new_token), "403");
    let enable = ["acl", "enable", "--initial-management", "-"];
    world.pontoon_with_input("b", &enable, &format!("{new_token}\n")).expect_ok();
    assert_eq!(status_code(world, "a", "acl/tokens", new_token), "200");
    let error = world.pontoon_with_input("b", &enable, "short\n").expect_error();
    assert!(error.contains("UUID"), "{error}");
}
