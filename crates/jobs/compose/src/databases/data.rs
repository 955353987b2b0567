//! Finds the mount with a database's files, and replaces it with a recorded volume.

use std::collections::BTreeSet;
use std::path::Path;

use data_encoding::HEXLOWER;
use pontoon_database_engines::images::{major_version, without_digest};
use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, TaskMount, VolumeMountSettings};
use pontoon_model::names::{LABEL_EXACT_DEVICE, LABEL_PROJECT_PATH, NAMESPACE_DEFAULT};
use pontoon_stack_types::{DatabaseData, DatabaseEngine};
use sha2::{Digest, Sha256};

use super::settings::{remove_variable, set_plain_variable, variable};
use super::{DatabaseService, RenderContext};
use crate::app::App;
use crate::objects::STACK_LABEL;
use crate::service::StackService;

const PGDATA: &str = "PGDATA";
const POSTGRES_HOME: &str = "/var/lib/postgresql";
const POSTGRES_OLD_DIRECTORY: &str = "/var/lib/postgresql/data";
/// Since this version, the official image's volume is [`POSTGRES_HOME`].
const POSTGRES_NEW_LAYOUT: u32 = 18;
/// The size of a new claim. The default of 1Gi is too small for a database.
const CLAIM_SIZE: &str = "10Gi";

/// The name in Docker of a [`DatabaseData::volume`].
#[must_use]
pub fn volume_name(stack: &str, volume: &str) -> String {
    format!("{stack}_{volume}")
}

/// The name for a database's next volume. `unique`, such as the ID of an operation, must never
/// repeat: a server would start on the data that an earlier volume of that name still has.
#[must_use]
pub fn new_volume(service: &str, unique: &str) -> String {
    let digest = Sha256::digest(unique);
    format!("{service}-data-{}", HEXLOWER.encode(&digest[..3]))
}

