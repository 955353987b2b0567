//! The part of a running node behind NAT in the [search for copies](crate::instances).

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use tokio::sync::watch;
use tokio::time::sleep;

use super::ClusterMember;
use crate::command::MemberCommand;
use crate::instances::{self, Instance, InstanceRequest, InstanceResponse};

/// Claims are repeated, because a senior may have been out of reach.
const CLAIM_BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(30));
const RETRY_BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(3));

impl ClusterMember {
    /// Starts the tasks, if the node is behind NAT. The result says whether the node may ask for its
    /// pods: a machine that has booted without a manager in reach must claim the node first.
    pub(super) fn watch_for_copies(&self) -> watch::Receiver<bool> {
        if !self.membership().record().is_behind_nat() {
            return watch::channel(true).1;
        }

        let instance = instances::load(&self.inner.config);
        instances::save(&self.inner.config, instance);
        let (has_claimed, receiver) = watch::channel(instance.admitted_at.is_some());
        let instance = watch::Sender::new(instance);
        let current = instance.subscribe();
        self.supervise("clone-challenges", move |member| member.answer_challenges(current.clone()));
        self.supervise("clone-claims", move |member| {
            member.repeat_claims(instance.clone(), has_claimed.clone())
        });
        receiver
    }

    async fn repeat_claims(
        self,
        instance: watch::Sender<Instance>,
        has_claimed: watch::Sender<bool>,
    ) {
        let (client, mut backoff) = (&self.inner.client, CLAIM_BACKOFF.start());
        loop {
            let mut retries = RETRY_BACKOFF.start();
            while client.sender().await.is_err() {
                backoff.reset();
                sleep(retries.next_delay()).await;
            }

            let claimant = *instance.borrow();
            let admitted = match self.claim(claimant).await {
                Ok(Some(admitted)) => admitted,
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(error = error.message, "cannot ask which machine is this node");
                    sleep(RETRY_BACKOFF.max()).await;
                    continue;
                }
            };
            if instance.send_replace(admitted) != admitted {
                instances::save(&self.inner.config, admitted);
            }
            has_claimed.send_replace(true);
            sleep(backoff.next_delay()).await;
        }

        let command = MemberCommand::GiveWay(self.membership().node_id);
        self.inner.commands.send(command).await.ok();
    }

    /// Like [`instances::claim`], but a first claim needs an answer, however slow the link is.
    async fn claim(&self, claimant: Instance) -> Result<Option<Instance>, RpcError> {
        let client = &self.inner.client;
        let claimed = instances::claim(client, claimant).await;
        if claimed.is_none_or(|instance| instance.admitted_at.is_some()) {
            return Ok(claimed);
        }

        match client.call(Method::POST, instances::PATH, &InstanceRequest::Claim(claimant)).await {
            Ok(response) => Ok(claimant.after(&response)),
            Err(error) if error.status >= StatusCode::INTERNAL_SERVER_ERROR.as_u16() => Err(error),
            // The stream will learn that the node was removed.
            Err(_) => Ok(claimed),
        }
    }

    async fn answer_challenges(self, instance: watch::Receiver<Instance>) {
        let (mut answer, mut backoff) = (0, RETRY_BACKOFF.start());
        loop {
            let request = InstanceRequest::Wait { instance: *instance.borrow(), answer };
            let response: Result<_, RpcError> =
                self.inner.client.call(Method::POST, instances::PATH, &request).await;
            let Ok(InstanceResponse::Challenge { number, copy }) = response else {
                answer = 0;
                sleep(backoff.next_delay()).await;
                continue;
            };

            answer = number;
            backoff.reset();
            *self.inner.problems.copy.lock() = copy.map(|address| {
                format!(
                    "the machine at {address} also has this node's identity, so one disk is a copy \
                     of the other. That machine came second and runs no pods; check which has \
                     the current data, and follow `pontoon status` there"
                )
            });
        }
    }
}
