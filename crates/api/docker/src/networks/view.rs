//! A network in Docker's API.

use pontoon_docker_types::call::ApiVersion;
use pontoon_docker_types::engine;
use pontoon_docker_types::names::{Labels, shown_labels};
use pontoon_docker_types::networks::builtin::INGRESS;
use pontoon_docker_types::networks::{options_view, range_view};
use pontoon_engine::networks::KnownNetwork;
use serde_json::{Value, json};

/// The first version with networks without IPv4.
const WITH_IPV4_FLAG: ApiVersion = ApiVersion(1, 47);

/// Docker's JSON for a network, without its containers. Docker has `null` for some empty maps.
pub(super) fn describe(network: &KnownNetwork, version: ApiVersion) -> Value {
    let KnownNetwork { spec, meta, is_local, builtin, .. } = network;
    let labels = labels(network);
    let is_predefined = builtin.is_some_and(|builtin| builtin != INGRESS) && !is_local;
    let mut view = json!({
        "Name": network.name,
        "Id": network.id,
        "Created": engine::time(meta.creation_timestamp),
        "Scope": network.scope(),
        "Driver": network.driver(),
        "EnableIPv6": network.bridge.as_ref().is_some_and(|one| one.bridge.ipv6.is_some()),
        "IPAM": {
            "Driver": if is_predefined { "" } else { "default" },
            "Options": match &network.bridge {
                Some(bridge) => json!(bridge.ipam_options),
                None if *is_local && builtin.is_none() => json!({}),
                None => Value::Null,
            },
            "Config": ranges(network),
        },
        "Internal": spec.internal == Some(true),
        "Attachable": match &network.bridge {
            Some(bridge) => bridge.attachable,
            None => !is_local && builtin.is_none() && spec.attachable != Some(false),
        },
        "Ingress": *builtin == Some(INGRESS),
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": if *is_local { json!({}) } else { Value::Null },
        "Options": if is_predefined { Value::Null } else { json!(options(network)) },
        "Labels": if *is_local || !labels.is_empty() { json!(labels) } else { Value::Null },
    });
    if version >= WITH_IPV4_FLAG {
        view["EnableIPv4"] = json!(true);
    }
    view
}

pub(super) fn labels(network: &KnownNetwork) -> Labels {
    let is_predefined = network.builtin.is_some_and(|builtin| builtin != INGRESS);
    if is_predefined && !network.is_local {
        return Labels::from([("com.docker.swarm.predefined".to_owned(), "true".to_owned())]);
    }
    network.bridge.as_ref().map_or_else(|| shown_labels(&network.meta), |one| one.labels.clone())
}

fn ranges(network: &KnownNetwork) -> Vec<Value> {
    let Some(mut range) = range_view(&network.spec) else { return Vec::new() };
    if let Some(bridge) = network.bridge.as_ref().filter(|bridge| !bridge.reserved.is_empty()) {
        range["AuxiliaryAddresses"] = json!(bridge.reserved);
    }
    let gateway = network.bridge.as_ref().and_then(|one| one.bridge.ipv6_gateway());
    let ipv6 = gateway.map(|gateway| json!({"Subnet": gateway.trunc(), "Gateway": gateway.addr()}));
    [range].into_iter().chain(ipv6).collect()
}

fn options(network: &KnownNetwork) -> Labels {
    if let Some(bridge) = &network.bridge {
        let mut options = bridge.options.clone();
        if network.builtin.is_some() {
            let own = [("default_bridge", "true"), ("name", bridge.bridge.device.as_str())];
            let option = |(name, value): (&str, &str)| {
                (format!("com.docker.network.bridge.{name}"), value.to_owned())
            };
            options.extend(own.map(option));
        }
        return options;
    }
    options_view(&network.spec)
}
