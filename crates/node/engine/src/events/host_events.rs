//! Events of this node's containers, from the statuses of its pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};
use pontoon_agent::Agent;
use pontoon_agent_state::{EventCause, NodeEvent, Report};
use pontoon_docker_types::events::DockerEvent;
use pontoon_docker_types::local::{self, LocalContainer, is_docker_container};
use pontoon_model::task_runs::{REASON_NOT_STARTED, REASON_REJECTED};

use super::run_events::RunEvents;
use super::stopping::StoppingContainers;
use crate::engine::Engine;

/// Records what an agent reports about the containers of this node.
pub(crate) struct ContainerEvents {
    engine: Engine,
    agent: Agent,
    observer: ContainerObserver,
}

impl ContainerEvents {
    /// What exists already is not an event, so the agent must have adopted its pods.
    pub(crate) fn new(engine: Engine, agent: Agent) -> Self {
        let mut observer = ContainerObserver::default();
        observer.runs.node_name = engine.host.node_name();
        observer.runs.node_id = engine.cluster.membership().node_id;
        drop(observer.compare(agent.pods()));
        observer.stopping = engine.stopping.clone();
        Self { engine, agent, observer }
    }

    /// The events that a report stands for.
    pub(crate) async fn of_report(&mut self, report: &Report) -> Vec<DockerEvent> {
        let Self { engine, agent, observer } = self;
        // A node that has just joined does not know its id yet.
        if observer.runs.node_id.is_empty() {
            observer.runs.node_id = engine.cluster.membership().node_id;
        }

        match report {
            Report::PodStatus { uid, status, .. } => {
                let pod = agent.pod(uid);
                if let Some(pod) = &pod {
                    observer.runs.learn_networks(engine, pod).await;
                }
                observer.observe_status(uid, status, pod)
            }
            Report::PodRemoved { uid, .. } => observer.remove(uid),
            Report::Event(event) if event.reason == "Killing" => {
                // The request of that user has recorded its signals.
                let is_stopped_by_user = |container: &&LocalContainer| {
                    let own = engine.containers.get(&container.id);
                    own.is_some_and(|own| own.read(|record| record.run.stopped_by_user))
                };
                let container = observer.running(event).filter(|one| !is_stopped_by_user(one));
                container.and_then(|container| observer.killed(container)).into_iter().collect()
            }
            Report::Event(event) => observer.translate(event).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// The events of what has changed while reports were lost.
    pub(crate) fn catch_up(&mut self) -> Vec<DockerEvent> {
        tracing::debug!("too many reports: some are missing in Docker's events");
        self.observer.compare(self.agent.pods())
    }
}

/// The last known state of this node's containers, with which new statuses are compared.
#[derive(Default)]
struct ContainerObserver {
    runs: RunEvents,
    stopping: StoppingContainers,
    /// By uid.
    pods: BTreeMap<String, KnownPod>,
}

struct KnownPod {
    pod: Arc<Pod>,
    containers: Vec<LocalContainer>,
}

impl ContainerObserver {
    /// Compares all pods of the node with the last known state, and returns the events since then.
    fn compare(&mut self, pods: Vec<Pod>) -> Vec<DockerEvent> {
        let is_present =
            |uid: &String| pods.iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid));
        let gone: Vec<String> = self.pods.keys().filter(|uid| !is_present(uid)).cloned().collect();
        let mut events: Vec<DockerEvent> = gone.iter().flat_map(|uid| self.remove(uid)).collect();
        for pod in pods {
            events.extend(self.observe(pod));
        }
        events
    }

