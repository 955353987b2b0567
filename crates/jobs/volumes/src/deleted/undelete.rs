//! Brings a deleted volume back. On its own node, its files are only renamed. They are copied if
//! they go to another node, or are in the image of a replicated volume.

use std::collections::BTreeSet;
use std::slice::from_ref;

use jiff::Timestamp;
use pontoon_admin_types::data::volumes::UndeletedVolume;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::{record_on, records_named};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::deleted::DeletedRequest;
use pontoon_data_wire::requests::{IncomingTree, PlaceRequest, StoredTree};
use pontoon_model::docker_volumes::is_record_name;
use pontoon_mounts::deleted::{DeletedKind, TakenData};
use pontoon_tree::SourceUser;
use serde_json::Value;

use super::{DeletedChoice, DeletedVolumes, Found, joined};
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::hold::VolumeLocation;
use crate::placement::Placement;
use crate::replication::ReplicatedVolumes;
use crate::snapshots::Snapshots;
use crate::transfer::TreeTransfer;

/// What a deleted volume becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndeleteTarget {
    /// A volume with its former name, which must be free.
    OwnName,
    /// The same, or else the data of the volume that has the name now.
    Replace,
    NewName(String),
}

/// One command that brings a volume back.
pub(super) struct Undelete<'u> {
    pub coordinator: &'u VolumeCoordinator,
    pub found: Found,
    pub report: &'u ReportStep,
    pub warnings: Vec<String>,
    pub result: UndeletedVolume,
    operation: String,
    /// Whether the files were copied to an incoming tree.
    is_copied: bool,
    /// Where the node was asked to rename them to.
    taken: Option<TakenData>,
}

impl DeletedVolumes<'_> {
    /// Brings back the newest of the chosen volumes.
    ///
    /// # Errors
    /// When there is none, its name is taken, or a node fails. Its data is kept then.
    pub async fn undelete(
        self,
        choice: &DeletedChoice,
        target: &UndeleteTarget,
        report: &ReportStep,
    ) -> Result<UndeletedVolume, RpcError> {
        report("asking the nodes for deleted volumes".to_owned());
        let (all, mut warnings) = self.find_settled(choice).await?;
        let newest = choose(&all, choice)?.ok_or_else(|| choice.not_found(&warnings))?;
        if all.iter().any(|other| other.volume.id != newest.volume.id) {
            let advice = "to recover one, pass --id with its ID from `pontoon volume ls --deleted`";
            warnings.push(format!("older deleted volumes have this name, too; {advice}"));
        }

        let mut found = newest.clone();
        found.volume = self.ask(newest, DeletedRequest::Get(newest.id())).await?;
        // A node does not decide whose data is replaced.
        if choice.namespace.as_ref() != Some(&found.volume.namespace)
            || !choice.name_and_node().0.is_some_and(|name| found.volume.is_called(name))
        {
            return Err(choice.not_found(&warnings));
        }

        let mut undelete = Undelete {
            coordinator: self.coordinator,
            result: UndeletedVolume { volume: found.describe(), ..UndeletedVolume::default() },
            found,
            report,
            warnings,
            operation: new_operation(),
            is_copied: false,
            taken: None,
        };
        let outcome = undelete.run(choice.name_and_node().0.unwrap_or_default(), target).await;
        let cleared = undelete.clear_up(&all, outcome.is_ok()).await;
        outcome?;

        let Undelete { mut result, mut warnings, .. } = undelete;
        let leftover =
            |error: RpcError| format!("it is still listed as deleted: {}", error.message);
        warnings.extend(cleared.err().map(leftover));
        result.warning = joined(&warnings);
        Ok(result)
    }
}

