//! Admission of a Service's address families. A Service with both has two forms of one allocated
//! address.

use std::net::{IpAddr, Ipv4Addr};

use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack, last_bits};
use pontoon_model::validate::FieldError;
use serde_json::{Map, Value, json};

use crate::error::invalid_value;

type Spec = Map<String, Value>;

const POLICY: &str = "ipFamilyPolicy";
const FAMILIES: &str = "ipFamilies";
const ADDRESSES: &str = "clusterIPs";
const ADVICE: &str = "an administrator turns IPv6 on with `pontoon settings set ipv6-prefix=RANGE`";

fn list<'s>(spec: &'s Spec, field: &str) -> &'s [Value] {
    spec.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn policy(spec: &Spec) -> &str {
    spec.get(POLICY).and_then(Value::as_str).unwrap_or("SingleStack")
}

fn families(spec: &Spec) -> Vec<IpFamily> {
    list(spec, FAMILIES).iter().filter_map(|name| IpFamily::named(name.as_str()?)).collect()
}

/// Copies the families to an update that does not mention them, before it gets its defaults. A
/// change to `SingleStack` drops the second one.
pub(crate) fn keep_families(new: &mut Value, old: &Value) {
    let new = new.get_mut("spec").and_then(Value::as_object_mut);
    let (Some(new), Some(old)) = (new, old["spec"].as_object()) else { return };
    if new.get("type").is_some_and(|kind| kind == "ExternalName") {
        return;
    }

    for field in [POLICY, FAMILIES] {
        if let Some(value) = old.get(field).filter(|_| new.get(field).is_none_or(Value::is_null)) {
            new.insert(field.to_owned(), value.clone());
        }
    }
    for field in [FAMILIES, ADDRESSES] {
        let is_dropped = policy(new) == "SingleStack" && new.get(field) == old.get(field);
        if let Some(Value::Array(all)) = new.get_mut(field).filter(|_| is_dropped) {
            all.truncate(1);
        }
    }
}

/// Whether the Service asks for more than IPv4.
pub(super) fn wants_ipv6(spec: &Spec) -> bool {
    policy(spec) != "SingleStack" || families(spec).contains(&IpFamily::V6)
}

/// Adds the second family, if the policy asks for that and the cluster has it.
pub(super) fn complete(
    spec: &mut Spec,
    old: Option<&Spec>,
    prefix: Option<Ipv6Prefix>,
) -> Result<(), FieldError> {
    let mut families = families(spec);
    if prefix.is_none() {
        if let Some(i) = families.iter().position(|family| *family == IpFamily::V6) {
            let why = format!("not configured on this cluster; {ADVICE}");
            return Err(invalid_value(&format!("spec.{FAMILIES}[{i}]"), "\"IPv6\"", &why));
        }
        if policy(spec) == "RequireDualStack" {
            let why = format!("this cluster is not configured for dual-stack services; {ADVICE}");
            return Err(invalid_value("spec.ipFamilyPolicy", "\"RequireDualStack\"", &why));
        }
        return Ok(());
    }

    // As in Kubernetes, a Service from before dual stack stays as it is: its pods may lack IPv6.
    let is_older = policy(spec) == "PreferDualStack" && old.map(policy) == Some(policy(spec));
    if let [primary] = families[..]
        && policy(spec) != "SingleStack"
        && !is_older
    {
        families.push(primary.other());
        spec.insert(FAMILIES.to_owned(), families.iter().map(|it| it.name()).collect());
    }
    Ok(())
}

/// Writes the address in each of the Service's families. Fails if it has asked for others.
pub(super) fn set_addresses(
    spec: &mut Spec,
    address: Ipv4Addr,
    prefix: Option<Ipv6Prefix>,
) -> Result<(), FieldError> {
    let stacks = families(spec).into_iter().filter_map(|family| Stack::of(family, prefix));
    let mut all: Vec<IpAddr> = stacks.map(|stack| stack.address(address)).collect();
    if all.is_empty() {
        all.push(address.into());
    }

    let requested = spec.get("clusterIP").into_iter().chain(list(spec, ADDRESSES).iter().skip(1));
    let requested = requested.map(|one| one.as_str().and_then(|text| text.parse::<IpAddr>().ok()));
    for (requested, own) in requested.zip(&all) {
        if let Some(other) = requested.filter(|requested| requested != own) {
            let why = format!(
                "failed to allocate IP {other}: the IPv6 address of a Service is the cluster's \
                 prefix followed by the IPv4 address, so this must be {own}"
            );
            return Err(invalid_value("spec.clusterIPs", &format!("[\"{other}\"]"), &why));
        }
    }

    spec.insert("clusterIP".to_owned(), json!(all[0]));
    spec.insert(ADDRESSES.to_owned(), json!(all));
    Ok(())
}

/// The allocated address of which the cluster IPs are forms.
pub(super) fn allocated_address(spec: &Spec) -> Option<Ipv4Addr> {
    spec.get("clusterIP")?.as_str()?.parse().ok().map(last_bits)
}

/// Refuses what only IPv4 has for a Service without that family.
pub(super) fn check_ipv4_only(spec: &Spec, has_pool: bool) -> Result<(), FieldError> {
    let is_in_pool = has_pool && spec.get("type").is_some_and(|kind| kind == "LoadBalancer");
    let needs_ipv4 = is_in_pool || !list(spec, "externalIPs").is_empty();
    if families(spec) != [IpFamily::V6] || !needs_ipv4 {
        return Ok(());
    }
    let why = "must include IPv4: `externalIPs` and the pool of load balancers have no IPv6";
    Err(invalid_value("spec.ipFamilies", "[\"IPv6\"]", why))
}
