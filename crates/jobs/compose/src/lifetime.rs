//! Tells the services that are meant to end from those that keep running.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::{RestartSettings, UpdateSettings};
use serde::{Deserialize, Serialize};

use crate::service::{DependencyCondition, StackService};

/// What a file says about the end of a service's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// It is restarted, or has the marks of a server.
    #[default]
    Lasting,
    /// It is not restarted after a success: a migration, or a worker. Only its tasks tell which.
    MayEnd,
    /// It is a job, or others await its end.
    Ends,
}

impl StackService {
    /// Whether it has a site or a published port.
    pub(crate) fn is_public(&self) -> bool {
        !self.spec.endpoint.ports.is_empty()
            || self.spec.bound_ports().next().is_some()
            || !self.spec.routes.is_empty()
    }

    pub(crate) fn is_server(&self) -> bool {
        let ports = [self.spec.options.ready_port, self.spec.options.expected_port];
        self.is_public()
            || self.spec.has_health_check()
            || ports.iter().flatten().any(|port| *port != 0)
    }
}

/// Marks the jobs, and the services whose end others await. Those get a restart policy: with
/// Swarm's default, their tasks would be restarted after each success.
pub(crate) fn mark_ending(services: &mut [StackService]) {
    let dependencies = services.iter().flat_map(|service| &service.dependencies);
    let awaited = dependencies.filter(|needed| needed.condition == DependencyCondition::Completed);
    let awaited: BTreeSet<String> = awaited.map(|needed| needed.service.clone()).collect();

    for service in services {
        if service.spec.is_job() {
            service.lifetime = Lifetime::Ends;
        } else if awaited.contains(&service.name) {
            service.lifetime = Lifetime::Ends;
            let never = RestartSettings { condition: "none".to_owned(), ..Default::default() };
            service.spec.restart_policy.get_or_insert(never);
        }
    }
}

/// Lets the tasks of a service end during an update, if it is meant to end, or has one of these
/// restart conditions and is not a server. To Swarm, each early end is a failure that pauses the
/// update, so whoever deploys the service judges its tasks instead.
pub(crate) fn allow_end(service: &mut StackService, conditions: &[&str]) {
    if service.lifetime == Lifetime::Lasting {
        if !conditions.contains(&service.spec.restart_condition()) || service.is_server() {
            return;
        }
        service.lifetime = Lifetime::MayEnd;
    }

    if !service.spec.is_job() {
        let one_at_a_time = UpdateSettings { parallelism: 1, ..UpdateSettings::default() };
        let update = service.spec.update_config.get_or_insert(one_at_a_time);
        if update.failure_action.is_empty() {
            "continue".clone_into(&mut update.failure_action);
        }
    }
}
