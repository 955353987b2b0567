//! The form that services had before [`ComposeSettings::REVISION`]. An upgrade of the cluster must
//! not restart a database, so a running service keeps that form until it is replaced anyway.

use std::collections::BTreeMap;

use pontoon_model::docker::ComposeSettings;

use crate::app::App;
use crate::sidecars;

/// A default that has changed, or a field that used to be ignored.
struct Change {
    /// Completes the sentence "db gets … at its next restart".
    name: &'static str,
    /// Reverts it in a resolved app.
    undo: fn(&mut App),
}

const CHANGES: &[Change] = &[
    Change { name: "`cpu_shares`", undo: |app| settings(app).for_each(|it| it.cpu_shares = None) },
    Change { name: "`external_links`", undo: |app| settings(app).for_each(|it| it.links.clear()) },
    Change { name: "`depends_on.restart`", undo: ignore_dependency_restarts },
    Change { name: "the restart policies of its sidecars", undo: share_restart_policies },
    Change {
        name: "the owners and modes of your files",
        undo: |app| settings(app).for_each(|it| it.exact_copies.clear()),
    },
];

/// Reverts all changes, and returns those that concern each service.
pub(super) fn revert(app: &mut App) -> BTreeMap<String, Vec<&'static str>> {
    let mut missing: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in CHANGES {
        for service in changed_by(change.undo, app) {
            missing.entry(service).or_default().push(change.name);
        }
    }
    missing
}

/// Changes an app, and returns the names of the services that differ afterward.
pub(super) fn changed_by(change: fn(&mut App), app: &mut App) -> Vec<String> {
    let services = app.services.clone();
    let sidecars = app.sidecars.clone();
    change(app);
    let changed = services.iter().zip(&app.services).filter(|(before, after)| {
        before != after || !sidecars::of(before, &sidecars).eq(sidecars::of(after, &app.sidecars))
    });
    changed.map(|(_, after)| after.name.clone()).collect()
}

fn settings(app: &mut App) -> impl Iterator<Item = &mut ComposeSettings> {
    let containers = app.services.iter_mut().chain(&mut app.sidecars);
    containers.filter_map(|it| it.spec.container.compose.as_deref_mut())
}

fn ignore_dependency_restarts(app: &mut App) {
    for needed in app.services.iter_mut().flat_map(|service| &mut service.dependencies) {
        needed.restarts = false;
    }
}

fn share_restart_policies(app: &mut App) {
    for compose in settings(app) {
        compose.restart = None;
        compose.is_awaited = false;
    }
}
