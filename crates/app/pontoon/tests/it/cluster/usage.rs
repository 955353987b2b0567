//! What nodes and pods use: the sampler's metrics beside the kernel's, `kubectl top`, and who may
//! read metrics on a node's port.

use std::fs;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::consul::curl;
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{World, machines, text, wait_until};

scenario!(sampled: set_up => [
    tokens_get_metrics_by_their_permissions_and_nothing_else,
    a_users_certificate_gets_metrics_until_it_is_revoked,
    the_metrics_are_those_of_the_cgroups,
    top_shows_nodes_and_pods_on_every_manager,
    all_of_kubelets_endpoints_have_the_pod,
    a_history_goes_on_when_its_container_restarts,
]);

const PODS: &str = "/api/v1/namespaces/default/pods";
/// The CPU limit of the container `spin`, in millicores.
const LIMIT: u64 = 50;

/// The managers a and b and the worker w. On w, the pod `load` has a container that spins until it
/// gets a file, and an idle one that has filled a volume in memory and written to its claim.
fn set_up() -> Option<World> {
    for program in ["busybox", "curl", "kubectl"] {
        require(program);
    }
    let world = machines(&["a", "b", "w"])?;
    world.form_cluster(&["a", "b"]);
    world.join("w", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 3);
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    let size = json!({"requests": {"storage": "16Mi"}});
    let claim = json!({"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": size}});
    world.api_create("a", "/api/v1/namespaces/default/persistentvolumeclaims", &claim);
    let spin = json!({
        "name": "spin", "image": "box:1",
        "command": ["sh", "-c", "until [ -e /stop ]; do :; done"],
        "resources": {"limits": {"cpu": format!("{LIMIT}m"), "memory": "64Mi"}},
    });
    let fill = "busybox dd if=/dev/zero of=/memory/x bs=1M count=8; echo x >/data/x; sleep 3600";
    let idle = json!({
        "name": "idle", "image": "box:1", "command": ["sh", "-c", fill],
        "volumeMounts": [
            {"name": "memory", "mountPath": "/memory"},
            {"name": "data", "mountPath": "/data"},
        ],
    });
    let volumes = json!([
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
    ]);
    let spec = json!({"containers": [spin, idle], "volumes": volumes,
        "nodeSelector": {"kubernetes.io/hostname": "w"}});
    let meta = json!({"name": "load", "labels": {"app": "load"}});
    world.api_create("a", PODS, &json!({"metadata": meta, "spec": spec}));
    world.wait_for_pods("a", "load", 1);
    Some(world)
}

#[track_caller]
fn kubectl(world: &World, line: &str) -> String {
    world.kubectl("a", &split_words(line)).expect_ok().out
}

/// Reads a path of w's API through the Kubernetes API.
#[track_caller]
fn by_proxy(world: &World, path: &str) -> String {
    kubectl(world, &format!("get --raw /api/v1/nodes/w/proxy{path}"))
}

/// The status code and the body for a path on a node's own port, with these options of curl.
fn on_port(world: &World, node: &str, path: &str, options: &[&str]) -> (u16, String) {
    let url = format!("https://{}:10250{path}", world.address(node));
    let arguments = [&["-k", "--path-as-is", "-w", "%{http_code}", &url], options].concat();
    let mut body = curl(world, "b", &arguments).expect_ok().out;
    (body.split_off(body.len() - 3).parse().unwrap(), body)
}

/// The value of the first series of this name that has these labels.
fn value(metrics: &str, name: &str, labels: &str) -> Option<f64> {
    let is_named = |line: &&str| line.split(['{', ' ']).next() == Some(name);
    let line = metrics.lines().filter(is_named).find(|line| line.contains(labels))?;
    // A time stamp may follow.
    line.rsplit('}').next()?.split(' ').nth(1)?.parse().ok()
}

