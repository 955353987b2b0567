//! Snapshots and verification of the store, on managers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::{HeaderValue, Response, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_admin_types::cluster::store::{
    ManagerReport, SNAPSHOT_CONFIRMED, SNAPSHOT_INFO, SnapshotInfo, StoreReport,
};
use pontoon_cluster::records::CLUSTER_KEY;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_http::Body;
use pontoon_store::{MemberFiles, MemberHash, Range, Read, Store};

use crate::daemon::Daemon;

/// Attempts to get comparable hashes. During a compaction, members may be compacted to different
/// revisions, and their hashes differ for that reason.
const HASH_ATTEMPTS: usize = 5;

/// How long to wait for a quorum before a snapshot is taken of this manager's local state. It is
/// longer than an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Streams a snapshot. `Content-Length` has its size, and the header [`SNAPSHOT_CONFIRMED`] says
/// whether it has all acknowledged writes. `verify` is for clients that can't read the format.
pub(crate) async fn snapshot(
    daemon: &Arc<dyn Daemon>,
    verify: bool,
) -> Result<Response<Body>, RpcError> {
    let store = store(daemon).await?;
    let is_confirmed = wait_until_current(&store).await;
    let stream = store.snapshot_stream().await;
    let stream = stream.map_err(|e| {
        RpcError::unavailable(format!(
            "could not take a snapshot of the cluster state: {}",
            error_chain(&e)
        ))
    })?;
    let info = if verify { Some(inspect(stream.path().to_owned()).await?) } else { None };
    let bytes = HeaderValue::from(stream.remaining());
    let frames = futures::stream::unfold(stream, |mut stream| async move {
        let chunk = stream.next().await?;
        Some((chunk.map(Frame::data), stream))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(frames.boxed())));
    let confirmed = HeaderValue::from_static(if is_confirmed { "true" } else { "false" });
    response.headers_mut().insert(header::CONTENT_LENGTH, bytes);
    response.headers_mut().insert(SNAPSHOT_CONFIRMED, confirmed);
    if let Some(info) = info {
        response.headers_mut().insert(SNAPSHOT_INFO, info);
    }
    Ok(response)
}

/// Verifies a snapshot's checksums, and describes it.
async fn inspect(path: PathBuf) -> Result<HeaderValue, RpcError> {
    let info = pontoon_blocking::spawn(move || pontoon_backup::inspect(&path)).await;
    let info = info.map_err(|e| RpcError::internal(&e))??;
    let info: SnapshotInfo = serde_json::from_value(info).map_err(|e| RpcError::internal(&e))?;
    HeaderValue::try_from(serde_json::json!(info).to_string()).map_err(|e| RpcError::internal(&e))
}

/// Waits until this manager has applied all acknowledged writes. Returns false without a quorum.
async fn wait_until_current(store: &Store) -> bool {
    // Any linearizable read does that, whatever the key.
    let key = Range { count_only: true, ..Range::key(CLUSTER_KEY) };
    let read = store.range(key, Read::Linearizable);
    matches!(tokio::time::timeout(QUORUM_TIMEOUT, read).await, Ok(Ok(_)))
}

/// Verifies the files of all managers and compares the hashes of their states.
pub(crate) async fn verify(daemon: &Arc<dyn Daemon>) -> Result<StoreReport, RpcError> {
    let store = store(daemon).await?;
    let files = store.verify_files().await;
    let mut hashes = Vec::new();
    for _ in 0..HASH_ATTEMPTS {
        let result = store.hashes().await;
        hashes = result.map_err(|e| {
            let advice =
                "to check only the files of this manager, stop its daemon and use --offline";
            RpcError::unavailable(format!(
                "compare the managers' copies: {}; {advice}",
                error_chain(&e)
            ))
        })?;
        if can_be_compared(&hashes) {
            break;
        }
    }
    Ok(report(&files, &hashes))
}

/// Whether all managers that answered have compacted their copies to the same revision.
fn can_be_compared(hashes: &[MemberHash]) -> bool {
    let mut compacted =
        hashes.iter().filter_map(|answer| Some(answer.hash.as_ref().ok()?.compact_revision));
    let first = compacted.next();
    compacted.all(|revision| Some(revision) == first)
}

