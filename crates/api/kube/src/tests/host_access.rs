//! Tests that a role in a namespace gives no host access without a grant.

use http::{Method, Request};
use pontoon_model::resource::{CLUSTER_ROLES, ROLE_BINDINGS, Resource};
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, json_request, patch_request, pod};
use super::roles::binding;

const CORE: &str = "/api/v1/namespaces/default";
const APPS: &str = "/apis/apps/v1/namespaces/default";
const BATCH: &str = "/apis/batch/v1/namespaces/default";
const NEED: &str = "host-path=/var/log:ro";
const OF_OPERATOR: &str = "that the service account operator holds";

fn role(name: &str, group: &str, resources: &[&str], names: &[&str]) -> (&'static Resource, Value) {
    let rule = json!({
        "verbs": ["*"], "apiGroups": [group], "resources": resources, "resourceNames": names,
    });
    (CLUSTER_ROLES, json!({"metadata": {"name": name}, "rules": [rule]}))
}

/// `ann` and `ben` may write all workloads in `default`, and `ben` holds the grant for `/var/log`.
/// The account `operator` may edit all namespaces, and `helper` may write ConfigMaps.
async fn start() -> TestCluster {
    let more = ["controllerrevisions", "pods/ephemeralcontainers", "pods/status", "podtemplates"];
    let mut own = vec![
        role("more", "*", &more, &[]),
        role("logs", "pontoon.io", &["grants/host-path"], &["/var/log"]),
        role("configs", "", &["configmaps"], &[]),
        binding("ben", "logs", Some("default")),
        binding("system:serviceaccount:default:helper", "configs", Some("default")),
        binding("system:serviceaccount:default:operator", "edit", None),
    ];
    for user in ["ann", "ben"] {
        own.extend(["edit", "more"].map(|role| binding(user, role, Some("default"))));
    }
    let cluster = TestCluster::start_with_roles(&own).await;
    for name in ["operator", "plain"] {
        let account = json!({"metadata": {"name": name}});
        cluster.create(&format!("{CORE}/serviceaccounts"), account).await;
    }
    cluster
}

fn user(name: &str) -> Identity {
    Identity::new(name, [])
}

/// A pod that mounts `/var/log`, and reads the ConfigMap `script`.
fn on_host(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["volumes"] = json!([
        {"name": "logs", "hostPath": {"path": "/var/log"}},
        {"name": "script", "configMap": {"name": "script"}},
    ]);
    pod
}

fn template() -> Value {
    json!({"metadata": {"labels": {"app": "a"}}, "spec": on_host("a")["spec"]})
}

fn workload() -> Value {
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template()});
    json!({"metadata": {"name": "a"}, "spec": spec})
}

fn post(path: &str, body: &Value) -> Request<String> {
    json_request(Method::POST, path, body)
}

fn patch(path: &str, body: &Value) -> Request<String> {
    patch_request(path, "application/strategic-merge-patch+json", body)
}

#[track_caller]
fn assert_refused(response: &TestResponse, reason: &str) {
    let text = response.text();
    assert!(response.code == 403 && text.contains(reason), "{}: {text}", response.code);
}

#[track_caller]
fn assert_ok(response: &TestResponse) {
    assert!(response.code < 300, "{}", response.text());
}

#[tokio::test]
async fn every_kind_with_a_template_needs_the_grant() {
    let cluster = start().await;
    let named = |field: &str, value: Value| json!({"metadata": {"name": "a"}, field: value});
    let mut job = json!({"template": template()});
    job["template"]["spec"]["restartPolicy"] = json!("Never");
    let cron_job = json!({"schedule": "@daily", "jobTemplate": {"spec": job}});
    let controller = json!({"selector": {"app": "a"}, "template": template()});
    let revision =
        |name: &str, data: Value| json!({"metadata": {"name": name}, "revision": 1, "data": data});
    let spec = json!({"spec": {"template": template()}});

    for (path, object) in [
        (format!("{CORE}/pods"), on_host("a")),
        (format!("{CORE}/podtemplates"), named("template", template())),
        (format!("{CORE}/replicationcontrollers"), named("spec", controller)),
        (format!("{APPS}/daemonsets"), workload()),
        (format!("{APPS}/deployments"), workload()),
        (format!("{APPS}/replicasets"), workload()),
        (format!("{APPS}/statefulsets"), workload()),
        (format!("{APPS}/controllerrevisions"), revision("a", spec.clone())),
        (format!("{APPS}/controllerrevisions"), revision("a-previous", json!({"workload": spec}))),
        (format!("{BATCH}/jobs"), named("spec", job)),
        (format!("{BATCH}/cronjobs"), named("spec", cron_job)),
    ] {
        assert_refused(&cluster.send_as(user("ann"), post(&path, &object)).await, NEED);
        assert_ok(&cluster.send_as(user("ben"), post(&path, &object)).await);
    }

    let pods = format!("{CORE}/pods");
    assert_ok(&cluster.send_as(user("ann"), post(&pods, &pod("plain"))).await);
    let operator = Identity::service_account("default", "operator", "");
    assert_ok(&cluster.send_as(operator, post(&pods, &on_host("b"))).await);
}

