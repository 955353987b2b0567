//! Decides whether an unhealthy container is restarted. Pure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{docker_settings, find_container, is_task, spec};
use pontoon_discovery::services::is_terminating;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_SERVICE_NAME};
use pontoon_model::stack::StackReplica;
use pontoon_model::stack_volumes::is_system_path;
use pontoon_model::task_runs::REASON_UNHEALTHY;

use super::compose;
use super::restart::restart_policy;
use super::state::{ContainerExit, TrackedContainer, after};

/// How long the only replica of a Compose service may be unhealthy. It still gets the service's
/// traffic, so a restart would turn a busy moment into downtime.
const ONLY_REPLICA_TIMEOUT: Duration = Duration::from_secs(180);

/// Whether to stop a container that is unhealthy now, so that its restart policy starts it again.
pub(crate) fn must_restart(
    now: Timestamp,
    pod: &Pod,
    name: &str,
    state: &TrackedContainer,
    assignments: &Assignments,
) -> bool {
    // `docker run` only shows the status.
    if !is_task(pod) {
        return false;
    }
    let is_compose = compose::settings(pod, name).is_some();
    let is_in_stack = is_compose || StackReplica::of(pod).is_some();
    // A database that is slow or recovering fails its check, and a restart makes that worse.
    if is_in_stack && (has_writable_data(pod, name) || !restarts_on_failure(pod, name, state, now))
    {
        return false;
    }
    if !is_compose {
        return true;
    }
    // A container that hasn't been healthy yet may be starting slowly, or waiting for a client.
    state.unhealthy_since.is_some_and(|since| {
        now >= after(since, ONLY_REPLICA_TIMEOUT) || has_other_replica(pod, assignments)
    })
}

/// Whether the container's restart policy would start it again if it failed at this time.
pub(super) fn restarts_on_failure(
    pod: &Pod,
    name: &str,
    state: &TrackedContainer,
    at: Timestamp,
) -> bool {
    let mut failed = state.clone();
    failed.set_exited(ContainerExit {
        container_id: String::new(),
        code: 1,
        signal: None,
        reason: REASON_UNHEALTHY.to_owned(),
        message: None,
        started_at: None,
        finished_at: at,
    });
    restart_policy(pod, name).is_some_and(|policy| policy.restart_at(&failed).is_some())
}

/// Whether the container can write to files that outlive its replica.
pub(crate) fn has_writable_data(pod: &Pod, name: &str) -> bool {
    let Some(container) = find_container(pod, name) else { return false };
    let docker_volumes = docker_settings(pod).unwrap_or_default().volumes;
    let is_data = |volume: &Volume| {
        let is_docker_data = docker_volumes
            .get(&volume.name)
            .is_some_and(|it| !it.name.is_empty() || it.options.contains_key("device"));
        is_docker_data
            || volume.persistent_volume_claim.is_some()
            || volume.host_path.as_ref().is_some_and(|host| !is_system_path(&host.path))
    };

    let mounts = container.volume_mounts.iter().flatten();
    mounts.filter(|mount| mount.read_only != Some(true)).any(|mount| {
        let mut volumes = spec(pod).volumes.iter().flatten();
        volumes.any(|volume| volume.name == mount.name && is_data(volume))
    })
}

