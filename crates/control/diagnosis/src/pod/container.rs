//! Why a container of a pod does not start, ends, or is not ready.

use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Probe};
use pontoon_model::resource::EVENTS;
use pontoon_model::task_runs::{REASON_NOT_STARTED, REASON_UNHEALTHY};
use pontoon_model::waiting_reason::WaitingReason;
use pontoon_model::{pod_resources, quantity};

use super::PodCase;
use crate::cause::{ContainerCause, Exit, ExitKind, PodCause};
use crate::finding::{Finding, Show, State};
use crate::warnings::Topic;
use crate::words::{quote, seconds, text};

/// How long a container that has started may be not ready, besides what its probes allow; and how
/// long its restart is shown.
const STARTING_SECONDS: i64 = 30;
/// How long it takes a task to run again, with Swarm's default delay.
const RESTART_SECONDS: i64 = 10;
/// A failed liveness probe explains the ends of its container for this long. Nodes do not report
/// each repetition.
const PROBE_MEMORY_SECONDS: i64 = 600;

/// What a container does after a run that has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Afterwards {
    StaysEnded,
    BacksOff,
    RunsAgain,
}

/// In bytes.
pub fn memory_limit(container: &Container) -> Option<i64> {
    quantity::bytes(&container.resources.as_ref()?.limits.as_ref()?.get("memory")?.0).ok()
}

impl<'c> PodCase<'c> {
    /// The first container that has ended with an error.
    pub(super) fn failed_container(&self) -> Option<Finding> {
        self.statuses().into_iter().find_map(|status| {
            let end = status.state.as_ref()?.terminated.as_ref()?;
            (end.exit_code != 0).then(|| self.exited(status, end, 1, Afterwards::StaysEnded))
        })
    }

    pub(super) fn of_container(&self, status: &ContainerStatus) -> Option<Vec<Finding>> {
        let (state, restarts) = (status.state.as_ref()?, i64::from(status.restart_count));
        let last = status.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        if let Some(waiting) = &state.waiting {
            return match WaitingReason::of(waiting) {
                WaitingReason::ContainerCreating | WaitingReason::PodInitializing => None,
                WaitingReason::CrashLoopBackOff => {
                    Some(self.crashes(status, last?, restarts + 1, Afterwards::BacksOff))
                }
                reason => Some(vec![self.cannot_start(status, reason, quote(&waiting.message))]),
            };
        }
        if let Some(end) = &state.terminated {
            let crashes = || self.crashes(status, end, restarts + 1, Afterwards::StaysEnded);
            return (end.exit_code != 0).then(crashes);
        }

        let started = seconds(&state.running.as_ref()?.started_at);
        let crash = last.filter(|end| end.exit_code != 0 && restarts > 0);
        match crash.filter(|_| !self.clock.has_passed(started, STARTING_SECONDS)) {
            Some(end) => Some(self.restarted(status, end, restarts)),
            None if status.ready => None,
            None => self.not_ready(status, started),
        }
    }

