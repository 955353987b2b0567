//! Clients that attach to a container of `docker run` or to a one-off task before it starts, so
//! that they get all of its output.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::Pod;
use pontoon_container::{AttachStdin, AttachedStreams, ContainerInfo, Result};
use pontoon_metrics::maps::Counted;
use pontoon_model::one_off::is_one_off;
use tokio::sync::oneshot;
use tracing::debug;

use crate::kept::ContainerDirectory;
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;

/// The most clients that wait for one container.
const CLIENTS_MAX: usize = 8;

/// The clients that wait for the start of a container, by its id or the uid of a one-off task.
#[derive(Default)]
pub(crate) struct WaitingClients(Counted<HashMap<String, Vec<WaitingClient>>>);

struct WaitingClient {
    stdin: AttachStdin,
    streams: oneshot::Sender<AttachedStreams>,
}

impl WaitingClients {
    /// Adds a client, which gets its streams when the container starts. Dropping the receiver
    /// removes it. `None` if too many wait already.
    pub(crate) fn add(
        &self,
        id: &str,
        stdin: AttachStdin,
    ) -> Option<oneshot::Receiver<AttachedStreams>> {
        let mut all = self.0.lock();
        all.retain(|_, clients| {
            clients.retain(|client| !client.streams.is_closed());
            !clients.is_empty()
        });
        let clients = all.entry(id.to_owned()).or_default();
        let (streams, receiver) = oneshot::channel();
        (clients.len() < CLIENTS_MAX).then(|| {
            clients.push(WaitingClient { stdin, streams });
            receiver
        })
    }

    /// Whether a pod must not start yet, because it is a one-off task without a client.
    pub(super) fn is_awaited_by(&self, pod: &Pod) -> bool {
        let Some(uid) = uid_of_one_off(pod) else { return false };
        let all = self.0.lock();
        all.get(uid).into_iter().flatten().all(|client| client.streams.is_closed())
    }

    fn take(&self, id: &str) -> Vec<WaitingClient> {
        let mut all = self.0.lock();
        let mut clients = all.remove(id).unwrap_or_default();
        clients.retain(|client| !client.streams.is_closed());
        clients
    }
}

fn uid_of_one_off(pod: &Pod) -> Option<&str> {
    pod.metadata.uid.as_deref().filter(|_| is_one_off(pod))
}

/// Starts the program of a created container, with the clients that wait for it.
pub(super) async fn start_program(
    shared: &WorkerContext,
    pod: &Pod,
    sandbox: &dyn SandboxHandle,
    container: &str,
) -> Result<ContainerInfo> {
    let directory = ContainerDirectory::of_pod(&shared.config.data_dir, pod);
    let id = directory.as_ref().and_then(ContainerDirectory::id).or_else(|| uid_of_one_off(pod));
    let clients = id.map(|id| shared.waiting_clients.take(id)).unwrap_or_default();
    if clients.is_empty() {
        return sandbox.start(container).await;
    }
    let stdins: Vec<AttachStdin> = clients.iter().map(|client| client.stdin).collect();
    let (info, streams) = sandbox.start_attached(container, &stdins).await?;
    for (client, streams) in clients.into_iter().zip(streams) {
        match streams {
            // It may have disconnected meanwhile.
            Ok(streams) => drop(client.streams.send(streams)),
            Err(error) => debug!(container, %error, "cannot attach a client at the start"),
        }
    }
    Ok(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_have_left_make_room() {
        let waiting = WaitingClients::default();
        let mut clients: Vec<_> =
            (0..CLIENTS_MAX).map(|_| waiting.add("a", AttachStdin::No).unwrap()).collect();
        assert!(waiting.add("a", AttachStdin::No).is_none());
        assert!(waiting.add("b", AttachStdin::No).is_some());
        clients.pop();
        clients.push(waiting.add("a", AttachStdin::Once).unwrap());
        clients.remove(0);
        let taken = waiting.take("a");
        assert_eq!(taken.len(), CLIENTS_MAX - 1);
        assert_eq!(taken.last().unwrap().stdin, AttachStdin::Once);
        assert!(waiting.take("a").is_empty() && waiting.take("b").is_empty());
    }
}
