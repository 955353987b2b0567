//! Revocation of administrators' certificates, the audit log, and access to etcd's plaintext API.

use std::fs;
use std::os::unix::net::UnixStream;
use std::process::Command;

use serde_json::{Value, json};

use super::consul::put;
use super::etcd::{address, etcdctl, machines_with_etcd_and};
use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{CURL_FOR_REFUSAL, CommandOutput, World, run_with_input, text, wait_until};

scenario!(two_managers: set_up => [
    each_api_accepts_writes,
    the_audit_log_has_each_write (after each_api_accepts_writes),
    the_audit_log_has_objects_and_reads (after each_api_accepts_writes),
    an_unknown_certificate_is_not_revoked,
    a_revoked_certificate_is_refused,
    the_daemon_logs_writes (after each_api_accepts_writes, a_revoked_certificate_is_refused),
    all_certificates_are_revoked_and_replaced,
]);

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The user that a token of the service account `default` authenticates.
const SERVICE_ACCOUNT: &str = "system:serviceaccount:default:default";

/// Objects for the audit log, which may only have the last one.
const AUDITED: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: made}
data: {a: hidden}
---
apiVersion: v1
kind: Secret
metadata: {name: made}
stringData: {a: hidden}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: made}
spec:
  replicas: 0
  selector: {matchLabels: {app: made}}
  template:
    metadata: {labels: {app: made}}
    spec: {containers: [{name: main, image: pontoon.local/hello}]}
";

/// A kubectl command for the manager `at`, with the kubeconfig at the path `config`.
fn kubectl(world: &World, at: &str, config: &str, args: &[&str]) -> Command {
    let server = format!("https://{}:6443", address(world, at));
    let mut command = Command::new(require("kubectl"));
    command.args(["--kubeconfig", config, "--server", &server]).args(args);
    command.env("HOME", world.machine_dir("a"));
    command
}

/// The serial number of the valid administrator certificate that a manager issued for itself, which
/// `pontoon kubeconfig` prints there.
fn serial_number(world: &World, manager: &str) -> Option<String> {
    let certificates = world.json_or_null("a", &["cert", "ls"]);
    let mut certificates = certificates["certificates"].as_array()?.iter();
    let valid = certificates.find(|certificate| {
        certificate["manager"] == manager && certificate["revoked"].is_null()
    })?;
    Some(text(&valid["serial"]))
}

/// Saves the administrator's current kubeconfig of manager a under this name, and returns the path.
fn save_kubeconfig(world: &World, file_name: &str) -> String {
    let path = world.machine_dir("a").join(file_name).display().to_string();
    fs::write(&path, world.pontoon("a", &["kubeconfig"]).expect_ok().out).unwrap();
    path
}

/// The managers a and b, and a user with copies of the administrator's credentials of a.
struct Cluster {
    world: World,
    /// The path of the user's kubeconfig.
    kubeconfig: String,
    /// The serial number of its certificate.
    serial: String,
    /// The directory with the same credentials from `pontoon etcd-env`.
    etcd_files: String,
}

fn set_up() -> Option<Cluster> {
    require("kubectl");
    require("curl");
    let world = machines_with_etcd_and(&["a", "b"], &[("PONTOON_AUDIT_LEVEL", "request")])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "manager").expect_ok();
    world.wait_for_nodes("a", 2);
    let serial = wait_until("a's certificate is listed", || serial_number(&world, "a"));
    wait_until("b's certificate is listed", || serial_number(&world, "b"));
    let kubeconfig = save_kubeconfig(&world, "copied.kubeconfig");
    assert_accepted(&world, &kubeconfig);
    let etcd_files = world.machine_dir("a").join("copied-etcd-client").display().to_string();
    world.pontoon("a", &["etcd-env", "--dir", &etcd_files]).expect_ok();
    Some(Cluster { world, kubeconfig, serial, etcd_files })
}

fn get_nodes(world: &World, at: &str, kubeconfig: &str) -> CommandOutput {
    Background::spawn(&mut kubectl(world, at, kubeconfig, &["get", "nodes"])).finish()
}

/// Both managers accept a kubeconfig.
#[track_caller]
fn assert_accepted(world: &World, kubeconfig: &str) {
    for at in ["a", "b"] {
        get_nodes(world, at, kubeconfig).expect_ok();
    }
}

/// Both managers refuse the certificate of a kubeconfig.
#[track_caller]
fn assert_refused(world: &World, kubeconfig: &str) {
    for at in ["a", "b"] {
        let error = get_nodes(world, at, kubeconfig).expect_error();
        assert!(error.contains("Unauthorized"), "{at}: {error}");
    }
}

/// Waits until the kubeconfig that a manager keeps for itself works.
fn wait_for_new_certificate(world: &World, at: &str) {
    wait_until(&format!("{at} has a new certificate"), || {
        world.kubectl(at, &["get", "nodes"]).ok.then_some(())
    });
}

fn an_unknown_certificate_is_not_revoked(Cluster { world, .. }: &Cluster) {
    let unknown = world.pontoon("b", &["cert", "revoke", "12345"]).expect_error();
    assert!(unknown.contains("see `pontoon cert ls`"), "{unknown}");
}

