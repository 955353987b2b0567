//! Records the images that each namespace has proven access to, so that its pods restart and fail
//! over without the registry. Nodes check access before they run an image, so a pod that has run
//! one is the proof.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Namespace, Pod};
use pontoon_apiserver::ListOptions;
use pontoon_cache::Cache;
use pontoon_distribution::Images;
use pontoon_distribution::deployed::DeployedImage;
use pontoon_model::docker_volumes::is_container;
use pontoon_model::status::Status;
use pontoon_services::image_access;
use pontoon_stack_types::StackDeployment;

use super::is_from_registry;
use crate::read::host::StackHost;
use crate::read::retention::workload_images;

/// The protocol version from which every leader keeps the lists.
const ACCESS_PROTOCOL: u32 = 11;
/// Above this, a list loses its oldest entries that nothing uses.
const ENTRIES_MAX: usize = 200;

/// What one namespace does with registry images, as entries of its list.
#[derive(Default)]
struct ImageUse {
    /// What its pods have run.
    ran: BTreeSet<String>,
    /// What its workloads and its stacks' history name.
    named: BTreeSet<String>,
}

impl ImageUse {
    /// Before access is enforced, everything that is named counts: it could run until now.
    fn add_to(&self, list: &mut Vec<String>, is_enforced: bool) {
        for entry in self.ran.iter().chain(self.named.iter().filter(|_| !is_enforced)) {
            if !list.contains(entry) {
                list.push(entry.clone());
            }
        }
    }

    /// An entry with a tag also allows later images, so it ends with its last use.
    fn prune(&self, list: &mut Vec<String>) {
        let mut excess = list.len().saturating_sub(ENTRIES_MAX);
        list.retain(|entry| {
            let is_used = self.ran.contains(entry) || self.named.contains(entry);
            let is_kept = is_used || (excess == 0 && entry.contains('@'));
            excess = excess.saturating_sub(usize::from(!is_kept));
            is_kept
        });
    }
}

/// Updates all lists. The first complete pass turns on the nodes' checks.
pub(super) async fn record(host: &StackHost, images: &Images) -> Result<(), Status> {
    if host.objects.store().protocol() < ACCESS_PROTOCOL {
        return Ok(());
    }
    let entry = |name: &str| {
        let name = name.parse().ok().filter(|name| is_from_registry(images, name))?;
        Some(images.store.access_entry(&name))
    };
    let history: Vec<StackDeployment> = host.objects.list_as(None, &ListOptions::default()).await?;
    let is_enforced = image_access::is_enforced(&host.view.read());
    let uses = image_uses(&host.view.read(), &history, entry);

    // A webhook that is down must not stop failovers.
    let objects = host.objects.without_plugins();
    let mut result = Ok(());
    for (namespace, used) in uses {
        let edit = |list: &mut Vec<String>| {
            used.add_to(list, is_enforced);
            if pontoon_deletions::are_allowed() {
                used.prune(list);
            }
        };
        let before = image_access::proven_images(&host.view.read(), &namespace);
        let mut after = before.clone();
        edit(&mut after);
        if after != before {
            result = result.and(image_access::change(&objects, &namespace, edit).await);
        }
    }
    result?;
    if !is_enforced {
        image_access::enforce(&objects).await?;
    }
    Ok(())
}

/// Asks the registry on behalf of a CronJob, whose first run may come after its credentials have
/// expired. One that names a tag gets a [record](pontoon_distribution::deployed::tags) instead.
pub(super) async fn record_scheduled(
    host: &StackHost,
    images: &Images,
    image: &DeployedImage,
) -> Result<(), Status> {
    if !image.is_scheduled || host.objects.store().protocol() < ACCESS_PROTOCOL {
        return Ok(());
    }
    let entry = images.store.access_entry(&image.name);
    let is_listed =
        image_access::proven_images(&host.view.read(), &image.namespace).contains(&entry);
    if is_listed || !images.can_pull(image).await {
        return Ok(());
    }
    let used = ImageUse { ran: [entry].into(), ..ImageUse::default() };
    let objects = host.objects.without_plugins();
    image_access::change(&objects, &image.namespace, |list| used.add_to(list, true)).await
}

