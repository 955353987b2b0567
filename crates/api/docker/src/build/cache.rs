//! The build cache in `docker system df` and `docker builder prune`.

use std::collections::BTreeMap;

use http::Response;
use jiff::Timestamp;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::{engine, respond};
use pontoon_http::Body;
use pontoon_image::{CacheKind, CacheRecord};
use serde_json::{Value, json};

use crate::server::DockerServer;
use crate::system::record_prune;

/// `docker system prune` passes its labels on, which no entry has.
const FILTERS: &[&str] = &["id", "type", "description", "until", "unused-for", "label", "label!"];

/// As long as BuildKit's IDs.
pub(super) fn id_of(record: &CacheRecord) -> String {
    record.key.hex()[..25].to_owned()
}

/// BuildKit's name for the kind of an entry.
pub(super) fn type_of(record: &CacheRecord) -> &'static str {
    match record.kind {
        CacheKind::Step => "regular",
        CacheKind::Mount => "exec.cachemount",
        CacheKind::Context => "source.local",
    }
}

/// Whether an entry matches the filters by its fields.
pub(super) fn matches(filters: &Filters, record: &CacheRecord) -> bool {
    filters.patterns("id", &id_of(record))
        && filters.any("type", |wanted| wanted == type_of(record))
        && filters.patterns("description", &record.description)
}

/// The entries for `docker system df`.
pub(crate) async fn usage(server: &DockerServer) -> DockerResult<Value> {
    let time = |time| engine::time(Timestamp::try_from(time).ok());
    let view = |record: &CacheRecord| {
        json!({
            "ID": id_of(record),
            "Type": type_of(record),
            "Description": record.description,
            "InUse": record.is_in_use,
            "Shared": false,
            "Size": record.size,
            "CreatedAt": time(record.created),
            "LastUsedAt": time(record.last_used),
            "UsageCount": record.uses,
        })
    };
    Ok(server.builder.cache().await.map_err(DockerError::internal)?.iter().map(view).collect())
}

/// `POST /build/prune`.
pub(super) async fn prune(
    server: &DockerServer,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let text = call.parameter("filters").map(|text| text.replace("\"unused-for\"", "\"until\""));
    let filters = Filters::parse(text.as_deref(), FILTERS)?;
    filters.prune(&BTreeMap::new(), None)?;

    let bytes = |name| {
        call.parameter(name)
            .map_or(Ok(0), str::parse::<i64>)
            .map_err(|_| DockerError::bad_request(format!("{name} is not a number")))
    };
    let space = [
        bytes("keep-storage")?.max(bytes("reserved-space")?),
        bytes("max-used-space")?,
        bytes("min-free-space")?,
    ];
    let is_wanted = move |record: &CacheRecord| {
        let last_used = Timestamp::try_from(record.last_used).ok();
        matches(&filters, record) && filters.prune(&BTreeMap::new(), last_used).unwrap_or(false)
    };

    let removed = remove(server, Box::new(is_wanted), space).await?;
    let ids: Vec<String> = removed.iter().map(id_of).collect();
    respond::json(
        &json!({"CachesDeleted": ids, "SpaceReclaimed": removed.iter().map(|one| one.size).sum::<u64>()}),
    )
}

/// Removes entries. The sizes are those of `--reserved-space`, `--max-used-space` and
/// `--min-free-space`.
pub(super) async fn remove(
    server: &DockerServer,
    is_wanted: Box<dyn Fn(&CacheRecord) -> bool + Send>,
    [reserved, most_used, least_free]: [i64; 3],
) -> DockerResult<Vec<CacheRecord>> {
    if least_free > 0 {
        return Err(DockerError::unsupported(
            "--min-free-space is not supported; use --max-used-space",
        ));
    }

    let kept_bytes = u64::try_from(reserved.max(most_used)).ok().filter(|bytes| *bytes > 0);
    let removed =
        server.builder.prune(is_wanted, kept_bytes).await.map_err(DockerError::internal)?;
    record_prune(server, "builder", removed.iter().map(|record| record.size).sum());
    Ok(removed)
}
