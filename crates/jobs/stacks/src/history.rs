//! What follows from a stack's deployments, which are sorted by their numbers. Pure.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::stack::{
    ANNOTATION_CHANGED_BY, DeploymentPhase, DeploymentSpec, LABEL_STACK, Stack, StackDeployment,
    StackVersion, deployment_name,
};
use serde_json::{Value, json};

use crate::version::has_same_source;

/// How many deployments are kept, besides those that a rollback needs.
const KEPT: usize = 10;

/// Whether a deployment is the one that the stack asks for.
pub(crate) fn is_wanted(stack: &Stack, deployment: &DeploymentSpec) -> bool {
    stack.spec.request == deployment.request && stack.spec.version == deployment.version
}

/// The newest deployment that has succeeded.
pub(crate) fn current(history: &[StackDeployment]) -> Option<&StackDeployment> {
    history.iter().rfind(|one| one.status.phase == DeploymentPhase::Succeeded)
}

/// Whether no workload and no revision has the value of a variable, as far as the history shows.
/// A deployment that has not succeeded has replaced nothing for good.
pub(crate) fn hides_variables(history: &[StackDeployment]) -> bool {
    match current(history) {
        Some(current) => current.status.hides_variables,
        None => history.iter().all(|deployment| deployment.status.hides_variables),
    }
}

/// The names of the services that these deployments have left.
pub(crate) fn services(history: &[StackDeployment]) -> BTreeSet<&str> {
    let records = history.iter().flat_map(|deployment| deployment.status.services.iter().flatten());
    records.map(|record| record.name.as_str()).collect()
}

/// Where a rollback leads by default. After a failure that is the last good deployment. Otherwise it
/// is the last good one with another version before it, so that each rollback goes further back.
/// Unless the rollback is exact, what it would leave to the stack makes no other version.
#[must_use]
pub fn rollback_target(history: &[StackDeployment], is_exact: bool) -> Option<&StackDeployment> {
    let (newest, current) = (history.last()?, current(history)?);
    // A version that has only been stopped has proven nothing.
    let has_run = |deployment: &&StackDeployment| {
        deployment.status.phase == DeploymentPhase::Succeeded && !deployment.spec.version.stopped
    };
    if current.spec.version.stopped {
        return history.iter().rfind(has_run);
    }
    if newest.spec.number != current.spec.number {
        return Some(current);
    }

    let follow = |origin, one: &StackDeployment| {
        one.spec.rollback_to.filter(|_| one.spec.number == origin).unwrap_or(origin)
    };
    let origin = history.iter().rev().fold(current.spec.number, follow);
    // Only the first rollback after a change of variables undoes that.
    let has_other_variables = |version: &StackVersion| {
        current.spec.rollback_to.is_none() && version.variables != current.spec.version.variables
    };
    history.iter().rfind(|one| {
        one.spec.number < origin
            && has_run(one)
            && (!has_same_source(&one.spec.version, &current.spec.version)
                || (is_exact && one.spec.version != current.spec.version)
                || has_other_variables(&one.spec.version)
                || one.status.images != current.status.images)
    })
}

/// Whether the last deployment has changed only domains or options that outlast a rollback. That
/// is then likely meant to undo them, which it would not.
#[must_use]
pub fn has_only_lasting_changes(history: &[StackDeployment]) -> bool {
    let Some((last, earlier)) = history.split_last() else { return false };
    let Some(before) = current(earlier) else { return false };
    let (old, new) = (&before.spec.version, &last.spec.version);

    last.status.phase == DeploymentPhase::Succeeded
        && has_same_source(old, new)
        && (&old.variables, &before.status.images) == (&new.variables, &last.status.images)
        && (&old.domains, &old.app) != (&new.domains, &new.app)
}

/// The deployment that a version goes back to. It gets that one's images, without asking their
/// registries.
pub(crate) fn origin<'h>(
    number: Option<u32>,
    version: &StackVersion,
    history: &'h [StackDeployment],
) -> Option<&'h StackDeployment> {
    history.iter().find(|deployment| {
        Some(deployment.spec.number) == number
            && deployment.status.phase == DeploymentPhase::Succeeded
            && has_same_source(&deployment.spec.version, version)
    })
}

/// The deployment that a stack lacks.
pub(crate) fn next(stack: &Stack, history: &[StackDeployment]) -> Option<StackDeployment> {
    let (spec, last) = (&stack.spec, history.last());
    // A change that was taken back at once has still ended its deployment.
    let is_done = |last: &StackDeployment| {
        is_wanted(stack, &last.spec) && last.status.phase != DeploymentPhase::Superseded
    };
    if !spec.version.has_source() || last.is_some_and(is_done) {
        return None;
    }

    let name = stack.metadata.name.clone()?;
    let number = last.map_or(0, |last| last.spec.number).max(stack.status.latest).checked_add(1)?;
    let user = stack.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_CHANGED_BY));
    let origin = origin(spec.rollback_to, &spec.version, history);
    Some(StackDeployment {
        metadata: ObjectMeta {
            name: Some(deployment_name(&name, number)),
            namespace: stack.metadata.namespace.clone(),
            labels: Some([(LABEL_STACK.to_owned(), name.clone())].into()),
            ..ObjectMeta::default()
        },
        spec: DeploymentSpec {
            stack: name,
            number,
            user: user.cloned().unwrap_or_default(),
            request: spec.request.clone(),
            rollback_to: origin.map(|origin| origin.spec.number),
            version: spec.version.clone(),
        },
        ..StackDeployment::default()
    })
}

