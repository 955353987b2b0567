//! Recovers a pod after a restart of the daemon: running containers keep running, exits are
//! recorded.

use jiff::Timestamp;
use pontoon_agent_state::pod_spec::find_container;
use pontoon_container::{ContainerInfo, ContainerPhase};
use tracing::{info, warn};

use super::PodWorker;
use super::hostname::filled_in;
use crate::pod::record::parse_container_id;
use crate::pod::restart::{RestartPolicy, restart_policy};
use crate::pod::state::{ContainerRun, SandboxState};

impl PodWorker {
    /// Corrects the state, which is from the pod record, by the sandbox. Without a sandbox, all
    /// containers are lost.
    pub(super) async fn adopt(&mut self) {
        if self.sandbox.is_none() {
            self.sandbox = self.shared.runtime.wait_for_silent(&self.id.uid).await;
        }
        let Some(sandbox) = self.sandbox.clone() else {
            return self.mark_sandbox_lost();
        };
        let list = sandbox.list().await;
        let list = list
            .inspect_err(|error| warn!(%error, "a recovered sandbox does not respond"))
            .unwrap_or_default();
        // Until the first program starts, the sandbox may not be connected to the pod network, or
        // have all of its mounts. Create it again.
        if list.iter().all(|info| info.state == ContainerPhase::Created) {
            self.drop_sandbox().await;
            return self.mark_sandbox_lost();
        }
        self.state.sandbox = SandboxState::Ready;
        if let Some(ip) = self.state.ip {
            self.shared.pod_network.recover(sandbox.netns(), &self.id.uid, ip, self.state.ipv6.pod);
        }
        self.networks.adopt(&self.pod, &mut self.state);
        match filled_in(&self.shared, &self.pod, &self.state, 0) {
            Ok(_) if self.knows_used_objects() => self.refresh_volumes().await,
            // Without a manager, the values of some placeholders are not known either.
            filled => {
                let pod = filled.unwrap_or_else(|_| self.pod.clone());
                let spec = self.resolve_volumes(&pod);
                self.volumes.recover(&spec).await;
            }
        }
        for info in &list {
            self.adopt_container(info);
            self.adopt_files(&info.id).await;
        }
        self.record_lost_containers(&list);
        // The last daemon ended before it started them. The next start creates them again.
        for info in list.iter().filter(|info| info.state == ContainerPhase::Created) {
            if let Err(error) = sandbox.delete(&info.id).await {
                warn!(container = info.id, %error, "cannot delete a container that never ran");
            }
        }
        self.publish_ports();
        info!(containers = list.len(), "pod recovered");
    }

    /// Records that all containers were lost, as after a power failure. As with a restarted
    /// kubelet, this resets the restart back-off.
    fn mark_sandbox_lost(&mut self) {
        // The agent has published the ports in the record.
        self.publish_ports();
        if self.state.containers.is_empty() {
            return;
        }
        self.state.sandbox_lost(self.shared.now());
        for (name, container_state) in &mut self.state.containers {
            container_state.crashes = 0;
            if let Some(RestartPolicy::Docker(restart)) = restart_policy(&self.pod, name) {
                restart.rebooted(container_state);
            }
        }
    }

    /// Updates the state of a container from the sandbox, and starts its probes if it is running.
    fn adopt_container(&mut self, info: &ContainerInfo) {
        let Some((name, restarts)) = parse_container_id(&info.id) else { return };
        if find_container(&self.pod, name).is_none() {
            return;
        }
        let (name, full_id) = (name.to_owned(), self.full_container_id(name, restarts));
        let time =
            |at: Option<std::time::SystemTime>| at.and_then(|at| Timestamp::try_from(at).ok());
        let started_at = time(info.started_at).unwrap_or_else(|| self.shared.now());
        let container_state = self.state.container_mut(&name);
        if restarts < container_state.restarts {
            return;
        }
        let exit_is_recorded = container_state.restarts == restarts
            && matches!(container_state.run, ContainerRun::Exited(_));
        if exit_is_recorded || info.state == ContainerPhase::Created {
            return;
        }
        let was_running = container_state.restarts == restarts && container_state.is_running();
        container_state.restarts = restarts;
        if !was_running {
            // It was started just before the last daemon ended, and is not in the record.
            container_state.set_running(full_id, started_at);
        }
        match info.exit {
            Some(exit) => self.handle_exit(&info.id, &exit),
            None => self.start_probes(&name),
        }
    }

    /// Records an exit for containers that were running and are not in this list of the sandbox any
    /// more, or have not been started there.
    fn record_lost_containers(&mut self, list: &[ContainerInfo]) {
        let running: Vec<_> = self
            .state
            .containers
            .iter()
            .filter(|(_, container_state)| container_state.is_running())
            .map(|(name, container_state)| {
                (name.clone(), crate::pod::record::container_id(name, container_state.restarts))
            })
            .collect();
        for (name, id) in running {
            let info = list.iter().find(|info| info.id == id);
            if info.is_none_or(|info| info.state == ContainerPhase::Created) {
                let exit = pontoon_container::ProgramExit {
                    code: 137,
                    signal: None,
                    oom_killed: false,
                    at: std::time::SystemTime::now(),
                };
                warn!(container = name, "a running container was lost");
                self.handle_exit(&id, &exit);
            }
        }
    }
}
