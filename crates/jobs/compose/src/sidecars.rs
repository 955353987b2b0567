//! Services with `network_mode: service:NAME`. Each becomes a further container in the tasks of that
//! service, its host.

use pontoon_docker_types::spec::{
    LABEL_DEVICES, LABEL_DIRECTORIES, LABEL_PRIVILEGED, LABEL_RESTART_ON_CHANGE, LABEL_SIDECARS,
    LABEL_VARIABLES,
};
use serde_json::{Value, json};

use crate::error::{ComposeError, ComposeResult};
use crate::objects::{JsonMembers, put};
use crate::service::{DependencyCondition, ServiceDependency, StackService};

/// The beginning of the labels that Docker's clients give to all services.
const DOCKER_LABELS: &str = "com.docker.";
const OWN_LABELS: [&str; 4] = [LABEL_DEVICES, LABEL_DIRECTORIES, LABEL_PRIVILEGED, LABEL_VARIABLES];

/// Takes the sidecars out of the services. Their hosts get their dependencies and dependents.
pub(crate) fn separate(
    services: &mut Vec<StackService>,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<StackService>> {
    let mut sidecars: Vec<_> = services.extract_if(.., |service| service.host.is_some()).collect();
    for sidecar in &mut sidecars {
        let Some(host) = sidecar.host.clone() else { continue };
        let (name, place) = (&host.service, &host.place);
        let error = |why: String| ComposeError::new(format!("{place}: {why}"));

        let found = services.iter_mut().find(|service| service.name == *name).ok_or_else(|| {
            error(format!("{name} must be an active service with a network of its own"))
        })?;
        if let Some(field) = field_of_host(sidecar) {
            return Err(error(format!("it runs in the tasks of {name}; move {field} there")));
        }
        found.dependencies.append(&mut sidecar.dependencies);

        let task = &mut sidecar.spec["TaskTemplate"];
        let grace = task["ContainerSpec"].as_object_mut().and_then(|c| c.remove("StopGracePeriod"));
        let restarts = task["RestartPolicy"]["Condition"].as_str().is_none_or(|when| when == "any");
        if grace.is_some() || !restarts {
            notices.push(format!("{place}: it has the restart policy and grace period of {name}"));
        }
    }

    for service in services {
        let host_of = |name: &str| sidecars.iter().find(|one| one.name == name)?.host.as_ref();
        for needed in &mut service.dependencies {
            if let Some(host) = host_of(&needed.service) {
                needed.service.clone_from(&host.service);
            }
        }

        // A service that needs itself and has no sidecars is a mistake, which is reported later.
        let is_host = sidecars.iter().flat_map(|one| &one.host).any(|h| h.service == service.name);
        let is_own = |needed: &mut ServiceDependency| is_host && needed.service == service.name;
        let own = service.dependencies.extract_if(.., is_own);
        for needed in own.filter(|needed| needed.condition != DependencyCondition::Started) {
            let why = "has no effect: services that share a network start together";
            notices.push(format!("{}: {why}", needed.place));
        }
    }
    Ok(sidecars)
}

/// A field of a sidecar that is about its whole task.
fn field_of_host(sidecar: &StackService) -> Option<&'static str> {
    let spec = &sidecar.spec;
    let is_own = |name: &String| name.starts_with(DOCKER_LABELS) || OWN_LABELS.contains(&&**name);
    let has_labels = spec["Labels"].as_object().is_some_and(|labels| !labels.keys().all(is_own));
    let fields = [
        ("`ports`", !spec["EndpointSpec"].is_null()),
        ("`x-ports` and `deploy.labels`", has_labels),
        ("the mode and the replicas", spec["Mode"] != json!({"Replicated": {}})),
        ("`platform` and `deploy.placement`", !spec["TaskTemplate"]["Placement"].is_null()),
        ("`deploy.update_config`", !spec["UpdateConfig"].is_null()),
        ("`deploy.rollback_config`", !spec["RollbackConfig"].is_null()),
        ("`x-pre_deploy`", sidecar.pre_deploy.is_some()),
    ];
    fields.into_iter().find(|(_, is_set)| *is_set).map(|(field, _)| field)
}

/// The sidecars of a service.
pub(crate) fn of<'s>(
    service: &'s StackService,
    sidecars: &'s [StackService],
) -> impl Iterator<Item = &'s StackService> {
    sidecars.iter().filter(|one| one.host.as_ref().is_some_and(|host| host.service == service.name))
}

/// The specification of a service with those of its sidecars.
pub(crate) fn spec_with(service: &StackService, sidecars: &[StackService]) -> Value {
    let (mut spec, mut all) = (service.spec.clone(), Vec::new());
    for sidecar in of(service, sidecars) {
        let members = |object: &Value, names: &[&str]| {
            let mut members = JsonMembers::new();
            names.iter().for_each(|name| put(&mut members, name, object[name].clone()));
            members
        };
        let task = &sidecar.spec["TaskTemplate"];
        all.push(json!({
            "Name": sidecar.spec["Name"],
            "Labels": members(&sidecar.spec["Labels"], &OWN_LABELS),
            "TaskTemplate": members(task, &["ContainerSpec", "LogDriver", "Resources"]),
        }));

        let has_files = ["Secrets", "Configs"].iter().any(|k| task["ContainerSpec"][k].is_array());
        if has_files && spec["Labels"][LABEL_RESTART_ON_CHANGE].is_null() {
            spec["Labels"][LABEL_RESTART_ON_CHANGE] = json!("true");
        }
    }
    if !all.is_empty() {
        spec["Labels"][LABEL_SIDECARS] = json!(Value::Array(all).to_string());
    }
    spec
}
