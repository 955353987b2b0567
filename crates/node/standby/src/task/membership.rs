//! How a server becomes a member of a pair, and how it becomes an ordinary server again.

use std::time::Duration;

use pontoon_failover::Database;
use pontoon_model::postgres_pair::{PostgresPair, Record, ServerReport};
use pontoon_postgres_driver::Error as DriverError;
use tokio::time::Instant;
use tracing::info;

use super::{IDLE_INTERVAL, OBSERVE_INTERVAL, SeatTask, Turn};
use crate::blocking;
use crate::error::StepError;
use crate::files::Membership;
use crate::order::Order;

/// The pause after a server could not be prepared or released.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often the managers are asked again about a pair that they have forgotten.
const RECALL_INTERVAL: Duration = Duration::from_secs(30);
/// The task observes nothing while it waits for the managers.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

impl SeatTask {
    /// The pair as it is now, unless it is gone or has formed again.
    pub(super) async fn current_pair(
        &self,
        membership: &Membership,
    ) -> Result<Option<PostgresPair>, StepError> {
        let reading = self.node.current_pairs.get(&self.id.namespace, &membership.pair);
        let read = tokio::time::timeout(READ_TIMEOUT, reading).await;
        let pair = read.unwrap_or_else(|late| Err(late.into())).map_err(StepError::Managers)?;
        Ok(pair.filter(|pair| {
            pair.noted_uid() == Some(&membership.uid) && pair.founder().1 == membership.first_epoch
        }))
    }

    /// Whether the pair is missing because the store was restored. The other server may then have
    /// newer data, so this one must remain a member.
    async fn is_forgotten(&self, membership: &Membership) -> Result<bool, StepError> {
        let Some(spec) = membership.unsettled_pair() else { return Ok(false) };
        let asking = self.node.current_pairs.recall(&self.id.namespace, spec);
        let answer = tokio::time::timeout(READ_TIMEOUT, asking).await;
        answer.unwrap_or_else(|late| Err(late.into())).map_err(StepError::Managers)
    }

    /// Writes the seat's file. The founder's data gets its term first, because a member without one
    /// is unusable.
    pub(super) async fn join(&mut self, order: &Order) -> Turn {
        let is_ordinary = !order.pair.is_member(&self.node.name);
        if is_ordinary && (self.is_backing_off() || self.server.driver().is_none()) {
            return Ok(OBSERVE_INTERVAL);
        }
        let current = self.current_pair(&order.membership).await?;
        let is_current = |pair: PostgresPair| {
            !pair.is_released() && pair.is_member(&self.node.name) != is_ordinary
        };
        if !current.is_some_and(is_current) {
            return Err(StepError::Outdated);
        }

        if is_ordinary {
            self.prepare(order).await?;
        }
        self.save(order.membership.clone()).await?;
        self.state.failure = None;
        info!(
            first_epoch = order.membership.first_epoch,
            "the database server has joined its pair"
        );
        Ok(Duration::ZERO)
    }

    async fn prepare(&mut self, order: &Order) -> Result<(), StepError> {
        let no_password = || StepError::NoPassword(order.pair.spec.secret.clone());
        let password = order.password.as_deref().ok_or_else(no_password)?;
        let driver = self.server.driver().ok_or(StepError::Outdated)?;

        let began = Instant::now();
        let prepared = driver.prepare(order.membership.first_epoch, password).await;
        self.state.retry_at = Some(Instant::now() + RETRY_INTERVAL);
        info!(run = prepared?, took = ?began.elapsed(), "prepared the database for a standby");
        Ok(())
    }

    /// Until there is a record, the founder offers its run for it, and the other seat waits.
    pub(super) async fn found(&mut self, order: &Order) -> Turn {
        let (founder, epoch) = order.pair.founder();
        let other = order.pair.other_seat(&founder.node);
        let record = Record::new(epoch, founder.node.clone(), 0, other.node.clone());
        let is_founder = founder.node == self.node.name && order.pair.status.record.is_none();

        let Some(database) = self.server.observe(&record, None).await else {
            return Ok(OBSERVE_INTERVAL);
        };
        self.note_candidate(database);
        let prepared = match database {
            Database::Running(server) if is_founder && server.copy.term == epoch => Some(server),
            _ => None,
        };
        self.state.report.prepared_run = prepared.map(|server| server.run);
        self.state.report.accepts_clients = prepared.is_some_and(|server| server.is_writable);
        if founder.node != self.node.name {
            self.set_gate(order, false).await?;
        }

        // The server has restarted just before the file was written, and has lost its term.
        let has_lost_term = is_founder && database == Database::Unusable;
        if has_lost_term && self.server.driver().is_some() && !self.is_backing_off() {
            self.prepare(order).await?;
        } else if !has_lost_term {
            self.state.failure = None;
        }
        Ok(OBSERVE_INTERVAL)
    }

