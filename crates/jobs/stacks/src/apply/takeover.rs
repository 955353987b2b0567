//! Replaces a Compose project that runs on a node with the stack of the same name.
//!
//! There are never two writers. The originals lose their restart policies and stop before any data
//! is copied. If the deployment fails before its commit, they start again after the stack's tasks
//! have ended.
//!
//! The same goes for [the services of `docker stack deploy`](swarm) that write to the project's paths.

mod swarm;

use std::time::Duration;

use http::StatusCode;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_controllers::volumes::records_named;
use pontoon_data_wire::host::HostChange;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::names::ANNOTATION_ABANDONED_IMPORT_PREFIX;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::NODES;
use pontoon_stack_types::Takeover;
use pontoon_volumes::Hosts;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::apply::account::Account;
use crate::apply::cleanup;
use crate::plan::takeover;
use crate::read::host::StackHost;
use crate::shared::workloads;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may take to report a new or a deleted volume, or to restart.
const REPORT_TIMEOUT: Duration = Duration::from_secs(90);

/// One deployment's takeover. Both directions can be repeated.
pub(crate) struct Handoff<'h> {
    pub account: &'h Account<'h>,
    pub takeover: &'h Takeover,
    /// The uid of the deployment.
    pub id: &'h str,
    pub report: &'h StackReporter<'h>,
}

impl Handoff<'_> {
    fn host(&self) -> &StackHost {
        self.account.host
    }

    async fn change(&self, what: String, change: HostChange) -> Result<(), String> {
        self.change_by(Instant::now() + REPORT_TIMEOUT, what, change).await
    }

    /// Repeats the request until the deadline while the node is unreachable.
    async fn change_by(
        &self,
        deadline: Instant,
        what: String,
        change: HostChange,
    ) -> Result<(), String> {
        (self.report)(StackEvent::Done(what.clone()));
        let node = &self.takeover.node;
        loop {
            match Hosts::new(&self.host().volumes).change_host(node, change.clone()).await {
                Err(error)
                    if error.status == StatusCode::SERVICE_UNAVAILABLE
                        && Instant::now() < deadline => {}
                result => return result.map_err(|error| format!("{what}: {}", error.message)),
            }
            (self.report)(StackEvent::Waiting(format!("node {node} to respond")));
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn stop_containers(&self, desired: &DesiredStack) -> Result<(), String> {
        // Against the order of `depends_on`, so that an application stops before its database.
        let mut containers = Vec::from_iter(&self.takeover.containers);
        containers.sort_by_key(|it| {
            desired.services.iter().rev().position(|service| service.name == it.service)
        });
        for container in containers {
            self.change(
                format!("stopping the container {}", container.name),
                HostChange::Stop(container.clone()),
            )
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn begin(&self, desired: &DesiredStack) -> Result<(), String> {
        let (node, stack) = (&self.takeover.node, &self.account.stack.name);
        let abandoned = takeover::abandoned_imports(node, stack, &self.host().view.read());
        for id in abandoned {
            let is_live = takeover::are_in_use(&id, &self.host().view.read());
            match is_live {
                true => mark_abandoned(self.host(), node, &id, None).await?,
                false => self.delete_copies(&id, Instant::now() + REPORT_TIMEOUT).await?,
            }
        }
        match self.takeover.services.is_empty() {
            true => self.stop_containers(desired).await?,
            false => self.stop_services(desired).await?,
        }

        let mut imports = takeover::imports(desired, self.takeover, self.id);
        imports.retain(|import| !takeover::exists_already(import, &self.host().view.read()));
        for import in imports {
            let volume = import.volume.clone();
            self.change(
                format!("copying {} to the volume {volume}", import.path.source),
                HostChange::Import(import),
            )
            .await?;
            self.await_record(&volume).await?;
        }
        Ok(())
    }

    /// Removes the stack's services, starts the originals again, and deletes the copies.
    pub(crate) async fn undo(&self, timeout: Duration) -> Result<(), String> {
        // The node may not be back before the stack is removed.
        let stack = Some(self.account.stack.name.as_str());
        let marked = mark_abandoned(self.host(), &self.takeover.node, self.id, stack).await;
        self.restore_originals(timeout).await.and(marked)
    }

    async fn restore_originals(&self, timeout: Duration) -> Result<(), String> {
        if !self.takeover.services.is_empty() {
            self.restore_services(timeout).await?;
            return self.delete_copies(self.id, Instant::now() + timeout.max(REPORT_TIMEOUT)).await;
        }
        let stack = self.account.stack;
        let removed = cleanup::remove_all(self.account).await;
        let has_stopped = || {
            let cache = self.host().view.read();
            let mut pods = cache.list::<k8s_openapi::api::core::v1::Pod>(Some(&stack.namespace));
            workloads::workloads_of(stack, &cache).next().is_none()
                && !pods.any(|pod| {
                    !pod.is_finished()
                        && ComposeSettings::of(&pod.metadata)
                            .is_some_and(|it| it.stack == stack.name)
                })
        };
        if !wait_until(timeout.max(REPORT_TIMEOUT), has_stopped).await {
            return removed.and(Err("the stack's replicas have not stopped".to_owned()));
        }

        let deadline = Instant::now() + timeout.max(REPORT_TIMEOUT);
        let mut result = Ok(());
        for container in &self.takeover.containers {
            let what = format!("restoring the container {}", container.name);
            let revived = self.change_by(deadline, what, HostChange::Revive(container.clone()));
            result = result.and(revived.await);
        }
        result.and(self.delete_copies(self.id, deadline).await)
    }

    /// The copies have no acknowledged write, and are outdated as soon as anyone starts the
    /// originals. So the next attempt must not find them.
    async fn delete_copies(&self, id: &str, deadline: Instant) -> Result<(), String> {
        let what = "deleting the copied data".to_owned();
        self.change_by(deadline, what, HostChange::UndoImports(id.to_owned())).await?;
        let has_none = || !takeover::has_imports(id, &self.host().view.read());
        if wait_until(REPORT_TIMEOUT, has_none).await {
            mark_abandoned(self.host(), &self.takeover.node, id, None).await?;
        }
        Ok(())
    }

    async fn await_record(&self, volume: &str) -> Result<(), String> {
        let is_known = || {
            let records = records_named(&self.host().view.read(), volume);
            records.iter().any(|record| takeover::is_imported_by(self.id, record))
        };
        let why = || format!("node {} has not reported the volume {volume}", self.takeover.node);
        wait_until(REPORT_TIMEOUT, is_known).await.then_some(()).ok_or_else(why)
    }
}

/// Records that a stack has abandoned the copies with this ID on a node. Without a stack, removes
/// that record.
pub(crate) async fn mark_abandoned(
    host: &StackHost,
    node: &str,
    id: &str,
    stack: Option<&str>,
) -> Result<(), String> {
    let key = format!("{ANNOTATION_ABANDONED_IMPORT_PREFIX}{id}");
    let patch = Patch::Merge(json!({"metadata": {"annotations": {key: stack}}}));
    let (options, deadline) = (WriteOptions::default(), Instant::now() + REPORT_TIMEOUT);
    loop {
        match host.objects.patch(NODES, None, node, &patch, WrittenPart::None, &options).await {
            Ok(written) => {
                host.view.apply_written(written);
                return Ok(());
            }
            Err(status) if status.is_not_found() => return Ok(()),
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Err(status) => {
                return Err(format!("record the copies on node {node}: {}", status.message));
            }
        }
    }
}

async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let waiting = async {
        while !condition() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(timeout, waiting).await.is_ok()
}
