//! The grants for the ports that a service opens on all nodes.

use std::collections::BTreeSet;

use pontoon_docker_types::app::AppService;
use pontoon_model::grant::{GrantKind, Grants};

/// Successive ports need one grant. One that the cluster chooses is named after its container's.
pub(crate) fn published(spec: &AppService) -> Grants {
    let ports = spec.endpoint.ports.iter();
    let ports = ports.filter(|port| port.publish_mode != "host").map(|port| {
        let protocol = if port.protocol.eq_ignore_ascii_case("udp") { "/udp" } else { "" };
        match port.published_port {
            0 => ("auto:", protocol, port.target_port),
            number => ("", protocol, number),
        }
    });
    let ports = Vec::from_iter(BTreeSet::from_iter(ports));

    let ranges = ports.chunk_by(|a, b| (a.0, a.1, a.2.checked_add(1)) == (b.0, b.1, Some(b.2)));
    let grant = |range: &[(&str, &str, u16)]| match range {
        [(prefix, protocol, first), .., (_, _, last)] => {
            Some(format!("{prefix}{first}-{last}{protocol}"))
        }
        [(prefix, protocol, only)] => Some(format!("{prefix}{only}{protocol}")),
        [] => None,
    };
    ranges.filter_map(grant).map(|value| GrantKind::Port.of(value)).collect()
}
