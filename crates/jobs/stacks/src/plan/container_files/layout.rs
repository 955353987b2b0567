//! Chooses the volume for an app's files and their names in it, and adds both to a service. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_compose::{APP_SERVICE, DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::{object_name, text};
use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, TaskMount};
use pontoon_model::names::{
    LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, LABEL_EXACT_DEVICE, NAMESPACE_DEFAULT,
};
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::app_files::{
    ANNOTATION_MOVED_FILES, AppFiles, AppFramework, LABEL_MOVED_FILES, MovedFiles, OWN_DIRECTORY,
};
use pontoon_recipe::{DATA_VOLUME, DatabaseMode, VARIABLE_DATABASE};
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::StackVersion;

use super::obstacles::Move;
use super::{Candidate, DISCARD, VARIABLE_FILES, move_advice, opt_out, successor};
use crate::plan::changes::variables::of_service;
use crate::shared::lines::list;
use crate::shared::workloads::present_spec;

/// Where the Dockerfile from `rails new` has the app. A recipe adapts that image, too.
const RAILS_DIRECTORY: &str = "/rails";
/// How much of a path is in its name in the volume.
const NAME_MAX: usize = 200;

pub(crate) fn moved_files(spec: &AppService) -> Option<MovedFiles> {
    MovedFiles::of(&spec.container.config.labels)
}

/// The named volume that a service's first container has at a path.
pub(crate) fn volume_at(spec: &AppService, path: &str) -> Option<Mounted> {
    Mounted::all(spec).into_iter().find(|volume| volume.container == 0 && volume.path() == path)
}

pub(super) fn targets(spec: &AppService) -> Vec<String> {
    spec.container.config.mounts.iter().map(|mount| absolute_path(&mount.target)).collect()
}

pub(super) fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

pub(super) fn variable(
    spec: &AppService,
    name: &str,
    desired: &DesiredStack,
    cache: &Cache,
) -> Option<String> {
    of_service(spec, desired, cache).remove(name)?.pop_last()
}

/// A Compose service doesn't get its stack's variables, but either place counts.
pub(super) fn mode_of(
    spec: &AppService,
    desired: &DesiredStack,
    version: &StackVersion,
    cache: &Cache,
) -> Option<DatabaseMode> {
    let own = variable(spec, VARIABLE_DATABASE, desired, cache);
    let own = BTreeMap::from_iter(own.map(|value| (VARIABLE_DATABASE.to_owned(), value)));
    DatabaseMode::of(&own).or_else(|| DatabaseMode::of(&version.variables))
}

/// Whether a recipe has made the image choose its database and its volumes by its mode.
pub(super) fn follows_mode(moved: &MovedFiles, service: &str, version: &StackVersion) -> bool {
    moved.framework.is_some()
        || version.build_of(service).is_some_and(|(_, build)| !build.recipe.is_empty())
}

pub(super) fn discards_files(
    spec: &AppService,
    desired: &DesiredStack,
    version: &StackVersion,
    cache: &Cache,
) -> bool {
    let own = variable(spec, VARIABLE_FILES, desired, cache);
    own.as_ref().or(version.variables.get(VARIABLE_FILES)).is_some_and(|value| value == DISCARD)
}

pub(crate) fn is_handing_over(pod: &Pod) -> bool {
    pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION_MOVED_FILES))
}

/// Lets the services and their pre-deploy commands keep the files that were moved earlier.
///
/// # Errors
/// If a mount would hide the files.
pub(crate) fn keep(
    desired: &mut DesiredStack,
    version: &StackVersion,
    cache: &Cache,
) -> Result<(), String> {
    desired.change_forms(|form| {
        (0..form.services.len()).try_for_each(|position| keep_in(form, position, version, cache))
    })
}

fn keep_in(
    desired: &mut DesiredStack,
    position: usize,
    version: &StackVersion,
    cache: &Cache,
) -> Result<(), String> {
    let (namespace, new) = (&desired.name.namespace, &desired.services[position].spec);
    let Some(old) = present_spec(namespace, &new.name, cache) else { return Ok(()) };
    let Some(moved) = moved_files(&old) else { return Ok(()) };
    let Some(volume) = volume_at(&old, &moved.directory) else { return Ok(()) };

    let mode = mode_of(new, desired, version, cache);
    let is_replaced = mode == Some(DatabaseMode::Server) && !moved.is_beside_server;
    // Any other image would get no volume for its uploads in place of this one.
    let gets_own_volumes = follows_mode(&moved, &desired.services[position].name, version);
    let may_drop = (is_replaced && gets_own_volumes) || mode == Some(DatabaseMode::Temporary);
    if may_drop && !desired.is_rollback && !targets(new).contains(&moved.directory) {
        // The plan asks before it leaves the volume behind.
        return Ok(());
    }
    if let Some(target) = mount_over_link(new, &moved) {
        if discards_files(new, desired, version, cache) {
            // The plan asks here, too.
            return Ok(());
        }
        return Err(format!(
            "the mount at {target} would hide files that {} keeps in the volume {}; remove that \
             mount. {}",
            new.name,
            volume.name(),
            opt_out()
        ));
    }

    let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), object_name(&new.name))]);
    let is_moving = cache.pods_labelled(namespace, &labels).any(|pod| is_handing_over(pod));
    let uses_sqlite = !moved.databases.is_empty() && !is_replaced;

    let service = &mut desired.services[position];
    add(&mut service.spec, &moved, &volume);
    if is_moving || uses_sqlite {
        stop_first(&mut service.spec);
    }
    for step in desired.steps.iter_mut().filter(|step| step.name == service.name) {
        add(&mut step.spec, &moved, &volume);
    }
    Ok(())
}

