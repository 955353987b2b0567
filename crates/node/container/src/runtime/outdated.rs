//! Finds the shims that are older than those of the previous release.
//!
//! Stopping their containers discards the files outside of volumes, so only the user may decide
//! that. Once they are stopped, [`super::SandboxRuntime::recover`] removes the shim, as a reboot
//! would.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::info::{ContainerInfo, ContainerPhase};
use crate::protocol::{OLDEST_REVISION, ShimRequest, ShimResponse};
use crate::sandbox::{Sandbox, ShimConnection};

/// How long a shim has to respond. [`Sandbox::create`] checks a slower one later.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The labels of the sandboxes in which an outdated shim has running containers. `run_dir` is
/// [`super::RuntimeConfig::run_dir`]. It changes nothing, so a daemon may be running.
pub async fn outdated_sandboxes(run_dir: &Path) -> Vec<BTreeMap<String, String>> {
    let mut requests = JoinSet::new();
    for entry in fs::read_dir(run_dir.join("sandboxes")).into_iter().flatten().flatten() {
        requests.spawn(labels_if_outdated(entry.path()));
    }
    requests.join_all().await.into_iter().flatten().collect()
}

async fn labels_if_outdated(dir: PathBuf) -> Option<BTreeMap<String, String>> {
    let id = dir.file_name()?.to_str()?;
    let mut shim = ShimConnection::open(id, &dir).await.ok()?;
    let requests = [ShimRequest::Info, ShimRequest::List];
    let responses = shim.request_all(&requests, TIMEOUT).await.ok()?;
    match <[_; 2]>::try_from(responses) {
        Ok([ShimResponse::Info(info), ShimResponse::Containers(containers)]) => {
            (info.revision < OLDEST_REVISION && any_runs(&containers)).then_some(info.labels)
        }
        _ => None,
    }
}

/// Whether the shim is outdated, and none of its containers is running.
pub(super) async fn is_replaceable(sandbox: &Sandbox) -> bool {
    sandbox.is_outdated() && sandbox.list().await.is_ok_and(|containers| !any_runs(&containers))
}

fn any_runs(containers: &[ContainerInfo]) -> bool {
    containers.iter().any(|container| container.state == ContainerPhase::Running)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixListener;

    use super::*;
    use crate::protocol::{SandboxInfo, encode};
    use crate::sandbox::SOCKET;

    /// Starts a mock shim with one container.
    fn start_shim(run_dir: &Path, name: &str, revision: u32, state: ContainerPhase) {
        let dir = run_dir.join("sandboxes").join(name);
        fs::create_dir_all(&dir).unwrap();
        let listener = UnixListener::bind(dir.join(SOCKET)).unwrap();
        let labels = BTreeMap::from([("name".to_owned(), name.to_owned())]);
        let container = ContainerInfo {
            id: "web.0".to_owned(),
            state,
            pid: None,
            uid: 0,
            exit: None,
            started_at: None,
            finished_at: None,
        };
        let responses = [
            ShimResponse::Info(SandboxInfo { pid: 1, labels, revision }),
            ShimResponse::Containers(vec![container]),
        ];
        let frames = responses.map(|response| encode(&response).unwrap()).concat();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&frames).await.unwrap();
            drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
        });
    }

    #[tokio::test]
    async fn only_old_shims_with_running_containers_are_found() {
        let dir = tempfile::tempdir().unwrap();
        start_shim(dir.path(), "old", OLDEST_REVISION - 1, ContainerPhase::Running);
        start_shim(dir.path(), "stopped", OLDEST_REVISION - 1, ContainerPhase::Stopped);
        start_shim(dir.path(), "supported", OLDEST_REVISION, ContainerPhase::Running);
        fs::create_dir(dir.path().join("sandboxes/dead")).unwrap();

        let found = outdated_sandboxes(dir.path()).await;
        assert_eq!(Vec::from_iter(found.iter().map(|labels| labels["name"].as_str())), ["old"]);
    }
}
