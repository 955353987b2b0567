//! Waits until the application of `pontoon run` and its site work, or finds out why they do not.

use std::time::{Duration, Instant};

use http::Method;
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::Pod;
use pontoon_diagnosis::cause::{Exit, ExitKind};
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_model::pod_state::{PodExt, PodPhase};
use serde_json::Value;

use super::{application_ingress, pod_problem};
use crate::cli::RunOptions;
use crate::client::{DaemonClient, error_for_status, request};
use crate::output::{self, text};

/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest wait without `--wait-timeout`: pulling a large image can take minutes.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long all must be well before it counts, since many programs exit just after their start. One
/// that accepts connections has come further than one without a port.
const SETTLE_WITH_PORT: Duration = Duration::from_secs(2);
const SETTLE_WITHOUT_PORT: Duration = Duration::from_secs(5);
/// How long an obstacle may last: a node that has just joined gets ready within this time, and a
/// program that has opened another port has opened the right one.
const OBSTACLE_TIME: Duration = Duration::from_secs(10);
/// How long a program may run without listening on any port.
const START_TIME: Duration = Duration::from_secs(60);
/// How long a site may have a problem while its pods are ready.
const SITE_TIME: Duration = Duration::from_secs(2);
/// How much is shown of the output of a program that has exited.
const LOG_QUERY: &str = "tailLines=10&limitBytes=4000";

/// Why an application does not work.
pub(super) enum Failure {
    /// Its image cannot be pulled.
    Image(String),
    Other(String),
}

/// What one check has found.
enum State {
    /// All is well, perhaps with a warning.
    Working(Option<String>),
    /// Nothing is wrong so far. The text is the progress.
    Starting(String),
    /// The application fails with this cause if it stays so for this long.
    Blocked(String, Duration),
    Failed(Failure),
}

/// Waits for the objects in `created`. Returns a warning, if there is one.
pub(super) async fn until_it_works(
    client: &DaemonClient,
    options: &RunOptions,
    created: &Value,
) -> Result<Option<String>, Failure> {
    let application = Application { client, options, created };
    let settle =
        if application.probed_port().is_some() { SETTLE_WITH_PORT } else { SETTLE_WITHOUT_PORT };
    let timeout = options.waiting.wait_timeout.map(|seconds| Duration::from_secs(seconds.into()));
    let (spinner, began) =
        (output::spinner(format!("starting {} …", options.name)), Instant::now());
    let (mut phase, mut phase_began) = (None, began);
    loop {
        tokio::time::sleep(PAUSE).await;
        // The objects exist, so an error, as during an election, is no reason to give up.
        let state = application.check().await;
        let state = state.unwrap_or_else(|error| State::Starting(format!("{error:#}")));
        let patience = if let State::Blocked(_, patience) = state { Some(patience) } else { None };
        let new_phase = Some((std::mem::discriminant(&state), patience));
        if phase != new_phase {
            (phase, phase_began) = (new_phase, Instant::now());
        }

        let is_late = began.elapsed() >= timeout.unwrap_or(TIMEOUT);
        let progress = match state {
            State::Failed(failure) => return Err(failure),
            State::Working(warning) if phase_began.elapsed() >= settle => return Ok(warning),
            State::Working(_) => "checking that it keeps running".to_owned(),
            State::Blocked(cause, patience)
                if timeout.is_none() && phase_began.elapsed() >= patience =>
            {
                return Err(Failure::Other(cause));
            }
            State::Starting(why) | State::Blocked(why, _) if is_late => {
                let seconds = began.elapsed().as_secs();
                return Err(Failure::Other(format!("after {seconds} s, {why}")));
            }
            State::Starting(why) | State::Blocked(why, _) => why,
        };
        spinner.set_message(format!("waiting for {}: {progress} …", options.name));
    }
}

struct Application<'a> {
    client: &'a DaemonClient,
    options: &'a RunOptions,
    created: &'a Value,
}