/// The result of a verification: per manager, and whether all is well.
fn report(files: &[MemberFiles], hashes: &[MemberHash]) -> StoreReport {
    let successful_hashes: Vec<_> =
        hashes.iter().filter_map(|answer| answer.hash.as_ref().ok()).collect();
    let copies_agree = successful_hashes.windows(2).all(|pair| pair[0] == pair[1]);
    let mut managers: Vec<_> = hashes.iter().map(describe).collect();
    for (manager, answer) in managers.iter_mut().zip(hashes) {
        let files_of_manager = files.iter().find(|files| files.member.id == answer.member.id);
        add_files(manager, files_of_manager);
    }
    let is_intact = managers.iter().all(|manager| manager.problems.is_empty());
    StoreReport { good: is_intact && copies_agree, copies_agree, managers }
}

/// A manager with the hash of its state.
fn describe(answer: &MemberHash) -> ManagerReport {
    let mut description = ManagerReport {
        name: answer.member.name.clone(),
        address: answer.member.address.to_string(),
        ..ManagerReport::default()
    };
    match &answer.hash {
        Ok(hash) => {
            description.hash = Some(format!("{:08x}", hash.hash));
            description.revision = Some(hash.revision);
            description.compact_revision = Some(hash.compact_revision);
        }
        Err(problem) => description.problems.push(format!("no checksum: {problem}")),
    }
    description
}

/// Adds the result of a manager's file check; `None` if there is none.
fn add_files(description: &mut ManagerReport, checked: Option<&MemberFiles>) {
    let problems = &mut description.problems;
    match checked.map(|checked| &checked.files) {
        Some(Ok(files)) => {
            description.log_bytes = Some(files.log_bytes);
            description.snapshots = Some(files.snapshots);
            description.snapshot_bytes = Some(files.snapshot_bytes);
            problems.extend(files.problems.iter().cloned());
        }
        Some(Err(problem)) => {
            problems.push(format!("could not read this manager's files: {problem}"))
        }
        None => problems.push(
            "this node has just become a manager, so its files weren't checked; run the command \
             again"
                .to_owned(),
        ),
    }
}

async fn store(daemon: &Arc<dyn Daemon>) -> Result<Store, RpcError> {
    Ok(daemon.member().await?.manager?.store)
}

#[cfg(test)]
mod tests {
    use pontoon_store::{FileReport, StateHash, StoreMember};

    use super::*;

    fn member(id: u64) -> StoreMember {
        StoreMember { id, name: format!("m{id}"), address: ([127, 0, 0, 1], 2377).into() }
    }

    /// The hash of this member's state.
    fn hash(id: u64, hash: u32) -> MemberHash {
        let hash = Ok(StateHash { hash, revision: 9, compact_revision: 1 });
        MemberHash { member: member(id), hash }
    }

    /// The result of this member's file check.
    fn files(id: u64, problems: &[&str]) -> MemberFiles {
        let problems = problems.iter().map(|problem| (*problem).to_owned()).collect();
        let report =
            FileReport { log_files: 1, log_bytes: 5, snapshots: 1, snapshot_bytes: 7, problems };
        MemberFiles { member: member(id), files: Ok(report) }
    }

    #[test]
    fn the_store_is_good_only_if_all_managers_agree() {
        let intact = [files(1, &[]), files(2, &[])];
        let good = report(&intact, &[hash(1, 4), hash(2, 4)]);
        assert!(good.good && good.copies_agree, "{good:?}");
        let silent = MemberHash { member: member(2), hash: Err("it did not answer".to_owned()) };
        let unread = MemberFiles { member: member(2), files: Err("it did not answer".to_owned()) };
        for (what, bad) in [
            ("copies differ", report(&intact, &[hash(1, 4), hash(2, 5)])),
            ("one is silent", report(&intact, &[hash(1, 4), silent])),
            (
                "a file is damaged",
                report(&[files(1, &[]), files(2, &["bad"])], &[hash(1, 4), hash(2, 4)]),
            ),
            ("could not read", report(&[files(1, &[]), unread], &[hash(1, 4), hash(2, 4)])),
            ("one was not checked", report(&[files(1, &[])], &[hash(1, 4), hash(2, 4)])),
        ] {
            assert!(!bad.good, "{what}: {bad:?}");
        }
    }
}
