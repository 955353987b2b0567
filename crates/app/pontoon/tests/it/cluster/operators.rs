//! Operators that are written with kopf and with the `kube` crate, and admission of what controllers write.

// Other operators were checked outside CI:
// - Traefik 3.7.1 and Argo CD 3.4.3 kept applying changes while each of three managers was killed,
//   and recovered from `410 Gone`. Argo CD pauses while its own node's daemon, and so DNS, is down.
// - cert-manager 1.19.6 issued and renewed Pebble certificates over HTTP-01. DNS-01 is untested.
// - Prometheus Operator 0.87.1 scraped and alerted, and KEDA 2.19 scaled from 0 to 5 pods and back.
//   Both recovered after all nodes lost power.
// - The charts argo-cd 10.1.1, cert-manager, cloudnative-pg 0.29.0, flux2 2.18.3 and
//   kube-prometheus-stack 88.5.3 install, upgrade and uninstall with Helm 4.2. Except for Argo CD,
//   their images were stubs that answer probes, serve webhooks and inject the CA.

use std::fs;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::etcd::machines_with_etcd;
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::world::{CommandOutput, World, run_with_input, text, wait_until};

const MANAGERS: [&str; 3] = ["a", "b", "c"];
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operators");

scenario!(operators: set_up => [
    operators_work_through_a_change_of_leader_and_a_compaction,
    dependents_go_with_a_custom_owner,
    a_policy_applies_to_the_pods_of_controllers,
    a_webhook_that_hangs_holds_up_no_other_workload,
]);

/// Three managers that serve Widgets.
fn set_up() -> Option<World> {
    let world = machines_with_etcd(&MANAGERS)?;
    world.form_cluster(&MANAGERS);
    world.kubectl("a", &["apply", "-f", &format!("{FILES}/widgets.yaml")]).expect_ok();
    world.kubectl("a", &["wait", "--for=condition=Established", "crd", "--all"]).expect_ok();
    Some(world)
}

fn apply(world: &World, at: &str, object: &Value) -> CommandOutput {
    let command = world.kubectl_command(at, &["apply", "--server-side", "-f", "-"]);
    run_with_input(command, &object.to_string())
}

fn sized(kind: &str, name: &str, size: u32) -> Value {
    json!({
        "apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": name},
        "spec": {"size": size},
    })
}

fn exists(world: &World, at: &str, object: &str) -> bool {
    !world.kubectl(at, &["get", "--ignore-not-found", object]).expect_ok().out.is_empty()
}

/// The address at which the machines reach the test.
fn own_address(world: &World) -> IpAddr {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect((world.address("a"), 6443)).unwrap();
    socket.local_addr().unwrap().ip()
}

/// Starts the operator of Widgets as a client of this manager, and waits until its webhooks are configured.
fn start_kopf(world: &World, at: &str) -> Background {
    let (dir, host) = (world.machine_dir(at), own_address(world).to_string());
    let identity = rcgen::generate_simple_self_signed([host.clone()]).unwrap();
    fs::write(dir.join("cert.pem"), identity.cert.pem()).unwrap();
    fs::write(dir.join("key.pem"), identity.signing_key.serialize_pem()).unwrap();
    let mut kopf = Command::new(require("kopf"));
    kopf.args(["run", "--standalone", "--all-namespaces", &format!("{FILES}/widgets.py")]);
    kopf.env("KUBECONFIG", world.data_dir(at).join("admin.kubeconfig"));
    kopf.env("WEBHOOK_HOST", host).env("PYTHONDONTWRITEBYTECODE", "1").current_dir(dir);
    let mut kopf = Background::spawn(&mut kopf);
    for manager in MANAGERS {
        wait_until("both webhooks are called", || {
            assert!(kopf.is_running(), "{}", kopf.err.remaining());
            let create = ["create", "--dry-run=server", "-o", "json", "-f", "-"];
            let create = world.kubectl_command(manager, &create);
            let result = run_with_input(create, &sized("Widget", "probe", 12).to_string());
            let is_warned = result.err.contains("Warning: that is close to 13");
            (is_warned && result.out.contains("example.com/creator")).then_some(())
        });
    }
    kopf
}

