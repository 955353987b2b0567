//! What a container runs: its image, command, variables, user and health check.

use pontoon_image::ImageReference;
use pontoon_model::docker::{Healthcheck, secret_part_at};
use pontoon_model::{signal, validate};
use serde_json::json;

use super::container::DockerContainerSpec;
use super::draft::{TemplateDraft, TemplateSource, put};
use crate::error::{DockerResult, InPart, ServicePart, invalid};

/// The shortest times of a health check, in nanoseconds.
const HEALTH_MIN: i64 = 1_000_000;

/// Writes the program of a container.
pub(super) fn write(spec: &DockerContainerSpec, draft: &mut TemplateDraft) -> DockerResult<()> {
    check_image(&spec.image).in_part(ServicePart::Image)?;
    let container = &mut draft.container;
    put(container, "image", spec.image.as_str());
    put(container, "command", escaped(&spec.command));
    put(container, "args", escaped(&spec.args));
    put(container, "workingDir", spec.dir.as_str());
    put(container, "tty", spec.tty);
    put(container, "stdin", spec.open_stdin);
    if !spec.stop_signal.is_empty() {
        check_signal(&spec.stop_signal).in_part(ServicePart::StopSignal)?;
        put(container, "lifecycle", json!({"stopSignal": spec.stop_signal}));
    }
    write_env(&spec.env, draft).in_part(ServicePart::Environment)?;
    write_user(spec, draft);
    if let Some(check) = &spec.healthcheck {
        check_health(check).in_part(ServicePart::Healthcheck)?;
        draft.settings.healthcheck = Some(check.clone());
    }
    draft.settings.labels.clone_from(&spec.labels);
    draft.settings.init = spec.init;
    Ok(())
}

/// Makes a task ready only while its program accepts connections at a port.
pub(super) fn write_ready_port(port: Option<u16>, draft: &mut TemplateDraft) {
    let probe = |port| json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
    put(&mut draft.container, "readinessProbe", port.filter(|port| *port != 0).map(probe));
}

/// Gives a container the keys of a Secret as variables. Those in its specification take precedence.
pub(super) fn write_secret_variables(secret: Option<&str>, draft: &mut TemplateDraft) {
    let source = |name| json!([{"secretRef": {"name": name}}]);
    put(&mut draft.container, "envFrom", secret.map(source));
}

/// Reads the program of a container.
pub(super) fn read(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    let (container, settings) = (source.container, &source.settings);
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let list = |list: &Option<Vec<String>>| -> Vec<String> {
        list.iter().flatten().map(|text| unescape(text)).collect()
    };
    spec.image = text(&container.image);
    spec.command = list(&container.command);
    spec.args = list(&container.args);
    spec.dir = text(&container.working_dir);
    spec.tty = container.tty == Some(true);
    spec.open_stdin = container.stdin == Some(true);
    spec.stop_signal =
        container.lifecycle.as_ref().map_or_else(String::new, |l| text(&l.stop_signal));
    // Variables that refer to other objects have no value in Docker's API.
    let variables = container.env.iter().flatten().filter(|variable| variable.value_from.is_none());
    spec.env = variables
        .map(|variable| {
            format!("{}={}", variable.name, unescape(variable.value.as_deref().unwrap_or_default()))
        })
        .chain(settings.unset_env.iter().cloned())
        .collect();
    read_user(source, spec);
    spec.healthcheck.clone_from(&settings.healthcheck);
    spec.labels.clone_from(&settings.labels);
    spec.init = settings.init;
}

fn check_image(image: &str) -> DockerResult<()> {
    if image.is_empty() {
        return Err(invalid("ContainerSpec: image reference must be provided"));
    }
    match image.parse::<ImageReference>() {
        Ok(_) => Ok(()),
        Err(_) => Err(invalid(format!("ContainerSpec: {image:?} is not a valid repository/tag"))),
    }
}

fn check_signal(text: &str) -> DockerResult<()> {
    match signal::number(text) {
        Some(_) => Ok(()),
        None => Err(invalid(format!("ContainerSpec: StopSignal {text:?} is not a signal"))),
    }
}

