//! Volumes, bind mounts and tmpfs mounts of a container. The pod's volume for the mount number N is
//! `mount-N`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Volume, VolumeMount};
use pontoon_model::docker::{FileOwner, VolumeClass, VolumeSettings};
use pontoon_model::docker_volumes::is_option;
use pontoon_model::quantity;
use serde_json::{Value, json};

use super::container::{BindSettings, TaskMount, TmpfsSettings, VolumeDriver, VolumeMountSettings};
use super::draft::{Members, TemplateDraft, TemplateSource, put};
use super::template;
use super::volume_options::DRIVER;
use crate::error::{DockerError, DockerResult, InPart, ServicePart, invalid};

const PREFIX: &str = "mount-";
const VOLUME: &str = "volume";
const BIND: &str = "bind";
const TMPFS: &str = "tmpfs";
const OPTIONS: &[&str] = &["type", "device", "o"];
/// The option of a tmpfs that allows to execute files in it.
const EXEC: &str = "exec";
const NOEXEC: &str = "noexec";
const UID: &str = "uid";
const GID: &str = "gid";
/// The other options of a tmpfs: those without a value, and those with one.
const TMPFS_FLAGS: &str = "atime noatime diratime nodiratime relatime norelatime strictatime \
    nostrictatime lazytime nolazytime suid nosuid dev nodev sync async dirsync inode32 inode64 noswap";
const TMPFS_AMOUNTS: [&str; 2] = ["nr_inodes", "nr_blocks"];
const TMPFS_POLICIES: [&str; 2] = ["huge", "mpol"];
/// The largest mode of a directory.
const MODE_MAX: u32 = 0o7777;
/// The longest name of a volume, which is the name of its directory.
const NAME_MAX: usize = 255;
/// The names of mount propagation in Docker and in Kubernetes.
const PROPAGATIONS: [(&str, &str); 3] =
    [("rprivate", "None"), ("rslave", FROM_HOST), ("rshared", BIDIRECTIONAL)];
const FROM_HOST: &str = "HostToContainer";
const BIDIRECTIONAL: &str = "Bidirectional";

impl TaskMount {
    /// A mount of the volume with this name, or of an anonymous volume if the name is empty.
    pub fn volume(name: &str, target: &str) -> Self {
        Self::new(VOLUME, name, target)
    }

    pub fn bind(path: &str, target: &str) -> Self {
        Self::new(BIND, path, target)
    }

    pub fn tmpfs(target: &str) -> Self {
        Self::new(TMPFS, "", target)
    }

    fn new(kind: &str, source: &str, target: &str) -> Self {
        Self {
            r#type: kind.to_owned(),
            source: source.to_owned(),
            target: target.to_owned(),
            ..Self::default()
        }
    }

    pub fn is_volume(&self) -> bool {
        self.r#type == VOLUME
    }

    pub fn is_bind(&self) -> bool {
        self.r#type == BIND
    }

    /// Checks Pontoon's options in a volume of a service, and makes them labels.
    pub(crate) fn take_service_options(&mut self) -> DockerResult<()> {
        self.take_volume_options().map_err(|why| invalid(format!("Mounts: {why}")))?;
        let mut labels = self.volume_options.labels.keys();
        if let Some(option) = labels.find(|key| is_option(key) && self.source.is_empty()) {
            let why = "each task gets a new volume unless that has a name";
            return Err(invalid(format!("Mounts: {option} needs a named volume: {why}")));
        }
        Ok(())
    }
}

/// Writes the mounts.
pub(super) fn write(mounts: &[TaskMount], draft: &mut TemplateDraft) -> DockerResult<()> {
    for (index, mount) in mounts.iter().enumerate() {
        let written = write_mount(format!("{PREFIX}{index}"), mount, draft);
        written.in_part(ServicePart::Mount(mount.target.clone()))?;
    }
    Ok(())
}

