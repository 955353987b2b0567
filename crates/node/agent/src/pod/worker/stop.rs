//! Stops a container: preStop hook, stop signal, and SIGKILL after the grace period. If the pod
//! leaves its Services, it is first removed from their endpoints, and may drain.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_agent_state::pod_spec::{self, all_containers};
use pontoon_model::signal::{self, SIGKILL, SIGTERM};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::drain::Drain;
use super::{PodEvent, PodWorker, endpoints};
use crate::pod::plan::{is_terminal, stop_turn};
use crate::probe::action::{ProbeAction, ProbeTarget};

/// The minimum time before SIGKILL after a preStop hook, or a sidecar's wait for its turn.
const MIN_GRACE: Duration = Duration::from_secs(2);
/// The interval between SIGKILLs for a container that does not exit.
const KILL_INTERVAL: Duration = Duration::from_secs(5);

/// When a container's grace period ends. `Immediate` is earlier than any `At`, as variants are
/// ordered by their position.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Deadline {
    /// SIGKILL without a grace period.
    Immediate,
    At(Instant),
}

impl Deadline {
    /// The deadline of a grace period that begins now.
    fn after(grace: Duration) -> Self {
        if grace.is_zero() {
            return Self::Immediate;
        }
        let now = Instant::now();
        // A grace period beyond the clock's range is unlimited; a later request may shorten it.
        Self::At(now.checked_add(grace).unwrap_or_else(|| now + UNLIMITED))
    }
}

/// A grace period without an end in practice.
const UNLIMITED: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The task that stops a container.
pub(super) struct StopTask {
    deadline: watch::Sender<Deadline>,
    _task: AbortOnDropHandle<()>,
}

impl StopTask {
    /// Shortens the grace period to at most `grace` from this moment.
    pub(super) fn shorten(&self, grace: Duration) {
        shorten(&self.deadline, grace);
    }
}

fn shorten(deadline: &watch::Sender<Deadline>, grace: Duration) {
    let new = Deadline::after(grace);
    deadline.send_if_modified(|deadline| {
        let is_earlier = new < *deadline;
        if is_earlier {
            *deadline = new;
        }
        is_earlier
    });
}

impl PodWorker {
    /// Starts the termination of a container in the background.
    pub(super) fn stop(&mut self, name: &str) {
        let container_state = self.state.container_mut(name);
        container_state.stopping = true;
        let (kill_reason, probe_grace) =
            (container_state.kill_reason.clone(), container_state.probe_grace);
        // `None` if the pod stays and only the container is stopped.
        let request = self.state.stop.clone();
        let message = match (&request, kill_reason) {
            (None, Some(kill_reason)) => kill_reason,
            _ => format!("Stopping container {name}"),
        };
        self.recorder.normal(&self.pod, Some(name), "Killing", message);
        let Some(target) = self.probe_target(name) else { return };
        let pod = self.pod.clone();
        let container = all_containers(&pod).find(|c| c.name == name);
        // A pod whose container is only restarted stays in its services.
        let leaves_services =
            self.state.shutdown.is_some() || request.as_ref().is_some_and(|request| request.delete);
        // The grace period of the request, or of the failed probe, or of the pod. It ends no later
        // than that of a shutdown.
        let grace = request.map(|request| request.grace).or(probe_grace);
        let grace = grace.unwrap_or_else(|| pod_spec::grace_period(&self.pod));
        let grace = self.until_shutdown().map_or(grace, |remaining| grace.min(remaining));
        let lifecycle = container.and_then(|c| c.lifecycle.as_ref());
        let hook = container
            .zip(lifecycle.and_then(|l| l.pre_stop.as_ref()))
            .map(|(container, hook)| ProbeAction::of_hook(container, hook, target.addresses))
            .or_else(|| self.compose_hooks(name, |settings| settings.pre_stop));
        let image = self.state.images.get(name);
        let signal_name = lifecycle
            .and_then(|l| l.stop_signal.as_deref())
            .or_else(|| image.and_then(|image| image.stop_signal.as_deref()));
        let signal = signal_name.and_then(signal::number).unwrap_or(SIGTERM);
        let (deadline, deadline_receiver) = watch::channel(Deadline::after(grace));
        let departure = leaves_services.then(|| self.leave_services(&target, grace, &deadline));
        let earlier = self.stops_before(name);
        let tasks = self.tasks.entry(name.to_owned()).or_default();
        // Abort a postStart hook that is still running.
        tasks.hook = None;
        let pod_events = self.pod_events.clone();
        let termination = async move {
            if let Some(departure) = departure {
                departure.await;
            }
            let termination = Termination { target, signal, deadline: deadline_receiver, earlier };
            termination.run(hook, pod_events).await;
        };
        let task = AbortOnDropHandle::new(tokio::spawn(termination.boxed()));
        tasks.stop = Some(StopTask { deadline, _task: task });
    }