/// Starts the operator of Gadgets as a client of this manager, and waits until all serve its kind.
fn start_kube(world: &World, at: &str) -> Background {
    let mut kube = Command::new(require("gadget-operator"));
    let mut kube =
        Background::spawn(kube.env("KUBECONFIG", world.data_dir(at).join("admin.kubeconfig")));
    for manager in MANAGERS {
        wait_until("Gadgets are served", || {
            assert!(kube.is_running(), "{}", kube.err.remaining());
            world.kubectl(manager, &["get", "gadgets"]).ok.then_some(())
        });
    }
    kube
}

/// A running operator, which copies the size of each object of its kind into the status.
struct Operator {
    kind: &'static str,
    process: Background,
}

impl Operator {
    fn wait_until_built(&mut self, world: &World, at: &str, name: &str, size: u32) {
        let Self { kind, process } = self;
        wait_until(&format!("the {kind} {name} has size {size}"), || {
            assert!(process.is_running(), "{}", process.err.remaining());
            (world.kubectl_get(at, &[kind, name])["status"]["size"] == size).then_some(())
        });
    }

    /// Waits until it has printed these lines, in any order.
    fn wait_for_lines(&self, lines: &[&str]) {
        let mut missing = lines.to_vec();
        while !missing.is_empty() {
            let line = self.process.out.next_line().expect("the operator runs");
            missing.retain(|wanted| *wanted != line);
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.child), signal).ok();
    }
}

impl Drop for Operator {
    /// It may be stopped, and then handles no other signal.
    fn drop(&mut self) {
        self.process.child.kill().ok();
        self.process.child.wait().ok();
    }
}

/// The store's newest revision.
fn revision(world: &World, at: &str) -> String {
    let list = wait_until("the manager answers", || world.api_get(at, "/api/v1/namespaces"));
    text(&list["metadata"]["resourceVersion"])
}

/// Compacts the store up to its newest revision.
fn compact(world: &World, at: &str) {
    let dir = world.machine_dir(at).join("etcd-client").display().to_string();
    let environment = world.json(at, &["etcd-env", "--dir", &dir]);
    let variables = environment.as_object().unwrap().iter();
    let variables =
        Vec::from_iter(variables.map(|(name, value)| format!("{name}={}", text(value))));
    let revision = revision(world, at);
    let mut command = vec!["env"];
    command.extend(variables.iter().map(String::as_str));
    command.extend(["etcdctl", "compact", &revision]);
    world.run_inside(at, &command).expect_ok();
}

