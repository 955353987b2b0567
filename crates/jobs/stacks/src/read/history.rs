//! What follows from a stack's deployments, which are sorted by their numbers. Pure.

pub(crate) mod data_rollback;

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::stack::{ANNOTATION_CHANGED_BY, DeploymentPhase, LABEL_STACK};
use pontoon_stack_types::failure::running_instead;
pub(crate) use pontoon_stack_types::rollback::current;
use pontoon_stack_types::rollback::{current_release, has_same_source, rollback_target};
use pontoon_stack_types::{DeploymentSpec, Stack, StackDeployment, StackVersion, deployment_name};
use serde_json::{Value, json};

use crate::read::snapshots::needed_deployments;

/// How many deployments are kept, besides those that a rollback needs.
const KEPT: usize = 10;

/// Whether a deployment is the one that the stack asks for.
pub(crate) fn is_wanted(stack: &Stack, deployment: &DeploymentSpec) -> bool {
    stack.spec.request == deployment.request
        && stack.spec.version.is_equivalent(&deployment.version)
}

/// The newest deployment that has succeeded with an app, rather than with only databases.
pub(crate) fn current_app(history: &[StackDeployment]) -> Option<&StackDeployment> {
    current(history).filter(|current| {
        let version = &current.spec.version;
        !version.has_only_databases() && !version.controls.leaves_out_app()
    })
}

/// The names of the services that these deployments have left.
pub(crate) fn services(history: &[StackDeployment]) -> BTreeSet<&str> {
    let records = history.iter().flat_map(|deployment| deployment.status.services.iter().flatten());
    records.map(|record| record.name.as_str()).collect()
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
            && !deployment.spec.version.controls.leaves_out_app()
            && has_same_source(&deployment.spec.version, version)
    })
}

/// The earlier deployment whose images a rollback or an adjustment reuses.
pub(crate) fn reused<'h>(
    deployment: &StackDeployment,
    earlier: &'h [StackDeployment],
) -> Option<&'h StackDeployment> {
    if deployment.is_adjustment() {
        return current(earlier);
    }
    earlier.iter().find(|one| Some(one.spec.number) == deployment.spec.rollback_to)
}

/// The deployment that a stack lacks, without its app.
pub(crate) fn next(stack: &Stack, history: &[StackDeployment]) -> Option<StackDeployment> {
    let last = history.last();
    let spec = &*data_rollback::next_spec(&stack.spec, history)?;
    // A change that was taken back at once has still ended its deployment.
    let is_done = |last: &StackDeployment| {
        spec.request == last.spec.request
            && spec.version.is_equivalent(&last.spec.version)
            && last.status.phase != DeploymentPhase::Superseded
    };
    // The leader may have taken the settings of a failed deployment out of the stack.
    let has_failed = running_instead(spec, history).is_some();
    if !spec.version.is_deployable() || last.is_some_and(is_done) || has_failed {
        return None;
    }

    let name = stack.metadata.name.clone()?;
    let number = last.map_or(0, |last| last.spec.number).max(stack.status.latest).checked_add(1)?;
    let user = stack.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_CHANGED_BY));
    let origin = origin(spec.rollback_to, &spec.version, history);
    let rollback_to = match spec.version.controls.adjustment {
        // An adjustment runs the same release, so it must not count as a rollback of its own.
        Some(_) => origin.and_then(|origin| origin.spec.rollback_to),
        None => origin.map(|origin| origin.spec.number),
    };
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
            restore_data: spec.restore_data.clone(),
            images: spec.image_request().cloned(),
            rollback_to,
            version: spec.version.clone(),
            resolved_app: String::new(),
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
    now: Timestamp,
) -> (Vec<&StackDeployment>, Vec<&StackDeployment>) {
    let good = history
        .iter()
        .rposition(|one| one.status.phase == DeploymentPhase::Succeeded && !one.is_adjustment());
    let before = good.and_then(|position| rollback_target(&history[..=position], false));
    let recent = history.iter().rev().take(KEPT);
    let kept: BTreeSet<u32> = recent
        .chain(current(history))
        .chain(current_release(history))
        .chain(before)
        .map(|one| one.spec.number)
        .chain(needed_deployments(history, now))
        .collect();
    history.iter().partition(|one| kept.contains(&one.spec.number))
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{Adjustment, ImageRequest, ServiceImage};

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
    fn a_rollback_looks_past_adjustments_however_many_there_are() {
        let mut all = history(&format!("aab{}", "b".repeat(KEPT + 1)));
        for one in all.iter_mut().filter(|one| ![1, 3].contains(&one.spec.number)) {
            one.spec.rollback_to = Some(one.spec.number - 1);
            one.spec.version.controls.adjustment = Some(Adjustment::Maintenance(true));
        }
        let kept = Vec::from_iter(partition(&all, Timestamp::UNIX_EPOCH).0.into_iter().cloned());

        for is_exact in [false, true] {
            assert_eq!(rollback_target(&kept, is_exact).unwrap().spec.number, 1);
        }
    }

    #[test]
    fn an_adjustment_does_not_change_where_a_rollback_leads() {
        let restart = Adjustment::Restart([].into());
        let scale = Adjustment::Scale([].into());
        for (letters, adjustment, target) in
            [("abCb", &restart, 2), ("abB", &restart, 1), ("abB", &scale, 2)]
        {
            let mut all = history(letters);
            all.last_mut().unwrap().spec.version.controls.adjustment = Some(adjustment.clone());

            assert_eq!(rollback_target(&all, false).unwrap().spec.number, target, "{letters}");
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
    fn taking_back_a_failed_variable_starts_no_deployment() {
        let mut history = history("aA");
        history[1].spec.version.variables.insert("MODE".to_owned(), "bad".to_owned());
        history[1].spec.images = Some(ImageRequest::keep(""));
        let mut stack = stack('a');
        assert_eq!(next(&stack, &history), None);

        stack.spec.version.variables.insert("MODE".to_owned(), "good".to_owned());
        assert!(next(&stack, &history).is_some());
    }

    #[test]
    fn later_deployments_do_not_push_out_a_migration_with_a_snapshot() {
        let mut history = history("abcdefghijklmn");
        history[2].status.copies = Some(vec![Default::default()]);
        let (_, expired) = partition(&history, Timestamp::UNIX_EPOCH);
        assert_eq!(Vec::from_iter(expired.iter().map(|one| one.spec.number)), [1, 4]);
    }

    #[test]
    fn many_failures_do_not_push_out_the_good_versions() {
        let history = history("abcXYZZZZZZZZZX");
        let (_, expired) = partition(&history, Timestamp::UNIX_EPOCH);
        assert_eq!(Vec::from_iter(expired.iter().map(|one| one.spec.number)), [1, 4, 5]);
    }
}