fn write_mount(name: String, mount: &TaskMount, draft: &mut TemplateDraft) -> DockerResult<()> {
    for (what, path) in [("mount target", &mount.target), ("mount source", &mount.source)] {
        draft.check_placeholders(what, path)?;
    }
    if !mount.target.starts_with('/') {
        let target = &mount.target;
        return Err(invalid(format!("Mounts: the target {target:?} is not an absolute path")));
    }
    check_options(mount)?;
    let options = &mount.volume_options;
    for text in options.labels.values().chain(options.driver_config.options.values()) {
        draft.check_placeholders("volume option", text)?;
    }
    let propagation = &mount.bind_options.propagation;
    // The mounts below a bind always propagate as it does.
    let propagation =
        PROPAGATIONS.iter().find(|(it, _)| it == propagation || it[1..] == **propagation);
    let propagation = propagation.map(|(_, kubernetes)| *kubernetes);
    let is_privileged = draft.security.get("privileged") == Some(&json!(true));
    let is_shared = propagation == Some(BIDIRECTIONAL) && !is_privileged;
    let (mut volume, settings) = match mount.r#type.as_str() {
        VOLUME => write_volume(mount)?,
        BIND => (write_bind(mount)?, is_shared.then(shared_bind)),
        TMPFS => write_tmpfs(mount)?,
        other => {
            return Err(DockerError::bad_request(format!("invalid MountType: {other:?}")));
        }
    };
    volume.insert("name".to_owned(), json!(name));
    draft.volumes.push(Value::Object(volume));
    draft.settings.volumes.extend(settings.map(|settings| (name.clone(), settings)));
    let mut mounted = Members::new();
    put(&mut mounted, "name", name);
    put(&mut mounted, "mountPath", mount.target.as_str());
    put(&mut mounted, "readOnly", mount.read_only);
    put(&mut mounted, "subPath", mount.volume_options.subpath.as_str());
    put(&mut mounted, "mountPropagation", if is_shared { Some(FROM_HOST) } else { propagation });
    draft.mounts.push(Value::Object(mounted));
    Ok(())
}

/// Checks that a mount has no options of another type.
fn check_options(mount: &TaskMount) -> DockerResult<()> {
    let options = [
        (BIND, "BindOptions", mount.bind_options != BindSettings::default()),
        (VOLUME, "VolumeOptions", mount.volume_options != VolumeMountSettings::default()),
        (TMPFS, "TmpfsOptions", mount.tmpfs_options != TmpfsSettings::default()),
    ];
    let wrong = options.iter().find(|(kind, _, is_set)| *is_set && *kind != mount.r#type);
    wrong.map_or(Ok(()), |(_, name, _)| {
        let kind = &mount.r#type;
        Err(invalid(format!("Mounts: a mount of type {kind} must not have {name}")))
    })
}

/// Reads the mounts that [`write`] has written. Others belong to users of Kubernetes.
pub(super) fn read(source: &TemplateSource<'_>) -> Vec<TaskMount> {
    let volumes = source.pod.volumes.iter().flatten();
    let volumes: BTreeMap<&str, &Volume> =
        volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let mounts = source.container.volume_mounts.iter().flatten();
    let read = |mount: &VolumeMount| {
        mount.name.strip_prefix(PREFIX)?;
        let volume = volumes.get(mount.name.as_str())?;
        let settings = source.settings.volumes.get(&mount.name);
        let mut read = read_source(volume, settings)?;
        read.target.clone_from(&mount.mount_path);
        read.read_only = mount.read_only == Some(true);
        read.volume_options.subpath = mount.sub_path.clone().unwrap_or_default();
        let is_shared = settings.is_some_and(|settings| settings.shared);
        let propagation =
            if is_shared { Some(BIDIRECTIONAL) } else { mount.mount_propagation.as_deref() };
        let propagation = PROPAGATIONS.iter().find(|(_, name)| Some(*name) == propagation);
        if let Some((docker, _)) = propagation {
            read.bind_options.propagation = (*docker).to_owned();
        }
        Some(read)
    };
    mounts.filter_map(read).collect()
}

/// The source of a pod's volume, and its settings in the pod's annotation.
type VolumeSource = (Members, Option<VolumeSettings>);

fn write_volume(mount: &TaskMount) -> DockerResult<VolumeSource> {
    let options = &mount.volume_options;
    if !mount.source.is_empty() && !is_volume_name(&template::filled(&mount.source)) {
        let source = &mount.source;
        let why = "a name has letters, digits, `_`, `.` and `-`; use the type bind for a path";
        return Err(invalid(format!("Mounts: invalid volume {source:?}: {why}")));
    }
    let driver_options = &options.driver_config.options;
    let settings = VolumeSettings {
        name: mount.source.clone(),
        no_copy: options.no_copy,
        labels: options.labels.clone(),
        ..VolumeSettings::default()
    };

    if let Some(class) = mount.storage_class() {
        let claim = mount.claim().map_err(|why| invalid(format!("Mounts: {why}")))?;
        let source = json!({"persistentVolumeClaim": {"claimName": claim["metadata"]["name"]}});
        let class = Some(VolumeClass { name: class.to_owned(), options: driver_options.clone() });
        return Ok((members(source), Some(VolumeSettings { class, ..settings })));
    }

    if let Some(name) = driver_options.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        let why =
            format!("Mounts: the volume option {name} is not supported; use type, device and o");
        return Err(DockerError::unsupported(why));
    }
    let settings = VolumeSettings { options: driver_options.clone(), ..settings };
    Ok((members(json!({"emptyDir": {}})), Some(settings)))
}

