//! Why a PersistentVolumeClaim has no volume, or one that pods cannot use.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::Cache;
use pontoon_controllers::volumes::{
    duplicate_in_use, is_split, pair_of_volume, pods_naming_claim, services_by_node,
};
use pontoon_model::conditions::{self, ConditionExt};
use pontoon_model::docker_volumes;
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_model::replicated::{Phase, Replication, Trouble, is_replicated, is_replicated_class};
use pontoon_model::resource::{NODES, PERSISTENT_VOLUMES, PODS};
use pontoon_model::volumes::{self, VolumeState};

use crate::cause::{Cause, ClaimCause};
use crate::clock::Clock;
use crate::finding::{Finding, Show, State};
use crate::words::{quote, seconds, text};

/// How long a claim may wait for a volume that it should get at once.
const SETTLING_SECONDS: i64 = 30;
/// How long the pods of a deleted claim may keep running. `kubectl delete -f` deletes them too.
const DELETION_SECONDS: i64 = 10;
/// The most nodes, services or pods that a cause names.
const NAMES_MAX: usize = 4;

/// `volume` is the one that is bound to the claim.
pub fn findings(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    clock: &Clock,
) -> Vec<Finding> {
    let of_volume = volume
        .and_then(|volume| of_copies(cache, claim, volume).or_else(|| of_volume(cache, volume)));
    let of_volume =
        of_volume.or_else(|| split(cache, volume?)).or_else(|| duplicate(cache, volume?));
    let all = [
        deleting(cache, claim, clock),
        unbound(claim, clock),
        of_volume,
        unattached(claim, clock),
        volume.and_then(|volume| unreachable(cache, volume)),
    ];
    all.into_iter().flatten().collect()
}

/// Kubernetes keeps a deleted claim for its pods, so the app only fails at its next restart.
fn deleting(cache: &Cache, claim: &PersistentVolumeClaim, clock: &Clock) -> Option<Finding> {
    let meta = &claim.metadata;
    let since = seconds(&meta.deletion_timestamp)?;
    let mut pods = pods_naming_claim(cache, text(&meta.namespace), text(&meta.name));
    pods.retain(|pod| pod.node_name().is_some());
    if pods.is_empty() {
        return None;
    }

    let stays = pods.iter().any(|pod| !pod.is_terminating());
    let is_stuck = stays && clock.has_passed(Some(since), DELETION_SECONDS);
    let state = if is_stuck { State::Warning } else { State::Pending };
    let mut names = Vec::from_iter(pods.iter().map(|pod| text(&pod.metadata.name).to_owned()));
    names.sort();
    names.truncate(NAMES_MAX);
    let cause = Cause::Claim(ClaimCause::Deleting(names));
    Some(Finding::new(state, Show::Pods, cause).since(Some(since)).read_from(PODS))
}

/// Whoever sees the claim sees this. It's no problem of its own: the node has that.
fn unreachable(cache: &Cache, volume: &PersistentVolume) -> Option<Finding> {
    let has_one_copy = volumes::is_kept_by_node(volume) && !is_replicated(volume);
    let node = volumes::only_node(volume).filter(|_| has_one_copy)?;
    let cause = Cause::Claim(ClaimCause::Unreachable);
    is_away(cache, node).then(|| Finding::new(State::Unknown, Show::Pods, cause))
}

fn is_away(cache: &Cache, node: &str) -> bool {
    cache.node(node).is_none_or(|node| node.is_recorded_down())
}

/// Only the volume on the first node has the finding, so that there is one problem.
fn split(cache: &Cache, volume: &PersistentVolume) -> Option<Finding> {
    let name = docker_volumes::recorded_name(volume)?;
    if docker_volumes::VolumeUse::of(volume).slots.is_empty() {
        return None;
    }
    let services = Some(services_by_node(cache, name)).filter(is_split)?;
    if services.keys().next().map(String::as_str) != volumes::only_node(volume) {
        return None;
    }

    let places = services.into_iter().take(NAMES_MAX).map(|(node, services)| {
        format!("{} on {node}", Vec::from_iter(services.into_iter().take(NAMES_MAX)).join(", "))
    });
    let cause = Cause::Claim(ClaimCause::Split(places.collect()));
    Some(Finding::new(State::Warning, Show::Pods, cause).read_from(PERSISTENT_VOLUMES))
}