    /// Compares the newest status of a pod with the last known one, and returns the events since
    /// then. `pod` is missing if it has left this node meanwhile.
    fn observe_status(
        &mut self,
        uid: &str,
        status: &PodStatus,
        pod: Option<Arc<Pod>>,
    ) -> Vec<DockerEvent> {
        let known = self.pods.get(uid).map(|known| known.pod.clone());
        let Some(pod) = pod.or(known) else { return Vec::new() };
        let mut statuses =
            status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        if statuses.any(has_run) {
            return self.observe(Pod { status: Some(status.clone()), ..Pod::clone(&pod) });
        }
        // A starting pod reports several times before one of its containers runs. Remember the pod:
        // if that container exits soon, the pod may be gone before the report is read.
        self.pods.entry(uid.to_owned()).or_insert(KnownPod { pod, containers: Vec::new() });
        Vec::new()
    }

    /// Compares a pod with its last known state, and returns the events since then.
    fn observe(&mut self, pod: Pod) -> Vec<DockerEvent> {
        let Some(uid) = pod.metadata.uid.clone() else { return Vec::new() };
        let pod = Arc::new(pod);
        let mut containers = local::containers(&pod, &self.runs.node_id);
        // Until its image is there, a container does not exist.
        containers.retain(|container| container.status().is_some_and(has_run));
        let known = self.pods.get(&uid).map(|known| known.containers.as_slice());
        let known = known.unwrap_or_default();
        let mut events = Vec::new();
        for container in &containers {
            let before = known.iter().find(|before| before.container == container.container);
            events.extend(self.changes(before, container));
        }
        // Containers of `docker run` exist before and after their pods.
        if is_docker_container(&pod) {
            events.retain(|event| !["create", "destroy"].contains(&event.action.as_str()));
        }
        self.pods.insert(uid, KnownPod { pod, containers });
        events
    }

    /// Forgets a pod that is not on the node any more.
    fn remove(&mut self, uid: &str) -> Vec<DockerEvent> {
        let containers = self.pods.remove(uid).map(|known| known.containers).unwrap_or_default();
        for container in containers.iter().filter(|one| !is_docker_container(&one.pod)) {
            self.stopping.remove(&container.id);
        }
        let others = containers.iter().filter(|container| !is_docker_container(&container.pod));
        others.map(|container| event(container, "destroy", &[])).collect()
    }

    /// Docker's event for a pulled image, or for a change of a container's health. The latter also
    /// exists for health checks that are defined in images.
    fn translate(&self, report: &NodeEvent) -> Option<DockerEvent> {
        match report.cause.as_ref()? {
            EventCause::ImagePulled(image) => {
                let attributes = [("name".to_owned(), without_tag(image).to_owned())];
                Some(DockerEvent::local("image", "pull", image, attributes.into()))
            }
            EventCause::HealthChanged { container, is_healthy } => {
                let pod = self.pods.get(report.regarding.uid.as_ref()?)?;
                let container =
                    pod.containers.iter().find(|known| known.container == *container)?;
                let health = if *is_healthy { "healthy" } else { "unhealthy" };
                Some(event(container, &format!("health_status: {health}"), &[]))
            }
            EventCause::StartFailed(_) => None,
        }
    }

    /// The running container that a Kubernetes event is about.
    fn running(&self, report: &NodeEvent) -> Option<&LocalContainer> {
        let pod = self.pods.get(report.regarding.uid.as_ref()?)?;
        // Such as `spec.containers{web}`.
        let (_, name) = report.regarding.field_path.as_ref()?.strip_suffix('}')?.split_once('{')?;
        let container = pod.containers.iter().find(|container| container.container == name)?;
        container.status()?.state.as_ref()?.running.is_some().then_some(container)
    }

    /// The event for a container that the agent begins to stop, as in an update of its service.
    fn killed(&self, container: &LocalContainer) -> Option<DockerEvent> {
        let signal = self.runs.stop_signal(container).to_string();
        self.stopping
            .insert(&container.id)
            .then(|| event(container, "kill", &[("signal", &signal)]))
    }