fn has_other_replica(pod: &Pod, assignments: &Assignments) -> bool {
    let meta = &pod.metadata;
    let service = meta.labels.as_ref().and_then(|labels| labels.get(LABEL_DOCKER_SERVICE));
    let slices = assignments.slices.values().filter(|slice| {
        let labels = slice.metadata.labels.as_ref();
        slice.metadata.namespace == meta.namespace
            && labels.and_then(|labels| labels.get(LABEL_SERVICE_NAME)) == service
    });
    slices.flat_map(|slice| slice.endpoints.iter().flatten()).any(|endpoint| {
        !is_terminating(endpoint)
            && endpoint.target_ref.as_ref().is_some_and(|target| target.uid != meta.uid)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_RESTART};
    use pontoon_model::stack::ANNOTATION_STACK_REPLICA;
    use serde_json::{Value, json};

    use super::*;

    /// The container `web` of a Compose service with two replicas. It was healthy until time 0.
    struct Case {
        settings: Value,
        restart: Value,
        volume: Value,
        read_only: bool,
        is_annotated: bool,
        endpoints: Value,
        state: TrackedContainer,
        seconds: i64,
    }

    impl Default for Case {
        fn default() -> Self {
            let unhealthy_since = Some(Timestamp::UNIX_EPOCH);
            Self {
                settings: json!({"compose": {}}),
                restart: json!({}),
                volume: json!({"emptyDir": {}}),
                read_only: false,
                is_annotated: false,
                endpoints: json!([endpoint("own", false), endpoint("other", false)]),
                state: TrackedContainer { unhealthy_since, ..TrackedContainer::default() },
                seconds: 0,
            }
        }
    }

    fn endpoint(uid: &str, terminating: bool) -> Value {
        json!({"addresses": [], "targetRef": {"uid": uid},
            "conditions": {"terminating": terminating}})
    }

    impl Case {
        fn restarts(&self, container: &str) -> bool {
            let mut annotations = json!({ANNOTATION_CONTAINER: self.settings.to_string(),
                ANNOTATION_RESTART: self.restart.to_string()});
            if self.is_annotated {
                annotations[ANNOTATION_STACK_REPLICA] = json!("{}");
            }
            let mut volume = self.volume.clone();
            volume["name"] = json!("v");
            let mount = json!({"name": "v", "mountPath": "/v", "readOnly": self.read_only});
            let pod = json!({
                "metadata": {"namespace": "d", "uid": "own", "annotations": annotations,
                    "labels": {LABEL_DOCKER_SERVICE: "web"}},
                "spec": {"volumes": [volume],
                    "containers": [{"name": "web", "volumeMounts": [mount]}, {"name": "side"}]},
            });

            let mut assignments = Assignments::default();
            let unrelated = json!([endpoint("db", false)]);
            for (service, endpoints) in [("web", &self.endpoints), ("db", &unrelated)] {
                let slice = json!({"addressType": "IPv4", "endpoints": endpoints,
                    "metadata": {"namespace": "d", "labels": {LABEL_SERVICE_NAME: service}}});
                let slice = Arc::new(serde_json::from_value(slice).unwrap());
                assignments.slices.insert(("d".to_owned(), service.to_owned()), slice);
            }
            let now = Timestamp::from_second(self.seconds).unwrap();
            let pod = serde_json::from_value(pod).unwrap();
            must_restart(now, &pod, container, &self.state, &assignments)
        }
    }

    fn claim() -> Value {
        json!({"persistentVolumeClaim": {"claimName": "data"}})
    }

    #[test]
    fn writable_data_protects_a_container() {
        let empty_dir = || json!({"emptyDir": {}});
        for (volume, docker_volume, is_data) in [
            (empty_dir(), json!({"name": "shop_db"}), true),
            (empty_dir(), json!({"options": {"device": ":/export"}}), true),
            (claim(), json!({}), true),
            (json!({"hostPath": {"path": "/srv/media"}}), json!({}), true),
            (json!({"hostPath": {"path": "/var/run/docker.sock"}}), json!({}), false),
            (json!({"emptyDir": {"medium": "Memory"}}), json!({}), false),
            (empty_dir(), json!({}), false),
        ] {
            let settings = json!({"compose": {}, "volumes": {"v": docker_volume}});
            let case = Case { settings, volume, seconds: 86_400, ..Case::default() };
            assert_eq!(case.restarts("web"), !is_data, "{} {}", case.volume, case.settings);
            assert!(Case { read_only: true, ..case }.restarts("web"));
        }
    }

    #[test]
    fn a_sidecar_is_judged_by_its_own_mounts() {
        let settings = json!({"compose": {}, "sidecars": {"side": {"compose": {}}}});
        let case = Case { settings, volume: claim(), ..Case::default() };
        assert!(case.restarts("side") && !case.restarts("web"));
    }

    #[test]
    fn a_container_is_only_stopped_if_it_would_start_again() {
        for (restart, restarts, expected) in [
            (json!({"condition": "none"}), 0, false),
            (json!({"condition": "on-failure", "maxAttempts": 2}), 1, true),
            (json!({"condition": "on-failure", "maxAttempts": 2}), 2, false),
        ] {
            let mut case = Case { restart, ..Case::default() };
            case.state.restarts = restarts;
            assert_eq!(case.restarts("web"), expected, "{} {restarts}", case.restart);
        }
    }

    #[test]
    fn the_only_replica_gets_time_to_recover() {
        for (seconds, expected) in [(179, false), (180, true)] {
            let endpoints = json!([endpoint("own", false), endpoint("old", true)]);
            assert_eq!(Case { endpoints, seconds, ..Case::default() }.restarts("web"), expected);
        }
    }

    #[test]
    fn only_swarm_restarts_a_container_that_was_never_healthy() {
        let starting =
            || Case { state: TrackedContainer::default(), seconds: 86_400, ..Case::default() };
        assert!(!starting().restarts("web"));
        assert!(Case { settings: json!({}), ..starting() }.restarts("web"));
    }

    #[test]
    fn data_protects_a_stack_with_swarm_semantics_but_not_a_swarm_service() {
        let swarm = || Case { settings: json!({}), volume: claim(), ..Case::default() };
        assert!(swarm().restarts("web"));
        assert!(!Case { is_annotated: true, ..swarm() }.restarts("web"));
        assert!(Case { is_annotated: true, read_only: true, ..swarm() }.restarts("web"));
    }
}
