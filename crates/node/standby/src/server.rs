//! A seat's server across the runs of its container: its driver, its restarts, and its gate.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use pontoon_failover::Database;
use pontoon_model::postgres_pair::{Record, ServerProblem};
use pontoon_model::signal::SIGKILL;
use pontoon_network::{ClientGate, Netns};
use pontoon_postgres_driver::{Driver, Upstream};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, info, warn};

use crate::blocking;
use crate::error::{StepError, to_warning};
use crate::pods::{PodLookup, Pods, SeatPod};

/// PostgreSQL's fast shutdown.
const SIGINT: i32 = 2;
/// How long a container may run on after its server was told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many starts in a row without a running server, the data counts as unusable.
const FAILED_STARTS_MAX: u32 = 3;
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// The most warnings in a report.
const WARNINGS_MAX: usize = 6;

#[derive(Default)]
pub(crate) struct SeatServer {
    /// Whether the agent knows if there is a pod.
    is_known: bool,
    pod: Option<SeatPod>,
    run: Option<ContainerRun>,
    /// The pod's restarts when its server last worked.
    good_restarts: u32,
    /// Whether the server hasn't worked since it got new data.
    has_untried_copy: bool,
    /// The gate that is in force, and the PID of its sandbox.
    gate: Option<(u32, ClientGate)>,
    peer: Option<Ipv4Addr>,
    /// Whether the last observation has found a running server whose data has no term.
    pub lacks_term: bool,
    /// The bytes that the standby has yet to replay.
    pub lag_bytes: Option<u64>,
    pub warnings: Vec<ServerProblem>,
}

/// One run of the server's container.
struct ContainerRun {
    driver: Arc<Driver>,
    stopped_at: Option<Instant>,
    /// Whether the last observation has failed.
    is_silent: bool,
    maintenance: Option<AbortOnDropHandle<Option<Vec<ServerProblem>>>>,
    maintain_at: Instant,
}

