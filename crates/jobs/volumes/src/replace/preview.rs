//! Says what a [`DataReplacement`] would do, after those of its checks that change nothing.

use std::sync::Arc;

use pontoon_admin_types::data::volumes::Preview;
use pontoon_cluster::rpc::RpcError;
use pontoon_operations::OperationRun;

use super::fill::OpenedSource;
use super::{Attempt, DataReplacement, DataSource, Destination};
use crate::coordinator::{VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::locks::{LockOwner, VolumeLocks};
use crate::lost_nodes::LostNodes;
use crate::restore::choice::short_id;

impl DataReplacement {
    /// `node_is_off` is the user's promise that the volume's node is powered off.
    ///
    /// # Errors
    /// If the operation would be refused.
    pub async fn preview(
        &self,
        volumes: &VolumeCoordinator,
        node_is_off: bool,
    ) -> Result<Preview, RpcError> {
        let id = new_operation();
        let report = Arc::new(drop::<String>);
        let run = OperationRun { id, is_resumed: false, report };
        let owner = LockOwner::operation::<Self>(&run.id);
        let attempt = Attempt { request: self, volumes, owner, run: &run, report: &*run.report };

        let source = self.describe_source();
        let action = match &self.destination {
            Destination::Existing => Box::pin(attempt.preview_existing(node_is_off)).await?,
            Destination::New { name } => {
                let name = name.clone().unwrap_or_else(|| volumes.shown(&self.claim));
                // An undelete has checked its name already, and another node may get a Docker
                // volume under its own name.
                let is_renamed = name != volumes.shown(&self.claim);
                if is_renamed && matches!(self.source, DataSource::Backup { .. }) {
                    let taken = volumes.resolve(&self.claim.namespace, &name).await?;
                    if volumes.has_volume(&taken).await? {
                        let message = format!("a volume {name} exists; choose another name");
                        return Err(RpcError::conflict(message));
                    }
                }
                format!("creates the volume {name} from {source}")
            }
            Destination::Bind { path, overwrites } => {
                let place = Box::pin(attempt.preview_bind(path.as_deref(), *overwrites)).await?;
                format!("restores {place} from {source}, and moves any existing files aside")
            }
        };
        Ok(Preview { action, permanent: false, warning: self.warning.clone() })
    }

    fn describe_source(&self) -> String {
        let source = match &self.source {
            DataSource::Copy { name, .. } => format!("the snapshot {name}"),
            DataSource::Backup { id, .. } => format!("the backup {}", short_id(id)),
            DataSource::Archive { .. } => "the archive".to_owned(),
            DataSource::Recovery(_) => "its WAL archive".to_owned(),
            DataSource::Deleted { id, .. } => format!("the deleted volume {id}"),
            DataSource::Present { .. } | DataSource::Replication { .. } => "its data".to_owned(),
        };
        source + &self.taken.map(|time| format!(" of {time:.0}")).unwrap_or_default()
    }
}

impl Attempt<'_> {
    async fn preview_existing(&self, node_is_off: bool) -> Result<String, RpcError> {
        let source = OpenedSource::open(self.volumes, self.request).await?;
        let claims = self.claims_of(&source);
        for locked in self.volumes.lockable(&claims).await? {
            VolumeLocks::new(&self.volumes.objects).check_free(&locked).await?;
        }

        let volumes = self.find_set(&claims).await?;
        let node = &volumes[0].node;
        let mut declaration = String::new();
        if node_is_off {
            // The other checks depend on the node's taint.
            LostNodes::new(self.volumes).check_silent(node)?;
            declaration = format!("declares node {node} off, and ");
        } else {
            Cutover::new(self.volumes).check_application(&volumes[0]).await?;
            if !matches!(source, OpenedSource::Archive { .. }) {
                self.choose_node(&source, &volumes).await?;
            }
        }

        let names = Vec::from_iter(claims.iter().map(|claim| self.volumes.shown(claim)));
        Ok(format!(
            "{declaration}replaces the data of {} with {}. Your app stops briefly, and the old \
             data is kept for 7 days",
            names.join(", "),
            self.request.describe_source()
        ))
    }
}
