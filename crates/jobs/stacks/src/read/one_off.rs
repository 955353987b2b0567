//! The pod of a [one-off task](pontoon_model::one_off), and what it takes to enter any task. Pure.
//!
//! The pod is made from the template of the running service. It has no controller, which would
//! start it again, and none of the labels, names and ports by which traffic finds the service.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pontoon_cache::{Cache, CachedObject};
use pontoon_controllers::volumes::{pins_of, records_named};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec;
use pontoon_model::docker::{self, ContainerSettings, Healthcheck};
use pontoon_model::docker_volumes::{VolumeUse, mounted_by};
use pontoon_model::grant::{ANY, GrantKind, Grants};
use pontoon_model::names::{
    ANNOTATION_AUTO_REMOVE, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, ANNOTATION_DRAIN_TIMEOUT,
    ANNOTATION_NETWORKS, ANNOTATION_ONE_OFF_UNTIL, ANNOTATION_RESTART, ANNOTATION_SERVICE_UID,
    JOB_COMPLETION_INDEX, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK,
};
use pontoon_model::networks::parse_requests;
use pontoon_model::one_off::{OneOffCommand, lease_from};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::JOBS;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::only_node;
use serde_json::{Value, json};

use crate::read::needs::{ImageNames, Scope};
use crate::shared::workloads::own_name;

/// A pod's service is at most so many owners away.
const OWNERS_MAX: usize = 2;

/// The grants that a task's pod uses; `None` unless a service of the stack owns the pod.
#[must_use]
pub fn needs_of_task(
    stack: &StackName,
    pod: &Pod,
    names: ImageNames,
    cache: &Cache,
) -> Option<Grants> {
    let owner = pod.metadata.owner_references.as_ref()?.first()?;
    let owners = std::iter::successors(cache.by_uid(&owner.uid), |(_, owner)| {
        cache.by_uid(owner.controller()?)
    });
    let label = stack.label();
    owners
        .take(OWNERS_MAX)
        .find(|(_, owner)| owner.meta().labels.get(LABEL_DOCKER_STACK) == Some(&label))?;

    let template = json!({"metadata": {"annotations": pod.metadata.annotations}, "spec": pod.spec});
    let metadata = json!({"name": owner.name, "namespace": stack.namespace});
    let workload = json!({"metadata": metadata, "spec": {"template": template}});
    let mut needs = Scope::of_existing(stack, names, cache).of_workload(JOBS, &workload, cache);
    if is_beyond_compose(pod.spec.as_ref()?, &pod.metadata) {
        needs.extend([GrantKind::Secret.of(ANY), GrantKind::Volume.of(ANY)]);
    }
    Some(needs)
}

/// Whether `kubectl` has given a pod a token or a volume for which there is no grant.
fn is_beyond_compose(spec: &PodSpec, meta: &ObjectMeta) -> bool {
    let settings: ContainerSettings =
        docker::annotation(meta.annotations.as_ref(), ANNOTATION_CONTAINER).unwrap_or_default();
    let is_known = |volume: &Volume| {
        let named = settings.volumes.get(&volume.name);
        if let Some(claim) = &volume.persistent_volume_claim {
            return named.is_some_and(|named| object_name(&named.name) == claim.claim_name);
        }
        if let Some(projected) = &volume.projected {
            let mut sources = projected.sources.iter().flatten();
            return sources.all(|source| source.secret.is_some() || source.config_map.is_some());
        }
        named.is_some()
            || volume.host_path.is_some()
            || volume.empty_dir.is_some()
            || volume.secret.is_some()
            || volume.config_map.is_some()
    };
    spec.automount_service_account_token != Some(false)
        || !spec.volumes.iter().flatten().all(is_known)
}

/// The pod that runs a command like a task of this service; `None` if that has no container.
#[must_use]
pub fn pod_for(
    service: &CachedObject,
    command: &OneOffCommand,
    cache: &Cache,
    now: Timestamp,
) -> Option<Pod> {
    let (template, meta) = (spec::pod_template(service)?, service.meta());
    let spec = spec_for(template.spec.clone()?, command)?;
    let slot = model_task(service, cache).and_then(|task| docker::task_slot(&task.metadata));

    let mut annotations = template.metadata.as_ref()?.annotations.clone()?;
    let settings = docker::annotation(Some(&annotations), ANNOTATION_CONTAINER)?;
    let settings = json!(settings_for(settings, &spec, own_name(service))).to_string();
    remove_aliases(&mut annotations);
    annotations.remove(ANNOTATION_DOCKER_NAME);
    annotations.remove(ANNOTATION_RESTART);
    let added = [
        (ANNOTATION_CONTAINER, settings.as_str()),
        (ANNOTATION_ONE_OFF_UNTIL, &lease_from(now)),
        (ANNOTATION_AUTO_REMOVE, "true"),
        (ANNOTATION_DRAIN_TIMEOUT, "0"),
        (ANNOTATION_SERVICE_UID, &meta.uid),
        // This fills `{{.Task.Slot}}` in the names of volumes, without claiming them for a slot.
        (JOB_COMPLETION_INDEX, slot.unwrap_or(first_slot(service))),
    ];
    annotations.extend(added.map(|(name, value)| (name.to_owned(), value.to_owned())));

    let owner = OwnerReference {
        api_version: service.object.resource.api_version(),
        kind: service.object.resource.kind.to_owned(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        ..OwnerReference::default()
    };
    // No workload has an underscore in its name, so no Service selects this.
    let label = (LABEL_DOCKER_SERVICE.to_owned(), format!("{:.50}_exec", meta.name));
    let metadata = ObjectMeta {
        generate_name: Some(format!("{:.50}-exec-", meta.name)),
        namespace: meta.namespace.clone(),
        labels: Some([label].into()),
        annotations: Some(annotations),
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };
    Some(Pod { metadata, spec: Some(spec), status: None })
}

/// Replicas count from 1. Jobs and global services have no slots.
fn first_slot(service: &CachedObject) -> &'static str {
    let kind = spec::WorkloadKind::of(service.object.resource);
    if kind == Some(spec::WorkloadKind::Deployment) { "1" } else { "0" }
}

