//! Computes the files of ConfigMap, Secret, downward API and projected volumes, with their owners
//! and permissions.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, KeyToPath, Pod, ServiceAccountTokenProjection, Volume,
};
use pontoon_agent_state::pod_spec::{all_containers, docker_settings, spec};
use pontoon_mounts::{Cause, VolumeFile, VolumeFiles};

use super::sources::fs_group;
use super::tokens::{PodTokens, TokenKey};
use crate::container::{ConfigError, PodContext, downward};

const DEFAULT_MODE: u32 = 0o644;

/// Which keys of a ConfigMap or Secret become files, and at which paths.
struct Selection<'a> {
    /// The name of the ConfigMap or Secret.
    name: &'a str,
    /// The keys with their paths. Without any, each key becomes a file with its name.
    items: Option<&'a [KeyToPath]>,
    /// Whether the object and the keys may be missing.
    optional: bool,
    /// The mode of files whose item has none.
    mode: u32,
}

/// The files of the pod's volume with this name, whose source is `VolumeSource::Files`.
pub(crate) fn render(
    context: &PodContext<'_>,
    tokens: &PodTokens,
    name: &str,
) -> Result<VolumeFiles, Cause> {
    let volume = spec(context.pod).volumes.iter().flatten().find(|volume| volume.name == name);
    let volume = volume.ok_or_else(|| ConfigError::NoObject { kind: "volume", name: name.into() });
    let files = volume.and_then(|volume| volume_files(context, tokens, volume));
    let mut files = files.map_err(|error| match error.is_final() {
        true => Cause::Rejected(error.to_string()),
        false => Cause::Unavailable(error.to_string()),
    })?;

    let settings = docker_settings(context.pod);
    if let Some(owner) = settings.as_ref().and_then(|settings| settings.file_owners.get(name)) {
        for file in files.values_mut() {
            (file.owner, file.group) = (Some(owner.uid), Some(owner.gid));
        }
    }
    Ok(files)
}

/// The files of a volume, by the rules of Kubernetes.
pub(super) fn volume_files(
    context: &PodContext<'_>,
    tokens: &PodTokens,
    volume: &Volume,
) -> Result<VolumeFiles, ConfigError> {
    if let Some(map) = &volume.config_map {
        let selection = Selection {
            name: &map.name,
            items: map.items.as_deref(),
            optional: map.optional.unwrap_or(false),
            mode: mode(map.default_mode, DEFAULT_MODE)?,
        };
        return select("ConfigMap", config_map_data(context, &map.name), &selection, context);
    }
    if let Some(secret) = &volume.secret {
        let name = secret.secret_name.as_deref().unwrap_or_default();
        let selection = Selection {
            name,
            items: secret.items.as_deref(),
            optional: secret.optional.unwrap_or(false),
            mode: mode(secret.default_mode, DEFAULT_MODE)?,
        };
        return select("Secret", secret_data(context, name), &selection, context);
    }
    if let Some(downward_api) = &volume.downward_api {
        let mode = mode(downward_api.default_mode, DEFAULT_MODE)?;
        let items = downward_api.items.as_deref().unwrap_or_default();
        return downward_files(context, items, mode);
    }
    projected(context, tokens, volume)
}

/// The files of a projected volume. Later sources override earlier ones.
fn projected(
    context: &PodContext<'_>,
    tokens: &PodTokens,
    volume: &Volume,
) -> Result<VolumeFiles, ConfigError> {
    let projected = volume.projected.clone().unwrap_or_default();
    let mode = mode(projected.default_mode, DEFAULT_MODE)?;
    let mut all = VolumeFiles::new();
    for source in projected.sources.iter().flatten() {
        let files = if let Some(map) = &source.config_map {
            let selection = Selection {
                name: &map.name,
                items: map.items.as_deref(),
                optional: map.optional.unwrap_or(false),
                mode,
            };
            select("ConfigMap", config_map_data(context, &map.name), &selection, context)?
        } else if let Some(secret) = &source.secret {
            let selection = Selection {
                name: &secret.name,
                items: secret.items.as_deref(),
                optional: secret.optional.unwrap_or(false),
                mode,
            };
            select("Secret", secret_data(context, &secret.name), &selection, context)?
        } else if let Some(downward_api) = &source.downward_api {
            downward_files(context, downward_api.items.as_deref().unwrap_or_default(), mode)?
        } else if let Some(projection) = &source.service_account_token {
            token_file(context, tokens, projection, mode)?
        } else {
            return Err(ConfigError::Unsupported("this source of a projected volume"));
        };
        all.extend(files);
    }
    Ok(all)
}

