//! Deploys a stack with the same requests as `docker stack deploy`, in the same order, and waits
//! until it runs.

mod networks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_docker_types::app::{AppService, LABEL_IMAGE};
use pontoon_docker_types::spec::{self, DockerServiceSpec};
use pontoon_http::percent::{encode, encode_path};
use pontoon_model::docker::DockerPlatform;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::app::{App, label_filter};
use crate::contents::AppContent;
use crate::engine::DockerEngine;
use crate::error::{ComposeError, ComposeResult};
use crate::objects::STACK_LABEL;
use crate::progress::ServiceProgress;
use crate::service::{DependencyCondition, StackService};
use crate::sidecars;

/// The interval at which the services are checked.
const LOOK_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });
/// How many successive checks have to find that all tasks run: some programs exit soon after their
/// start.
const STABLE_LOOKS: u32 = 5;
/// The maximum number of attempts of an update that conflicts with others.
const ATTEMPTS: u32 = 3;
const OUT_OF_SEQUENCE: &str = "update out of sequence";

/// What happens while a stack is deployed, removed or imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StackEvent {
    /// Something was created, changed or removed.
    Done(String),
    /// A notice to the user.
    Notice(String),
    /// What the command is waiting for.
    Waiting(String),
}

/// Receives the events.
pub type StackReporter<'r> = dyn Fn(StackEvent) + Send + Sync + 'r;

/// How a stack is deployed.
#[derive(Clone, Copy, Debug)]
pub struct DeployOptions {
    /// Whether to remove services of the stack that are not in the files.
    pub removes_orphans: bool,
    /// Whether to wait until everything runs. If a service must run before others can start, the
    /// command always waits for it.
    pub waits: bool,
    pub timeout: Duration,
}

/// Creates or updates the objects of a stack.
///
/// # Errors
/// If the cluster refuses a request, or services do not run in time. Objects that were created
/// before are kept.
pub fn deploy<'d>(
    engine: &'d DockerEngine,
    stack: &'d App,
    options: DeployOptions,
    report: &'d StackReporter<'d>,
) -> BoxFuture<'d, Result<(), ComposeError>> {
    Box::pin(async move {
        let earlier_failures = final_failures(engine, stack).await?;
        let (ids, earlier_updates) = (BTreeMap::new(), BTreeMap::new());
        let mut deployment =
            Deployment { engine, stack, options, report, ids, earlier_updates, earlier_failures };
        // Before secrets and configs change, which updates the services that use them.
        let existing = deployment.services().await?;
        let mut existing: BTreeMap<String, Value> = existing
            .into_iter()
            .filter_map(|service| Some((service["Spec"]["Name"].as_str()?.to_owned(), service)))
            .collect();
        let updates = existing.iter();
        let updates =
            updates.map(|(name, service)| (name.clone(), service["UpdateStatus"].clone()));
        deployment.earlier_updates = updates.collect();
        stack.check_built_images(engine).await?;
        deployment.create_directories().await?;
        networks::create(engine, stack, report).await?;
        deployment.write_contents("secret", &stack.secrets).await?;
        deployment.write_contents("config", &stack.configs).await?;
        for service in &stack.services {
            for needed in &service.dependencies {
                if needed.condition != DependencyCondition::Started {
                    let services = BTreeSet::from([stack.full_name(&needed.service)]);
                    deployment.wait(&services, needed.condition).await?;
                }
            }
            let present = existing.remove(&stack.full_name(&service.name));
            deployment.write_service(service, present).await?;
        }
        // Keep services whose profiles are off.
        let declared = stack.declared.iter().filter(|own| !stack.is_sidecar(own));
        let declared: BTreeSet<String> = declared.map(|own| stack.full_name(own)).collect();
        existing.retain(|name, _| !declared.contains(name));
        for (name, service) in existing {
            if options.removes_orphans {
                engine.delete(&format!("/services/{}", id(&service))).await?;
                report(StackEvent::Done(format!("removed service {name}")));
            } else {
                let why = "is not in the Compose files; remove it with --remove-orphans";
                report(StackEvent::Notice(format!("the service {name} {why}")));
            }
        }
        if !options.waits {
            return Ok(());
        }
        let names = stack.services.iter().map(|service| stack.full_name(&service.name));
        deployment.wait(&names.collect(), DependencyCondition::Healthy).await
    })
}