    /// The wait until the pod's Services can do without it. A drain postpones the `deadline`.
    fn leave_services(
        &self,
        target: &ProbeTarget,
        grace: Duration,
        deadline: &watch::Sender<Deadline>,
    ) -> BoxFuture<'static, ()> {
        let (id, assignments) = (self.id.clone(), self.shared.assignments.clone());
        let may_drain = self.state.shutdown.is_none() && !grace.is_zero();
        let Some(timeout) = pontoon_model::drain::timeout(&self.pod).filter(|_| may_drain) else {
            let deadline = deadline.subscribe();
            return Box::pin(async move {
                // At most half of the grace period, so that the program gets the other half after
                // SIGTERM.
                let removal = endpoints::wait_for_removal(id.uid, assignments);
                drop(tokio::time::timeout(grace / 2, until_deadline(&deadline, removal)).await);
            });
        };

        let (pod, netns) = (self.pod.clone(), target.sandbox.netns());
        let drain = Drain { id, pod, netns, assignments, timeout };
        deadline.send_replace(Deadline::after(grace.saturating_add(timeout)));
        let (mut shortened, deadline) = (deadline.subscribe(), deadline.clone());
        Box::pin(async move {
            tokio::select! {
                () = drain.run() => {}
                _ = shortened.changed() => {}
            }
            shorten(&deadline, grace);
        })
    }

    /// The deadlines of the containers that must exit before this one gets its signal. The plan has
    /// stopped them first.
    fn stops_before(&self, name: &str) -> Vec<watch::Receiver<Deadline>> {
        let PodWorker { pod, state, .. } = self;
        let ends = state.stop.is_some() || state.shutdown.is_some() || is_terminal(pod, state);
        let turn = if ends { stop_turn(pod, name) } else { 0 };
        let earlier = self.tasks.iter().filter(|(other, _)| stop_turn(pod, other) < turn);
        earlier.filter_map(|(_, tasks)| Some(tasks.stop.as_ref()?.deadline.subscribe())).collect()
    }
}

/// The termination of one container.
struct Termination {
    target: ProbeTarget,
    signal: i32,
    deadline: watch::Receiver<Deadline>,
    /// The deadlines of the containers that go first. Each is closed when its container exits.
    earlier: Vec<watch::Receiver<Deadline>>,
}

impl Termination {
    /// Stops the container. This never returns; it is dropped when the container exits.
    async fn run(mut self, hook: Option<ProbeAction>, pod_events: mpsc::UnboundedSender<PodEvent>) {
        let is_delayed = hook.is_some() || !self.earlier.is_empty();
        if let Some(hook) = hook.filter(|_| !self.is_immediate())
            && let Err(problem) = self.run_hook(&hook).await
        {
            let container_id = self.target.container_id.clone();
            // The pod worker may have ended already.
            drop(pod_events.send(PodEvent::PreStopFailed { container_id, problem }));
        }
        for other in &mut self.earlier {
            until_deadline(&self.deadline, async { while other.changed().await.is_ok() {} }).await;
        }
        let earliest_kill = Instant::now() + MIN_GRACE;
        if !self.is_immediate() {
            self.send_stop_signal().await;
            wait_for_deadline(&mut self.deadline).await;
        }
        if is_delayed && !self.is_immediate() {
            // The delay may have used up the grace period, but the program gets a minimum anyway.
            tokio::select! {
                () = sleep_until(earliest_kill) => {}
                _ = self.deadline.wait_for(|deadline| *deadline == Deadline::Immediate) => {}
            }
        }
        self.kill_repeatedly().await;
    }

    /// Runs the preStop hook until the deadline. Returns why it failed.
    async fn run_hook(&mut self, hook: &ProbeAction) -> Result<(), String> {
        tokio::select! {
            outcome = hook.run(&self.target, Duration::MAX) => {
                outcome.map_err(|error| error.to_string())
            }
            () = wait_for_deadline(&mut self.deadline) => {
                Err("not finished within the grace period".to_owned())
            }
        }
    }

    fn is_immediate(&self) -> bool {
        *self.deadline.borrow() == Deadline::Immediate
    }

    async fn send_stop_signal(&self) {
        let ProbeTarget { sandbox, container_id, .. } = &self.target;
        if let Err(error) = sandbox.kill(container_id, self.signal).await {
            debug!(container = container_id, %error, "cannot signal a container");
        }
    }

    /// Sends SIGKILL to all processes of the container until this is dropped.
    async fn kill_repeatedly(&self) {
        let ProbeTarget { sandbox, container_id, .. } = &self.target;
        loop {
            if let Err(error) = sandbox.kill_all(container_id, SIGKILL).await {
                debug!(container = container_id, %error, "cannot kill a container");
            }
            tokio::time::sleep(KILL_INTERVAL).await;
        }
    }
}

/// Waits for `condition`, at most until the deadline.
async fn until_deadline(deadline: &watch::Receiver<Deadline>, condition: impl Future<Output = ()>) {
    let mut deadline = deadline.clone();
    tokio::select! {
        () = condition => {}
        () = wait_for_deadline(&mut deadline) => {}
    }
}

/// Waits for the deadline, which may be brought forward meanwhile.
async fn wait_for_deadline(deadline: &mut watch::Receiver<Deadline>) {
    loop {
        let Deadline::At(at) = *deadline.borrow_and_update() else { return };
        tokio::select! {
            () = sleep_until(at) => return,
            changed = deadline.changed() => {
                if changed.is_err() {
                    return sleep_until(at).await;
                }
            }
        }
    }
}
