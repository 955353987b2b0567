//! Reads the volumes, bind mounts and tmpfs mounts of a service.

use std::path::Path;

use pontoon_go_compat::size;
use serde_json::{Value, json};

use super::{ServiceContext, ServiceDraft, copies};
use crate::error::{ComposeError, ComposeResult, collect_all};
use crate::fields::{ComposeField, FieldReader};
use crate::files::normal;
use crate::limits;
use crate::merge::keep_last;
use crate::objects::{DeclaredVolume, JsonMembers, own_path, put};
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
    draft: &mut ServiceDraft,
) -> ComposeResult<()> {
    let loader = context.scope.loader;
    let limited = |field: &ComposeField<'_>, count| limits::MOUNTS.check(loader, field, count);
    let volumes = fields.take("volumes");
    let items = volumes.as_ref().map(ComposeField::items).transpose()?.unwrap_or_default();
    volumes.iter().try_for_each(|field| limited(field, items.len()))?;

    let results = items.iter().map(|item| read_item(item, &items, context, draft));
    collect_all(results.map(|result| result.map_err(ComposeError::about_mount)))?;

    // Of two mounts at one path, the later one counts.
    keep_last(&mut draft.mounts, |mount| mount["Target"].to_string());

    if let Some(field) = fields.take("tmpfs") {
        let texts = field.texts()?;
        limited(&field, texts.len())?;
        draft.mounts.extend(texts.iter().map(|text| read_tmpfs(text)));
    }
    let size = fields.read("shm_size", ComposeField::bytes)?;
    let is_mounted = draft.mounts.iter().any(|mount| mount["Target"] == SHARED_MEMORY);
    if let Some(size) = size.filter(|_| !is_mounted) {
        let options = json!({"SizeBytes": size, "Mode": SHARED_MEMORY_MODE});
        draft.mounts.push(json!({"Type": TMPFS, "Target": SHARED_MEMORY, "TmpfsOptions": options}));
    }
    Ok(())
}

