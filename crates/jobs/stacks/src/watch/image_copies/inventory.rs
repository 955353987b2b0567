//! Finds where each deployed image runs, and which credentials its workloads have. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Secret, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_distribution::deployed::DeployedImage;
use pontoon_image::{Digest, ImageReference, Keychain};
use pontoon_model::docker::registry_secrets_of_pod;
use pontoon_model::registry_logins;
use pontoon_model::resource::{SECRETS, SERVICE_ACCOUNTS};
use pontoon_services::logins::LoginSecret;

use crate::read::retention::workload_images;

/// How many of the nodes that run an image are tried as its source.
const NODES_MAX: usize = 4;
/// The key of the credentials in a Secret of Docker's older format.
const DOCKERCFG_KEY: &str = ".dockercfg";

/// An image that a pod has pulled, or that a CronJob will need.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sighting {
    namespace: String,
    pub(super) image: String,
    digest: Option<Digest>,
}

/// The images of a changed object that can be copied.
pub(super) fn sightings(change: &CacheChange) -> Vec<Sighting> {
    let Some(entry) = &change.new else { return Vec::new() };
    let sighting = |image: &str, digest| Sighting {
        namespace: change.key.namespace().to_owned(),
        image: image.to_owned(),
        digest,
    };
    if let Some(pod) = entry.get::<Pod>() {
        return pulled_images(pod).map(|(image, digest)| sighting(image, Some(digest))).collect();
    }
    let template = entry.get::<CronJob>().and_then(|job| scheduled_pod(job));
    let images = template.into_iter().flat_map(|(_, spec)| pullable_images(spec));
    images.map(|image| sighting(image, None)).collect()
}

/// Describes those of the `required` images that can have copies.
pub(super) fn deployed_images(
    cache: &Cache,
    required: &BTreeSet<ImageReference>,
) -> Vec<DeployedImage> {
    let mut images = BTreeMap::new();
    for (namespace, text) in workload_images(cache) {
        if let Some(name) = text.parse().ok().filter(|name| required.contains(name)) {
            images.insert((namespace, text), unused(namespace, name));
        }
    }

    let mut pods = Vec::from_iter(cache.list::<Pod>(None).filter(|_| !images.is_empty()));
    pods.sort_by(|a, b| b.metadata.creation_timestamp.cmp(&a.metadata.creation_timestamp));
    for pod in pods {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let Some(spec) = &pod.spec else { continue };
        for (text, digest) in pulled_images(pod) {
            let Some(image) = images.get_mut(&(namespace, text)) else { continue };
            if image.running.is_none() && image.name.digest().is_none() {
                image.running = Some(digest);
                image.keychain = keychain(cache, namespace, Some(&pod.metadata), spec);
            }
            let node = spec.node_name.as_ref().filter(|node| !image.nodes.contains(node));
            if image.nodes.len() < NODES_MAX {
                image.nodes.extend(node.cloned());
            }
        }
    }

    for job in cache.list::<CronJob>(None) {
        let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
        let Some((metadata, spec)) = scheduled_pod(job) else { continue };
        for text in pullable_images(spec) {
            let Some(image) = images.get_mut(&(namespace, text)) else { continue };
            image.is_scheduled = true;
            image.keychain.extend(keychain(cache, namespace, metadata, spec));
        }
    }

    // Stacks also require the images of the versions that a rollback returns to.
    let used = BTreeSet::from_iter(images.values().map(|image| image.name.clone()));
    let of_history = required.difference(&used).filter(|name| name.digest().is_some());
    images.into_values().chain(of_history.map(|name| unused("", name.clone()))).collect()
}

fn unused(namespace: &str, name: ImageReference) -> DeployedImage {
    DeployedImage {
        namespace: namespace.to_owned(),
        name,
        running: None,
        nodes: Vec::new(),
        is_scheduled: false,
        keychain: Keychain::default(),
    }
}

/// The images that a pod's node has pulled, each with its digest there.
fn pulled_images(pod: &Pod) -> impl Iterator<Item = (&str, Digest)> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let is_pullable =
        |image: &str| pod.spec.iter().flat_map(pullable_images).any(|name| name == image);
    lists.flatten().flatten().filter(move |it| is_pullable(&it.image)).filter_map(|container| {
        let (_, digest) = container.image_id.rsplit_once('@')?;
        Some((container.image.as_str(), digest.parse().ok()?))
    })
}

fn pullable_images(spec: &PodSpec) -> impl Iterator<Item = &str> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let pulling = containers.filter(|it| it.image_pull_policy.as_deref() != Some("Never"));
    pulling.filter_map(|container| container.image.as_deref())
}

/// The pod template of a CronJob that isn't suspended.
fn scheduled_pod(job: &CronJob) -> Option<(Option<&ObjectMeta>, &PodSpec)> {
    if job.spec.suspend == Some(true) {
        return None;
    }
    let template = &job.spec.job_template.spec.as_ref()?.template;
    Some((template.metadata.as_ref(), template.spec.as_ref()?))
}

