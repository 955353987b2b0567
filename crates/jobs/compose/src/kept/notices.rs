//! What users should know about the services of a version.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::DRIVER_DEFAULT_CLASS;
use pontoon_stack_types::StackVersion;
use serde_json::json;

use super::desired::DesiredService;

/// Parts of the names of variables that usually are secret.
const SECRET_WORDS: [&str; 5] = ["PASSWORD", "PASSWD", "SECRET", "TOKEN", "KEY"];
/// A shorter value may be in a specification by chance.
const SECRET_BYTES_MIN: usize = 8;
const SECRETS_CHECKED_MAX: usize = 100;

pub(super) fn about(version: &StackVersion, services: &[DesiredService]) -> Vec<String> {
    let mut notices = if version.preview.is_some() { Vec::new() } else { unsized_claims(services) };
    notices.extend(visible_secrets(version, services));
    notices.extend(port_beside_domain(version, services));
    notices
}

/// An earlier release has left the picked port open, and somebody may be using it.
fn port_beside_domain(version: &StackVersion, services: &[DesiredService]) -> Option<String> {
    let (domain, _) = version.domains.first_key_value()?;
    let is_open = version.preview.is_none()
        && version.picks_port_beside_domain()
        && services.iter().any(|service| !service.spec.endpoint.ports.is_empty());
    is_open.then(|| {
        format!(
            "the app still has a public port without HTTPS, besides {domain}; close the port with \
             `pontoon deploy --host {domain}`, or keep it with --publish PORT"
        )
    })
}

/// A Compose file has no sizes, but the volumes of a namespace are claims, which do.
fn unsized_claims(services: &[DesiredService]) -> Vec<String> {
    let mounts = services.iter().flat_map(|service| service.spec.mounts()).filter(|mount| {
        let options = &mount.volume_options;
        options.driver_config.name == DRIVER_DEFAULT_CLASS
            && !options.labels.is_empty()
            && !options.driver_config.options.contains_key("size")
    });

    let notice = |name| {
        format!(
            "the volume {name} claims 1Gi, which its disk may enforce; set `driver_opts: {{size: …}}`"
        )
    };
    BTreeSet::from_iter(mounts.map(|mount| &mount.source)).into_iter().map(notice).collect()
}

/// Labels, names and paths are read by the cluster, so no Secret can hold them.
fn visible_secrets(version: &StackVersion, services: &[DesiredService]) -> Vec<String> {
    let is_secret = |(name, value): &(&String, &String)| {
        let name = name.to_ascii_uppercase();
        value.len() >= SECRET_BYTES_MIN && SECRET_WORDS.iter().any(|word| name.contains(word))
    };
    let secrets = version.variables.iter().chain(&version.environment).filter(is_secret);
    let secrets = Vec::from_iter(secrets.take(SECRETS_CHECKED_MAX));

    let mut notices = Vec::new();
    for service in services.iter().filter(|_| !secrets.is_empty()) {
        let text = json!(service.spec.to_docker()).to_string();
        for (name, _) in secrets.iter().filter(|(_, value)| text.contains(value.as_str())) {
            notices.push(format!(
                "{}: users with the `view` role can read the value of {name}. Variables are only \
                 hidden in `environment`, commands, health checks, secrets and configs",
                service.place
            ));
        }
    }
    notices
}