fn read_item(
    item: &ComposeField<'_>,
    all_items: &[ComposeField<'_>],
    context: &mut ServiceContext<'_>,
    draft: &mut ServiceDraft,
) -> ComposeResult<()> {
    if context.scope.loader.kept.is_some() && copies::read(item, all_items, context, draft)? {
        return Ok(());
    }

    let mount = match item.node.text() {
        Some(text) => read_short(item, text, context)?,
        None => read_long(item, context)?,
    };
    if item.node.text().is_some_and(|text| text.starts_with(['.', '~'])) {
        draft.directories.extend(mount.get("Source").and_then(Value::as_str).map(str::to_owned));
    }
    draft.mounts.push(Value::Object(mount));
    Ok(())
}

fn read_short(
    item: &ComposeField<'_>,
    text: &str,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<JsonMembers> {
    let mount = ShortMount::parse(text);
    let mount =
        mount.ok_or_else(|| item.error(format!("{text:?} is not SOURCE:TARGET:OPTIONS")))?;
    let mut members = JsonMembers::new();
    put(&mut members, "Target", clean(mount.target));
    let mut options = JsonMembers::new();
    let kind = if mount.is_path() {
        put(&mut members, "Source", bind_source(item, mount.source, context)?);
        BIND
    } else {
        if let Some(volume) = volume(item, mount.source, context)? {
            put(&mut members, "Source", volume.name.as_str());
            options.clone_from(&volume.options);
        }
        VOLUME
    };
    put(&mut members, "Type", kind);
    for option in mount.options {
        match option {
            "ro" => put(&mut members, "ReadOnly", true),
            "rw" => drop(members.remove("ReadOnly")),
            "nocopy" if kind == VOLUME => put(&mut options, "NoCopy", true),
            _ if PROPAGATIONS.contains(&option) && kind == BIND => {
                put(&mut options, "Propagation", recursive(option));
            }
            _ if OPTIONS_WITHOUT_EFFECT.contains(&option) => {}
            _ => context.notices.push(item.message(format!("the option {option:?} has no effect"))),
        }
    }
    put(&mut members, options_name(kind), options);
    Ok(members)
}

fn read_long(
    item: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<JsonMembers> {
    let mut fields = item.reader()?;
    let kind = fields.read("type", ComposeField::text)?.unwrap_or_else(|| VOLUME.to_owned());
    let source = fields.read("source", ComposeField::text)?.unwrap_or_default();
    let target = fields.read("target", ComposeField::text)?;
    let mut members = JsonMembers::new();
    put(&mut members, "Type", kind.as_str());
    put(&mut members, "Target", target.as_deref().map(clean));
    put(&mut members, "ReadOnly", fields.read("read_only", ComposeField::flag)?);
    let mut options = JsonMembers::new();
    match kind.as_str() {
        BIND => put(&mut members, "Source", bind_source(item, &source, context)?),
        VOLUME => {
            if let Some(volume) = volume(item, &source, context)? {
                put(&mut members, "Source", volume.name.as_str());
                options.clone_from(&volume.options);
            }
        }
        // The API reports types that it does not support.
        _ => put(&mut members, "Source", source.as_str()),
    }
    if kind == VOLUME
        && let Some(field) = fields.take(VOLUME)
    {
        let mut fields = field.reader()?;
        put(&mut options, "NoCopy", fields.read("nocopy", ComposeField::flag)?);
        put(&mut options, "Subpath", fields.read("subpath", ComposeField::text)?);
        fields.finish(&[("labels", "write them in the section `volumes`")], context.notices)?;
    }
    if kind == BIND
        && let Some(field) = fields.take(BIND)
    {
        let mut fields = field.reader()?;
        let propagation = fields.read("propagation", ComposeField::text)?;
        put(&mut options, "Propagation", propagation.as_deref().map(recursive));
        let creates = fields.read("create_host_path", ComposeField::flag)?;
        put(&mut options, "CreateMountpoint", creates);
        let recursion = fields.read("recursive", ComposeField::text)?;
        put(&mut options, "NonRecursive", recursion.as_deref() == Some("disabled"));
        put(&mut options, "ReadOnlyNonRecursive", recursion.as_deref() == Some("writable"));
        fields.finish(&[("selinux", "")], context.notices)?;
    }
    if kind == TMPFS
        && let Some(field) = fields.take(TMPFS)
    {
        let mut fields = field.reader()?;
        put(&mut options, "SizeBytes", fields.read("size", ComposeField::bytes)?);
        put(&mut options, "Mode", fields.read("mode", ComposeField::small)?);
        fields.finish(&[], context.notices)?;
    }
    put(&mut members, options_name(&kind), options);
    let other = "it is for mounts of another type";
    let unused =
        [("consistency", ""), (BIND, other), ("image", other), (TMPFS, other), (VOLUME, other)];
    fields.finish(&unused, context.notices)?;
    if target.is_none() {
        return Err(item.error("needs the field `target`"));
    }
    if kind == BIND && source.is_empty() {
        return Err(item.error("needs the field `source`"));
    }
    Ok(members)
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

fn options_name(kind: &str) -> &'static str {
    match kind {
        BIND => "BindOptions",
        TMPFS => "TmpfsOptions",
        _ => "VolumeOptions",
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
    if !source.starts_with('/') {
        context.notices.push(item.message(own_path(&path)));
    } else if path == DOCKER_SOCKET {
        context.notices.push(item.message(
            "nodes have this socket if they run with --docker-symlink; /run/pontoon/docker.sock is always there",
        ));
    }
    Ok(path)
}

/// The declaration of a volume; `None` for one without a name.
fn volume<'c>(
    item: &ComposeField<'_>,
    name: &str,
    context: &ServiceContext<'c>,
) -> ComposeResult<Option<&'c DeclaredVolume>> {
    if name.is_empty() {
        return Ok(None);
    }
    let volume = context.objects.volumes.get(name);
    let why = || item.error(format!("{name} is not declared in the section `volumes` of the file"));
    volume.map(Some).ok_or_else(why)
}

/// Reads `TARGET:size=64m,mode=1770,uid=5,exec`. The API knows which other options there are.
fn read_tmpfs(text: &str) -> Value {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let (mut read, mut others) = (JsonMembers::new(), Vec::new());
    let options = options.split(',').map(str::trim);
    for option in options.filter(|one| !one.is_empty() && !TMPFS_DEFAULTS.contains(one)) {
        let member = match option.split_once('=') {
            Some(("size", size)) => size::parse_binary(size).map(|size| ("SizeBytes", size)),
            Some(("mode", mode)) => i64::from_str_radix(mode, 8).ok().map(|mode| ("Mode", mode)),
            _ => None,
        };
        match member {
            Some((name, value)) => put(&mut read, name, value),
            None => others.push(json!(option.splitn(2, '=').collect::<Vec<_>>())),
        }
    }
    put(&mut read, "Options", others);
    let mut mount = JsonMembers::new();
    put(&mut mount, "Type", TMPFS);
    put(&mut mount, "Target", target);
    put(&mut mount, "TmpfsOptions", read);
    Value::Object(mount)
}
