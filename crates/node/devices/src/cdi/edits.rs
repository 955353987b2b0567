//! Applies the edits of a spec to a container. They replace what it has under the same name.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use pontoon_container::spec::{DeviceNode, Hook, MountRestrictions};
use pontoon_container::{ContainerSpec, Mount, MountKind, MountPropagation, User};

use super::spec::{Edits, Node, OtherFields, SpecHook, SpecMount};

/// The only moment at which hooks run.
const HOOK: &str = "createContainer";
const HOOKS_MAX: usize = 256;
const MOUNTS_MAX: usize = 2048;
/// Specs name the files of one version of a driver.
const STALE: &str = "if the driver or the hardware has changed, generate the spec again";

pub(super) fn apply(edits: &Edits, container: &mut ContainerSpec) -> Result<(), String> {
    check_fields(&edits.other)?;
    for variable in &edits.env {
        let (name, value) = variable.split_once('=').ok_or("a variable in env has no `=`")?;
        set_variable(container, name, value);
    }

    for node in &edits.device_nodes {
        let node = device_node(node)?;
        container.edits.nodes.retain(|other| other.path != node.path);
        container.edits.nodes.push(node);
    }
    for mount in &edits.mounts {
        add_mount(mount, container)?;
    }

    for described in &edits.hooks {
        let hook = hook(described)?;
        if container.edits.hooks.len() >= HOOKS_MAX {
            return Err(format!("a container can have {HOOKS_MAX} hooks"));
        }
        container.edits.hooks.push(hook);
    }

    let (User::Ids { groups, .. } | User::Named { groups, .. }) = &mut container.user;
    // CDI says that no device makes a user a member of root's group.
    for group in edits.additional_gids.iter().filter(|group| **group != 0) {
        if !groups.contains(group) {
            groups.push(*group);
        }
    }
    Ok(())
}

pub(crate) fn set_variable(container: &mut ContainerSpec, name: &str, value: &str) {
    container.env.retain(|(other, _)| other != name);
    container.env.push((name.to_owned(), value.to_owned()));
}

fn check_fields(other: &OtherFields) -> Result<(), String> {
    other.keys().next().map_or(Ok(()), |name| Err(format!("the field {name} is not supported")))
}

fn device_node(node: &Node) -> Result<DeviceNode, String> {
    check_fields(&node.other)?;
    let host_path = if node.host_path.is_empty() { &node.path } else { &node.host_path };
    let is_block = match node.r#type.as_str() {
        "" => None,
        "b" => Some(true),
        "c" | "u" => Some(false),
        other => return Err(format!("the type {other} of {} is not supported", node.path)),
    };

    let on_host = std::fs::metadata(host_path).map_err(|error| error.to_string()).and_then(|it| {
        let is_device = it.file_type().is_block_device() || it.file_type().is_char_device();
        if is_device { Ok(it) } else { Err("not a device node".to_owned()) }
    });
    let mode = node.file_mode.or(on_host.as_ref().ok().map(MetadataExt::mode)).unwrap_or(0o666);
    let (is_block, major, minor) = match (is_block, node.major) {
        (Some(is_block), 1..) => (is_block, node.major, node.minor),
        _ => {
            let found = on_host.map_err(|why| format!("{host_path}: {why}; {STALE}"))?;
            let is_block_on_host = found.file_type().is_block_device();
            if is_block.is_some_and(|is_block| is_block != is_block_on_host) {
                return Err(format!("{host_path} is not of the type {}; {STALE}", node.r#type));
            }
            match (node.major, found.rdev()) {
                (0, it) => (is_block_on_host, rustix::fs::major(it), rustix::fs::minor(it)),
                _ => (is_block_on_host, node.major, node.minor),
            }
        }
    };

    Ok(DeviceNode {
        path: node.path.clone(),
        host_path: host_path.clone(),
        is_block,
        major,
        minor,
        mode: mode & 0o777,
        uid: node.uid,
        gid: node.gid,
        access: Some(node.permissions.clone()).filter(|permissions| permissions != "none"),
    })
}

fn add_mount(mount: &SpecMount, container: &mut ContainerSpec) -> Result<(), String> {
    check_fields(&mount.other)?;
    let target = &mount.container_path;
    let mut kind = match mount.r#type.as_str() {
        "" | "bind" | "none" => {
            let source = Path::new(&mount.host_path);
            source.metadata().map_err(|error| format!("{}: {error}; {STALE}", mount.host_path))?;
            MountKind::Bind { source: source.to_owned() }
        }
        "tmpfs" => MountKind::Tmpfs { size_bytes: None, mode: 0o1777 },
        other => return Err(format!("the type {other} of the mount {target} is not supported")),
    };

    let (mut read_only, mut propagation) = (false, None);
    let mut restrictions = MountRestrictions::default();
    for option in &mount.options {
        match option.as_str() {
            "bind" | "rbind" | "private" | "rprivate" | "rw" | "relatime" => {}
            "ro" | "rro" => read_only = true,
            "nosuid" => restrictions.no_suid = true,
            "nodev" => restrictions.no_dev = true,
            "noexec" => restrictions.no_exec = true,
            "slave" | "rslave" => propagation = Some(MountPropagation::HostToContainer),
            "shared" | "rshared" => propagation = Some(MountPropagation::Bidirectional),
            _ => set_tmpfs_option(&mut kind, option).ok_or_else(|| {
                format!("the option {option} of the mount {target} is not supported")
            })?,
        }
    }

    let is_other = |other: &String| Path::new(other) != Path::new(target);
    container.mounts.retain(|other| is_other(&other.target));
    container.propagation.retain(|other, _| is_other(other));
    container.edits.restrictions.retain(|other, _| is_other(other));
    if container.mounts.len() >= MOUNTS_MAX {
        return Err(format!("a container with such devices can have {MOUNTS_MAX} mounts"));
    }

    container.mounts.push(Mount { target: target.clone(), kind, read_only });
    container.propagation.extend(propagation.map(|propagation| (target.clone(), propagation)));
    if restrictions != MountRestrictions::default() {
        container.edits.restrictions.insert(target.clone(), restrictions);
    }
    Ok(())
}

/// `None` unless the option is the `mode` or the `size` of a tmpfs.
fn set_tmpfs_option(kind: &mut MountKind, option: &str) -> Option<()> {
    let MountKind::Tmpfs { size_bytes, mode } = kind else { return None };
    match option.split_once('=')? {
        ("mode", octal) => *mode = u32::from_str_radix(octal, 8).ok()?,
        ("size", size) => {
            let digits = size.trim_end_matches(char::is_alphabetic);
            let unit = size[digits.len()..].to_lowercase();
            let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
            *size_bytes = Some(digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))?);
        }
        _ => return None,
    }
    Some(())
}

fn hook(hook: &SpecHook) -> Result<Hook, String> {
    let SpecHook { hook_name, path, args, env, timeout, other } = hook;
    check_fields(other)?;
    if hook_name != HOOK {
        return Err(format!("the hook {hook_name} is not supported, only {HOOK}"));
    }
    if !path.starts_with('/') || !Path::new(path).is_file() {
        return Err(format!(
            "the node has no program {path} for a hook; install the vendor's tools"
        ));
    }

    let argv = if args.is_empty() { vec![path.clone()] } else { args.clone() };
    let timeout = timeout.filter(|seconds| *seconds > 0).map(|it| Duration::from_secs(it.into()));
    Ok(Hook { path: path.clone(), argv, env: env.clone(), timeout })
}