/// By namespace. `entry` is `None` for an image that isn't from a registry.
fn image_uses(
    cache: &Cache,
    history: &[StackDeployment],
    entry: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, ImageUse> {
    let namespaces = cache.list::<Namespace>(None).filter_map(|it| it.metadata.name.clone());
    let mut uses = BTreeMap::from_iter(namespaces.map(|name| (name, ImageUse::default())));

    let mut named = workload_images(cache);
    for deployment in history {
        let namespace = deployment.metadata.namespace.as_deref().unwrap_or_default();
        named.extend(deployment.status.images.values().map(|image| (namespace, image.as_str())));
    }
    for (namespace, name) in named {
        if let Some(used) = uses.get_mut(namespace) {
            used.named.extend(entry(name));
        }
    }

    // `docker run` needs no access, so its containers prove none.
    let mut ran = BTreeSet::new();
    for pod in cache.list::<Pod>(None).filter(|pod| !is_container(pod)) {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        ran.extend(images_that_ran(pod).map(|(name, found)| (namespace, name, found)));
    }
    for (namespace, name, found) in ran {
        if let Some(used) = uses.get_mut(namespace) {
            used.ran.extend(entry(name).and_then(|_| entry(found)));
        }
    }
    uses
}

/// Each image as the pod names it, and as its node has found it. Only the second proves anything,
/// because users can change the name.
fn images_that_ran(pod: &Pod) -> impl Iterator<Item = (&str, &str)> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let statuses = lists.flatten().flatten();

    // A volume's image has no status, but it is mounted before any container starts.
    let is_running =
        statuses.clone().any(|it| it.state.as_ref().is_some_and(|state| state.running.is_some()));
    let volumes = pod.spec.iter().filter(move |_| is_running).flat_map(|spec| &spec.volumes);
    let mounted = volumes.flatten().filter_map(|it| it.image.as_ref()?.reference.as_deref());

    let pulled = statuses.filter(|it| it.image_id.contains('@'));
    let pulled = pulled.map(|it| (it.image.as_str(), it.image_id.as_str()));
    pulled.chain(mounted.map(|name| (name, name)))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::LABEL_DOCKER_CONTAINER;
    use pontoon_model::resource::{NAMESPACES, PODS};
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, insert};

    #[test]
    fn only_a_pod_that_has_run_proves_access_once_it_is_enforced() {
        let mut cache = cache_with(&[]);
        insert(&mut cache, NAMESPACES, json!({"metadata": {"name": "red"}}));
        for (name, id, label) in [
            ("running", "running@1", "app"),
            ("refused", "", "app"),
            ("changed", "former@1", "app"),
            ("docker", "docker@1", LABEL_DOCKER_CONTAINER),
        ] {
            let state = if id.is_empty() { json!({"waiting": {}}) } else { json!({"running": {}}) };
            let pod = json!({
                "metadata": {"namespace": "red", "name": name, "labels": {label: "true"}},
                "spec": {
                    "containers": [{"name": "main", "image": name}],
                    "volumes": [{"name": "data", "image": {"reference": format!("{name}-data")}}],
                },
                "status": {"containerStatuses": [{
                    "name": "main", "image": name, "imageID": id, "state": state,
                    "ready": false, "restartCount": 0,
                }]},
            });
            insert(&mut cache, PODS, pod);
        }
        let mut stopped = StackDeployment::default();
        stopped.metadata.namespace = Some("red".to_owned());
        stopped.status.images.insert("web".to_owned(), "stopped@1".to_owned());
        let uses = image_uses(&cache, &[stopped], |name| Some(name.to_owned()));

        let mut list = Vec::new();
        uses["red"].add_to(&mut list, true);
        assert_eq!(list, ["changed-data", "former@1", "running-data", "running@1"]);
        uses["red"].add_to(&mut list, false);
        assert_eq!(list[4..], ["changed", "docker", "refused", "running", "stopped@1"]);
    }

    #[test]
    fn a_list_loses_unused_tags_and_its_oldest_unused_digests() {
        let mut list = Vec::from_iter((0..=ENTRIES_MAX).map(|number| format!("web@{number}")));
        list.extend(["web:used".to_owned(), "web:gone".to_owned()]);
        let named = ["web@0", "web:used"].map(str::to_owned).into();

        ImageUse { named, ..ImageUse::default() }.prune(&mut list);
        assert_eq!(list[..2], ["web@0", "web@4"]);
        assert_eq!(list.last().unwrap(), "web:used");
    }
}