fn a_revoked_certificate_is_refused(cluster: &Cluster) {
    let Cluster { world, kubeconfig, serial, etcd_files } = cluster;
    let mut open_requests = start_open_requests(world, kubeconfig);
    // Etcd's API accepts the same certificate.
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| format!("{etcd_files}/{name}.pem"));
    let url = format!("https://{}:2379/health", address(world, "b"));
    let etcd_health = ["curl", "-s", "--cacert", &ca, "--cert", &cert, "--key", &key, &url];
    assert!(world.run_inside("a", &etcd_health).expect_ok().out.contains("true"));
    assert!(open_requests.iter_mut().all(Background::is_running));

    // The beginning of the serial number is enough.
    let revoked = world.pontoon("b", &["cert", "revoke", &serial[..16], "--yes"]).expect_ok();
    assert_refused(world, kubeconfig);
    assert!(!revoked.err.contains("warning"), "both managers confirm it: {}", revoked.err);
    for kubectl in open_requests {
        kubectl.finish();
    }
    // Etcd's API refuses it, too, and recommends `pontoon etcd-env`.
    assert!(world.run_inside("a", &etcd_health).out.contains("etcd-env"));
    // The certificate of b is still valid, and a has a new one, which the user can copy.
    world.kubectl("b", &["get", "nodes"]).expect_ok();
    assert_accepted(world, &save_kubeconfig(world, "new.kubeconfig"));
}

fn all_certificates_are_revoked_and_replaced(Cluster { world, .. }: &Cluster) {
    let kubeconfig = save_kubeconfig(world, "current.kubeconfig");
    assert_accepted(world, &kubeconfig);
    world.pontoon("a", &["cert", "revoke", "--all", "--yes"]).expect_ok();
    assert_refused(world, &kubeconfig);
    for at in ["a", "b"] {
        wait_for_new_certificate(world, at);
    }
}

/// Starts two requests to manager b that stay open: a watch, and `exec` with a server in a pod.
fn start_open_requests(world: &World, kubeconfig: &str) -> [Background; 2] {
    world.run_app("a", "hello", &Workload::hello());
    let (pod, _) = world.wait_for_pods("a", "hello", 1).remove(0);
    let start = |args: &[&str]| Background::spawn(&mut kubectl(world, "b", kubeconfig, args));
    // It prints the events of the watch itself, and no list before it.
    let watch = start(&["get", "--raw", "/api/v1/nodes?watch=true"]);
    let exec = start(&["exec", &pod, "--", "/pontoon", "hello", "--port", "8081"]);
    assert!(watch.out.next_line().is_some(), "{:?}", watch.finish());
    wait_until("the server in the pod responds", || {
        world.responding_pod("a", &pod, "http://127.0.0.1:8081/").map(drop)
    });
    [watch, exec]
}

/// Sends writes to each API of manager b, for its logs.
fn each_api_accepts_writes(Cluster { world, kubeconfig, etcd_files, .. }: &Cluster) {
    let ca = &format!("{etcd_files}/ca.pem");
    run_with_input(kubectl(world, "b", kubeconfig, &["create", "-f", "-"]), AUDITED).expect_ok();
    etcdctl(world, &["b"], &["put", "made", "hidden"]).expect_ok();
    put(world, "b", "kv/made", "hidden");
    world.pontoon("b", &["join-token", "worker", "--rotate"]).expect_ok();
    let docker = UnixStream::connect(world.run_dir("b").join("docker.sock")).unwrap();
    let volume = r#"{"Name":"made"}"#;
    let created = send_request(docker, "docker", "POST", "/volumes/create", volume).unwrap();
    assert_eq!(created.0, 201, "{}", created.1);
    // The service account has no permissions.
    let token = wait_until("the service account gets a token", || {
        Some(world.kubectl("b", &["create", "token", "default"])).filter(|result| result.ok)
    });
    let token = format!("authorization: Bearer {}", token.out.trim());
    let url = format!("https://{}:6443{CONFIG_MAPS}", address(world, "b"));
    let curl = ["curl", "-s", CURL_FOR_REFUSAL, "--cacert", ca, "-H", &token, "-d", "{}", &url];
    let refused = world.run_inside("a", &curl).expect_ok().out;
    assert!(refused.contains("cannot create resource"), "{refused}");
}

fn audit_log(world: &World) -> String {
    fs::read_to_string(world.data_dir("b").join("audit.log")).unwrap()
}

/// Waits for an event in the audit log of manager b, which may write it after the response.
fn wait_for_event(world: &World, name: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait_until(&format!("{name} is in the audit log"), || {
        let log = audit_log(world);
        // The last line may be incomplete: the manager still writes.
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).unwrap()).find(&is_expected)
    })
}