/// The tasks of a stack that have the present specification of their services.
async fn current_tasks(engine: &DockerEngine, stack: &App) -> ComposeResult<Vec<Value>> {
    let mut filter = label_filter(&stack.name);
    filter["_up-to-date"] = json!(["true"]);
    engine.list("/tasks", &filter).await
}

/// The current tasks that have failed, if the stack has a service that never replaces those.
async fn final_failures(engine: &DockerEngine, stack: &App) -> ComposeResult<Vec<Value>> {
    if stack.services.iter().all(|service| service.spec.restart_condition() != "none") {
        return Ok(Vec::new());
    }

    let mut tasks = current_tasks(engine, stack).await?;
    tasks.retain(|task| matches!(task["Status"]["State"].as_str(), Some("failed" | "rejected")));
    Ok(tasks)
}

/// The id of an object.
pub(crate) fn id(object: &Value) -> &str {
    object["ID"].as_str().or_else(|| object["Id"].as_str()).unwrap_or_default()
}

struct Deployment<'d> {
    engine: &'d DockerEngine,
    stack: &'d App,
    options: DeployOptions,
    report: &'d StackReporter<'d>,
    /// The ids of secrets and configs by kind and name.
    ids: BTreeMap<(&'static str, String), String>,
    /// The states of the services' last updates before this deployment, by service name.
    earlier_updates: BTreeMap<String, Value>,
    /// The tasks that had failed before this deployment.
    earlier_failures: Vec<Value>,
}

