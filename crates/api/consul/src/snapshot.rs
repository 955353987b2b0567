//! `/v1/snapshot`: saves and restores the data of Consul's API.
//!
//! The archive has Consul's format, so that `consul snapshot` can save, inspect and restore it. The
//! state in it has a format of our own. From archives of HashiCorp's Consul, the KV store is
//! restored. A restore replaces `/consul/` atomically at one revision, except for what agents have
//! registered since. A state that could not be restored is not saved either.

mod archive;
mod hashicorp;
mod state;

use std::collections::BTreeSet;

use bytes::Bytes;
use http::{Method, StatusCode};
use pontoon_store::{Range, Read, ReadError, Store};

use crate::call::ConsulCall;
use crate::cas_retry::CasRetry;
use crate::cluster::{ConsulMember, MemberState};
use crate::error::ApiError;
use crate::keyspace;
use crate::permission::Permission;
use crate::response::ApiResponse;
use archive::STATE_MAX;
use state::SnapshotState;

pub(crate) async fn handle(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    // A snapshot needs the highest permission, as in Consul.
    call.require(Permission::AclWrite)?;
    if call.method == Method::GET {
        return save(&call).await;
    }
    let store = call.store().clone();
    let kept_prefixes = current_registrations(&call).await?;
    restore(&store, call.body, kept_prefixes).await
}

/// The key prefixes of what is registered on the cluster's nodes, which a restore keeps. Nodes
/// without registrations may be new, and get those of the snapshot.
async fn current_registrations(call: &ConsulCall) -> Result<BTreeSet<Bytes>, ApiError> {
    let (catalog, _) = call.server.catalog(Read::Linearizable).await?;
    let members = call.server.inner.cluster.members();
    let has_registrations = |node: &&ConsulMember| {
        node.state != MemberState::Left && catalog.has_registrations(&node.name)
    };
    Ok(members
        .iter()
        .filter(has_registrations)
        .flat_map(|node| keyspace::registration_prefixes(&node.name))
        .collect())
}

/// Responds with an archive of all data.
async fn save(call: &ConsulCall) -> Result<ApiResponse, ApiError> {
    let options = call.options()?;
    let store = call.store();
    let mut retry = CasRetry::new();
    let (state, revision) = loop {
        let all = Range::prefix(keyspace::ALL);
        let response = store.range_within(all, options.consistency.read(), STATE_MAX).await;
        let response = response.map_err(|error| match error {
            ReadError::TooLarge { bytes, .. } => too_large(bytes, SAVE_ADVICE),
            error => error.into(),
        })?;
        // None if a lease has expired since the read.
        if let Some(state) = SnapshotState::of(&response.kvs, &store.leases()) {
            break (state, response.revision);
        }
        retry.back_off("keys with leases").await?;
    };
    let term = store.status().leadership.term;
    let archive = run_blocking(move || {
        let encoded = state.encode()?;
        // The limit is on the size of the write that would restore it.
        let no_kept_prefixes = BTreeSet::new();
        let bytes = state.into_replacement(no_kept_prefixes).weight();
        if bytes > STATE_MAX {
            return Err(too_large(bytes, SAVE_ADVICE));
        }
        Ok(archive::write(term, revision, &encoded)?)
    });
    let archive = archive.await?;
    let meta = call.meta(&options, Some(revision));
    Ok(ApiResponse::archive(archive).with_meta(meta))
}

/// The advice if the state is too large to be saved.
const SAVE_ADVICE: &str = "save the whole store with `pontoon store snapshot save`";

fn too_large(bytes: usize, advice: &str) -> ApiError {
    ApiError::TooLarge(format!(
        "the data of Consul's API has {bytes} bytes, and a snapshot at most {STATE_MAX}; {advice}"
    ))
}

/// Restores everything except the keys with `kept_prefixes`: current registrations, which Consul's
/// agents would sync after the restore.
pub(crate) async fn restore(
    store: &Store,
    archive: Bytes,
    kept_prefixes: BTreeSet<Bytes>,
) -> Result<ApiResponse, ApiError> {
    let replacement = run_blocking(move || {
        let state = archive::read(&archive).map_err(|error| ApiError::Failed(error.to_string()))?;
        if state.starts_with(hashicorp::MAGIC) {
            return hashicorp::replacement(&state);
        }
        let mut state = SnapshotState::decode(&state)?;
        state.drop_prefixes(&kept_prefixes);
        state.replace_lease_ids()?;
        Ok(state.into_replacement(kept_prefixes))
    });
    let replacement = replacement.await?;
    // Checked first, because the store writes the parts of a replacement before it applies them.
    let bytes = replacement.weight();
    if bytes > STATE_MAX {
        return Err(too_large(bytes, "nothing was changed"));
    }
    store.replace(replacement).await?;
    tracing::warn!("the data of Consul's API was replaced by a snapshot");
    Ok(ApiResponse::text(StatusCode::OK, String::new()))
}

/// Runs CPU-bound work on another thread, since a large snapshot takes seconds.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let result = pontoon_blocking::spawn(work).await;
    result.unwrap_or_else(|error| Err(ApiError::Failed(format!("the snapshot: {error}"))))
}
