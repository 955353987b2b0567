//! Why a Service has no address or no endpoint.

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::Cache;
use pontoon_controllers::service_backends;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::load_balancer;
use pontoon_model::resource::{ENDPOINTS, PODS};

use crate::cause::{Cause, NearMiss, ServiceCause};
use crate::clock::Clock;
use crate::finding::{Finding, Show, State};
use crate::words::{Labels, cut, pairs, seconds, text};
use crate::workload;

/// How long a new Service may wait for the workload that is applied with it.
const SETTLING_SECONDS: i64 = 10;

/// An app, as far as Services are concerned.
#[derive(Clone, Copy)]
pub struct Selectable<'c> {
    pub kind: &'c str,
    pub name: &'c str,
    /// The labels of its pods.
    pub labels: &'c Labels,
    /// Whether it is normal that it has no running pod.
    pub may_be_off: bool,
}

/// The finding of a load balancer that gets no address.
pub fn without_address(service: &Service) -> Option<Finding> {
    let refused = load_balancer::condition(service).filter(|condition| condition.is_false())?;
    let cause = Cause::Service(ServiceCause::NoAddress(cut(&refused.message)));
    let since = refused.last_transition_time.0.as_second();
    Some(Finding::new(State::Warning, Show::Events, cause).since(Some(since)))
}

/// The findings of a Service that has no ready endpoint. `selected` are the apps that its selector
/// matches. `neighbours` are all apps of its namespace, and are read only if nothing matches.
pub fn without_endpoints<'c>(
    cache: &Cache,
    service: &Service,
    selected: &[Selectable<'c>],
    neighbours: &mut dyn Iterator<Item = Selectable<'c>>,
    clock: &Clock,
) -> Vec<Finding> {
    let Some(selector) = service_backends::selector(service) else { return Vec::new() };
    if !selected.is_empty() && selected.iter().all(|app| app.may_be_off) {
        return Vec::new();
    }

    let meta = &service.metadata;
    let has_pods = || cache.pods_labelled(text(&meta.namespace), selector).next().is_some();
    if !selected.is_empty() || has_pods() {
        // The app has the cause, and is the problem if there is one.
        let cause = Cause::Service(ServiceCause::NoReadyPod);
        return vec![Finding::new(State::Pending, Show::Pods, cause).read_from(ENDPOINTS)];
    }

    let has_settled = clock.has_passed(seconds(&meta.creation_timestamp), SETTLING_SECONDS);
    let state = if has_settled { State::Warning } else { State::Pending };
    let finding = |closest: Option<NearMiss>| {
        let cause = ServiceCause::NoMatchingPod { selector: cut(&pairs(selector)), closest };
        Finding::new(state, Show::Yaml, Cause::Service(cause)).read_from(ENDPOINTS).read_from(PODS)
    };
    let hint = closest(text(&meta.name), selector, neighbours).and_then(|app| {
        let mut kinds = workload::KINDS.into_iter().chain([PODS]);
        let resource = kinds.find(|resource| resource.kind == app.kind)?;
        let differing =
            selector.iter().filter(|(name, value)| app.labels.get(*name) != Some(*value));
        let labels = differing.map(|(name, _)| (name.clone(), app.labels.get(name).cloned()));
        let near_miss =
            NearMiss { kind: resource.kind, name: app.name.to_owned(), labels: labels.collect() };
        Some(finding(Some(near_miss)).read_from(resource))
    });
    hint.into_iter().chain([finding(None)]).collect()
}

/// The app that a selector is most likely meant for.
fn closest<'c>(
    service: &str,
    selector: &Labels,
    apps: &mut dyn Iterator<Item = Selectable<'c>>,
) -> Option<Selectable<'c>> {
    let scored = apps.filter_map(|app| {
        let values =
            selector.iter().filter_map(|(name, value)| Some((value, app.labels.get(name)?)));
        let equal = values.clone().filter(|(wanted, has)| wanted == has).count();
        let similar = values.filter(|(wanted, has)| are_similar(wanted, has)).count();
        let score = (similar, app.name == service, equal);
        (score > (0, false, 0)).then_some((score, app))
    });
    scored.max_by_key(|(score, _)| *score).map(|(_, app)| app)
}

/// Whether one value begins with the other, or they differ in at most two places.
fn are_similar(a: &str, b: &str) -> bool {
    let differing = a.bytes().zip(b.bytes()).filter(|(a, b)| a != b).count();
    let shorter = a.len().min(b.len());
    (differing == 0 && shorter > 0) || (a.len() == b.len() && differing <= 2.min(shorter / 2))
}