/// Only the service's own container stays. The command replaces its entrypoint, as with `exec`: one
/// that ignores its arguments would start a second server on the same data.
fn spec_for(mut spec: PodSpec, command: &OneOffCommand) -> Option<PodSpec> {
    spec.containers.truncate(1);
    let container = spec.containers.first_mut()?;
    // Kubernetes would expand `$(NAME)`.
    container.command = Some(command.command.iter().map(|word| word.replace('$', "$$")).collect());
    (container.args, container.ports) = (None, None);
    (container.stdin, container.stdin_once) = (Some(command.stdin), Some(command.stdin));
    container.tty = Some(command.tty);
    (container.startup_probe, container.readiness_probe) = (None, None);
    (container.liveness_probe, container.lifecycle) = (None, None);

    let mounts = container.volume_mounts.iter().flatten();
    let mounted = BTreeSet::from_iter(mounts.map(|mount| mount.name.clone()));
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| mounted.contains(&volume.name));
    }
    Some(PodSpec { hostname: None, restart_policy: Some("Never".to_owned()), ..spec })
}

fn settings_for(
    mut settings: ContainerSettings,
    spec: &PodSpec,
    service: &str,
) -> ContainerSettings {
    settings.labels.retain(|name, _| name == LABEL_DOCKER_STACK);
    settings.volumes.retain(|name, _| spec.volumes.iter().flatten().any(|kept| kept.name == *name));
    for volume in settings.volumes.values_mut() {
        volume.name = with_service_name(&volume.name, service);
    }

    ContainerSettings {
        hostname: None,
        healthcheck: Some(Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() }),
        // As process 1, the command would ignore Ctrl-C.
        init: true,
        // The output may be a dump of a database, and logs have more readers.
        no_log: true,
        expected_port: None,
        any_host_ports: Vec::new(),
        sidecars: BTreeMap::new(),
        compose: settings.compose.map(|compose| Box::new(compose.for_command())),
        ..settings
    }
}

/// Fills `{{.Service.Name}}`, for which the pod has another value.
fn with_service_name(text: &str, service: &str) -> String {
    let fill = |part: &str| match part.strip_suffix("}}").and_then(|part| part.split_once("{{")) {
        Some((before, field)) if field.trim() == ".Service.Name" => format!("{before}{service}"),
        _ => part.to_owned(),
    };
    text.split_inclusive("}}").map(fill).collect()
}

fn remove_aliases(annotations: &mut BTreeMap<String, String>) {
    let Some(text) = annotations.get_mut(ANNOTATION_NETWORKS) else { return };
    let mut requests = parse_requests(text).unwrap_or_default();
    for request in &mut requests {
        request.aliases.clear();
        request.ips.clear();
    }
    *text = json!(requests).to_string();
}

/// The task whose volumes the command gets: one that runs, in the lowest slot.
fn model_task<'c>(service: &'c CachedObject, cache: &'c Cache) -> Option<&'c Pod> {
    let namespace = service.meta().namespace.as_deref()?;
    let tasks = cache.pods_labelled(namespace, spec::pod_labels(service)?);
    let task = tasks.filter(|task| task.node_name().is_some()).min_by_key(|task| {
        let slot = docker::task_slot(&task.metadata).and_then(|slot| slot.parse::<u32>().ok());
        (task.is_finished(), task.is_terminating(), slot)
    });
    task.map(|task| &**task)
}

/// The node on which a pod of [`pod_for`] finds the service's data, if the node matters.
#[must_use]
pub fn node_with_data(service: &CachedObject, pod: &Pod, cache: &Cache) -> Option<String> {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let has_data = docker::local_volume(&pod.metadata).is_some()
        || volumes
            .any(|volume| volume.host_path.is_some() || volume.persistent_volume_claim.is_some());
    let task = model_task(service, cache).filter(|_| has_data);
    let of_task = task.and_then(|task| task.node_name()).map(str::to_owned);
    if task.is_some_and(|task| !task.is_finished()) {
        return of_task;
    }

    let named = mounted_by(pod, "", None);
    let records = named.iter().flat_map(|volume| records_named(cache, &volume.name));
    let last_used = records.max_by_key(|record| {
        let used = VolumeUse::of(record);
        (used.slots.into_values().max(), used.bytes)
    });
    last_used.and_then(|record| only_node(&record).map(str::to_owned)).or(of_task).or_else(|| {
        let meta = service.meta();
        let stack =
            StackName::of_label(meta.namespace.as_deref()?, meta.labels.get(LABEL_DOCKER_STACK)?)?;
        pins_of(cache, &stack)?.remove(own_name(service))?.nodes.pop_first()
    })
}

/// Keeps a pod on one node. The scheduler still checks the node.
pub fn restrict_to_node(pod: &mut Value, node: &str) {
    let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});

    let affinity = &mut pod["spec"]["affinity"]["nodeAffinity"];
    let terms =
        &mut affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    if terms.is_null() {
        *terms = json!([{}]);
    }
    for term in terms.as_array_mut().into_iter().flatten() {
        let present = term["matchFields"].as_array().into_iter().flatten();
        term["matchFields"] = present.chain([&field]).cloned().collect();
    }
}