pub(super) fn mount_over_link(spec: &AppService, moved: &MovedFiles) -> Option<String> {
    let overlaps = |target: &String| {
        moved.links.keys().any(|path| is_within(path, target) || is_within(target, path))
    };
    targets(spec).into_iter().find(overlaps)
}

fn add(spec: &mut AppService, moved: &MovedFiles, volume: &Mounted) {
    if !targets(spec).contains(&moved.directory) {
        spec.container.config.mounts.push(volume.mount.clone());
    }
    spec.container.config.labels.insert(LABEL_MOVED_FILES.to_owned(), text(moved));
}

fn stop_first(spec: &mut AppService) {
    for config in [&mut spec.update_config, &mut spec.rollback_config].into_iter().flatten() {
        "stop-first".clone_into(&mut config.order);
        config.parallelism = config.parallelism.max(1);
    }
}

/// Gives a service the volume for these files of its replica. Returns a notice.
pub(super) fn add_move(
    desired: &mut DesiredStack,
    version: &StackVersion,
    old: &Candidate,
    mut files: AppFiles,
    cache: &Cache,
) -> Result<String, String> {
    let is_adapted = |framework: &AppFramework| {
        old.has_recipe || (*framework == AppFramework::Rails && files.app == RAILS_DIRECTORY)
    };
    files.framework = files.framework.filter(is_adapted);
    let files = &files;
    let (name, paths) = (&old.spec.name, list(files.paths()));
    let refuse =
        |why: String| format!("{name} has {paths} in its container, but {why}. {}", opt_out());
    let Some(new) = successor(desired, &old.spec) else {
        return Err(refuse(format!("would be removed; {}", move_advice(desired, version))));
    };

    let moved = arrange(old, &new.spec, files);
    let volume = match volume_at(&new.spec, &moved.directory) {
        Some(volume) => volume,
        None if version.app.is_some() => new_volume(desired, new, &moved.directory, files.bytes),
        None => {
            return Err(refuse(format!(
                "has no volume for them; add `{0}-data:{1}` to the `volumes` of {0}, and \
                 `{0}-data:` to the top-level `volumes`. The files then move there",
                new.name, moved.directory
            )));
        }
    };
    let planned = Move { desired, version, old, new, moved: &moved, volume: &volume };
    if let Some(why) = planned.obstacle(files).or_else(|| planned.unfit_volume(cache)) {
        return Err(refuse(why));
    }

    for service in desired.services.iter_mut().filter(|service| service.spec.name == *name) {
        add(&mut service.spec, &moved, &volume);
        stop_first(&mut service.spec);
        // A rollback by the service itself would return to a task without the files.
        let config = service.spec.update_config.as_mut();
        if let Some(config) = config.filter(|config| config.failure_action == "rollback") {
            config.failure_action.clear();
        }
    }
    Ok(format!(
        "{name} has {paths} in its container, so it stops while these files move to the volume {}. \
         From then on, it stays on its node",
        volume.name()
    ))
}

/// A warning for a new app that doesn't mount the volume with a removed stack's files. Their former
/// paths were removed with the service.
pub(super) fn left_behind(
    desired: &DesiredStack,
    version: &StackVersion,
    cache: &Cache,
) -> Option<String> {
    let is_built_app = version.app.is_some() && !version.builds.is_empty() && !desired.is_preview;
    let service = desired.services.iter().find(|it| is_built_app && it.name == APP_SERVICE)?;
    let volume = new_volume(desired, service, OWN_DIRECTORY, 0);
    volume.nodes(&desired.name.namespace, cache)?;
    let is_mounted = Mounted::all(&service.spec).iter().any(|own| own.name() == volume.name());
    (!is_mounted).then(|| {
        format!(
            "the app starts without the files that a removed stack has left in the volume {}; to \
             use them, add --volume {DATA_VOLUME}:{OWN_DIRECTORY}, and point the app to them",
            volume.name()
        )
    })
}

