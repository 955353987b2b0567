//! Jobs: a `Control.Solve` from its beginning to the export, and the calls that belong to it.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use pontoon_builder::{BuiltImage, Reporter};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::id;
use pontoon_grpc::{GrpcCall, GrpcStatus, HttpResponse, error_response, frame, stream_response};
use pontoon_image::{Digest, ImageReference};
use prost::Message;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::client::SessionClient;
use super::messages::{
    Definition, Empty, Exporter, JobRequest, JobResponse, Name, Operation, Reference,
    ReturnRequest, SolveRequest, SolveResponse, SolveResult, failure,
};
use super::state::{Job, JobState};
use super::status::Vertices;
use super::table::Registration;
use super::{frontend, only_request};
use crate::build::{CACHE_WARNING, export, parse_names, unsupported};
use crate::server::DockerServer;

/// How long a job is known after its end. A client may ask for the status of a short one only then.
const LINGER: Duration = Duration::from_secs(10);
/// The attributes of an exporter that change nothing here, or that the client carries out.
const PLAIN_ATTRIBUTES: [&str; 6] =
    ["name", "push", "load", "unpack", "oci-artifact", "prefer-image-digest"];
/// The prefix of a source in a graph that is the result of a job: `JOB/RESULT` follows.
const RESULT_SCHEME: &str = "pontoon-build://";

/// Ends a job when it is dropped, as it is if the client disconnects.
struct Running(Arc<Job>, Option<Registration<Job>>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ended.cancel();
        let mut state = self.0.state();
        *state = JobState { events: state.events.take(), ..JobState::default() };

        let registration = self.1.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(tokio::time::sleep(LINGER).map(|()| drop(registration)).boxed());
        }
    }
}

/// `Control.Solve`.
pub(super) async fn run(
    server: &DockerServer,
    request: JobRequest,
) -> Result<JobResponse, GrpcStatus> {
    let ((reporter, events), (returned, returning)) = (Reporter::channel(), oneshot::channel());
    let state = JobState {
        reporter: Some(reporter.clone()),
        events: Some(events),
        returned: Some(returned),
        ..JobState::default()
    };
    let job = Arc::new(Job {
        session: request.session.clone(),
        allows_host_network: request.entitlements.iter().any(|name| name == "network.host"),
        has_policy: !request.source_policy_session.is_empty(),
        ended: CancellationToken::new(),
        state: Mutex::new(state),
    });
    let registration = server.buildkit.jobs.insert(request.id.clone(), Arc::clone(&job));
    let registration = registration
        .ok_or_else(|| failure("the build's ID is taken, or there are too many builds"))?;
    let _running = Running(Arc::clone(&job), Some(registration));

    let names = exported_names(&request).map_err(failure)?;
    if request.cache.is_some_and(|cache| !cache.exports.is_empty() || !cache.imports.is_empty()) {
        reporter.warn(CACHE_WARNING).await;
    }

    let built = if request.frontend.is_empty() {
        let ReturnRequest { result, error } = returning.await.map_err(failure)?;
        error.map_or(Ok(()), |error| Err(failure(error.message)))?;
        result.and_then(|result| job.state().results.get(&result.reference?.id).cloned())
    } else {
        let JobRequest { frontend, options, .. } = request;
        Some(
            build(server, &job, SolveRequest { frontend, options, ..SolveRequest::default() })
                .await?,
        )
    };
    let (Some(built), Some(names)) = (built, names) else { return Ok(JobResponse::default()) };

    let id = export(server, &built, &names, &reporter).await.map_err(failure)?.to_string();
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let exported = [
        ("containerimage.digest", id.clone()),
        ("containerimage.config.digest", id),
        ("image.name", names.join(",")),
    ];
    Ok(JobResponse {
        exported: exported.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
    })
}

/// Checks a job. Returns the names of its image; `None` if it only fills the cache.
fn exported_names(request: &JobRequest) -> DockerResult<Option<Vec<ImageReference>>> {
    if request.definition.as_ref().is_some_and(|graph| !graph.operations.is_empty()) {
        return Err(unsupported("a build graph (LLB)"));
    }
    if request.source_policy.is_some() {
        return Err(unsupported("a policy for sources"));
    }

    // Clients repeat their first exporter in the fields from before there could be several.
    let only = Exporter {
        kind: request.only_exporter.clone(),
        attributes: request.only_exporter_attributes.clone(),
    };
    let only = Some(&only).filter(|only| !only.kind.is_empty() && request.exporters.is_empty());
    let mut names: Option<Vec<ImageReference>> = None;
    for Exporter { kind, attributes } in request.exporters.iter().chain(only) {
        if kind != "moby" {
            return Err(unsupported(&format!("--output type={kind}")));
        }
        if let Some(name) =
            attributes.keys().find(|name| !PLAIN_ATTRIBUTES.contains(&name.as_str()))
        {
            return Err(unsupported(&format!("the output's attribute {name}")));
        }
        let listed = attributes.get("name").map_or("", String::as_str).split(',');
        names.get_or_insert_default().extend(parse_names(listed)?);
    }
    Ok(names)
}