fn tokens_get_metrics_by_their_permissions_and_nothing_else(world: &World) {
    let [of_scraper, of_other] = ["scraper", "other"].map(|account| {
        kubectl(world, &format!("create serviceaccount {account}"));
        format!(
            "Authorization: Bearer {}",
            kubectl(world, &format!("create token {account}")).trim()
        )
    });
    let binding = "--clusterrole system:monitoring --serviceaccount default:scraper";
    kubectl(world, &format!("create clusterrolebinding scraper {binding}"));
    for node in ["a", "w"] {
        let get = |path: &str, header: &str| on_port(world, node, path, &["-H", header]);
        wait_until("the token is accepted", || {
            (get("/metrics", &of_scraper).0 == 200).then_some(())
        });
        let (code, metrics) = get("/metrics/cadvisor", &of_scraper);
        assert!(code == 200 && value(&metrics, "machine_cpu_cores", "").is_some(), "{metrics}");
        for (path, header, code, reason) in [
            ("/stats/summary", of_scraper.as_str(), 403, "nodes/stats"),
            ("/metrics", &of_other, 403, "nodes/metrics"),
            ("/metrics", &format!("{of_scraper}x"), 401, "Unauthorized"),
            ("/metrics", "Accept: */*", 401, "requires a service account's token"),
            ("/pods", &of_scraper, 403, "certificate of a manager"),
            ("/metrics/../pods", &of_scraper, 403, "certificate of a manager"),
            ("/usage/pods", &of_scraper, 403, "certificate of a manager"),
            ("/logs/default/load/idle", &of_scraper, 403, "certificate of a manager"),
        ] {
            let response = get(path, header);
            assert!(response.0 == code && response.1.contains(reason), "{path}: {response:?}");
        }
    }
}

/// Writes a certificate with its key into a file that b has. Returns its path.
fn certificate_file(world: &World, name: &str, pem: &[u8]) -> String {
    let file = world.machine_dir("b").join(name);
    fs::write(&file, pem).unwrap();
    file.display().to_string()
}

fn a_users_certificate_gets_metrics_until_it_is_revoked(world: &World) {
    let add = ["user", "add", "eve", "--role", "admin"];
    let kubeconfig = world.pontoon("a", &add).expect_ok().out;
    kubectl(
        world,
        "create clusterrolebinding eve --clusterrole system:kubelet-api-admin --user eve",
    );
    let pem = ["client-certificate-data: ", "client-key-data: "].map(|field| {
        let value = kubeconfig.lines().find_map(|line| line.trim().strip_prefix(field));
        STANDARD.decode(value.unwrap()).unwrap()
    });
    let file = certificate_file(world, "eve.pem", &pem.join(&b'\n'));
    let code = |path: &str| on_port(world, "w", path, &["--cert", &file]).0;
    wait_until("the certificate is accepted", || (code("/stats/summary") == 200).then_some(()));
    assert_eq!(code("/pods"), 403);
    world.pontoon("a", &["user", "rm", "eve"]).expect_ok();
    // The command waits until all managers know that, and the node has no decision about this path.
    assert_eq!(code("/metrics"), 401);
}

/// The CPU time in seconds and the working set of a cgroup, from the kernel's own files.
fn of_kernel(cgroup: &str) -> (f64, f64) {
    let is_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let number = |controller: &str, file: &str, key: &str| -> f64 {
        let hierarchy = if is_v2 { "" } else { controller };
        let text =
            fs::read_to_string(format!("/sys/fs/cgroup/{hierarchy}/{cgroup}/{file}")).unwrap();
        text.lines().find_map(|line| line.strip_prefix(key)?.trim().parse().ok()).unwrap()
    };
    let inactive = number("memory", "memory.stat", "inactive_file ");
    match is_v2 {
        true => (
            number("", "cpu.stat", "usage_usec ") / 1e6,
            number("", "memory.current", "") - inactive,
        ),
        false => (
            number("cpuacct", "cpuacct.usage", "") / 1e9,
            number("memory", "memory.usage_in_bytes", "") - inactive,
        ),
    }
}

