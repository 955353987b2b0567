//! Users with roles: what they may do, what others see of it, and how their access ends.

use std::process::Command;

use serde_json::json;

use crate::cluster::kubectl::clients::{Background, DEADLINE, with_deadline};
use crate::cluster::kubectl::{Kubectl, assert_contains, split_words};
use crate::world::{CommandOutput, wait_until};

/// The namespace `shop` with a ConfigMap, a Secret and a pod.
const SHOP: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf, namespace: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: sec, namespace: shop}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop}
spec:
  nodeName: c
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: pontoon.local/hello}]
";

/// A Role for `auth reconcile`, which adds what is missing.
const READER: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: default}
rules: [{apiGroups: [''], resources: [configmaps], verbs: [get, list]}]
";

/// The user ann, whose commands go to the managers in turn, too.
struct Ann<'k> {
    kubectl: &'k Kubectl,
    kubeconfig: String,
}

impl<'k> Ann<'k> {
    fn new(kubectl: &'k Kubectl) -> Self {
        let kubeconfig = kubectl.world.machine_dir("a").join("ann.kubeconfig");
        Self { kubectl, kubeconfig: kubeconfig.display().to_string() }
    }

    fn command(&self, line: &str) -> Command {
        let server = self.kubectl.next_server();
        let context = format!("ann@pontoon-{server}");
        // Of two options `--kubeconfig`, the last one counts.
        let options = ["--kubeconfig", &self.kubeconfig, "--context", &context];
        let args = [&options, &split_words(line)[..]].concat();
        with_deadline(&self.kubectl.world.kubectl_command(server, &args), DEADLINE)
    }

    fn run(&self, line: &str) -> CommandOutput {
        CommandOutput::from(self.command(line).output().unwrap())
    }

    /// The response of each manager when ann lists pods.
    fn list_pods(&self) -> impl Iterator<Item = CommandOutput> {
        self.kubectl.servers.iter().map(|_| self.run("get pods -n shop"))
    }
}

/// Creates the namespace `shop`, and the user ann, who may read it.
pub(super) fn add(kubectl: &Kubectl) {
    kubectl.apply(SHOP);
    kubectl.run("wait --for=condition=Ready pod/web -n shop --timeout=60s");
    let world = &kubectl.world;
    wait_until("machine a knows all managers, which are contexts of its kubeconfigs", || {
        let kubeconfig = world.pontoon("a", &["kubeconfig"]).expect_ok().out;
        let has_context = |at: &&str| kubeconfig.contains(&format!("pontoon-{at}"));
        kubectl.servers.iter().all(has_context).then_some(())
    });
    let add = ["user", "add", "ann", "--role", "view", "--namespace", "shop"];
    let ann = Ann::new(kubectl);
    std::fs::write(&ann.kubeconfig, world.pontoon("a", &add).expect_ok().out).unwrap();
    for response in ann.list_pods() {
        response.expect_ok();
    }
}

pub(super) fn a_user_is_listed_with_her_role(kubectl: &Kubectl) {
    let users = kubectl.world.json("b", &["user", "ls"]);
    assert_eq!(users["users"][0]["name"], "ann");
    assert_eq!(users["users"][0]["roles"], json!([{"name": "view", "namespace": "shop"}]));
}

/// Ann may read everything in the namespace `shop` except Secrets, and nothing else.
pub(super) fn a_viewer_only_reads(kubectl: &Kubectl) {
    let ann = Ann::new(kubectl);
    for line in ["get configmap conf", "logs web", "get all"] {
        // Her kubeconfig names the namespace.
        ann.run(line).expect_ok();
    }
    for (line, refused) in [
        ("create configmap new -n shop", r#"cannot create resource "configmaps""#),
        ("delete pod web -n shop", r#"cannot delete resource "pods""#),
        ("get secrets -n shop", r#"cannot list resource "secrets""#),
        ("get secret sec -n shop", r#"cannot get resource "secrets""#),
        ("exec web -n shop -- /pontoon", "pods/exec"),
        ("get pods -n default", r#"in the namespace "default""#),
        ("get pods -A", "at the cluster scope"),
        ("get nodes", "at the cluster scope"),
        ("get pods -n shop --as=admin", r#"cannot impersonate resource "users""#),
    ] {
        assert_contains(&ann.run(line).expect_error(), refused);
    }
    assert_contains(&ann.run("auth whoami").expect_ok().out, "ann");
    let rules = ann.run("auth can-i --list -n shop").expect_ok().out;
    // A line begins with the resource, and ends with its verbs: `[get list watch]`.
    let may = |verb: &str, resource: &str| {
        let mut lines = rules.lines().map(|line| line.split([' ', '[', ']']));
        lines.any(|mut words| words.next() == Some(resource) && words.any(|word| word == verb))
    };
    assert!(may("list", "pods") && !may("create", "pods") && !may("list", "secrets"), "{rules}");
}

/// An administrator asks what others may do, and acts in their name.
pub(super) fn an_administrator_reviews_permissions(kubectl: &Kubectl) {
    assert_contains(&kubectl.run("auth can-i --list"), "*.*");
    assert_eq!(kubectl.run("auth can-i list pods --as=ann -n shop"), "yes\n");
    let denied = kubectl.try_run("auth can-i create pods --as=ann -n shop");
    assert!(denied.code == Some(1) && denied.out.starts_with("no"), "{denied:?}");
    kubectl.run("get pods --as=ann -n shop");
    assert_contains(&kubectl.expect_error("get pods --as=ann"), r#"User "ann" cannot list"#);
    let eve = kubectl.run("auth whoami --as=eve --as-group=team -o yaml");
    assert!(eve.contains("username: eve") && eve.contains("- team"), "{eve}");
}

pub(super) fn reconcile_extends_a_role(kubectl: &Kubectl) {
    let reconciled = kubectl.run_with_input("auth reconcile -f -", READER).expect_ok().out;
    assert_contains(&reconciled, "role.rbac.authorization.k8s.io/reader reconciled");
    let wider = READER.replace("[configmaps]", "[configmaps, services]");
    kubectl.run_with_input("auth reconcile -f -", &wider).expect_ok();
    assert_contains(&kubectl.field("role reader", ".rules"), "services");
}

/// The access of a removed user ends at once, also for open requests, and her role is taken away.
pub(super) fn a_removed_user_loses_access(kubectl: &Kubectl) {
    let (ann, world) = (Ann::new(kubectl), &kubectl.world);
    // The watch itself prints this event, so it is open before the removal.
    let pods = "/api/v1/namespaces/shop/pods?watch=true";
    let mut watch = Background::start(ann.command(&format!("get --raw {pods}")));
    assert_contains(&watch.next_line(), "ADDED");
    world.pontoon("b", &["user", "rm", "ann", "--dry-run"]).expect_ok();
    world.pontoon("b", &["user", "rm", "ann"]).expect_ok();
    for response in ann.list_pods() {
        assert_contains(&response.expect_error(), "Unauthorized");
    }
    watch.wait();
    assert_eq!(world.kubectl_get("a", &["rolebindings", "-n", "shop"])["items"], json!([]));
    let error = world.pontoon("a", &["user", "rm", "ann"]).expect_error();
    assert_contains(&error, "user \"ann\" not found");
    let error = world.pontoon("a", &["user", "add", "ann", "--role", "nosuch"]).expect_error();
    assert_contains(&error, "kubectl get clusterroles");
}
