//! What one deployment changes in a loaded stack.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::LABEL_SCHEDULE;
use pontoon_model::ingress_label::LabelRoute;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::names::content_name;
use crate::service::{DependencyCondition, StackService};
use crate::stack::Stack;

/// The label of a job with the number of the deployment that has run it. An update would run a job
/// again, so each deployment writes it once.
pub(crate) const DEPLOYMENT_LABEL: &str = "com.docker.stack.deployment";

/// Whether a service runs to its end once, as a migration does.
fn runs_once(service: &StackService) -> bool {
    let (spec, mode) = (&service.spec, &service.spec["Mode"]);
    let is_job = mode["ReplicatedJob"].is_object() || mode["GlobalJob"].is_object();
    is_job && spec["Labels"][LABEL_SCHEDULE].is_null()
}

impl Stack {
    /// The routes of all services.
    #[must_use]
    pub fn routes(&self) -> Vec<LabelRoute> {
        self.services.iter().flat_map(StackService::routes).collect()
    }

    /// Lets each job run once in the deployment with this number.
    pub fn mark_jobs(&mut self, number: u32) {
        for job in self.services.iter_mut().filter(|service| runs_once(service)) {
            job.spec["Labels"][DEPLOYMENT_LABEL] = json!(number.to_string());
        }
    }

    /// Leaves out the jobs, and the services whose end others await, for a rollback. An old
    /// migration may fail on a new schema.
    pub fn leave_out_jobs(&mut self) {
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
    pub fn name_by_content(&mut self, salt: &str) {
        let prefix = format!("{}_", self.name);
        for (kind, requests) in [("Secret", &mut self.secrets), ("Config", &mut self.configs)] {
            for request in requests {
                let Some(old) = request["Name"].as_str().filter(|name| name.starts_with(&prefix))
                else {
                    continue;
                };
                let digest = Sha256::digest(format!("{salt}{}", request["Data"]));
                let digits =
                    String::from_iter(digest[..4].iter().map(|byte| format!("{byte:02x}")));
                let (old, new) = (json!(old), json!(content_name(&format!("{old}-{digits}"))));

                let (list, member) =
                    (format!("/TaskTemplate/ContainerSpec/{kind}s"), format!("{kind}Name"));
                let all = self.services.iter_mut().chain(&mut self.sidecars);
                let lists = all.filter_map(|service| {
                    service.spec.pointer_mut(&list).and_then(Value::as_array_mut)
                });
                lists
                    .flatten()
                    .filter(|file| file[&member] == old)
                    .for_each(|file| file[&member] = new.clone());
                request["Name"] = new;
            }
        }
    }
}
