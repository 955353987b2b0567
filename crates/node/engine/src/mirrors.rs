//! Keeps a mirror in the cluster for each local pod of this node, so that `kubectl` shows it and
//! the scheduler counts it. No container waits for this task, except for what a mirror brings back:
//! see [`follow_mirror`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus, ResourceRequirements};
use pontoon_agent::{Agent, follow_mirror};
use pontoon_agent_state::{Assignments, Report};
use pontoon_backoff::{Backoff, Schedule};
use pontoon_docker_types::error::HostFuture;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, ANNOTATION_RESTART, LABEL_DOCKER_CONTAINER,
    NAMESPACE_DEFAULT,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::containers::{is_step_pod, mirror_of};
use crate::host::{OwnPodRequest, PodIdentity};

/// How old a pod is before it gets a mirror, unless it publishes ports. Short runs cost no writes.
const CREATION_DELAY: Duration = Duration::from_millis(500);
/// How long a mirror without a pod stays, if this task has never seen that pod: a container that
/// joins a network of the cluster gets its mirror first.
const ORPHAN_DELAY: Duration = Duration::from_secs(10);
/// Changes within this interval are handled together.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// The interval of checks while a mirror is not as it should be.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF: Schedule = Schedule::new(CHECK_INTERVAL, Duration::from_secs(30));
/// The annotations that follow the pod.
const ANNOTATIONS: [&str; 3] = [ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, ANNOTATION_RESTART];

/// Sends a request to a manager of the cluster whose assignments are followed.
pub type AskManager = dyn Fn(OwnPodRequest) -> HostFuture<'static, Option<Pod>> + Send + Sync;

/// What is known about the pod and the mirror of one name.
struct Tracked {
    since: Instant,
    had_pod: bool,
    /// The uid of the mirror that this task has created or seen last.
    mirror: Option<String>,
    /// The status that was reported for that mirror.
    reported: Option<PodStatus>,
    /// The resources that were requested for it. Managers may write the same amounts differently.
    resized: Option<ResourceRequirements>,
    /// Whether no request is wanted, now or later.
    is_settled: bool,
    /// No request is sent before this time. The assignments show a write a moment after its
    /// response.
    next_request: Instant,
    backoff: Backoff,
}

/// Runs until it is dropped.
pub async fn run(
    ask_manager: Box<AskManager>,
    agent: Agent,
    mut assignments: watch::Receiver<Arc<Assignments>>,
) {
    let (mut reports, mut tracked) = (agent.watch_reports(), HashMap::new());
    let mut local = agent.local_runs().watch();
    loop {
        local.mark_unchanged();
        let newest = assignments.borrow_and_update().clone();
        if newest.complete && agent.has_adopted() {
            sync(&*ask_manager, &agent, &newest, &mut tracked).await;
        }
        sleep(BATCH_DELAY).await;
        let is_busy = tracked.values().any(|known| !known.is_settled) || !agent.has_adopted();
        let first = tokio::select! {
            changed = assignments.changed() => if changed.is_ok() { None } else { return },
            _ = local.changed() => None,
            report = reports.recv() => match report {
                Err(RecvError::Closed) => return,
                report => report.ok(),
            },
            () = sleep(CHECK_INTERVAL), if is_busy => None,
        };
        for report in first.into_iter().chain(std::iter::from_fn(|| reports.try_recv().ok())) {
            forward_warning(&agent, &tracked, report);
        }
    }
}

/// Sends a warning about a local pod to the managers, as one about its mirror.
fn forward_warning(agent: &Agent, tracked: &HashMap<String, Tracked>, report: Report) {
    let Report::Event(mut event) = report else { return };
    let pod = &mut event.regarding;
    let is_pod =
        pod.kind.as_deref() == Some("Pod") && pod.namespace.as_deref() == Some(NAMESPACE_DEFAULT);
    let mirror = pod.name.as_ref().and_then(|name| tracked.get(name)?.mirror.clone());
    if is_pod && mirror.is_some() && event.warning {
        pod.uid = mirror;
        agent.local_runs().report_mirror(Report::Event(event));
    }
}

