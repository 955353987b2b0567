//! Admits what a write of a stack says about its images, and gives a deployment the digests that
//! its plan has shown.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_apiserver::load_time_zone;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{ImageRequest, Stack, StackDeployment, StackSpec, StackVersion};

use super::plan::is_deployment;

const PLANS_MAX: usize = 64;
/// Long enough for a user to read the plan and confirm it.
const PLAN_LIFETIME: Duration = Duration::from_mins(10);

/// Completes the request for images, and removes the parts that only managers may set. A client's
/// digest would skip the registry's access check.
pub(super) fn settle(old: Option<&Stack>, new: &mut Stack) {
    let of_client = |asked: &ImageRequest| ImageRequest {
        digests: BTreeMap::new(),
        is_scheduled: false,
        ..asked.clone()
    };
    let deploys = is_deployment(old, new);
    let old = old.map(|old| &old.spec);
    let spec = &mut new.spec;

    if let Some(git) = &mut spec.git {
        git.images = match old.and_then(|old| old.git.as_ref()) {
            Some(old) if old.request == git.request => old.images.clone(),
            _ => git.image_request().map(of_client),
        };
    }

    let stored = old.and_then(|old| old.images.as_ref());
    spec.images = match spec.image_request().filter(|asked| Some(*asked) != stored) {
        _ if !deploys => stored.cloned(),
        Some(asked) => Some(of_client(asked)),
        None if old.is_some_and(|old| changes_only_settings(old, spec)) => {
            Some(ImageRequest::keep(&spec.request))
        }
        None => Some(ImageRequest::resolve_all(&spec.request)),
    };
}

/// A change of settings takes over the tags of the deploy that it interrupts. Otherwise `env set`
/// would silently cancel the deploy of a tag that has moved.
pub(super) fn keep_unfinished(old: Option<&Stack>, new: &mut Stack, history: &[StackDeployment]) {
    let Some(old) = old.filter(|_| is_deployment(old, new)).map(|old| &old.spec) else { return };
    let spec = &mut new.spec;
    let is_decided = |one: &StackDeployment| {
        one.spec.request == old.request
            && !matches!(one.status.phase, DeploymentPhase::Preparing | DeploymentPhase::RollingOut)
    };
    if old.rollback_to.is_some()
        || spec.rollback_to.is_some()
        || history.iter().any(is_decided)
        || !has_same_source(&old.version, &spec.version)
    {
        return;
    }
    // Nobody has asked for the updates of a schedule, which tries again.
    let unfinished = old.image_request().filter(|images| !images.is_scheduled);
    if let Some((unfinished, images)) = unfinished.zip(spec.images.as_mut()) {
        images.resolve_all |= unfinished.resolve_all;
        images.services.extend(unfinished.services.iter().cloned());
    }
}

/// Tells `env set`, `domain` and `stack start` from a deploy, for clients that don't say which it is.
fn changes_only_settings(old: &StackSpec, new: &StackSpec) -> bool {
    let settings = |version: &StackVersion| {
        let hosts = version.app.as_ref().map(|app| app.hosts.clone());
        (version.variables.clone(), version.domains.clone(), hosts, version.stopped)
    };
    has_same_source(&old.version, &new.version) && settings(&old.version) != settings(&new.version)
}

pub(super) async fn check_time_zone(old: Option<&Stack>, new: &Stack) -> Result<(), Status> {
    let zone = |stack: &Stack| Some(stack.spec.updates.as_ref()?.time_zone.clone());
    match zone(new).filter(|name| !name.is_empty() && old.and_then(zone).as_ref() != Some(name)) {
        Some(name) => load_time_zone(&name).await.map(drop).map_err(Status::unprocessable),
        None => Ok(()),
    }
}

/// Identifies a write, whether it is a dry run or not.
#[derive(PartialEq)]
pub(super) struct PlanKey {
    stack: StackName,
    generation: Option<i64>,
    request: String,
}

impl PlanKey {
    pub(super) fn new(old: Option<&Stack>, new: &Stack) -> Self {
        Self {
            stack: new.full_name(),
            generation: old.and_then(|old| old.metadata.generation),
            request: new.spec.request.clone(),
        }
    }
}

struct PlannedDigests {
    key: PlanKey,
    digests: BTreeMap<String, String>,
    planned_at: Instant,
}

