//! What a plan says about a database's major version, and about the data that it has switched from.

use std::path::Path;

use pontoon_compose::DesiredStack;
use pontoon_compose::databases::{DatabaseService, volume_name};
use pontoon_database_engines::images::{engine_of_image, major_version};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_stack_types::DatabaseEngine;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};

use super::{Specs, Transition};

/// Files often mount scripts and settings there without `:ro`.
const SETUP_DIRECTORIES: [&str; 2] = ["/docker-entrypoint-initdb.d", "/etc"];

/// The PostgreSQL services that get a newer major version only by a change of their image. The new
/// server would refuse the old files, or start an empty database beside them.
pub(super) fn in_place(desired: &DesiredStack, before: &Specs<'_>) -> Vec<DestructiveChange> {
    let change = |database: &DatabaseService| {
        let old = before.get(database.full_name.as_str())?;
        let old_image = &old.container.config.image;
        let running = major_version(old_image)?;
        let wanted = database.major_version().filter(|wanted| *wanted > running)?;
        let new_image = &database.data.image;
        let upgrades_itself = new_image.contains("pgautoupgrade");
        if upgrades_itself
            || engine_of_image(old_image) != engine_of_image(new_image)
            || !has_data_to_keep(old, database)
        {
            return None;
        }

        let message = format!(
            "{} would run PostgreSQL {wanted}, which can't open the data of PostgreSQL {running}. \
             To keep your data, first run `pontoon db upgrade {wanted} {} --stack {}`, and then \
             deploy again",
            database.full_name,
            database.name,
            desired.name.argument(),
        );
        Some(DestructiveChange::new(format!("upgrade={}", database.full_name), message))
    };
    let databases = desired.databases.iter();
    databases.filter(|it| it.engine == DatabaseEngine::Postgres).filter_map(change).collect()
}

/// False if the old server has no data, or if the files name another volume for the new one. That
/// is how an upgrade is done by hand, and the plan asks about the volume that is left behind.
fn has_data_to_keep(old: &AppService, database: &DatabaseService) -> bool {
    let is_data = |mount: &&TaskMount| {
        let is_setup = SETUP_DIRECTORIES.iter().any(|it| Path::new(&mount.target).starts_with(it));
        !mount.read_only && !mount.source.is_empty() && !is_setup
    };
    let mut mounts = old.container.config.mounts.iter().filter(is_data);
    mounts.any(|mount| database.volume.as_ref().is_none_or(|volume| mount.source == *volume))
}

/// A volume that `db undo` can return to isn't abandoned.
pub(super) fn keep_previous_volumes(transition: &Transition<'_>, lines: &mut [PlannedChange]) {
    let records = transition.new.controls.databases.values();
    for data in records.filter_map(|record| record.previous.as_ref()?.data.as_ref()) {
        let name = volume_name(&transition.desired.name.name, &data.volume);
        let line = lines.iter_mut().find(|line| {
            (line.action, line.kind) == (PlannedAction::Remove, PlannedKind::Volume)
                && line.name == name
        });
        if let Some(line) = line {
            line.action = PlannedAction::Keep;
            "kept for `pontoon db undo`".clone_into(&mut line.detail);
        }
    }
}
