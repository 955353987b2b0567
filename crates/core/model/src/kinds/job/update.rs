//! Which fields of a Job can change.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Affinity, PodSpec, PodTemplateSpec};

use crate::docker::job_iteration;
use crate::validate::{ErrorList, SPEC};

pub(super) fn check(new: &Job, old: &Job, errors: &mut ErrorList) {
    let (Some(new_spec), Some(old_spec)) = (&new.spec, &old.spec) else { return };
    errors.immutable(&SPEC.child("selector"), &new_spec.selector, &old_spec.selector);
    if job_iteration(&new.metadata) > job_iteration(&old.metadata) {
        // The Job runs again, as a job service of Docker does after an update.
        return;
    }
    check_completions(new_spec, old_spec, errors);
    errors.immutable(
        &SPEC.child("completionMode"),
        &new_spec.completion_mode,
        &old_spec.completion_mode,
    );
    errors.immutable(
        &SPEC.child("podFailurePolicy"),
        &new_spec.pod_failure_policy,
        &old_spec.pod_failure_policy,
    );
    errors.immutable(
        &SPEC.child("backoffLimitPerIndex"),
        &new_spec.backoff_limit_per_index,
        &old_spec.backoff_limit_per_index,
    );
    errors.immutable(&SPEC.child("managedBy"), &new_spec.managed_by, &old_spec.managed_by);
    errors.immutable(
        &SPEC.child("successPolicy"),
        &new_spec.success_policy,
        &old_spec.success_policy,
    );
    let mut allowed = old_spec.template.clone();
    if old_spec.suspend == Some(true) {
        allow_resources(&mut allowed, &new_spec.template);
        let has_started = old.status.as_ref().is_some_and(|status| status.start_time.is_some());
        if !has_started {
            allow_scheduling(&mut allowed, &new_spec.template);
        }
    }
    errors.immutable(&SPEC.child("template"), &new_spec.template, &allowed);
}

/// An Indexed Job can be scaled, by both numbers together.
fn check_completions(new: &JobSpec, old: &JobSpec, errors: &mut ErrorList) {
    let at = SPEC.child("completions");
    if new.completion_mode.as_deref() != Some("Indexed") {
        errors.immutable(&at, &new.completions, &old.completions);
    } else if new.completions != old.completions && new.completions != new.parallelism {
        let why = "can only be modified in tandem with spec.parallelism";
        errors.invalid(&at, new.completions, why);
    }
}

/// Takes over the containers' resources, which can change while the Job is suspended.
fn allow_resources(allowed: &mut PodTemplateSpec, new: &PodTemplateSpec) {
    let (Some(allowed), Some(new)) = (&mut allowed.spec, &new.spec) else { return };
    let containers = |pod: &PodSpec| {
        let init_containers = pod.init_containers.clone().unwrap_or_default();
        pod.containers.iter().cloned().chain(init_containers).collect::<Vec<_>>()
    };
    let new_containers = containers(new);
    let init_containers = allowed.init_containers.iter_mut().flatten();
    for container in allowed.containers.iter_mut().chain(init_containers) {
        if let Some(new) = new_containers.iter().find(|new| new.name == container.name) {
            container.resources.clone_from(&new.resources);
        }
    }
}

/// Takes over what decides about the pods' nodes, which can change until the Job starts.
fn allow_scheduling(allowed: &mut PodTemplateSpec, new: &PodTemplateSpec) {
    match (&mut allowed.metadata, &new.metadata) {
        (Some(allowed), Some(new)) => {
            allowed.labels.clone_from(&new.labels);
            allowed.annotations.clone_from(&new.annotations);
        }
        (allowed, new) => allowed.clone_from(new),
    }
    let (Some(allowed), Some(new)) = (&mut allowed.spec, &new.spec) else { return };
    allowed.node_selector.clone_from(&new.node_selector);
    allowed.tolerations.clone_from(&new.tolerations);
    allowed.scheduling_gates.clone_from(&new.scheduling_gates);
    let node_affinity = new.affinity.as_ref().and_then(|affinity| affinity.node_affinity.clone());
    let mut affinity = allowed.affinity.take().unwrap_or_default();
    affinity.node_affinity = node_affinity;
    // An empty affinity means the same as none.
    let is_set = new.affinity.is_some() || affinity != Affinity::default();
    allowed.affinity = is_set.then_some(affinity);
}