fn duplicate(cache: &Cache, volume: &PersistentVolume) -> Option<Finding> {
    let cause = ClaimCause::Duplicate {
        used: duplicate_in_use(cache, volume)?,
        name: docker_volumes::recorded_name(volume)?.to_owned(),
        node: volumes::only_node(volume)?.to_owned(),
    };
    Some(
        Finding::new(State::Warning, Show::Pods, Cause::Claim(cause)).read_from(PERSISTENT_VOLUMES),
    )
}

/// A volume that moves to another node cannot be attached for a moment.
fn unattached(claim: &PersistentVolumeClaim, clock: &Clock) -> Option<Finding> {
    let all = claim.status.as_ref()?.conditions.iter().flatten();
    let error = conditions::find(all, pontoon_model::names::CONDITION_ATTACH_ERROR)?;
    let since = seconds(&error.last_transition_time);

    let has_lasted = clock.has_passed(since, SETTLING_SECONDS);
    let state = if has_lasted { State::Failing } else { State::Pending };
    let cause = Cause::Claim(ClaimCause::Unusable(quote(&error.message)));
    Some(Finding::new(state, Show::Pods, cause).since(since))
}

fn unbound(claim: &PersistentVolumeClaim, clock: &Clock) -> Option<Finding> {
    let status = claim.status.as_ref();
    let all = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    let refused = conditions::find(all, "Bound").filter(|bound| bound.is_false());
    let why = refused.map(|refused| quote(&refused.message)).unwrap_or_default();
    let since = refused.and_then(|refused| seconds(&refused.last_transition_time));
    let since = since.or(seconds(&claim.metadata.creation_timestamp));

    let (state, cause) = match status.and_then(|status| status.phase.as_deref()) {
        Some("Bound") => return None,
        Some("Lost") => (State::Failing, ClaimCause::Lost(why)),
        _ if refused.is_some_and(|refused| refused.reason() == "WaitForFirstConsumer") => {
            (State::Pending, ClaimCause::AwaitsConsumer)
        }
        _ if clock.has_passed(since, SETTLING_SECONDS) => {
            (State::Warning, ClaimCause::AwaitsVolume(why))
        }
        _ => (State::Pending, ClaimCause::AwaitsVolume(why)),
    };
    Some(Finding::new(state, Show::Events, Cause::Claim(cause)).since(since))
}

fn of_copies(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Option<Finding> {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let is_down = |node: &str| cache.node(node).is_none_or(|node| node.is_recorded_lost());
    let trouble = match Replication::of(volume) {
        Some(it) if it.record.phase != Phase::Off && !is_replicated(volume) => {
            Trouble::unconverted(name)
        }
        Some(replication) => replication.trouble(name, is_down).or_else(|| {
            let message = VolumeState::of(volume).problem.filter(|_| is_replicated(volume))?;
            Some(Trouble { is_unusable: false, message })
        })?,
        // It was restored under a new name.
        None => {
            let class = cache.get::<StorageClass>(None, volumes::class_of_volume(volume))?;
            is_replicated_class(class).then(|| Trouble::restored(name))?
        }
    };

    let state = if trouble.is_unusable { State::Failing } else { State::Warning };
    let cause = Cause::Claim(ClaimCause::Unreplicated(trouble.message));
    Some(Finding::new(state, Show::Events, cause).read_from(PERSISTENT_VOLUMES))
}

fn of_volume(cache: &Cache, volume: &PersistentVolume) -> Option<Finding> {
    // Nobody misses most of Docker's volumes on a lost node, such as those of global services.
    let is_missed = volumes::is_provisioned_here(volume)
        || (docker_volumes::is_record(volume) && docker_volumes::is_worth_restoring(volume));
    let node = volumes::only_node(volume).filter(|_| is_missed);
    // The database's stack says what the loss of one of its servers means.
    let away = node.filter(|node| is_away(cache, node) && pair_of_volume(cache, volume).is_none());

    let finding = match away {
        Some(node) => {
            let cause = Cause::Claim(ClaimCause::NodeLost { node: node.to_owned() });
            Finding::new(State::Failing, Show::Pods, cause).read_from(NODES)
        }
        None => {
            let cause = Cause::Claim(ClaimCause::Unusable(VolumeState::of(volume).problem?));
            Finding::new(State::Warning, Show::Events, cause)
        }
    };
    Some(finding.read_from(PERSISTENT_VOLUMES))
}
