//! A real Prometheus in a pod, with the files of `examples/monitoring`. It scrapes two managers and
//! a worker, every second.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use serde_json::{Value, json};

use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, in_network, machines, run, run_with_input, text, wait_until};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/monitoring");
const NODES: [&str; 3] = ["a", "b", "c"];
/// Something of each kind that the alerts watch. The Job fails, and `stuck` fits on no node.
const OBJECTS: &str = r#"
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false"}},
 spec: {tls: [{hosts: [web.test], secretName: web}], rules: [{host: web.test, http: {paths: [
   {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}},
   {path: /gone, pathType: Prefix, backend: {service: {name: gone, port: {number: 80}}}}]}}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: fails}, spec: {backoffLimit: 0, template: {spec: {restartPolicy: Never,
 containers: [{name: main, image: pontoon.local/hello, command: [/pontoon, no-such-command]}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: no-image}, spec: {containers: [{name: main, image: missing, imagePullPolicy: Never}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: stuck}, spec: {nodeSelector: {zone: nowhere}, containers: [{name: main, image: missing}]}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}},
 template: {metadata: {labels: {app: db}}, spec: {containers: [{name: main, image: pontoon.local/hello, volumeMounts: [{name: data, mountPath: /data}]}]}},
 volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}]}}
"#;

scenario!(scraping: start => [
    every_target_is_up_and_no_series_is_counted_twice,
    each_panel_has_data,
    alerts_name_series_that_exist_and_notice_problems,
    promtool_accepts_the_rules_and_each_endpoint,
    the_state_of_objects_has_a_right_of_its_own_and_no_secrets,
    requests_are_counted_once_through_a_restart_of_the_proxy,
    the_dashboard_has_the_history_of_a_host,
    a_job_that_panics_on_a_worker_is_restarted_and_reported,
    a_manager_without_a_quorum_shows_no_objects,
]);

struct Monitored {
    world: World,
    /// The address of Prometheus' pod.
    address: Ipv4Addr,
}

fn file(name: &str) -> String {
    fs::read_to_string(format!("{FILES}/{name}")).unwrap()
}

fn start() -> Option<Monitored> {
    let program = fs::canonicalize(require("prometheus")).unwrap();
    require("kubectl");
    let world = machines(&NODES)?;
    world.form_cluster(&NODES[..2]);
    world.join("c", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 3);
    let kubectl = |args: &[&str]| world.kubectl("a", args).expect_ok().out;
    let apply = |objects: &str| {
        run_with_input(world.kubectl_command("a", &["apply", "-f", "-"]), objects).expect_ok();
    };
    apply(&file("rbac.yaml"));
    let data = json!({
        "prometheus.yml": file("prometheus.yml").replace("interval: 30s", "interval: 1s"),
        "alerts.yml": file("alerts.yml"),
    });
    let config = json!({"metadata": {"name": "prometheus"}, "data": data});
    world.api_create("a", "/api/v1/namespaces/monitoring/configmaps", &config);
    // There is no registry, so the program comes from the host.
    apply(&file("deployment.yaml"));
    let container = json!({
        "name": "prometheus", "image": "pontoon.local/hello", "command": ["/program"],
        "volumeMounts": [{"name": "program", "mountPath": "/program"}],
    });
    let volume = json!({"name": "program", "hostPath": {"path": program}});
    let spec = json!({"containers": [container], "volumes": [volume]});
    let patch = json!({"spec": {"template": {"spec": spec}}}).to_string();
    kubectl(&["-n", "monitoring", "patch", "deployment", "prometheus", "-p", &patch]);

    let site = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let data = json!({"tls.crt": site.cert.pem(), "tls.key": site.signing_key.serialize_pem()});
    let secret =
        json!({"metadata": {"name": "web"}, "type": "kubernetes.io/tls", "stringData": data});
    world.api_create("a", "/api/v1/namespaces/default/secrets", &secret);
    apply(OBJECTS);
    world.run_app("a", "web", &Workload::hello().port(80, 8080));
    let address = wait_until("Prometheus is ready", || {
        let endpoints = world.api_get("a", "/api/v1/namespaces/monitoring/endpoints/prometheus")?;
        endpoints["subsets"][0]["addresses"][0]["ip"].as_str()?.parse().ok()
    });
    wait_until("the Ingress is served", || (visit(&world, "a", "/")? == 200).then_some(()));
    Some(Monitored { world, address })
}

/// The status of a request for `web.test`.
fn visit(world: &World, node: &str, path: &str) -> Option<u16> {
    let stream = TcpStream::connect((world.address(node), 80)).ok()?;
    Some(send_request(stream, "web.test", "GET", path, "").ok()?.0)
}

impl Monitored {
    /// The data in a response of Prometheus' API.
    fn get(&self, path: &str) -> Option<Value> {
        let address = self.address;
        let stream = in_network(self.world.pid("a"), move || TcpStream::connect((address, 9090)));
        let (code, body) = send_request(stream.ok()?, "prometheus", "GET", path, "").ok()?;
        assert!(matches!(code, 200 | 503), "{code}: {body}");
        Some(serde_json::from_str::<Value>(&body).ok()?["data"].take())
    }

