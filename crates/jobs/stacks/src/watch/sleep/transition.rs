//! Writes the [steps](super::steps) by which a stack falls asleep or wakes.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Cache;
use pontoon_compose::DesiredService;
use pontoon_model::resource::DEPLOYMENTS;
use pontoon_model::sleep::{
    ANNOTATION_SLEEPING_REPLICAS, ANNOTATION_SLEEPING_SERVER, awake_replicas,
};
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::nodes::listens;
use super::steps::{Situation, Step, Workload, name_of};
use crate::read::host::StackHost;

/// The bounds of the pause between two looks, which is a tenth of the time that has passed.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long services wait for each other. By default, the first health check is after 30 s.
const ORDER_TIME: Duration = Duration::from_secs(40);

pub(super) struct Transition<'t> {
    host: &'t StackHost,
    stack: &'t StackName,
    services: &'t [DesiredService],
    servers: BTreeSet<String>,
    began: Instant,
}

impl<'t> Transition<'t> {
    pub(super) fn new(
        host: &'t StackHost,
        stack: &'t StackName,
        services: &'t [DesiredService],
    ) -> Self {
        Self { host, stack, services, servers: BTreeSet::new(), began: Instant::now() }
    }

    pub(super) async fn stop(mut self) -> Result<(), Status> {
        self.find_servers(false).await;
        loop {
            let steps = self.situation(&self.host.view.read()).to_stop();
            let Some((step, workloads)) = steps else { return Ok(()) };
            self.write(step, &workloads).await?;
            self.pause().await;
        }
    }

    /// After the `timeout`, a service that is not ready is a problem like any other.
    pub(super) async fn start(mut self, timeout: Duration) -> Result<(), Status> {
        loop {
            self.find_servers(true).await;
            let are_awaited = self.began.elapsed() < timeout;
            let steps = self.situation(&self.host.view.read()).to_start(are_awaited);
            let Some((step, workloads)) = steps else { return Ok(()) };
            self.write(step, &workloads).await?;
            self.pause().await;
        }
    }

    fn situation<'s>(&'s self, cache: &'s Cache) -> Situation<'s> {
        let Self { stack, services, servers, .. } = self;
        Situation {
            stack,
            services,
            servers,
            cache,
            keeps_order: self.began.elapsed() < ORDER_TIME,
        }
    }

    async fn pause(&self) {
        sleep((self.began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    async fn find_servers(&mut self, is_waking: bool) {
        let possible = self.situation(&self.host.view.read()).possible_servers(is_waking);
        for (name, pod) in possible {
            if listens(self.host, &pod).await {
                self.servers.insert(name);
            }
        }
    }

    async fn write(&self, step: Step, workloads: &[Workload]) -> Result<(), Status> {
        let (objects, namespace) = (&self.host.objects, Some(self.stack.namespace.as_str()));
        let options = WriteOptions::by("docker");
        for workload in workloads {
            let (name, patch) =
                (name_of(workload), Patch::Merge(patch(workload, step, &self.servers)));
            let written =
                objects.patch(DEPLOYMENTS, namespace, name, &patch, WrittenPart::None, &options);
            match written.await {
                Ok(written) => self.host.view.apply_written(written),
                Err(status) if status.is_conflict() || status.is_not_found() => {}
                Err(status) => return Err(status),
            }
        }
        Ok(())
    }
}

/// With the version, a late write of a former leader cannot undo a newer one.
pub(super) fn patch(workload: &Workload, step: Step, servers: &BTreeSet<String>) -> Value {
    let replicas = awake_replicas(workload);
    let mark = replicas.to_string();
    let annotations = match step {
        Step::Release => {
            json!({ANNOTATION_SLEEPING_REPLICAS: null, ANNOTATION_SLEEPING_SERVER: null})
        }
        _ if servers.contains(name_of(workload)) => {
            json!({ANNOTATION_SLEEPING_REPLICAS: mark, ANNOTATION_SLEEPING_SERVER: "true"})
        }
        _ => json!({ANNOTATION_SLEEPING_REPLICAS: mark}),
    };

    let version = &workload.metadata.resource_version;
    json!({
        "metadata": {"resourceVersion": version, "annotations": annotations},
        "spec": {"replicas": if step == Step::Stop { 0 } else { replicas }},
    })
}
