//! The databases of a removed stack. Its volumes stay, so the records that say which volume has the
//! data must stay too. The next stack with that name starts with them.
//!
//! They are stored in a deployment that belongs to no history. Like the history, it is encrypted,
//! users with the default roles can't write it, and it is deleted with its namespace.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::Objects;
use pontoon_cache::Cache;
use pontoon_compose::databases::volume_name;
use pontoon_controllers::volumes::records_named;
use pontoon_docker_types::names::object_name;
use pontoon_manager::view::View;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::{
    CopyOrigin, DatabaseData, Stack, StackControls, StackDatabase, StackDeployment, StackVersion,
};

use crate::read::history;

type Records = BTreeMap<String, StackDatabase>;

/// The names of real deployments end with a number.
pub(crate) fn deployment_name(stack: &StackName) -> String {
    format!("{}-databases", stack.name)
}

/// The records that a removal leaves. A switch that it interrupts counts as done, because the app
/// may have written to the new data, and the user has agreed to lose the writes to the old data.
/// An upgrade doesn't count, because its new server is read-only until the switch has succeeded.
pub(crate) fn records_in_effect(history: &[StackDeployment]) -> Option<Records> {
    let mut records = history::current(history)?.spec.version.controls.databases.clone();
    let interrupted = history.last().filter(|last| {
        matches!(last.status.phase, DeploymentPhase::Preparing | DeploymentPhase::RollingOut)
    });
    for (name, new) in interrupted.iter().flat_map(|last| &last.spec.version.controls.databases) {
        let is_upgrade = new.previous.iter().any(|old| old.replaced_by == CopyOrigin::Upgrade);
        if let Some(record) = records.get_mut(name)
            && record.data != new.data
            && !is_upgrade
        {
            record.clone_from(new);
        }
    }
    Some(records)
}

/// `None` if the records of an earlier stack still apply, because this one never ran.
pub(crate) fn records_to_save(stack: &Stack, history: &[StackDeployment]) -> Option<Records> {
    let mut records = match records_in_effect(history) {
        _ if stack.preview().is_some() => return None,
        Some(records) => records,
        // A foreground or orphan deletion takes the history away first.
        None if stack.status.current > 0 => stack.spec.version.controls.databases.clone(),
        None => return None,
    };
    records.retain(|_, record| record.data.as_ref().is_some_and(|data| !data.volume.is_empty()));
    Some(records)
}

/// A version with only the databases that a stack gets from a removed one with its name. `None`
/// for a preview, and once a deployment has succeeded.
///
/// # Errors
/// When the store cannot be read, or the manager is starting.
pub async fn read(
    objects: &Objects,
    view: &View,
    stack: &Stack,
    history: &[StackDeployment],
) -> Result<Option<StackVersion>, Status> {
    if stack.preview().is_some() || history::current(history).is_some() {
        return Ok(None);
    }
    let name = stack.full_name();
    let object = deployment_name(&name);
    let retained = match objects.get_as::<StackDeployment>(Some(&name.namespace), &object).await {
        Err(status) if status.is_not_found() => return Ok(None),
        retained => retained?,
    };
    if retained.spec.version.controls.databases.is_empty() {
        return Ok(None);
    }
    if !view.is_synced() {
        return Err(Status::service_unavailable("this manager is starting; try again"));
    }

    let mut version = retained.spec.version;
    drop_deleted(&mut version.controls.databases, &name, &view.read());
    Ok(Some(version))
}

/// Removes whatever refers to a volume that no longer exists.
pub(crate) fn drop_deleted(records: &mut Records, stack: &StackName, cache: &Cache) {
    let exists = |data: &DatabaseData| {
        let name = volume_name(&stack.name, &data.volume);
        let claim = cache.get::<PersistentVolumeClaim>(Some(&stack.namespace), &object_name(&name));
        let mut on_nodes = records_named(cache, &name);
        on_nodes.retain(|record| record.metadata.deletion_timestamp.is_none());
        data.volume.is_empty()
            || claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_none())
            || (stack.namespace == NAMESPACE_DEFAULT && !on_nodes.is_empty())
    };
    records.retain(|_, record| {
        record.copy.take_if(|copy| !exists(&copy.data));
        record.previous.take_if(|previous| previous.data.as_ref().is_some_and(|it| !exists(it)));
        record.data.as_ref().is_some_and(exists)
    });
}

fn variable(record: &StackDatabase) -> Option<&str> {
    record.added.as_ref().map(|added| added.variable.as_str())
}

fn image(record: &StackDatabase) -> Option<&str> {
    record.data.as_ref().map(|data| data.image.as_str())
}

/// Adds the retained databases to the result of a stack's first `db` command. Repeating the
/// original `db add` gets the old database back.
pub(crate) fn merge(
    controls: &mut StackControls,
    retained: &Records,
    stack: &StackName,
) -> Result<(), String> {
    for (name, old) in retained {
        let conflicts = |(other, new): (&String, &StackDatabase)| match other == name {
            true => (variable(new), image(new)) != (variable(old), image(old)),
            false => variable(old).is_some() && variable(new) == variable(old),
        };
        if controls.databases.iter().any(conflicts)
            || variable(old).is_some_and(|variable| controls.attached.contains_key(variable))
        {
            return Err(describe_conflict(name, old, stack));
        }
    }
    controls.databases.extend(retained.clone());
    Ok(())
}

