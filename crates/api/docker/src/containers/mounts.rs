//! What is mounted in a container: `--volume`, `--mount`, `--tmpfs`, `--volumes-from` and the
//! volumes of the image. A volume without a name gets a random one.

use std::path::Path;

use pontoon_docker_types::error::{DockerError, DockerResult, ErrorReason};
use pontoon_docker_types::id;
use pontoon_docker_types::spec::{BindSettings, TaskMount, TmpfsSettings};
use pontoon_engine::containers::{ANONYMOUS, ContainerConfig, HostConfig};
use pontoon_go_compat::size;
use pontoon_model::volumes::absolute_path;
use serde_json::{Value, json};

const PROPAGATIONS: [&str; 6] = ["rprivate", "rslave", "rshared", "private", "slave", "shared"];
/// Options for SELinux, and those of Docker Desktop's file sharing, which change nothing here.
const IGNORED: [&str; 6] = ["rw", "z", "Z", "consistent", "cached", "delegated"];

/// All mounts of a new container. `others` are the containers that `--volumes-from` names, with
/// whether their volumes are read-only.
pub(super) fn mounts(
    config: &ContainerConfig,
    host: &HostConfig,
    others: &[(Vec<TaskMount>, bool)],
) -> DockerResult<Vec<TaskMount>> {
    let mut mounts: Vec<TaskMount> =
        host.binds.iter().map(|bind| parse_bind(bind)).collect::<DockerResult<_>>()?;
    for mount in &host.mounts {
        check_source(mount)?;
        mounts.push(mount.clone());
    }
    for (target, options) in &host.tmpfs {
        mounts.push(tmpfs(target, options)?);
    }
    for mount in &mounts {
        let same = mounts.iter().filter(|other| same_place(&other.target, &mount.target));
        if same.count() > 1 {
            let target = &mount.target;
            return Err(DockerError::bad_request(format!("Duplicate mount point: {target}")));
        }
    }
    let is_free = |mounts: &[TaskMount], target: &str| {
        !mounts.iter().any(|mount| same_place(&mount.target, target))
    };
    for (inherited, is_read_only) in others {
        for mount in inherited.iter().filter(|mount| mount.r#type != "tmpfs") {
            if is_free(&mounts, &mount.target) {
                let read_only = mount.read_only || *is_read_only;
                mounts.push(TaskMount { read_only, ..mount.clone() });
            }
        }
    }
    for target in config.volumes.keys() {
        if is_free(&mounts, target) {
            mounts.push(volume("", &absolute_path(target)));
        }
    }
    for mount in &mut mounts {
        mount.take_volume_options().map_err(DockerError::bad_request)?;
        if mount.target.starts_with('/') {
            mount.target = absolute_path(&mount.target);
        }
        if mount.r#type == "bind" && mount.source.starts_with('/') {
            mount.source = absolute_path(&mount.source);
        }
        if mount.r#type == "volume" && mount.source.is_empty() {
            mount.source = id::random();
            mount.volume_options.labels.insert(ANONYMOUS.to_owned(), String::new());
        }
    }
    Ok(mounts)
}

fn same_place(a: &str, b: &str) -> bool {
    absolute_path(a) == absolute_path(b)
}

fn volume(name: &str, target: &str) -> TaskMount {
    TaskMount {
        r#type: "volume".to_owned(),
        source: name.to_owned(),
        target: target.to_owned(),
        ..TaskMount::default()
    }
}

/// Parses `SOURCE:TARGET[:OPTION,…]`, where the source is a path of the host or a volume.
fn parse_bind(bind: &str) -> DockerResult<TaskMount> {
    let invalid = || DockerError::bad_request(format!("invalid volume specification: '{bind}'"));
    let parts: Vec<&str> = bind.split(':').collect();
    let (source, target, options) = match parts.as_slice() {
        [target] => ("", *target, ""),
        [source, target] => (*source, *target, ""),
        [source, target, options] => (*source, *target, *options),
        _ => return Err(invalid()),
    };
    if !target.starts_with('/') || same_place(target, "/") || (parts.len() > 1 && source.is_empty())
    {
        return Err(invalid());
    }
    let mut mount = volume(source, target);
    let is_path = source.starts_with('/');
    if is_path {
        mount.r#type = "bind".to_owned();
        mount.bind_options = BindSettings { create_mountpoint: true, ..BindSettings::default() };
    } else if !source.is_empty() {
        check_volume_name(source)?;
    }
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => mount.read_only = true,
            "nocopy" if !is_path => mount.volume_options.no_copy = true,
            _ if IGNORED.contains(&option) => {}
            _ if is_path && PROPAGATIONS.contains(&option) => {
                option.clone_into(&mut mount.bind_options.propagation);
            }
            _ => return Err(invalid()),
        }
    }
    Ok(mount)
}

/// Checks the name of a volume. The error has Docker's message.
pub(crate) fn check_volume_name(name: &str) -> DockerResult<()> {
    if name.len() == 1 {
        return Err(DockerError::bad_request(
            "volume name is too short, names should be at least two alphanumeric characters",
        )
        .because(ErrorReason::VolumeNameTooShort));
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins_well && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(DockerError::bad_request(format!(
        "create {name}: \"{name}\" includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path"
    )))
}

/// Checks what `--mount` names. Unlike `--volume`, it creates no directory on the host.
fn check_source(mount: &TaskMount) -> DockerResult<()> {
    let creates = mount.bind_options.create_mountpoint;
    if mount.r#type == "bind" && !creates && !Path::new(&mount.source).exists() {
        return Err(DockerError::bad_request(format!(
            "invalid mount config for type \"bind\": bind source path does not exist: {}",
            mount.source
        )));
    }
    if mount.r#type == "volume" && !mount.source.is_empty() {
        check_volume_name(&mount.source)?;
    }
    mount.tmpfs_options.volume_settings()?;
    Ok(())
}

