//! Defaults of Services.

use pontoon_ip_family::IpFamily;
use serde_json::{Value, json};

use crate::defaults::{JsonObject, each_of, set_default, set_default_text, text, with};

/// The default timeout of session affinity, in seconds.
const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;

/// Sets the defaults of a Service's specification.
pub(super) fn set_spec_defaults(spec: &mut JsonObject) {
    set_default_text(spec, "type", "ClusterIP");
    set_default_text(spec, "sessionAffinity", "None");
    if text(spec, "sessionAffinity") == "ClientIP" {
        set_default(spec, "sessionAffinityConfig", json!({}));
        with(spec.get_mut("sessionAffinityConfig"), |config| {
            set_default(config, "clientIP", json!({}));
            with(config.get_mut("clientIP"), |client| {
                set_default(client, "timeoutSeconds", json!(DEFAULT_AFFINITY_SECONDS));
            });
        });
    } else {
        spec.remove("sessionAffinityConfig");
    }
    each_of(spec, "ports", |port| {
        set_default_text(port, "protocol", "TCP");
        let target = port.get("targetPort").unwrap_or(&Value::Null);
        if (target.is_null() || *target == json!(0) || *target == json!(""))
            && let Some(number) = port.get("port").cloned()
        {
            port.insert("targetPort".to_owned(), number);
        }
    });
    let service_type = text(spec, "type").to_owned();
    // It has no address, only the DNS name of something outside the cluster.
    if service_type == "ExternalName" {
        return;
    }
    set_default(spec, "internalTrafficPolicy", json!("Cluster"));
    set_default(spec, "ipFamilyPolicy", json!("SingleStack"));
    let families = requested_families(spec);
    set_default(spec, "ipFamilies", json!(families));
    let external_ips = spec.get("externalIPs").and_then(Value::as_array);
    let has_external_ips = external_ips.is_some_and(|all| !all.is_empty());
    if service_type == "NodePort" || service_type == "LoadBalancer" || has_external_ips {
        set_default_text(spec, "externalTrafficPolicy", "Cluster");
    }
    if service_type == "LoadBalancer" {
        set_default(spec, "allocateLoadBalancerNodePorts", json!(true));
    }
}

/// The families of the cluster IPs that a Service asks for, or else IPv4.
fn requested_families(spec: &JsonObject) -> Vec<&'static str> {
    let primary = IpFamily::of_text(text(spec, "clusterIP")).unwrap_or(IpFamily::V4);
    let second = spec.get("clusterIPs").and_then(|all| IpFamily::of_text(all[1].as_str()?));
    let second = second.filter(|second| *second != primary);
    [primary].into_iter().chain(second).map(IpFamily::name).collect()
}