fn check_health(check: &Healthcheck) -> DockerResult<()> {
    let times = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    if let Some((name, _)) = times.iter().find(|(_, time)| *time != 0 && *time < HEALTH_MIN) {
        let why = format!("ContainerSpec: {name} in HealthConfig cannot be less than 1ms");
        return Err(invalid(why));
    }
    if check.retries < 0 {
        return Err(invalid("ContainerSpec: Retries in HealthConfig cannot be negative"));
    }
    match check.test.first().map(String::as_str) {
        None | Some("NONE" | "CMD" | "CMD-SHELL") => Ok(()),
        Some(other) => {
            let why = format!(
                "ContainerSpec: Test in HealthConfig begins with {other:?}; it must be NONE, CMD or CMD-SHELL"
            );
            Err(invalid(why))
        }
    }
}

/// Writes the variables. One without `=` is removed from those of the image.
fn write_env(env: &[String], draft: &mut TemplateDraft) -> DockerResult<()> {
    let mut variables = Vec::new();
    for variable in env {
        let (name, value) = match variable.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (variable.as_str(), None),
        };
        if !validate::name::environment_name(name).is_empty() {
            return Err(invalid(format!(
                "ContainerSpec: invalid environment variable: {variable}"
            )));
        }
        match value {
            Some(value) => {
                draft.check_placeholders("environment variable", value)?;
                variables.push(json!({"name": name, "value": escape(value)}));
            }
            None => draft.settings.unset_env.push(name.to_owned()),
        }
    }
    put(&mut draft.container, "env", variables);
    Ok(())
}

/// Writes the user and the groups: numeric IDs to the security context, and names, which only the
/// image can resolve, to the settings.
fn write_user(spec: &DockerContainerSpec, draft: &mut TemplateDraft) {
    let (user, group) = match spec.user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (spec.user.as_str(), None),
    };
    match (number(user), group.map(number)) {
        (Some(user), None) => put(&mut draft.security, "runAsUser", user),
        (Some(user), Some(Some(group))) => {
            put(&mut draft.security, "runAsUser", user);
            put(&mut draft.security, "runAsGroup", group);
        }
        _ => draft.settings.user = (!spec.user.is_empty()).then(|| spec.user.clone()),
    }
    match spec.groups.iter().map(|group| number(group)).collect::<Option<Vec<i64>>>() {
        Some(groups) if !groups.is_empty() => {
            put(&mut draft.pod_security, "supplementalGroups", groups);
        }
        _ => draft.settings.groups.clone_from(&spec.groups),
    }
}

fn read_user(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    let (container, pod) = (&source.container.security_context, &source.pod.security_context);
    let user = container.as_ref().and_then(|context| context.run_as_user);
    let user = user.or_else(|| pod.as_ref()?.run_as_user);
    let group = container.as_ref().and_then(|context| context.run_as_group);
    let group = group.or_else(|| pod.as_ref()?.run_as_group);
    spec.user = match (&source.settings.user, user, group) {
        (Some(user), ..) => user.clone(),
        (None, Some(user), Some(group)) => format!("{user}:{group}"),
        (None, Some(user), None) => user.to_string(),
        (None, None, _) => String::new(),
    };
    let groups = pod.iter().flat_map(|context| context.supplemental_groups.iter().flatten());
    spec.groups = groups.map(i64::to_string).collect();
    spec.groups.extend(source.settings.groups.iter().cloned());
}

/// Parses an ID that Kubernetes can store; `None` if it would read back differently.
fn number(text: &str) -> Option<i64> {
    let number = text.parse::<i32>().ok().filter(|number| *number >= 0)?;
    (number.to_string() == text).then_some(number.into())
}

fn escaped(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| escape(text)).collect()
}

/// Escapes `$`, so that Kubernetes expands no `$(NAME)` but the secret parts of a stack's task.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (position, character) in text.char_indices() {
        escaped.push(character);
        let rest = &text[position..];
        if (rest.starts_with("$$") || rest.starts_with("$(")) && secret_part_at(rest).is_none() {
            escaped.push('$');
        }
    }
    escaped
}

/// Reverts [`escape`].
fn unescape(text: &str) -> String {
    text.replace("$$", "$")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_what_kubernetes_would_expand_is_escaped() {
        assert_eq!(escape("echo $PATH $(id) $$"), "echo $PATH $$(id) $$$");
        assert_eq!(escape("$$(PONTOON_SECRET_1)"), "$$$(PONTOON_SECRET_1)");
        assert_eq!(unescape("$(NAME) of a workload"), "$(NAME) of a workload");
    }

    proptest! {
        #[test]
        fn escaped_text_comes_back(text in "[$()a ]{0,12}") {
            prop_assert_eq!(unescape(&escape(&text)), text);
        }
    }
}
