//! Rewrites the state of a backup for a cluster that has lost all of its nodes.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret};
use pontoon_apiserver::{POD_RANGES_PREFIX, SecretsKey, SecretsKeyring, key_id_of};
use pontoon_backup_types::{BackupSettings, SETTINGS_KEY};
use pontoon_cluster::gossip_keys::{GossipKey, GossipKeys};
use pontoon_cluster::records::{
    CLUSTER_KEY, NODES_PREFIX, NodeRecord, address_key, decode, encode, node_key, put_tombstone,
};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup_layout::{BackupKind, TaggedSnapshot};
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_model::names::{
    ANNOTATION_BACKUP_STATUS, ANNOTATION_REHEARSAL, BACKUP_SETTINGS_NAME, LABEL_BACKUP_CLONE,
    NAMESPACE_SYSTEM, RESTORE_STATUS_NAME,
};
use pontoon_model::object::Object;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::resource::{
    CONFIG_MAPS, CSI_NODES, LEASES, NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES, PODS, POSTGRES_PAIRS, Resource, SECRETS, STACKS, VOLUME_ATTACHMENTS,
};
use pontoon_model::settings::ENCRYPTION;
use pontoon_store::{DeleteRange, DetachedState, KeyValue, Op, Put, Range, Txn};
use pontoon_volumes::backup_access::{
    DAMAGE_NAME, TIMES_KEY, from_entries, parse_damage, to_entries,
};
use pontoon_volumes::restore::awaited::{Awaited, keep_on_node};
use pontoon_volumes::restore::choice::Moment;
use serde_json::{Value, json};

use super::archives::{notes_on_later_archives, with_recovery};
use super::lost::lost_paths;
use super::pairs;
use super::pods::{begin_deletion, is_inherited, unbind};
use super::request::RestoreRequest;
use super::status::{self, FormerNode, RestorePlan, add_line};
use super::volumes::{Fate, fate, later_record, notes_on_later_volumes};
use crate::DialectKeys;

/// The backup from which a state comes.
pub(super) struct Source<'a> {
    pub request: &'a RestoreRequest,
    pub state: &'a TaggedSnapshot,
    /// The snapshots that can have its volumes and containers, the best first.
    pub companions: &'a [&'a TaggedSnapshot],
    /// The WAL archives of its databases, including what is newer than the state.
    pub archives: &'a [ArchiveSnapshot],
}

/// Leaves a state without nodes, and returns the plan of its restore.
pub(super) fn rewrite(
    state: &mut DetachedState,
    source: &Source<'_>,
    keys: &[SecretsKey],
    dialect_keys: DialectKeys,
) -> Result<RestorePlan, RpcError> {
    let (mut state, now, request) = (Editor(state), Timestamp::now(), source.request);
    let mut plan = RestorePlan {
        repository: request.repository.id.clone().unwrap_or_default(),
        snapshot: source.state.snapshot.id.clone(),
        time: source.state.snapshot.time,
        rehearsal: request.rehearsal,
        attempt: 1,
        nodes: request.nodes,
        allow_empty: request.allow_empty,
        former_nodes: state.former_nodes(source)?,
        lost: state.lost_paths()?,
        accepts_loss: request.allow_empty,
        ..RestorePlan::default()
    };
    state.mark_volumes(source, &mut plan)?;
    state.end_pairs(&mut plan)?;

    state.remove_nodes(request.rehearsal, dialect_keys, now)?;
    state.change_all(PODS, |pod| unbind(pod, now))?;
    // A driver detaches what is being deleted. A rehearsal must not have it do that.
    for (object, mut value) in state.objects(VOLUME_ATTACHMENTS)? {
        if request.rehearsal || object.meta.finalizers.is_empty() {
            state.write(DeleteRange::key(object.key()))?;
        } else {
            begin_deletion(&mut value, now);
            state.put(VOLUME_ATTACHMENTS, value)?;
        }
    }

    // The clones of a backup that was running go with their owners.
    for (lease, _) in state.objects(LEASES)? {
        if lease.meta.labels.contains_key(LABEL_BACKUP_CLONE) {
            state.write(DeleteRange::key(lease.key()))?;
        }
    }

    state.mark_rehearsal(request)?;
    state.set_target(request, keys)?;
    Ok(plan)
}

