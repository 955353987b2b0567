//! Admission of a Service's `externalIPs`. With any address, whoever may create a Service could
//! capture the connections of all pods to it (CVE-2020-8554).

use pontoon_model::load_balancer::AllowedAddresses;
use pontoon_model::resource::SERVICES;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::allocation::ranges::ServiceRanges;
use crate::allocation::{protocol, settings};
use crate::error::{invalid_value, reject_invalid};
use crate::storage::Storage;

const NOT_ALLOWED: &str = "is not in the setting external-ip-ranges, or is an address of pods, \
    Services or the load balancers' pool; an administrator allows addresses with `pontoon settings \
    set external-ip-ranges=RANGES`";

fn list<'s>(service: &'s Value, field: &str) -> &'s [Value] {
    service["spec"][field].as_array().map_or(&[], Vec::as_slice)
}

/// Rejects new `externalIPs` that the settings do not allow, and the cluster's own ports at
/// them: such an address may be a node's.
pub(crate) async fn admit_external_ips(
    storage: &Storage,
    ranges: &ServiceRanges,
    name: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let addresses = list(new, "externalIPs");
    if addresses.is_empty() {
        return Ok(());
    }
    let settings = settings(storage).await?;
    let allowed =
        AllowedAddresses::new(Some(&settings), [ranges.cluster_cidr, ranges.service_cidr]);
    let old_addresses = old.map(|old| list(old, "externalIPs")).unwrap_or_default();
    let mut errors = Vec::new();
    for (i, address) in addresses.iter().enumerate() {
        let parsed = address.as_str().and_then(|text| text.parse().ok());
        if !old_addresses.contains(address) && !parsed.is_some_and(|ip| allowed.is_external(ip)) {
            let field = format!("spec.externalIPs[{i}]");
            errors.push(invalid_value(&field, &address.to_string(), NOT_ALLOWED));
        }
    }
    let is_unchanged = old.is_some_and(|old| old["spec"] == new["spec"]);
    for (i, port) in list(new, "ports").iter().enumerate().filter(|_| !is_unchanged) {
        let number = port["port"].as_u64().and_then(|number| u16::try_from(number).ok());
        if let Some(listener) = number.and_then(|one| ranges.listener(one, protocol(port))) {
            let why = format!(
                "is used by the cluster itself, for {}, and cannot be used with externalIPs",
                listener.purpose
            );
            let field = format!("spec.ports[{i}].port");
            errors.push(invalid_value(&field, &listener.port.to_string(), &why));
        }
    }
    reject_invalid(SERVICES, name, errors)
}
