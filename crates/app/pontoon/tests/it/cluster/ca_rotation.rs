//! Rotation of the cluster's certificate authority (CA) without downtime. `pontoon ca rotate`
//! creates the new CA, and all nodes get certificates from it. Both CAs are trusted until
//! `pontoon ca rotate --finish`. The same with the key that signs tokens.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::etcd::{address, etcdctl, machines_with_etcd};
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{CommandOutput, World, text, wait_until};

scenario!(rotation: set_up => [
    finishing_needs_a_rotation,
    a_rotation_starts,
    old_and_new_credentials_are_accepted (after a_rotation_starts),
    pods_trust_both_cas (after a_rotation_starts),
    old_and_new_tokens_join (after a_rotation_starts),
    finishing_is_refused_while_a_node_is_off (after old_and_new_tokens_join),
    finishing_ends_the_trust_in_the_old_ca (after old_and_new_tokens_join),
    nodes_and_pods_use_the_new_ca (after finishing_ends_the_trust_in_the_old_ca),
    force_finishes_without_a_manager (after finishing_ends_the_trust_in_the_old_ca),
    force_finishes_without_a_worker (after force_finishes_without_a_manager),
    the_key_of_tokens_is_replaced (after force_finishes_without_a_worker),
]);

/// The managers a and b, the machine c in no cluster, and credentials from the first CA.
struct Cluster {
    world: World,
    /// The names and nodes of the pods of the service `hello`.
    pods: Vec<(String, String)>,
    /// The path of a kubeconfig.
    old_kubeconfig: String,
    /// The output of `pontoon join-token`.
    old_token: Value,
    old_certificate: NodeCertificate,
}