fn describe_conflict(name: &str, old: &StackDatabase, stack: &StackName) -> String {
    let data = old.data.clone().unwrap_or_default();
    let remedy = match variable(old) {
        Some(variable) => format!(
            "run `pontoon db add {} --engine {} --name {name} --variable {variable} --stack {}`",
            data.image,
            old.engine.name(),
            stack.argument()
        ),
        None => "deploy the stack again".to_owned(),
    };
    format!(
        "the removed stack {} still has data for its database {name}, in the volume {}. To use that \
         data, {remedy}. To start empty, choose another --name and --variable",
        stack.name,
        volume_name(&stack.name, &data.volume)
    )
}

#[cfg(test)]
mod tests {
    use pontoon_compose::databases::data_for;
    use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
    use pontoon_stack_types::previews::Preview;
    use pontoon_stack_types::{DatabaseCopy, DatabaseEngine, PreviousData};
    use serde_json::json;

    use super::*;
    use crate::apply::databases::commands::new_added;
    use crate::read::needs::tests::{cache_with, insert};

    fn added(name: &str, image: &str, volume: &str) -> Records {
        let record = StackDatabase {
            added: Some(new_added("DATABASE_URL")),
            data: Some(data_for(DatabaseEngine::Postgres, image, volume)),
            ..StackDatabase::default()
        };
        [(name.to_owned(), record)].into()
    }

    #[test]
    fn only_databases_that_have_run_are_saved() {
        let mut deployment = StackDeployment::default();
        deployment.spec.version.controls.databases = added("db", "postgres:17", "data");
        let mut stack = Stack::default();
        stack.spec.version.controls.databases = added("db", "postgres:18", "other");

        deployment.status.phase = DeploymentPhase::Failed;
        assert_eq!(records_to_save(&stack, std::slice::from_ref(&deployment)), None);

        deployment.status.phase = DeploymentPhase::Succeeded;
        let saved = records_to_save(&stack, std::slice::from_ref(&deployment));
        assert_eq!(saved.as_ref(), Some(&deployment.spec.version.controls.databases));

        stack.spec.version.preview = Some(Preview::default());
        assert_eq!(records_to_save(&stack, &[deployment]), None);
    }

    #[test]
    fn an_interrupted_switch_counts_if_its_server_accepts_writes() {
        let deployment = |records: &Records, phase| {
            let mut deployment = StackDeployment::default();
            deployment.spec.version.controls.databases = records.clone();
            deployment.status.phase = phase;
            deployment
        };
        let old = added("db", "postgres:17", "old");

        for (replaced_by, phase, counts) in [
            (CopyOrigin::Import, DeploymentPhase::Preparing, true),
            (CopyOrigin::Import, DeploymentPhase::RollingOut, true),
            (CopyOrigin::Import, DeploymentPhase::RollingBack, false),
            (CopyOrigin::Upgrade, DeploymentPhase::Preparing, false),
        ] {
            let mut new = added("db", "postgres:17", "new");
            let data = old["db"].data.clone();
            new.get_mut("db").unwrap().previous =
                Some(PreviousData { data, switched_at: jiff::Timestamp::UNIX_EPOCH, replaced_by });
            let history = [deployment(&old, DeploymentPhase::Succeeded), deployment(&new, phase)];

            let saved = records_to_save(&Stack::default(), &history);

            assert_eq!(saved.as_ref(), Some(if counts { &new } else { &old }), "{phase:?}");
        }
    }

    #[test]
    fn a_record_needs_its_volume_in_its_own_namespace() {
        let mut cache = cache_with(&[]);
        let claim = json!({"metadata": {"namespace": "team", "name": object_name("shop_data")}});
        insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);

        for (namespace, volume, is_kept) in
            [("team", "data", true), ("team", "deleted", false), ("other", "data", false)]
        {
            let mut records = added("db", "postgres:17", volume);
            let data = data_for(DatabaseEngine::Postgres, "postgres:17", "deleted");
            records.get_mut("db").unwrap().copy =
                Some(DatabaseCopy { data, ..DatabaseCopy::default() });

            drop_deleted(&mut records, &StackName::new(namespace, "shop"), &cache);

            assert_eq!(records.contains_key("db"), is_kept, "{namespace} {volume}");
            assert!(records.values().all(|record| record.copy.is_none()));
        }
    }

    #[test]
    fn only_the_same_db_add_gets_the_old_database() {
        let retained = added("db", "postgres:17", "old");
        let merged = |name: &str, image: &str| {
            let databases = added(name, image, "new");
            let mut controls = StackControls { databases, ..StackControls::default() };
            let result = merge(&mut controls, &retained, &StackName::new("default", "shop"));
            result.map(|()| controls.databases)
        };

        assert_eq!(merged("db", "postgres:17"), Ok(retained.clone()));
        for (name, image) in [("db", "postgres:18"), ("other", "postgres:17")] {
            let error = merged(name, image).unwrap_err();
            assert!(error.contains("db add postgres:17") && error.contains("shop_old"), "{error}");
        }
    }
}
