//! The stored operation that gives a volume other data, or another place for its data.
//!
//! Whatever the source, it locks the volumes, fills a new directory, stops the pods, switches, and
//! keeps the old directory as a snapshot. The write that switches also records the operation, so a
//! new leader either starts over or only finishes up.

pub(crate) mod bind;
mod existing;
pub(crate) mod fill;
pub(crate) mod new_volume;
mod preview;
mod restart;

use std::sync::Arc;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::wal_archive::RecoveryPoint;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform};
use serde::{Deserialize, Serialize};

use crate::coordinator::{ClaimedVolume, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::hold::operations::recover;
use crate::locks::{LockOwner, LockedVolume, VolumeLocks};
use crate::lost_nodes::LostNodes;
use crate::moves::Move;
use crate::placement::Placement;
use crate::replication::ReplicatedVolumes;
use crate::restore::choice::short_id;

/// The first protocol in which every leader knows all sources and destinations.
pub(crate) const ALL_SOURCES_PROTOCOL: u32 = 11;

/// Replaces the data of a volume and of the others in its set, or creates a volume with data.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataReplacement {
    pub claim: ClaimName,
    pub source: DataSource,
    /// The node that is to have the data. Without it, the operation chooses.
    pub node: Option<String>,
    /// The time of the source's data, if that is known.
    pub taken: Option<Timestamp>,
    #[serde(default)]
    pub destination: Destination,
    /// Fails unless the volume is still on this node, so that it is only recovered once, and unless
    /// the node stays lost.
    #[serde(default)]
    pub lost_node: Option<String>,
    /// A remark on the choice of the source, which [`Self::perform`] adds to the result.
    #[serde(skip)]
    pub warning: Option<String>,
}

/// A source that is the same in every attempt. "The newest" could by then be a snapshot of the very
/// data that the user wants to replace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum DataSource {
    /// A snapshot. With `only`, the other claims of its set stay as they are.
    Copy { name: String, only: bool },
    /// A backup of files, or a dump.
    Backup { id: String, only: bool, skips_damaged: bool },
    /// An archive that [`crate::Archives::upload`] has unpacked.
    Archive { node: String, operation: String },
    /// A base backup of PostgreSQL, and the WAL to replay on it.
    Recovery(Box<RecoveryPoint>),
    /// A deleted volume on this node.
    Deleted { name: String, id: String, node: String, is_replicated: bool },
    /// The volume's own data, which moves to another node. `rate` is in bytes per second.
    Present { rate: Option<u64> },
    /// The volume's own data, which moves into replicated storage or out of it.
    Replication { is_on: bool },
}

/// What gets the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Destination {
    /// The claim's volume.
    #[default]
    Existing,
    /// A new volume. Without a name, it is called what the source's volume was called.
    New { name: Option<String> },
    /// A directory of a host, by default the one that was backed up. It may only have files if
    /// `overwrites`.
    Bind { path: Option<String>, overwrites: bool },
}

impl DataReplacement {
    #[must_use]
    pub fn new(claim: ClaimName, source: DataSource) -> Self {
        Self {
            claim,
            source,
            node: None,
            taken: None,
            destination: Destination::Existing,
            lost_node: None,
            warning: None,
        }
    }

    /// Submits the operation and waits for it.
    ///
    /// # Errors
    /// If the volumes keep their data, or the result is unknown.
    pub async fn perform(
        mut self,
        volumes: &VolumeCoordinator,
        report: Arc<ReportStep>,
    ) -> Result<RestoredVolume, RpcError> {
        let store = volumes.objects.store();
        let warning = self.warning.take();
        let mut result = if store.protocol() >= ALL_SOURCES_PROTOCOL || self.suits_any_leader() {
            perform(store, volumes, self, report).await?
        } else {
            let run = OperationRun { id: new_operation(), is_resumed: false, report };
            self.run(volumes, &run).await?
        };
        add_warnings(&mut result, [warning]);
        Ok(result)
    }

