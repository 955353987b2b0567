//! The calls about the builder itself: what it is, and its cache.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use pontoon_docker_types::engine::{PONTOON_VERSION, image_architecture};
use pontoon_docker_types::filters::Filters;
use pontoon_engine::networks::default_network;
use pontoon_grpc::{GrpcCall, GrpcStatus, HttpResponse, error_response, frame, stream_response};
use pontoon_image::{CacheKind, CacheRecord};
use serde_json::json;

use super::messages::{
    Capability, DiskUsageResponse, InfoResponse, Platform, PongResponse, PruneRequest, UsageRecord,
    Version, Worker, WorkersResponse, failure, signed,
};
use super::only_request;
use crate::build::cache;
use crate::server::DockerServer;

/// What a client may do in a job.
const FRONTEND_CAPABILITIES: [&str; 10] = [
    "solve.base",
    "solve.inlinereturn",
    "return",
    "returnmap",
    "proto.refarray",
    "reference.output",
    "frontend.inputs",
    "frontend.caps",
    "gateway.solve.evaluate",
    "gateway.evaluate",
];
/// Clients check the second before they pass sizes to `Prune`.
const GRAPH_CAPABILITIES: [&str; 2] = ["exporter.multiple", "gc.freespacefilter"];

fn version() -> Option<Version> {
    Some(Version { package: "pontoon".to_owned(), version: PONTOON_VERSION.to_owned() })
}

pub(super) fn info() -> InfoResponse {
    InfoResponse { version: version() }
}

/// The worker has no label for containerd's snapshotter. So buildx itself refuses several platforms,
/// attestations and the export of caches, and pushes by Docker's API.
fn worker() -> Worker {
    let platforms =
        vec![Platform { architecture: image_architecture().to_owned(), os: "linux".to_owned() }];
    Worker { id: "pontoon".to_owned(), labels: BTreeMap::new(), platforms, version: version() }
}

pub(super) async fn workers(server: &DockerServer) -> Result<WorkersResponse, GrpcStatus> {
    let mut worker = worker();
    // For `--add-host NAME:host-gateway`. A build that does not need the network works without it.
    if let Ok(network) = default_network(&server.engine).await {
        let label = "org.mobyproject.buildkit.worker.moby.host-gateway-ip".to_owned();
        worker.labels.insert(label, network.bridge.address.addr().to_string());
    }
    Ok(WorkersResponse { workers: vec![worker] })
}

pub(super) fn capabilities() -> PongResponse {
    let enabled = |ids: &[&str]| {
        ids.iter().map(|id| Capability { id: (*id).to_owned(), enabled: true }).collect()
    };
    PongResponse {
        frontend: enabled(&FRONTEND_CAPABILITIES),
        graph: enabled(&GRAPH_CAPABILITIES),
        workers: vec![worker()],
    }
}

pub(super) async fn disk_usage(
    server: &DockerServer,
    request: PruneRequest,
) -> Result<DiskUsageResponse, GrpcStatus> {
    let filters = parse_filters(&request.filters)?;
    let records = server.builder.cache().await.map_err(failure)?;
    Ok(DiskUsageResponse {
        records: records.iter().filter(|one| cache::matches(&filters, one)).map(usage).collect(),
    })
}

pub(super) async fn prune(server: &DockerServer, call: GrpcCall) -> HttpResponse {
    let pruning = async {
        let request: PruneRequest = only_request(call).await?;
        let filters = parse_filters(&request.filters)?;
        let unused = Duration::from_nanos(request.keep_duration.unsigned_abs());
        let is_wanted = move |record: &CacheRecord| {
            let age = SystemTime::now().duration_since(record.last_used).unwrap_or_default();
            age >= unused && cache::matches(&filters, record)
        };

        let space = [request.reserved_space, request.max_used_space, request.min_free_space];
        cache::remove(server, Box::new(is_wanted), space).await.map_err(failure)
    };

    match pruning.await {
        Ok(removed) => {
            stream_response(stream::iter(removed).map(|record| Ok(frame(&usage(&record)))).boxed())
        }
        Err(status) => error_response(&status),
    }
}

/// Parses conditions such as `type==regular,id~=abc`.
fn parse_filters(texts: &[String]) -> Result<Filters, GrpcStatus> {
    let mut filters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for condition in texts.iter().flat_map(|text| text.split(',')).filter(|text| !text.is_empty()) {
        let parts = condition.split_once("==").or_else(|| condition.split_once("~="));
        let (field, value) =
            parts.ok_or_else(|| failure(format!("the filter {condition} is not supported")))?;
        filters.entry(field).or_default().push(value);
    }
    Filters::parse(Some(&json!(filters).to_string()), &["id", "type", "description"])
        .map_err(failure)
}

fn usage(record: &CacheRecord) -> UsageRecord {
    UsageRecord {
        id: cache::id_of(record),
        mutable: record.kind != CacheKind::Step,
        in_use: record.is_in_use,
        size: signed(record.size),
        created_at: Some(record.created.into()),
        last_used_at: Some(record.last_used.into()),
        usage_count: signed(record.uses),
        description: record.description.clone(),
        record_type: cache::type_of(record).to_owned(),
    }
}