/// The audit log of manager b has the requests to each API, with user, address and result, but
/// never the content `hidden`.
fn the_audit_log_has_each_write(Cluster { world, serial, .. }: &Cluster) {
    // The API, the user, the verb, the URI without its query, and the code of the response.
    for expected in [
        ["kubernetes", "admin", "create", CONFIG_MAPS, "201"],
        ["kubernetes", SERVICE_ACCOUNT, "create", CONFIG_MAPS, "403"],
        ["etcd", "admin", "put", "/etcdserverpb.KV/Put", "200"],
        ["consul", "anonymous", "put", "/v1/kv/made", "200"],
        ["docker", "root", "create", "/volumes/create", "201"],
        ["socket", "root", "post", "/pontoon/v1/join-token", "200"],
    ] {
        let is_expected = |event: &Value| {
            let uri = text(&event["requestURI"]);
            let [api, user, verb] = [
                &event["annotations"]["pontoon.io/api"],
                &event["user"]["username"],
                &event["verb"],
            ]
            .map(text);
            let code = event["responseStatus"]["code"].to_string();
            [&*api, &*user, &*verb, uri.split('?').next().unwrap(), &*code] == expected
        };
        let event = wait_for_event(world, &expected.join(" "), is_expected);
        assert_eq!(event["apiVersion"], "audit.k8s.io/v1");
        // The clients of the sockets have no address.
        let has_address = !["docker", "socket"].contains(&expected[0]);
        assert_eq!(event["sourceIPs"][0].is_string(), has_address, "{event}");
        if expected[1] == SERVICE_ACCOUNT {
            assert_eq!(event["sourceIPs"], json!([world.address("a")]), "{event}");
            let token = &event["user"]["extra"]["authentication.kubernetes.io/credential-id"][0];
            assert!(text(token).starts_with("JTI="), "{event}");
        } else if expected[0] == "kubernetes" {
            assert_eq!(event["objectRef"]["resource"], "configmaps", "{event}");
            assert_eq!(event["objectRef"]["name"], "made", "{event}");
            assert_eq!(event["annotations"]["pontoon.io/certificate"], *serial, "{event}");
        }
    }
    let log = audit_log(world);
    assert!(!log.contains("hidden"), "{log}");
    // `pontoon audit` finds the same event.
    let arguments = ["audit", "--user", "admin", "--verb", "create", "--since", "1h"];
    let printed = world.pontoon("b", &arguments).expect_ok().out;
    assert!(printed.starts_with("TIME ") && printed.contains("/configmaps"), "{printed}");
}

/// With the level `request`, the log has the objects that clients sent, except Secrets; and reads.
fn the_audit_log_has_objects_and_reads(Cluster { world, .. }: &Cluster) {
    let find = |verb: &str, resource: &str| {
        wait_for_event(world, &format!("{verb} {resource}"), |event| {
            event["verb"] == verb && event["objectRef"]["resource"] == resource
        })
    };
    let (deployment, secret) = (find("create", "deployments"), find("create", "secrets"));
    assert_eq!(deployment["level"], "Request");
    assert_eq!(deployment["requestObject"]["metadata"]["name"], "made");
    assert_eq!((&secret["level"], &secret["requestObject"]), (&json!("Metadata"), &Value::Null));
    find("list", "nodes");
}

/// The daemon's log of manager b has the writes by all APIs: a ConfigMap and a key, with the serial
/// number of the user's certificate and without their content `hidden`; and the revocation of the
/// certificate through the daemon's socket.
fn the_daemon_logs_writes(Cluster { world, serial, .. }: &Cluster) {
    let log = fs::read_to_string(world.machine_dir("b").join("machine.log")).unwrap();
    let lines: Vec<Value> =
        log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let (admin, root) = ((json!("admin"), json!(serial)), (json!("root"), Value::Null));
    for (api, verb, object, code, (user, certificate)) in [
        ("kubernetes", "create", "/api/v1/namespaces/default/configmaps", 201, &admin),
        ("etcd", "Put", "made", 0, &admin),
        ("socket", "create", "/pontoon/v1/certificates/revoke", 200, &root),
    ] {
        let entry = lines.iter().find(|line| {
            line["target"] == "audit"
                && line["api"] == api
                && line["verb"] == verb
                && line["object"] == object
                && line["code"] == code
        });
        let entry = entry.unwrap_or_else(|| panic!("{api}: {object} is not in the log: {log}"));
        assert_eq!((&entry["user"], &entry["certificate"]), (user, certificate), "{entry}");
        // The socket's clients have no address.
        assert_eq!(entry["address"].is_string(), api != "socket", "{entry}");
    }
    assert!(!log.contains("hidden"), "the log has the content of a write");
}

/// Etcd's plaintext API of machine a is for root only, by default.
pub(super) fn assert_plaintext_access(world: &World) {
    require("curl");
    let response_to_user = |user_id: &str| {
        let setpriv = ["setpriv", "--reuid", user_id, "--clear-groups"];
        let curl = ["curl", "-s", "http://127.0.0.1:2379/health"];
        world.run_inside("a", &[&setpriv[..], &curl[..]].concat()).out
    };
    let (root, nobody) = ("0", "65534");
    wait_until("root gets a response", || {
        response_to_user(root).contains(r#""health":"true""#).then_some(())
    });
    let refusal = response_to_user(nobody);
    assert!(refusal.contains("serves only root's programs"), "{refusal}");
}