/// A tmpfs with the options of `mount`.
fn tmpfs(target: &str, options: &str) -> DockerResult<TaskMount> {
    let mut settings = TmpfsSettings::default();
    let mut read_only = false;
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match (name, size::parse_mount_option(value), u32::from_str_radix(value, 8)) {
            ("size", Some(size), _) => settings.size_bytes = size,
            ("mode", _, Ok(mode)) => settings.mode = mode,
            ("ro" | "rw", ..) if name == option => read_only = name == "ro",
            // Each is so without the option, too.
            ("defaults" | "private" | "rprivate" | "nomand", ..) => {}
            _ => settings.options.push(option.splitn(2, '=').map(str::to_owned).collect()),
        }
    }
    settings.volume_settings()?;
    Ok(TaskMount {
        r#type: "tmpfs".to_owned(),
        target: target.to_owned(),
        read_only,
        tmpfs_options: settings,
        ..TaskMount::default()
    })
}

/// A mount in Docker's JSON. `volume_path` finds the directory of a volume.
pub(super) fn view(mount: &TaskMount, volume_path: impl Fn(&str) -> String) -> Value {
    let mode = if mount.read_only { "ro" } else { "" };
    let common = json!({"Type": mount.r#type, "Destination": mount.target, "RW": !mount.read_only});
    let own = match mount.r#type.as_str() {
        "bind" => {
            let propagation = &mount.bind_options.propagation;
            let propagation = if propagation.is_empty() { PROPAGATIONS[0] } else { propagation };
            json!({"Source": mount.source, "Mode": mode, "Propagation": propagation})
        }
        "volume" => json!({
            "Name": mount.source, "Source": volume_path(&mount.source), "Driver": "local",
            "Mode": if mount.read_only { "ro" } else { "z" }, "Propagation": "",
        }),
        _ => json!({"Source": "", "Mode": mode, "Propagation": ""}),
    };
    let members = [common, own].into_iter().filter_map(|part| match part {
        Value::Object(members) => Some(members),
        _ => None,
    });
    Value::Object(members.flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(bind: &str) -> String {
        match parse_bind(bind) {
            Ok(mount) => {
                let mode = if mount.read_only { "ro" } else { "rw" };
                format!("{} {} {} {mode}", mount.r#type, mount.source, mount.target)
            }
            Err(error) => error.message,
        }
    }

    #[test]
    fn binds_are_paths_or_volumes() {
        assert_eq!(parsed("/a:/b"), "bind /a /b rw");
        assert_eq!(parsed("data:/b:ro,z"), "volume data /b ro");
        assert_eq!(parsed("/b"), "volume  /b rw");
        for wrong in ["data:b", "a:/", "a:/b:c:d", ":/b", "data:/b:nonsense", "data:/b:rshared"] {
            assert!(parsed(wrong).starts_with("invalid volume specification"), "{wrong}");
        }
        assert!(parsed("./rel:/b").contains("use absolute path"));
        assert!(parsed("a:/b").contains("too short"));
    }

    #[test]
    fn volumes_of_the_image_are_anonymous_unless_covered() {
        let config = json!({"Volumes": {"/data": {}, "/cache/": {}}});
        let config: ContainerConfig = serde_json::from_value(config).unwrap();
        let host =
            json!({"Binds": ["cache:/cache"], "Tmpfs": {"/run": "size=1m,mode=700,exec,uid=7"}});
        let host: HostConfig = serde_json::from_value(host).unwrap();
        let other = vec![volume("shared", "/shared"), volume("hidden", "/run")];
        let mounts = mounts(&config, &host, &[(other, true)]).unwrap();
        let names: Vec<_> = mounts.iter().map(|mount| (&*mount.source, &*mount.target)).collect();
        assert_eq!(names[..3], [("cache", "/cache"), ("", "/run"), ("shared", "/shared")]);
        assert_eq!((names.len(), names[3].0.len(), names[3].1), (4, 64, "/data"));
        assert!(mounts[2].read_only && mounts[3].volume_options.labels.contains_key(ANONYMOUS));
        let options = vec![vec!["exec".to_owned()], vec!["uid".to_owned(), "7".to_owned()]];
        let memory = TmpfsSettings { size_bytes: 1 << 20, mode: 0o700, options };
        assert_eq!(mounts[1].tmpfs_options, memory);
    }

    #[test]
    fn a_tmpfs_takes_the_options_of_mount() {
        let options = "ro,rw,noatime,suid,defaults,size=50%,nr_inodes=1k,rprivate";
        let mount = tmpfs("/t", options).unwrap();
        let settings = mount.tmpfs_options.volume_settings().unwrap();
        assert_eq!(settings.mount_options, ["noatime", "suid", "size=50%", "nr_inodes=1k"]);
        assert!(!mount.read_only);
        assert_eq!(tmpfs("/t", "size=1T").unwrap().tmpfs_options.size_bytes, 1 << 40);
        for wrong in ["nonsense", "size=x", "size=x%", "mode=9", "nr_inodes=", "noatime=1"] {
            assert!(tmpfs("/t", wrong).unwrap_err().message.contains(wrong), "{wrong}");
        }
    }

    #[test]
    fn the_same_place_cannot_have_two_mounts() {
        let host = json!({"Binds": ["one:/data", "two:/x/../data/"]});
        let host: HostConfig = serde_json::from_value(host).unwrap();
        let error = mounts(&ContainerConfig::default(), &host, &[]).unwrap_err();
        assert_eq!(error.message, "Duplicate mount point: /data");
    }
}
