//! What the leader keeps: an APIService for each local group version, and the ConfigMap from which
//! aggregated servers learn whom to trust.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use pontoon_apiserver::{DeleteOptions, ListOptions, Objects};
use pontoon_backoff::Schedule;
use pontoon_cluster::records::{CLUSTER_KEY, ClusterRecords, PROXY_CLIENT};
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::{CONFIG_MAP_EXTENSION_TRUST, LABEL_AUTOMANAGED, NAMESPACE_SYSTEM};
use pontoon_model::resource::{API_SERVICES, CONFIG_MAPS, ResourceRegistry};
use pontoon_model::status::Status;
use pontoon_store::WatchRequest;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::sleep;

use super::checks::set_available;
use super::client::{EXTRA_PREFIX, GROUP, UID, USER};
use super::merge::CUSTOM_PRIORITIES;
use super::remote::{Endpoint, Remotes};
use crate::discovery;

/// The pause in which changes gather.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause after an error.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pauses after failures to publish the CAs.
const BACKOFF: Schedule = Schedule::new(PAUSE, Duration::from_secs(60));
/// The `groupPriorityMinimum` and `versionPriority` of built-in groups.
const BUILT_IN_PRIORITIES: (i32, i32) = (18_000, 15);

/// Keeps both up to date. Runs until it is dropped.
pub(super) async fn run(objects: Objects, stored: watch::Receiver<Option<Arc<Remotes>>>) {
    tokio::join!(keep_local(objects.clone(), stored), keep_trust(objects));
}

/// Keeps the local APIServices. `stored` changes with any APIService.
async fn keep_local(objects: Objects, mut stored: watch::Receiver<Option<Arc<Remotes>>>) {
    let mut registry = objects.kinds().watch_registry();
    loop {
        sleep(PAUSE).await;
        if let Err(status) = register(&objects).boxed().await {
            tracing::debug!(error = status.message, "cannot update the local APIServices");
            sleep(INTERVAL).await;
        } else {
            tokio::select! {
                _ = stored.changed() => {}
                _ = registry.changed() => {}
            }
        }
    }
}

async fn register(objects: &Objects) -> Result<(), Status> {
    let (stored, _damaged) =
        objects.list_intact(API_SERVICES, None, &ListOptions::default()).await?;
    let mut missing = local_services(&objects.kinds().newest_registry().await?);
    for object in stored.items {
        let (meta, typed) = (&object.meta, object.typed::<APIService>().ok());
        let is_served = missing.remove(&meta.name).is_some();
        let Some(local) = typed.filter(|typed| Endpoint::of(typed).is_none()) else { continue };
        if is_served || !meta.labels.contains_key(LABEL_AUTOMANAGED) || meta.is_terminating() {
            let message = "Local APIServices are always available";
            set_available(objects, local, ConditionStatus::True, "Local", message).await?;
        } else {
            let resource_version = Some(meta.resource_version);
            let unchanged = DeleteOptions { resource_version, ..DeleteOptions::default() };
            objects.delete(API_SERVICES, None, &meta.name, &unchanged).await?;
        }
    }
    let missing = Vec::from_iter(missing.into_values().map(|object| (API_SERVICES, object)));
    objects.ensure(&missing, |_, _| None).await
}

/// The APIServices of the served group versions, by name. `metrics.k8s.io` has none: Helm would
/// refuse to install a chart that brings its own.
fn local_services(registry: &ResourceRegistry) -> BTreeMap<String, Value> {
    let built_in = discovery::group_names(&ResourceRegistry::default());
    let mut services = BTreeMap::new();
    for group in discovery::group_names(registry) {
        let (managed, (of_group, of_version)) = match built_in.contains(&group) {
            true => ("onstart", BUILT_IN_PRIORITIES),
            false => ("true", CUSTOM_PRIORITIES),
        };
        for version in discovery::versions_of(registry, group) {
            let name = format!("{version}.{group}");
            let mut spec = json!({
                "version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version,
            });
            if !group.is_empty() {
                spec["group"] = json!(group);
            }
            let metadata = json!({"name": name, "labels": {LABEL_AUTOMANAGED: managed}});
            services.insert(name, json!({"metadata": metadata, "spec": spec}));
        }
    }
    services
}

/// Keeps the CAs of the managers' client certificates, and the ConfigMap.
async fn keep_trust(objects: Objects) {
    let records = ClusterRecords::new(objects.store().clone());
    let config_map = CONFIG_MAPS.key(Some(NAMESPACE_SYSTEM), CONFIG_MAP_EXTENSION_TRUST);
    let watch = |key: &str| objects.store().watch(WatchRequest::key(key.to_owned()));
    let (mut last_error, mut backoff) = (None, BACKOFF.start());
    loop {
        sleep(PAUSE).await;
        // Before the reads, so that no change is missed.
        let watches = (watch(CLUSTER_KEY), watch(&config_map));
        let error = publish_trust(&objects, &records).boxed().await.err();
        if let Some(error) = error.as_ref().filter(|_| error == last_error) {
            tracing::warn!(error, "cannot publish the CAs for aggregated APIs");
        }
        if let (None, (Ok(mut cluster), Ok(mut config_map))) = (&error, watches) {
            tokio::select! {
                _ = cluster.next() => {}
                _ = config_map.next() => {}
            }
            backoff.reset();
        } else {
            sleep(backoff.next_delay()).await;
        }
        last_error = error;
    }
}

async fn publish_trust(objects: &Objects, records: &ClusterRecords) -> Result<(), String> {
    let cas = records.update_proxy_cas().await.map_err(|error| error.message)?;
    let list = |only: &str| json!([only]).to_string();
    let wanted = json!({
        "metadata": {"namespace": NAMESPACE_SYSTEM, "name": CONFIG_MAP_EXTENSION_TRUST},
        "data": {
            // Not the cluster's CA: a server would take a node for the user of the same name, and
            // would not know which certificates are revoked.
            "client-ca-file": cas.bundle(),
            "requestheader-client-ca-file": cas.bundle(),
            "requestheader-allowed-names": list(PROXY_CLIENT),
            "requestheader-username-headers": list(USER),
            "requestheader-uid-headers": list(UID),
            "requestheader-group-headers": list(GROUP),
            "requestheader-extra-headers-prefix": list(EXTRA_PREFIX),
        },
    });
    let stored = objects.get_local(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), CONFIG_MAP_EXTENSION_TRUST);
    let stored = stored.await.ok().and_then(|stored| stored.value().ok());
    if stored.is_some_and(|stored| stored["data"] == wanted["data"]) {
        return Ok(());
    }
    let with_data = |stored: &Value, wanted: &Value| {
        let mut new = stored.clone();
        new["data"] = wanted["data"].clone();
        Some(new)
    };
    objects.ensure(&[(CONFIG_MAPS, wanted)], with_data).await.map_err(|status| status.message)
}
