//! Refuses the upgrade while workloads may rely on an option that 0.7.0 deleted.
//!
//! Often only the owner can tell whether they really do. So the advice is to turn the option off
//! before the upgrade, where that is easy to undo. An option that affects nothing is just dropped.

mod process;
mod workloads;

use std::path::Path;

use anyhow::Context;
use pontoon_config::{ETCD_PORT, parse_address};
use pontoon_image::headroom;
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, PODS, STATEFUL_SETS};
use pontoon_model::settings::ANNOTATION_PREFIX;
use pontoon_model::traefik::{GROUPS, INGRESS_ROUTES, MIDDLEWARES};
use serde::Deserialize;
use serde_json::Value;

use self::process::DaemonProcess;
use super::Server;
use crate::client::{DaemonClient, is_not_found};
use crate::command::install::settings::removed_flags::{
    self, BYPASS_PROXY, DOCKER_POD_NETWORK, ETCD_ANY_USER, NO_INODE_EVICTION, NO_POD_SECURITY,
    WRITABLE_CONFIG_VOLUMES,
};
use crate::command::install::units::SETTINGS;
use crate::command::upgrade::get_with_timeout;

/// The most workloads that one message names.
const NAMES_MAX: usize = 20;

/// What may rely on an option, and what to do instead.
struct Reliance {
    names: Vec<String>,
    advice: &'static str,
}

impl Reliance {
    /// `None` if nothing relies on the option. `turn_off` is the last step of the advice.
    fn message(&self, option: &str, turn_off: &str) -> Option<String> {
        if self.names.is_empty() {
            return None;
        }
        let mut names = self.names[..self.names.len().min(NAMES_MAX)].join(", ");
        if self.names.len() > NAMES_MAX {
            names = format!("{names} and {} more", self.names.len() - NAMES_MAX);
        }
        let advice = self.advice;
        Some(format!("{option} was removed, which affects {names}. {advice}. Then {turn_off}"))
    }
}

pub(super) async fn check(server: &Server) -> anyhow::Result<Vec<String>> {
    if server.daemon.is_none() {
        return Ok(Vec::new());
    }
    let mut reasons = check_flags(server).await?;
    if let Some(manager) = server.manager() {
        reasons.extend(check_settings(&manager.client).await?);
    }
    Ok(reasons)
}

async fn check_flags(server: &Server) -> anyhow::Result<Vec<String>> {
    let process = DaemonProcess::find(&server.saved.run_dir()).await?;
    let mut reasons = Vec::new();
    for flag in removed_flags::ALL {
        if !process.has_flag(flag) {
            continue;
        }
        let variable = removed_flags::variable(flag);
        let turn_off = format!(
            "remove {flag} and {variable} from the daemon's options (usually in {SETTINGS}), and \
             restart the daemon"
        );
        let reliance = reliance_on_flag(flag, server, &process).await?;
        reasons.extend(reliance.and_then(|reliance| reliance.message(flag, &turn_off)));

        if process.has_unsaved_argument(flag) && !server.saved.has_removed_flag(flag) {
            reasons.push(format!(
                "{flag} was removed, but your own unit or script passes it to the daemon. Remove \
                 it there, and restart the daemon"
            ));
        }
    }
    Ok(reasons)
}

/// `None` if the flag has no effect on this node.
async fn reliance_on_flag(
    flag: &str,
    server: &Server,
    process: &DaemonProcess,
) -> anyhow::Result<Option<Reliance>> {
    let data_dir = server.saved.data_dir();
    let (names, advice) = match (flag, server.manager()) {
        (BYPASS_PROXY, Some(_)) if process.has_proxy() => (
            vec!["requests to the ACME server, the OIDC issuer and alert channels".to_owned()],
            "If your proxy can't reach one of those hosts, add the host to NO_PROXY",
        ),
        (DOCKER_POD_NETWORK, _) => (
            workloads::containers_in_pod_network(&local_pods(&data_dir)),
            "If a container needs cluster DNS or the pod network, recreate it with `--network \
             docker_gwbridge`",
        ),
        (ETCD_ANY_USER, Some(_)) => {
            let listen = process.option("--etcd-listen");
            let address = listen.and_then(|text| parse_address(text, ETCD_PORT));
            (
                process.non_root_clients(address.map_or(ETCD_PORT, |address| address.port())),
                "Run the clients as root, or drop --etcd-insecure and give them the certificate \
                 from `pontoon etcd-env`",
            )
        }
        (NO_INODE_EVICTION, _) if is_low_on_inodes(&data_dir)? => (
            vec![format!("all pods on this node, because {} is low on inodes", data_dir.display())],
            "Delete files on that disk until `df -i` shows at least 5% free",
        ),
        (NO_POD_SECURITY, Some(manager)) => (
            pod_security_violations(&manager.client).await?,
            "Fix the workloads, or run `kubectl label --overwrite namespace NAME \
             pod-security.kubernetes.io/enforce=privileged`",
        ),
        (WRITABLE_CONFIG_VOLUMES, _) => (
            workloads::pods_with_writable_config(&local_pods(&data_dir)),
            "If a pod writes to a ConfigMap or Secret volume, copy the files to an emptyDir in an \
             init container",
        ),
        _ => return Ok(None),
    };
    Ok(Some(Reliance { names, advice }))
}