/// Whether [`new_volume`] may have made this name.
#[must_use]
pub fn is_database_volume(volume: &str) -> bool {
    let digits = volume.rsplit_once("-data-").map(|(_, digits)| digits).unwrap_or_default();
    digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// A new volume, mounted where the official image expects it.
#[must_use]
pub fn data_for(engine: DatabaseEngine, image: &str, volume: &str) -> DatabaseData {
    let (path, directory) = match (engine, major_version(image)) {
        (DatabaseEngine::Postgres, Some(major @ POSTGRES_NEW_LAYOUT..)) => {
            (POSTGRES_HOME, format!("{POSTGRES_HOME}/{major}/docker"))
        }
        (DatabaseEngine::Postgres, Some(_)) => {
            (POSTGRES_OLD_DIRECTORY, POSTGRES_OLD_DIRECTORY.to_owned())
        }
        (DatabaseEngine::Postgres, None) => (POSTGRES_HOME, String::new()),
        (DatabaseEngine::Mariadb | DatabaseEngine::Mysql, _) => ("/var/lib/mysql", String::new()),
        (DatabaseEngine::Redis | DatabaseEngine::Valkey, _) => ("/data", String::new()),
    };
    DatabaseData {
        image: without_digest(image).to_owned(),
        volume: volume.to_owned(),
        path: path.to_owned(),
        directory,
    }
}

impl DatabaseService {
    /// A new volume for a copy with this image. Within a major version, it keeps the database's
    /// mount path and `PGDATA`.
    #[must_use]
    pub fn data_for(&self, image: &str, volume: &str) -> DatabaseData {
        let mut data = data_for(self.engine, image, volume);
        let DatabaseData { path, directory, .. } = &self.data;
        // A restore may go back to the time before an upgrade.
        if major_version(image) == self.major_version() && !path.is_empty() {
            data.path.clone_from(path);
            data.directory.clone_from(directory);
        } else if self.engine == DatabaseEngine::Postgres && data.directory.is_empty() {
            data.directory = format!("{POSTGRES_HOME}/pgdata");
        }
        data
    }
}

/// Where a server keeps its files. `None` for a PostgreSQL image of an unknown version.
fn directory_of(service: &StackService, engine: DatabaseEngine) -> Option<String> {
    let usual = data_for(engine, service.image(), "");
    if engine != DatabaseEngine::Postgres {
        return Some(usual.path);
    }
    let own = variable(service, PGDATA).filter(|path| !path.is_empty());
    own.or(Some(usual.directory).filter(|path| !path.is_empty()))
}

/// The mount that has a server's files.
pub(super) fn mount_of(service: &StackService, engine: DatabaseEngine) -> Option<&TaskMount> {
    let directory = directory_of(service, engine);
    let directory = Path::new(directory.as_deref().unwrap_or(POSTGRES_OLD_DIRECTORY));
    let mounts = service.spec.container.config.mounts.iter();
    let above = mounts.filter(|mount| directory.starts_with(&mount.target));
    above.max_by_key(|mount| mount.target.len())
}

/// The mount that a file means for the data, even if a new tag expects it at another path.
fn intended_mount(service: &StackService, engine: DatabaseEngine) -> Option<&TaskMount> {
    let mut mounts = service.spec.container.config.mounts.iter();
    mount_of(service, engine).or_else(|| mounts.find(|mount| is_at_old_path(mount, engine)))
}

fn is_at_old_path(mount: &TaskMount, engine: DatabaseEngine) -> bool {
    engine == DatabaseEngine::Postgres
        && Path::new(&mount.target) == Path::new(POSTGRES_OLD_DIRECTORY)
}

/// Whether the stack declares this volume, and another volume could have the same options.
fn is_own_volume(mount: &TaskMount) -> bool {
    let options = &mount.volume_options;
    mount.is_volume()
        && !mount.source.is_empty()
        && options.labels.contains_key(STACK_LABEL)
        && !options.driver_config.options.contains_key("device")
}

/// The image and the volume that a service has by itself. The path is empty without a mount.
pub(super) fn declared(
    service: &StackService,
    engine: DatabaseEngine,
    stack: &str,
) -> DatabaseData {
    let mount = mount_of(service, engine);
    let whole = mount.filter(|mount| {
        is_own_volume(mount)
            && mount.volume_options.subpath.is_empty()
            && !mount.source.contains("{{")
    });
    let volume = whole.and_then(|mount| mount.source.strip_prefix(&volume_name(stack, "")));
    let directory = directory_of(service, engine).filter(|_| engine == DatabaseEngine::Postgres);
    DatabaseData {
        image: service.image().to_owned(),
        volume: volume.unwrap_or_default().to_owned(),
        path: mount.map(|mount| mount.target.clone()).unwrap_or_default(),
        directory: directory.unwrap_or_default(),
    }
}

/// The options of a volume that a file declares without any, with room for a database.
pub(super) fn default_options(context: &RenderContext<'_>) -> VolumeMountSettings {
    let mut options = VolumeMountSettings::default();
    options.labels.insert(STACK_LABEL.to_owned(), context.stack.label());
    let is_preview = context.version.preview.is_some();
    if is_preview || context.stack.namespace != NAMESPACE_DEFAULT {
        let driver = &mut options.driver_config;
        DRIVER_DEFAULT_CLASS.clone_into(&mut driver.name);
        driver.options.extend((!is_preview).then(|| ("size".to_owned(), CLAIM_SIZE.to_owned())));
    } else {
        options.labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
    }
    options
}

/// The mount for recorded data. A volume gets the driver and the labels of the one in the files.
fn recorded_mount(
    own: Option<&TaskMount>,
    data: &DatabaseData,
    context: &RenderContext<'_>,
) -> Option<TaskMount> {
    if data.volume.is_empty() {
        // Without a path, the data is in the volume that the image declares.
        let own = own.filter(|_| !data.path.is_empty())?;
        return Some(TaskMount { target: data.path.clone(), ..own.clone() });
    }

    let inherited = own.filter(|own| is_own_volume(own)).map(|own| own.volume_options.clone());
    let mut volume_options = inherited.unwrap_or_else(|| default_options(context));
    volume_options.subpath.clear();
    volume_options.labels.remove(LABEL_PROJECT_PATH);
    let source = volume_name(&context.stack.name, &data.volume);
    Some(TaskMount { volume_options, ..TaskMount::volume(&source, &data.path) })
}

/// Lets a service, which is still as its file declares it, run on this data.
pub(super) fn apply(
    service: &mut StackService,
    engine: DatabaseEngine,
    data: &DatabaseData,
    context: &RenderContext<'_>,
) {
    let own = intended_mount(service, engine).cloned();
    if let Some(mount) = recorded_mount(own.as_ref(), data, context) {
        let directory = Path::new(&data.directory);
        // Any of these would hide the new volume's files, or keep the old volume in use.
        let is_replaced = |other: &TaskMount| {
            let target = Path::new(&other.target);
            Some(other) == own.as_ref()
                || target == Path::new(&mount.target)
                || (target.starts_with(&mount.target) && directory.starts_with(target))
                || (is_at_old_path(other, engine) && !directory.starts_with(target))
        };
        let mounts = &mut service.spec.container.config.mounts;
        let position = mounts.iter().position(is_replaced).unwrap_or(mounts.len());
        mounts.retain(|other| !is_replaced(other));
        mounts.insert(position, mount);
    }
    drop_unused_uploads(service);

    if service.image() != data.image {
        service.set_image(&data.image);
    }
    if !data.directory.is_empty() && directory_of(service, engine).as_ref() != Some(&data.directory)
    {
        remove_variable(service, PGDATA);
        if directory_of(service, engine).as_ref() != Some(&data.directory) {
            set_plain_variable(service, PGDATA, &data.directory);
        }
    }

    // During a switch, the old server would otherwise take writes that the new one never sees.
    let spec = &mut service.spec;
    for config in [&mut spec.update_config, &mut spec.rollback_config].into_iter().flatten() {
        "stop-first".clone_into(&mut config.order);
    }
}

/// Forgets the uploads to volumes that the service no longer mounts.
pub(super) fn drop_unused_uploads(service: &mut StackService) {
    let container = &mut service.spec.container;
    if let Some(compose) = &mut container.compose {
        let mounts = &container.config.mounts;
        compose.uploads.retain(|volume, _| mounts.iter().any(|mount| mount.source == *volume));
    }
}

/// Forgets the project's directories that only a database had mounted before it switched.
pub(super) fn drop_unused_paths(app: &mut App) {
    let mut mounted = BTreeSet::new();
    for service in app.containers() {
        for mount in &service.spec.container.config.mounts {
            mounted.insert((mount.source.clone(), service.name.clone()));
        }
    }
    app.project_paths.retain_mut(|path| {
        let volume = &path.mount.source;
        path.users.retain(|(user, _)| mounted.contains(&(volume.clone(), user.clone())));
        mounted.iter().any(|(source, _)| source == volume)
    });
}