/// The file with a token. If the user of all containers is known, or an `fsGroup`, nobody else can
/// read it.
fn token_file(
    context: &PodContext<'_>,
    tokens: &PodTokens,
    projection: &ServiceAccountTokenProjection,
    mode: u32,
) -> Result<VolumeFiles, ConfigError> {
    let key = TokenKey::of(projection);
    let token = tokens.get(&key);
    let token =
        token.ok_or(ConfigError::NoObject { kind: "service account token", name: key.audience })?;
    let owner = common_user(context.pod);
    let is_private = owner.is_some() || fs_group(context.pod).is_some();
    let mode = if is_private { 0o600 } else { mode };
    let file = VolumeFile { data: token.clone().into_bytes(), mode, owner, group: None };
    Ok(VolumeFiles::from([(projection.path.clone(), file)]))
}

/// The user as whom all containers run, if the pod names one.
fn common_user(pod: &Pod) -> Option<u32> {
    let of_pod = spec(pod).security_context.as_ref().and_then(|context| context.run_as_user);
    let mut users = all_containers(pod).map(|container| {
        let context = container.security_context.as_ref();
        context.and_then(|context| context.run_as_user).or(of_pod)
    });
    let first = users.next()??;
    let is_common = users.all(|user| user == Some(first));
    u32::try_from(first).ok().filter(|_| is_common)
}

/// The data of a ConfigMap or Secret by key; `None` if the object does not exist.
type ObjectData = Option<BTreeMap<String, Vec<u8>>>;

fn config_map_data(context: &PodContext<'_>, name: &str) -> ObjectData {
    let namespace = context.pod.metadata.namespace.clone().unwrap_or_default();
    let map = context.assignments.config_maps.get(&(namespace, name.to_owned()))?;
    let text = map.data.iter().flatten().map(|(k, v)| (k.clone(), v.clone().into_bytes()));
    let binary = map.binary_data.iter().flatten().map(|(k, v)| (k.clone(), v.0.clone()));
    Some(text.chain(binary).collect())
}

fn secret_data(context: &PodContext<'_>, name: &str) -> ObjectData {
    let namespace = context.pod.metadata.namespace.clone().unwrap_or_default();
    let secret = context.assignments.secrets.get(&(namespace, name.to_owned()))?;
    Some(secret.data.iter().flatten().map(|(k, v)| (k.clone(), v.0.clone())).collect())
}

/// The selected files of a ConfigMap or Secret.
fn select(
    kind: &'static str,
    object_data: ObjectData,
    selection: &Selection<'_>,
    context: &PodContext<'_>,
) -> Result<VolumeFiles, ConfigError> {
    let Some(object_data) = object_data else {
        // Kubelet's message has the kind in lower case.
        let kind = if kind == "Secret" { "secret" } else { "configmap" };
        let missing = ConfigError::NoObject { kind, name: selection.name.to_owned() };
        return if selection.optional { Ok(VolumeFiles::new()) } else { Err(missing) };
    };
    let Some(items) = selection.items.filter(|items| !items.is_empty()) else {
        let file = |(key, data)| {
            (key, VolumeFile { data, mode: selection.mode, owner: None, group: None })
        };
        return Ok(object_data.into_iter().map(file).collect());
    };
    let mut files = VolumeFiles::new();
    for item in items {
        match object_data.get(&item.key) {
            Some(data) => {
                let mode = mode(item.mode, selection.mode)?;
                let file = VolumeFile { data: data.clone(), mode, owner: None, group: None };
                files.insert(item.path.clone(), file);
            }
            None if selection.optional => {}
            None => {
                return Err(ConfigError::NoKey {
                    kind,
                    namespace: context.pod.metadata.namespace.clone().unwrap_or_default(),
                    name: selection.name.to_owned(),
                    key: item.key.clone(),
                });
            }
        }
    }
    Ok(files)
}

/// The files with data from the downward API. Those without a mode get `default_mode`.
fn downward_files(
    context: &PodContext<'_>,
    items: &[DownwardAPIVolumeFile],
    default_mode: u32,
) -> Result<VolumeFiles, ConfigError> {
    let mut files = VolumeFiles::new();
    for item in items {
        let text = if let Some(field) = &item.field_ref {
            downward::field(context, &field.field_path)?
        } else if let Some(resource) = &item.resource_field_ref {
            // In a volume, the reference must name the container.
            let default_container = None;
            downward::resource(context, default_container, resource)?
        } else {
            return Err(ConfigError::Unsupported("a downwardAPI item without a source"));
        };
        let mode = mode(item.mode, default_mode)?;
        let file = VolumeFile { data: text.into_bytes(), mode, owner: None, group: None };
        files.insert(item.path.clone(), file);
    }
    Ok(files)
}

/// The file mode that the API object has; without one, the default.
fn mode(value: Option<i32>, default: u32) -> Result<u32, ConfigError> {
    let Some(value) = value else { return Ok(default) };
    let mode = u32::try_from(value).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| ConfigError::Invalid { what: "file mode", text: value.to_string() })
}