impl Application<'_> {
    fn probed_port(&self) -> Option<u64> {
        let container = &self.created["deployment"]["spec"]["template"]["spec"]["containers"];
        let mut all = container.as_array()?.iter();
        let own = all.find(|container| container["name"] == self.options.name)?;
        own["readinessProbe"]["tcpSocket"]["port"].as_u64()
    }

    async fn check(&self) -> anyhow::Result<State> {
        // An application that was removed a moment ago may have left pods with the same label.
        let deployment = std::slice::from_ref(&self.created["deployment"]);
        let sets = self.owned("apis/apps/v1", "replicasets", deployment).await?;
        let pods = self.owned("api/v1", "pods", &sets).await?;
        let pods = Vec::from_iter(pods.iter().filter_map(pod_problem::decode));
        if let Some(reason) = pods.iter().find_map(pod_problem::image_error) {
            return Ok(State::Failed(Failure::Image(reason)));
        }
        if let Some((pod, exit)) = pods.iter().find_map(|pod| Some((pod, exit_of(pod)?))) {
            return Ok(State::Failed(Failure::Other(exit + &self.last_output(pod).await)));
        }

        let (ready, wanted) =
            (pods.iter().filter(|pod| pod.is_ready()).count(), self.options.replicas);
        if ready >= wanted as usize {
            return self.check_site().await;
        }
        let obstacle = match pods.iter().find(|pod| !pod.is_ready()) {
            Some(pod) => self.check_pod(pod).await,
            // A quota, a policy or a webhook may refuse the missing ones.
            None => self.last_warning(sets.first().unwrap_or(&deployment[0])).await?.map(blocked),
        };
        Ok(obstacle
            .unwrap_or_else(|| State::Starting(format!("{ready} of {wanted} pods are ready"))))
    }

    /// The objects with the application's label that belong to one of the owners.
    async fn owned(&self, api: &str, plural: &str, owners: &[Value]) -> anyhow::Result<Vec<Value>> {
        let (namespace, name) = (encode(&self.options.namespace), &self.options.name);
        let path = format!("/{api}/namespaces/{namespace}/{plural}?labelSelector=app%3D{name}");
        let list = self.client.get(&path).await?;
        let is_owned = |object: &&Value| {
            let owner = &object["metadata"]["ownerReferences"][0]["uid"];
            object["metadata"]["deletionTimestamp"].is_null()
                && owners.iter().any(|one| one["metadata"]["uid"] == *owner)
        };
        Ok(list["items"].as_array().into_iter().flatten().filter(is_owned).cloned().collect())
    }

    /// What keeps a pod from getting ready, if anything.
    async fn check_pod(&self, pod: &Pod) -> Option<State> {
        match pod.phase() {
            PodPhase::Running => {}
            PodPhase::Failed => {
                return Some(blocked(pod.status.as_ref()?.message.clone().unwrap_or_default()));
            }
            _ => return pod_problem::look_up_reason(self.client, pod).await.map(blocked),
        }

        let (node, uid) = (pod.node_name()?, pod.metadata.uid.as_ref()?);
        let path = format!("/pontoon/v1/nodes/{node}/pods/{uid}/ports/{}", self.probed_port()?);
        let port = self.client.get(&path).await.unwrap_or_default();
        let Some(problem) = port["problem"].as_str() else {
            let reason = pod_problem::look_up_reason(self.client, pod).await?;
            return Some(State::Blocked(reason, START_TIME));
        };
        let patience = if port["isListening"] == true { OBSTACLE_TIME } else { START_TIME };
        Some(State::Blocked(format!("its program {problem}"), patience))
    }

    /// The state of an application whose pods are ready.
    async fn check_site(&self) -> anyhow::Result<State> {
        if self.created["service"].is_object()
            && let Some(warning) = self.last_warning(&self.created["service"]).await?
        {
            return Ok(State::Blocked(warning, SITE_TIME));
        }
        if self.options.host.is_empty() {
            return Ok(State::Working(None));
        }
        Ok(site_state(&application_ingress::get(self.client, self.options).await?))
    }

    /// The message of the newest warning event about an object.
    async fn last_warning(&self, object: &Value) -> anyhow::Result<Option<String>> {
        let (namespace, uid) = (encode(&self.options.namespace), text(&object["metadata"]["uid"]));
        let selector = encode(&format!("involvedObject.uid={uid},type=Warning"));
        let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector={selector}");
        let list = self.client.get(&path).await?;
        let events = list["items"].as_array().into_iter().flatten();
        let last = events.max_by_key(|event| event["lastTimestamp"].as_str());
        Ok(last.map(|event| text(&event["message"])))
    }

    /// The end of what a pod's program has printed, to follow the sentence about its exit.
    async fn last_output(&self, pod: &Pod) -> String {
        let namespace = encode(&self.options.namespace);
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        // There is no previous run before the first restart, which may come between two requests.
        for previous in [true, false, true] {
            let path = format!(
                "/api/v1/namespaces/{namespace}/pods/{name}/log?{LOG_QUERY}&container={}&previous={previous}",
                self.options.name
            );
            let log = self.read_text(&path).await.unwrap_or_default();
            if !log.trim().is_empty() {
                let lines: String = log.lines().map(|line| format!("\n  {line}")).collect();
                return format!(", after printing:{lines}");
            }
        }
        String::new()
    }

    async fn read_text(&self, path: &str) -> anyhow::Result<String> {
        let response = self.client.send(request(Method::GET, path, full(""))?).await?;
        let body = error_for_status(response).await?.into_body().collect().await?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }
}