    /// Whether a leader of the previous release would do the same. It ignores unknown fields.
    fn suits_any_leader(&self) -> bool {
        let is_known = matches!(
            self.source,
            DataSource::Copy { .. } | DataSource::Backup { .. } | DataSource::Archive { .. }
        );
        is_known && self.destination == Destination::Existing && self.lost_node.is_none()
    }

    /// Runs it as a step of another operation or of a deployment, which then has the locks. The ID
    /// of the run must be the same in each attempt, and different for each step.
    pub fn run_for<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        owner: LockOwner,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<RestoredVolume, RpcError>> {
        Box::pin(async move {
            let volumes = VolumeCoordinator { operation: Some(run.id.clone()), ..volumes.clone() };
            let switched = match run.is_resumed {
                true => recover(&volumes.objects, &run.id).await?,
                false => Vec::new(),
            };
            let report = &*run.report;
            let attempt = Attempt { request: self, volumes: &volumes, owner, run, report };

            match (&self.destination, &self.source) {
                (Destination::New { name }, _) => Box::pin(attempt.create(name.as_deref())).await,
                (Destination::Bind { path, overwrites }, _) => {
                    let is_done = !switched.is_empty();
                    Box::pin(attempt.replace_bind(path.as_deref(), *overwrites, is_done)).await
                }
                (_, DataSource::Present { .. } | DataSource::Replication { .. }) => {
                    Box::pin(attempt.relocate(!switched.is_empty())).await
                }
                _ if switched.is_empty() => Box::pin(attempt.replace_existing()).await,
                _ => Box::pin(attempt.finish_interrupted(switched)).await,
            }
        })
    }

    /// The part of the result that is known beforehand.
    fn result_on(&self, node: &str) -> RestoredVolume {
        let mut result = RestoredVolume {
            node: node.to_owned(),
            copied: self.taken.into(),
            ..RestoredVolume::default()
        };
        match &self.source {
            DataSource::Copy { name, .. } => result.copy = Some(name.clone()).into(),
            DataSource::Backup { id, .. } => result.backup = Some(short_id(id).to_owned()),
            _ => {}
        }
        result
    }

    /// Says what the result of an interrupted restore lacks.
    fn note_on_lost_list(&self) -> Option<String> {
        let unknown = "damaged files may have been skipped; the list of those files was lost when \
                       the restore was interrupted";
        matches!(self.source, DataSource::Backup { skips_damaged: true, .. })
            .then(|| unknown.to_owned())
    }

    fn check_unrecovered(&self, present_node: &str) -> Result<(), RpcError> {
        match self.lost_node.as_deref().filter(|lost| *lost != present_node) {
            Some(lost) => Err(RpcError::conflict(format!(
                "{} was already recovered from node {lost}, and is on node {present_node} now",
                self.claim
            ))),
            None => Ok(()),
        }
    }
}

impl StoredOperation for DataReplacement {
    const KIND: &'static str = "volume-restore";
    type Host = VolumeCoordinator;
    type Output = RestoredVolume;

    fn title(&self, volumes: &VolumeCoordinator) -> String {
        let volume = format!("{}/{}", self.claim.namespace, volumes.shown(&self.claim));
        let restore = |source: &str| format!("restore {volume} from {source}");
        let action = match &self.source {
            DataSource::Copy { name, .. } => restore(&format!("snapshot {name}")),
            DataSource::Backup { id, .. } => restore(&format!("backup {}", short_id(id))),
            DataSource::Archive { .. } => restore("an archive"),
            DataSource::Recovery(_) => restore("its WAL archive"),
            DataSource::Deleted { .. } => format!("undelete {volume}"),
            DataSource::Present { .. } => {
                format!("move {volume} to node {}", self.node.as_deref().unwrap_or_default())
            }
            DataSource::Replication { is_on: true } => format!("replicate {volume}"),
            DataSource::Replication { is_on: false } => format!("stop replicating {volume}"),
        };
        match &self.destination {
            Destination::New { name: Some(name) } => format!("{action} as {name}"),
            _ => action,
        }
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<RestoredVolume, RpcError>> {
        self.run_for(volumes, LockOwner::operation::<Self>(&run.id), run)
    }
}

/// One leader's work on a replacement.
struct Attempt<'a> {
    request: &'a DataReplacement,
    /// Holds volumes in the name of this operation.
    volumes: &'a VolumeCoordinator,
    owner: LockOwner,
    run: &'a OperationRun,
    report: &'a ReportStep,
}

