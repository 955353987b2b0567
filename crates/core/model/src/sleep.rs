//! How the objects of a sleeping stack are marked.

use std::ops::RangeInclusive;

use k8s_openapi::api::apps::v1::Deployment;

/// On a Deployment, from before its stack falls asleep until all of it is awake: the number of its
/// replicas. Nodes hold the requests for it meanwhile.
pub const ANNOTATION_SLEEPING_REPLICAS: &str = "pontoon.io/sleeping-replicas";
/// Beside that mark, on a service without a site whose tasks had a TCP port open.
pub const ANNOTATION_SLEEPING_SERVER: &str = "pontoon.io/sleeping-server";
/// On the EndpointSlices of such a Deployment: the names of its volumes in Docker, separated by
/// commas. Nodes count them as in use.
pub const ANNOTATION_SLEEPING_VOLUMES: &str = "pontoon.io/sleeping-volumes";
/// On a Stack: any text. A change counts as a request for its sites.
pub const ANNOTATION_WAKE: &str = "pontoon.io/wake";

/// How long a stack may be told to stay awake without a request.
pub const SLEEP_AFTER_SECONDS: RangeInclusive<u32> = 3..=7 * 86_400;

#[must_use]
pub fn is_marked(deployment: &Deployment) -> bool {
    mark(deployment).is_some()
}

/// The number of replicas that a Deployment has while its stack is awake.
#[must_use]
pub fn awake_replicas(deployment: &Deployment) -> i32 {
    match deployment.spec.replicas.unwrap_or(1) {
        0 => mark(deployment).and_then(|mark| mark.parse::<i32>().ok()).unwrap_or(0).max(0),
        replicas => replicas,
    }
}

fn mark(deployment: &Deployment) -> Option<&String> {
    deployment.metadata.annotations.as_ref()?.get(ANNOTATION_SLEEPING_REPLICAS)
}