/// Whether a volume can have this name: it is that of a directory.
fn is_volume_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    name.len() <= NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

fn write_bind(mount: &TaskMount) -> DockerResult<Members> {
    if !mount.source.starts_with('/') || mount.source.split('/').any(|part| part == "..") {
        let source = &mount.source;
        let why = "bind a path of the host that is absolute and has no `..`";
        return Err(invalid(format!("Mounts: invalid source {source:?}: {why}")));
    }
    let kind = if mount.bind_options.create_mountpoint { "DirectoryOrCreate" } else { "" };
    Ok(members(json!({"hostPath": {"path": mount.source, "type": kind}})))
}

/// The settings of an `rshared` bind in a container that is not privileged.
fn shared_bind() -> VolumeSettings {
    VolumeSettings { shared: true, no_copy: true, ..VolumeSettings::default() }
}

fn write_tmpfs(mount: &TaskMount) -> DockerResult<VolumeSource> {
    if !mount.source.is_empty() {
        return Err(invalid("Mounts: a tmpfs has no source"));
    }
    let TmpfsSettings { size_bytes, mode, .. } = mount.tmpfs_options;
    let settings = mount.tmpfs_options.volume_settings()?;
    if size_bytes < 0 || mode > MODE_MAX {
        let why = format!("Mounts: invalid size or mode of a tmpfs: {size_bytes}, {mode:o}");
        return Err(invalid(why));
    }
    let mut memory = members(json!({"medium": "Memory"}));
    if size_bytes > 0 {
        memory.insert("sizeLimit".to_owned(), json!(quantity::format_bytes(size_bytes)));
    }
    Ok((members(json!({"emptyDir": memory})), Some(settings)))
}

impl TmpfsSettings {
    /// The settings for the agent. Of options that contradict each other, the last decides.
    ///
    /// # Errors
    /// 400 for an unknown option.
    pub fn volume_settings(&self) -> DockerResult<VolumeSettings> {
        let (mut exec, mut owner, mut mount_options) = (false, FileOwner::default(), Vec::new());
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        for option in &self.options {
            let words: Vec<&str> = option.iter().map(String::as_str).collect();
            let is_for_kernel = match words.as_slice() {
                [name] => TMPFS_FLAGS.split(' ').any(|flag| flag == *name),
                ["size", share] => share.strip_suffix('%').is_some_and(is_number),
                [name, amount] if TMPFS_AMOUNTS.contains(name) => {
                    is_number(amount.strip_suffix(['k', 'K', 'm', 'M', 'g', 'G']).unwrap_or(amount))
                }
                [name, policy] => TMPFS_POLICIES.contains(name) && !policy.contains(','),
                _ => false,
            };
            let known = match words.as_slice() {
                [name @ (EXEC | NOEXEC)] => {
                    exec = *name == EXEC;
                    Some(())
                }
                [UID, id] => id.parse().ok().map(|id| owner.uid = id),
                [GID, id] => id.parse().ok().map(|id| owner.gid = id),
                _ => is_for_kernel.then(|| mount_options.push(option.join("="))),
            };
            known.ok_or_else(|| {
                let (kind, option) = (TMPFS, option.join("="));
                DockerError::bad_request(format!(
                    "invalid mount config for type {kind:?}: invalid option: {option}; tmpfs(5) and mount(8) list the options"
                ))
            })?;
        }
        Ok(VolumeSettings {
            no_copy: true,
            mode: (self.mode != 0).then_some(self.mode),
            exec,
            owner: Some(owner).filter(|owner| *owner != FileOwner::default()),
            mount_options,
            ..VolumeSettings::default()
        })
    }
}

