//! Follows a new standby until it can take over.

use std::time::Duration;

use pontoon_admin_types::databases::StandbyState;
use pontoon_model::postgres_pair::ServerProblem;
use pontoon_units::format_size;
use tokio::time::{Instant, sleep};

use crate::pair::PairState;
use crate::run::{Attempt, TURN_INTERVAL};

/// How often the manager's view of a pair is read.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a standby may show no progress. Its node may have to pull the image.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Why the wait has ended without a standby that can take over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error("{0}")]
    Failed(String),
    /// By this user, whose command decides what happens to the pair.
    #[error("{0} cancelled the operation")]
    Cancelled(String),
    #[error("the stack was stopped or removed before the standby was ready")]
    Stopped,
}

/// A problem that doesn't go away by waiting.
fn lasting_problem(state: &PairState) -> Option<String> {
    let mut problems = state.pair.status.reports.values().flat_map(|report| &report.problems);
    problems.find_map(|problem| match problem {
        ServerProblem::Unsuitable { message } => Some(message.clone()),
        ServerProblem::NoSpace { needed_bytes, free_bytes } => Some(format!(
            "it needs {} of free disk space, but the node has {}",
            format_size(*needed_bytes),
            format_size(*free_bytes)
        )),
        _ => None,
    })
}

fn step_of(state: &PairState) -> String {
    let mut problems = state.pair.status.reports.values().flat_map(|report| &report.problems);
    let failure = problems.find(|problem| matches!(problem, ServerProblem::StepFailed { .. }));
    let silent = state.pair.seats().into_iter().find(|seat| !state.is_alive(&seat.node));
    match (silent, state.progress(), failure, state.pair.lag_bytes()) {
        (Some(seat), ..) => format!("waiting for node {}, which doesn't respond", seat.node),
        (_, Some(progress), ..) => progress,
        (_, _, Some(failure), _) => format!("retrying: {failure}"),
        (.., Some(lag)) => format!("catching up, {} behind", format_size(lag)),
        _ => "waiting for the standby to start".to_owned(),
    }
}

impl Attempt<'_> {
    pub(super) async fn wait_until_promotable(&self) -> Result<(), Ended> {
        let mut reported = String::new();
        let mut progress = None;
        let mut progressed = Instant::now();
        loop {
            if let Some(state) = self.pair() {
                if state.state() == StandbyState::Ready {
                    return Ok(());
                }
                if let Some(problem) = lasting_problem(&state) {
                    return Err(Ended::Failed(problem));
                }
                let step = step_of(&state);
                if step != reported {
                    self.report(step.clone());
                    reported = step;
                }
                // A step that fails again and again changes the text too.
                let now = (state.progress(), state.pair.lag_bytes());
                if (now.0.is_some() || now.1.is_some()) && progress.as_ref() != Some(&now) {
                    progress = Some(now);
                    progressed = Instant::now();
                }
            }
            if progressed.elapsed() > STALL_TIMEOUT {
                let why = format!("it makes no progress ({reported}); see `pontoon status`");
                return Err(Ended::Failed(why));
            }
            Box::pin(self.check_wanted()).await?;
            sleep(TURN_INTERVAL).await;
        }
    }

    async fn check_wanted(&self) -> Result<(), Ended> {
        if !self.host.is_stack_running(&self.stack) {
            return Err(Ended::Stopped);
        }
        let all = self.host.unfinished().await.unwrap_or_default();
        let other = all.into_iter().find(|(_, other)| other.interrupts(self.operation));
        other.map_or(Ok(()), |(_, other)| Err(Ended::Cancelled(other.user)))
    }
}
