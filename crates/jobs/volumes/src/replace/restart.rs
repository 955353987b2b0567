//! Waits for the app that a restore has stopped, so that a command only returns once it's back.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_data_wire::ClaimName;
use pontoon_model::pod_state::PodExt;
use tokio::time::{Instant, sleep};

use super::{DataReplacement, Destination, add_warnings};
use crate::coordinator::{ReportStep, VolumeCoordinator};

/// How long an app that was ready may take to get ready again.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for an app that wasn't ready. It may lack more than this volume's data.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The long-running pods of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Replicas {
    active: usize,
    ready: usize,
}

impl Replicas {
    fn of(volumes: &VolumeCoordinator, claim: &ClaimName) -> Self {
        Self::count(&pods_using_claim(&volumes.view.read(), &claim.namespace, &claim.name))
    }

    fn count(pods: &[Arc<Pod>]) -> Self {
        // A job may end before it's ever seen as ready.
        let is_job =
            |pod: &Pod| pod.metadata.owner_references.iter().flatten().any(|it| it.kind == "Job");
        let active = pods.iter().filter(|pod| pod.is_active() && !is_job(pod));
        let ready = active.clone().filter(|pod| pod.is_ready());
        Self { active: active.count(), ready: ready.count() }
    }

    /// An app that had pods isn't back while it has none, since its controller is yet to create them.
    fn are_back(self, before: Self) -> bool {
        let is_whole = self.active > 0 && self.ready == self.active;
        before.active == 0 || is_whole || (before.ready > 0 && self.ready >= before.ready)
    }
}

impl DataReplacement {
    /// Like [`Self::perform`], and then waits until the volume's app is ready. If it doesn't get
    /// ready, the result has a warning, because the data was replaced anyway.
    ///
    /// # Errors
    /// If the volumes keep their data, or the result is unknown.
    pub async fn perform_and_wait(
        self,
        volumes: &VolumeCoordinator,
        report: Arc<ReportStep>,
    ) -> Result<RestoredVolume, RpcError> {
        let claim = self.claim.clone();
        let stops_app = self.destination == Destination::Existing;
        let before = Replicas::of(volumes, &claim);
        let mut result = Box::pin(self.perform(volumes, Arc::clone(&report))).await?;
        if !stops_app || before.active == 0 {
            return Ok(result);
        }

        report("waiting for the application to start".to_owned());
        let timeout = if before.ready > 0 { RETURN_TIMEOUT } else { START_TIMEOUT };
        let deadline = Instant::now() + timeout;
        while !Replicas::of(volumes, &claim).are_back(before) {
            if Instant::now() >= deadline {
                let late = "the data is restored, but its app isn't ready yet; check the app's \
                            status and logs";
                add_warnings(&mut result, [Some(late.to_owned())]);
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_is_back_when_it_is_as_ready_as_before() {
        let replicas = |(ready, active)| Replicas { active, ready };
        for (before, now, is_back) in [
            ((0, 0), (0, 0), true),
            ((1, 1), (0, 0), false),
            ((1, 1), (0, 1), false),
            ((1, 1), (1, 1), true),
            ((2, 2), (1, 2), false),
            ((1, 2), (1, 2), true),
            ((0, 1), (0, 1), false),
            ((0, 1), (1, 1), true),
        ] {
            assert_eq!(replicas(now).are_back(replicas(before)), is_back, "{before:?} {now:?}");
        }
    }
}