fn the_metrics_are_those_of_the_cgroups(world: &World) {
    let pod = world.api_get("a", &format!("{PODS}/load")).unwrap();
    let cgroup = format!("{}/{}", world.cgroup_parent("w"), text(&pod["metadata"]["uid"]));
    let [spin, idle] = ["spin", "idle"].map(|name| format!("{cgroup}/{name}.0"));
    let [of_spin, of_idle] = [&spin, &idle].map(|cgroup| format!("id=\"/{cgroup}\""));
    let before = of_kernel(&spin).0;
    let second = jiff::Timestamp::now().as_second() as f64;
    let metrics = wait_until("a newer sample has the idle container's memory", || {
        let metrics = by_proxy(world, "/metrics/cadvisor");
        let memory = value(&metrics, "container_memory_working_set_bytes", &of_idle)?;
        // The kernel charges memory to each CPU in advance, and takes that back at any time.
        let is_same = memory >= f64::from(8 << 20) && (memory - of_kernel(&idle).1).abs() < 1e6;
        (is_same && value(&metrics, "container_last_seen", &of_spin)? > second).then_some(metrics)
    });
    let sampled = value(&metrics, "container_cpu_usage_seconds_total", &of_spin).unwrap();
    let after = of_kernel(&spin).0;
    assert!(before < sampled && sampled <= after, "{before} {sampled} {after}");
    let throttled = |labels| value(&metrics, "container_cpu_cfs_throttled_periods_total", labels);
    assert!(throttled(&of_spin) > Some(0.0) && throttled(&of_idle).is_none(), "{metrics}");
    let limit = value(&metrics, "container_spec_memory_limit_bytes", &of_spin);
    assert_eq!(limit, Some(f64::from(64 << 20)));
}

/// The words in each line of a table, without the headings.
fn rows(table: &str) -> Vec<Vec<&str>> {
    table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect()
}

fn top_shows_nodes_and_pods_on_every_manager(world: &World) {
    for at in ["a", "b"] {
        wait_until("all nodes and the pod have metrics", || {
            let nodes = world.api_get(at, "/apis/metrics.k8s.io/v1/nodes")?;
            let pods = world.json(at, &["top", "pods"]);
            let is_filled = pods["pods"][0]["memoryBytes"].as_u64()? >= 8 << 20;
            (is_filled && nodes["items"].as_array()?.len() == 3).then_some(())
        });
        let nodes = world.kubectl(at, &["top", "node"]).expect_ok().out;
        assert!(rows(&nodes).len() == 3 && !nodes.contains("unknown"), "{nodes}");
    }
    let table = kubectl(world, "top pod -A -l app=load --containers");
    let [idle, spin] = &rows(&table)[..] else { panic!("{table}") };
    let amount = |cell: &str, unit: &str| cell.strip_suffix(unit).unwrap().parse::<u64>().unwrap();
    assert_eq!((&idle[..3], spin[2]), (&["default", "load", "idle"][..], "spin"));
    assert!(
        amount(idle[4], "Mi") >= 8 && (1..=2 * LIMIT).contains(&amount(spin[3], "m")),
        "{table}"
    );
    assert_eq!(rows(&kubectl(world, "get podmetrics load"))[0][0], "load");
    assert_eq!(kubectl(world, "top pod -l app=other"), "");
    assert!(kubectl(world, "top pod --field-selector metadata.name=load").contains("load"));
    let refused = world.kubectl("a", &["top", "pod", "--field-selector", "spec.nodeName=w"]);
    assert!(refused.expect_error().contains("field label not supported"));
    let own = world.pontoon("a", &["top", "-l", "kubernetes.io/hostname=w"]).expect_ok().out;
    assert!(matches!(&rows(&own)[..], [row] if row[0] == "w" && row[2].ends_with('%')), "{own}");

    let denied = world.kubectl("a", &["top", "pod", "--as", "vic"]).expect_error();
    assert!(denied.contains("pods.metrics.k8s.io is forbidden"), "{denied}");
    kubectl(world, "create rolebinding vic --clusterrole view --user vic");
    wait_until("view may read metrics", || {
        world.kubectl("a", &["top", "pod", "--as", "vic"]).out.contains("load").then_some(())
    });
}

