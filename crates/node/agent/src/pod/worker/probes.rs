//! Starts a container's postStart hook and its probes in the background.

use std::net::{IpAddr, Ipv4Addr};

use futures::FutureExt;
use futures::future::{OptionFuture, join};
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{
    all_containers, containers, docker_settings, is_task, uses_host_network,
};
use pontoon_model::docker::{ComposeSettings, Hook};
use tokio_util::task::AbortOnDropHandle;

use super::{PodEvent, PodWorker};
use crate::pod::record::container_id;
use crate::probe::action::{ProbeAction, ProbeAddresses, ProbeTarget};
use crate::probe::first_response::FirstResponse;
use crate::probe::gate::GateCheck;
use crate::probe::listeners::redirect_listeners;
use crate::probe::worker::{TaskReadiness, await_port, run_probes};

/// The timeout of a postStart hook.
const HOOK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// The port that a container probably opens, if it is the first of a service's task.
fn expected_port(pod: &Pod, name: &str) -> Option<u16> {
    containers(pod).first().filter(|first| first.name == name)?;
    docker_settings(pod)?.expected_port.filter(|port| *port != 0)
}

impl PodWorker {
    /// Runs the postStart hook of a container that has just started, and its probes after it.
    pub(super) fn run_post_start(&mut self, name: &str) {
        let Some(target) = self.probe_target(name) else { return };
        let Some(container) = all_containers(&self.pod).find(|c| c.name == name) else { return };
        let hook = container.lifecycle.as_ref().and_then(|l| l.post_start.as_ref());
        let action = hook.map(|hook| ProbeAction::of_hook(container, hook, target.addresses));
        let action = action.or_else(|| self.compose_hooks(name, |settings| settings.post_start));
        let Some(action) = action else { return self.start_probes(name) };
        let pod_events = self.pod_events.clone();
        let running_hook = async move {
            let outcome = action.run(&target, HOOK_TIMEOUT).await;
            let problem = outcome.err().map(|error| error.to_string());
            let container_id = target.container_id;
            // The pod worker may have ended already.
            drop(pod_events.send(PodEvent::PostStartFinished { container_id, problem }));
        };
        let task = tokio::spawn(running_hook.boxed());
        let tasks = self.tasks.entry(name.to_owned()).or_default();
        tasks.hook = Some(AbortOnDropHandle::new(task));
    }

    /// Starts a container's probes. A container without a startup probe counts as started now, and
    /// one without a readiness probe is ready as soon as it has started.
    pub(super) fn start_probes(&mut self, name: &str) {
        let Some(target) = self.probe_target(name) else { return };
        let pod = self.pod.clone();
        let Some(container) = all_containers(&pod).find(|c| c.name == name).cloned() else {
            return;
        };
        let has_probes = container.startup_probe.is_some()
            || container.liveness_probe.is_some()
            || container.readiness_probe.is_some();
        let port = expected_port(&pod, name).filter(|_| !has_probes);

        self.start_health_check(name);
        let container_state = self.state.container_mut(name);
        if container.startup_probe.is_none() && !container_state.started {
            container_state.started = true;
            container_state.has_started_in_sandbox = true;
            container_state.ready = container.readiness_probe.is_none() && port.is_none();
        }
        let started = container_state.started;
        let first_response = self.first_response(name);
        let readiness = TaskReadiness { first_response, watches_port: is_task(&pod) };
        let is_compose = crate::pod::compose::settings(&pod, name).is_some();
        let own = self.networks.addresses_in_hosts(&self.state);
        let address = self.state.ip.filter(|address| is_compose && !own.contains(address));
        let redirecting =
            address.map(|address| redirect_listeners(target.sandbox.clone(), address, own));
        if !has_probes && port.is_none() && redirecting.is_none() {
            return;
        }
        let (pod_events, counts) = (self.pod_events.clone(), self.probe_counts.clone());
        let probing = async move {
            let report = |result| {
                counts.count(&container.name, &result);
                let container_id = target.container_id.clone();
                drop(pod_events.send(PodEvent::Probed { container_id, result }));
                std::future::ready(())
            };
            match port {
                Some(port) => report(await_port(&container, port, &target).await).await,
                None if has_probes => {
                    run_probes(&container, &target, started, readiness, report).await
                }
                None => {}
            }
        };
        let task = tokio::spawn(join(probing, OptionFuture::from(redirecting)).map(drop).boxed());
        let tasks = self.tasks.entry(name.to_owned()).or_default();
        tasks.probes = Some(AbortOnDropHandle::new(task));
    }

    /// `None` for a container that was ready under an earlier daemon, or has its own health check.
    fn first_response(&self, name: &str) -> Option<FirstResponse> {
        let is_needed = is_task(&self.pod)
            && !self.state.container(name).ready
            && self.health_command(name).is_none();
        is_needed.then(|| FirstResponse {
            pod: self.pod.clone(),
            assignments: self.shared.assignments.clone(),
        })
    }

    /// The commands in `post_start` or `pre_stop` of a Compose file, if there are any.
    pub(super) fn compose_hooks(
        &self,
        name: &str,
        choose: fn(ComposeSettings) -> Vec<Hook>,
    ) -> Option<ProbeAction> {
        let mut hooks = choose(*crate::pod::compose::settings(&self.pod, name)?);
        for hook in &mut hooks {
            self.reveal_secret_parts(
                name,
                &mut hook.command.iter_mut().chain(hook.environment.values_mut()),
            );
        }
        (!hooks.is_empty()).then_some(ProbeAction::Hooks(hooks))
    }

    /// The target of probes and hooks for a container's current run.
    pub(super) fn probe_target(&self, name: &str) -> Option<ProbeTarget> {
        let sandbox = self.sandbox.clone()?;
        let config = &self.shared.config;
        let pod: IpAddr = if uses_host_network(&self.pod) {
            config.node_address.into()
        } else {
            self.state.ip.unwrap_or(Ipv4Addr::LOCALHOST).into()
        };
        let addresses = ProbeAddresses { pod, allow_metadata: config.network.allow_metadata };
        let restarts = self.state.containers.get(name)?.restarts;
        let assignments = self.shared.assignments.clone();
        let gate = Some(GateCheck { pod: self.pod.clone(), assignments });
        Some(ProbeTarget { sandbox, container_id: container_id(name, restarts), addresses, gate })
    }
}
