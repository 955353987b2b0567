//! Moves the environment values and configs that a Compose file writes directly into Secrets, where
//! users with the `view` role can't read them. Those with a variable are there already.

use std::collections::BTreeMap;

use pontoon_database_engines::{DumpPreset, ENGINES};
use pontoon_docker_types::content_manifest;
use pontoon_docker_types::spec::{ConfigUse, ReferenceKind, SecretUse};
use pontoon_stack_types::VARIABLE_COMMIT;

use crate::app::App;
use crate::contents::AppContent;
use crate::names::content_name;

pub(super) fn hide(app: &mut App) {
    // A stack with Swarm semantics has no former form to keep, so any change would restart it.
    if app.containers().any(|it| it.spec.container.compose.is_none()) {
        return;
    }
    let secrets = move_configs(app);
    for service in app.services.iter_mut().chain(&mut app.sidecars) {
        service.hide_environment(stays_visible);

        let container = &mut service.spec.container.config;
        let moved = container.configs.extract_if(.., |it| secrets.contains_key(&it.config_name));
        for ConfigUse { mut file, config_name, .. } in moved {
            // A secret's relative path would be below /run/secrets.
            file.name = format!("/{}", file.name.trim_start_matches('/'));
            let secret_name = secrets[&config_name].clone();
            container.secrets.push(SecretUse { file, secret_id: String::new(), secret_name });
        }
    }
}

/// Pontoon sets the commit itself, and backups read a database's layout from its pod.
fn stays_visible(variable: &str) -> bool {
    let mut presets = ENGINES.iter().filter_map(|engine| DumpPreset::named(engine.name));
    variable == VARIABLE_COMMIT
        || presets
            .any(|it| it.directory_variable == Some(variable) || it.conflicts.contains(&variable))
}

/// Returns the name of each new secret, by that of its config. Others may use a config with a name
/// of its own, so that stays a config, as does one that is too large for a secret.
fn move_configs(app: &mut App) -> BTreeMap<String, String> {
    let prefix = format!("{}_", app.name);
    let can_move = |config: &mut AppContent| {
        config.name.starts_with(&prefix)
            && content_manifest(ReferenceKind::Secret, &config.request()).is_ok()
    };

    let mut names = BTreeMap::new();
    for config in app.configs.extract_if(.., can_move) {
        // A secret can have the same key in the file.
        let name = content_name(&format!("{} config", config.name));
        names.insert(config.name.clone(), name.clone());
        app.secrets.push(AppContent { name, ..config });
    }
    names
}