/// The credentials that a pod with this metadata and spec pulls with.
fn keychain(
    cache: &Cache,
    namespace: &str,
    metadata: Option<&ObjectMeta>,
    spec: &PodSpec,
) -> Keychain {
    let entry = |resource, name: &str| cache.entry(&Key::new(resource, Some(namespace), name));
    // A pod gets its service account's pull secrets only if it lists none itself.
    let listed = spec.image_pull_secrets.clone().filter(|list| !list.is_empty()).or_else(|| {
        let account = spec.service_account_name.as_deref().unwrap_or("default");
        entry(SERVICE_ACCOUNTS, account)?.object.typed::<ServiceAccount>().ok()?.image_pull_secrets
    });
    let of_task = Vec::from_iter(metadata.into_iter().flat_map(registry_secrets_of_pod));

    let mut keychain = match of_task.is_empty() {
        true => Keychain::default(),
        false => LoginSecret::Copied.keychain(cache, namespace),
    };
    for name in of_task.into_iter().chain(listed.into_iter().flatten().map(|secret| secret.name)) {
        let secret = entry(SECRETS, &name).and_then(|entry| entry.object.typed::<Secret>().ok());
        let data = secret.and_then(|secret| secret.data).unwrap_or_default();
        let current = data.get(registry_logins::KEY).map(|json| Keychain::of_config_json(&json.0));
        let older = data.get(DOCKERCFG_KEY).map(|json| Keychain::of_dockercfg(&json.0));
        keychain.extend(current.or(older).and_then(Result::ok).unwrap_or_default());
    }
    keychain
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use pontoon_model::resource::{PODS, Typed};
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, insert};

    const WEB: &str = "r.example/web:1";

    /// Adds a pod whose node has resolved [`WEB`] to the digest of `version`.
    fn add_pod(cache: &mut Cache, namespace: &str, node: &str, day: u8, version: &str) {
        let created = format!("2026-01-{day:02}T00:00:00Z");
        let id = format!("r.example/web@{}", Digest::of(version.as_bytes()));
        let pod = json!({
            "metadata": {"namespace": namespace, "name": node, "creationTimestamp": created},
            "spec": {
                "nodeName": node, "containers": [{"name": "web", "image": WEB}],
                "imagePullSecrets": [{"name": "key"}],
            },
            "status": {"containerStatuses": [
                {"name": "web", "image": WEB, "imageID": id, "ready": true, "restartCount": 0},
            ]},
        });
        insert(cache, PODS, pod);
    }

    fn required(names: &[&str]) -> BTreeSet<ImageReference> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    #[test]
    fn each_namespace_has_its_newest_digest_and_its_own_credentials() {
        let mut cache = cache_with(&[]);
        add_pod(&mut cache, "ours", "a", 1, "old");
        add_pod(&mut cache, "ours", "b", 2, "new");
        add_pod(&mut cache, "theirs", "c", 3, "other");
        let config = json!({"auths": {"r.example": {"username": "me", "password": "secret"}}});
        let data = json!({".dockerconfigjson": ByteString(config.to_string().into_bytes())});
        let secret = json!({"metadata": {"namespace": "ours", "name": "key"}, "data": data});
        insert(&mut cache, SECRETS, secret);

        let [ours, theirs] = deployed_images(&cache, &required(&[WEB])).try_into().unwrap();
        assert_eq!(ours.running, Some(Digest::of(b"new")));
        assert_eq!(ours.nodes, ["b", "a"]);
        assert_eq!(ours.keychain.matching("r.example", "web").len(), 1);
        assert_eq!(theirs.running, Some(Digest::of(b"other")));
        assert!(theirs.keychain.is_empty());
        assert_eq!(deployed_images(&cache, &required(&[])), []);
    }

    #[test]
    fn images_without_pods_come_from_cron_jobs_and_from_history() {
        let mut cache = cache_with(&[]);
        for (name, suspend) in [("active", false), ("paused", true)] {
            let pod = json!({"containers": [{"name": "job", "image": name}]});
            let template = json!({"spec": {"template": {"spec": pod}}});
            let job = json!({
                "metadata": {"namespace": "ours", "name": name},
                "spec": {"schedule": "0 0 * * *", "suspend": suspend, "jobTemplate": template},
            });
            insert(&mut cache, CronJob::RESOURCE, job);
        }
        let former = format!("former:1@{}", Digest::of(b"former"));

        let images = deployed_images(&cache, &required(&["active", "paused", &former]));
        let found = images.iter().map(|image| (image.name.repository(), image.is_scheduled));
        assert_eq!(Vec::from_iter(found), [("active", true), ("paused", false), ("former", false)]);
    }
}
