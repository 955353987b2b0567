//! Keeps the tasks of a stack's service on the nodes that have its host paths.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, Key};
use pontoon_model::docker::{self};
use pontoon_model::names::{ANNOTATION_PINS, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{DAEMON_SETS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_model::stack_volumes::{Pin, Pins};

use super::groups::service_of;
use crate::failover;
use crate::task_history::workload_of;

/// `None` for a stack whose host paths were never located.
#[must_use]
pub fn pins_of(cache: &Cache, stack: &StackName) -> Option<Pins> {
    let entry = cache.entry(&Key::new(STACKS, Some(&stack.namespace), &stack.name))?;
    docker::annotation(Some(&entry.meta().annotations), ANNOTATION_PINS)
}

/// The pin of the service that this pod is a task of.
#[must_use]
pub fn pin_of(cache: &Cache, pod: &Pod) -> Option<Pin> {
    pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let (_, workload) = workload_of(pod, cache).filter(|(key, _)| !key.is(DAEMON_SETS))?;
    let service = service_of(cache, workload);
    let meta = service.meta();
    let stack =
        StackName::of_label(meta.namespace.as_deref()?, meta.labels.get(LABEL_DOCKER_STACK)?)?;
    let pin =
        pins_of(cache, &stack)?.remove(docker::docker_name(&meta.name, Some(&meta.annotations)));
    pin.filter(|_| failover::waits_for_node(service))
}

/// The nodes on which a pinned task may start, and why.
pub(super) fn limit(cache: &Cache, pod: &Pod) -> Option<(Vec<String>, String)> {
    // After the restore of a cluster on other servers, only data is worth waiting for.
    let pin = pin_of(cache, pod).filter(|pin| {
        !pin.data.is_empty() || pin.nodes.iter().any(|node| cache.node(node).is_some())
    })?;
    // On a shared file system, a writer moves only once its last task is known to have stopped.
    let service = pod.metadata.labels.as_ref()?.get_key_value(LABEL_DOCKER_SERVICE)?;
    let labels = BTreeMap::from([(service.0.clone(), service.1.clone())]);
    let tasks = cache.pods_labelled(pod.metadata.namespace.as_deref()?, &labels);
    let writer = tasks
        .filter(|task| !task.is_finished())
        .filter_map(|task| task.node_name())
        .find(|node| pin.nodes.contains(*node));
    let nodes = match writer.filter(|_| !pin.data.is_empty()) {
        Some(node) => vec![node.to_owned()],
        None => Vec::from_iter(pin.nodes),
    };
    let what = pin.data.first().or(pin.needs.first()).map_or("its data", String::as_str);
    let why = format!("waiting for node {}, which has {what}", nodes.first()?);
    Some((nodes, why))
}
