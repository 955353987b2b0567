//! Stops a deployment that would newly put a secret variable where viewers can read it. The cluster
//! reads labels, names and paths, and others may mount a named config, so no Secret can hold these.

use std::collections::BTreeMap;

use pontoon_cache::{Cache, Key};
use pontoon_compose::{DesiredObject, read_env_file, stored_file};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_stack_types::StackVersion;
use pontoon_stack_types::plan::DestructiveChange;
use serde_json::{Value, json};

use super::{Specs, Transition};
use crate::shared::lines::{LINES_MAX, cut};

const SECRET_ENDINGS: [&str; 5] = ["PASSWORD", "PASSWD", "SECRET", "TOKEN", "KEY"];
/// A shorter value may be in a specification by chance.
const SECRET_BYTES_MIN: usize = 8;
const SECRETS_CHECKED_MAX: usize = 100;

pub(super) fn find(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let Transition { old, new, desired, .. } = *transition;
    let secrets = secrets_of(new);
    if secrets.is_empty() || !transition.is_new_to_users() {
        return Vec::new();
    }

    let configs = || desired.objects.iter().filter(|it| it.kind == ReferenceKind::Config);
    let of_services = desired.services.iter().map(|it| (&it.spec.name, service_text(&it.spec)));
    let of_configs = configs().map(|it| (&it.name, config_text(&it.manifest)));
    let visible = Vec::from_iter(of_services.chain(of_configs));

    let present_config = |config: &DesiredObject| {
        let namespace = Some(desired.name.namespace.as_str());
        let entry = cache.entry(&Key::new(config.kind.resource(), namespace, config.object_name()));
        Some(config_text(&entry?.object.value().ok()?))
    };
    let running = before.values().map(|spec| service_text(spec));
    let present = Vec::from_iter(running.chain(configs().filter_map(present_config)));
    let earlier = old.map(secrets_of).unwrap_or_default();

    let change = |(name, value): (&String, &String)| {
        let (place, _) = visible.iter().find(|(_, text)| text.contains(value.as_str()))?;
        // Replacing a secret that is already visible needs no new consent.
        let mut values = earlier.get(name).into_iter().chain([value]);
        if values.any(|value| present.iter().any(|text| text.contains(value.as_str()))) {
            return None;
        }
        let name = cut(name);
        let message = format!(
            "users with the `view` role could read the value of {name} in {}. Variables are only \
             hidden in `environment`, commands, health checks, secrets and configs without a `name`",
            cut(place)
        );
        Some(DestructiveChange::new(format!("secret={}", name.replace(',', "_")), message))
    };
    secrets.iter().filter_map(change).take(LINES_MAX).collect()
}

fn service_text(spec: &AppService) -> String {
    json!(spec.to_docker()).to_string()
}

fn config_text(config: &Value) -> String {
    config["data"].to_string()
}

/// The secrets among the variables that the Compose file can use, as they appear in JSON.
fn secrets_of(version: &StackVersion) -> BTreeMap<String, String> {
    let dot_env = [".env".to_owned()];
    let files = if version.env_files.is_empty() { &dot_env[..] } else { &version.env_files };
    let files = files.iter().filter_map(|file| read_env_file(&stored_file(version, file)?).ok());

    let mut variables = BTreeMap::from_iter(files.flatten());
    variables.extend(version.environment.clone());
    variables.extend(version.variables.clone());
    let secrets = variables.into_iter().filter(|(name, value)| is_secret(name, value));
    let escaped = |(name, value): (String, String)| {
        let quoted = Value::String(value).to_string();
        (name, quoted[1..quoted.len() - 1].to_owned())
    };
    secrets.take(SECRETS_CHECKED_MAX).map(escaped).collect()
}

/// A plain word, such as the password `postgres`, is often also the name of an image or a service.
fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_word = value.chars().all(|c| c.is_ascii_lowercase() || c == '-' || c == '_');
    SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
        && !name.contains("PUBLIC")
        && value.len() >= SECRET_BYTES_MIN
        && !is_word
        && !value.starts_with(['/', '.', '~'])
}
