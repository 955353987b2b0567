//! Reads the volumes, bind mounts and tmpfs mounts of a service.

use std::path::Path;

use pontoon_docker_types::error::ServicePart;
use pontoon_docker_types::spec::{BindSettings, TaskMount, TmpfsSettings};
use pontoon_go_compat::size;

use super::{ServiceContext, StackService, copies};
use crate::error::{ComposeError, ComposeResult, collect_all};
use crate::fields::{ComposeField, FieldReader};
use crate::files::normal;
use crate::limits;
use crate::merge::keep_last;
use crate::objects::own_path;
use crate::short::ShortMount;

const VOLUME: &str = "volume";
const BIND: &str = "bind";
const TMPFS: &str = "tmpfs";
const SHARED_MEMORY: &str = "/dev/shm";
const SHARED_MEMORY_MODE: u32 = 0o1777;
const DOCKER_SOCKET: &str = "/var/run/docker.sock";
/// Options for SELinux and for Docker Desktop, and options that are the default.
const OPTIONS_WITHOUT_EFFECT: [&str; 6] =
    ["z", "Z", "cached", "consistent", "default", "delegated"];
/// What all file systems in memory have.
const TMPFS_DEFAULTS: [&str; 3] = ["rw", "nosuid", "nodev"];
const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "rshared", "rslave", "shared", "slave"];

/// Reads `volumes`, `tmpfs` and `shm_size`.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let loader = context.scope.loader;
    let limited = |field: &ComposeField<'_>, count| limits::MOUNTS.check(loader, field, count);
    let volumes = fields.take("volumes");
    let mut items = volumes.as_ref().map(ComposeField::items).transpose()?.unwrap_or_default();
    volumes.iter().try_for_each(|field| limited(field, items.len()))?;

    if loader.has_compose_semantics() {
        // `/data/` is `/data`, whichever kinds of mounts they are.
        keep_last(&mut items, |item| {
            copies::target_of(item).map_or_else(
                || item.place(),
                |target| normal(Path::new(target)).display().to_string(),
            )
        });
    }
    let results = items.iter().map(|item| read_item(item, &items, context, draft));
    collect_all(results.map(|result| result.map_err(ComposeError::about_mount)))?;

    // Of two mounts at one path, the later one counts.
    let mounts = &mut draft.spec.container.config.mounts;
    keep_last(mounts, |mount| mount.target.clone());

    if let Some(field) = fields.take("tmpfs") {
        let texts = field.texts()?;
        limited(&field, texts.len())?;
        for mount in texts.iter().map(|text| read_tmpfs(text)) {
            draft.place.add(ServicePart::Mount(mount.target.clone()), &field);
            mounts.push(mount);
        }
    }
    let size = fields.read("shm_size", ComposeField::bytes)?;
    let is_mounted = mounts.iter().any(|mount| mount.target == SHARED_MEMORY);
    if let Some(size_bytes) = size.filter(|_| !is_mounted) {
        let tmpfs_options =
            TmpfsSettings { size_bytes, mode: SHARED_MEMORY_MODE, options: Vec::new() };
        mounts.push(TaskMount { tmpfs_options, ..TaskMount::tmpfs(SHARED_MEMORY) });
    }
    Ok(())
}

