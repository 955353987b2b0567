//! Stores and reports the namespaces whose NetworkPolicies don't filter overlay networks yet. A new
//! cluster starts with an empty list. Any other gets its list from the leader.

use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use pontoon_apiserver::Objects;
use pontoon_cache::{Cache, Key};
use pontoon_discovery::policy::OverlayExceptions;
use pontoon_model::names::{ANNOTATION_ATTACHMENTS, NAMESPACE_SYSTEM};
use pontoon_model::resource::{NAMESPACES, NETWORK_POLICIES, NETWORKS, PODS, SERVICES, STACKS};
use pontoon_model::status::Status;
use pontoon_supervisor::PeriodicJob;

use super::ClusterMember;

/// The first protocol in which every manager sends the peers' overlay addresses to its nodes.
const OVERLAY_SETS_PROTOCOL: u32 = 11;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A job of the leader.
pub(super) async fn keep_exceptions(member: ClusterMember) {
    let Some(manager) = &member.inner.manager else { return };
    let mut job = PeriodicJob::register("overlay-exceptions");
    loop {
        job.sleep(CHECK_INTERVAL).await;
        let (stored, wanted) = {
            let cache = manager.view.read();
            let stored = OverlayExceptions::of(cache.setting_annotations());
            let wanted = next_exceptions(&cache, stored.clone());
            (stored, wanted)
        };
        if stored.as_ref() != Some(&wanted)
            && manager.store.protocol() >= OVERLAY_SETS_PROTOCOL
            && let Err(status) = replace(&manager.objects, stored, &wanted).await
        {
            tracing::warn!(
                error = status.message,
                "cannot store the exceptions of network policies"
            );
        }
    }
}

/// Names the first exception that leaves traffic unfiltered.
pub(super) fn warning(cache: &Cache) -> Option<String> {
    let exceptions = OverlayExceptions::of(cache.setting_annotations())?;
    let mut namespaces = exceptions.0.iter().filter(|namespace| has_policy(cache, namespace));
    let first = namespaces.next()?;
    let others = match namespaces.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "the NetworkPolicies of the namespace {first}{others} don't filter overlay networks yet; \
         check that they allow your apps' traffic with `pontoon policy explain`, then run \
         `pontoon policy enforce {first}`"
    ))
}

/// A stored list only loses namespaces, so that a new one with the same name inherits nothing.
fn next_exceptions(cache: &Cache, stored: Option<OverlayExceptions>) -> OverlayExceptions {
    let Some(mut stored) = stored else {
        let names = cache.entries(NAMESPACES, None).map(|(key, _)| &key.name);
        let at_risk = names.filter(|name| has_policy(cache, name) && uses_overlays(cache, name));
        return OverlayExceptions(at_risk.cloned().collect());
    };
    stored.0.retain(|name| cache.entry(&Key::new(NAMESPACES, None, name)).is_some());
    stored
}

fn has_policy(cache: &Cache, namespace: &str) -> bool {
    cache.entries(NETWORK_POLICIES, Some(namespace)).next().is_some()
}

/// An app that is stopped or asleep has no pods, but it has a network, a stack or a Service.
fn uses_overlays(cache: &Cache, namespace: &str) -> bool {
    let entries = |resource| cache.entries(resource, Some(namespace));
    let mut members = entries(PODS).chain(entries(SERVICES));
    entries(NETWORKS).chain(entries(STACKS)).next().is_some()
        || members.any(|(_, entry)| entry.meta().annotations.contains_key(ANNOTATION_ATTACHMENTS))
}

/// Changes nothing if the view was behind.
async fn replace(
    objects: &Objects,
    old: Option<OverlayExceptions>,
    new: &OverlayExceptions,
) -> Result<(), Status> {
    let objects = objects.without_plugins();
    let mut system: Namespace = objects.get_as(None, NAMESPACE_SYSTEM).await?;
    let annotations = system.metadata.annotations.get_or_insert_default();
    if OverlayExceptions::of(Some(annotations)) != old {
        return Ok(());
    }
    annotations.insert(OverlayExceptions::ANNOTATION.to_owned(), new.to_string());
    objects.update_as(&system).await.map(drop)
}
