//! Compares a stack's services with what its deployment has left. Pure.
//!
//! The comparison is with what was stored, and not with the Compose file, so that what a webhook
//! adds is not drift. It covers Docker's specification, which is what a deployment puts back.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_image::Digest;
use pontoon_model::docker::ComposeSettings;
use pontoon_services::{FoundService, named};
use pontoon_stack_types::ServiceRecord;
use serde_json::json;

use crate::shared::workloads::spec_with_ports;

/// The most differences in a stack's status.
const DIFFERENCES_MAX: usize = 20;

/// The records of the services that keep running, or run on a schedule. A missing one has only a
/// name.
pub(crate) fn records(desired: &DesiredStack, cache: &Cache) -> Vec<ServiceRecord> {
    let lasting = desired.services.iter().filter(|service| !service.runs_once());
    let record = |name: &String| {
        let found = named(cache, &desired.name.namespace, name);
        let record = found.and_then(|found| record_of(&found, cache)).unwrap_or_default();
        ServiceRecord { name: name.clone(), ..record }
    };
    let peers = desired.databases.iter().filter_map(|database| database.standby.as_ref());
    let names = lasting.map(|service| &service.spec.name).chain(peers.map(|seat| &seat.full_name));
    names.map(record).collect()
}

fn record_of(found: &FoundService, cache: &Cache) -> Option<ServiceRecord> {
    spec_with_ports(found, cache).map(record_of_spec)
}

/// Removes the settings that 0.6.0 drops when it reads a service, so that both releases get the same
/// digest.
fn forget_new_settings(compose: &mut ComposeSettings) {
    compose.exact_copies.clear();
    compose.cpu_shares = None;
    compose.links.clear();
    compose.network_of = None;
    compose.network_workload.clear();
    compose.restart = None;
    compose.is_awaited = false;
    compose.restarts_with.clear();
}

fn record_of_spec(mut spec: AppService) -> ServiceRecord {
    let replicas = spec.mode.replicated.as_mut().and_then(|mode| mode.replicas.take());
    let image = std::mem::take(&mut spec.container.config.image);
    // A restart changes nothing.
    spec.force_update = 0;
    // Stored digests don't include the revision.
    let revision = spec.container.compose.as_mut().map_or(0, |it| std::mem::take(&mut it.revision));
    for compose in spec.containers_mut().filter_map(|it| it.compose.as_deref_mut()) {
        forget_new_settings(compose);
    }

    // Earlier deployments have stored digests of this form, which is the one that Docker's API
    // shows.
    let mut shown = spec.to_docker();
    "container".clone_into(&mut shown.task_template.runtime);
    let digest = Digest::of(json!(shown).to_string().as_bytes()).short();
    ServiceRecord { name: spec.name, image, replicas, digest, revision }
}

/// A clause for each service that differs from its record.
pub(crate) fn differences(
    namespace: &str,
    records: &[ServiceRecord],
    cache: &Cache,
) -> Vec<String> {
    let describe = |record: &ServiceRecord| {
        let what = difference(namespace, record, cache)?;
        Some(format!("the service {} {what}", record.name))
    };
    records.iter().filter_map(describe).take(DIFFERENCES_MAX).collect()
}

fn difference(namespace: &str, record: &ServiceRecord, cache: &Cache) -> Option<String> {
    let Some(found) = named(cache, namespace, &record.name) else {
        return Some("was removed".to_owned());
    };
    let present = record_of(&found, cache)?;
    let is_autoscaled = || {
        let mut all = cache.list::<HorizontalPodAutoscaler>(Some(namespace));
        all.any(|scaler| scaler.spec.scale_target_ref.name == found.workload.meta().name)
    };

    if present.image != record.image {
        Some(format!("runs the image {}", present.image))
    } else if present.digest != record.digest {
        Some("was changed".to_owned())
    } else {
        let (present, recorded) = present.replicas.zip(record.replicas)?;
        (present != recorded && !is_autoscaled())
            .then(|| format!("was scaled from {recorded} to {present}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::{cache_with, desired, with_swarm_form};

    fn after(change: &str) -> Vec<String> {
        let file = |fields: &str| {
            format!(
                "services: {{web: {{{fields}}}, job: {{image: a, deploy: {{mode: replicated-job}}}}}}"
            )
        };
        let deployed = desired("default", "shop", &file("image: a"));
        let records = records(&deployed, &cache_with(&[&deployed]));

        let changed = (!change.is_empty()).then(|| desired("default", "shop", &file(change)));
        differences("default", &records, &cache_with(&Vec::from_iter(&changed)))
    }

    #[test]
    fn a_removed_or_changed_service_is_named() {
        for (change, expected) in [
            ("image: a", &[][..]),
            ("", &["the service shop_web was removed"]),
            ("image: b", &["the service shop_web runs the image b"]),
            ("image: a, deploy: {replicas: 3}", &["the service shop_web was scaled from 1 to 3"]),
            ("image: a, environment: [A=1]", &["the service shop_web was changed"]),
        ] {
            assert_eq!(after(change), expected, "{change}");
        }
    }

    #[test]
    fn settings_that_the_previous_release_drops_are_not_drift() {
        let file = "services: {web: {image: a}}";
        let plain = desired("default", "shop", file).services.remove(0).spec;
        let mut newer = plain.clone();
        let compose = newer.container.compose.as_mut().unwrap();
        compose.exact_copies.entry("/run/secrets/key".to_owned()).or_default().is_secret = true;
        compose.cpu_shares = Some(512);

        assert_eq!(record_of_spec(newer).digest, record_of_spec(plain).digest);
    }

    /// Digests are stored. If this one changes, every stack has drifted after the upgrade.
    #[test]
    fn the_digest_of_a_service_stays() {
        let file =
            "services: {web: {image: a, ports: ['80:80'], volumes: ['d:/d']}}\nvolumes: {d: {}}";
        let deployed = with_swarm_form(file);
        let cache = cache_with(&[&deployed]);
        let found = named(&cache, "default", "shop_web").unwrap();
        assert_eq!(record_of(&found, &cache).unwrap().digest, "d73db6d614c2");

        let without_ports = FoundService { endpoint: None, ..found };
        assert_eq!(record_of(&without_ports, &cache).unwrap().digest, "fbd3d823369e");
    }
}