async fn sync(
    ask_manager: &AskManager,
    agent: &Agent,
    assignments: &Assignments,
    tracked: &mut HashMap<String, Tracked>,
) {
    let local = agent.local_runs().pods().into_iter().filter(|pod| !is_step_pod(pod));
    let local: BTreeMap<String, Pod> =
        local.filter_map(|pod| Some((pod.metadata.name.clone()?, pod))).collect();
    let mirrors = assignments.pods.iter().filter(|((namespace, name), pod)| {
        let labels = pod.metadata.labels.as_ref();
        let has_label = labels.is_some_and(|all| all.contains_key(LABEL_DOCKER_CONTAINER));
        namespace == NAMESPACE_DEFAULT && (has_label || tracked.contains_key(name))
    });
    let mirrors: BTreeMap<&str, &Pod> =
        mirrors.map(|((_, name), pod)| (name.as_str(), &**pod)).collect();
    let now = Instant::now();
    for name in local.keys().map(String::as_str).chain(mirrors.keys().copied()) {
        tracked.entry(name.to_owned()).or_insert_with(|| Tracked::new(now));
    }
    let mut requests = Vec::new();
    tracked.retain(|name, known| {
        let (pod, mirror) = (local.get(name), mirrors.get(name.as_str()).copied());
        known.had_pod |= pod.is_some();
        if let Some(mirror) = mirror.filter(|mirror| mirror.metadata.uid != known.mirror) {
            (known.mirror, known.reported) = (mirror.metadata.uid.clone(), None);
        }
        if let (Some(pod), Some(mirror)) = (pod, mirror) {
            agent.local_runs().change(name, |pod| follow_mirror(pod, mirror));
            known.report_status(agent, name, pod);
        }
        known.is_settled =
            mirror.is_some() && known.request(now + BACKOFF.max(), name, pod, mirror).is_none();
        requests.extend(known.request(now, name, pod, mirror).map(|one| (name.clone(), one)));
        pod.is_some() || known.mirror.is_some()
    });
    for (name, wanted) in requests {
        let is_deletion = matches!(wanted, OwnPodRequest::Delete { .. });
        let resized = match &wanted {
            OwnPodRequest::Resize { resources, .. } => Some(ResourceRequirements::clone(resources)),
            _ => None,
        };
        let result = ask_manager(wanted).await;
        let Some(known) = tracked.get_mut(&name) else { continue };
        match result {
            Ok(mirror) => {
                known.resized = resized.or(known.resized.take());
                known.written(mirror);
            }
            Err(error) if is_deletion && error.status == http::StatusCode::NOT_FOUND => {
                known.written(None)
            }
            Err(error) => {
                known.failed(&name, &error.message);
                // Each further request would wait for a manager, too.
                if error.status == http::StatusCode::SERVICE_UNAVAILABLE {
                    return;
                }
            }
        }
    }
}

impl Tracked {
    fn new(now: Instant) -> Self {
        let (since, next_request, backoff) = (now, now, BACKOFF.start());
        Self {
            since,
            had_pod: false,
            mirror: None,
            reported: None,
            resized: None,
            is_settled: false,
            next_request,
            backoff,
        }
    }

    /// The write that brings the mirror closer to the pod, if one is due.
    fn request(
        &self,
        now: Instant,
        name: &str,
        pod: Option<&Pod>,
        mirror: Option<&Pod>,
    ) -> Option<OwnPodRequest> {
        let own = || {
            let (namespace, name) = (NAMESPACE_DEFAULT.to_owned(), name.to_owned());
            Some(PodIdentity { namespace, name, uid: self.mirror.clone()? })
        };
        let age = now - self.since;
        let Some(pod) = pod else {
            let has_failed = self.backoff.retries() > 0 && now < self.next_request;
            // Only a finalizer keeps it then.
            let is_deleted =
                mirror.is_some_and(|one| one.metadata.deletion_grace_period_seconds == Some(0));
            let is_due = (self.had_pod || age >= ORPHAN_DELAY) && !has_failed && !is_deleted;
            return is_due.then_some(OwnPodRequest::Delete { pod: own()?, grace_seconds: Some(0) });
        };
        if now < self.next_request || pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let Some(mirror) = mirror else {
            let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
            let is_due = age >= CREATION_DELAY || containers.any(|one| one.ports.is_some());
            return is_due.then(|| OwnPodRequest::Create(Box::new(mirror_of(pod))));
        };
        let value = |pod: &Pod, name: &str| pod.metadata.annotations.as_ref()?.get(name).cloned();
        let changed =
            ANNOTATIONS.into_iter().filter(|name| value(pod, name) != value(mirror, name));
        let annotations: Vec<_> = changed.map(|name| (name.to_owned(), value(pod, name))).collect();
        if !annotations.is_empty() {
            return Some(OwnPodRequest::Annotate { pod: own()?, annotations });
        }
        let (wanted, shown) = (resources(pod)?, resources(mirror).unwrap_or_default());
        // A LimitRange may have added to those of the mirror.
        let lacks = |wanted: &Option<BTreeMap<_, _>>, shown: &Option<BTreeMap<_, _>>| {
            let is_shown =
                |(name, amount)| shown.as_ref().and_then(|all| all.get(name)) == Some(amount);
            !wanted.iter().flatten().all(is_shown)
        };
        let differs =
            lacks(&wanted.limits, &shown.limits) || lacks(&wanted.requests, &shown.requests);
        let is_due = differs && self.resized.as_ref() != Some(&wanted);
        is_due.then_some(OwnPodRequest::Resize { pod: own()?, resources: Box::new(wanted) })
    }

