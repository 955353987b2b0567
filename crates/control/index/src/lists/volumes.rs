//! The list `volumes`: a row for each claim.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_controllers::volumes::{records_named, volumes_on, would_mount};
use pontoon_diagnosis::backup;
use pontoon_diagnosis::cause::{Cause, ClaimCause};
use pontoon_diagnosis::words::cut;
use pontoon_model::docker_volumes::{self, VolumeUse, is_record};
use pontoon_model::replicated::{Replication, is_replicated};
use pontoon_model::resource::{DEPLOYMENTS, PERSISTENT_VOLUME_CLAIMS};
use pontoon_model::volumes;

use super::context::Context;
use crate::backups::BackupFields;
use crate::fields::{Fields, Ref, VolumeFields};
use crate::row::{List, Row, docker_title};
use crate::words::ITEMS_MAX;

/// The claim that a volume is bound to.
pub(super) fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(PERSISTENT_VOLUME_CLAIMS, claim.namespace.as_deref(), claim.name.as_deref()?))
}

/// The claims of the volumes that a node has made.
pub(super) fn claims_on(cache: &Cache, node: &str) -> Vec<Key> {
    let volumes = volumes_on(cache, node);
    volumes
        .iter()
        .filter_map(|key| claim_of(cache.entry(key)?.get::<PersistentVolume>()?))
        .collect()
}

/// The deleted claims that wait for a changed pod.
pub(super) fn terminating_claims(cache: &Cache, change: &CacheChange) -> Vec<Key> {
    let pods = change.states().filter_map(|state| state.get::<Pod>());
    let names = pods.flat_map(|pod| volumes::claim_names(pod));
    let keys =
        names.map(|name| Key::new(PERSISTENT_VOLUME_CLAIMS, Some(change.key.namespace()), &name));
    keys.filter(|key| cache.entry(key).is_some_and(|it| it.meta().is_terminating())).collect()
}

/// The tasks and containers that gain or lose a claim by a change of a named volume's record.
pub(super) fn pods_with_named(cache: &Cache, change: &CacheChange) -> Vec<Key> {
    let records = change.states().filter_map(|state| state.get::<PersistentVolume>());
    let mut pods = Vec::new();
    for record in records.filter(|record| is_record(record)) {
        let on_node = volumes::only_node(record).into_iter().flat_map(|node| cache.pods_on(node));
        let users = on_node.filter(|pod| would_mount(cache, pod, record));
        pods.extend(users.map(|pod| Key::of_pod(pod)));
    }
    pods
}

/// The claims of the named volumes that a change of a record's slots or of a service may split or
/// unite.
pub(super) fn possibly_split(cache: &Cache, change: &CacheChange) -> Vec<Key> {
    let states = [&change.old, &change.new].map(|state| state.as_ref()?.get::<PersistentVolume>());
    let [old, new] = states.map(|record| {
        record.map(|record| (VolumeUse::of(record).slots, volumes::only_node(record)))
    });
    let mut records = Vec::from_iter(states.into_iter().flatten().filter(|_| old != new));
    if change.key.is(DEPLOYMENTS) {
        let first_slot = Relation::UsedInSlot(format!("{}.1", change.key.name));
        records.extend(cache.related::<PersistentVolume>(&first_slot));
    }

    let names = records.into_iter().filter_map(|record| docker_volumes::recorded_name(record));
    let namesakes =
        BTreeSet::from_iter(names).into_iter().flat_map(|name| records_named(cache, name));
    namesakes.filter_map(|record| claim_of(&record)).collect()
}

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let claim = entry.get::<PersistentVolumeClaim>()?;
    let name = volumes::volume_name(claim);
    let volume = name.and_then(|name| context.cache.get::<PersistentVolume>(None, name));
    let volume = volume.filter(|volume| claim_of(volume).as_ref() == Some(key));
    let sizes = [volumes::claimed_size(claim), volumes::requested_size(claim)];
    let settings = backup::settings(context.cache);
    let backups = volume
        .map(|it| backup::of_claim(context.cache, settings.as_ref(), claim, it, &context.clock));
    // Docker's volumes have no limit, so their size is that of their files.
    let named = docker_volumes::docker_name(&claim.metadata);
    let used = || i64::try_from(VolumeUse::of(volume?).bytes?).ok();
    let class = volumes::class_of_claim(claim).filter(|class| !class.is_empty() && named.is_none());
    let title = |app: &Key| docker_title(context.cache.entry(app)?.meta());
    let app = |key: &Key| Ref(key.clone(), title(key));
    let fields = VolumeFields {
        docker: named.is_some(),
        volume: name.map(cut),
        node: volume.and_then(|volume| volumes::only_node(volume)).map(cut),
        class: class.map(cut),
        size: if named.is_some() { used() } else { sizes.into_iter().find(|size| *size > 0) },
        apps: context.relations.apps_of_claim.get(key).take(ITEMS_MAX).map(app).collect(),
        copies: Arc::new([]),
        replicas: volume
            .filter(|it| is_replicated(it))
            .and_then(|it| Replication::of(it))
            .map(|it| it.copies())
            .unwrap_or_default(),
        backup: backups.as_ref().map(BackupFields::of),
    };
    let phase =
        claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let volume = volume.map(AsRef::as_ref);
    let mut findings =
        pontoon_diagnosis::claim::findings(context.cache, claim, volume, &context.clock);
    findings.extend(backups.into_iter().flat_map(|backups| backups.findings));
    let unreachable = Cause::Claim(ClaimCause::Unreachable);
    let status = match findings.iter().any(|finding| finding.cause == unreachable) {
        _ if entry.meta().is_terminating() => "Terminating",
        true => "Unreachable",
        false => phase,
    };
    let row = Row::new(List::Volumes, key, status, Fields::Volume(Box::new(fields)));
    let title = named.map(cut).or_else(|| docker_title(entry.meta()));
    Some(row.titled(title).created(entry.meta()).finish(findings))
}
