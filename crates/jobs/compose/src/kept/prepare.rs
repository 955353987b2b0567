//! What one deployment changes in a loaded stack.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_docker_types::spec::{LABEL_DIRECTORIES, LABEL_SCHEDULE, LABEL_VARIABLES};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::lifetime::Lifetime;
use crate::names::{SERVICE_LABEL, content_name};
use crate::objects::{JsonMembers, STACK_LABEL, put};
use crate::service::{DependencyCondition, IMAGE_LABEL, ServiceDependency, StackService};
use crate::stack::Stack;

/// The label of a job with the number of the deployment that has run it. An update would run a job
/// again, so each deployment writes it once.
pub const DEPLOYMENT_LABEL: &str = "com.docker.stack.deployment";
/// The label of a step with the name of its service.
pub const STEP_LABEL: &str = "com.docker.stack.step";

/// Whether a service runs to its end once, as a migration does.
fn runs_once(service: &StackService) -> bool {
    service.is_job() && service.spec["Labels"][LABEL_SCHEDULE].is_null()
}

impl Stack {
    /// Lets each job run once in the deployment with this number.
    pub(super) fn mark_jobs(&mut self, number: u32) {
        for job in self.services.iter_mut().filter(|service| runs_once(service)) {
            job.spec["Labels"][DEPLOYMENT_LABEL] = json!(number.to_string());
        }
    }

    /// Leaves out the jobs, and the services whose end others await, for a rollback. An old
    /// migration may fail on a new schema.
    pub(super) fn leave_out_jobs(&mut self) {
        let needed = self.services.iter().flat_map(|service| &service.dependencies);
        let awaited = needed.filter(|one| one.condition == DependencyCondition::Completed);
        let jobs = self.services.iter().filter(|service| runs_once(service));
        let names: BTreeSet<String> = awaited
            .map(|one| one.service.clone())
            .chain(jobs.map(|job| job.name.clone()))
            .collect();

        self.services.retain(|service| !names.contains(&service.name));
        for service in &mut self.services {
            service.dependencies.retain(|needed| !names.contains(&needed.service));
        }
    }

    /// Names the stack's own secrets and configs after their content, so that only the tasks of this
    /// version get it. Those who can read a name do not know the `salt`.
    pub(super) fn name_by_content(&mut self, salt: &str) {
        let prefix = format!("{}_", self.name);
        for (kind, requests) in [("Secret", &mut self.secrets), ("Config", &mut self.configs)] {
            let mut renamed = BTreeMap::new();
            for request in requests {
                let own = request["Name"].as_str().filter(|name| name.starts_with(&prefix));
                let Some(old) = own.map(str::to_owned) else { continue };
                request["Name"] = json!(salted_name(&old, salt, &request["Data"]));
                renamed.insert(old, request["Name"].clone());
            }

            let (list, member) =
                (format!("/TaskTemplate/ContainerSpec/{kind}s"), format!("{kind}Name"));
            let all = self.services.iter_mut().chain(&mut self.sidecars);
            let lists = all.filter_map(|service| service.spec.pointer_mut(&list)?.as_array_mut());
            for file in lists.flatten() {
                if let Some(new) = file[&member].as_str().and_then(|old| renamed.get(old)) {
                    file[&member] = new.clone();
                }
            }
        }
    }
}

/// A name with a digest of this content.
pub(super) fn salted_name(name: &str, salt: &str, content: &Value) -> String {
    let digest = Sha256::digest(format!("{salt}{content}"));
    let digits = String::from_iter(digest[..4].iter().map(|byte| format!("{byte:02x}")));
    content_name(&format!("{name}-{digits}"))
}

/// The job that runs a service's `x-pre_deploy`, with its image, variables, files and networks.
pub(super) fn step_of(stack: &Stack, service: &StackService, number: u32) -> Option<StackService> {
    let changes = service.pre_deploy.as_ref()?;
    let name = format!("{}-step-{number}", service.name);

    let mut labels = JsonMembers::new();
    for label in [STACK_LABEL, IMAGE_LABEL, LABEL_VARIABLES, LABEL_DIRECTORIES] {
        put(&mut labels, label, service.spec["Labels"][label].clone());
    }
    put(&mut labels, SERVICE_LABEL, name.as_str());
    put(&mut labels, STEP_LABEL, service.name.as_str());
    put(&mut labels, DEPLOYMENT_LABEL, number.to_string());

    let mut task = service.spec["TaskTemplate"].clone();
    task["RestartPolicy"] = json!({"Condition": "none"});
    task["ContainerSpec"]["Healthcheck"] = json!({"Test": ["NONE"]});
    // Traefik's labels would send it requests.
    task["ContainerSpec"]["Labels"] = json!({STACK_LABEL: labels[STACK_LABEL]});
    for (member, value) in changes {
        task["ContainerSpec"][member] = value.clone();
    }
    for network in task.get_mut("Networks").and_then(Value::as_array_mut).into_iter().flatten() {
        network["Aliases"] = json!([]);
    }

    let spec = json!({
        "Name": stack.full_name(&name),
        "Labels": labels,
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}},
        "TaskTemplate": task,
    });
    // Unlike a service, the step is not tried again until the others are up.
    let awaited = |needed: &ServiceDependency| ServiceDependency {
        condition: needed.condition.max(DependencyCondition::Healthy),
        ..needed.clone()
    };
    let dependencies = service.dependencies.iter().map(awaited).collect();
    Some(StackService { name, spec, dependencies, lifetime: Lifetime::Ends, ..service.clone() })
}