fn blocked(cause: String) -> State {
    State::Blocked(cause, OBSTACLE_TIME)
}

/// How a container of the pod has ended, if one ever has.
fn exit_of(pod: &Pod) -> Option<String> {
    let Exit { kind, code, message } = pod_problem::any_exit(pod)?;
    Some(match kind {
        ExitKind::OutOfMemory { .. } => "the app ran out of memory (OOMKilled)".to_owned(),
        _ if !message.is_empty() => format!("its container ended with code {code}: {message}"),
        _ if code == 0 => "the app exited with code 0, but a service must keep running".to_owned(),
        _ => format!("its program exited with code {code}"),
    })
}

/// The state of a site whose pods are ready.
fn site_state(ingress: &Value) -> State {
    let problems = application_ingress::problems(ingress);
    let is_served = ingress["status"]["loadBalancer"]["ingress"][0].is_object();
    match (problems.of_routes, problems.of_node) {
        (Some(problem), _) => State::Blocked(problem, SITE_TIME),
        (None, warning) if is_served => State::Working(warning),
        (None, Some(problem)) => blocked(problem),
        (None, None) => {
            blocked("no node is serving the app's domains; see `pontoon ingress ls`".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::ingress_problem::{self, Problem, ProblemKind};
    use serde_json::json;

    use super::*;

    #[test]
    fn an_exit_counts_even_after_a_restart() {
        let exit = |status: Value| {
            let status = json!({"containerStatuses": [status]});
            let pod = json!({"metadata": {}, "spec": {"containers": []}, "status": status});
            exit_of(&pod_problem::decode(&pod).unwrap())
        };
        let restarted =
            |exit: Value| json!({"state": {"running": {}}, "lastState": {"terminated": exit}});
        assert_eq!(exit(json!({"state": {"running": {}}})), None);
        for (status, expected) in [
            (json!({"state": {"terminated": {"exitCode": 3}}}), "exited with code 3"),
            (restarted(json!({"exitCode": 0})), "must keep running"),
            (restarted(json!({"exitCode": 137, "reason": "OOMKilled"})), "out of memory"),
            (restarted(json!({"exitCode": 128, "message": "no such file"})), "128: no such file"),
        ] {
            assert!(exit(status).unwrap().contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_site_works_if_any_node_serves_its_routes() {
        let state = |problems: &[Problem], addresses: &[Value]| {
            let mut annotations = ingress_problem::annotations(problems);
            annotations.retain(|_, value| value.is_some());
            let ingress = json!({
                "metadata": {"annotations": annotations},
                "status": {"loadBalancer": {"ingress": addresses}},
            });
            match site_state(&ingress) {
                State::Working(warning) => Ok(warning),
                State::Blocked(cause, _) => Err(cause),
                _ => panic!("neither"),
            }
        };
        let served = [json!({"ip": "192.0.2.1"})];
        let of_node = ProblemKind::NodeUnavailable.with("node a: nginx has the port");
        let taken = ProblemKind::PathConflict.with("the older Ingress default/blog has blog.test/");
        let both = [of_node.clone(), taken.clone()];

        assert_eq!(state(&[], &served), Ok(None));
        assert_eq!(state(&both[..1], &served), Ok(Some(of_node.text.clone())));
        assert_eq!(state(&both[..1], &[]), Err(of_node.text));
        assert!(state(&[], &[]).is_err());
        assert_eq!(state(&both, &served), Err(taken.text));
        assert_eq!(state(&[ProblemKind::Unknown.with("why")], &served), Ok(Some("why".to_owned())));
    }
}