    /// The events of a container since `before`.
    fn changes(&self, before: Option<&LocalContainer>, now: &LocalContainer) -> Vec<DockerEvent> {
        let (old, Some(new)) = (before.and_then(LocalContainer::status), now.status()) else {
            return Vec::new();
        };
        let mut events = Vec::new();
        let is_same_run = old.is_some_and(|old| old.restart_count == new.restart_count);

        // The exit of the previous run. The status of the new run has replaced its own.
        if let (Some(before), Some(old)) = (before, old.filter(|_| !is_same_run))
            && has_started(old)
            && exit(old).is_none()
            && let Some(end) = new.last_state.as_ref().and_then(|state| state.terminated.as_ref())
        {
            events.extend(self.ended(before, end));
        }
        if before.is_none_or(|before| before.id != now.id) {
            if let Some(before) = before {
                events.push(event(before, "destroy", &[]));
            }
            events.push(event(now, "create", &[]));
        }

        let reason = exit(new).and_then(|end| end.reason.as_deref());
        let had_started = is_same_run && old.is_some_and(has_started);
        if has_started(new) && !had_started && reason != Some(REASON_REJECTED) {
            events.extend(self.runs.set_up(now));
            events.extend((reason != Some(REASON_NOT_STARTED)).then(|| event(now, "start", &[])));
        }

        let had_ended = is_same_run && old.is_some_and(|old| exit(old).is_some());
        // It may be waiting for the image of its next run already.
        let waits_after_exit = had_started && !has_started(new);
        let last = new.last_state.as_ref().filter(|_| waits_after_exit);
        let end = exit(new).or_else(|| last?.terminated.as_ref());
        if let Some(end) = end.filter(|_| !had_ended) {
            events.extend(self.ended(now, end));
        }
        events
    }

    /// The events of a container that has exited, in the order of dockerd.
    fn ended(
        &self,
        container: &LocalContainer,
        end: &ContainerStateTerminated,
    ) -> Vec<DockerEvent> {
        let mut events = match end.reason.as_deref() {
            Some(REASON_REJECTED) => return Vec::new(),
            Some(REASON_NOT_STARTED) => return self.runs.torn_down(container),
            Some("OOMKilled") => vec![event(container, "oom", &[])],
            _ => Vec::new(),
        };
        events.extend(self.runs.torn_down(container));
        events.extend(self.stopping.remove(&container.id).then(|| event(container, "stop", &[])));

        let times = end.started_at.as_ref().zip(end.finished_at.as_ref());
        let seconds = times.map_or(0, |(start, end)| end.0.duration_since(start.0).as_secs());
        let (code, seconds) = (end.exit_code.to_string(), seconds.max(0).to_string());
        events.push(event(container, "die", &[("exitCode", &code), ("execDuration", &seconds)]));
        events
    }
}

