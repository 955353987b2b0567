//! What a plan says of steps and services.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::{Cache, Key};
use pontoon_compose::{DesiredObject, DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::contents::content;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::plan::{PlannedAction, PlannedChange, PlannedKind};

use super::Specs;
use super::variables::{secrets, written};
use crate::plan::displaced::displaced_by;
use crate::plan::runs::needs_restart;
use crate::read::databases::pair::has_successor;

pub(super) fn changes(
    desired: &DesiredStack,
    before: &Specs<'_>,
    cache: &Cache,
) -> Vec<PlannedChange> {
    let namespace = &desired.name.namespace;
    let rewritten = desired.objects.iter().filter(|object| is_rewritten(object, namespace, cache));
    let rewritten = BTreeSet::from_iter(rewritten.map(|object| object.name.clone()));

    let mut changes = Vec::from_iter(desired.steps.iter().map(|step| {
        let name = format!("{}_{}", desired.name.name, step.name);
        PlannedChange::new(PlannedAction::Run, PlannedKind::Step, &name, "before the rollout")
    }));
    let mut others = before.clone();
    for service in &desired.services {
        let name = service.spec.name.as_str();
        let present = others.remove(name).zip(named(cache, namespace, name));
        changes.extend(match present {
            _ if service.runs_once() => Some(line(PlannedAction::Run, name, "runs once")),
            None => Some(line(PlannedAction::Add, name, &size(&service.spec))),
            Some((old, found)) => {
                let effect = effect(&found, &service.spec, cache);
                let switches_over =
                    effect == UpdateEffect::Tasks && has_successor(desired, service, cache);
                let change = update(old, service, effect, &rewritten);
                change.map(|it| PlannedChange { gap: it.gap && !switches_over, ..it }).or_else(
                    || {
                        let again = || line(PlannedAction::Run, name, "failed, and will run again");
                        needs_restart(service, namespace, cache).then(again)
                    },
                )
            }
        });
    }

    // A database's second seat changes together with its first.
    for seat in desired.databases.iter().filter_map(|database| database.standby.as_ref()) {
        if others.remove(seat.full_name.as_str()).is_none() {
            changes.push(line(PlannedAction::Add, &seat.full_name, "a standby"));
        }
    }

    let mut successors = BTreeMap::new();
    for service in desired.services.iter().filter(|_| !others.is_empty()) {
        let displaced = displaced_by(desired, service, cache).into_iter();
        successors.extend(displaced.map(|name| (name, &service.spec.name)));
    }
    for (name, spec) in others {
        if desired.declared.contains(name) {
            changes.push(line(PlannedAction::Keep, name, "skipped, and left unchanged"));
        } else if let Some(successor) = successors.get(name) {
            let detail = format!("replaced by {successor}");
            changes.push(PlannedChange { gap: true, ..line(PlannedAction::Remove, name, &detail) });
        } else if !spec.is_step() {
            changes.push(line(PlannedAction::Remove, name, ""));
        }
    }
    changes
}

fn line(action: PlannedAction, name: &str, detail: &str) -> PlannedChange {
    PlannedChange::new(action, PlannedKind::Service, name, detail)
}

/// Whether a secret or config gets new content under its old name, which restarts its users.
fn is_rewritten(object: &DesiredObject, namespace: &str, cache: &Cache) -> bool {
    let key = Key::new(object.kind.resource(), Some(namespace), object.object_name());
    let present = || content(object.kind, &cache.entry(&key)?.object.value().ok()?);
    content(object.kind, &object.manifest)
        .is_some_and(|wanted| present().is_some_and(|present| present != wanted))
}

fn size(spec: &AppService) -> String {
    match (&spec.options.schedule, spec.mode.tasks_at_once()) {
        (Some(schedule), _) => format!("on the schedule {schedule}"),
        (None, None) => "on each node".to_owned(),
        (None, Some(1)) => String::new(),
        (None, Some(count)) => format!("{count} replicas"),
    }
}

fn update(
    old: &AppService,
    service: &DesiredService,
    effect: UpdateEffect,
    rewritten: &BTreeSet<String>,
) -> Option<PlannedChange> {
    let new = &service.spec;
    let is_restarted = !files(new).is_disjoint(rewritten);
    if effect == UpdateEffect::Nothing && !is_restarted {
        return None;
    }

    let has_new_tasks = effect == UpdateEffect::Tasks || is_restarted;
    let counts = (old.mode.tasks_at_once(), new.mode.tasks_at_once());
    let scaling = format!("from {} to {} replicas", counts.0.unwrap_or(0), counts.1.unwrap_or(0));
    let image = moved_tag(old, new).unwrap_or_else(|| "image".to_owned());
    let followed = restarted_dependencies(old, new);
    let with = format!("restarts with {}", followed.join(" and "));
    let aspects = [
        (images(old) != images(new), image.as_str()),
        (variables(old) != variables(new), "variables"),
        (files(old) != files(new) || uploads(old) != uploads(new) || is_restarted, "files"),
        (counts.0 != counts.1, &scaling),
        (!followed.is_empty(), &with),
    ];
    let aspects = aspects.into_iter().filter_map(|(differs, aspect)| differs.then_some(aspect));
    let detail = match Vec::from_iter(aspects).join(", ") {
        detail if !detail.is_empty() => detail,
        _ if has_new_tasks => "settings".to_owned(),
        _ => "settings, without a restart".to_owned(),
    };

    let gap = has_new_tasks && stops_all_first(old, new);
    Some(PlannedChange { gap, ..line(PlannedAction::Change, &new.name, &detail) })
}

/// The services in its `depends_on` whose update restarts it.
fn restarted_dependencies<'s>(old: &AppService, new: &'s AppService) -> Vec<&'s str> {
    let known = |name: &String| old.container.compose.as_ref()?.restarts_with.get(name);
    let digests = new.container.compose.iter().flat_map(|compose| &compose.restarts_with);
    let changed = digests.filter(|(name, digest)| known(name).is_some_and(|old| old != *digest));
    changed.map(|(name, _)| name.as_str()).collect()
}

