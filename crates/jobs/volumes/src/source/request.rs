//! `pontoon volume restore` from a snapshot, a backup or the WAL archive: turns the user's options
//! into an operation with a fixed source.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_admin_types::data::volumes::Preview;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::node_of_claim;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::{ANNOTATION_AWAITS_RESTORE, ANNOTATION_DELETIONS_HELD};
use pontoon_model::volumes::{VolumeState, volume_name};

use super::candidates::Candidates;
use super::{LostData, Source, Sources, Wanted, choose};
use crate::backup_reader::BackupReader;
use crate::coordinator::{ReportStep, VolumeCoordinator, location};
use crate::lost_nodes::LostNodes;
use crate::replace::{DataReplacement, DataSource, Destination, joined};
use crate::restore::choice::{
    Moment, RestoreScope, note_on_newer_part, put_whole_sets_first, short_id,
};
use crate::snapshots::Snapshots;
use crate::snapshots::choice::newest_former;

/// The options of `pontoon volume restore` and `pontoon backup load`.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// The name of a snapshot.
    pub copy: Option<String>,
    pub backup: Option<Moment>,
    pub only_dumps: bool,
    pub skips_damaged: bool,
    /// Whether the other volumes of the set stay as they are.
    pub only: bool,
    /// A new volume or another directory that gets the data.
    pub new_name: Option<String>,
    pub node: Option<String>,
    /// Whether the user has said that the volume's node is off.
    pub node_is_off: bool,
    /// Whether the directory of a bind mount may have files.
    pub overwrites: bool,
}

impl RestoreOptions {
    /// Chooses the source, submits the restore and waits for it and the app. A restore that can't
    /// begin changes nothing, and doesn't declare a node off.
    ///
    /// # Errors
    /// If there is no such source, or the restore fails.
    pub async fn restore(
        &self,
        volumes: &VolumeCoordinator,
        claim: &ClaimName,
        report: Arc<ReportStep>,
    ) -> Result<RestoredVolume, RpcError> {
        report("looking for the data to restore".to_owned());
        let replacement = Box::pin(self.plan(volumes, claim)).await?;
        if self.node_is_off && replacement.destination == Destination::Existing {
            LostNodes::new(volumes).declare_off(&volumes.node_of(claim).await?).await?;
        }
        replacement.perform_and_wait(volumes, report).await
    }

    /// What [`Self::restore`] would do.
    ///
    /// # Errors
    /// If there is no such source, or the restore would be refused.
    pub async fn preview(
        &self,
        volumes: &VolumeCoordinator,
        claim: &ClaimName,
    ) -> Result<Preview, RpcError> {
        let replacement = Box::pin(self.plan(volumes, claim)).await?;
        Box::pin(replacement.preview(volumes, self.node_is_off)).await
    }

    async fn plan(
        &self,
        volumes: &VolumeCoordinator,
        claim: &ClaimName,
    ) -> Result<DataReplacement, RpcError> {
        let shown = volumes.shown(claim);
        let (only, only_dumps) = (self.only, self.only_dumps);
        let asked = match &self.backup {
            Some(moment) => Wanted::Backup { claim, shown: &shown, moment, only_dumps },
            None => Wanted::Snapshot { claim, name: self.copy.as_deref(), only },
        };
        // The other options only apply to a backup.
        let is_plain = self.new_name.is_none() && !self.skips_damaged;
        let lost = if is_plain { lost_data(volumes, claim).await } else { None };
        let wanted = lost.as_ref().map_or(asked, |(lost, _)| asked.after_loss(lost));
        check_latest(wanted, &volumes.view.read())?;

        let mut candidates = Candidates::default();
        match wanted {
            Wanted::Snapshot { name, .. } => {
                candidates.nodes = Some(Snapshots::new(volumes).stored_for_choice(name).await?);
            }
            Wanted::Newest { .. } => candidates = Candidates::all(volumes).await?,
            _ => candidates.listing = Some(BackupReader::new(volumes).list().await?),
        }
        let has_volume = volumes.has_volume(claim).await?;
        let mut backups = candidates.backups(self.backup.as_ref().unwrap_or(&Moment::Newest));
        let is_alone = only || self.new_name.is_some() || !has_volume;
        let scope = if is_alone { RestoreScope::OneVolume } else { RestoreScope::Volumes };
        put_whole_sets_first(&mut backups, scope);
        let sources = candidates.sources(&backups);
        // A volume without sources of its own may have replaced one with the same name.
        let source = choose(wanted, &sources).or_else(|_| choose(asked, &sources))?;

        let lost_node = lost.as_ref().filter(|_| matches!(wanted, Wanted::Newest { .. }));
        // A volume of the set that is elsewhere by now may have newer data.
        let is_split = lost_node.is_some_and(|(_, node)| {
            let cache = volumes.view.read();
            let mut others = source.other_claims().into_iter();
            others
                .any(|other| node_of_claim(&cache, &claim.namespace, other) != Some(node.as_str()))
        });
        let mut replacement = source.replacement(claim.clone(), only || is_split);
        if let DataSource::Backup { skips_damaged, .. } = &mut replacement.source {
            *skips_damaged = self.skips_damaged;
        }
        Ok(DataReplacement {
            node: self.node.clone(),
            destination: self.destination(&source, has_volume)?,
            warning: note_on_newer(wanted, &source, &sources),
            ..replacement
        })
    }