/// The part of a stack's status that is about its deployments.
pub(crate) fn summary(history: &[StackDeployment]) -> Option<Value> {
    let (newest, current) = (history.last()?, current(history));
    let created = newest.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let mut status = json!({
        "latest": newest.spec.number,
        "phase": newest.status.phase,
        "cause": newest.status.cause,
        "since": newest.status.finished_at.or(created),
        "current": current.map_or(0, |one| one.spec.number),
        "urls": current.map_or(&[][..], |one| &one.status.urls),
    });

    // A deployment changes the services itself, and puts back what has drifted.
    if !newest.status.phase.is_final() {
        status["drift"] = Value::Null;
    }
    Some(status)
}

/// The deployments to keep, and those to delete.
pub(crate) fn partition(
    history: &[StackDeployment],
) -> (Vec<&StackDeployment>, Vec<&StackDeployment>) {
    let good = history.iter().rposition(|one| one.status.phase == DeploymentPhase::Succeeded);
    let before = good.and_then(|position| rollback_target(&history[..=position], false));
    let recent = history.iter().rev().take(KEPT);
    let kept: BTreeSet<u32> =
        recent.chain(current(history)).chain(before).map(|one| one.spec.number).collect();
    history.iter().partition(|one| kept.contains(&one.spec.number))
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::ServiceImage;

    use super::*;

    fn version(image: char) -> StackVersion {
        let built = ServiceImage { image: image.to_string(), ..ServiceImage::default() };
        StackVersion { builds: [("web".to_owned(), built)].into(), ..StackVersion::default() }
    }

    /// A letter is an image. The deployment of a capital one has failed.
    fn history(letters: &str) -> Vec<StackDeployment> {
        let deployment = |(number, letter): (u32, char)| {
            let mut one = StackDeployment::default();
            (one.spec.number, one.spec.version) = (number, version(letter.to_ascii_lowercase()));
            one.status.phase = if letter.is_lowercase() {
                DeploymentPhase::Succeeded
            } else {
                DeploymentPhase::RolledBack
            };
            one
        };
        (1..).zip(letters.chars()).map(deployment).collect()
    }

    fn stack(image: char) -> Stack {
        let mut stack = Stack::default();
        (stack.metadata.name, stack.spec.version) = (Some("shop".to_owned()), version(image));
        stack
    }

    #[test]
    fn a_rollback_skips_failures_and_repetitions() {
        for (letters, expected) in [
            ("ab", Some(1)),
            ("aBcc", Some(1)),
            ("abC", Some(2)),
            ("abB", Some(2)),
            ("aa", None),
            ("Ab", None),
        ] {
            let target = rollback_target(&history(letters), false).map(|one| one.spec.number);
            assert_eq!(target, expected, "{letters}");
        }
    }

    #[test]
    fn only_a_good_deployment_is_the_origin_of_a_rollback() {
        let mut stack = stack('a');
        stack.spec.rollback_to = Some(1);
        for (letters, origin) in [("ab", Some(1)), ("Ab", None)] {
            assert_eq!(next(&stack, &history(letters)).unwrap().spec.rollback_to, origin);
        }
    }

    #[test]
    fn only_an_exact_rollback_undoes_a_domain() {
        let mut history = history("abb");
        assert!(!has_only_lasting_changes(&history));
        history[2].spec.version.domains.insert("typo.test".to_owned(), Default::default());

        let target = |is_exact| rollback_target(&history, is_exact).unwrap().spec.number;
        assert!(has_only_lasting_changes(&history));
        assert_eq!([target(true), target(false)], [2, 1]);
    }

    #[test]
    fn a_failed_start_goes_back_to_what_has_run() {
        let mut history = history("aabB");
        history[1..3].iter_mut().for_each(|deployment| deployment.spec.version.stopped = true);
        assert_eq!(rollback_target(&history, false).unwrap().spec.number, 1);
    }

    #[test]
    fn each_rollback_goes_further_back() {
        let mut history = history("abcb");
        history[3].spec.rollback_to = Some(2);
        assert_eq!(rollback_target(&history, false).map(|one| one.spec.number), Some(1));
    }

    #[test]
    fn a_failed_version_is_not_tried_again_until_it_is_requested() {
        let (mut stack, history) = (stack('b'), history("aB"));
        assert_eq!(next(&stack, &history), None);

        (stack.spec.request, stack.spec.rollback_to) = ("again".to_owned(), Some(1));
        let again = next(&stack, &history).unwrap();
        assert_eq!(
            (again.metadata.name.as_deref(), again.spec.rollback_to),
            (Some("shop-3"), None)
        );

        stack.spec.version = version('a');
        assert_eq!(next(&stack, &history).unwrap().spec.rollback_to, Some(1));
    }

    #[test]
    fn many_failures_do_not_push_out_the_good_versions() {
        let history = history("abcXYZZZZZZZZZX");
        let (_, expired) = partition(&history);
        assert_eq!(Vec::from_iter(expired.iter().map(|one| one.spec.number)), [1, 4, 5]);
    }
}
