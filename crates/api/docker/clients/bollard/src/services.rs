//! Services and their tasks.

use std::collections::HashMap;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    HealthConfig, ServiceSpec, ServiceSpecMode, ServiceSpecModeReplicated, Task, TaskSpec,
    TaskSpecContainerSpec, TaskSpecRestartPolicy, TaskSpecRestartPolicyConditionEnum, TaskState,
};
use bollard::query_parameters::{
    ListTasksOptionsBuilder, LogsOptionsBuilder, UpdateServiceOptionsBuilder,
};
use futures_util::TryStreamExt;

use crate::{IMAGE, status_of, wait_until};

/// A service with nothing but a name and an image.
fn service(name: &str) -> ServiceSpec {
    let container =
        TaskSpecContainerSpec { image: Some(IMAGE.to_owned()), ..TaskSpecContainerSpec::default() };
    ServiceSpec {
        name: Some(name.to_owned()),
        task_template: Some(TaskSpec { container_spec: Some(container), ..TaskSpec::default() }),
        ..ServiceSpec::default()
    }
}

fn replicas(count: i64) -> Option<ServiceSpecMode> {
    let replicated = Some(ServiceSpecModeReplicated { replicas: Some(count) });
    Some(ServiceSpecMode { replicated, ..ServiceSpecMode::default() })
}

pub async fn create_and_update(docker: &Docker) -> Result<(), Error> {
    let created = docker.create_service(service("web"), None).await?;
    let listed = docker.list_services(None).await?;
    let [web] = listed.as_slice() else { panic!("{listed:?}") };
    assert_eq!(web.id, created.id);
    let spec = web.spec.as_ref().unwrap();
    assert_eq!((spec.name.as_deref(), &spec.mode), (Some("web"), &replicas(1)));

    let version = async || -> Result<i32, Error> {
        let service = docker.inspect_service("web", None).await?;
        Ok(service.version.unwrap().index.unwrap().try_into().unwrap())
    };
    let scaled = ServiceSpec { mode: replicas(0), ..service("web") };
    let options = UpdateServiceOptionsBuilder::new().version(version().await?);
    docker.update_service("web", scaled.clone(), options.clone().build(), None).await?;
    let mode = docker.inspect_service("web", None).await?.spec.unwrap().mode;
    assert_eq!(mode, replicas(0));
    // The service has changed since that version.
    let outdated = docker.update_service("web", scaled.clone(), options.build(), None).await;
    assert_eq!(status_of(outdated), Some(500));

    let options = UpdateServiceOptionsBuilder::new().version(version().await?).rollback("previous");
    docker.update_service("web", scaled, options.build(), None).await?;
    let mode = docker.inspect_service("web", None).await?.spec.unwrap().mode;
    assert_eq!(mode, replicas(1));
    docker.delete_service("web").await?;
    assert_eq!(status_of(docker.inspect_service("web", None).await), Some(404));
    Ok(())
}

/// The tasks of a service.
async fn tasks_of(docker: &Docker, service: &str) -> Result<Vec<Task>, Error> {
    let filters = HashMap::from([("service", vec![service])]);
    docker.list_tasks(Some(ListTasksOptionsBuilder::new().filters(&filters).build())).await
}

pub async fn tasks(docker: &Docker) -> Result<(), Error> {
    let mut spec = ServiceSpec { mode: replicas(1), ..service("worker") };
    let task = spec.task_template.as_mut().unwrap();
    task.restart_policy = Some(TaskSpecRestartPolicy {
        condition: Some(TaskSpecRestartPolicyConditionEnum::NONE),
        ..TaskSpecRestartPolicy::default()
    });
    let test = ["CMD", "true"].map(str::to_owned).to_vec();
    task.container_spec.as_mut().unwrap().health_check =
        Some(HealthConfig { test: Some(test.clone()), ..HealthConfig::default() });
    docker.create_service(spec, None).await?;

    let task = wait_until("the task runs", async || {
        let mut tasks = tasks_of(docker, "worker").await?;
        assert!(tasks.len() <= 1, "{tasks:?}");
        let is_running =
            |task: &Task| task.status.as_ref().unwrap().state == Some(TaskState::RUNNING);
        Ok(tasks.pop().filter(is_running))
    })
    .await?;
    let id = task.id.as_deref().unwrap();
    assert_eq!(docker.inspect_task(id).await?.id, task.id);
    let container = task.status.unwrap().container_status.unwrap().container_id.unwrap();
    let config = docker.inspect_container(&container, None).await?.config.unwrap();
    assert_eq!(config.healthcheck.unwrap().test, Some(test));

    let options = LogsOptionsBuilder::new().stdout(true).stderr(true).build();
    for of_service in [true, false] {
        let lines: Vec<_> = if of_service {
            docker.service_logs("worker", Some(options.clone())).try_collect().await?
        } else {
            docker.task_logs(id, Some(options.clone())).try_collect().await?
        };
        let lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
        assert_eq!(lines, ["started\n"], "logs of the service: {of_service}");
    }
    docker.delete_service("worker").await
}
