//! A service has no replica while its node [moves its files](crate::plan::container_files) to a
//! volume. If that node stopped responding, a replica would start on another, with an empty volume.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_compose::{DesiredService, StackEvent};
use pontoon_docker_types::names::object_name;
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::app_files::MovedFiles;
use tokio::time::Instant;

use super::Rollout;
use crate::plan::container_files::moved_files;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this long, a user may wonder whether the copy is stuck.
const NOTICE_DELAY: Duration = Duration::from_secs(20);

impl Rollout<'_> {
    /// Follows the handover, and can be repeated. It has no timeout, because a copy takes as long as
    /// its data needs, and a rollback would have to wait for it too.
    pub(super) async fn wait_for_moved_files(
        &self,
        service: &DesiredService,
    ) -> Result<(), String> {
        let Some(node) = self.node_with_files(service) else { return Ok(()) };
        let name = &service.spec.name;

        let mut stopped = Box::new(service.clone());
        stopped.spec.options.autoscale = None;
        if let Some(mode) = &mut stopped.spec.mode.replicated {
            mode.replicas = Some(0);
        }
        let written = self.account.write("update", "service", name, || self.attempt(&stopped));
        written.await.map_err(|why| service.place.explain(&why))?;

        (self.report)(StackEvent::Waiting(format!("the node {node} to move the files of {name}")));
        let mut notice_at = Some(Instant::now() + NOTICE_DELAY);
        while self.node_with_files(service).is_some() {
            if notice_at.take_if(|time| *time <= Instant::now()).is_some() {
                (self.report)(StackEvent::Notice(format!(
                    "{name} stays stopped until the node {node} has copied its files. If that \
                     node is down or full, the copy continues once you've fixed that; see \
                     `pontoon problems`, and `kubectl get events` for errors"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        (self.report)(StackEvent::Done(format!("moved the files of {name} to a volume")));
        Ok(())
    }

    /// The node of a task from before the move. It only reports that task's end after the copy.
    fn node_with_files(&self, service: &DesiredService) -> Option<String> {
        let moved = moved_files(&service.spec).filter(|_| !service.spec.is_job())?;
        let name = object_name(&service.spec.name);
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), name)]);

        let cache = self.account.access.view.read();
        let pods = cache.pods_labelled(&self.desired.name.namespace, &labels);
        pods.filter(|pod| !pod.is_finished()).find_map(|pod| {
            let settings: ContainerSettings =
                docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)?;
            let is_earlier = MovedFiles::of(&settings.labels).as_ref() != Some(&moved);
            pod.node_name().filter(|_| is_earlier).map(str::to_owned)
        })
    }
}