/// The tags that recent dry runs have resolved. If the real write reaches another manager, the
/// leader resolves them again.
#[derive(Default)]
pub(super) struct RecentPlans(Mutex<VecDeque<PlannedDigests>>);

impl RecentPlans {
    pub(super) fn remember(&self, key: PlanKey, digests: BTreeMap<String, String>) {
        let mut plans = self.0.lock();
        plans.retain(|plan| plan.key != key && plan.planned_at.elapsed() < PLAN_LIFETIME);
        if !digests.is_empty() {
            plans.push_front(PlannedDigests { key, digests, planned_at: Instant::now() });
            plans.truncate(PLANS_MAX);
        }
    }

    pub(super) fn digests(&self, key: &PlanKey) -> BTreeMap<String, String> {
        let plans = self.0.lock();
        let plan = plans.iter().find(|plan| plan.key == *key);
        let fresh = plan.filter(|plan| plan.planned_at.elapsed() < PLAN_LIFETIME);
        fresh.map(|plan| plan.digests.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployed() -> Stack {
        let mut stack = Stack::default();
        stack.spec.version.files.insert("compose.yaml".to_owned(), "1".to_owned());
        stack.spec.request = "old".to_owned();
        stack.spec.images = Some(ImageRequest::update("old", ["db".to_owned()].into()));
        stack
    }

    fn settled(edit: impl Fn(&mut StackSpec)) -> ImageRequest {
        let mut new = deployed();
        edit(&mut new.spec);
        settle(Some(&deployed()), &mut new);
        new.spec.images.unwrap()
    }

    #[test]
    fn a_client_that_does_not_choose_resolves_tags_only_in_a_deploy() {
        let set = settled(|spec| drop(spec.version.variables.insert("A".into(), "1".into())));
        assert_eq!(set, ImageRequest::keep("old"));
        assert_eq!(settled(|spec| spec.version.stopped = true), ImageRequest::keep("old"));

        let deploy = settled(|spec| drop(spec.version.files.insert("a".into(), "2".into())));
        assert_eq!(deploy, ImageRequest::resolve_all("old"));
        assert_eq!(settled(|spec| spec.request = "new".into()), ImageRequest::resolve_all("new"));
        assert_eq!(Some(settled(|spec| spec.images = None)), deployed().spec.images);
    }

    #[test]
    fn a_client_cannot_choose_digests() {
        let forged = settled(|spec| {
            let digests = [("db".to_owned(), "sha256:1".to_owned())].into();
            spec.request = "new".to_owned();
            spec.images =
                Some(ImageRequest { digests, is_scheduled: true, ..ImageRequest::keep("new") });
        });
        assert_eq!(forged, ImageRequest::keep("new"));
    }

    #[test]
    fn digests_go_only_to_the_write_that_was_planned() {
        let plans = RecentPlans::default();
        let planned = deployed();
        plans.remember(PlanKey::new(None, &planned), [("db".to_owned(), "1".to_owned())].into());
        let mut foreign = deployed();
        foreign.metadata.namespace = Some("other".to_owned());

        assert_eq!(plans.digests(&PlanKey::new(None, &planned)).len(), 1);
        assert!(plans.digests(&PlanKey::new(None, &foreign)).is_empty());
        assert!(plans.digests(&PlanKey::new(None, &Stack::default())).is_empty());
    }

    #[test]
    fn a_change_of_settings_takes_over_the_tags_of_an_unfinished_deploy() {
        use DeploymentPhase::{RolledBack, RollingOut, Succeeded};
        for (phase, rollback_to, is_kept) in [
            (None, None, true),
            (Some(RollingOut), None, true),
            (Some(RollingOut), Some(1), false),
            (Some(Succeeded), None, false),
            (Some(RolledBack), None, false),
        ] {
            let history = Vec::from_iter(phase.map(|phase| {
                let mut one = StackDeployment::default();
                (one.spec.request, one.status.phase) = ("old".to_owned(), phase);
                one
            }));
            let mut new = deployed();
            (new.spec.request, new.spec.rollback_to) = ("new".to_owned(), rollback_to);
            new.spec.images = Some(ImageRequest::keep("new"));

            keep_unfinished(Some(&deployed()), &mut new, &history);
            assert_eq!(new.spec.images.unwrap().services.contains("db"), is_kept, "{phase:?}");
        }
    }
}