    fn destination(&self, source: &Source<'_>, has_volume: bool) -> Result<Destination, RpcError> {
        let Source::Backup { backup, volume } = source else { return Ok(Destination::Existing) };
        let name = self.new_name.clone();
        match volume.bind_path() {
            _ if self.skips_damaged && backup.tags.is_dump => Err(RpcError::conflict(
                "this backup is a database dump, which can't be partially restored; remove \
                 --skip-damaged, or choose an earlier backup with --backup TIME",
            )),
            Some(_) if self.node_is_off => Err(RpcError::bad_request(
                "--node-is-off doesn't apply to a bind mount; use --node to choose the node to \
                 restore to",
            )),
            Some(_) => Ok(Destination::Bind { path: name, overwrites: self.overwrites }),
            None if self.overwrites => Err(RpcError::bad_request("--overwrite is only for binds")),
            None if name.is_some() || !has_volume => Ok(Destination::New { name }),
            None => Ok(Destination::Existing),
        }
    }
}

/// Schedules keep running after a disk was restored from a VM snapshot, so that new writes are safe.
/// Until the owner has reviewed it, the latest copy may therefore have that disk's old data.
fn check_latest(wanted: Wanted<'_>, cache: &Cache) -> Result<(), RpcError> {
    let choice = match wanted {
        Wanted::Snapshot { name: None, .. } => {
            "--snapshot NAME (see `pontoon volume ls --snapshots`)"
        }
        Wanted::Backup { moment: Moment::Newest, .. } => "its ID or time (see `pontoon backup ls`)",
        _ => return Ok(()),
    };
    if cache.setting_annotations().is_none_or(|all| !all.contains_key(ANNOTATION_DELETIONS_HELD)) {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "a server was restored from a VM snapshot, so the latest snapshot or backup may have old \
         data; choose one from before that restore with {choice}"
    )))
}

/// The claim's data and its node, if the data went down with that node or is missing from its disk.
async fn lost_data(volumes: &VolumeCoordinator, claim: &ClaimName) -> Option<(LostData, String)> {
    let (volume, lost) = {
        let cache = volumes.view.read();
        let found = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &claim.name)?;
        let volume = Arc::clone(cache.get::<PersistentVolume>(None, volume_name(found)?)?);
        let lost = LostData::with_links(&cache, &volume)?;
        (volume, lost)
    };
    let (node, data) = location(&volume)?;
    let annotations = volume.metadata.annotations.as_ref();
    let is_awaited = annotations.is_some_and(|all| all.contains_key(ANNOTATION_AWAITS_RESTORE));

    let mut is_lost = is_awaited || !LostNodes::new(volumes).is_alive(node);
    if !is_lost && !data.is_replicated() && VolumeState::of(&volume).problem.is_some() {
        let stored = volumes.stored_volumes().await;
        is_lost = stored.get(node).is_some_and(|stored| !stored.volumes.contains(&data));
    }
    is_lost.then(|| (lost, node.to_owned()))
}