#[tokio::test]
async fn only_changes_of_code_need_the_grant() {
    let cluster = start().await;
    cluster.create(&format!("{CORE}/pods"), on_host("a")).await;
    cluster.create(&format!("{CORE}/pods"), pod("plain")).await;
    cluster.create(&format!("{APPS}/deployments"), workload()).await;
    let deployment = format!("{APPS}/deployments/a");
    let pod = format!("{CORE}/pods/a");
    let image = json!({"spec": {"containers": [{"name": "main", "image": "other"}]}});
    let annotated = |name: &str| json!({"metadata": {"annotations": {name: "x"}}});
    let in_template = |change: &Value| json!({"spec": {"template": change}});
    let debug = |privileged: bool| {
        let context = json!({"privileged": privileged});
        let container = json!({"name": "debug", "image": "a", "securityContext": context});
        json!({"spec": {"ephemeralContainers": [container]}})
    };

    for (path, change) in [
        (&deployment, json!({"spec": {"replicas": 3}})),
        (&deployment, in_template(&annotated("kubectl.kubernetes.io/restartedAt"))),
        (&pod, annotated("note")),
    ] {
        assert_ok(&cluster.send_as(user("ann"), patch(path, &change)).await);
    }
    let without_access = patch(&deployment, &in_template(&json!({"spec": {"volumes": null}})));
    assert_refused(&cluster.send_as(user("ann"), without_access).await, NEED);
    for (path, change) in [
        (deployment, in_template(&image)),
        (format!("{pod}/ephemeralcontainers"), debug(false)),
        (format!("{pod}/status"), annotated("pontoon.io/backup-hook")),
        (pod, image),
    ] {
        assert_refused(&cluster.send_as(user("ann"), patch(&path, &change)).await, NEED);
        assert_ok(&cluster.send_as(user("ben"), patch(&path, &change)).await);
    }
    let privileged = patch(&format!("{CORE}/pods/plain/ephemeralcontainers"), &debug(true));
    assert_refused(&cluster.send_as(user("ben"), privileged).await, "privilege=privileged");
}

#[tokio::test]
async fn a_docker_volume_may_be_any_host_path() {
    let cluster = start().await;
    let mounting = |volume: Value| {
        let mut pod = pod("a");
        let settings = json!({"volumes": {"v": volume}}).to_string();
        pod["metadata"]["annotations"] = json!({"pontoon.io/container": settings});
        pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        post(&format!("{CORE}/pods"), &pod)
    };

    let by_name = mounting(json!({"name": "media"}));
    assert_refused(&cluster.send_as(user("ann"), by_name).await, "host-path=*");
    // The node refuses this one if the volume has a device.
    let exact = mounting(json!({"name": "media", "labels": {"pontoon.exact-device": "true"}}));
    assert_ok(&cluster.send_as(user("ann"), exact).await);
}

#[tokio::test]
async fn what_such_a_pod_reads_needs_the_grant() {
    let cluster = start().await;
    cluster.create(&format!("{APPS}/daemonsets"), workload()).await;
    let configs = format!("{CORE}/configmaps");
    let config = |name: &str| json!({"metadata": {"name": name}, "data": {"run": "id"}});
    let script = format!("{configs}/script");

    let created = cluster.send_as(user("ann"), post(&configs, &config("script"))).await;
    assert_refused(&created, "change what daemonset a reads");
    assert_ok(&cluster.send_as(user("ann"), post(&configs, &config("logs"))).await);
    let helper = Identity::service_account("default", "helper", "");
    assert_ok(&cluster.send_as(helper, post(&configs, &config("script"))).await);

    let change = json!({"data": {"run": "ls"}});
    assert_refused(&cluster.send_as(user("ann"), patch(&script, &change)).await, NEED);
    assert_ok(&cluster.send_as(user("ben"), patch(&script, &change)).await);
}

