//! Makes a built commit the stack's version, unless it needs a person's consent or changes nothing.

use pontoon_model::grant;
use pontoon_model::stack::{ANNOTATION_AUTHOR, ANNOTATION_CHANGED_BY, DeploymentPhase};
use pontoon_model::status::Status;
use pontoon_stack_types::plan::{ANNOTATION_ACCEPT, DeploymentPlan, PlannedAction, refusal};
use pontoon_stack_types::{GitSource, GitStatus, ImageRequest, Stack, StackVersion};
use tokio::sync::watch;

use super::approval;
use crate::apply::handle::StackHandle;
use crate::plan::changes::obstacles;
use crate::plan::planner::{Forecast, Planner};
use crate::plan::recorded_volumes::forget_missing_volumes;
use crate::read::controls::inherit_controls;
use crate::read::databases::retained::read as read_retained;
use crate::read::needs::advice;
use crate::read::store::read_history;
use crate::read::version::has_same_content;

/// The user in the history.
const USER: &str = "git";

pub(super) struct Publication<'p> {
    pub handle: &'p StackHandle,
    pub git: &'p GitSource,
    pub version: &'p StackVersion,
    pub status: &'p watch::Sender<GitStatus>,
    /// Whether a person has asked for this deployment, and waits for it.
    pub is_requested: bool,
    /// The branch's status before this attempt.
    pub known: Option<&'p GitStatus>,
}

impl Publication<'_> {
    /// The inner error says why the commit is refused.
    pub(super) async fn attempt(&self) -> Result<Result<(), String>, Status> {
        let Self { handle, git, .. } = *self;
        let mut stack = handle.newest().await?;
        if stack.spec.git.as_ref() != Some(git) {
            return Ok(Err("the stack now deploys from another branch".to_owned()));
        }
        let version = self.version_after(&stack.spec.version);
        if let Err(why) = self.approve(&mut stack, &version).await? {
            return Ok(Err(why));
        }

        let may_skip = !self.is_requested
            && stack.status.phase == Some(DeploymentPhase::Succeeded)
            && has_same_content(&stack.spec.version, &version);
        (stack.spec.request, stack.spec.rollback_to) =
            (format!("{}/{}", git.request, version.commit), None);
        stack.spec.version = version;
        stack.spec.images = Some(self.image_request(&stack.spec.request));
        let annotations = stack.metadata.annotations.get_or_insert_default();
        let accepted = annotations.remove(ANNOTATION_ACCEPT).unwrap_or_default();
        let authors = [ANNOTATION_CHANGED_BY, ANNOTATION_AUTHOR];
        annotations.extend(authors.map(|name| (name.to_owned(), USER.to_owned())));

        // The services may have drifted, although the files are the same.
        let (host, history) = (&*handle.host, &read_history(handle.objects(), &stack).await?);
        let retained = read_retained(&host.objects, &host.view, &stack, history).await?;
        inherit_controls(&handle.name, &mut stack.spec.version, history, retained.as_ref()).await;
        let planner = Planner { reader: &host.reader, stack: &stack, history };
        let Forecast { plan, digests } = match planner.plan(may_skip.then_some(host)).await {
            Ok(forecast) => forecast,
            Err(why) => return Ok(Err(why)),
        };
        if may_skip && changes_nothing(&plan) {
            self.status.send_modify(|status| status.log.push("the commit changes nothing\n"));
            return Ok(Ok(()));
        }
        stack.spec.images.get_or_insert_default().digests = digests;
        match self.check_destructive_changes(&plan, &accepted) {
            Ok(()) => {
                forget_missing_volumes(&mut stack, &plan, &host.view.read());
                save(handle, &stack).await
            }
            Err(why) => Ok(Err(why)),
        }
    }

    /// The update that this commit is built for, if any.
    fn update(&self) -> Option<&ImageRequest> {
        self.git.image_request().filter(|_| self.status.borrow().is_requested)
    }

    /// A commit that nobody has asked to deploy keeps the digests.
    fn image_request(&self, request: &str) -> ImageRequest {
        match self.update() {
            Some(update) => ImageRequest { request: request.to_owned(), ..update.clone() },
            None if self.status.borrow().is_requested => ImageRequest::resolve_all(request),
            None => ImageRequest::keep(request),
        }
    }

    /// The stack's own settings may have changed during the build.
    fn version_after(&self, present: &StackVersion) -> StackVersion {
        let mut version =
            StackVersion { stopped: present.stopped, ..self.version.inheriting(present) };
        version.adopt_generated_variables();
        if !present.format.is_swarm() {
            // The stack may have been migrated during the build.
            version.format = present.format;
        }
        let is_running = version.commit == present.commit
            || self.known.is_some_and(|known| has_accepted(known, &version.commit));
        if let Some(update) = self.update().filter(|_| is_running) {
            // Other services must not get a base image that they share with the updated ones.
            let others = version.builds.iter_mut().filter(|it| !update.services.contains(it.0));
            for (service, build) in others {
                if let Some(kept) = present.builds.get(service) {
                    build.clone_from(kept);
                }
            }
        }
        version
    }

    /// Gives the stack the grants that the commit may take. The inner error names the others.
    async fn approve(
        &self,
        stack: &mut Stack,
        version: &StackVersion,
    ) -> Result<Result<(), String>, Status> {
        let (name, reader) = (&self.handle.name, &self.handle.host.reader);
        // A commit that keeps its Swarm services needs no grant for the settings that they ignore.
        let history = read_history(self.handle.objects(), stack).await?;
        let mut next = stack.clone();
        next.spec.version = version.clone();
        next.spec.rollback_to = None;
        let needs = match reader.needs_of_next(&next, &history).await {
            Ok(needs) => needs,
            Err(why) => return Ok(Err(why)),
        };
        let awaited = approval::take_grants(stack, &needs);
        if awaited.is_empty() {
            return Ok(Ok(()));
        }

        // What the commit may take needs no approval later either.
        let saved = save(self.handle, stack).await?;
        self.status.send_if_modified(|status| {
            status.needs = grant::texts(&awaited);
            false
        });
        Ok(saved.and(Err(advice(name, &awaited))))
    }

    fn check_destructive_changes(
        &self,
        plan: &DeploymentPlan,
        accepted: &str,
    ) -> Result<(), String> {
        let destructive_changes = obstacles(plan, accepted);
        if destructive_changes.is_empty() {
            return Ok(());
        }

        let command = format!("pontoon stack redeploy {} --yes", self.handle.name.argument());
        let why = refusal(&destructive_changes, &format!("To deploy anyway, run `{command}`."));
        self.status.send_if_modified(|status| {
            status.destructive_changes = destructive_changes;
            false
        });
        Err(why)
    }
}

