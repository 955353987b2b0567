//! The causes that a workload has apart from those of its pods.

use pontoon_model::text::cut_at;

use crate::words::{clause, sentence};

/// Leaves room in a sentence for the advice that follows a cause.
const WHY_MAX: usize = 700;

/// An unnamed text is the message of a controller.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum AppCause {
    Short {
        ready: i32,
        desired: i32,
        is_of_swarm: bool,
    },
    RollingOut {
        updated: i32,
        desired: i32,
        is_of_swarm: bool,
    },
    /// A quota, a policy or a webhook refuses its pods.
    PodsRefused(String),
    /// Swarm's update or rollback is paused.
    UpdatePaused(String),
    DeadlineExceeded,
    JobFailed(String),
    /// The newest finished Job of a CronJob has failed.
    LastJobFailed(String),
    AutoscalerFailed(String),
    /// The branch that a stack follows cannot be fetched.
    RepositoryUnreadable(String),
    /// The newest version of its stack does not run.
    NotDeployed {
        stack: String,
        what: String,
        why: String,
        /// The app's own error, if it has printed one. Alerts only have logs if a channel asks for
        /// them, so this is only for the dashboard.
        printed: Option<String>,
    },
    /// A scheduled image update has failed, or was skipped.
    NotUpdated {
        what: String,
        why: String,
        advice: String,
    },
    /// A commit needs more than its stack was granted. `command` grants that.
    AwaitsApproval {
        commit: String,
        command: String,
    },
    /// The services of a stack are not what it has deployed.
    Drifted {
        stack: String,
        differences: String,
    },
    /// A database doesn't accept a password of its stack. The text has the command that fixes it.
    PasswordRejected(String),
    /// A database has restarted by itself. The text says how, and where to look.
    DatabaseRestarted(String),
    /// An upgrade or a failed index rebuild has left a database read-only. The text says which.
    DatabaseReadOnly(String),
    /// A PostgreSQL server sorts text differently from its indexes. The text says how to fix that.
    StaleIndexes(String),
    /// A database has lost its primary, and its standby can't take over. The text has the choices.
    NoPrimary(String),
    /// A database with a standby wouldn't survive the loss of its primary. The text says why.
    NoFailover(String),
}

impl AppCause {
    /// The dashboard links to a deployment's log, so it needs no command for that. Its rows are
    /// short, so the app's own error comes first.
    pub(crate) fn dashboard_sentence(&self) -> String {
        match self {
            Self::NotDeployed { what, why, printed: Some(line), .. } => {
                format!("{line} ({}: {})", clause(what), clause(why))
            }
            Self::NotDeployed { what, why, .. } => format!("{what}: {}", clause(why)),
            _ => self.sentence(),
        }
    }

    pub(super) fn sentence(&self) -> String {
        let noun = |is_of_swarm: &bool| if *is_of_swarm { "tasks" } else { "pods" };
        match self {
            Self::Short { ready, desired, is_of_swarm } => {
                format!("{ready} of {desired} {} are ready", noun(is_of_swarm))
            }
            Self::RollingOut { updated, desired, is_of_swarm } => {
                let noun = noun(is_of_swarm);
                format!("A rollout is in progress: {updated} of {desired} {noun} are updated")
            }
            Self::PodsRefused(message) => refusal(message),
            Self::UpdatePaused(message) => sentence(message),
            Self::DeadlineExceeded => {
                "The rollout has made no progress within its deadline".to_owned()
            }
            Self::JobFailed(why) => format!("The job has failed: {}", clause(why)),
            Self::LastJobFailed(why) => format!("The last job has failed: {}", clause(why)),
            Self::RepositoryUnreadable(why) => {
                format!("The repository cannot be read: {}", clause(why))
            }
            Self::NotDeployed { stack, what, why, .. } => {
                let why = clause(&cut_at(why, WHY_MAX));
                format!("{what}: {why}. See `pontoon stack logs {stack}`")
            }
            // A long cause is cut, so the advice comes first.
            Self::NotUpdated { what, why, advice } => {
                format!("{what}. {advice}. Cause: {}", clause(why))
            }
            Self::AwaitsApproval { commit, command } => format!(
                "Commit {commit:.12} is waiting for approval because it needs new permissions. To \
                 grant them, run `{command}`"
            ),
            Self::Drifted { stack, differences } => format!(
                "The stack has changed since it was deployed (run `pontoon stack reset {stack}` \
                 to undo the changes): {differences}"
            ),
            Self::PasswordRejected(text)
            | Self::DatabaseRestarted(text)
            | Self::DatabaseReadOnly(text)
            | Self::StaleIndexes(text)
            | Self::NoPrimary(text)
            | Self::NoFailover(text) => text.clone(),
            Self::AutoscalerFailed(why) => {
                format!("The autoscaler cannot scale: {}", clause(why))
            }
        }
    }
}

/// The API server's message, without the generated name of the refused pod.
fn refusal(message: &str) -> String {
    let why = message.split_once(" is forbidden: ").map_or(message, |(_, why)| why);
    match why.strip_prefix("exceeded quota: ").and_then(|rest| rest.split_once(", ")) {
        Some((quota, amounts)) => format!("The quota {quota} allows no more pods: {amounts}"),
        None => format!("Pods cannot be created: {}", clause(why)),
    }
}