    /// The last primary drops its replication settings. The other server stays as it is.
    pub(super) async fn release(&mut self, order: &Order) -> Turn {
        let stays = order.pair.primary_seat().node == self.node.name;
        self.end_work().await;
        self.node.members.remove(&self.id);
        self.set_gate(order, stays).await?;

        if stays && !self.state.report.is_released {
            let Some(driver) = self.server.driver().filter(|_| !self.is_backing_off()) else {
                return Ok(OBSERVE_INTERVAL);
            };
            let dissolved = driver.dissolve().await;
            if let Err(DriverError::ReadOnly) = dissolved {
                info!("restarting the read-only database server without its pair");
                self.state.retry_at = Some(Instant::now() + RETRY_INTERVAL);
                self.server.restart(&*self.node.pods).await;
                return Ok(OBSERVE_INTERVAL);
            }
            dissolved?;
        }

        self.forget().await?;
        self.state.report =
            ServerReport { is_released: stays, accepts_clients: stays, ..ServerReport::default() };
        Ok(IDLE_INTERVAL)
    }

    /// Ends a membership whose pair is gone without a release. The server may be a former primary
    /// whose commits wait, and changing its setting would acknowledge them. So it's restarted.
    pub(super) async fn leave(&mut self) -> Turn {
        let Some(membership) = self.membership.clone().filter(|_| self.server.is_known()) else {
            return Ok(IDLE_INTERVAL);
        };
        if self.current_pair(&membership).await?.is_some() {
            return Err(StepError::Outdated);
        }
        self.end_work().await;
        if self.is_forgotten(&membership).await? {
            self.server.set_gate(membership.port, None, false).await?;
            return Ok(RECALL_INTERVAL);
        }
        self.node.members.remove(&self.id);

        // A start that is under way may still be a member's, whose server would stay read-only.
        self.find_pod(None);
        let is_starting = self
            .server
            .pod()
            .is_some_and(|pod| pod.running_id.is_none() && !pod.is_terminating && !pod.lacks_data);
        if is_starting || !self.server.is_known() {
            return Ok(IDLE_INTERVAL);
        }
        if self.server.pod().is_some_and(|pod| !pod.is_terminating) {
            // Without a note, no commit has ever waited.
            let is_dissolved = match self.server.driver().filter(|_| membership.note.is_none()) {
                Some(driver) => driver.dissolve().await.is_ok(),
                None => false,
            };
            if !is_dissolved {
                info!("restarting the database server, because its pair is gone");
                self.restart_and_wait(&membership.volume).await;
            }
            self.server.set_gate(membership.port, None, true).await?;
        }
        self.forget().await?;
        Ok(Duration::ZERO)
    }

    /// Returns when the container's present run has ended. It's killed if that takes too long.
    async fn restart_and_wait(&mut self, volume: &str) {
        let run_of = |task: &Self| {
            task.server.pod().and_then(|pod| Some((pod.uid.clone(), pod.running_id.clone()?)))
        };
        let run = run_of(self);
        self.server.restart(&*self.node.pods).await;
        while run.is_some() && run_of(self) == run {
            tokio::time::sleep(OBSERVE_INTERVAL).await;
            self.server.update(self.node.pods.find(&self.id, volume));
            self.server.finish_stop().await;
        }
    }

    async fn end_work(&mut self) {
        self.state.protocol = Default::default();
        self.cancel_rebuild().await;
    }

    /// Removes the seat's file.
    async fn forget(&mut self) -> Result<(), StepError> {
        if let Some(membership) = self.membership.clone() {
            let data_dir = self.node.data_dir.clone();
            blocking(move || membership.remove(&data_dir)).await.map_err(StepError::Note)?;
            info!("the database server has left its pair");
        }
        self.membership = None;
        self.state.failure = None;
        self.server.warnings.clear();
        self.server.lag_bytes = None;
        Ok(())
    }
}