    fn container(&self, status: &ContainerStatus) -> Option<&'c Container> {
        let mut all = self.spec.init_containers.iter().flatten().chain(&self.spec.containers);
        all.find(|container| container.name == status.name)
    }

    fn about(
        &self,
        status: &ContainerStatus,
        state: State,
        show: Show,
        cause: ContainerCause,
    ) -> Finding {
        let cause = PodCause::Container(status.name.clone(), cause);
        let mut finding = self.finding(state, show, cause);
        finding.evidence.container = Some(status.name.clone());
        finding
    }

    fn cannot_start(
        &self,
        status: &ContainerStatus,
        reason: WaitingReason,
        message: String,
    ) -> Finding {
        let (show, cause) = if reason.is_about_image() {
            let image = self.container(status).map(|container| quote(&container.image));
            let image = image.unwrap_or_default();
            (Show::Image, ContainerCause::NoImage { image, reason, message })
        } else {
            (Show::Yaml, ContainerCause::CannotStart { reason, message })
        };
        self.about(status, State::Failing, show, cause).since(self.not_ready_since())
    }

    /// A container that has just started again. It is failing only if it keeps crashing quickly.
    fn restarted(
        &self,
        status: &ContainerStatus,
        end: &ContainerStateTerminated,
        restarts: i64,
    ) -> Vec<Finding> {
        let run = seconds(&end.started_at).zip(seconds(&end.finished_at));
        let was_short = run.is_some_and(|(start, finish)| finish - start <= STARTING_SECONDS);
        let state = if restarts >= 2 && was_short { State::Failing } else { State::Warning };

        let crashes = self.crashes(status, end, restarts, Afterwards::RunsAgain).into_iter();
        crashes.map(|finding| Finding { state, ..finding.remark("restarting") }).collect()
    }

    fn crashes(
        &self,
        status: &ContainerStatus,
        end: &ContainerStateTerminated,
        times: i64,
        afterwards: Afterwards,
    ) -> Vec<Finding> {
        let mut exited = self.exited(status, end, times, afterwards);
        let first = self.known_failure.or(self.relapse).or(self.failure_from_start(end, times));
        exited.since = first.or(exited.since);

        let ended_at = seconds(&end.finished_at).unwrap_or(0);
        let lacked_memory = matches!(self.exit_kind(status, end), ExitKind::OutOfMemory { .. });
        let probe = self.warning(Topic::Liveness, &status.name);
        let probe = probe.filter(|p| !lacked_memory && p.last > ended_at - PROBE_MEMORY_SECONDS);
        let killed = probe.map(|probe| {
            let cause = ContainerCause::LivenessFailed(probe.message.clone());
            let finding = self.about(status, State::Failing, Show::Events, cause);
            finding.since(exited.since).read_from(EVENTS)
        });

        // The status has only the time of the last crash.
        let warning = self.warning(Topic::Failure, "").filter(|_| times > 1);
        let since_first = warning.map(|warning| {
            exited.clone().since(Some(warning.first).max(self.relapse)).read_from(EVENTS)
        });
        killed.into_iter().chain(since_first).chain([exited]).collect()
    }

    /// The creation of a task, if its last run was short, and such runs fill the time since then.
    fn failure_from_start(&self, end: &ContainerStateTerminated, times: i64) -> Option<i64> {
        let (created, finished) = (self.created()?, seconds(&end.finished_at)?);
        let run = finished - seconds(&end.started_at).unwrap_or(finished);
        let is_filled = finished - created <= times.saturating_mul(run + RESTART_SECONDS);
        (self.is_task && times > 1 && run <= STARTING_SECONDS && is_filled).then_some(created)
    }

    fn exited(
        &self,
        status: &ContainerStatus,
        end: &ContainerStateTerminated,
        times: i64,
        afterwards: Afterwards,
    ) -> Finding {
        let exit = self.exit(status, end);
        let show = if exit.kind == ExitKind::NotStarted { Show::Yaml } else { Show::Log };
        let is_backing_off = afterwards == Afterwards::BacksOff;
        let cause = ContainerCause::Exited { exit, times, is_backing_off };

        let mut finding = self.about(status, State::Failing, show, cause);
        finding.evidence.previous = show == Show::Log && afterwards != Afterwards::StaysEnded;
        finding.since(seconds(&end.finished_at))
    }

    fn exit(&self, status: &ContainerStatus, end: &ContainerStateTerminated) -> Exit {
        let kind = self.exit_kind(status, end);
        Exit { kind, code: end.exit_code, message: quote(&end.message) }
    }

    fn exit_kind(&self, status: &ContainerStatus, end: &ContainerStateTerminated) -> ExitKind {
        match text(&end.reason) {
            "OOMKilled" => {
                ExitKind::OutOfMemory { limit_bytes: self.container(status).and_then(memory_limit) }
            }
            REASON_NOT_STARTED => ExitKind::NotStarted,
            REASON_UNHEALTHY => ExitKind::Unhealthy,
            _ => ExitKind::Plain,
        }
    }

    /// A container that runs. `None` for an init container, which is never ready while it does.
    fn not_ready(&self, status: &ContainerStatus, started: Option<i64>) -> Option<Vec<Finding>> {
        let mut lasting = pod_resources::lasting_containers(self.spec);
        let container = lasting.find(|container| container.name == status.name)?;

        let allowed = |probe: &Probe| {
            let [delay, period, failures] =
                [probe.initial_delay_seconds, probe.period_seconds, probe.failure_threshold]
                    .map(|value| i64::from(value.unwrap_or(0)));
            (delay, period.saturating_mul(failures))
        };
        let startup = container.startup_probe.as_ref().filter(|_| status.started != Some(true));
        let grace = STARTING_SECONDS
            + container.readiness_probe.as_ref().map_or(0, |probe| allowed(probe).0)
            + startup.map(allowed).map_or(0, |(delay, tries)| delay + tries);

        let since = self.not_ready_since();
        let was_ready = since.zip(started).is_some_and(|(since, started)| since > started + 1);
        let is_late = was_ready || self.clock.has_passed(started, grace);
        let state = if is_late { State::Warning } else { State::Pending };

        let finding = |probe: Option<String>| {
            self.about(status, state, Show::Events, ContainerCause::NotReady(probe)).since(since)
        };
        let probe = self.warning(Topic::NotReady, &status.name);
        let detailed = probe.map(|probe| finding(Some(probe.message.clone())).read_from(EVENTS));
        Some(detailed.into_iter().chain([finding(None)]).collect())
    }
}
