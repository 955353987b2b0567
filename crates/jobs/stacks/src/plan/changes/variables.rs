//! What a plan says of variables: those of the stack, and those that its containers get.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use pontoon_cache::{Cache, Key};
use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_model::resource::SECRETS;
use pontoon_stack_types::plan::{PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{StackVersion, VARIABLE_COMMIT};

use super::{Specs, Transition, differences};

/// Begins the names under which a container gets the hidden words of its command.
const HIDDEN_PREFIX: &str = "PONTOON_SECRET_";

pub(super) fn changes(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    after: &Specs<'_>,
    cache: &Cache,
) -> Vec<PlannedChange> {
    let (old, new) = (transition.old.map(of_stack).unwrap_or_default(), of_stack(transition.new));
    let mut actions = BTreeMap::new();
    actions.extend(differences(&old, &new).map(|(name, action)| (name.clone(), action)));

    // The variables of a service that comes or goes need no mention.
    let pairs = before.iter().filter_map(|(name, old)| Some([*old, *after.get(name)?]));
    for pair in pairs {
        let [old, new] = pair.map(|spec| of_service(spec, transition.desired, cache));
        for (name, action) in differences(&old, &new) {
            actions.entry(name.clone()).or_insert(action);
        }
    }

    let line = |(name, action): (String, PlannedAction)| {
        let (action, detail) = match action {
            PlannedAction::Remove if transition.new.variables.contains_key(&name) => {
                (PlannedAction::Change, "stays saved, but a service no longer gets it")
            }
            _ => (action, ""),
        };
        PlannedChange::new(action, PlannedKind::Variable, &name, detail)
    };
    actions.into_iter().map(line).collect()
}

fn of_stack(version: &StackVersion) -> BTreeMap<String, &String> {
    let all = version.environment.iter().chain(&version.variables);
    all.map(|(name, value)| (name.clone(), value)).collect()
}

/// The values of each variable in the containers of a service.
pub(crate) fn of_service(
    spec: &AppService,
    desired: &DesiredStack,
    cache: &Cache,
) -> BTreeMap<String, BTreeSet<String>> {
    let hidden = secrets(spec).filter_map(|name| in_secret(name, desired, cache));
    let all = written(spec).chain(hidden.flatten());

    let mut values: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in all.filter(|(name, _)| !name.starts_with(HIDDEN_PREFIX)) {
        values.entry(name).or_default().insert(value);
    }
    values
}

/// The names of the Secrets with the variables of a service and its sidecars.
pub(super) fn secrets(spec: &AppService) -> impl Iterator<Item = &String> {
    spec.containers().filter_map(|container| container.variables_secret.as_ref())
}

/// The user's variables whose values are in a specification.
pub(super) fn written(spec: &AppService) -> impl Iterator<Item = (String, String)> {
    let lines = spec.configs().flat_map(|container| &container.env);
    lines.filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        (name != VARIABLE_COMMIT).then(|| (name.to_owned(), value.to_owned()))
    })
}

pub(super) fn in_secret(
    name: &str,
    desired: &DesiredStack,
    cache: &Cache,
) -> Option<BTreeMap<String, String>> {
    let secret: Secret = match desired.objects.iter().find(|object| object.object_name() == name) {
        Some(object) => serde_json::from_value(object.manifest.clone()).ok()?,
        None => {
            let key = Key::new(SECRETS, Some(&desired.name.namespace), name);
            cache.entry(&key)?.object.typed().ok()?
        }
    };

    let stored = secret.data.into_iter().flatten();
    let stored = stored.map(|(name, value)| (name, String::from_utf8_lossy(&value.0).into_owned()));
    Some(stored.chain(secret.string_data.into_iter().flatten()).collect())
}