impl Deployment<'_> {
    async fn services(&self) -> ComposeResult<Vec<Value>> {
        self.engine.list("/services", &label_filter(&self.stack.name)).await
    }

    /// Creates the missing directories of the project that services bind, as Compose does, if this
    /// node is the only one. Otherwise the data may be on another node, and an empty directory
    /// would let the task start here without it.
    async fn create_directories(&self) -> ComposeResult<()> {
        for service in &self.stack.services {
            let paths = service.directories.iter().filter(|path| !path.contains("{{"));
            for path in paths.filter(|path| Path::new(path).symlink_metadata().is_err()) {
                if self.engine.list("/nodes", &json!({})).await?.len() != 1 {
                    return Ok(());
                }
                let name = self.stack.full_name(&service.name);
                (self.report)(match std::fs::create_dir_all(path) {
                    Ok(()) => StackEvent::Done(format!("created directory {path}")),
                    Err(why) => StackEvent::Notice(self.stack.message(
                        "service",
                        &name,
                        format!("create {path}: {why}"),
                    )),
                });
            }
        }
        Ok(())
    }

    /// Creates or updates secrets or configs. The cluster restarts the services that use changed
    /// ones.
    async fn write_contents(
        &mut self,
        kind: &'static str,
        contents: &[AppContent],
    ) -> ComposeResult<()> {
        for object in self.engine.list(&format!("/{kind}s"), &json!({})).await? {
            let name = object["Spec"]["Name"].as_str().unwrap_or_default().to_owned();
            if let Some(content) = contents.iter().find(|content| content.name == name) {
                if object["Spec"]["Labels"][STACK_LABEL] != json!(self.stack.name) {
                    let why = "already exists outside this stack; to use it, set `external: true` \
                               in the Compose file";
                    return Err(self.stack.error(kind, &name, format!("the {kind} {name} {why}")));
                }
                let path = format!("/{kind}s/{}/update?version={}", id(&object), version(&object));
                let updated = self.engine.post(&path, &json!(content.request())).await;
                updated.map_err(|error| self.stack.error(kind, &name, error))?;
            }
            self.ids.insert((kind, name), id(&object).to_owned());
        }
        for content in contents {
            let name = content.name.clone();
            if !self.ids.contains_key(&(kind, name.clone())) {
                let created =
                    self.engine.post(&format!("/{kind}s/create"), &json!(content.request())).await;
                let created = created.map_err(|error| self.stack.error(kind, &name, error))?;
                (self.report)(StackEvent::Done(format!("created {kind} {name}")));
                self.ids.insert((kind, name), id(&created).to_owned());
            }
        }
        Ok(())
    }

    async fn write_service(
        &self,
        service: &StackService,
        present: Option<Value>,
    ) -> ComposeResult<()> {
        let name = self.stack.full_name(&service.name);
        let error = |why: &dyn std::fmt::Display| self.stack.error("service", &name, why);
        let mut own = Vec::from_iter(sidecars::of(service, &self.stack.sidecars).cloned());
        for sidecar in &mut own {
            self.fill_in_digest(&mut sidecar.spec, None).await;
        }
        let mut spec = sidecars::spec_with(service, &own);
        self.fill_in_ids(&mut spec).map_err(|why| error(&why))?;
        let running =
            present.as_ref().and_then(|service| spec::parse(service["Spec"].clone()).ok());
        self.fill_in_digest(&mut spec, running.as_ref()).await;
        let Some(mut present) = present else {
            let created = self.engine.post("/services/create", &json!(spec.to_docker())).await;
            self.warn(&created.map_err(|why| error(&why))?);
            (self.report)(StackEvent::Done(format!("created service {name}")));
            return Ok(());
        };

        // Each update runs a job again, but not a service that has failed for good.
        let has_failed =
            self.earlier_failures.iter().any(|task| task["ServiceID"] == present["ID"]);
        let restarts =
            has_failed && !service.spec.is_job() && service.spec.restart_condition() == "none";
        let mut attempt = 1;
        loop {
            // A change of the counter restarts the tasks.
            let forced = &present["Spec"]["TaskTemplate"]["ForceUpdate"];
            spec.force_update = forced.as_u64().unwrap_or(0).wrapping_add(restarts.into());
            let path = format!("/services/{}", id(&present));
            let update = format!("{path}/update?version={}", version(&present));
            match self.engine.post(&update, &json!(spec.to_docker())).await {
                Ok(answer) => {
                    self.warn(&answer);
                    (self.report)(StackEvent::Done(format!("updated service {name}")));
                    return Ok(());
                }
                Err(failure)
                    if attempt < ATTEMPTS && failure.to_string().contains(OUT_OF_SEQUENCE) =>
                {
                    present = self.engine.get(&path).await?;
                    attempt += 1;
                }
                Err(failure) => return Err(error(&failure)),
            }
        }
    }

    /// Reports the warnings in a response.
    fn warn(&self, answer: &Value) {
        for warning in answer["Warnings"].as_array().into_iter().flatten() {
            let text = warning.as_str().unwrap_or_default();
            (self.report)(StackEvent::Notice(text.to_owned()));
        }
    }

    /// Adds the IDs of secrets and configs, which the API requires in addition to their names.
    fn fill_in_ids(&self, spec: &mut AppService) -> ComposeResult<()> {
        let id = |kind, name: &String| {
            let why = format!("the external {kind} {name} was not found: create it first");
            self.ids.get(&(kind, name.clone())).cloned().ok_or_else(|| ComposeError::new(why))
        };
        for secret in &mut spec.container.config.secrets {
            secret.secret_id = id("secret", &secret.secret_name)?;
        }
        for config in &mut spec.container.config.configs {
            config.config_id = id("config", &config.config_name)?;
        }
        Ok(())
    }

    /// Resolves the image's tag to a digest, so that all nodes run the same image, and adds the
    /// image's platforms. If the registry does not respond, keeps the digest of the running
    /// service, if there is one.
    async fn fill_in_digest(&self, spec: &mut AppService, present: Option<&DockerServiceSpec>) {
        let image = spec.marks.image.clone().unwrap_or_default();
        let path = format!("/distribution/{}/json", encode_path(&image));
        let is_chosen = !spec.placement.platforms.is_empty();
        let answer = match self.engine.get(&path).await {
            Ok(answer) => answer,
            Err(why) => {
                let same = present.filter(|spec| spec.labels.get(LABEL_IMAGE) == Some(&image));
                let Some(same) = same.map(|spec| &spec.task_template) else { return };
                spec.container.config.image.clone_from(&same.container_spec.image);
                if !is_chosen {
                    spec.placement.platforms.clone_from(&same.placement.platforms);
                }
                // Images that were loaded have no digest.
                if !image.contains('@') && same.container_spec.image.contains('@') {
                    let why = format!("{image} keeps its previous digest: {why}");
                    (self.report)(StackEvent::Notice(why));
                }
                return;
            }
        };
        if let Some(digest) = answer["Descriptor"]["digest"].as_str()
            && !image.contains('@')
        {
            let name = image.rsplit('/').next().unwrap_or_default();
            let tag = if name.contains(':') { "" } else { ":latest" };
            spec.container.config.image = format!("{image}{tag}@{digest}");
        }
        let platforms = answer["Platforms"].as_array().into_iter().flatten();
        let platforms: Vec<DockerPlatform> = platforms
            .map(|platform| {
                // Nodes report the variant of ARM, and registries do not.
                let architecture = platform["architecture"].as_str().filter(|name| *name != "arm");
                DockerPlatform {
                    architecture: architecture.unwrap_or_default().to_owned(),
                    os: platform["os"].as_str().unwrap_or_default().to_owned(),
                }
            })
            .collect();
        if !platforms.is_empty() && !is_chosen {
            spec.placement.platforms = platforms;
        }
    }

    /// Waits until these services meet a condition.
    async fn wait(
        &self,
        names: &BTreeSet<String>,
        condition: DependencyCondition,
    ) -> ComposeResult<()> {
        let (start, timeout) = (Instant::now(), self.options.timeout);
        let mut stable = 0;
        loop {
            let services = self.progress(names).await?;
            let failed = services.iter().find_map(|(name, progress)| {
                let why = progress.failure.as_ref()?;
                Some(self.stack.error(
                    "service",
                    name,
                    format!("the service {name} is not running: {why}"),
                ))
            });
            if let Some(failed) = failed {
                return Err(failed);
            }
            let late = services.iter().filter(|(_, progress)| !progress.meets(condition));
            let first = late.clone().next().map_or("", |(name, _)| name.as_str());
            let waiting: Vec<String> =
                late.map(|(name, progress)| format!("{name} {}", progress.describe())).collect();
            stable = if waiting.is_empty() { stable + 1 } else { 0 };
            if stable == STABLE_LOOKS {
                return Ok(());
            }
            let waiting = waiting.join(", ");
            if start.elapsed() >= timeout {
                let why = format!(
                    "some services are still not running after {} s: {waiting}",
                    timeout.as_secs()
                );
                return Err(self.stack.error("service", first, why));
            }
            (self.report)(StackEvent::Waiting(waiting));
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// The progress of these services.
    async fn progress(
        &self,
        names: &BTreeSet<String>,
    ) -> ComposeResult<Vec<(String, ServiceProgress)>> {
        let services = self.services().await?;
        let mut tasks = current_tasks(self.engine, self.stack).await?;
        tasks.retain(|task| self.earlier_failures.iter().all(|failed| id(failed) != id(task)));
        let progress = |name: &String| {
            let service = services.iter().find(|service| service["Spec"]["Name"] == json!(name));
            let service = service
                .ok_or_else(|| ComposeError::new(format!("someone removed the service {name}")))?;
            let own = |task: &&Value| task["ServiceID"] == service["ID"];
            let tasks: Vec<&Value> = tasks.iter().filter(own).collect();
            let update = &service["UpdateStatus"];
            let is_active =
                matches!(update["State"].as_str(), Some("updating" | "rollback_started"));
            let is_new = is_active || self.earlier_updates.get(name) != Some(update);
            let update = if is_new { update } else { &Value::Null };
            let progress = ServiceProgress::new(&service["Spec"], update, &tasks);
            ComposeResult::Ok((name.clone(), progress))
        };
        names.iter().map(progress).collect()
    }
}

/// The version of an object, with which the API detects conflicting updates.
fn version(object: &Value) -> u64 {
    object["Version"]["Index"].as_u64().unwrap_or(0)
}

/// Removes a stack with its services, secrets, configs and networks. Keeps its volumes. If the
/// stack does not exist, there is only a notice.
///
/// # Errors
/// If an object could not be removed. The events say which one and why.
pub fn remove<'d>(
    engine: &'d DockerEngine,
    name: &'d str,
    report: &'d StackReporter<'d>,
) -> BoxFuture<'d, Result<(), ComposeError>> {
    Box::pin(async move {
        let (mut is_empty, mut left) = (true, 0);
        for kind in ["service", "secret", "config", "network"] {
            for object in engine.list(&format!("/{kind}s"), &label_filter(name)).await? {
                is_empty = false;
                let shown = object["Spec"]["Name"].as_str().or_else(|| object["Name"].as_str());
                let shown = shown.unwrap_or_default();
                match engine.delete(&format!("/{kind}s/{}", encode(id(&object)))).await {
                    Ok(()) => report(StackEvent::Done(format!("removed {kind} {shown}"))),
                    Err(why) => {
                        left += 1;
                        report(StackEvent::Notice(format!("{kind} {shown}: {why}")));
                    }
                }
            }
        }
        if left > 0 {
            let why = format!("{name} could not be removed completely ({left} left)");
            return Err(ComposeError::new(why));
        }
        if is_empty {
            let why = "is not deployed here; choose another project with --project-name or --file";
            report(StackEvent::Notice(format!("{name} {why}")));
        }
        Ok(())
    })
}
