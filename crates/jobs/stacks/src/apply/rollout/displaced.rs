//! A service that a version no longer has is removed last, unless another takes its place, as after
//! a change of its name. Two databases must never have the same files open.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_cache::CachedObject;
use pontoon_compose::DesiredService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;

use super::Rollout;
use crate::apply::cleanup::remove_services;
use crate::plan::displaced::displaced_by;
use crate::shared::workloads::own_name;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Rollout<'_> {
    /// Removes the services that this one displaces, and waits until their tasks have ended.
    pub(super) async fn make_way(&self, service: &DesiredService) -> Result<(), String> {
        let (view, namespace) = (&self.account.access.view, &self.desired.name.namespace);
        let displaced = displaced_by(self.desired, service, &view.read());
        for name in &displaced {
            let is_wanted = |workload: &CachedObject| own_name(workload) == name;
            remove_services(self.account, is_wanted, self.report)
                .await
                .pop()
                .map_or(Ok(()), Err)?;

            let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), object_name(name))]);
            let has_tasks =
                || view.read().pods_labelled(namespace, &labels).any(|pod| !pod.is_finished());
            let ended = async {
                while has_tasks() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let ended = tokio::time::timeout(self.timeout, ended).await;
            ended.map_err(|_| format!("{}: the replicas of {name} did not stop", service.place))?;
        }
        Ok(())
    }
}