impl Undelete<'_> {
    /// `typed` is the name that the user has given.
    async fn run(&mut self, typed: &str, target: &UndeleteTarget) -> Result<(), RpcError> {
        let new_name = match target {
            UndeleteTarget::NewName(name) => Some(name.as_str()),
            _ => None,
        };
        let name = new_name.unwrap_or(typed);
        self.result.volume.name = name.to_owned();

        match (self.namesake(name).await?, target) {
            (Some(claim), UndeleteTarget::Replace) => {
                self.replace(&self.coordinator.find(&claim).await?).await
            }
            (Some(_), UndeleteTarget::OwnName) => Err(RpcError::conflict(format!(
                "a new volume named {name} already exists; recover the deleted volume under \
                 another name with --as NAME, or overwrite the new volume with --replace. \
                 Overwritten data is kept for 7 days"
            ))),
            (Some(_), _) => {
                Err(RpcError::conflict(format!("a volume {name} exists; choose another name")))
            }
            (None, _) => match self.found.volume.claim.clone() {
                Some(former) => self.create_claim(former, typed, new_name).await,
                None => self.revive(name).await,
            },
        }
    }

    /// The claim of the volume that has this name now. If several nodes have such a volume of
    /// Docker, only that on the deleted volume's node counts.
    async fn namesake(&self, name: &str) -> Result<Option<ClaimName>, RpcError> {
        let (coordinator, Found { node, volume }) = (self.coordinator, &self.found);
        let is_per_node = volume.kind == DeletedKind::Docker && {
            let records = records_named(&coordinator.view.read(), name);
            let mut times = records.iter().flat_map(|record| &record.metadata.creation_timestamp);
            // A volume that is older than the deletion has not taken the place of the deleted one.
            records.len() > 1 || times.any(|time| time.0.as_second() < volume.deleted.as_second())
        };

        let typed = if is_per_node { format!("{name}@{node}") } else { name.to_owned() };
        let claim = coordinator.resolve(&volume.namespace, &typed).await?;
        let exists = !claim.name.contains('@') && coordinator.has_volume(&claim).await?;
        Ok(exists.then_some(claim))
    }

    /// The node makes one of Docker's volumes, and then reports its record.
    async fn revive(&mut self, name: &str) -> Result<(), RpcError> {
        let (coordinator, found) = (self.coordinator, &self.found);
        DeletedVolumes::new(coordinator)
            .ask::<()>(found, DeletedRequest::Revive(found.id(), name.to_owned()))
            .await?;

        // Until then, the scheduler would not send a service to the volume.
        let is_recorded = |cache: &Cache| record_on(cache, &found.node, name).is_some();
        if !DeletedVolumes::new(coordinator).wait_briefly(is_recorded).await {
            let advice = "deploy its services once `pontoon volume ls` shows it";
            self.warnings.push(format!("the volume has no claim yet; {advice}"));
        }
        Ok(())
    }

    /// Swaps the data of a volume as a restore does.
    async fn replace(&mut self, volume: &ClaimedVolume) -> Result<(), RpcError> {
        let (coordinator, report, volumes) = (self.coordinator, self.report, from_ref(volume));
        Cutover::new(coordinator).check_application(volume).await?;
        Placement::new(coordinator).check_target(volume, &volume.node)?;
        self.fetch(&volume.claim, &volume.data.volume, &volume.node).await?;

        let holds = Cutover::new(coordinator).stop_application(volumes, report).await?;
        self.warnings
            .extend(ReplicatedVolumes::new(coordinator).copy_replicated(volumes, report).await);
        let placed = async {
            // The scheduler may have placed a pod before it knew of the hold.
            Cutover::new(coordinator).evict_pods(volume).await?;
            let path = self.place(&volume.claim, &volume.data.volume, &volume.node).await?;
            Ok(vec![VolumeLocation { node: volume.node.clone(), path }])
        };
        Cutover::new(coordinator).end_holds(&holds, placed.await).await?;

        let former = Snapshots::new(coordinator).retire_now(volumes).await.pop();
        self.warnings
            .extend(ReplicatedVolumes::new(coordinator).replicate_again(volumes, report).await);
        self.result.volume.node = volume.node.clone();
        self.result.replaced = true;
        self.result.former_copy = former.map(|copy| copy.name).into();
        Ok(())
    }

    /// Copies the files to an incoming tree on `target`, unless a rename can take them there.
    pub(super) async fn fetch(
        &mut self,
        claim: &ClaimName,
        volume: &str,
        target: &str,
    ) -> Result<(), RpcError> {
        let (coordinator, found, kind) = (self.coordinator, &self.found, self.found.volume.kind);
        let own_kind =
            if is_record_name(volume) { DeletedKind::Docker } else { DeletedKind::Local };
        if kind == own_kind && found.node == target {
            return Ok(());
        }

        self.is_copied = true;
        DeletedVolumes::new(coordinator).ask::<()>(found, DeletedRequest::Open(found.id())).await?;
        let transfer = TreeTransfer {
            coordinator,
            claim,
            tree: StoredTree::Deleted(found.id()),
            source: &found.node,
            target,
            incoming: IncomingTree::Volume,
            operation: &self.operation,
            rate: None,
            report: self.report,
        };
        // The first pass checks the free space, and the second one that nothing is missing.
        transfer.run(SourceUser::Running).await?;
        transfer.run(SourceUser::Stopped).await?;

        // If a user has begun to erase the volume meanwhile, the copy lacks files.
        DeletedVolumes::new(coordinator)
            .ask::<Value>(found, DeletedRequest::Get(found.id()))
            .await
            .map(drop)
    }

    /// Puts the files into a new directory of a PersistentVolume, and returns its path.
    pub(super) async fn place(
        &mut self,
        claim: &ClaimName,
        volume: &str,
        node: &str,
    ) -> Result<String, RpcError> {
        let (volume, operation) = (volume.to_owned(), self.operation.clone());
        if self.is_copied {
            let request =
                PlaceRequest { claim: claim.clone(), operation, volume, replicated: false };
            return self.coordinator.call(node, "place", &request).await;
        }

        let taken = TakenData { volume, directory: operation, since: Timestamp::now() };
        self.taken = Some(taken.clone());
        DeletedVolumes::new(self.coordinator)
            .ask(&self.found, DeletedRequest::Take(self.found.id(), taken))
            .await
    }

    /// Removes what is left of the deleted volume or, after a failure, leaves it as it was.
    async fn clear_up(&self, all: &[Found], has_succeeded: bool) -> Result<(), RpcError> {
        let Self { coordinator, found, .. } = self;
        match (&self.taken, self.is_copied) {
            (Some(taken), _) => DeletedVolumes::new(coordinator).settle(found, taken).await,
            (None, true) if has_succeeded => {
                for source in all {
                    if source.volume.id == found.volume.id {
                        DeletedVolumes::new(coordinator)
                            .ask::<()>(source, DeletedRequest::Erase(source.id()))
                            .await?;
                    }
                }
                Ok(())
            }
            (None, true) => {
                DeletedVolumes::new(coordinator).ask(found, DeletedRequest::Close(found.id())).await
            }
            (None, false) => Ok(()),
        }
    }
}

