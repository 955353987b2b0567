//! Expands the secrets and configs of a task that are templates. Pure.

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Volume;
use pontoon_agent_state::pod_spec::{containers, is_task, spec};
use pontoon_agent_state::{Assignments, ObjectKey};
use pontoon_model::names::ANNOTATION_TEMPLATING;
use pontoon_model::task_templates::{self, TemplateCall};

use super::environment::environment;
use super::template::{TaskPlaceholders, fill_in};
use super::{ConfigError, PodContext};

/// The key with the content of Docker's secrets and configs.
const CONTENT_KEY: &str = "data";

/// The secret or config in a volume.
struct Content<'a> {
    is_secret: bool,
    key: ObjectKey,
    bytes: &'a [u8],
    is_template: bool,
}

impl<'a> Content<'a> {
    fn of(context: &PodContext<'a>, volume: &Volume) -> Option<Self> {
        let key = |name: &String| Some((context.pod.metadata.namespace.clone()?, name.clone()));
        let (key, meta, bytes) = if let Some(source) = &volume.secret {
            let key = key(source.secret_name.as_ref()?)?;
            let secret = context.assignments.secrets.get(&key)?;
            (key, &secret.metadata, secret.data.as_ref()?.get(CONTENT_KEY)?.0.as_slice())
        } else {
            let key = key(&volume.config_map.as_ref()?.name)?;
            let map = context.assignments.config_maps.get(&key)?;
            let text = map.data.as_ref().and_then(|all| all.get(CONTENT_KEY)).map(String::as_bytes);
            let binary = || Some(map.binary_data.as_ref()?.get(CONTENT_KEY)?.0.as_slice());
            (key, &map.metadata, text.or_else(binary)?)
        };
        let annotations = meta.annotations.as_ref();
        let is_template = annotations.is_some_and(|all| all.contains_key(ANNOTATION_TEMPLATING));
        Some(Self { is_secret: volume.secret.is_some(), key, bytes, is_template })
    }

    /// Gives the object another content.
    fn replace(&self, all: &mut Assignments, bytes: Vec<u8>) {
        let data = if self.is_secret {
            all.secrets.get_mut(&self.key).map(|secret| &mut Arc::make_mut(secret).data)
        } else {
            // In a volume, binary data overrides text.
            all.config_maps.get_mut(&self.key).map(|map| &mut Arc::make_mut(map).binary_data)
        };
        if let Some(data) = data {
            data.get_or_insert_default().insert(CONTENT_KEY.to_owned(), ByteString(bytes));
        }
    }
}

/// The assignments as this run of the pod's container sees them: with files in place of templates.
pub(crate) fn expand(context: &PodContext<'_>, run: u32) -> Result<Assignments, ConfigError> {
    let mut expanded = context.assignments.clone();
    let volumes = spec(context.pod).volumes.iter().flatten().filter(|_| is_task(context.pod));
    let contents: Vec<_> =
        volumes.filter_map(|volume| Some((&volume.name, Content::of(context, volume)?))).collect();
    if !contents.iter().any(|(_, content)| content.is_template) {
        return Ok(expanded);
    }

    let pod = fill_in(context, run)?;
    let Some(container) = containers(&pod).first() else { return Ok(expanded) };
    let variables = environment(&PodContext { pod: &pod, ..*context }, container)?;
    let file = |is_secret: bool, directory: &str, target: &str| {
        let path = std::path::Path::new(directory).join(target);
        let mut mounts = container.volume_mounts.iter().flatten();
        let mount = mounts.find(|mount| path.as_os_str() == mount.mount_path.as_str())?;
        let (_, content) = contents.iter().find(|(volume, _)| **volume == mount.name)?;
        (content.is_secret == is_secret).then(|| content.bytes.to_vec())
    };
    let call = |call: TemplateCall<'_>| match call {
        TemplateCall::Env(name) => variables.get(name).map(String::into_bytes),
        TemplateCall::Secret(target) => file(true, "/run/secrets", target),
        TemplateCall::Config(target) => file(false, "/", target),
    };

    let task = TaskPlaceholders::of(context, run);
    for (_, content) in contents.iter().filter(|(_, content)| content.is_template) {
        let bytes = task_templates::expand(content.bytes, &task.values(), &call);
        content.replace(&mut expanded, bytes.map_err(|error| task.config_error(error))?);
    }
    Ok(expanded)
}