fn read_item(
    item: &ComposeField<'_>,
    all_items: &[ComposeField<'_>],
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    if context.scope.loader.kept.is_some() && copies::read(item, all_items, context, draft)? {
        return Ok(());
    }

    let mount = match item.node.text() {
        Some(text) => read_short(item, text, context)?,
        None => read_long(item, context)?,
    };
    draft.place.add(ServicePart::Mount(mount.target.clone()), item);
    draft.spec.container.config.mounts.push(mount);
    Ok(())
}

fn read_short(
    item: &ComposeField<'_>,
    text: &str,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<TaskMount> {
    let short = ShortMount::parse(text);
    let short =
        short.ok_or_else(|| item.error(format!("{text:?} is not SOURCE:TARGET:OPTIONS")))?;
    let target = clean(short.target);
    let mut mount = match short.is_path() {
        true => TaskMount::bind(&bind_source(item, short.source, context)?, &target),
        false => volume(item, short.source, &target, context)?,
    };
    for option in short.options {
        match option {
            "ro" => mount.read_only = true,
            "rw" => mount.read_only = false,
            "nocopy" if mount.is_volume() => mount.volume_options.no_copy = true,
            _ if PROPAGATIONS.contains(&option) && mount.is_bind() => {
                mount.bind_options.propagation = recursive(option);
            }
            _ if OPTIONS_WITHOUT_EFFECT.contains(&option) => {}
            _ => context.notices.push(item.message(format!("the option {option:?} has no effect"))),
        }
    }
    Ok(mount)
}

fn read_long(
    item: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<TaskMount> {
    let mut fields = item.reader()?;
    let kind = fields.read("type", ComposeField::text)?.unwrap_or_else(|| VOLUME.to_owned());
    let source = fields.value("source", ComposeField::text)?;
    let target = clean(&fields.value("target", ComposeField::text)?);
    let mut options = fields.value(&kind, ComposeField::reader)?;
    let mut mount = match kind.as_str() {
        BIND => {
            let mount = TaskMount::bind(&bind_source(item, &source, context)?, &target);
            TaskMount { bind_options: read_bind_options(options)?, ..mount }
        }
        VOLUME => {
            let mut mount = volume(item, &source, &target, context)?;
            mount.volume_options.no_copy = options.value("nocopy", ComposeField::flag)?;
            mount.volume_options.subpath = options.value("subpath", ComposeField::text)?;
            options.finish(
                &[("labels", "set the labels in the top-level `volumes` section")],
                context.notices,
            )?;
            mount
        }
        TMPFS => {
            let mut mount = TaskMount { source: source.clone(), ..TaskMount::tmpfs(&target) };
            mount.tmpfs_options.size_bytes = options.value("size", ComposeField::bytes)?;
            mount.tmpfs_options.mode = options.value("mode", ComposeField::small)?;
            options.finish(&[], context.notices)?;
            mount
        }
        _ => {
            let advice = "use `volume`, `bind` or `tmpfs`";
            return Err(item.error(format!("the type {kind:?} is not supported: {advice}")));
        }
    };
    mount.read_only = fields.value("read_only", ComposeField::flag)?;

    let other = "this option only applies to mounts of another type";
    let unused =
        [("consistency", ""), (BIND, other), ("image", other), (TMPFS, other), (VOLUME, other)];
    fields.finish(&unused, context.notices)?;
    if target.is_empty() {
        return Err(item.error("needs the field `target`"));
    }
    if mount.is_bind() && source.is_empty() {
        return Err(item.error("needs the field `source`"));
    }
    Ok(mount)
}

fn read_bind_options(mut fields: FieldReader<'_>) -> ComposeResult<BindSettings> {
    let propagation = fields.value("propagation", |field| match field.text()? {
        name if name.is_empty() || PROPAGATIONS.contains(&name.as_str()) => Ok(recursive(&name)),
        _ => Err(field.error("is not supported: use rprivate, rslave or rshared")),
    })?;
    let create_mountpoint = fields.value("create_host_path", ComposeField::flag)?;
    if let Some(field) = fields.take("recursive")
        && ["disabled", "writable"].contains(&field.text()?.as_str())
    {
        return Err(field.error(
            "is not supported: nested mounts are always included, with the same access mode as \
             the parent mount",
        ));
    }
    fields.finish(&[("selinux", "")], &mut Vec::new())?;
    Ok(BindSettings { propagation, create_mountpoint })
}

/// A path in the container without `..`, which the API refuses.
pub(super) fn clean(target: &str) -> String {
    match target.split('/').any(|part| part == "..") {
        true => normal(Path::new(target)).to_string_lossy().into_owned(),
        false => target.to_owned(),
    }
}

/// A propagation for a mount and those below it: services have no other.
fn recursive(propagation: &str) -> String {
    match propagation {
        "private" | "shared" | "slave" => format!("r{propagation}"),
        _ => propagation.to_owned(),
    }
}

/// The host path of a bind mount. It must exist on the nodes: the directory of the project is not
/// copied to them.
fn bind_source(
    item: &ComposeField<'_>,
    source: &str,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<String> {
    let scope = context.scope;
    scope.loader.check_node_path(source).map_err(|why| item.error(why))?;
    let path = scope.loader.host_path(item.node.place.directory(), source);
    // The plan says which node has the path.
    if scope.loader.has_compose_semantics() {
        return Ok(path);
    }
    if !source.starts_with('/') {
        context.notices.push(item.message(own_path(&path)));
    } else if path == DOCKER_SOCKET {
        context.notices.push(item.message(
            "this socket only exists on nodes started with --docker-symlink; mount \
             /run/pontoon/docker.sock instead",
        ));
    }
    Ok(path)
}

/// The mount of a declared volume, or of an anonymous one if the name is empty.
fn volume(
    item: &ComposeField<'_>,
    name: &str,
    target: &str,
    context: &ServiceContext<'_>,
) -> ComposeResult<TaskMount> {
    if name.is_empty() {
        return Ok(TaskMount::volume("", target));
    }
    let why = || item.error(format!("{name} is not declared in the section `volumes` of the file"));
    let volume = context.objects.volumes.get(name).ok_or_else(why)?;
    Ok(TaskMount {
        volume_options: volume.options.clone(),
        ..TaskMount::volume(&volume.name, target)
    })
}

/// Reads `TARGET:size=64m,mode=1770,uid=5,exec`. The API knows which other options there are.
fn read_tmpfs(text: &str) -> TaskMount {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let mut mount = TaskMount::tmpfs(target);
    let settings = &mut mount.tmpfs_options;
    let options = options.split(',').map(str::trim);
    for option in options.filter(|one| !one.is_empty() && !TMPFS_DEFAULTS.contains(one)) {
        match option.split_once('=') {
            Some(("size", size)) if let Some(size) = size::parse_binary(size) => {
                settings.size_bytes = size
            }
            Some(("mode", mode)) if let Ok(mode) = u32::from_str_radix(mode, 8) => {
                settings.mode = mode
            }
            _ => settings.options.push(option.splitn(2, '=').map(str::to_owned).collect()),
        }
    }
    mount
}