impl SeatServer {
    /// Takes the newest state of the pod.
    pub(crate) fn update(&mut self, lookup: PodLookup) {
        self.is_known = !matches!(lookup, PodLookup::Unknown);
        let pod = match lookup {
            PodLookup::Found(pod) => Some(pod),
            PodLookup::Unknown | PodLookup::Absent => None,
        };
        let before = std::mem::replace(&mut self.pod, pod);
        let Some(pod) = &self.pod else {
            self.run = None;
            return;
        };

        let before = before.filter(|before| before.uid == pod.uid);
        if before.is_none() || pod.lacks_data {
            self.good_restarts = pod.restarts;
        }
        if before.is_none_or(|before| before.running_id != pod.running_id) {
            let driver = pod.running_id.as_ref().and_then(|id| pod.driver(id));
            self.run = driver.map(|driver| ContainerRun {
                driver: Arc::new(driver),
                stopped_at: None,
                is_silent: false,
                maintenance: None,
                maintain_at: Instant::now(),
            });
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    pub(crate) fn pod(&self) -> Option<&SeatPod> {
        self.pod.as_ref()
    }

    /// `None` unless the container runs, and isn't being restarted.
    pub(crate) fn driver(&self) -> Option<Arc<Driver>> {
        self.run.as_ref().filter(|run| run.stopped_at.is_none()).map(|run| run.driver.clone())
    }

    /// `None` if the observation is slow or fails.
    pub(crate) async fn observe(
        &mut self,
        record: &Record,
        upstream: Option<&Upstream>,
    ) -> Option<Database> {
        let Some(run) = self.run.as_mut().filter(|run| run.stopped_at.is_none()) else {
            self.lag_bytes = None;
            self.lacks_term = false;
            return self.is_known.then(|| self.without_server());
        };
        let observed = run.driver.observe(record, upstream).await;
        let was_silent = std::mem::replace(&mut run.is_silent, observed.is_err());
        let observation = match observed {
            Ok(observation) => observation,
            Err(error) => {
                if !was_silent {
                    info!(%error, "cannot observe the database server");
                }
                return None;
            }
        };

        self.lag_bytes = observation.lag_bytes;
        self.lacks_term = observation.database == Database::Unusable;
        match observation.database {
            Database::Stopped => return Some(self.without_server()),
            Database::Running(_) => {
                self.good_restarts = self.pod.as_ref().map_or(0, |pod| pod.restarts);
                self.has_untried_copy = false;
            }
            Database::Unusable => {}
        }
        Some(observation.database)
    }

    fn without_server(&self) -> Database {
        let is_unusable = |pod: &SeatPod| {
            let keeps_failing = pod.restarts >= self.good_restarts + FAILED_STARTS_MAX;
            pod.lacks_data || (keeps_failing && !self.has_untried_copy)
        };
        if self.pod.as_ref().is_some_and(is_unusable) {
            Database::Unusable
        } else {
            Database::Stopped
        }
    }

    /// If the server can't start on a new copy either, as with a wrong setting, another copy would
    /// only push older data out of the deleted volumes.
    pub(crate) fn note_new_copy(&mut self) {
        self.has_untried_copy = true;
    }

    /// Limits the slots and finds warnings from time to time, beside the task.
    pub(crate) async fn maintain(&mut self) {
        let Some(run) = &mut self.run else { return };
        if let Some(finished) = run.maintenance.take_if(|task| task.is_finished())
            && let Ok(Some(warnings)) = finished.await
        {
            self.warnings = warnings;
        }
        if run.maintenance.is_some() || Instant::now() < run.maintain_at {
            return;
        }

        run.maintain_at = Instant::now() + MAINTENANCE_INTERVAL;
        let driver = run.driver.clone();
        let maintaining = async move {
            let problems = driver.maintain().await;
            let problems = problems.inspect_err(|error| info!(%error, "cannot check the settings"));
            Some(problems.ok()?.into_iter().take(WARNINGS_MAX).map(to_warning).collect())
        };
        run.maintenance = Some(AbortOnDropHandle::new(tokio::spawn(maintaining.in_current_span())));
    }

    /// Ends the container's run with a fast shutdown. The agent starts the next one at once.
    pub(crate) async fn restart(&mut self, pods: &dyn Pods) {
        let Some(pod) = &self.pod else { return };
        if self.run.as_ref().is_none_or(|run| run.stopped_at.is_none()) {
            pods.skip_restart_delay(pod);
            pod.signal(SIGINT).await;
            self.note_stop();
        }
    }

    /// Notes that the server of this run is gone, or is about to be.
    pub(crate) fn note_stop(&mut self) {
        if let Some(run) = &mut self.run {
            run.stopped_at.get_or_insert_with(Instant::now);
        }
    }

    /// Kills a container that has outlived its server's stop.
    pub(crate) async fn finish_stop(&self) {
        let stopped_at = self.run.as_ref().and_then(|run| run.stopped_at);
        if let Some(pod) = &self.pod
            && stopped_at.is_some_and(|at| at.elapsed() > STOP_TIMEOUT)
        {
            warn!("killing a database container that hasn't stopped");
            pod.signal(SIGKILL).await;
        }
    }

    /// Lets clients reach the server, or resets their connections. The other server always passes.
    pub(crate) async fn set_gate(
        &mut self,
        port: u16,
        peer: Option<IpAddr>,
        is_open: bool,
    ) -> Result<(), StepError> {
        // A restored store forgets the address for a moment.
        if let Some(IpAddr::V4(peer)) = peer {
            self.peer = Some(peer);
        }
        let Some(sandbox) = self.pod.as_ref().and_then(|pod| pod.sandbox.clone()) else {
            return Ok(());
        };
        let gate = ClientGate { port, peer: self.peer, is_open };
        if self.gate == Some((sandbox.pid(), gate)) {
            return Ok(());
        }

        let path = sandbox.netns();
        let apply = move || {
            let netns = Netns::open(&path).map_err(io::Error::other)?;
            gate.apply(&netns).map_err(io::Error::other)
        };
        blocking(apply).await.map_err(StepError::Gate)?;
        self.gate = Some((sandbox.pid(), gate));
        info!(is_open, peer = ?self.peer, "set the gate for the database's clients");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(restarts: u32, lacks_data: bool) -> PodLookup {
        PodLookup::Found(SeatPod {
            uid: "u".to_owned(),
            address: None,
            sandbox: None,
            container: "db".to_owned(),
            running_id: None,
            restarts,
            lacks_data,
            is_terminating: false,
        })
    }

    #[test]
    fn failed_starts_lead_to_one_new_copy() {
        let mut server = SeatServer::default();
        let mut after = |lookup, has_new_copy| {
            if has_new_copy {
                server.note_new_copy();
            }
            server.update(lookup);
            server.without_server()
        };
        assert_eq!(after(pod(7, false), false), Database::Stopped, "earlier restarts don't count");
        assert_eq!(after(pod(9, false), false), Database::Stopped);
        assert_eq!(after(pod(10, false), false), Database::Unusable);
        assert_eq!(after(pod(20, false), true), Database::Stopped);
        assert_eq!(after(pod(20, true), false), Database::Unusable);
    }
}
