//! Takes the settings of a failed deployment out of its stack, or they would fail later deploys too.
//!
//! This happens before the deployment ends, so the command that waits for it returns with the stack
//! in its final state. If the leader is lost in between, the next one deploys the running version.

use std::time::Duration;

use pontoon_compose::StackEvent;
use pontoon_model::status::Status;
use pontoon_stack_types::failure::{discard_sizes, without_failed_settings};
use pontoon_stack_types::{Stack, StackVersion};
use serde_json::json;

use super::Run;
use crate::read::attempt::attempt;
use crate::read::history;

/// How long the record of a commit's build may take to be saved after its deployment has begun.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

impl Run<'_> {
    pub(super) async fn withdraw_settings(&self) {
        let Some(running) = history::current_app(self.earlier) else { return };
        let running = &running.spec.version;

        if let Some(version) = without_failed_settings(&self.deployment.spec, running) {
            let withdraw = |stack: &mut Stack| {
                // `deploy --git --env` sets its variables first, and its commit may need them.
                let is_withdrawn =
                    history::is_wanted(stack, &self.deployment.spec) && !awaits_commit(stack);
                if is_withdrawn {
                    stack.spec.version.clone_from(&version);
                }
                is_withdrawn
            };
            if self.change_stack(&withdraw).await {
                self.report(StackEvent::Done("the failed change wasn't saved".to_owned()));
            }
        }
        self.withdraw_sizes(running).await;
    }

    /// The replica count and the limits that a user has requested for a branch.
    async fn withdraw_sizes(&self, running: &StackVersion) {
        let failed = &self.deployment.spec;
        let git = self.handle.stack.borrow().spec.git.clone();
        let Some(git) = git else { return };
        let commit = &failed.version.commit;
        let is_requested = failed.request == format!("{}/{commit}", git.request)
            && failed.images.as_ref().is_some_and(|images| images.resolve_all);

        let mut corrected = git.clone();
        let options = match (&mut corrected.app, &running.app) {
            (Some(app), Some(running)) if is_requested => discard_sizes(app, running),
            _ => Vec::new(),
        };
        if options.is_empty() {
            return;
        }

        // The commit has had its attempt, so the corrected settings must not start another one.
        let made = attempt(&git, commit, None);
        let is_recorded =
            |stack: &Stack| stack.status.git.as_ref().is_some_and(|status| status.attempt == made);
        let recorded = tokio::time::timeout(RECORD_TIMEOUT, self.handle.wait_for(is_recorded));
        if recorded.await.is_err() {
            return;
        }
        let status = json!({"git": {"attempt": attempt(&corrected, commit, None)}});
        if self.handle.patch_status(status).await.is_err() {
            return;
        }

        let correct = |stack: &mut Stack| {
            let is_same = stack.spec.git.as_ref() == Some(&git);
            if is_same {
                stack.spec.git = Some(corrected.clone());
            }
            is_same
        };
        if self.change_stack(&correct).await {
            for option in options {
                let text = format!("--{option} wasn't saved, because this deploy failed");
                self.report(StackEvent::Notice(text));
            }
        }
    }

    /// Returns whether the stack has changed. A refusal must not keep the deployment from ending.
    async fn change_stack(&self, change: &(dyn Fn(&mut Stack) -> bool + Sync)) -> bool {
        self.handle.retry(|| self.try_change_stack(change)).await
    }

    async fn try_change_stack(
        &self,
        change: &(dyn Fn(&mut Stack) -> bool + Sync),
    ) -> Result<bool, Status> {
        let mut stack = self.handle.newest().await?;
        if !change(&mut stack) {
            return Ok(false);
        }
        match self.handle.objects().update_as(&stack).await {
            Ok(_) => Ok(true),
            Err(status) if status.is_conflict() || status.code >= 500 => Err(status),
            Err(status) => {
                let stack = self.handle.name.label();
                tracing::warn!(stack, error = status.message, "cannot take back a failed change");
                Ok(false)
            }
        }
    }
}

fn awaits_commit(stack: &Stack) -> bool {
    let Some(git) = &stack.spec.git else { return false };
    let status = stack.status.git.as_ref();
    status.is_none_or(|it| it.is_building || it.is_requested || it.request != git.request)
}
