//! Secrets and configs as files in a container. The pod's volumes for them are `secret-N` and
//! `config-N`, each with one file.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{KeyToPath, Volume, VolumeMount};
use pontoon_model::docker::FileOwner;
use serde_json::json;

use super::container::{ConfigUse, DockerContainerSpec, FileTarget, SecretUse};
use super::draft::{TemplateDraft, TemplateSource};
use super::references::{ReferenceKind, ReferencedObject, References};
use crate::error::{DockerResult, InPart, ServicePart, invalid};
use crate::names;

/// The key with the content, in the data of the Secret or ConfigMap.
pub(crate) const CONTENT_KEY: &str = "data";
const SECRET_PREFIX: &str = "secret-";
const CONFIG_PREFIX: &str = "config-";
/// Where the files are, unless their target is absolute.
const SECRETS_DIRECTORY: &str = "/run/secrets/";
const CONFIGS_DIRECTORY: &str = "/";
const MODE_MAX: u32 = 0o777;

/// Writes the secrets and configs.
pub(super) fn write(
    spec: &DockerContainerSpec,
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    for (index, used) in spec.secrets.iter().enumerate() {
        let object = object(references, ReferenceKind::Secret, &used.secret_id, &used.secret_name);
        let volume = format!("{SECRET_PREFIX}{index}");
        write_file(&volume, SECRETS_DIRECTORY, &used.file, draft).in_part(ServicePart::Secrets)?;
        let items = [item(&used.file)];
        let source = json!({"secretName": object, "items": items});
        draft.volumes.push(json!({"name": volume, "secret": source}));
    }
    for (index, used) in spec.configs.iter().enumerate() {
        let object = object(references, ReferenceKind::Config, &used.config_id, &used.config_name);
        let volume = format!("{CONFIG_PREFIX}{index}");
        write_file(&volume, CONFIGS_DIRECTORY, &used.file, draft).in_part(ServicePart::Configs)?;
        let source = json!({"name": object, "items": [item(&used.file)]});
        draft.volumes.push(json!({"name": volume, "configMap": source}));
    }
    Ok(())
}

/// Reads the secrets and configs.
pub(super) fn read(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    let volumes = source.pod.volumes.iter().flatten();
    let volumes: BTreeMap<&str, &Volume> =
        volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let referent = |kind: ReferenceKind, object: &str| {
        let found = source.references.named(kind, source.namespace, object);
        // A user may have deleted it with `kubectl`.
        let missing = || ReferencedObject {
            id: String::new(),
            name: object.to_owned(),
            object: object.to_owned(),
        };
        found.unwrap_or_else(missing)
    };
    for mount in source.container.volume_mounts.iter().flatten() {
        let Some(volume) = volumes.get(mount.name.as_str()) else { continue };
        if let Some(secret) = &volume.secret
            && mount.name.starts_with(SECRET_PREFIX)
        {
            let items = secret.items.as_deref().unwrap_or_default();
            let object = secret.secret_name.as_deref().unwrap_or_default();
            let ReferencedObject { id, name, .. } = referent(ReferenceKind::Secret, object);
            let file = read_file(source, mount, items, SECRETS_DIRECTORY);
            spec.secrets.push(SecretUse { file, secret_id: id, secret_name: name });
        }
        if let Some(config) = &volume.config_map
            && mount.name.starts_with(CONFIG_PREFIX)
        {
            let items = config.items.as_deref().unwrap_or_default();
            let ReferencedObject { id, name, .. } = referent(ReferenceKind::Config, &config.name);
            let file = read_file(source, mount, items, CONFIGS_DIRECTORY);
            spec.configs.push(ConfigUse { file, config_id: id, config_name: name });
        }
    }
}

/// The name of the Secret or ConfigMap with this id, or else with this name in Docker.
fn object(references: &dyn References, kind: ReferenceKind, id: &str, name: &str) -> String {
    let found = references.find(kind, id).or_else(|| references.find(kind, name));
    found.map_or_else(|| names::object_name(name), |found| found.object)
}

fn item(file: &FileTarget) -> serde_json::Value {
    json!({"key": CONTENT_KEY, "path": CONTENT_KEY, "mode": file.mode})
}

/// Writes the mount and the owner of a file.
fn write_file(
    volume: &str,
    directory: &str,
    file: &FileTarget,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    let FileTarget { name, uid, gid, mode } = file;
    let path = if name.starts_with('/') { name.clone() } else { format!("{directory}{name}") };
    if name.is_empty() || name.ends_with('/') || name.split('/').any(|part| part == "..") {
        return Err(invalid(format!("the target {name:?} of a secret or config is not a file")));
    }
    if *mode > MODE_MAX {
        return Err(invalid(format!("the mode {mode:o} of the file {name} is above 777")));
    }
    let id = |text: &str| if text.is_empty() { Some(0) } else { text.parse().ok() };
    let (Some(uid), Some(gid)) = (id(uid), id(gid)) else {
        let why = format!("the owner {uid}:{gid} of the file {name} is not a pair of numbers");
        return Err(invalid(why));
    };
    let owner = FileOwner { uid, gid };
    if owner != FileOwner::default() {
        draft.settings.file_owners.insert(volume.to_owned(), owner);
    }
    draft.mounts.push(json!({"name": volume, "mountPath": path, "subPath": CONTENT_KEY}));
    Ok(())
}

fn read_file(
    source: &TemplateSource<'_>,
    mount: &VolumeMount,
    items: &[KeyToPath],
    directory: &str,
) -> FileTarget {
    // `/page` is `page` below the root, but `/etc/page` is shown as it is.
    let name = mount.mount_path.strip_prefix(directory);
    let name = name.filter(|name| directory != CONFIGS_DIRECTORY || !name.contains('/'));
    let owner = source.settings.file_owners.get(&mount.name).copied().unwrap_or_default();
    let mode = items.first().and_then(|item| u32::try_from(item.mode?).ok());
    FileTarget {
        name: name.unwrap_or(&mount.mount_path).to_owned(),
        uid: owner.uid.to_string(),
        gid: owner.gid.to_string(),
        mode: mode.unwrap_or(0o444),
    }
}
