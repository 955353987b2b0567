//! A container's environment variables: service links, then `envFrom`, then `env`. Later ones
//! override earlier ones.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource};
use pontoon_agent_state::pod_spec::docker_settings;

use super::expand::expand;
use super::service_variables::{api_server, service_links};
use super::{ConfigError, PodContext, downward};

/// Environment variables in the order in which they were first set.
#[derive(Default)]
pub(crate) struct EnvironmentVariables {
    /// Names and values.
    list: Vec<(String, String)>,
    /// The position of each name in the list.
    positions: HashMap<String, usize>,
}

impl EnvironmentVariables {
    pub(crate) fn set(&mut self, name: String, value: String) {
        match self.positions.get(&name) {
            Some(&position) => self.list[position].1 = value,
            None => {
                self.positions.insert(name.clone(), self.list.len());
                self.list.push((name, value));
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.positions.get(name).map(|&position| self.list[position].1.clone())
    }

    pub(crate) fn into_list(self) -> Vec<(String, String)> {
        self.list
    }
}

/// The variables that the pod's spec sets for `container`, without those of its image.
pub(crate) fn environment(
    context: &PodContext<'_>,
    container: &Container,
) -> Result<EnvironmentVariables, ConfigError> {
    let namespace = context.pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut variables = EnvironmentVariables::default();
    // Docker's containers have only what users and images say.
    let is_docker = docker_settings(context.pod).is_some();
    let services = api_server(context.assignments).into_iter().filter(|_| !is_docker);
    for (name, value) in services.chain(service_links(context.assignments, context.pod)) {
        variables.set(name, value);
    }
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &source.config_map_ref {
            let optional = reference.optional.unwrap_or(false);
            let pairs = config_map(context, namespace, &reference.name, optional)?;
            pairs
                .into_iter()
                .for_each(|(key, value)| variables.set(format!("{prefix}{key}"), value));
        }
        if let Some(reference) = &source.secret_ref {
            let optional = reference.optional.unwrap_or(false);
            let pairs = secret(context, namespace, &reference.name, optional)?;
            pairs
                .into_iter()
                .for_each(|(key, value)| variables.set(format!("{prefix}{key}"), value));
        }
    }
    for variable in container.env.iter().flatten() {
        if let Some(value) = value(context, container, variable, &variables)? {
            variables.set(variable.name.clone(), value);
        }
    }
    Ok(variables)
}

/// The value of a variable, in which `$(NAME)` refers to variables in `earlier`. `None` if it comes
/// from an optional key that is missing.
fn value(
    context: &PodContext<'_>,
    container: &Container,
    variable: &EnvVar,
    earlier: &EnvironmentVariables,
) -> Result<Option<String>, ConfigError> {
    match &variable.value_from {
        Some(source) => from_source(context, container, source),
        None => {
            let text = variable.value.as_deref().unwrap_or_default();
            Ok(Some(expand(text, |name| earlier.get(name))))
        }
    }
}

/// The value of a variable with `valueFrom`.
fn from_source(
    context: &PodContext<'_>,
    container: &Container,
    source: &EnvVarSource,
) -> Result<Option<String>, ConfigError> {
    let namespace = context.pod.metadata.namespace.clone().unwrap_or_default();
    if let Some(field) = &source.field_ref {
        return downward::field(context, &field.field_path).map(Some);
    }
    if let Some(resource) = &source.resource_field_ref {
        return downward::resource(context, Some(container), resource).map(Some);
    }
    // The remaining sources are a key of a ConfigMap or of a Secret.
    let (kind, name, key, optional, pairs) = if let Some(r) = &source.config_map_key_ref {
        let optional = r.optional.unwrap_or(false);
        let pairs = config_map(context, &namespace, &r.name, optional)?;
        ("ConfigMap", &r.name, &r.key, optional, pairs)
    } else if let Some(r) = &source.secret_key_ref {
        let optional = r.optional.unwrap_or(false);
        ("Secret", &r.name, &r.key, optional, secret(context, &namespace, &r.name, optional)?)
    } else {
        return Err(ConfigError::Unsupported("this valueFrom source"));
    };
    match pairs.into_iter().find(|(found_key, _)| found_key == key) {
        Some((_, value)) => Ok(Some(value)),
        None if optional => Ok(None),
        None => {
            let (name, key) = (name.clone(), key.clone());
            Err(ConfigError::NoKey { kind, namespace, name, key })
        }
    }
}

/// The keys and values of a ConfigMap or Secret. Empty if the object is missing but optional.
type Pairs = Vec<(String, String)>;

fn config_map(
    context: &PodContext<'_>,
    namespace: &str,
    name: &str,
    optional: bool,
) -> Result<Pairs, ConfigError> {
    let key = (namespace.to_owned(), name.to_owned());
    match context.assignments.config_maps.get(&key) {
        Some(map) => Ok(map.data.clone().unwrap_or_default().into_iter().collect()),
        None if optional => Ok(Vec::new()),
        None => Err(ConfigError::NoObject { kind: "configmap", name: name.to_owned() }),
    }
}

fn secret(
    context: &PodContext<'_>,
    namespace: &str,
    name: &str,
    optional: bool,
) -> Result<Pairs, ConfigError> {
    let key = (namespace.to_owned(), name.to_owned());
    let Some(secret) = context.assignments.secrets.get(&key) else {
        let missing = ConfigError::NoObject { kind: "secret", name: name.to_owned() };
        return if optional { Ok(Vec::new()) } else { Err(missing) };
    };
    let decode = |(key, value): (&String, &k8s_openapi::ByteString)| {
        let text = String::from_utf8(value.0.clone()).ok().filter(|text| !text.contains('\0'));
        let not_text =
            || ConfigError::NotText { kind: "secret", name: name.to_owned(), key: key.clone() };
        Ok((key.clone(), text.ok_or_else(not_text)?))
    };
    secret.data.iter().flatten().map(decode).collect()
}

#[cfg(test)]
mod tests;
