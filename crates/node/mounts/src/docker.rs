//! The volumes of Docker's services and containers: named volumes stay on the node, and anonymous
//! volumes belong to their task. With the options of the driver `local`, a volume can be a
//! tmpfs, a bind mount or an NFS share.
//!
//! The pod's directory has a symbolic link to each named volume, as to the volumes of claims. A
//! restarted daemon finds the volume by this link, and volumes with a link are in use.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use pontoon_model::docker::VolumeSettings;
use pontoon_model::names::LABEL_EXACT_DEVICE;

use crate::dirs::PodDirs;
use crate::driver::Target;
use crate::error::Cause;
use crate::links::replace_link;
use crate::named::NamedVolumes;
use crate::spec::{LocalVolume, NfsShare, Storage};

/// Creates the pod's volume `name` unless it exists or must exist, and marks it as in use. Returns
/// what its driver has to publish. Blocking.
pub(crate) fn open(
    named: &NamedVolumes,
    dirs: &PodDirs,
    name: &str,
    settings: &VolumeSettings,
) -> Result<(Storage, Target), Cause> {
    let (directory, options) = if settings.name.is_empty() {
        let path = dirs.volume(name);
        let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&path);
        created.map_err(Cause::file("create", &path))?;
        (path, settings.options.clone())
    } else {
        let link = dirs.run_volume(name);
        let found = match settings.must_exist {
            true => {
                named.get(&settings.name).and_then(|it| it.ok_or(io::ErrorKind::NotFound.into()))
            }
            false => named.ensure(&settings.name, &settings.options, &settings.labels),
        };
        let found = found.and_then(|found| replace_link(&found.path, &link).map(|()| found));
        let found = found.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => Cause::Rejected(error.to_string()),
            io::ErrorKind::NotFound if settings.must_exist => {
                Cause::Unavailable(format!("the volume {} was deleted", settings.name))
            }
            _ => Cause::file("create", &link)(error),
        })?;
        // An existing volume keeps the options with which it was created.
        check_device(settings, &found.options).map_err(Cause::Rejected)?;
        (found.path, found.options)
    };

    place(&options, directory, dirs, name).map_err(Cause::Rejected)
}

/// Fails if an existing volume leads to a path or a share that its task must not get.
fn check_device(
    settings: &VolumeSettings,
    existing: &BTreeMap<String, String>,
) -> Result<(), String> {
    let device = |options: &BTreeMap<String, String>| {
        let words = options.get("o").into_iter().flat_map(|words| words.split(','));
        let servers = Vec::from_iter(words.filter_map(|word| word.strip_prefix("addr=")));
        Some(servers.join(",") + options.get("device").filter(|device| *device != "tmpfs")?)
    };
    let is_other = |found: &String| Some(found) != device(&settings.options).as_ref();

    match device(existing).filter(is_other) {
        Some(found) if settings.labels.contains_key(LABEL_EXACT_DEVICE) => Err(format!(
            "the node has the volume {} with the device {found}; name that in its `driver_opts`, or \
             remove the volume there with `docker volume rm`",
            settings.name
        )),
        _ => Ok(()),
    }
}

/// What [`open`] has returned to an earlier daemon; `None` if the volume cannot be found. The link
/// decides, because the name in the settings may have placeholders. Blocking.
pub(crate) fn find(
    named: &NamedVolumes,
    dirs: &PodDirs,
    name: &str,
    settings: &VolumeSettings,
) -> Option<(Storage, Target)> {
    let (directory, options) = match fs::read_link(dirs.run_volume(name)) {
        Ok(directory) => {
            // Without its options, a volume on a server would be an empty directory.
            let found = named.get(directory.parent()?.file_name()?.to_str()?).ok().flatten()?;
            (found.path, found.options)
        }
        Err(_) => (dirs.volume(name), settings.options.clone()),
    };
    place(&options, directory, dirs, name).ok()
}

/// The path of the node that a volume is bound to. Its disk may not respond.
pub(crate) fn bound_path(named: &NamedVolumes, settings: &VolumeSettings) -> Option<PathBuf> {
    // An existing volume keeps the options with which it was created.
    let existing = named.get(&settings.name).ok().flatten();
    let options = existing.as_ref().map_or(&settings.options, |found| &found.options);
    Some(PathBuf::from(options.get("device")?)).filter(|device| device.is_absolute())
}

