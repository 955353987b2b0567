//! Prepares a downloaded cluster state as a restore would, but only in memory.

use std::path::Path;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_distribution::records::images_in_state;
use pontoon_restic::Repository;
use pontoon_volumes::restore::choice::Moment;

use super::download::open_state;
use super::request::RestoreRequest;
use super::state::{Source, rewrite};
use crate::offsite::images::ImageList;

/// Returns the images that the state needs. Blocking.
pub(crate) fn prepare(
    directory: &Path,
    state: &TaggedSnapshot,
    repository: Repository,
) -> Result<ImageList, RpcError> {
    let request = RestoreRequest {
        repository,
        cluster: None,
        moment: Moment::Newest,
        advertise_addr: None,
        nodes: 1,
        allow_empty: false,
        all_local: false,
        rehearsal: false,
        allow: None,
        replace: false,
    };
    let (mut detached, keys) = open_state(directory, state)?;
    let source = Source { request: &request, state, companions: &[], archives: &[] };
    rewrite(&mut detached, &source, &keys, |_| Vec::new())?;
    images_in_state(&detached)
}