/// Reads the source of a mount; `None` for a volume of another kind.
fn read_source(volume: &Volume, settings: Option<&VolumeSettings>) -> Option<TaskMount> {
    if let Some(path) = &volume.host_path {
        let create_mountpoint = path.type_.as_deref() == Some("DirectoryOrCreate");
        return Some(TaskMount {
            r#type: BIND.to_owned(),
            source: path.path.clone(),
            bind_options: BindSettings { create_mountpoint, ..BindSettings::default() },
            ..TaskMount::default()
        });
    }
    let settings = settings.cloned().unwrap_or_default();
    if volume.persistent_volume_claim.is_some() && settings.class.is_some() {
        return Some(read_volume(settings));
    }
    let directory = volume.empty_dir.as_ref()?;
    if directory.medium.as_deref() == Some("Memory") {
        let size = directory.size_limit.as_ref().and_then(|size| quantity::bytes(&size.0).ok());
        let mode = settings.mode.unwrap_or(0);
        let exec = settings.exec.then(|| vec![EXEC.to_owned()]);
        let FileOwner { uid, gid } = settings.owner.unwrap_or_default();
        let owner = [(UID, uid), (GID, gid)].into_iter().filter(|(_, id)| *id != 0);
        let owner = owner.map(|(name, id)| vec![name.to_owned(), id.to_string()]);
        let others = settings.mount_options.iter();
        let others = others.map(|option| option.splitn(2, '=').map(str::to_owned).collect());
        let options = exec.into_iter().chain(owner).chain(others).collect();
        return Some(TaskMount {
            r#type: TMPFS.to_owned(),
            tmpfs_options: TmpfsSettings { size_bytes: size.unwrap_or(0), mode, options },
            ..TaskMount::default()
        });
    }
    Some(read_volume(settings))
}

fn read_volume(settings: VolumeSettings) -> TaskMount {
    let VolumeSettings { name, no_copy, options, labels, class, .. } = settings;
    let driver_config = match class {
        Some(VolumeClass { name, options }) => VolumeDriver { name, options },
        None if options.is_empty() => VolumeDriver::default(),
        None => VolumeDriver { name: DRIVER.to_owned(), options },
    };
    TaskMount {
        r#type: VOLUME.to_owned(),
        source: name,
        volume_options: VolumeMountSettings {
            no_copy,
            labels,
            driver_config,
            ..VolumeMountSettings::default()
        },
        ..TaskMount::default()
    }
}

fn members(value: Value) -> Members {
    match value {
        Value::Object(members) => members,
        _ => Members::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_bind_needs_no_privileges() {
        let options = json!({"Propagation": "rshared"});
        let mount = json!({"Type": "bind", "Source": "/a", "Target": "/b", "BindOptions": options});
        for (is_privileged, expected) in [(true, BIDIRECTIONAL), (false, FROM_HOST)] {
            let mut draft = TemplateDraft::default();
            put(&mut draft.security, "privileged", is_privileged);
            write(&[serde_json::from_value(mount.clone()).unwrap()], &mut draft).unwrap();
            assert_eq!(draft.mounts[0]["mountPropagation"], expected);
            assert_eq!(draft.settings.volumes.values().any(|it| it.shared), !is_privileged);
        }
    }

    #[test]
    fn wrong_mounts_are_refused() {
        let cases = [
            (json!({"Type": "nonsense", "Target": "/x"}), "invalid MountType"),
            (json!({"Type": "volume", "Target": "relative"}), "not an absolute path"),
            (json!({"Type": "volume", "Source": "../up", "Target": "/x"}), "invalid volume"),
            (json!({"Type": "volume", "Source": "..", "Target": "/x"}), "invalid volume"),
            (json!({"Type": "bind", "Source": "relative", "Target": "/x"}), "absolute"),
            (json!({"Type": "bind", "Source": "/a/../b", "Target": "/x"}), "no `..`"),
            (json!({"Type": "tmpfs", "Source": "a", "Target": "/x"}), "no source"),
            (
                json!({"Type": "tmpfs", "Target": "/x", "TmpfsOptions": {"Options": [["uid", "a"]]}}),
                "uid=a",
            ),
            (
                json!({"Type": "tmpfs", "Target": "/x", "VolumeOptions": {"NoCopy": true}}),
                "VolumeOptions",
            ),
            (
                json!({"Type": "volume", "Target": "/x",
                       "VolumeOptions": {"DriverConfig": {"Options": {"size": "1"}}}}),
                "size",
            ),
        ];
        for (mount, message) in cases {
            let mount: TaskMount = serde_json::from_value(mount).unwrap();
            let error = write(&[mount], &mut TemplateDraft::default()).unwrap_err();
            assert!(error.message.contains(message), "{}", error.message);
        }
    }
}
