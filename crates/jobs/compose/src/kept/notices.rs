//! What users should know about the services of a version.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::DRIVER_DEFAULT_CLASS;
use pontoon_stack_types::StackVersion;

use super::desired::DesiredService;

pub(super) fn about(version: &StackVersion, services: &[DesiredService]) -> Vec<String> {
    let mut notices = if version.preview.is_some() { Vec::new() } else { unsized_claims(services) };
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