/// The other removed settings only turned off a check, which now stops a change with an error.
async fn check_settings(client: &DaemonClient) -> anyhow::Result<Vec<String>> {
    let system: Value = get_with_timeout(client, "/api/v1/namespaces/kube-system").await?;
    let annotations = &system["metadata"]["annotations"];
    let is_on = |name: &str| annotations[format!("{ANNOTATION_PREFIX}{name}")] == "true";
    let message = |name: &str, reliance: Reliance| {
        let turn_off = format!("run `pontoon settings unset {name}`, and check your sites");
        reliance.message(&format!("the setting {name}"), &turn_off)
    };

    let mut reasons = Vec::new();
    if is_on("ingress-normalize-paths") {
        let names = routes(client).await?.iter().map(workloads::describe).collect();
        let advice = "Make sure that your apps accept paths with `//` or `..`";
        reasons.extend(message("ingress-normalize-paths", Reliance { names, advice }));
    }
    if is_on("ingress-cross-namespace") {
        let services = list(client, "/api/v1/services", "Service").await?;
        let mut names = workloads::routes_across_namespaces(&routes(client).await?, &services);
        for group in GROUPS {
            for (plural, kind) in [(INGRESS_ROUTES, "IngressRoute"), (MIDDLEWARES, "Middleware")] {
                let objects =
                    list(client, &format!("/apis/{group}/v1alpha1/{plural}"), kind).await?;
                names.extend(workloads::traefik_objects_across_namespaces(&objects));
            }
        }
        let advice = "Put each route in the same namespace as its backend and Middlewares. To \
                      show an auth server's own pages, run it in that namespace too";
        reasons.extend(message("ingress-cross-namespace", Reliance { names, advice }));
    }
    Ok(reasons)
}

async fn routes(client: &DaemonClient) -> anyhow::Result<Vec<Value>> {
    let mut routes = list(client, "/apis/networking.k8s.io/v1/ingresses", "Ingress").await?;
    for kind in ["HTTPRoute", "GRPCRoute", "TLSRoute"] {
        let path = format!("/apis/gateway.networking.k8s.io/v1/{}s", kind.to_ascii_lowercase());
        routes.extend(list(client, &path, kind).await?);
    }
    Ok(routes)
}

async fn pod_security_violations(client: &DaemonClient) -> anyhow::Result<Vec<String>> {
    let namespaces = list(client, "/api/v1/namespaces", "Namespace").await?;
    let mut names = Vec::new();
    // A workload without pods, such as a CronJob, couldn't start any later.
    for (resource, prefix) in [
        (DEPLOYMENTS, "/apis/apps/v1"),
        (STATEFUL_SETS, "/apis/apps/v1"),
        (DAEMON_SETS, "/apis/apps/v1"),
        (CRON_JOBS, "/apis/batch/v1"),
        (PODS, "/api/v1"),
    ] {
        let objects = list(client, &format!("{prefix}/{}", resource.plural), resource.kind).await?;
        names.extend(workloads::pod_security_violations(resource, &objects, &namespaces));
    }
    Ok(names)
}

/// The objects in all namespaces, each with its kind. Empty if the cluster lacks the resource.
async fn list(client: &DaemonClient, path: &str, kind: &str) -> anyhow::Result<Vec<Value>> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<Value>,
    }

    let mut items = match get_with_timeout::<List>(client, path).await {
        Err(error) if is_not_found(&error) => Vec::new(),
        list => list.with_context(|| format!("list {path}"))?.items,
    };
    for item in &mut items {
        item["kind"] = kind.into();
    }
    Ok(items)
}

/// The pods of this node, from the agent's records, because a worker has no API to list them.
fn local_pods(data_dir: &Path) -> Vec<Value> {
    let directories = std::fs::read_dir(data_dir.join("pods")).into_iter().flatten().flatten();
    // A pod may be removed at any time.
    let files = directories.filter_map(|pod| std::fs::read(pod.path().join("record.json")).ok());
    let records = files.filter_map(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
    records.filter_map(|mut record| record.get_mut("pod").map(Value::take)).collect()
}

fn is_low_on_inodes(data_dir: &Path) -> anyhow::Result<bool> {
    let disk = rustix::fs::statvfs(data_dir).context("count the free inodes")?;
    Ok(disk.f_favail < headroom::inodes(disk.f_files))
}
