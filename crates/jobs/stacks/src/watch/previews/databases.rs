//! A preview's databases. It gets its own counterpart of each database that `db add` has created in
//! its parent, and never the parent's passwords, attachments or copies.

use pontoon_compose::databases::new_volume;
use pontoon_stack_types::{DatabaseData, Stack, StackDatabase, StackDeployment};

use crate::apply::databases::commands::new_added;
use crate::read::history;
use crate::shared::passwords::new_password;

/// Whether the stack's specification is that of a `db` command, which may fail or have failed.
pub(super) fn has_command(stack: &Stack) -> bool {
    stack.spec.version.is_database_change()
}

/// The parent with the databases that it runs. A preview keeps each database that it gets, so it
/// must not get one whose image is misspelled.
pub(super) fn as_running(parent: &Stack, history: &[StackDeployment]) -> Stack {
    let running = history::current(history).map(|it| it.spec.version.controls.databases.clone());
    let mut parent = parent.clone();
    parent.spec.version.controls.databases = running.unwrap_or_default();
    parent
}

/// Gives a new preview its databases.
pub(super) fn inherit(preview: &mut Stack, parent: &Stack) {
    add_missing(preview, parent);

    // After an upgrade, the files may still name an image that can't open the parent's data.
    let records = parent.spec.version.controls.databases.iter();
    for (name, record) in records.filter(|(_, it)| it.added.is_none() && it.data.is_some()) {
        let own = StackDatabase {
            engine: record.engine,
            data: record.data.clone(),
            ..StackDatabase::default()
        };
        preview.spec.version.controls.databases.insert(name.clone(), own);
    }
}

/// Adds the databases that the parent has and the preview lacks. Returns whether there were any.
pub(super) fn add_missing(preview: &mut Stack, parent: &Stack) -> bool {
    // The next round adds them, so that no deployment is interrupted.
    if preview.status.phase.is_some_and(|phase| !phase.is_final()) {
        return false;
    }

    let controls = &mut preview.spec.version.controls;
    let mut has_changed = false;
    for (name, record) in &parent.spec.version.controls.databases {
        let Some((added, data)) = record.added.as_ref().zip(record.data.as_ref()) else { continue };
        let mut present = controls.databases.values().filter_map(|own| own.added.as_ref());
        if controls.databases.contains_key(name) || present.any(|it| it.variable == added.variable)
        {
            continue;
        }

        // A volume from an earlier counterpart would have other passwords.
        let volume = new_volume(name, &new_password());
        let own = StackDatabase {
            engine: record.engine,
            added: Some(new_added(&added.variable)),
            data: Some(DatabaseData { volume, ..data.clone() }),
            config: record.config.clone(),
            revision: StackDatabase::REVISION,
            ..StackDatabase::default()
        };
        controls.databases.insert(name.clone(), own);
        has_changed = true;
    }

    // The new database is empty, so the pre-deploy commands must run.
    if has_changed {
        controls.adjustment = None;
        preview.spec.rollback_to = None;
    }
    has_changed
}

/// Keeps a change of a preview's settings from repeating its last `db` command, which may have been
/// a switch that was rolled back. The deployment then gets the databases that are running.
pub(super) fn forget_command(preview: &mut Stack) {
    if has_command(preview) {
        preview.spec.version.controls.adjustment = None;
        preview.spec.rollback_to = None;
    }
}

#[cfg(test)]
mod tests {
    use pontoon_compose::databases::data_for;
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::previews::Preview;
    use pontoon_stack_types::{AttachedDatabase, DatabaseConfig, DatabaseCopy, DatabaseEngine};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_preview_shares_no_password_and_no_attachment_with_its_parent() {
        let added = new_added("DATABASE_URL");
        let record = StackDatabase {
            added: Some(added.clone()),
            data: Some(data_for(DatabaseEngine::Postgres, "postgres:17", "postgres-data")),
            copy: Some(DatabaseCopy::default()),
            config: DatabaseConfig { memory_bytes: Some(1 << 30), ..DatabaseConfig::default() },
            ..StackDatabase::default()
        };
        let mut parent = Stack::default();
        let controls = &mut parent.spec.version.controls;
        controls.databases.insert("postgres".to_owned(), record);
        controls.attached.insert("OTHER_URL".to_owned(), AttachedDatabase::default());

        let mut preview = Stack::default();
        preview.spec.version.preview = Some(Preview::default());
        inherit(&mut preview, &parent);

        let version = &preview.spec.version;
        let own = &version.controls.databases["postgres"];
        assert_eq!(own.data.as_ref().unwrap().image, "postgres:17");
        assert_eq!(own.config.memory_bytes, Some(1 << 30));
        assert!(own.copy.is_none() && version.controls.attached.is_empty());
        for password in [&added.admin_password, &added.login.password] {
            assert!(!json!(version).to_string().contains(&password.0));
        }
        assert!(!version.is_deployable());
        assert!(!add_missing(&mut preview, &parent));
    }

    #[test]
    fn a_preview_only_gets_a_database_that_was_added_successfully() {
        use DeploymentPhase::{Preparing, RolledBack, Succeeded};
        let record = StackDatabase {
            added: Some(new_added("DATABASE_URL")),
            data: Some(DatabaseData::default()),
            ..StackDatabase::default()
        };
        let mut parent = Stack::default();
        parent.spec.version.controls.databases.insert("postgres".to_owned(), record);

        for (phase, is_added) in [(Preparing, false), (RolledBack, false), (Succeeded, true)] {
            let mut deployment = StackDeployment::default();
            deployment.spec.version = parent.spec.version.clone();
            deployment.status.phase = phase;

            let running = as_running(&parent, &[deployment]);

            assert_eq!(add_missing(&mut Stack::default(), &running), is_added, "{phase:?}");
        }
    }
}