/// The storage of the pod's volume `name`, and where it is published.
fn place(
    options: &BTreeMap<String, String>,
    directory: PathBuf,
    dirs: &PodDirs,
    name: &str,
) -> Result<(Storage, Target), String> {
    let (storage, read_only) = parse_options(options, directory)?;
    let path = match storage {
        Storage::Local(_) | Storage::Csi(_) => dirs.run_volume(name),
        // The usual place has the link.
        Storage::Nfs(_) => dirs.nfs_mount(name),
    };
    Ok((storage, Target { path, read_only }))
}

/// The storage that a volume's options name, and whether it is read-only. `directory` is the
/// volume's own on the node.
fn parse_options(
    options: &BTreeMap<String, String>,
    directory: PathBuf,
) -> Result<(Storage, bool), String> {
    if options.is_empty() {
        return Ok((Storage::Local(LocalVolume::Directory(directory)), false));
    }

    let known = ["type", "device", "o"];
    if let Some(name) = options.keys().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("invalid option: {name:?}"));
    }
    let option = |name: &str| options.get(name).map(String::as_str).unwrap_or_default();
    if let Some(missing) = ["type", "device"].into_iter().find(|name| option(name).is_empty()) {
        return Err(format!("missing required option: {missing:?}"));
    }

    let (kind, device) = (option("type"), option("device"));
    let words: Vec<&str> = option("o").split(',').filter(|word| !word.is_empty()).collect();
    let storage = match kind {
        "nfs" | "nfs4" => Storage::Nfs(nfs_share(device, &words)?),
        "tmpfs" => Storage::Local(LocalVolume::Memory { directory, options: option("o").into() }),
        "none" if words.iter().any(|word| matches!(*word, "bind" | "rbind")) => {
            let known = ["bind", "rbind", "ro", "rw"];
            if let Some(unknown) = words.iter().find(|word| !known.contains(word)) {
                return Err(format!("the option {unknown} of a bound volume is not supported"));
            }
            Storage::Local(LocalVolume::Bound(PathBuf::from(device)))
        }
        _ => {
            return Err(format!(
                "volumes of the type {kind:?} are not supported; use nfs, tmpfs, or none with o=bind"
            ));
        }
    };
    Ok((storage, words.contains(&"ro")))
}

/// Parses an NFS share in `device`: `SERVER:/PATH`, or `:/PATH` with the server in the option
/// `addr`.
fn nfs_share(device: &str, words: &[&str]) -> Result<NfsShare, String> {
    let address = words.iter().find_map(|word| word.strip_prefix("addr="));
    let (server, path) = device
        .split_once(":/")
        .ok_or_else(|| format!("the device {device:?} of an NFS volume is not SERVER:/PATH"))?;
    let server = address.unwrap_or(server).trim_matches(['[', ']']);
    if server.is_empty() {
        return Err(format!("the NFS volume {device:?} has no server; set addr in the option o"));
    }
    let options = words.iter().filter(|word| !word.starts_with("addr="));
    Ok(NfsShare {
        server: server.to_owned(),
        path: format!("/{path}"),
        options: options.map(|word| (*word).to_owned()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_gets_only_the_device_that_it_names() {
        let options = |text: &str| -> BTreeMap<String, String> {
            let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        for (existing, named, is_allowed) in [
            ("", "", true),
            ("", "device=/a", true),
            ("device=tmpfs", "", true),
            ("device=/a o=bind", "device=/a o=bind,ro", true),
            ("device=/a", "", false),
            ("device=/a", "device=/b", false),
            ("device=:/a o=addr=nas", "device=:/a o=nolock,addr=nas", true),
            ("device=:/a o=addr=nas", "device=:/a o=addr=other", false),
        ] {
            let mut settings = VolumeSettings { options: options(named), ..Default::default() };
            assert_eq!(check_device(&settings, &options(existing)), Ok(()));

            settings.labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
            let result = check_device(&settings, &options(existing));
            assert_eq!(result.is_ok(), is_allowed, "{named} for {existing}");
        }
    }
}
