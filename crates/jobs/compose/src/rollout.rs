//! Rolls out a kept stack: runs its steps, replaces its services, and finds out why that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_docker_types::spec::LABEL_READY_PORT;
use pontoon_model::ingress_label::LabelRoute;
use pontoon_model::task_runs::UNHEALTHY_SUFFIX;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::deploy::{DeployOptions, StackEvent, StackReporter, deploy, id};
use crate::engine::DockerEngine;
use crate::error::{ComposeError, ComposeResult};
use crate::kept::DEPLOYMENT_LABEL;
use crate::names::SERVICE_LABEL;
use crate::objects::STACK_LABEL;
use crate::service::{DependencyCondition, IMAGE_LABEL, ServiceDependency, StackService};
use crate::sidecars;
use crate::stack::{Stack, label_filter};
use crate::status::last_lines;

/// The label of a step with the name of its service.
const STEP_LABEL: &str = "com.docker.stack.step";
const CRASH_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// How long a service may crash while it waits for another, as many do until their database is up.
const CRASH_PATIENCE: Duration = Duration::from_secs(60);
/// How many lines of a task's output are shown.
const LINES_OF_FAILURE: u32 = 10;
const LINES_OF_STEP: u32 = 100;

pub struct Rollout<'r> {
    pub engine: &'r DockerEngine,
    pub stack: &'r Stack,
    /// For each wait.
    pub timeout: Duration,
    pub report: &'r StackReporter<'r>,
}

/// A service of the stack as it runs.
#[derive(Clone, Debug)]
pub struct RunningService {
    /// That of its workload.
    pub uid: String,
    /// Its image and those of its sidecars by service, each with its digest if a registry has it.
    pub images: Vec<(String, String)>,
    pub routes: Vec<LabelRoute>,
    /// The TCP ports that are open on all nodes.
    pub ports: Vec<u64>,
    pub has_health_check: bool,
}

