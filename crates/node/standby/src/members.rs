//! What a pod's worker has to know before it starts a server: whether that is a member of a pair,
//! and whether it has new data.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::one_off::is_one_off;
use pontoon_mounts::Replacement;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::blocking;
use crate::files::Membership;

/// A seat on this node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SeatId {
    pub namespace: String,
    pub service: String,
}

impl SeatId {
    /// The seat that the pod would be in, if its service had one.
    #[must_use]
    pub fn of_pod(pod: &Pod) -> Option<Self> {
        let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?.clone();
        let namespace = pod.metadata.namespace.clone()?;
        (!is_one_off(pod)).then_some(Self { namespace, service })
    }
}

/// The node's servers that are members of a pair.
#[derive(Default)]
pub struct Members {
    /// The volumes of the seats that have a [`Membership`].
    volumes: Mutex<BTreeMap<SeatId, String>>,
    swaps: Mutex<BTreeMap<SeatId, Swap>>,
}

/// New data that waits for the server's next start.
struct Swap {
    replacement: Replacement,
    done: oneshot::Sender<io::Result<()>>,
}

impl Members {
    /// Those that an earlier daemon had. Blocking.
    #[must_use]
    pub fn load(data_dir: &Path) -> Self {
        let all = Membership::load_all(data_dir).into_iter();
        let volumes = Mutex::new(all.map(|it| (it.seat, it.volume)).collect());
        Self { volumes, swaps: Mutex::default() }
    }

    /// Docker's name for the volume of the pod's server, if that must start as a member. The disk says
    /// so without a manager, and the assignments before the seat's task has run.
    pub fn volume_of(&self, pod: &Pod, node: &str, assignments: &Assignments) -> Option<String> {
        let id = SeatId::of_pod(pod)?;
        let mut pairs = assignments.pairs.values().filter(|pair| pair.is_member(node));
        let assigned = pairs.find_map(|pair| pair.seat_of_pod(pod));
        assigned.map(|seat| seat.volume.clone()).or_else(|| self.volumes.lock().get(&id).cloned())
    }

    /// Puts a finished copy in place, if there is one. The pod's worker calls this just before it
    /// starts the server, so no server can be using the old data.
    pub async fn swap_data(&self, pod: &Pod) {
        let swap = SeatId::of_pod(pod).and_then(|id| self.swaps.lock().remove(&id));
        if let Some(Swap { replacement, done }) = swap {
            // The task may have given up.
            drop(done.send(blocking(move || replacement.swap()).await));
        }
    }

    pub(crate) fn add(&self, membership: &Membership) {
        self.volumes.lock().insert(membership.seat.clone(), membership.volume.clone());
    }

    pub(crate) fn remove(&self, seat: &SeatId) {
        self.volumes.lock().remove(seat);
    }

    /// The receiver gets the result before the server starts.
    pub(crate) fn request_swap(
        &self,
        seat: &SeatId,
        replacement: Replacement,
    ) -> oneshot::Receiver<io::Result<()>> {
        let (done, result) = oneshot::channel();
        self.swaps.lock().insert(seat.clone(), Swap { replacement, done });
        result
    }

    /// Does nothing to a swap that has begun.
    pub(crate) fn withdraw_swap(&self, seat: &SeatId) {
        self.swaps.lock().remove(seat);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::files::tests::membership;

    fn pod(namespace: &str) -> Pod {
        let metadata = json!({"namespace": namespace, "labels": {LABEL_DOCKER_SERVICE: "db"}});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn a_new_daemon_knows_its_members_without_a_manager() {
        let directory = tempfile::tempdir().unwrap();
        membership().save(directory.path()).unwrap();
        let members = Members::load(directory.path());
        let volume_in =
            |namespace| members.volume_of(&pod(namespace), "a", &Assignments::default());

        assert_eq!(volume_in("shop").as_deref(), Some("data"));
        assert_eq!(volume_in("other"), None);
        members.remove(&membership().seat);
        assert_eq!(volume_in("shop"), None);
    }
}
