//! Plans the deployment that a write of a stack asks for. A dry run gets the plan, and a real write
//! is refused for a destructive change, so that not even the stack's variables change.

use pontoon_model::grant;
use pontoon_model::resource::STACKS;
use pontoon_model::status::Status;
use pontoon_stack_types::plan::{
    ANNOTATION_ACCEPT, ANNOTATION_EXACT, ANNOTATION_PLAN, DeploymentPlan, refusal,
};
use pontoon_stack_types::{Stack, StackDeployment};
use pontoon_stacks::{
    Forecast, Planner, check_rollback_builds, complete_rollback, forget_missing_volumes, obstacles,
};
use serde_json::json;

use super::images::PlanKey;
use super::{StackGuard, rollback};

pub(super) fn take_annotation(stack: &mut Stack, name: &str) -> Option<String> {
    stack.metadata.annotations.as_mut()?.remove(name)
}

fn set_annotation(stack: &mut Stack, name: &str, value: String) {
    stack.metadata.annotations.get_or_insert_default().insert(name.to_owned(), value);
}

pub(super) fn is_deployment(old: Option<&Stack>, new: &Stack) -> bool {
    let differs =
        |old: &Stack| old.spec.version != new.spec.version || old.spec.request != new.spec.request;
    new.spec.version.is_deployable() && old.is_none_or(differs)
}

/// Completes the version of a rollback. A later change is not a rollback, even if it keeps that
/// field.
pub(super) fn settle_rollback(old: Option<&Stack>, new: &mut Stack, history: &[StackDeployment]) {
    let is_exact = take_annotation(new, ANNOTATION_EXACT).is_some();
    let Some(old) = old.filter(|_| is_deployment(old, new)).map(|old| &old.spec) else { return };

    if (&old.request, old.rollback_to) == (&new.spec.request, new.spec.rollback_to) {
        new.spec.rollback_to = None;
    } else if !is_exact {
        complete_rollback(old, &mut new.spec, history);
    }
}

/// What this write accepts. Only the consent to a commit is stored, until that commit has had its
/// attempt, and other writes cannot use it meanwhile.
fn take_consent(old: Option<&Stack>, new: &mut Stack) -> String {
    let given = take_annotation(new, ANNOTATION_ACCEPT);
    let stored = old.and_then(|old| old.metadata.annotations.as_ref()?.get(ANNOTATION_ACCEPT));
    let is_same_commit = old.and_then(|old| old.spec.git.as_ref()) == new.spec.git.as_ref();

    let kept = if is_same_commit { stored } else { given.as_ref() };
    if let Some(kept) = kept.filter(|_| new.spec.git.is_some()) {
        set_annotation(new, ANNOTATION_ACCEPT, kept.clone());
    }
    given.filter(|given| !is_same_commit || Some(given) != stored).unwrap_or_default()
}

fn check_destructive_changes(
    stack: &Stack,
    plan: &DeploymentPlan,
    accepted: &str,
) -> Result<(), Status> {
    let destructive_changes = obstacles(plan, accepted);
    if destructive_changes.is_empty() {
        return Ok(());
    }

    let ids = Vec::from_iter(destructive_changes.iter().map(|change| change.id.as_str())).join(",");
    let advice =
        format!("To deploy anyway, add --yes, or the annotation {ANNOTATION_ACCEPT}: {ids}");
    Err(Status::forbidden(STACKS, &stack.full_name().name, &refusal(&destructive_changes, &advice)))
}

impl StackGuard {
    pub(super) async fn review(
        &self,
        old: Option<&Stack>,
        new: &mut Stack,
        history: &[StackDeployment],
        is_dry_run: bool,
    ) -> Result<(), Status> {
        take_annotation(new, ANNOTATION_PLAN);
        let accepted = take_consent(old, new);
        if !is_deployment(old, new) {
            return Ok(());
        }
        if !self.reader.view.is_synced() {
            return Err(Status::service_unavailable("this manager is starting; try again"));
        }
        check_rollback_builds(&self.objects, new, history).await?;

        let host = self.host.get().filter(|_| is_dry_run).and_then(std::sync::Weak::upgrade);
        let planner = Planner { reader: &self.reader, stack: new, history };
        let mut forecast = planner.plan(host.as_deref()).await;
        if let (Ok(Forecast { plan, .. }), Some(old)) = (&mut forecast, old) {
            rollback::explain(&old.spec, &new.spec, history, plan);
        }
        match (forecast, is_dry_run) {
            (Ok(Forecast { mut plan, digests }), true) => {
                let before = old.map(|old| old.spec.granted()).unwrap_or_default();
                plan.grants = grant::texts(&(&new.spec.granted() - &before));
                self.plans.remember(PlanKey::new(old, new), digests);
                set_annotation(new, ANNOTATION_PLAN, json!(plan).to_string());
            }
            (Err(why), true) => return Err(Status::unprocessable(why)),
            (Ok(Forecast { plan, .. }), false) => {
                check_destructive_changes(new, &plan, &accepted)?;
                forget_missing_volumes(new, &plan, &self.reader.view.read());
                let digests = self.plans.digests(&PlanKey::new(old, new));
                new.spec.images.get_or_insert_default().digests = digests;
            }
            // Its deployment fails with this cause, before it changes anything.
            (Err(_), false) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::GitSource;

    use super::*;

    /// A stack with this request for a commit, and this consent.
    fn stack(request: Option<&str>, consent: Option<&str>) -> Stack {
        let mut stack = Stack::default();
        stack.spec.git = request
            .map(|request| GitSource { request: request.to_owned(), ..GitSource::default() });
        if let Some(consent) = consent {
            set_annotation(&mut stack, ANNOTATION_ACCEPT, consent.to_owned());
        }
        stack
    }

    #[test]
    fn consent_counts_for_one_write_or_one_commit() {
        let (first, second, all) = (Some("1"), Some("2"), Some("*"));
        for (old, mut new, accepted, stored) in [
            (stack(None, None), stack(None, all), "*", None),
            (stack(first, None), stack(first, all), "*", None),
            (stack(first, None), stack(second, all), "*", all),
            (stack(first, all), stack(first, all), "", all),
            (stack(first, all), stack(second, None), "", None),
            (stack(first, all), stack(None, None), "", None),
        ] {
            assert_eq!(take_consent(Some(&old), &mut new), accepted);
            assert_eq!(take_annotation(&mut new, ANNOTATION_ACCEPT).as_deref(), stored);
        }
    }
}