impl Rollout<'_> {
    /// Runs the commands in `x-pre_deploy`, after the services that they need. A step that
    /// an earlier call with this `number` has begun does not run twice.
    ///
    /// # Errors
    /// If a command fails.
    pub fn run_steps(&self, number: u32) -> BoxFuture<'_, Result<(), ComposeError>> {
        Box::pin(async move {
            for service in &self.stack.services {
                let Some(step) = step_of(self.stack, service, number) else { continue };
                (self.report)(StackEvent::Done(format!(
                    "running the step before {}",
                    service.name
                )));
                let name = step.spec["Name"].clone();

                let mut services = needed_by(self.stack, service);
                services.push(step);
                let stack = Stack { services, ..self.stack.clone() };
                self.deploy(&stack, Duration::ZERO).await?;

                let services = self.services().await?;
                let job = services.iter().find(|service| service["Spec"]["Name"] == name);
                let filter = json!({"service": [job.map(id).unwrap_or_default()]});
                for task in self.engine.list("/tasks", &filter).await? {
                    let lines = last_lines(self.engine, id(&task), LINES_OF_STEP).await;
                    lines.into_iter().for_each(|line| (self.report)(StackEvent::Done(line)));
                }
            }
            Ok(())
        })
    }

    /// Creates or updates all services, and waits until they run.
    ///
    /// # Errors
    /// Why one does not, with the last output of its task.
    pub fn replace_services(&self) -> BoxFuture<'_, Result<Vec<RunningService>, ComposeError>> {
        Box::pin(async move {
            let is_alone = self.stack.services.len() == 1;
            self.deploy(self.stack, if is_alone { Duration::ZERO } else { CRASH_PATIENCE }).await?;

            let services = self.services().await?;
            let running = |own: &StackService| {
                let found = services.iter().find(|one| one["Spec"]["Name"] == own.spec["Name"])?;
                let container = &found["Spec"]["TaskTemplate"]["ContainerSpec"];
                let ports = found["Endpoint"]["Ports"].as_array().into_iter().flatten();
                let ports = ports.filter(|p| p["Protocol"] == "tcp" && p["PublishMode"] != "host");
                let names = [own].into_iter().chain(sidecars::of(own, &self.stack.sidecars));
                let images = [container["Image"].as_str()?.to_owned()];
                let images = images.into_iter().chain(sidecars::images(&found["Spec"]));
                let check = container["Healthcheck"]["Test"][0].as_str();
                let is_off = own.spec["Mode"]["Replicated"]["Replicas"] == 0;
                Some(RunningService {
                    uid: pontoon_docker_types::id::to_uid(id(found))?,
                    images: names.map(|one| one.name.clone()).zip(images).collect(),
                    routes: if is_off { Vec::new() } else { own.routes() },
                    ports: ports.filter_map(|port| port["PublishedPort"].as_u64()).collect(),
                    has_health_check: check.is_some_and(|kind| kind != "NONE"),
                })
            };
            Ok(self.stack.services.iter().filter_map(running).collect())
        })
    }

    /// Removes the jobs of steps, also those that still run.
    pub fn remove_steps(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let services = self.services().await.unwrap_or_default();
            for job in services.iter().filter(|one| one["Spec"]["Labels"][STEP_LABEL].is_string()) {
                if let Err(why) = self.engine.delete(&format!("/services/{}", id(job))).await {
                    (self.report)(StackEvent::Notice(format!("remove a step: {why}")));
                }
            }
        })
    }

    /// Removes the services, secrets and configs that the stack does not have.
    /// What cannot be removed gets a notice.
    pub fn remove_others(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let stack = self.stack;
            let names = |all: &[Value]| all.iter().map(|one| one["Name"].clone()).collect();
            let services = stack.declared.iter().filter(|name| !stack.is_sidecar(name));
            let kept: [(&str, Vec<Value>); 3] = [
                ("service", services.map(|name| json!(stack.full_name(name))).collect()),
                ("secret", names(&stack.secrets)),
                ("config", names(&stack.configs)),
            ];
            for (kind, kept) in kept {
                let all = self.engine.list(&format!("/{kind}s"), &label_filter(&stack.name)).await;
                let all = all.unwrap_or_default();
                for other in all.iter().filter(|one| !kept.contains(&one["Spec"]["Name"])) {
                    let name = other["Spec"]["Name"].as_str().unwrap_or_default();
                    (self.report)(
                        match self.engine.delete(&format!("/{kind}s/{}", id(other))).await {
                            Ok(()) => StackEvent::Done(format!("removed {kind} {name}")),
                            Err(why) => StackEvent::Notice(format!("remove {kind} {name}: {why}")),
                        },
                    );
                }
            }
        })
    }

    /// The images of all services with the stack's label, also of those whose profiles are off.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub async fn images(&self) -> Result<BTreeSet<String>, ComposeError> {
        let images = |service: &Value| {
            let own = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].as_str();
            own.map(str::to_owned).into_iter().chain(sidecars::images(&service["Spec"]))
        };
        Ok(self.services().await?.iter().flat_map(images).collect())
    }

    async fn services(&self) -> ComposeResult<Vec<Value>> {
        self.engine.list("/services", &label_filter(&self.stack.name)).await
    }

    /// The tasks of these services that have their present specifications.
    async fn tasks(&self, stack: &Stack) -> Vec<Value> {
        let mut services = self.services().await.unwrap_or_default();
        services
            .retain(|one| stack.services.iter().any(|own| own.spec["Name"] == one["Spec"]["Name"]));

        let mut filter = label_filter(&self.stack.name);
        filter["_up-to-date"] = json!(["true"]);
        let mut tasks = self.engine.list("/tasks", &filter).await.unwrap_or_default();
        tasks.retain(|task| services.iter().any(|one| one["ID"] == task["ServiceID"]));
        tasks
    }

    /// Deploys these services. A second crash of one is a failure once the `patience` is over.
    async fn deploy(&self, stack: &Stack, patience: Duration) -> ComposeResult<()> {
        let earlier = self.engine.list("/tasks", &label_filter(&stack.name)).await?;
        let earlier = earlier.iter().filter(|task| has_failed(task));
        let earlier: BTreeSet<&str> = earlier.map(id).collect();
        let is_crash = |task: &Value| has_failed(task) && !earlier.contains(id(task));

        let began = Instant::now();
        let crashing = async {
            tokio::time::sleep_until(began + patience).await;
            loop {
                tokio::time::sleep(CRASH_CHECK_PAUSE).await;
                let (tasks, mut crashes) = (self.tasks(stack).await, BTreeMap::new());
                let is_down = |task: &Value| {
                    let mut own = tasks.iter().filter(|one| one["ServiceID"] == task["ServiceID"]);
                    !own.any(|one| one["Status"]["State"] == "running")
                };
                for task in tasks.iter().filter(|task| is_crash(task) && is_down(task)) {
                    *crashes.entry(task["ServiceID"].to_string()).or_insert(0) += 1;
                }
                if crashes.values().any(|count| *count > 1) {
                    return ComposeError::new("a service keeps failing").about_tasks();
                }
            }
        };

        let timeout = self.timeout;
        let options = DeployOptions { removes_orphans: false, waits: true, timeout, is_kept: true };
        let error = tokio::select! {
            result = deploy(self.engine, stack, options, self.report) => match result {
                Ok(()) => return Ok(()),
                Err(error) => error,
            },
            error = crashing => error,
        };
        Err(self.explain(stack, &error, &is_crash).await.unwrap_or(error))
    }

    /// The cause of a failure as the tasks show it.
    async fn explain(
        &self,
        stack: &Stack,
        error: &ComposeError,
        is_crash: &(dyn Fn(&Value) -> bool + Sync),
    ) -> Option<ComposeError> {
        let (services, mut tasks) = (self.services().await.ok()?, self.tasks(stack).await);
        let service_of = |task: &Value| {
            let name = &services.iter().find(|one| one["ID"] == task["ServiceID"])?["Spec"]["Name"];
            stack.services.iter().find(|own| own.spec["Name"] == *name)
        };
        tasks.sort_by_key(|task| task["Status"]["Timestamp"].to_string());

        let is_starting = |task: &&Value| task["Status"]["State"] == "starting";
        let crashed = tasks.iter().rfind(|task| is_crash(task));
        let task = crashed
            .or_else(|| tasks.iter().find(is_starting))
            .filter(|_| error.is_about_tasks())?;
        let service = service_of(task)?;
        let port = service.spec["Labels"][LABEL_READY_PORT].as_str().filter(|port| *port != "0");
        let seconds = self.timeout.as_secs();
        let mut what = match (crashed, port) {
            (Some(_), _) => {
                let why = task["Status"]["Err"].as_str().unwrap_or_default();
                match why.ends_with(UNHEALTHY_SUFFIX) {
                    true => {
                        "has failed its health check; a slow start needs `start_period`".to_owned()
                    }
                    false => format!("has failed: {}", why.trim_start_matches("task: ")),
                }
            }
            (None, Some(port)) => format!(
                "is not ready after {seconds} s: it must accept connections at 0.0.0.0:{port}, and \
                 pass its health check if it has one"
            ),
            (None, None) => format!("is not healthy after {seconds} s"),
        };

        if crashed.is_none() && sidecars::of(service, &stack.sidecars).next().is_some() {
            what += " (or a service in its network fails; see `pontoon ps`)";
        }

        let lines = last_lines(self.engine, id(task), LINES_OF_FAILURE).await;
        let output = if lines.is_empty() {
            String::new()
        } else {
            format!(", after printing:\n{}", lines.join("\n"))
        };
        let subject = match &service.step_before {
            Some(name) => format!("the step before {name}"),
            None => format!("the service {}", service.name),
        };
        Some(ComposeError::new(format!("{subject} {what}{output}")))
    }
}