fn operators_work_through_a_change_of_leader_and_a_compaction(world: &World) {
    let former = text(&world.json("a", &["status"])["leader"]);
    let at = MANAGERS.into_iter().find(|name| *name != former).unwrap();
    let mut operators = [
        Operator { kind: "Widget", process: start_kopf(world, &former) },
        Operator { kind: "Gadget", process: start_kube(world, &former) },
    ];
    for operator in &mut operators {
        let kind = operator.kind;
        for name in ["kept", "deleted"] {
            apply(world, at, &sized(kind, name, 2)).expect_ok();
            operator.wait_until_built(world, at, name, 2);
        }
        let table = world.kubectl(at, &["get", kind, "kept"]).expect_ok().out;
        assert_eq!(Vec::from_iter(table.split_whitespace()), ["NAME", "BUILT", "kept", "2"]);
        let error = apply(world, at, &sized(kind, "kept", 1)).expect_error();
        assert!(error.contains(&format!("a {} cannot shrink", kind.to_lowercase())), "{error}");
    }
    let error = apply(world, at, &sized("Widget", "kept", 13)).expect_error();
    assert!(error.contains("denied the request: 13 is unlucky"), "{error}");
    assert!(exists(world, at, "configmap/deleted"));

    change_objects_unseen(world, &operators, &former, at);
    for operator in &mut operators {
        operator.wait_until_built(world, at, "kept", 3);
        operator.wait_until_built(world, at, "new", 4);
    }
    operators[0].wait_for_lines(&["dismantled deleted"]);
    operators[1].wait_for_lines(&["dismantled deleted", "expired"]);
    world.kubectl(at, &["patch", "configmap/new", "-p", r#"{"data":{"size":"0"}}"#]).expect_ok();
    wait_until("a Gadget's ConfigMap is repaired, and that of the deleted one is gone", || {
        let is_repaired = world.kubectl_get(at, &["configmap/new"])["data"]["size"] == "4";
        (is_repaired && !exists(world, at, "configmap/deleted")).then_some(())
    });

    // The operators remove their finalizers while the definitions terminate.
    world.kubectl(at, &["delete", "crd", "widgets.example.com", "gadgets.example.com"]).expect_ok();
    drop(operators);
    let hooks = "mutatingwebhookconfigurations,validatingwebhookconfigurations";
    world.kubectl(at, &["delete", hooks, "--all"]).expect_ok();
    world.wait_for_nodes(at, MANAGERS.len());
    world.kubectl(at, &["apply", "-f", &format!("{FILES}/widgets.yaml")]).expect_ok();
    world.kubectl(at, &["wait", "--for=condition=Established", "crd", "--all"]).expect_ok();
    assert_eq!(world.kubectl_get(at, &["wd"])["items"], json!([]));
}

/// Changes, creates and deletes objects while the operators' manager, the former leader, is down.
/// Then compacts the store, so that they cannot resume their watches.
fn change_objects_unseen(world: &World, operators: &[Operator], former: &str, at: &str) {
    world.keep_daemon_down(former);
    wait_until("another manager leads", || {
        let leader = text(&world.json(at, &["status"])["leader"]);
        (![former, "none"].contains(&leader.as_str())).then_some(())
    });
    let missed = revision(world, at);
    for Operator { kind, .. } in operators {
        apply(world, at, &sized(kind, "kept", 3)).expect_ok();
        apply(world, at, &sized(kind, "new", 4)).expect_ok();
        let deleted = format!("{kind}/deleted");
        world.kubectl(at, &["delete", "--wait=false", &deleted]).expect_ok();
        assert!(exists(world, at, &deleted), "its finalizer keeps it");
    }
    compact(world, at);
    operators.iter().for_each(|operator| operator.signal(Signal::STOP));
    world.let_daemon_restart(former);
    for operator in operators {
        wait_until_forgotten(world, former, operator.kind, &missed);
    }
    operators.iter().for_each(|operator| operator.signal(Signal::CONT));
}

/// Waits until a manager refuses to watch a kind from a compacted revision. Its watch cache keeps
/// the changes with which it has caught up, so that takes another restart.
fn wait_until_forgotten(world: &World, at: &str, kind: &str, revision: &str) {
    let list = format!("/apis/example.com/v1/{}s", kind.to_lowercase());
    let watch = format!("{list}?watch=1&timeoutSeconds=1&resourceVersion={revision}");
    wait_until("the missed changes are gone from the history", || {
        world.api_get(at, &list)?;
        let events = world.kubectl(at, &["get", "--raw", &watch]).out;
        if events.contains("ADDED") {
            world.kill_daemon(at);
        }
        events.contains("too old resource version").then_some(())
    });
}

fn dependents_go_with_a_custom_owner(world: &World) {
    apply(world, "b", &sized("Widget", "owner", 1)).expect_ok();
    let uid = &world.kubectl_get("c", &["wd", "owner"])["metadata"]["uid"];
    let owner =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "owner", "uid": uid});
    let metadata = json!({"name": "owned", "ownerReferences": [owner]});
    apply(world, "c", &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}))
        .expect_ok();
    assert!(exists(world, "a", "configmap/owned"));
    world.kubectl("a", &["delete", "wd", "owner"]).expect_ok();
    wait_until("the dependent is deleted", || {
        (!exists(world, "a", "configmap/owned")).then_some(())
    });
}