async fn find(server: &DockerServer, id: &str) -> Result<Arc<Job>, GrpcStatus> {
    server.buildkit.jobs.get(id).await.ok_or_else(|| failure(format!("build {id} not found")))
}

/// `Control.Status`.
pub(super) async fn status(server: &DockerServer, call: GrpcCall) -> HttpResponse {
    let taking = async {
        let events =
            find(server, &only_request::<Name>(call).await?.name).await?.state().events.take();
        events.ok_or_else(|| failure("another client follows this build"))
    };
    let mut events = match taking.await {
        Ok(events) => events,
        Err(status) => return error_response(&status),
    };

    let mut vertices = Vertices::default();
    let events = stream::poll_fn(move |context| events.poll_recv(context));
    stream_response(events.map(move |event| Ok(frame(&vertices.status(event)))).boxed())
}

/// `LLBBridge.Solve`.
pub(super) async fn solve(
    server: &DockerServer,
    job_id: &str,
    request: SolveRequest,
) -> Result<SolveResponse, GrpcStatus> {
    let job = find(server, job_id).await?;
    let built = job
        .ended
        .run_until_cancelled(build(server, &job, request))
        .await
        .ok_or_else(has_ended)??;

    let id = id::random();
    let mut state = job.state();
    state.reporter.as_ref().ok_or_else(has_ended)?;
    state.results.insert(id.clone(), built);

    let reference =
        Reference { definition: Some(graph_of(format!("{RESULT_SCHEME}{job_id}/{id}"))), id };
    Ok(SolveResponse { result: Some(SolveResult { reference: Some(reference) }) })
}

/// `LLBBridge.Return`.
pub(super) async fn finish(
    server: &DockerServer,
    job_id: &str,
    request: ReturnRequest,
) -> Result<Empty, GrpcStatus> {
    let returned = find(server, job_id).await?.state().returned.take();
    // A job that has ended has its own error.
    drop(returned.map(|returned| returned.send(request)));
    Ok(Empty {})
}

fn has_ended() -> GrpcStatus {
    failure("the build has ended")
}

async fn build(
    server: &DockerServer,
    job: &Job,
    request: SolveRequest,
) -> Result<BuiltImage, GrpcStatus> {
    let reporter = job.state().reporter.clone().ok_or_else(has_ended)?;
    let (mut build, contexts) =
        frontend::parse(&request.frontend, request.options).map_err(failure)?;
    // buildx announces a policy for every archive, because it cannot inspect the archive.
    if job.has_policy && contexts.upload.is_none() {
        return Err(failure(unsupported("a policy for sources")));
    }
    build.allows_host_network = job.allows_host_network;
    for (name, graph) in request.inputs {
        build.inputs.insert(format!("input:{name}"), result_of(server, &graph).await?);
    }

    let (client, dockerfile) =
        SessionClient::open(server, &job.session, contexts).await.map_err(failure)?;
    if job.has_policy && client.has_policy_file {
        return Err(failure(unsupported("a policy for sources")));
    }
    build.dockerfile = dockerfile;
    server.builder.build(build, &client, &reporter).await.map_err(failure)
}

/// A graph with one source. A client sends it back if another target of `bake` uses the result.
fn graph_of(source: String) -> Definition {
    let source =
        Operation { source: Some(Name { name: source }), ..Operation::default() }.encode_to_vec();
    let name = Digest::of(&source).to_string();
    let metadata = [(name.clone(), Empty {})].into();

    let end = Operation { inputs: vec![Name { name }], source: None };
    Definition { operations: vec![source, end.encode_to_vec()], metadata }
}

/// The result for which [`graph_of`] has made a graph.
async fn result_of(server: &DockerServer, graph: &Definition) -> Result<BuiltImage, GrpcStatus> {
    let source =
        graph.operations.iter().find_map(|bytes| Operation::decode(&bytes[..]).ok()?.source);
    let source = source.unwrap_or_default().name;
    let ids = source.strip_prefix(RESULT_SCHEME).and_then(|ids| ids.split_once('/'));
    let (job, result) =
        ids.ok_or_else(|| failure(unsupported("a context from a Git repository or a URL")))?;

    let built = find(server, job).await?.state().results.get(result).cloned();
    built.ok_or_else(has_ended)
}