    /// The results of a query that are numbers.
    fn query(&self, query: &str) -> Vec<f64> {
        let query: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.get(&format!("/api/v1/query?query={query}")).unwrap_or_default();
        let values = list(&data["result"]).iter().map(|one| text(&one["value"][1]));
        values
            .filter_map(|value| value.parse().ok())
            .filter(|value: &f64| !value.is_nan())
            .collect()
    }

    fn wait_for_value(&self, query: &str, value: f64) {
        wait_until(&format!("{query} is {value}"), || (self.query(query) == [value]).then_some(()));
    }

    fn wait_for_data(&self, query: &str, cause: impl Fn()) {
        wait_until(&format!("{query} has data"), || {
            self.query(query).pop().or_else(|| {
                cause();
                None
            })
        });
    }

    fn raw(&self, path: &str) -> String {
        self.world.kubectl("a", &["get", "--raw", path]).expect_ok().out
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn every_target_is_up_and_no_series_is_counted_twice(cluster: &Monitored) {
    // Two managers, the objects, and two paths of three nodes.
    cluster.wait_for_value("sum(up)", 9.0);
    assert_eq!(cluster.query("count(up)"), [9.0]);
    for (query, value) in [
        ("count(kube_node_info)", 3.0),
        ("count(process_cpu_seconds_total)", 3.0),
        ("count(pontoon_raft_term)", 2.0),
        ("sum(pontoon_raft_is_leader)", 1.0),
        (r#"sum(pontoon_gossip_members{status="alive"})"#, 9.0),
        (r#"sum(scheduler_pending_pods{queue="unschedulable"})"#, 1.0),
    ] {
        cluster.wait_for_value(query, value);
    }
    let ours = r#"{job!="",__name__!~"up|scrape_.*|ALERTS.*"}"#;
    let in_two = format!("count by (__name__) (count by (__name__, job, metrics_path) ({ours}))");
    assert_eq!(cluster.query(&format!("max({in_two})")), [1.0]);
    for counted in ["pontoon_dns_responses_total", "pontoon_nftables_commit_duration_seconds_count"]
    {
        cluster.wait_for_data(&format!("sum({counted}) > 0"), || {});
    }
}

fn each_panel_has_data(cluster: &Monitored) {
    let dashboard: Value = serde_json::from_str(&file("dashboard.json")).unwrap();
    let targets = list(&dashboard["panels"]).iter().flat_map(|panel| list(&panel["targets"]));
    let queries: Vec<String> = targets.map(|target| text(&target["expr"])).collect();
    assert!(queries.len() > 20);
    for query in queries {
        let query = query.replace("$__rate_interval", "1m");
        let query = query.replace("$namespace", ".*").replace("$node", ".*");
        cluster.wait_for_data(&query, || {
            visit(&cluster.world, "a", "/");
            let object = json!({"metadata": {"generateName": "write-"}});
            cluster.world.api_create("a", "/api/v1/namespaces/default/configmaps", &object);
        });
    }
}

fn alerts_name_series_that_exist_and_notice_problems(cluster: &Monitored) {
    let groups = wait_until("the rules are loaded", || cluster.get("/api/v1/rules"));
    let rules = Vec::from_iter(list(&groups["groups"]).iter().flat_map(|one| list(&one["rules"])));
    assert_eq!(rules.len(), file("alerts.yml").matches("- alert:").count());
    for rule in rules {
        let query = text(&rule["query"]);
        let selectors = query.split_inclusive('}').filter_map(|part| part.split_once('{'));
        let selectors = Vec::from_iter(selectors.map(|(before, labels)| {
            let name = before.rsplit(['(', ' ']).next().unwrap();
            // The API has had no error.
            format!("{name}{{{}", labels.replace(r#"code=~"5..","#, ""))
        }));
        assert!(!selectors.is_empty(), "{query}");
        selectors.iter().for_each(|selector| cluster.wait_for_data(selector, || {}));
        // It fails the test if the whole is invalid.
        cluster.query(&query);
    }
    for alert in ["JobFailed", "PodCannotStart", "PodsUnschedulable", "IngressErrors"] {
        cluster.wait_for_data(&format!(r#"ALERTS{{alertname="Pontoon{alert}"}}"#), || {
            visit(&cluster.world, "a", "/gone");
        });
    }
}

fn promtool_accepts_the_rules_and_each_endpoint(cluster: &Monitored) {
    let check = |args: &[&str]| {
        let mut command = Command::new(require("promtool"));
        command.current_dir(FILES).arg("check").args(args);
        command
    };
    run(check(&["rules", "--lint-fatal", "alerts.yml"])).expect_ok();
    let of_node = ["", "/cadvisor", "/probes", "/resource", "/slis"]
        .map(|path| format!("/api/v1/nodes/a/proxy/metrics{path}"));
    for path in ["/metrics", "/metrics/slis", "/metrics/state"]
        .into_iter()
        .chain(of_node.iter().map(String::as_str))
    {
        let text = cluster.raw(path);
        assert!(text.contains("# TYPE"), "{path}: {text}");
        run_with_input(check(&["metrics"]), &text).expect_ok();
    }
}

fn a_job_that_panics_on_a_worker_is_restarted_and_reported(cluster: &Monitored) {
    let world = &cluster.world;
    world.panic_job("c", "certificate-renewal");
    world.run_job("c", "certificate-renewal");

    let cause = "panicked at";
    let status = world.pontoon("c", &["status", "-o", "json"]).out;
    assert!(status.contains(cause), "{status}");
    wait_until("the managers list the problem", || {
        world.pontoon("a", &["problems", "-o", "json"]).out.contains(cause).then_some(())
    });
    cluster.wait_for_value(r#"max(pontoon_task_panics_total{task="certificate-renewal"})"#, 1.0);
}

fn the_state_of_objects_has_a_right_of_its_own_and_no_secrets(cluster: &Monitored) {
    let get_as = |group: &str, path: &str| {
        cluster.world.kubectl("a", &["get", "--raw", path, "--as", "eve", "--as-group", group])
    };
    assert!(get_as("others", "/metrics").expect_error().contains("Forbidden"));
    assert!(get_as("system:monitoring", "/metrics").expect_ok().out.contains("pontoon_raft_term"));
    assert!(get_as("system:monitoring", "/metrics/state").expect_error().contains("Forbidden"));
    let state = cluster.raw("/metrics/state");
    let of_secrets = state.lines().filter(|line| line.contains("secret="));
    let of_secrets = BTreeSet::from_iter(of_secrets.map(|line| line.split_once(' ').unwrap().0));
    let labels = r#"{namespace="default",secret="web",self_signed="true"}"#;
    let expected = ["expiration", "not_before"]
        .map(|time| format!("pontoon_certificate_{time}_timestamp_seconds{labels}"));
    assert_eq!(Vec::from_iter(of_secrets), expected);
}

fn requests_are_counted_once_through_a_restart_of_the_proxy(cluster: &Monitored) {
    let world = &cluster.world;
    let query = r#"pontoon_proxy_requests_total{node="c",backend="default/web:80",status="2xx"}"#;
    for total in [10.0, 20.0] {
        for _ in 0..10 {
            wait_until("c serves the Ingress", || (visit(world, "c", "/")? == 200).then_some(()));
        }
        cluster.wait_for_value(query, total);
        let proxy = world.run_inside("c", &["pgrep", "-f", "^pontoon-proxy"]).expect_ok().out;
        world.run_inside("c", &["sh", "-c", &format!("kill -9 {proxy}")]).expect_ok();
    }
}

fn curl(args: &[&str]) -> String {
    let mut curl = Command::new(require("curl"));
    curl.args(["-sk", "--noproxy", "*", "--max-time", "10"]).args(args);
    run(curl).out
}

/// Only other nodes than the manager that is asked get requests that fail.
fn the_dashboard_has_the_history_of_a_host(cluster: &Monitored) {
    let world = &cluster.world;
    let link = wait_until("b serves the dashboard", || {
        world.json_or_null("b", &["ui"])["url"].as_str().map(str::to_owned)
    });
    let (origin, once) = link.split_once("/ui/#once=").unwrap();
    let cookies = world.machine_dir("b").join("cookies").display().to_string();
    let body = json!({"once": once}).to_string();
    let session = curl(&["-c", &cookies, "-d", &body, &format!("{origin}/ui/session")]);
    let session: Value = serde_json::from_str(&session).unwrap();
    let key = format!("X-Pontoon-Key: {}", text(&session["key"]));
    let url = format!("{origin}/ui/history?namespace=default&host=web.test");
    wait_until("the host has requests, errors and durations", || {
        visit(world, "c", "/gone");
        let history: Value =
            serde_json::from_str(&curl(&["-b", &cookies, "-H", &key, &url])).ok()?;
        let has_point = |name: &str| {
            list(&history["series"][name]).iter().any(|point| point.as_f64() > Some(0.0))
        };
        ["requests", "errors", "p50", "p99"].into_iter().all(has_point).then_some(())
    });
}

fn a_manager_without_a_quorum_shows_no_objects(cluster: &Monitored) {
    let world = &cluster.world;
    let token = world.kubectl("a", &["-n", "monitoring", "create", "token", "prometheus"]);
    let header = format!("Authorization: Bearer {}", token.expect_ok().out.trim());
    let get = |path| curl(&["-H", &header, &format!("https://{}:6443{path}", world.address("a"))]);
    assert!(get("/metrics/state").contains("kube_node_info{"));
    world.kill("b");
    wait_until("a refuses", || get("/metrics/state").contains("ServiceUnavailable").then_some(()));
    wait_until("a says why", || get("/metrics").contains("raft_has_leader 0").then_some(()));
}