/// A Deployment whose pods have the label `check` with this value, and stay pending.
fn deployment(name: &str, check: &str) -> Value {
    let labels = json!({"app": name, "check": check});
    let containers = [json!({"name": "main", "image": "box:1"})];
    let pod = json!({"containers": containers, "nodeSelector": {"none": "such"}});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    })
}

fn pod_count(world: &World, check: &str) -> usize {
    let pods = world.kubectl_get("a", &["pods", "-l", &format!("check={check}")]);
    pods["items"].as_array().unwrap().len()
}

fn admission(kind: &str, name: &str, field: &str, content: &Value) -> Value {
    let version = "admissionregistration.k8s.io/v1";
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, field: content})
}

fn creation_of_pods() -> Value {
    json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}])
}

/// Waits until each manager refuses a pod with this value of the label `check`, for this reason.
fn wait_for_refusal(world: &World, check: &str, reason: &str) {
    let labels = format!("--labels=check={check}");
    for at in MANAGERS {
        wait_until("the configuration is in force", || {
            let run = ["run", "probe", "--image=box:1", "--dry-run=server", &labels];
            world.kubectl(at, &run).err.contains(reason).then_some(())
        });
    }
}

fn a_policy_applies_to_the_pods_of_controllers(world: &World) {
    let selector = json!({"matchLabels": {"check": "policy"}});
    let spec = json!({
        "matchConstraints": {"resourceRules": creation_of_pods(), "objectSelector": selector},
        "validations": [{
            "expression": "false", "messageExpression": "'not by ' + request.userInfo.username",
        }],
    });
    apply(world, "a", &admission("ValidatingAdmissionPolicy", "deny", "spec", &spec)).expect_ok();
    let spec = json!({"policyName": "deny", "validationActions": ["Deny"]});
    let binding = admission("ValidatingAdmissionPolicyBinding", "deny", "spec", &spec);
    apply(world, "a", &binding).expect_ok();
    wait_for_refusal(world, "policy", "not by ");
    apply(world, "a", &deployment("denied", "policy")).expect_ok();
    wait_until("an event names the controller", || {
        let events = world.kubectl("a", &["get", "events"]).expect_ok().out;
        events
            .contains("not by system:serviceaccount:kube-system:replicaset-controller")
            .then_some(())
    });
    assert_eq!(pod_count(world, "policy"), 0);
    world.kubectl("a", &["delete", "validatingadmissionpolicybinding", "deny"]).expect_ok();
    wait_until("the pod is created", || (pod_count(world, "policy") == 1).then_some(()));
}

fn a_webhook_that_hangs_holds_up_no_other_workload(world: &World) {
    let silent = TcpListener::bind((own_address(world), 0)).unwrap();
    let hook = |name: &str, seconds: u32| {
        json!({
            "name": format!("{name}.example.com"), "rules": creation_of_pods(),
            "objectSelector": {"matchLabels": {"check": name}}, "timeoutSeconds": seconds,
            "clientConfig": {"url": format!("https://{}/", silent.local_addr().unwrap())},
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        })
    };
    let hooks = json!([hook("brief", 1), hook("hanging", 30)]);
    let configuration = admission("ValidatingWebhookConfiguration", "silent", "webhooks", &hooks);
    apply(world, "a", &configuration).expect_ok();
    wait_for_refusal(world, "brief", "failed calling webhook");
    // More than the controllers have workers.
    let items = Vec::from_iter((0..20).map(|n| deployment(&format!("held-{n}"), "hanging")));
    apply(world, "a", &json!({"apiVersion": "v1", "kind": "List", "items": items})).expect_ok();
    apply(world, "a", &deployment("free", "none")).expect_ok();
    wait_until("the other workload has its pod", || (pod_count(world, "none") == 1).then_some(()));
    let events = world.kubectl("a", &["get", "events"]).expect_ok().out;
    assert!(!events.contains("hanging.example.com"), "it waited for a call to fail: {events}");
    assert_eq!(pod_count(world, "hanging"), 0);
    world.kubectl("a", &["delete", "validatingwebhookconfiguration", "silent"]).expect_ok();
    drop(silent);
    wait_until("the held pods are created", || (pod_count(world, "hanging") == 20).then_some(()));
}