/// An event about a container. Its labels are attributes, too.
fn event(container: &LocalContainer, action: &str, further: &[(&str, &str)]) -> DockerEvent {
    let mut attributes = container.labels.clone();
    let own = [("image", container.image.as_str()), ("name", container.name.as_str())];
    let all = own.iter().chain(further);
    attributes.extend(all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    DockerEvent::local("container", action, container.id.as_str(), attributes)
}

fn has_run(status: &ContainerStatus) -> bool {
    has_started(status) || status.last_state.as_ref().is_some_and(|s| s.terminated.is_some())
}

fn has_started(status: &ContainerStatus) -> bool {
    exit(status).is_some() || status.state.as_ref().is_some_and(|state| state.running.is_some())
}

/// The end of the run that the status counts. While a container waits for its restart, that is its
/// last state.
fn exit(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let state = status.state.as_ref()?;
    let reason = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
    let state =
        if reason == Some("CrashLoopBackOff") { status.last_state.as_ref()? } else { state };
    state.terminated.as_ref()
}

/// The name of an image without its tag or digest.
pub fn without_tag(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    match name.rsplit_once(':') {
        // Otherwise it is the port of a registry.
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use k8s_openapi::api::core::v1::ObjectReference;
    use serde_json::{Value, json};

    use super::*;

    const UID: &str = "00000000-0000-0000-0000-000000000024";

    fn pod(restarts: i32, state: &Value, last: &Value) -> Pod {
        let status = json!({
            "name": "a", "image": "i", "imageID": "", "ready": true, "restartCount": restarts,
            "state": state, "lastState": last,
        });
        let pod = json!({
            "metadata": {"name": "p", "namespace": "default", "uid": UID},
            "spec": {"containers": [{"name": "a", "image": "i:1"}]},
            "status": {"containerStatuses": [status]},
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn pulled_images_are_told_as_docker_does() {
        let pulled = |cause| {
            ContainerObserver::default().translate(&NodeEvent {
                regarding: ObjectReference::default(),
                warning: false,
                reason: "Pulled".into(),
                message: String::new(),
                cause,
                at: Timestamp::UNIX_EPOCH,
            })
        };

        let event = pulled(Some(EventCause::ImagePulled("r:5000/web:1".to_owned()))).unwrap();
        assert_eq!(
            (&*event.actor.id, &*event.actor.attributes["name"]),
            ("r:5000/web:1", "r:5000/web")
        );
        assert_eq!(pulled(None), None, "the image was present");
    }

    #[test]
    fn the_life_of_a_container_is_told_in_order() {
        let mut observer = ContainerObserver::default();
        let waiting = json!({"waiting": {"reason": "ContainerCreating"}});
        let running = json!({"running": {"startedAt": "2024-01-01T00:00:00Z"}});
        let failed = json!({"terminated": {"exitCode": 3, "reason": "OOMKilled"}});
        let backs_off = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let none = json!({});
        // The pod is found only at its first report.
        let mut on_node = Some(Arc::new(pod(0, &waiting, &none)));
        for (pod, expected) in [
            (pod(0, &waiting, &none), &[][..]),
            (pod(0, &running, &none), &["create", "start"]),
            (pod(0, &running, &none), &[]),
            // It has ended and was started again before the next report.
            (pod(1, &running, &failed), &["oom", "die", "destroy", "create", "start"]),
            (pod(1, &failed, &none), &["oom", "die"]),
            (pod(1, &backs_off, &failed), &[]),
            (pod(2, &running, &failed), &["destroy", "create", "start"]),
            // The event does not wait for the restart.
            (pod(2, &backs_off, &failed), &["oom", "die"]),
        ] {
            let events = observer.observe_status(UID, &pod.status.unwrap(), on_node.take());
            let actions: Vec<&str> = events.iter().map(|event| event.action.as_str()).collect();
            assert_eq!(actions, expected);
            let die = events.iter().find(|event| event.action == "die");
            assert!(die.is_none_or(|event| event.actor.attributes["exitCode"] == "3"));
        }
        // Its removal was missed.
        let removed = observer.compare(Vec::new());
        assert_eq!(removed.iter().map(|event| &*event.action).collect::<Vec<_>>(), ["destroy"]);
        assert!(observer.pods.is_empty());
    }

    #[test]
    fn the_health_of_a_container_is_told() {
        let mut observer = ContainerObserver::default();
        let running = json!({"running": {"startedAt": "2024-01-01T00:00:00Z"}});
        observer.observe(pod(0, &running, &json!({})));
        let changed = |container: &str, is_healthy| {
            Some(EventCause::HealthChanged { container: container.to_owned(), is_healthy })
        };
        for (cause, expected) in [
            (changed("a", true), Some("health_status: healthy")),
            (changed("a", false), Some("health_status: unhealthy")),
            (None, None),
            (changed("b", true), None),
        ] {
            let report = NodeEvent {
                regarding: ObjectReference { uid: Some(UID.to_owned()), ..Default::default() },
                warning: false,
                reason: "HealthStatus".into(),
                message: "Container a is healthy".to_owned(),
                cause,
                at: Timestamp::UNIX_EPOCH,
            };
            let event = observer.translate(&report);
            assert_eq!(event.as_ref().map(|event| event.action.as_str()), expected, "{report:?}");
        }
    }
}