    fn report_status(&mut self, agent: &Agent, name: &str, pod: &Pod) {
        let (Some(uid), Some(status)) = (self.mirror.clone(), pod.status.as_ref()) else { return };
        if self.reported.as_ref() != Some(status) {
            self.reported = Some(status.clone());
            let (namespace, name) = (NAMESPACE_DEFAULT.to_owned(), name.to_owned());
            let status = Box::new(status.clone());
            agent.local_runs().report_mirror(Report::PodStatus { namespace, name, uid, status });
        }
    }

    /// Notes the response to a request: the mirror, unless it was deleted.
    fn written(&mut self, mirror: Option<Pod>) {
        let uid = mirror.and_then(|mirror| mirror.metadata.uid);
        if uid != self.mirror {
            (self.mirror, self.reported) = (uid, None);
        }
        self.next_request = Instant::now() + CHECK_INTERVAL;
        self.backoff.reset();
    }

    fn failed(&mut self, pod: &str, error: &str) {
        // The first failures are often a race with the container's start.
        if self.backoff.retries() == 2 {
            tracing::warn!(pod, error, "the cluster does not show a container as it is; retrying");
        }
        self.next_request = Instant::now() + self.backoff.next_delay();
    }
}

fn resources(pod: &Pod) -> Option<ResourceRequirements> {
    pod.spec.as_ref()?.containers.first()?.resources.clone()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, container: &Value) -> Pod {
        let metadata = json!({"name": "web-1", "annotations": {ANNOTATION_DOCKER_NAME: name}});
        let mut container = container.clone();
        container["name"] = json!("main");
        serde_json::from_value(json!({"metadata": metadata, "spec": {"containers": [container]}}))
            .unwrap()
    }

    #[test]
    fn mirrors_follow_their_pods() {
        let now = Instant::now();
        let mut known = Tracked::new(now);
        let kind = |known: &Tracked, after: Duration, pod: Option<&Pod>, mirror: Option<&Pod>| {
            let request = known.request(now + after, "web-1", pod, mirror)?;
            json!(request).as_object()?.keys().next().cloned()
        };
        let (plain, at_once) = (pod("web", &json!({})), Duration::ZERO);
        assert_eq!(kind(&known, at_once, Some(&plain), None), None, "it may end soon");
        assert_eq!(kind(&known, CREATION_DELAY, Some(&plain), None).as_deref(), Some("create"));
        let published = pod("web", &json!({"ports": [{"containerPort": 80, "hostPort": 80}]}));
        assert_eq!(kind(&known, at_once, Some(&published), None).as_deref(), Some("create"));
        known.mirror = Some("uid".to_owned());
        let limited = pod("web", &json!({"resources": {"limits": {"memory": "64Mi"}}}));
        for (local, mirror, expected) in [
            (&plain, &plain, None),
            (&pod("renamed", &json!({})), &plain, Some("annotate")),
            (&limited, &plain, Some("resize")),
            (&pod("web", &json!({"resources": {}})), &limited, None),
        ] {
            assert_eq!(kind(&known, at_once, Some(local), Some(mirror)).as_deref(), expected);
        }
        assert_eq!(
            kind(&known, at_once, None, Some(&plain)),
            None,
            "its pod may be about to start"
        );
        assert_eq!(kind(&known, ORPHAN_DELAY, None, Some(&plain)).as_deref(), Some("delete"));
        known.resized = resources(&limited);
        assert_eq!(kind(&known, at_once, Some(&limited), Some(&plain)), None, "it was requested");
        known.had_pod = true;
        assert_eq!(kind(&known, at_once, None, Some(&plain)).as_deref(), Some("delete"));
    }
}