/// Names newer data that the user may have meant, but that the request passes over.
fn note_on_newer(wanted: Wanted<'_>, chosen: &Source<'_>, sources: &Sources<'_>) -> Option<String> {
    match (wanted, chosen) {
        (Wanted::Newest { lost, .. }, _) => joined([
            chosen.note_on_other_files(),
            note_on_newer_part(sources.backups, &lost.uid, chosen.time(), &Moment::Newest),
        ]),
        (Wanted::Backup { moment, only_dumps: false, .. }, Source::Backup { volume, .. }) => {
            note_on_newer_part(sources.backups, &volume.uid, chosen.time(), moment)
        }
        (Wanted::Snapshot { claim, name: None, .. }, Source::Snapshot { copy, .. }) => {
            let former = newest_former(sources.nodes?, claim)?;
            (former.created > copy.created).then(|| {
                format!(
                    "there is a newer snapshot, kept when a move or restore replaced the volume's \
                     data; to restore it, use --snapshot {}",
                    former.name
                )
            })
        }
        (
            Wanted::Backup { claim, shown, moment, only_dumps: true },
            Source::Backup { backup, .. },
        ) => {
            let any = Wanted::Backup { claim, shown, moment, only_dumps: false };
            let Ok(Source::Backup { backup: newest, .. }) = choose(any, sources) else {
                return None;
            };
            let time = newest.snapshot.time;
            (time > backup.snapshot.time).then(|| {
                format!(
                    "a newer backup from {time:.0} contains files instead of a dump; to use that \
                     backup, run `pontoon volume restore` with --backup {}",
                    short_id(&newest.snapshot.id)
                )
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_cache::{CachedObject, ClusterSettings, Key};
    use pontoon_data_wire::backup_layout::TaggedSnapshot;
    use pontoon_model::object::Object;
    use pontoon_model::resource::NAMESPACES;
    use pontoon_restic::Snapshot;
    use serde_json::json;

    use super::*;

    #[test]
    fn after_a_vm_was_restored_the_user_must_choose_the_source() {
        let claim = &ClaimName { namespace: "n".to_owned(), name: "d".to_owned() };
        let time: Moment = "2026-01-31T14:30".parse().unwrap();
        let snapshot = |name| Wanted::Snapshot { claim, name, only: false };
        let backup = |moment| Wanted::Backup { claim, shown: "d", moment, only_dumps: false };
        let requests =
            [snapshot(None), backup(&Moment::Newest), snapshot(Some("a")), backup(&time)];
        let accepted = |cache: &Cache| requests.map(|wanted| check_latest(wanted, cache).is_ok());

        let mut cache = Cache::new(ClusterSettings::default());
        assert_eq!(accepted(&cache), [true; 4]);

        let annotations = json!({ANNOTATION_DELETIONS_HELD: "{}"});
        let system = json!({"metadata": {"name": "kube-system", "annotations": annotations}});
        let system = Object::from_value(NAMESPACES, system, 1).unwrap();
        let key = Key::of(&system);
        let entry = CachedObject::read(&key, system).unwrap();
        cache.insert(key, entry);
        assert_eq!(accepted(&cache), [false, false, true, true]);
    }

    #[test]
    fn a_newer_backup_that_is_passed_over_for_a_dump_is_named() {
        let saved = |id: &str, second, kind: &str| Snapshot {
            id: id.to_owned(),
            time: Timestamp::from_second(second).unwrap(),
            host: "c".to_owned(),
            tags: format!(
                "pontoon=volumes round=2026-01-01T00:00:00Z writer=0 node=a volume=n/d/u {kind}"
            )
            .split(' ')
            .map(str::to_owned)
            .collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        let all = TaggedSnapshot::among(vec![
            saved("22222222", 60, "files"),
            saved("11111111", 0, "dump"),
        ]);
        let claim = &ClaimName { namespace: "n".to_owned(), name: "d".to_owned() };
        let wanted =
            Wanted::Backup { claim, shown: "d", moment: &Moment::Newest, only_dumps: true };
        let note = |backups: &[&TaggedSnapshot]| {
            let sources = Sources { backups, ..Sources::default() };
            note_on_newer(wanted, &choose(wanted, &sources).unwrap(), &sources)
        };

        assert!(note(&[&all[0], &all[1]]).unwrap().ends_with("--backup 22222222"));
        assert_eq!(note(&[&all[1]]), None);
    }
}
