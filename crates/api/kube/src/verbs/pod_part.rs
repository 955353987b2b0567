//! The pod subresources that change what runs in a pod on its node: `ephemeralcontainers`, by which
//! `kubectl debug` adds containers, and `resize`.

use http::Response;
use pontoon_http::Body;
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;

use crate::call::ResourceCall;

use super::{container, node_client, not_implemented, read, write};

/// What the subresource changes, and the first protocol version that has it. Earlier nodes ignore
/// the change, and earlier managers refuse any other change of such a pod.
pub(super) struct PodPart {
    name: &'static str,
    protocol: u32,
}

pub(super) const EPHEMERAL_CONTAINERS: PodPart =
    PodPart { name: "ephemeral containers", protocol: 4 };
pub(super) const RESIZE: PodPart = PodPart { name: "changes of a pod's resources", protocol: 5 };

pub(super) async fn update(call: ResourceCall, part: &PodPart) -> Result<Response<Body>, Status> {
    check_versions(&call, part).await?;
    write::update(call).await
}

pub(super) async fn patch(call: ResourceCall, part: &PodPart) -> Result<Response<Body>, Status> {
    check_versions(&call, part).await?;
    write::patch(call).await
}

/// Fails if a manager, or the pod's node, runs an earlier version.
async fn check_versions(call: &ResourceCall, part: &PodPart) -> Result<(), Status> {
    let protocol = call.objects().store().protocol();
    if protocol < part.protocol {
        return Err(not_implemented(format!(
            "the managers use protocol version {protocol}, but {} need {}: \
             upgrade all managers; an hour later they use the newer version",
            part.name, part.protocol
        )));
    }
    let pod = call.objects().get(PODS, call.target.namespace(), call.target.name()).await?;
    let pod = read::value(&pod)?;
    let Some(node) = container::node(&pod) else { return Ok(()) };
    node_client::check_protocol(call, node, part.protocol, part.name)
}