fn set_up() -> Option<Cluster> {
    require("kubectl");
    require("curl");
    let world = machines_with_etcd(&["a", "b", "c"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "manager").expect_ok();
    world.wait_for_nodes("a", 2);
    world.run_app("a", "hello", &Workload::hello().replicas(2).port(80, 8080));
    let pods = world.wait_for_pods("a", "hello", 2);
    wait_for_service(&world, &pods);
    wait_for_api_in_pods(&world, &pods);
    let old_kubeconfig = save_kubeconfig(&world, "old");
    let old_token = world.json("a", &["join-token", "worker"]);
    let old_certificate = save_certificate_of_b(&world, "old");
    assert_certificate_accepted(&world, &old_certificate);
    Some(Cluster { world, pods, old_kubeconfig, old_token, old_certificate })
}

/// Waits until the first of these pods reaches the service `hello`.
fn wait_for_service(world: &World, pods: &[(String, String)]) {
    let (client_pod, _) = &pods[0];
    wait_until("the service answers", || {
        world.responding_pod("a", client_pod, "http://hello/").map(drop)
    });
}

/// Saves the current kubeconfig of manager a under this file name, and returns the path. Its client
/// certificate is from the CA of that time.
fn save_kubeconfig(world: &World, file_name: &str) -> String {
    let path = world.machine_dir("a").join(file_name).display().to_string();
    fs::write(&path, world.pontoon("a", &["kubeconfig"]).expect_ok().out).unwrap();
    path
}

/// `kubectl get nodes` with this kubeconfig, at a manager.
fn get_nodes(world: &World, kubeconfig: &str, manager: &str, options: &[&str]) -> Background {
    let context = format!("pontoon-{manager}");
    let mut kubectl = Command::new(require("kubectl"));
    kubectl.args(["--kubeconfig", kubeconfig, "--context", &context, "get", "nodes"]).args(options);
    Background::spawn(kubectl.env("HOME", world.machine_dir("a")))
}

/// The managers a and b accept this kubeconfig.
#[track_caller]
fn assert_kubeconfig_accepted(world: &World, kubeconfig: &str, options: &[&str]) {
    for manager in ["a", "b"] {
        get_nodes(world, kubeconfig, manager, options).finish().expect_ok();
    }
}

/// `kubectl` fails at the managers a and b, for this reason.
fn assert_refused(world: &World, kubeconfig: &str, options: &[&str], reason: &str) {
    for manager in ["a", "b"] {
        // Every attempt must fail. In TLS 1.3 the client writes before the server has checked its
        // certificate, so some attempts end with a broken pipe instead of the server's alert.
        wait_until(&format!("kubectl fails at {manager} with {reason:?}"), || {
            let error = get_nodes(world, kubeconfig, manager, options).finish().expect_error();
            error.contains(reason).then_some(())
        });
    }
}

/// The files of a node certificate.
struct NodeCertificate {
    certificate_file: String,
    key_file: String,
}

/// Copies the current certificate of node b to files whose names have this prefix.
fn save_certificate_of_b(world: &World, prefix: &str) -> NodeCertificate {
    let node = fs::read(world.data_dir("b").join("node.json")).unwrap();
    let node: Value = serde_json::from_slice(&node).unwrap();
    let [certificate_file, key_file] = ["certificate_pem", "key_pem"].map(|field| {
        let path = world.machine_dir("a").join(format!("{prefix}_{field}"));
        fs::write(&path, text(&node["credentials"][field])).unwrap();
        path.display().to_string()
    });
    NodeCertificate { certificate_file, key_file }
}

/// Sends a request to the node API of a, with this certificate.
fn request_node_api(world: &World, certificate: &NodeCertificate) -> CommandOutput {
    let url = format!("https://{}:10250/ready", address(world, "a"));
    let NodeCertificate { certificate_file, key_file } = certificate;
    let curl = ["curl", "-sSk", "--cert", certificate_file, "--key", key_file, &url];
    world.run_inside("a", &curl)
}

#[track_caller]
fn assert_certificate_accepted(world: &World, certificate: &NodeCertificate) {
    let response = request_node_api(world, certificate).expect_ok().out;
    assert!(response.contains("version"), "{response}");
}

/// Waits until `pontoon ca status` shows that a node is ready for the end of the rotation.
fn wait_until_ready_to_finish(world: &World, node: &str) {
    wait_until(&format!("{node} is ready to finish the rotation"), || {
        let status = world.json_or_null("a", &["ca", "status"]);
        let entry = status["nodes"].as_array()?.iter().find(|entry| entry["name"] == node)?;
        (entry["state"] == "ready").then_some(())
    });
}

/// Waits until pods trust this number of CAs. They get the certificates from a ConfigMap.
fn wait_for_trusted_cas(world: &World, count: usize) {
    wait_until(&format!("pods trust {count} CAs"), || {
        let config_map = world.kubectl_get("a", &["configmap", "kube-root-ca.crt"]);
        let certificates = text(&config_map["data"]["ca.crt"]);
        (certificates.matches("BEGIN CERTIFICATE").count() == count).then_some(())
    });
}

/// Waits until programs in these pods reach the API by the in-cluster configuration. Only clients
/// with a valid token or certificate can read this document.
fn wait_for_api_in_pods(world: &World, pods: &[(String, String)]) {
    for (pod, node) in pods {
        let request = ["exec", pod, "--", "/pontoon", "hello", "api", "/openid/v1/jwks"];
        wait_until(&format!("{pod} on {node} reaches the API"), || {
            world.pontoon("a", &request).out.contains("ES256").then_some(())
        });
    }
}

fn finishing_needs_a_rotation(Cluster { world, .. }: &Cluster) {
    let error = world.pontoon("a", &["ca", "rotate", "--finish"]).expect_error();
    assert!(error.contains("`pontoon ca rotate` starts"), "{error}");
}

fn a_rotation_starts(Cluster { world, .. }: &Cluster) {
    world.pontoon("a", &["ca", "rotate"]).expect_ok();
    ["a", "b"].iter().for_each(|node| wait_until_ready_to_finish(world, node));
    let second_error = world.pontoon("b", &["ca", "rotate"]).expect_error();
    assert!(second_error.contains("is in progress already"), "{second_error}");
    let warning = text(&world.json("b", &["status"])["warning"]);
    assert!(warning.contains("pontoon ca rotate --finish"), "{warning}");
}

fn old_and_new_credentials_are_accepted(cluster: &Cluster) {
    let Cluster { world, old_kubeconfig, old_certificate, .. } = cluster;
    assert_kubeconfig_accepted(world, old_kubeconfig, &[]);
    assert_kubeconfig_accepted(world, &save_kubeconfig(world, "new"), &[]);
    assert_certificate_accepted(world, old_certificate);
    etcdctl(world, &["a", "b"], &["get", "a"]).expect_ok();
}

fn pods_trust_both_cas(Cluster { world, pods, .. }: &Cluster) {
    wait_for_service(world, pods);
    wait_for_trusted_cas(world, 2);
    wait_for_api_in_pods(world, pods);
}

/// Node c joins with a token from before the rotation, and again with a new one. They differ,
/// because a token contains the digest of the CA certificate.
fn old_and_new_tokens_join(Cluster { world, old_token, .. }: &Cluster) {
    let (token, address) = (text(&old_token["token"]), text(&old_token["address"]));
    world.pontoon("c", &["join", "--token", &token, &address]).expect_ok();
    world.pontoon("c", &["leave"]).expect_ok();
    assert_ne!(text(&world.json("a", &["join-token", "worker"])["token"]), token);
    world.join("c", "b", "worker").expect_ok();
    wait_until_ready_to_finish(world, "c");
}

/// Nothing of the old CA is accepted afterwards, not even on a connection that is open.
fn finishing_ends_the_trust_in_the_old_ca(cluster: &Cluster) {
    let Cluster { world, old_kubeconfig, old_certificate, .. } = cluster;
    let new_kubeconfig = save_kubeconfig(world, "new");
    // Without this option kubectl refuses the server, which then never sees its certificate.
    let any_server = ["--insecure-skip-tls-verify"];
    assert_kubeconfig_accepted(world, old_kubeconfig, &any_server);
    let mut watch = get_nodes(world, old_kubeconfig, "a", &["--watch"]);
    assert!(watch.out.next_line().is_some() && watch.is_running(), "{:?}", watch.finish());
    let finish_with = |kubeconfig: &str, flag: &str| {
        world.pontoon("a", &["ca", "rotate", "--finish", flag, "--kubeconfig", kubeconfig])
    };
    let error = finish_with(old_kubeconfig, "--yes").expect_error();
    assert!(error.contains("would lock you out"), "{error}");
    finish_with(&new_kubeconfig, "--dry-run").expect_ok();
    let audit = world.pontoon("a", &["audit", "--kubeconfig", &new_kubeconfig]).expect_ok().out;
    assert!(audit.contains("\na ") && audit.contains("\nb "), "both managers' logs: {audit}");
    world.pontoon("b", &["ca", "rotate", "--finish", "--yes"]).expect_ok();
    watch.finish();
    assert_refused(world, old_kubeconfig, &[], "x509: certificate signed by unknown authority");
    assert_refused(
        world,
        old_kubeconfig,
        &any_server,
        "remote error: tls: unknown certificate authority",
    );
    assert_kubeconfig_accepted(world, &new_kubeconfig, &[]);
    let refusal = request_node_api(world, old_certificate);
    // The exit codes of curl for a connection that the server ends during or after the handshake.
    assert!(matches!(refusal.code, Some(35 | 55 | 56)) && refusal.out.is_empty(), "{refusal:?}");
    assert_certificate_accepted(world, &save_certificate_of_b(world, "new"));
    etcdctl(world, &["a", "b"], &["get", "a"]).expect_ok();
}

fn nodes_and_pods_use_the_new_ca(Cluster { world, pods, .. }: &Cluster) {
    wait_for_service(world, pods);
    world.kill_daemon("b");
    world.wait_for_nodes("b", 3);
    world.run_app("a", "more", &Workload::hello().replicas(3));
    let more_pods = world.wait_for_pods("a", "more", 3);
    wait_for_trusted_cas(world, 1);
    wait_for_api_in_pods(world, pods);
    wait_for_api_in_pods(world, &more_pods);
}

/// The other two managers have a quorum without c.
fn force_finishes_without_a_manager(Cluster { world, .. }: &Cluster) {
    world.pontoon("a", &["node", "promote", "c"]).expect_ok();
    wait_until("c is a voting manager", || {
        let nodes = world.json_or_null("a", &["node", "ls"]);
        let entry = nodes["nodes"].as_array()?.iter().find(|entry| entry["name"] == "c")?;
        (entry["managerStatus"] == "Reachable").then_some(())
    });
    finish_without_c(world, &["a", "b"]);
}

/// The only manager signs its own certificate.
fn force_finishes_without_a_worker(Cluster { world, .. }: &Cluster) {
    world.pontoon("b", &["leave"]).expect_ok();
    finish_without_c(world, &["a"]);
    world.run_app("a", "again", &Workload::hello().replicas(2));
    let pods = world.wait_for_pods("a", "again", 2);
    assert!(pods.iter().any(|(_, node)| node == "c"), "{pods:?}");
}

/// The pods of the manager a and the worker c keep access to the API meanwhile.
fn the_key_of_tokens_is_replaced(Cluster { world, .. }: &Cluster) {
    let pods = &world.wait_for_pods("a", "again", 2);
    wait_for_api_in_pods(world, pods);
    let rotation = world.json("a", &["ca", "rotate", "--token-key"]);
    assert_eq!(rotation["tokenKeys"].as_array().unwrap().len(), 2, "{rotation}");
    wait_for_api_in_pods(world, pods);
    let finish = ["ca", "rotate", "--token-key", "--finish", "--yes"];
    let error = world.pontoon("a", &finish).expect_error();
    assert!(error.contains("pods may still have tokens of the former key"), "{error}");
    world.pontoon("a", &[&finish[..], &["--force"][..]].concat()).expect_ok();
    assert_eq!(world.json("a", &["ca", "status"])["tokenKeys"].as_array().unwrap().len(), 1);
    // New pods have tokens of the new key, and a daemon that starts renews those of its pods.
    ["a", "c"].iter().for_each(|node| world.kill_daemon(node));
    wait_for_api_in_pods(world, pods);
    world.run_app("a", "late", &Workload::hello().replicas(2));
    wait_for_api_in_pods(world, &world.wait_for_pods("a", "late", 2));
}

/// The rotation cannot be finished while node c is off, because c may lack the new CA.
fn finishing_is_refused_while_a_node_is_off(Cluster { world, .. }: &Cluster) {
    world.kill("c");
    let error = world.pontoon("a", &["ca", "rotate", "--finish"]).expect_error();
    assert!(error.contains("c does not answer") && error.contains("--force"), "{error}");
    world.start("c");
    wait_until_ready_to_finish(world, "c");
}

/// A rotation is finished by force while node c is off. c does not trust the new CA then, but its
/// status has the advice with which it can join again, as a worker. `others` are the other nodes.
fn finish_without_c(world: &World, others: &[&str]) {
    let was_manager = world.json("c", &["status"])["role"] == "manager";
    world.kill("c");
    world.pontoon("a", &["ca", "rotate"]).expect_ok();
    others.iter().for_each(|node| wait_until_ready_to_finish(world, node));
    let finished =
        world.pontoon("a", &["ca", "rotate", "--finish", "--force", "--yes"]).expect_ok();
    assert!(finished.err.contains("rotation: c; run `pontoon leave --force`"), "{}", finished.err);
    world.start("c");
    wait_until("the status of c has advice", || {
        let status = world.json_or_null("c", &["status"]).to_string();
        // The other managers are alive, so c must not begin a second cluster.
        assert!(!status.contains("--force-new-cluster"), "{status}");
        status.contains("run `pontoon leave --force` here and `pontoon node rm").then_some(())
    });
    if was_manager {
        let error = world.pontoon("c", &["init", "--force-new-cluster", "--yes"]).expect_error();
        assert!(error.contains("run `pontoon leave --force` here"), "{error}");
    }
    world.pontoon("c", &["leave", "--force"]).expect_ok();
    world.pontoon("a", &["node", "rm", "c", "--force", "--yes"]).expect_ok();
    world.join("c", "a", "worker").expect_ok();
    world.wait_for_nodes("a", others.len() + 1);
}