/// Stores the plan, from which the leader finishes the restore.
pub(super) fn put_plan(state: &mut DetachedState, plan: &RestorePlan) -> Result<(), RpcError> {
    Editor(state).put(CONFIG_MAPS, plan.config_map())
}

/// Whether the cluster encrypts the traffic between its nodes.
pub(super) fn has_encryption(state: &mut DetachedState) -> Result<bool, RpcError> {
    let stored = Editor(state).read(&Range::key(NAMESPACES.key(None, NAMESPACE_SYSTEM)))?;
    let Some((_, system)) = stored.first().and_then(|it| decode_object(NAMESPACES, it)) else {
        return Ok(false);
    };
    let text = system["metadata"]["annotations"][ENCRYPTION.annotation()].as_str();
    Ok(text.is_some_and(|text| ENCRYPTION.parse(text) == Ok(1)))
}

struct Editor<'a>(&'a mut DetachedState);

impl Editor<'_> {
    fn former_nodes(&self, source: &Source<'_>) -> Result<BTreeMap<String, FormerNode>, RpcError> {
        // The backup may be of a cluster whose own restore has left containers behind.
        let earlier = self.config_map(RESTORE_STATUS_NAME)?;
        let (plan, progress) =
            earlier.and_then(|it| status::parse(&it["data"])).unwrap_or_default();
        let mut nodes = plan.former_nodes;
        nodes.retain(|name, _| !progress.finished_nodes.contains(name));

        for (object, value) in self.objects(NODES)? {
            let name = object.meta.name.clone();
            let mut labels: BTreeMap<String, String> =
                serde_json::from_value(value["metadata"]["labels"].clone()).unwrap_or_default();
            labels.retain(|label, _| is_inherited(label));

            let is_of_node =
                |it: &&&TaggedSnapshot| it.tags.kind == BackupKind::Node && it.tags.node == name;
            let snapshot =
                source.companions.iter().find(is_of_node).map(|it| it.snapshot.id.clone());
            nodes.insert(name, FormerNode { labels, snapshot });
        }
        Ok(nodes)
    }

    fn lost_paths(&self) -> Result<Vec<String>, RpcError> {
        let values = |resource| -> Result<Vec<Value>, RpcError> {
            Ok(self.objects(resource)?.into_iter().map(|(_, value)| value).collect())
        };
        let (config_maps, volumes) = (values(CONFIG_MAPS)?, values(PERSISTENT_VOLUMES)?);
        Ok(lost_paths(&config_maps, &values(PODS)?, &volumes, &values(STACKS)?))
    }

    /// Adds what the user has to know to the plan.
    fn mark_volumes(
        &mut self,
        source: &Source<'_>,
        plan: &mut RestorePlan,
    ) -> Result<(), RpcError> {
        let mut claims = BTreeMap::new();
        for (object, _) in self.objects(PERSISTENT_VOLUME_CLAIMS)? {
            let claim: PersistentVolumeClaim =
                object.typed().map_err(|it| RpcError::internal(&it))?;
            claims.insert(claim.metadata.uid.clone(), claim);
        }

        let damage = self.config_map(DAMAGE_NAME)?.unwrap_or_default();
        let damaged = parse_damage(damage["data"][TIMES_KEY].as_str().unwrap_or_default());
        let mut known: BTreeSet<String> = claims.keys().flatten().cloned().collect();
        let mut notes = Vec::new();
        for (object, mut value) in self.objects(PERSISTENT_VOLUMES)? {
            let volume: PersistentVolume = object.typed().map_err(|it| RpcError::internal(&it))?;
            let owner =
                volume.spec.as_ref().and_then(|it| it.claim_ref.clone()).unwrap_or_default();
            let claim = claims.get(&owner.uid);
            let labels = claim.and_then(|claim| claim.metadata.labels.as_ref());
            if labels.is_some_and(|labels| labels.contains_key(LABEL_BACKUP_CLONE)) {
                continue;
            }
            known.extend(owner.uid);
            let name = [owner.namespace, owner.name].map(Option::unwrap_or_default).join("/");

            let fate = fate(&volume, claim, source.companions, source.request);
            match with_recovery(fate, &volume, source, &damaged) {
                Fate::Unchanged => {}
                Fate::OnOtherStorage => {
                    add_line(
                        &mut notes,
                        format!(
                            "{name} keeps using its external storage and the data that is already \
                             there"
                        ),
                    );
                }
                Fate::Awaits { awaited, becomes_local } => {
                    if let Some(node) = becomes_local {
                        keep_on_node(&mut value, &node);
                        add_line(
                            &mut notes,
                            format!(
                                "{name} is now a local volume, stored in a node's data directory"
                            ),
                        );
                    }
                    if let Some(record) = later_record(&volume, &awaited) {
                        value["metadata"]["annotations"][ANNOTATION_BACKUP_STATUS] =
                            json!(json!(record).to_string());
                    }
                    awaited.mark(&mut value);
                    self.put(PERSISTENT_VOLUMES, value)?;
                }
            }
        }

        plan.notes = notes;

        // A user who chooses an earlier time doesn't expect the volumes that came later.
        let is_newest = source.request.moment == Moment::Newest;
        let lines = if is_newest { &mut plan.skipped } else { &mut plan.notes };
        let later = notes_on_later_volumes(source.state, source.companions, &known);
        for note in notes_on_later_archives(source, &known).into_iter().chain(later) {
            add_line(lines, note);
        }
        Ok(())
    }

    /// Each database gets its newest data back, and no standby: the seats were on the lost nodes.
    fn end_pairs(&mut self, plan: &mut RestorePlan) -> Result<(), RpcError> {
        for (object, _) in self.objects(POSTGRES_PAIRS)? {
            let mut pair: PostgresPair = object.typed().map_err(|it| RpcError::internal(&it))?;
            let volumes = self.objects(PERSISTENT_VOLUMES)?.into_iter();
            let volumes: Vec<PersistentVolume> =
                volumes.filter_map(|(object, _)| object.typed().ok()).collect();

            let kept = pairs::seat_with_newest_data(&pair, &volumes).node.clone();
            if let Some(dropped) = pairs::volume_of(&pair, pair.other_seat(&kept), &volumes) {
                let mut value = json!(dropped);
                Awaited::Scratch.mark(&mut value);
                self.put(PERSISTENT_VOLUMES, value)?;
            }
            add_line(&mut plan.notes, pairs::note(&pair));
            pair.end_for_restore(&kept);
            self.put(POSTGRES_PAIRS, json!(pair))?;
        }
        Ok(())
    }

    fn remove_nodes(
        &mut self,
        is_rehearsal: bool,
        dialect_keys: DialectKeys,
        now: Timestamp,
    ) -> Result<(), RpcError> {
        for stored in self.read(&Range::prefix(NODES_PREFIX))? {
            let node: NodeRecord = decode(&stored.value)?;
            self.write(DeleteRange::key(node_key(&node.name)))?;
            self.write(DeleteRange::key(address_key(node.address)))?;
            dialect_keys(&node.name).into_iter().try_for_each(|range| self.write(range))?;
            // A node that learns of its removal stops its pods.
            if !is_rehearsal {
                self.write(put_tombstone(&node, now.as_second()))?;
            }
        }
        for prefix in [NODES.prefix(None), CSI_NODES.prefix(None), POD_RANGES_PREFIX.to_owned()] {
            self.write(DeleteRange::prefix(prefix))?;
        }

        // Former nodes that live on must not gossip with the new ones.
        let mut cluster = crate::cluster_of(self.0)?;
        cluster.gossip_keys = GossipKeys::new(GossipKey::random());
        self.write(Put::new(CLUSTER_KEY, encode(&cluster)))
    }

    /// Only the request counts: the backup may be that of another rehearsal.
    fn mark_rehearsal(&mut self, request: &RestoreRequest) -> Result<(), RpcError> {
        let stored = self.read(&Range::key(NAMESPACES.key(None, NAMESPACE_SYSTEM)))?;
        let system = stored.first().and_then(|stored| decode_object(NAMESPACES, stored));
        let (object, mut value) = system.ok_or_else(|| {
            RpcError::conflict(format!(
                "the backup lacks {NAMESPACE_SYSTEM}; choose another backup"
            ))
        })?;

        let mut annotations = object.meta.annotations.clone();
        annotations.remove(ANNOTATION_REHEARSAL);
        if request.rehearsal {
            let rehearsal = Rehearsal::default().allowing(request.allow.iter().flatten());
            annotations.insert(ANNOTATION_REHEARSAL.to_owned(), rehearsal.to_string());
        }
        value["metadata"]["annotations"] = json!(annotations);
        self.put(NAMESPACES, value)
    }

    /// Makes the cluster use the target and the keys that the user has given: those in the backup
    /// may be lost, or lead to another copy of the repository.
    fn set_target(
        &mut self,
        request: &RestoreRequest,
        keys: &[SecretsKey],
    ) -> Result<(), RpcError> {
        if let Some(mut config_map) = self.config_map(BACKUP_SETTINGS_NAME)? {
            let entry = &mut config_map["data"][SETTINGS_KEY];
            let text = entry.as_str().unwrap_or_default();
            if let Ok(mut settings) = serde_json::from_str::<BackupSettings>(text) {
                settings.target = request.repository.target.to_string();
                settings.is_off |= request.rehearsal;
                settings.same_disk_node = None;
                // That begins a round, so the new cluster soon has backups of its own.
                settings.since = Timestamp::now();
                *entry = json!(json!(settings).to_string());
                self.put(CONFIG_MAPS, config_map)?;
            }
        }

        let (key, keyring) =
            (SECRETS.key(Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME), SecretsKeyring::default());
        keyring.set(keys);
        let stored = self.read(&Range::key(key.clone()))?.pop().ok_or_else(|| {
            RpcError::conflict(format!(
                "the backup lacks the Secret {BACKUP_SETTINGS_NAME}; choose another backup"
            ))
        })?;
        let plain =
            keyring.decrypt(key.as_bytes(), &stored.value).map_err(|it| RpcError::internal(&it))?;
        let object = Object::from_stored(SECRETS, plain, stored.mod_revision);
        let mut secret: Secret =
            object.and_then(|it| it.typed()).map_err(|it| RpcError::internal(&it))?;

        let mut repository = request.repository.clone();
        let former = from_entries(&secret.data.unwrap_or_default());
        repository.upload_limit = former.ok().and_then(|former| former.upload_limit);
        secret.data = Some(to_entries(&repository));

        let object = Object::from_value(SECRETS, json!(secret), 0);
        let mut value = object.map_err(|it| RpcError::internal(&it))?.stored();
        if let Some(id) = key_id_of(&stored.value) {
            value = keyring
                .encrypt(id, key.as_bytes(), &value)
                .map_err(|it| RpcError::internal(&it))?;
        }
        self.write(Put::new(key, value))
    }

    fn change_all(
        &mut self,
        resource: &'static Resource,
        change: impl Fn(&mut Value),
    ) -> Result<(), RpcError> {
        for stored in self.read(&Range::prefix(resource.prefix(None)))? {
            let Some((_, mut value)) = decode_object(resource, &stored) else { continue };
            change(&mut value);
            self.put(resource, value)?;
        }
        Ok(())
    }

    fn config_map(&self, name: &str) -> Result<Option<Value>, RpcError> {
        let stored = self.read(&Range::key(CONFIG_MAPS.key(Some(NAMESPACE_SYSTEM), name)))?;
        Ok(stored.first().and_then(|it| decode_object(CONFIG_MAPS, it)).map(|(_, value)| value))
    }

    fn objects(&self, resource: &'static Resource) -> Result<Vec<(Object, Value)>, RpcError> {
        let stored = self.read(&Range::prefix(resource.prefix(None)))?;
        Ok(stored.iter().filter_map(|it| decode_object(resource, it)).collect())
    }

    fn put(&mut self, resource: &'static Resource, value: Value) -> Result<(), RpcError> {
        let object =
            Object::from_value(resource, value, 0).map_err(|it| RpcError::internal(&it))?;
        self.write(Put::new(object.key(), object.stored()))
    }

    fn read(&self, range: &Range) -> Result<Vec<std::sync::Arc<KeyValue>>, RpcError> {
        Ok(self.0.range(range).map_err(|it| RpcError::internal(&it))?.kvs)
    }

    fn write(&mut self, operation: impl Into<Op>) -> Result<(), RpcError> {
        self.0.txn(Txn::new().then(operation)).map(drop).map_err(|it| RpcError::internal(&it))
    }
}

/// `None` for a damaged value, which the cluster ignores, too.
fn decode_object(resource: &'static Resource, stored: &KeyValue) -> Option<(Object, Value)> {
    let object = Object::from_stored(resource, stored.value.clone(), stored.mod_revision).ok()?;
    let value = object.value().ok()?;
    Some((object, value))
}
