//! A service has no replica while its node [moves its files](crate::plan::container_files) to a
//! volume. If that node stopped responding, a replica would start on another, with an empty volume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, Pod};
use pontoon_apiserver::ListOptions;
use pontoon_compose::{DesiredService, StackEvent};
use pontoon_docker_types::names::object_name;
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::EVENTS;
use pontoon_model::selector::FieldSelector;
use pontoon_mounts::app_files::MovedFiles;
use tokio::time::Instant;

use super::Rollout;
use crate::plan::container_files::{is_handing_over, moved_files};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Rollout<'_> {
    /// Follows the handover, and can be repeated. After a timeout, the node keeps the old container
    /// and continues, so the rollback or any later deployment starts the service on the files.
    pub(super) async fn wait_for_moved_files(
        &self,
        service: &DesiredService,
    ) -> Result<(), String> {
        let Some(task) = self.task_with_files(service) else { return Ok(()) };
        let (name, node) = (&service.spec.name, task.node_name().unwrap_or_default());

        let mut stopped = Box::new(service.clone());
        stopped.spec.options.autoscale = None;
        if let Some(mode) = &mut stopped.spec.mode.replicated {
            mode.replicas = Some(0);
        }
        let written = self.account.write("update", "service", name, || self.attempt(&stopped));
        written.await.map_err(|why| service.place.explain(&why))?;

        (self.report)(StackEvent::Waiting(format!("the node {node} to move the files of {name}")));
        let grace = task.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        let grace = Duration::from_secs(grace.unwrap_or(0).unsigned_abs());
        let began = Instant::now();
        while self.task_with_files(service).is_some() {
            if began.elapsed() >= self.timeout.saturating_add(grace) {
                let problem = self.node_error(&task).await;
                let problem =
                    problem.as_deref().unwrap_or("it is slow or down; see `pontoon status`");
                return Err(format!(
                    "the node {node} has not moved the files of {name} after {} s: {problem}. It \
                     keeps the files and continues to try. The service stays stopped until you've \
                     fixed that, and run `pontoon stack redeploy {}`",
                    self.timeout.as_secs(),
                    self.desired.name.argument()
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        (self.report)(StackEvent::Done(format!("moved the files of {name} to a volume")));
        Ok(())
    }

    /// Why the node's copy has failed, from the task's events.
    async fn node_error(&self, task: &Pod) -> Option<String> {
        let fields =
            Some(FieldSelector::equal("involvedObject.uid", task.metadata.uid.as_deref()?));
        let options = ListOptions { fields, ..ListOptions::default() };
        let namespace = task.metadata.namespace.as_deref();
        let events = self.account.host.objects.list(EVENTS, namespace, &options).await.ok()?;
        let event = events.items.iter().rfind(|event| event.field("reason") == "FailedKillPod")?;
        serde_json::from_slice::<Event>(&event.json()).ok()?.message
    }

    /// A task from before the move. Its node only reports its end after the copy.
    fn task_with_files(&self, service: &DesiredService) -> Option<Arc<Pod>> {
        let moved = moved_files(&service.spec).filter(|_| !service.spec.is_job())?;
        let name = object_name(&service.spec.name);
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), name)]);

        let cache = self.account.access.view.read();
        let pods = cache.pods_labelled(&self.desired.name.namespace, &labels);
        // A task that was replaced on a lost node never ends, and hands nothing over.
        let pods = pods.filter(|pod| pod.is_active() || is_handing_over(pod));
        pods.filter(|pod| !pod.is_finished()).find_map(|pod| {
            let settings: ContainerSettings =
                docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)?;
            let is_earlier = MovedFiles::of(&settings.labels).as_ref() != Some(&moved);
            (is_earlier && pod.node_name().is_some()).then(|| Arc::clone(pod))
        })
    }
}