fn all_of_kubelets_endpoints_have_the_pod(world: &World) {
    let metrics = wait_until("the claim has metrics", || {
        let metrics = by_proxy(world, "/metrics");
        let claim = r#"{namespace="default",persistentvolumeclaim="data"}"#;
        (value(&metrics, "kubelet_volume_stats_capacity_bytes", claim)? > 0.0).then_some(metrics)
    });
    assert_eq!(value(&metrics, "kubelet_running_pods", ""), Some(1.0));
    let resource = by_proxy(world, "/metrics/resource");
    for level in ["node", "pod", "container"] {
        let memory = value(&resource, &format!("{level}_memory_working_set_bytes"), "");
        assert!(memory > Some(0.0), "{resource}");
    }
    let of_node = resource.lines().find(|line| line.starts_with("node_cpu_usage")).unwrap();
    assert_eq!(of_node.split(' ').count(), 3, "it has a time stamp");
    let cadvisor = by_proxy(world, "/metrics/cadvisor");
    let network = "container_network_transmit_bytes_total{";
    let of_pod = cadvisor.lines().filter(|line| line.starts_with(network) && line.contains("load"));
    assert_eq!(of_pod.filter(|line| line.contains("eth0")).count(), 1, "{cadvisor}");
    let summary = |query: &str| -> Value {
        serde_json::from_str(&by_proxy(world, &format!("/stats/summary{query}"))).unwrap()
    };
    let (whole, short) = (summary(""), summary("?only_cpu_and_memory=true"));
    assert!(whole["node"]["network"]["rxBytes"].as_u64() > Some(0), "{whole}");
    assert_eq!(whole["pods"][0]["volume"][0]["pvcRef"]["name"], "data", "{whole}");
    assert!(
        short["pods"][0]["cpu"].is_object() && short["pods"][0]["network"].is_null(),
        "{short}"
    );
}

/// Asks as a manager does.
fn a_history_goes_on_when_its_container_restarts(world: &World) {
    let membership = fs::read(world.data_dir("b").join("node.json")).unwrap();
    let credentials = &serde_json::from_slice::<Value>(&membership).unwrap()["credentials"];
    let pem = ["certificate_pem", "key_pem"].map(|field| text(&credentials[field])).join("\n");
    let file = certificate_file(world, "manager.pem", pem.as_bytes());
    let history = |node: &str, path: &str| -> Option<Value> {
        let (_, body) = on_port(world, node, path, &["--cert", &file]);
        let history: Value = serde_json::from_str(&body).ok()?;
        history["series"]["cpu"].as_array()?.iter().any(Value::is_number).then_some(history)
    };
    let of_spin = "/usage/history/default/load/spin";
    let before = wait_until("the container has a history", || history("w", of_spin));
    assert!(before["series"]["throttled"].is_array(), "{before}");
    // The container's end may kill the command before it exits.
    world.kubectl("a", &split_words("exec load -c spin -- sh -c ': >/stop'"));
    wait_until("the next run is sampled", || {
        by_proxy(world, "/metrics/cadvisor").contains("name=\"spin.1\"").then_some(())
    });
    let after = wait_until("the history has a rate", || history("w", of_spin));
    assert_eq!(after["start"], before["start"]);
    for (node, path) in
        [("w", "/usage/history"), ("w", "/usage/history/default/load"), ("a", "/usage/cluster")]
    {
        let found = wait_until(path, || history(node, path));
        assert!(found["series"]["received"].is_array(), "{path}: {found}");
    }
}
