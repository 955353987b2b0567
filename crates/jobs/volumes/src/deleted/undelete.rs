//! `pontoon volume undelete`, and a deleted volume as the source of a [`DataReplacement`]. On its
//! own node, its files are only renamed. They are copied if they go to another node, or are in the
//! image of a replicated volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_admin_types::data::Omittable;
use pontoon_admin_types::data::volumes::{DeletedEntry, Preview, UndeletedVolume};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_controllers::volumes::records_named;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::deleted::DeletedRequest;
use pontoon_mounts::deleted::{DeletedKind, DeletedVolume};

use super::{DeletedChoice, DeletedVolumes, Found, joined};
use crate::coordinator::ReportStep;
use crate::replace::{DataReplacement, DataSource, Destination};

/// What a deleted volume becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndeleteTarget {
    /// A volume with its former name, which must be free.
    OwnName,
    /// The same, or else the data of the volume that has the name now.
    Replace,
    NewName(String),
}

impl UndeleteTarget {
    /// The name that the volume will have.
    fn name<'n>(&'n self, choice: &'n DeletedChoice) -> &'n str {
        match self {
            Self::NewName(name) => name,
            _ => choice.name_and_node().0.unwrap_or_default(),
        }
    }

    /// Fails unless the user has agreed to replace the data of the volume that has this name.
    fn check_replaces(&self, name: &str) -> Result<(), RpcError> {
        let message = match self {
            Self::Replace => return Ok(()),
            Self::OwnName => format!(
                "a new volume named {name} already exists; recover the deleted volume under \
                 another name with --as NAME, or overwrite the new volume with --replace. \
                 Overwritten data is kept for 7 days"
            ),
            Self::NewName(_) => format!("a volume {name} exists; choose another name"),
        };
        Err(RpcError::conflict(message).with_reason(RpcReason::VolumeNameTaken))
    }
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
        report: Arc<ReportStep>,
    ) -> Result<UndeletedVolume, RpcError> {
        report("asking the nodes for deleted volumes".to_owned());
        let (all, mut warnings) = self.find_settled(choice).await?;
        let newest = choose(&all, choice)?.ok_or_else(|| choice.not_found(&warnings))?;
        if all.iter().any(|other| other.volume.id != newest.volume.id) {
            let advice = "to recover one, pass --id with its ID from `pontoon volume ls --deleted`";
            warnings.push(format!("older deleted volumes have this name, too; {advice}"));
        }

        let replacement = self.plan(newest, choice, target).await?;
        let replaced = replacement.destination == Destination::Existing;
        let restored = replacement.perform_and_wait(self.coordinator, report).await?;

        warnings.extend(restored.warning.get().cloned());
        let former_copy = restored.undo.first().map(|undo| undo.copy.clone());
        Ok(UndeletedVolume {
            volume: DeletedEntry {
                name: target.name(choice).to_owned(),
                node: restored.node,
                ..newest.describe()
            },
            replaced,
            former_copy: if replaced { former_copy.into() } else { Omittable::default() },
            undo: restored.undo,
            warning: joined(&warnings),
        })
    }

    /// What [`Self::undelete`] would do.
    ///
    /// # Errors
    /// When there is no such volume, or its name is taken.
    pub async fn preview_undelete(
        self,
        choice: &DeletedChoice,
        target: &UndeleteTarget,
    ) -> Result<Preview, RpcError> {
        let (all, warnings) = self.find_deleted(choice).await;
        let newest = choose(&all, choice)?.ok_or_else(|| choice.not_found(&warnings))?;
        let replacement = self.plan(newest, choice, target).await?;
        Box::pin(replacement.preview(self.coordinator, false)).await
    }

    async fn plan(
        self,
        deleted: &Found,
        choice: &DeletedChoice,
        target: &UndeleteTarget,
    ) -> Result<DataReplacement, RpcError> {
        let typed = choice.name_and_node().0.unwrap_or_default();
        let name = target.name(choice);
        let namespace = choice.namespace.clone().unwrap_or_default();
        let source = DataSource::Deleted {
            name: typed.to_owned(),
            id: deleted.id(),
            node: deleted.node.clone(),
            is_replicated: deleted.volume.kind.is_image(),
        };
        if let Some(claim) = self.namesake(deleted, &namespace, name).await? {
            return target.check_replaces(name).map(|()| DataReplacement::new(claim, source));
        }

        let is_renamed = matches!(target, UndeleteTarget::NewName(_));
        let destination = Destination::New { name: is_renamed.then(|| name.to_owned()) };
        let claim = ClaimName { namespace, name: typed.to_owned() };
        Ok(DataReplacement { destination, ..DataReplacement::new(claim, source) })
    }

    /// The claim of the volume that has this name now. If several nodes have such a volume of
    /// Docker, only that on the deleted volume's node counts.
    async fn namesake(
        self,
        Found { node, volume }: &Found,
        namespace: &str,
        name: &str,
    ) -> Result<Option<ClaimName>, RpcError> {
        let is_per_node = volume.kind == DeletedKind::Docker && {
            let records = records_named(&self.coordinator.view.read(), name);
            let mut times = records.iter().flat_map(|record| &record.metadata.creation_timestamp);
            // A volume that is older than the deletion has not taken the place of the deleted one.
            records.len() > 1 || times.any(|time| time.0.as_second() < volume.deleted.as_second())
        };

        let typed = if is_per_node { format!("{name}@{node}") } else { name.to_owned() };
        let claim = self.coordinator.resolve(namespace, &typed).await?;
        let exists = !claim.name.contains('@') && self.coordinator.has_volume(&claim).await?;
        Ok(exists.then_some(claim))
    }

    /// A deleted volume with its claim.
    pub(crate) async fn get(
        self,
        namespace: &str,
        name: &str,
        id: &str,
        node: String,
    ) -> Result<Found, RpcError> {
        let request = DeletedRequest::Get(id.to_owned());
        let volume: DeletedVolume = self.coordinator.call(&node, "deleted", &request).await?;
        // A node does not decide whose data is replaced.
        if volume.namespace != namespace || !volume.is_called(name) {
            return Err(exactly(namespace, name, id).not_found(&[]));
        }
        Ok(Found { node, volume })
    }

    /// Takes back the files that an interrupted attempt has renamed for this PersistentVolume.
    pub(crate) async fn put_back(self, found: &Found, volume: &str) -> Result<(), RpcError> {
        match found.volume.taken.as_ref().filter(|taken| taken.volume == volume) {
            Some(taken) => self.settle(found, taken).await,
            None => Ok(()),
        }
    }

    /// Keeps the node from erasing a deleted volume while it is copied.
    pub(crate) async fn while_open(
        self,
        found: &Found,
        copy: impl Future<Output = Result<(), RpcError>>,
    ) -> Result<(), RpcError> {
        self.ask::<()>(found, DeletedRequest::Open(found.id())).await?;
        copy.await?;
        // If a user has begun to erase the volume meanwhile, the copy lacks files.
        self.ask::<DeletedVolume>(found, DeletedRequest::Get(found.id())).await.map(drop)
    }

    /// Removes what is left of a deleted volume whose files the PersistentVolume `volume` has got.
    /// After a failure, it leaves the deleted volume as it was.
    pub(crate) async fn release(
        self,
        namespace: &str,
        name: &str,
        id: &str,
        volume: &str,
        has_succeeded: bool,
    ) -> Result<(), RpcError> {
        let mut result = Ok(());
        // A replicated volume has an image on two nodes.
        for found in self.find_deleted(&exactly(namespace, name, id)).await.0 {
            let released = match (found.volume.taken.is_some(), has_succeeded) {
                (true, _) => self.put_back(&found, volume).await,
                (false, true) => self.ask(&found, DeletedRequest::Erase(found.id())).await,
                (false, false) => self.ask(&found, DeletedRequest::Close(found.id())).await,
            };
            result = result.and(released);
        }
        result
    }
}

fn exactly(namespace: &str, name: &str, id: &str) -> DeletedChoice {
    let [namespace, name, id] = [namespace, name, id].map(|text| Some(text.to_owned()));
    DeletedChoice { namespace, name, id, since: None }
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

    use super::*;

    #[test]
    fn a_volume_of_a_former_namespace_is_not_chosen() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let volume = |second| DeletedVolume { deleted: at(second), ..DeletedVolume::default() };
        let choice = DeletedChoice { since: Some(at(10)), ..DeletedChoice::default() };

        assert!(choice.admits(&volume(10)));
        assert!(!choice.admits(&volume(9)));
        assert!(DeletedChoice::default().admits(&volume(9)));
    }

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