/// Whether a node can write a container's files into this volume.
pub(super) fn can_receive(volume: &Mounted) -> bool {
    let mount = &volume.mount;
    volume.storage() != Storage::Elsewhere
        && mount.storage_class().is_none_or(|class| class == DRIVER_DEFAULT_CLASS)
        && !mount.read_only
        && !mount.source.contains("{{")
        && mount.volume_options.subpath.is_empty()
}

/// A volume that the user has mounted over all the files is meant for them.
fn choose_directory(new: &AppService, files: &AppFiles) -> String {
    let is_usable = |path: &str| volume_at(new, path).is_some_and(|volume| can_receive(&volume));
    let has_all = |target: &String| files.paths().all(|path| is_within(path, target));
    let targets = targets(new);
    if let Some(target) = targets.iter().find(|target| has_all(target) && is_usable(target)) {
        return target.clone();
    }
    let is_free = |path: &str| !targets.iter().any(|target| is_within(path, target));
    let directory = files.framework.map(|framework| framework.directory(&files.app));
    let directory = directory.filter(|path| is_usable(path) || is_free(path));
    directory.unwrap_or_else(|| OWN_DIRECTORY.to_owned())
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn arrange(old: &Candidate, new: &AppService, files: &AppFiles) -> MovedFiles {
    let mut moved = moved_files(new).unwrap_or_else(|| MovedFiles {
        directory: choose_directory(new, files),
        ..MovedFiles::default()
    });
    moved.number = moved.number.wrapping_add(1);
    moved.framework = files.framework;
    moved.is_beside_server |= old.mode == Some(DatabaseMode::Server);
    moved.databases.extend(files.databases.iter().cloned());

    let is_new_volume = !targets(&old.spec).contains(&moved.directory);
    // The volume of an app with a mode already has its real data under the usual names.
    let has_free_names = is_new_volume || old.mode.is_none();
    for path in files.uploads.iter().chain(&files.databases) {
        if moved.links.keys().chain([&moved.directory]).any(|parent| is_within(path, parent)) {
            continue;
        }
        let is_taken = |name: &str| {
            moved.links.values().any(|other| other == name)
                || files.databases.contains(&format!("{}/{name}", moved.directory))
        };
        let safe = |c: char| if is_plain(c) { c } else { '-' };
        let flat = String::from_iter(path.chars().skip(1).take(NAME_MAX).map(safe));
        let numbered = (2..=u32::MAX).map(|number| format!("{flat}.{number}"));
        let usual = usual_name(path, files, is_new_volume).filter(|_| has_free_names);
        let usual = usual.map(str::to_owned);
        let mut names = usual.into_iter().chain([flat.clone()]).chain(numbered);
        let name = names.find(|name| !is_taken(name)).unwrap_or_default();
        moved.links.insert(path.clone(), name);
    }
    moved
}

/// The name under which an image looks for a file once the app has [`VARIABLE_DATABASE`].
fn usual_name<'p>(path: &'p str, files: &AppFiles, is_new_volume: bool) -> Option<&'p str> {
    let (directory, name) = path.rsplit_once('/')?;
    match files.framework? {
        AppFramework::Django if files.uploads.contains(path) => {
            (is_new_volume && name.starts_with("media")).then_some("media")
        }
        AppFramework::Django => (name == "db.sqlite3").then_some(name),
        AppFramework::Rails
            if directory.strip_prefix(&files.app) == Some("/db")
                && files.databases.contains(path) =>
        {
            (name.chars().all(is_plain) && !name.starts_with('.')).then_some(name)
        }
        AppFramework::Rails | AppFramework::Laravel => None,
    }
}

/// The volume that a recipe would add. Other services have had files of their own, and keep them.
fn new_volume(desired: &DesiredStack, service: &DesiredService, path: &str, bytes: u64) -> Mounted {
    let stack = &desired.name;
    let name = match service.name == APP_SERVICE {
        true => format!("{}_{DATA_VOLUME}", stack.name),
        false => format!("{}_{DATA_VOLUME}-{}", stack.name, service.name),
    };
    let mut mount = TaskMount::volume(&name, path);
    let options = &mut mount.volume_options;
    options.labels.insert(LABEL_DOCKER_STACK.to_owned(), stack.label());
    if stack.namespace == NAMESPACE_DEFAULT {
        options.labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
    } else {
        DRIVER_DEFAULT_CLASS.clone_into(&mut options.driver_config.name);
        // The default is 1 GiB, and the data needs room to grow.
        let size = bytes.saturating_mul(2).div_ceil(1 << 30);
        if size > 1 {
            options.driver_config.options.insert("size".to_owned(), format!("{size}Gi"));
        }
    }
    Mounted { container: 0, mount }
}