#[tokio::test]
async fn entering_such_a_pod_needs_the_grant() {
    let cluster = start().await;
    let mut in_host_network = pod("network");
    in_host_network["spec"]["hostNetwork"] = json!(true);
    for pod in [on_host("a"), in_host_network] {
        cluster.create(&format!("{CORE}/pods"), pod).await;
    }

    for (name, target, need) in [
        ("ann", "a/exec?command=sh&stdout=1", Some(NEED)),
        ("ann", "a/attach?stdout=1", Some(NEED)),
        ("ann", "a/portforward?ports=80", None),
        ("ben", "a/exec?command=sh&stdout=1", None),
        ("ben", "network/portforward?ports=80", Some("privilege=host-network")),
    ] {
        let request = Request::post(format!("{CORE}/pods/{target}")).body(String::new()).unwrap();
        let response = cluster.send_as(user(name), request).await;
        match need {
            Some(need) => assert_refused(&response, need),
            // It fails later, because the pod has no node.
            None => assert_eq!(response.code, 400, "{target}: {}", response.text()),
        }
    }
}

#[tokio::test]
async fn nobody_borrows_the_grants_of_a_service_account() {
    let cluster = start().await;
    let requests = |account: &str| {
        let mut pod = pod(account);
        pod["spec"]["serviceAccountName"] = json!(account);
        let annotations = json!({"kubernetes.io/service-account.name": account});
        let secret = json!({
            "metadata": {"name": account, "annotations": annotations},
            "type": "kubernetes.io/service-account-token",
        });
        let impersonated = Request::get("/version")
            .header("Impersonate-User", format!("system:serviceaccount:default:{account}"));
        [
            post(&format!("{CORE}/pods"), &pod),
            post(&format!("{CORE}/secrets"), &secret),
            post(&format!("{CORE}/serviceaccounts/{account}/token"), &json!({"spec": {}})),
            impersonated.body(String::new()).unwrap(),
        ]
    };

    for request in requests("operator") {
        assert_refused(&cluster.send_as(user("ben"), request).await, OF_OPERATOR);
    }
    for request in requests("plain") {
        assert_ok(&cluster.send_as(user("ann"), request).await);
    }
    let [running, ..] = requests("operator");
    assert_ok(&cluster.send(running).await);
    let exec = Request::post(format!("{CORE}/pods/operator/exec?command=sh&stdout=1"));
    let entered = cluster.send_as(user("ann"), exec.body(String::new()).unwrap()).await;
    assert_refused(&entered, OF_OPERATOR);
}

#[tokio::test]
async fn a_pod_security_label_decides() {
    let cluster = start().await;
    let enforce = |level: &str| {
        let labels = json!({"pod-security.kubernetes.io/enforce": level});
        patch(CORE, &json!({"metadata": {"labels": labels}}))
    };
    let pods = format!("{CORE}/pods");

    assert_ok(&cluster.send(enforce("baseline")).await);
    let of_holder = cluster.send_as(user("ben"), post(&pods, &on_host("a"))).await;
    assert_refused(&of_holder, "violates PodSecurity");
    // Its pods would start as soon as the label is removed.
    let waiting = post(&format!("{APPS}/deployments"), &workload());
    assert_refused(&cluster.send_as(user("ann"), waiting).await, NEED);

    assert_ok(&cluster.send(enforce("privileged")).await);
    assert_ok(&cluster.send_as(user("ann"), post(&pods, &on_host("a"))).await);
}

#[tokio::test]
async fn a_binding_that_makes_an_administrator_says_so() {
    let cluster = start().await;
    for (role, namespace, is_said) in
        [("edit", "kube-system", true), ("view", "kube-system", false), ("edit", "default", false)]
    {
        let path = format!("/apis/{}/v1/namespaces/{namespace}/rolebindings", ROLE_BINDINGS.group);
        let response = cluster.post(&path, &binding("eve", role, Some(namespace)).1).await;
        assert_ok(&response);
        let warning = response.headers.get("warning").map(|text| text.to_str().unwrap());
        let says = warning.is_some_and(|text| text.contains("makes eve a cluster administrator"));
        assert_eq!(says, is_said, "{role} in {namespace}");
    }
}