/// Whether an earlier attempt has deployed this commit, or has found that it changes nothing.
fn has_accepted(known: &GitStatus, commit: &str) -> bool {
    known.commit == commit && !known.attempt.is_empty() && known.build_error.is_empty()
}

/// Steps and jobs run only for the sake of a change.
fn changes_nothing(plan: &DeploymentPlan) -> bool {
    let mut actions = plan.changes.iter().map(|change| change.action);
    actions.all(|action| {
        matches!(action, PlannedAction::Run | PlannedAction::Skip | PlannedAction::Keep)
    })
}

/// The inner error is one that another attempt would have, too.
async fn save(handle: &StackHandle, stack: &Stack) -> Result<Result<(), String>, Status> {
    match handle.objects().update_as(stack).await {
        Err(status) if status.is_conflict() || status.code >= 500 => Err(status),
        result => Ok(result.map(drop).map_err(|status| status.message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_attempt_accepts_its_commit() {
        let status = |attempt: &str, build_error: &str| GitStatus {
            commit: "readme".to_owned(),
            attempt: attempt.to_owned(),
            build_error: build_error.to_owned(),
            ..GitStatus::default()
        };

        assert!(has_accepted(&status("1", ""), "readme"));
        assert!(!has_accepted(&status("1", ""), "newer"));
        assert!(!has_accepted(&status("", ""), "readme"));
        assert!(!has_accepted(&status("1", "the build failed"), "readme"));
    }
}