impl Attempt<'_> {
    /// A node that has returned has newer data than any source.
    fn check_still_lost(&self) -> Result<(), RpcError> {
        let lost = LostNodes::new(self.volumes);
        self.request.lost_node.as_deref().map_or(Ok(()), |node| lost.check_still_off(node))
    }

    async fn lock(&self, locked: &[LockedVolume]) -> Result<(), RpcError> {
        let title = self.request.title(self.volumes);
        VolumeLocks::new(&self.volumes.objects).acquire(&self.owner, &title, locked).await
    }

    async fn lock_claims(&self, claims: &[ClaimName]) -> Result<(), RpcError> {
        self.lock(&self.volumes.lockable(claims).await?).await
    }

    /// Gives the volume another place with the same data.
    async fn relocate(&self, is_done: bool) -> Result<RestoredVolume, RpcError> {
        let DataReplacement { claim, source, node, .. } = self.request;
        self.lock_claims(std::slice::from_ref(claim)).await?;
        let volume = self.volumes.find(claim).await?;
        let target = node.as_deref().unwrap_or(&volume.node);
        let replicated = ReplicatedVolumes::new(self.volumes);
        let report = self.report;

        let mut result = RestoredVolume { node: target.to_owned(), ..RestoredVolume::default() };
        result.stopped_seconds = match source {
            DataSource::Replication { is_on: false } => {
                replicated.unreplicate(&volume, is_done, report).await?
            }
            _ if is_done => None,
            DataSource::Present { .. } if volume.node == target => None,
            DataSource::Present { rate } => Some(self.move_to(&volume, target, *rate).await?),
            _ => Some(replicated.replicate(&volume, report).await?),
        };
        if let DataSource::Replication { is_on: true } = source {
            result.mirror = self.volumes.replication_of(&volume).and_then(|it| it.record.mirror);
        }
        Ok(result)
    }

    /// Returns for how many seconds the application was stopped.
    async fn move_to(
        &self,
        volume: &ClaimedVolume,
        target: &str,
        rate: Option<u64>,
    ) -> Result<u64, RpcError> {
        LostNodes::new(self.volumes).check_alive(&volume.node, &volume.claim.to_string())?;
        Placement::new(self.volumes).check_target(volume, target)?;
        Cutover::new(self.volumes).check_application(volume).await?;
        if volume.data.is_replicated() {
            return ReplicatedVolumes::new(self.volumes)
                .hand_over(volume, target, self.report)
                .await;
        }
        Move { rate, ..Move::new(self.volumes, volume, target) }.run(self.report).await
    }
}

pub(crate) fn joined(warnings: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    warnings.into_iter().flatten().reduce(|all, warning| format!("{all}; {warning}"))
}

/// Puts warnings before those that a result has.
fn add_warnings(result: &mut RestoredVolume, warnings: impl IntoIterator<Item = Option<String>>) {
    let present = result.warning.get().cloned();
    result.warning = joined(warnings.into_iter().chain([present])).into();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stored_by_0_6_0() -> DataReplacement {
        let source = json!({"backup": {"id": "1f", "only": false, "skipsDamaged": true}});
        let claim = json!({"namespace": "shop", "name": "db"});
        let request = json!({"claim": claim, "source": source, "node": "b", "taken": null});
        serde_json::from_value(request).unwrap()
    }

    #[test]
    fn only_what_the_previous_release_stores_is_left_to_its_leader() {
        let old = stored_by_0_6_0();
        assert!(old.suits_any_leader());

        for new in [
            DataReplacement { destination: Destination::New { name: None }, ..old.clone() },
            DataReplacement { source: DataSource::Replication { is_on: true }, ..old.clone() },
            DataReplacement { lost_node: Some("a".to_owned()), ..old },
        ] {
            assert!(!new.suits_any_leader(), "{new:?}");
        }
    }
}
