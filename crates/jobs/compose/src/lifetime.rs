//! Tells the services that are meant to end from those that keep running.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::{LABEL_EXPECTED_PORT, LABEL_READY_PORT};
use serde_json::json;

use crate::service::{DependencyCondition, StackService};

/// What a file says about the end of a service's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// It is restarted, or has the marks of a server.
    Lasting,
    /// It is not restarted after a success: a migration, or a worker. Only its tasks tell which.
    MayEnd,
    /// It is a job, or others await its end.
    Ends,
}

impl StackService {
    pub(crate) fn is_job(&self) -> bool {
        let mode = &self.spec["Mode"];
        mode["ReplicatedJob"].is_object() || mode["GlobalJob"].is_object()
    }

    pub(crate) fn restart_condition(&self) -> &str {
        self.spec["TaskTemplate"]["RestartPolicy"]["Condition"].as_str().unwrap_or("any")
    }

    /// Whether it has a site or a published port.
    pub(crate) fn is_public(&self) -> bool {
        self.spec["EndpointSpec"]["Ports"].is_array() || !self.routes().is_empty()
    }

    pub(crate) fn has_health_check(&self) -> bool {
        let kind = &self.spec["TaskTemplate"]["ContainerSpec"]["Healthcheck"]["Test"][0];
        kind.as_str().is_some_and(|kind| kind != "NONE")
    }

    fn is_server(&self) -> bool {
        let has_port = |label| self.spec["Labels"][label].as_str().is_some_and(|port| port != "0");
        self.is_public()
            || self.has_health_check()
            || [LABEL_READY_PORT, LABEL_EXPECTED_PORT].into_iter().any(has_port)
    }
}

/// Marks the jobs, and the services whose end others await. Those get a restart policy: with
/// Swarm's default, their tasks would be restarted after each success.
pub(crate) fn mark_ending(services: &mut [StackService]) {
    let dependencies = services.iter().flat_map(|service| &service.dependencies);
    let awaited = dependencies.filter(|needed| needed.condition == DependencyCondition::Completed);
    let awaited: BTreeSet<String> = awaited.map(|needed| needed.service.clone()).collect();

    for service in services {
        if service.is_job() {
            service.lifetime = Lifetime::Ends;
        } else if awaited.contains(&service.name) {
            service.lifetime = Lifetime::Ends;
            let policy = &mut service.spec["TaskTemplate"]["RestartPolicy"];
            if policy.is_null() {
                *policy = json!({"Condition": "none"});
            }
        }
    }
}

/// Lets the tasks of a service end during an update, if it is meant to end, or has one of these
/// restart conditions and is not a server. To Swarm, each early end is a failure that pauses the
/// update, so whoever deploys the service judges its tasks instead.
pub(crate) fn allow_end(service: &mut StackService, conditions: &[&str]) {
    if service.lifetime == Lifetime::Lasting {
        if !conditions.contains(&service.restart_condition()) || service.is_server() {
            return;
        }
        service.lifetime = Lifetime::MayEnd;
    }

    if !service.is_job() && service.spec["UpdateConfig"]["FailureAction"].is_null() {
        let update = &mut service.spec["UpdateConfig"];
        if update.is_null() {
            update["Parallelism"] = json!(1);
        }
        update["FailureAction"] = json!("continue");
    }
}
