//! What one deployment changes in a loaded stack.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use pontoon_docker_types::app::{AppContainer, AppService, StackMarks};
use pontoon_docker_types::spec::{ReplicatedJobMode, RestartSettings, ServiceMode, TaskNetwork};
use pontoon_model::docker::Healthcheck;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::app::App;
use crate::contents::AppContent;
use crate::lifetime::Lifetime;
use crate::names::{SERVICE_LABEL, content_name};
use crate::objects::STACK_LABEL;
use crate::service::{DependencyCondition, PreDeploy, ServiceDependency, StackService};

/// Whether a service runs to its end once, as a migration does.
fn runs_once(service: &StackService) -> bool {
    service.spec.is_job() && !service.spec.is_scheduled()
}

impl App {
    /// Lets each job run once in the deployment with this number.
    pub(super) fn mark_jobs(&mut self, number: u32) {
        for job in self.services.iter_mut().filter(|service| runs_once(service)) {
            job.spec.marks.deployment = Some(number);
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
        let rename = |contents: &mut Vec<AppContent>| {
            let mut renamed = BTreeMap::new();
            for content in contents.iter_mut().filter(|it| it.name.starts_with(&prefix)) {
                let name = salted_name(&content.name, salt, &json!(STANDARD.encode(&content.data)));
                renamed.insert(std::mem::replace(&mut content.name, name.clone()), name);
            }
            renamed
        };
        let secrets = rename(&mut self.secrets);
        let configs = rename(&mut self.configs);

        for service in self.services.iter_mut().chain(&mut self.sidecars) {
            let container = &mut service.spec.container.config;
            let of_secrets = container.secrets.iter_mut().map(|it| (&mut it.secret_name, &secrets));
            let of_configs = container.configs.iter_mut().map(|it| (&mut it.config_name, &configs));
            for (name, renamed) in of_secrets.chain(of_configs) {
                if let Some(new) = renamed.get(name) {
                    name.clone_from(new);
                }
            }
        }
    }
}

/// A name with a digest of this content.
pub(super) fn salted_name(name: &str, salt: &str, content: &Value) -> String {
    let digest = Sha256::digest(format!("{salt}{content}"));
    let digits = HEXLOWER.encode(&digest[..4]);
    content_name(&format!("{name}-{digits}"))
}

/// The jobs that run a service's `pre_start`, and then its `x-pre_deploy`.
pub(super) fn steps_of(stack: &App, service: &StackService, number: u32) -> Vec<StackService> {
    let name = format!("{}-step-{number}", service.name);
    let hooks = service.pre_start.iter().zip(1_u32..);
    let hooks = hooks.map(|(changes, position)| (format!("{name}-{position}"), changes));
    let all = hooks.chain(service.pre_deploy.iter().map(|changes| (name.clone(), changes)));
    all.map(|(name, changes)| step(stack, service, name, changes, number)).collect()
}

/// A job with the service's image, variables, files and networks.
fn step(
    stack: &App,
    service: &StackService,
    name: String,
    changes: &PreDeploy,
    number: u32,
) -> StackService {
    let original = &service.spec;

    let mut container =
        AppContainer { privileged: false, devices: Vec::new(), ..original.container.clone() };
    container.compose = container.compose.map(|compose| Box::new(compose.for_command()));
    let config = &mut container.config;
    config.healthcheck =
        Some(Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() });
    // Traefik's labels would send it requests.
    config.labels.retain(|label, _| label == STACK_LABEL);
    config.args.clone_from(&changes.arguments);
    if let Some(entrypoint) = &changes.entrypoint {
        config.command.clone_from(entrypoint);
    }
    if let Some(user) = &changes.user {
        config.user.clone_from(user);
    }
    if let Some(directory) = &changes.directory {
        config.dir.clone_from(directory);
    }

    let mut labels = config.labels.clone();
    labels.insert(SERVICE_LABEL.to_owned(), name.clone());
    let once = ReplicatedJobMode { max_concurrent: Some(1), total_completions: Some(1) };
    let without_names = |network: &TaskNetwork| TaskNetwork {
        target: network.target.clone(),
        ..TaskNetwork::default()
    };
    let spec = AppService {
        name: stack.full_name(&name),
        labels,
        container,
        mode: ServiceMode { replicated_job: Some(once), ..ServiceMode::default() },
        placement: original.placement.clone(),
        restart_policy: Some(RestartSettings {
            condition: "none".to_owned(),
            ..RestartSettings::default()
        }),
        networks: original.networks.iter().map(without_names).collect(),
        marks: StackMarks {
            image: original.marks.image.clone(),
            deployment: Some(number),
            step_of: Some(service.name.clone()),
            ..StackMarks::default()
        },
        ..AppService::default()
    };

    // Unlike a service, the step is not tried again until the others are up.
    let awaited = |needed: &ServiceDependency| ServiceDependency {
        condition: needed.condition.max(DependencyCondition::Healthy),
        ..needed.clone()
    };
    let dependencies = service.dependencies.iter().map(awaited).collect();
    StackService { name, spec, dependencies, lifetime: Lifetime::Ends, ..service.clone() }
}