/// Describes the first image whose name is the same, but now has another digest.
fn moved_tag(old: &AppService, new: &AppService) -> Option<String> {
    let short = |digest: &str| format!("{:.12}", digest.trim_start_matches("sha256:"));
    old.configs().zip(new.configs()).find_map(|(old, new)| {
        let (old_name, old_digest) = old.image.split_once('@')?;
        let (name, digest) = new.image.split_once('@')?;
        let (_, tag) = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'))?;
        (name == old_name && digest != old_digest).then(|| {
            format!("image (tag {tag}, from digest {} to {})", short(old_digest), short(digest))
        })
    })
}

/// Whether an update ends all tasks of a server before it starts one. Each node has a gap of its own
/// in a global service.
fn stops_all_first(old: &AppService, new: &AppService) -> bool {
    let is_server = !new.is_job();
    let tasks = old.mode.tasks_at_once().min(new.mode.tasks_at_once()).unwrap_or(1);
    let config = new.update_config.as_ref();
    let at_once = config.map_or(1, |config| config.parallelism);

    is_server
        && tasks > 0
        && config.is_none_or(|config| config.order != "start-first")
        && (at_once == 0 || at_once >= tasks)
}

fn uploads(spec: &AppService) -> Vec<&String> {
    let settings = spec.containers().flat_map(|container| &container.compose);
    settings.flat_map(|compose| compose.uploads.values()).map(|upload| &upload.id).collect()
}

fn images(spec: &AppService) -> Vec<String> {
    spec.configs().map(|container| container.image.clone()).collect()
}

fn variables(spec: &AppService) -> (Vec<&String>, BTreeSet<(String, String)>) {
    (secrets(spec).collect(), written(spec).collect())
}

/// The names of its secrets and configs.
fn files(spec: &AppService) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for container in spec.configs() {
        names.extend(container.secrets.iter().map(|secret| secret.secret_name.clone()));
        names.extend(container.configs.iter().map(|config| config.config_name.clone()));
    }
    names
}