/// The newest of these deleted volumes, unless the user has to choose among nodes.
fn choose<'f>(all: &'f [Found], choice: &DeletedChoice) -> Result<Option<&'f Found>, RpcError> {
    let Some(newest) = all.first() else { return Ok(None) };
    let (name, node) = (&newest.volume.name, &newest.node);

    // The times are those that the nodes report, so they do not decide between nodes.
    let originals = all.iter().filter(|found| found.volume.kind != DeletedKind::Mirror);
    let places = BTreeSet::from_iter(originals.map(|found| format!("{name}@{}", found.node)));
    if places.len() > 1 {
        return Err(RpcError::conflict(format!(
            "several nodes have a deleted volume {name}; choose one of {}",
            Vec::from_iter(places).join(", ")
        )));
    }

    let mut images = all.iter().filter(|found| found.volume.id == newest.volume.id);
    match images.find(|found| found.volume.kind != DeletedKind::Mirror) {
        None if choice.name_and_node().1.is_none() => Err(RpcError::conflict(format!(
            "only the mirror of {name} is available, and it may be missing recent writes; to \
             recover the mirror anyway, specify {name}@{node}"
        ))),
        writer => Ok(writer.or(Some(newest))),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_mounts::deleted::DeletedKind::{Docker, Local, Mirror, Replicated};
    use pontoon_mounts::deleted::DeletedVolume;

    use super::*;

    #[test]
    fn the_newest_is_chosen_but_never_a_node_or_a_mirror_by_guess() {
        for (typed, volumes, expected) in [
            ("db", &[("a", "2", Local), ("a", "1", Local)][..], Some("a")),
            ("db", &[("a", "2", Local), ("b", "1", Local)], None),
            ("db", &[("a", "2", Docker), ("b", "1", Docker)], None),
            ("db", &[("a", "2", Mirror), ("b", "2", Replicated)], Some("b")),
            ("db", &[("a", "2", Mirror), ("b", "1", Replicated)], None),
            ("db@a", &[("a", "2", Mirror)], Some("a")),
        ] {
            let all = Vec::from_iter(volumes.iter().map(|&(node, id, kind)| Found {
                node: node.to_owned(),
                volume: DeletedVolume { id: id.to_owned(), kind, ..DeletedVolume::default() },
            }));
            let choice = DeletedChoice { name: Some(typed.to_owned()), ..DeletedChoice::default() };

            let chosen = choose(&all, &choice).ok().flatten();
            assert_eq!(chosen.map(|found| found.node.as_str()), expected, "{volumes:?}");
        }
    }
}
