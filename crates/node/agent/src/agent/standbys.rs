//! Runs the tasks of [`pontoon_standby`], and shows them the node's pods.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ContainerStatus;
use pontoon_agent_state::Assignments;
use pontoon_container::{ContainerError, ExecSession, ExecSpec};
use pontoon_standby::{CurrentPairs, PodLookup, Pods, Sandbox, SeatId, SeatPod, StandbyNode};
use tokio::sync::{oneshot, watch};

use super::Agent;
use crate::pod::worker::{PodEvent, PodHandle, PodSnapshot, REASON_AWAITS_COPY, server_container};
use crate::runtime::SandboxHandle;

impl Agent {
    /// Lets the node have seats of PostgresPairs. Call it before the agent runs.
    pub fn set_current_pairs(&self, pairs: Arc<dyn CurrentPairs>) {
        self.inner.current_pairs.get_or_init(|| pairs);
    }

    /// Runs until it is dropped.
    pub(super) async fn run_standbys(self, assignments: watch::Receiver<Arc<Assignments>>) {
        let Some(current_pairs) = self.inner.current_pairs.get().cloned() else {
            return std::future::pending().await;
        };
        let node = StandbyNode {
            name: self.inner.config.node_name.clone(),
            data_dir: self.inner.config.data_dir.clone(),
            members: self.inner.members.clone(),
            current_pairs,
            reports: self.inner.report_queue.clone(),
            pods: Box::new(AgentPods(self)),
        };
        node.run(assignments).await;
    }
}

struct AgentPods(Agent);

impl Pods for AgentPods {
    fn find(&self, seat: &SeatId, volume: &str) -> PodLookup {
        let is_in_seat = |handle: &&PodHandle| {
            handle.id.namespace == seat.namespace
                && !handle.is_finished()
                && SeatId::of_pod(&handle.updates.borrow().pod).as_ref() == Some(seat)
        };
        let mut found = Vec::new();
        for handle in self.0.lock().values().filter(is_in_seat) {
            let Some(snapshot) = handle.snapshot() else { return PodLookup::Unknown };
            let is_terminating = handle.updates.borrow().stop.is_some();
            found.extend(seat_pod(&handle.id.uid, snapshot, volume, is_terminating));
        }

        // During an update, the old pod has the server until that has stopped.
        let rank = |pod: &SeatPod| {
            (pod.running_id.is_some(), !pod.is_terminating, pod.sandbox.is_some(), pod.uid.clone())
        };
        found.into_iter().max_by_key(rank).map_or(PodLookup::Absent, PodLookup::Found)
    }

    fn skip_restart_delay(&self, pod: &SeatPod) {
        let container = pod.container.clone();
        self.0.send_pod_event(&pod.uid, PodEvent::SkipRestartDelay { container });
    }

    fn start_helper(
        &self,
        pod: &SeatPod,
        directory: PathBuf,
    ) -> BoxFuture<'static, io::Result<()>> {
        let (reply, started) = oneshot::channel();
        let container = pod.container.clone();
        self.0.send_pod_event(&pod.uid, PodEvent::StartHelper { container, directory, reply });
        Box::pin(async {
            started.await.map_err(|_| io::Error::other("the standby's pod is gone"))?
        })
    }
}

fn seat_pod(
    uid: &str,
    snapshot: PodSnapshot,
    volume: &str,
    is_terminating: bool,
) -> Option<SeatPod> {
    let container = server_container(&snapshot.pod, volume)?.name.clone();
    let state = snapshot.containers.get(&container).cloned().unwrap_or_default();
    let awaits_copy = |status: &ContainerStatus| {
        let waiting = status.state.as_ref().and_then(|state| state.waiting.as_ref());
        waiting.and_then(|waiting| waiting.reason.as_deref()) == Some(REASON_AWAITS_COPY)
    };
    Some(SeatPod {
        uid: uid.to_owned(),
        address: snapshot.status.pod_ip.as_ref().and_then(|address| address.parse().ok()),
        sandbox: snapshot.sandbox.map(|sandbox| Arc::new(PodSandbox(sandbox)) as Arc<dyn Sandbox>),
        container,
        running_id: state.running_id,
        restarts: state.restarts,
        lacks_data: snapshot.status.container_statuses.iter().flatten().any(awaits_copy),
        is_terminating,
    })
}

struct PodSandbox(Arc<dyn SandboxHandle>);

impl Sandbox for PodSandbox {
    fn pid(&self) -> u32 {
        self.0.pid()
    }

    fn netns(&self) -> PathBuf {
        self.0.netns()
    }

    fn exec<'a>(
        &'a self,
        container: &'a str,
        spec: ExecSpec,
    ) -> BoxFuture<'a, Result<ExecSession, ContainerError>> {
        self.0.exec(container, spec)
    }

    fn signal<'a>(
        &'a self,
        container: &'a str,
        signal: i32,
    ) -> BoxFuture<'a, Result<(), ContainerError>> {
        self.0.kill(container, signal)
    }

    fn delete<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<(), ContainerError>> {
        self.0.delete(container)
    }
}
