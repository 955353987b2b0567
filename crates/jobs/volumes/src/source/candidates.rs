//! Asks the nodes and the backup target for the sources that a choice needs.

use std::collections::BTreeMap;

use http::StatusCode;
use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_restic::split_snapshot_id;

use super::{Source, Sources};
use crate::backup_reader::BackupReader;
use crate::backup_reader::listing::Listing;
use crate::coordinator::VolumeCoordinator;
use crate::replace::{DataReplacement, DataSource};
use crate::restore::choice::Moment;
use crate::snapshots::Snapshots;

/// Owns what [`Sources`] borrows.
#[derive(Default)]
pub(crate) struct Candidates {
    pub nodes: Option<BTreeMap<String, StoredVolumes>>,
    pub listing: Option<Listing>,
}

impl Candidates {
    /// All of them. Fails if one place can't be asked, because that may have the newest data.
    pub(crate) async fn all(volumes: &VolumeCoordinator) -> Result<Self, RpcError> {
        let nodes = Some(Snapshots::new(volumes).stored_for_choice(None).await?);
        match BackupReader::new(volumes).list().await {
            Ok(listing) => Ok(Self { nodes, listing: Some(listing) }),
            Err(error) if error.status == StatusCode::NOT_FOUND => {
                Ok(Self { nodes, listing: None })
            }
            Err(error) => Err(RpcError::unavailable(format!(
                "can't read the backups, which may have the newest data: {}; try again, or choose \
                 a snapshot with `pontoon volume restore --snapshot`",
                error.message
            ))),
        }
    }

    pub(crate) fn backups(&self, moment: &Moment) -> Vec<&TaggedSnapshot> {
        self.listing.as_ref().map(|listing| listing.backups(moment)).unwrap_or_default()
    }

    pub(crate) fn sources<'s>(&'s self, backups: &'s [&'s TaggedSnapshot]) -> Sources<'s> {
        let listed = self.listing.as_ref().map(|listing| listing.sources(backups));
        Sources { nodes: self.nodes.as_ref(), now: Timestamp::now(), ..listed.unwrap_or_default() }
    }
}

impl Source<'_> {
    /// The operation that restores a claim from here. With `only`, the rest of its set stays.
    pub(crate) fn replacement(&self, claim: ClaimName, only: bool) -> DataReplacement {
        let (source, taken) = match self {
            Self::Snapshot { copy, .. } => {
                (DataSource::Copy { name: copy.name.clone(), only }, copy.created)
            }
            Self::Backup { backup: TaggedSnapshot { snapshot, .. }, .. } => {
                let id = split_snapshot_id(&snapshot.id).0.to_owned();
                (DataSource::Backup { id, only, skips_damaged: false }, snapshot.time)
            }
            Self::Archive(point) => (DataSource::Recovery(point.clone()), point.time),
        };
        DataReplacement { taken: Some(taken), ..DataReplacement::new(claim, source) }
    }
}
