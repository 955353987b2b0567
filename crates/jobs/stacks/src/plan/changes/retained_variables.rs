//! What a plan says of the [variables of a removed stack](crate::read::retained_variables): which
//! come back, and which another project would need to use that stack's data.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{RetainedVariables, StackVersion};

use super::Transition;
use crate::read::recorded_volumes::{mounts, volumes_of};
use crate::read::retained_variables::{Record, in_view, project_of_version};
use crate::shared::lines::{cut, list};

/// Marks the variables that come back among the `changes`.
pub(super) fn check(
    transition: &Transition<'_>,
    changes: &mut [PlannedChange],
    cache: &Cache,
) -> Option<DestructiveChange> {
    let records = in_view(Some(&transition.desired.name), cache);
    if records.is_empty() || transition.desired.is_preview {
        return None;
    }
    let project = project_of_version(transition.new)?;
    if transition.old.and_then(project_of_version).as_ref() == Some(&project) {
        return None;
    }

    let all = records.iter().map(|record| &record.retained);
    let own = RetainedVariables::for_project(all, &project);
    if let Some(own) = own {
        mark_restored(own, transition.new, changes);
    }
    // A project that has had the stack before has decided about the data of earlier ones.
    let own_removal = own.filter(|own| own.project.is_some()).map(|own| own.removed_at);
    let mut others = records.iter().filter(|record| {
        record.retained.project.is_some()
            && Some(record.retained.removed_at) > own_removal
            && !record.is_replaced(&records)
    });
    others.find_map(|record| locked_data(transition, record, cache))
}

fn mark_restored(retained: &RetainedVariables, new: &StackVersion, changes: &mut [PlannedChange]) {
    for change in changes.iter_mut().filter(|change| change.kind == PlannedKind::Variable) {
        let name = &change.name;
        let old = retained.variables.get(name).or(retained.environment.get(name));
        if change.action == PlannedAction::Add && old.is_some() && old == value(new, name) {
            change.action = PlannedAction::Keep;
            "from before the stack was removed".clone_into(&mut change.detail);
        }
    }
}

fn value<'v>(version: &'v StackVersion, name: &str) -> Option<&'v String> {
    version.variables.get(name).or(version.environment.get(name))
}

/// Stops a deploy that would start on the record's data without its variables.
fn locked_data(
    transition: &Transition<'_>,
    record: &Record,
    cache: &Cache,
) -> Option<DestructiveChange> {
    let (stack, retained) = (&transition.desired.name, &record.retained);
    let found = record.volumes.iter().filter_map(|it| it.find(&stack.namespace, cache));
    let ids = BTreeSet::from_iter(found.filter_map(|volume| volume.metadata.name.clone()));
    let specs = transition.desired.services.iter().map(|service| &service.spec);
    let wanted = volumes_of(&mounts(specs), cache);
    let volume = wanted.iter().find(|mount| {
        let namesakes = mount.namesakes(&stack.namespace, cache);
        namesakes.iter().filter_map(|it| it.metadata.name.as_ref()).any(|id| ids.contains(id))
    })?;

    // Shell variables such as PWD are expected to differ between computers.
    let new = transition.new;
    let changed = retained.variables.iter().filter(|(name, old)| value(new, name) != Some(*old));
    let unset = retained.environment.iter().filter(|(name, _)| value(new, name).is_none());
    let lacking = BTreeSet::from_iter(changed.chain(unset).map(|(name, _)| name));
    if lacking.is_empty() {
        return None;
    }

    let source = match retained.project.as_deref() {
        _ if retained.is_namespace_deleted => "in a namespace that was deleted".to_owned(),
        None | Some("") => "from a pasted file".to_owned(),
        Some(project) => format!("from {}", cut(project)),
    };
    let message = format!(
        "the volume {} has the data of a removed stack that was deployed {source}, and this \
         deploy doesn't get that stack's values of {}. For a different app, choose another --name. \
         For the same app, pass the values with --env; to see them, run `pontoon env ls \
         --removed --show-values --stack {}`",
        volume.name,
        cut(&list(lacking)),
        stack.argument()
    );
    Some(DestructiveChange::new(format!("variables={}", stack.name), message))
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_model::resource::SECRETS;
    use pontoon_stack_types::plan::DeploymentPlan;
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::insert;
    use crate::read::retained_variables::tests::{add_volume, removed_shop, version_of};

    fn version(project: &str, volume: &str, key: Option<&str>) -> StackVersion {
        let file = format!(
            "services: {{web: {{image: a, volumes: ['{volume}:/a']}}}}\nvolumes: {{{volume}: {{}}}}"
        );
        let mut version = version_of(project, &file);
        version.variables.extend(key.map(|key| ("KEY".to_owned(), key.to_owned())));
        version
    }

    fn plan(record: &Record, old: Option<&StackVersion>, new: &StackVersion) -> DeploymentPlan {
        let (mut cache, _) = removed_shop();
        add_volume(&mut cache);
        insert(&mut cache, SECRETS, json!(record.to_secret()));
        let desired = DesiredStack::of(&record.stack_name(), new, &DeploymentInputs::default());
        let desired = &desired.unwrap();
        Transition { old, new, desired, history: &[], is_rollback: false }.plan(&cache)
    }

    fn stop(plan: &DeploymentPlan) -> Option<&str> {
        let found = plan.destructive_changes.iter().find(|it| it.id == "variables=shop");
        found.map(|change| change.message.as_str())
    }

    #[test]
    fn the_plan_says_which_variables_come_back() {
        for (key, action) in [("secret", PlannedAction::Keep), ("given", PlannedAction::Add)] {
            let plan = plan(&removed_shop().1, None, &version("/src/shop", "data", Some(key)));

            let line = plan.changes.iter().find(|change| change.name == "KEY").unwrap();
            assert_eq!((line.action, stop(&plan)), (action, None), "{key}");
        }
    }

    #[test]
    fn another_project_does_not_start_on_the_data_without_its_key() {
        let (_, record) = removed_shop();
        for (volume, key, is_stopped) in [
            ("data", None, true),
            ("data", Some("generated"), true),
            ("data", Some("secret"), false),
            ("uploads", None, false),
        ] {
            let plan = plan(&record, None, &version("/src/blog", volume, key));
            assert_eq!(stop(&plan).is_some(), is_stopped, "{volume} {key:?}");
            assert!(stop(&plan).is_none_or(|why| why.contains("KEY") && !why.contains("secret")));
        }

        let accepted = version("/src/blog", "data", None);
        assert_eq!(stop(&plan(&record, Some(&accepted), &accepted)), None);
    }

    #[test]
    fn undeleted_data_in_a_new_namespace_needs_its_key() {
        let record = Record { namespace_uid: "former".to_owned(), ..removed_shop().1 };
        let plan = plan(&record, None, &version("/src/shop", "data", None));
        assert!(stop(&plan).unwrap().contains("a namespace that was deleted"));
    }
}