fn has_failed(task: &Value) -> bool {
    matches!(task["Status"]["State"].as_str(), Some("failed" | "rejected"))
}

/// The services that one depends on, also through others, in their order.
fn needed_by(stack: &Stack, service: &StackService) -> Vec<StackService> {
    let mut names: BTreeSet<&str> = BTreeSet::from([service.name.as_str()]);
    for one in stack.services.iter().rev() {
        if names.contains(one.name.as_str()) {
            names.extend(one.dependencies.iter().map(|needed| needed.service.as_str()));
        }
    }
    names.remove(service.name.as_str());
    stack.services.iter().filter(|one| names.contains(one.name.as_str())).cloned().collect()
}

/// The job that runs a service's `x-pre_deploy`, with its image, variables, files and networks.
fn step_of(stack: &Stack, service: &StackService, number: u32) -> Option<StackService> {
    let changes = service.pre_deploy.as_ref()?;
    let name = format!("{}-step-{number}", service.name);

    let mut task = service.spec["TaskTemplate"].clone();
    task["RestartPolicy"] = json!({"Condition": "none"});
    task["ContainerSpec"]["Healthcheck"] = json!({"Test": ["NONE"]});
    // Traefik's labels would send it requests.
    task["ContainerSpec"]["Labels"] = json!({STACK_LABEL: stack.name});
    for (member, value) in changes {
        task["ContainerSpec"][member] = value.clone();
    }
    for network in task.get_mut("Networks").and_then(Value::as_array_mut).into_iter().flatten() {
        network["Aliases"] = json!([]);
    }

    let image = &service.spec["Labels"][IMAGE_LABEL];
    let spec = json!({
        "Name": stack.full_name(&name),
        "Labels": {
            STACK_LABEL: stack.name, IMAGE_LABEL: image, SERVICE_LABEL: name, STEP_LABEL: service.name,
            DEPLOYMENT_LABEL: number.to_string(),
        },
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}},
        "TaskTemplate": task,
    });
    // Unlike a service, the step is not tried again until the others are up.
    let awaited = |needed: &ServiceDependency| ServiceDependency {
        condition: needed.condition.max(DependencyCondition::Healthy),
        ..needed.clone()
    };
    let dependencies = service.dependencies.iter().map(awaited).collect();
    let step_before = Some(service.name.clone());
    Some(StackService { name, spec, dependencies, step_before, ..service.clone() })
}
