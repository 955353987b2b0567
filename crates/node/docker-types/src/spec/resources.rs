//! Limits and reservations of containers.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_model::quantity;
use serde_json::json;

use super::devices::GenericResource;
use super::draft::{Members, TemplateDraft, TemplateSource, put};
use super::service::{ResourceAmounts, TaskResources};
use crate::error::{DockerResult, invalid};

/// Swarm's smallest amounts: a thousandth of a CPU in billionths, and 4 MiB.
const CPU_MIN: i64 = 1_000_000;
const MEMORY_MIN: i64 = 4 << 20;

/// Writes limits and reservations.
pub(super) fn write(resources: &TaskResources, draft: &mut TemplateDraft) -> DockerResult<()> {
    let (limits, reserved) = (&resources.limits, &resources.reservations);
    check(limits)?;
    check(reserved)?;
    let mut limit_members = Members::new();
    let mut request_members = Members::new();
    let format_memory: fn(i64) -> String = quantity::format_bytes;
    let amounts = [
        ("cpu", limits.nano_cpus, reserved.nano_cpus, cpu as fn(i64) -> String),
        ("memory", limits.memory_bytes, reserved.memory_bytes, format_memory),
    ];
    for (name, limit, reservation, format) in amounts {
        if limit > 0 && reservation > limit {
            let (limit, reservation) = (format(limit), format(reservation));
            return Err(invalid(format!(
                "the reservation of {name}, {reservation}, is above the limit of {limit}"
            )));
        }
        if limit > 0 {
            limit_members.insert(name.to_owned(), json!(format(limit)));
        }
        // Without a request, Kubernetes would reserve as much as the limit.
        if limit > 0 || reservation > 0 {
            request_members.insert(name.to_owned(), json!(format(reservation)));
        }
    }
    for resource in &reserved.generic_resources {
        // Devices are not overcommitted, so their limit is their request.
        let (name, count) = resource.as_extended()?;
        limit_members.insert(name.clone(), json!(count));
        request_members.insert(name, json!(count));
    }
    let mut members = Members::new();
    put(&mut members, "limits", limit_members);
    put(&mut members, "requests", request_members);
    put(&mut draft.container, "resources", members);
    draft.settings.pids_limit = (limits.pids != 0).then_some(limits.pids);
    draft.settings.memory_and_swap = match resources.swap_bytes {
        None => None,
        Some(-1) => Some(-1),
        Some(swap) if swap >= 0 && limits.memory_bytes > 0 => {
            Some(limits.memory_bytes.saturating_add(swap))
        }
        Some(_) => {
            let why = "SwapBytes is -1 or not negative, and needs a limit of memory";
            return Err(invalid(why));
        }
    };
    Ok(())
}

/// Reads limits and reservations.
pub(super) fn read(source: &TemplateSource<'_>) -> TaskResources {
    let resources = source.container.resources.as_ref();
    let mut limits = amounts(resources.and_then(|resources| resources.limits.as_ref()));
    limits.pids = source.settings.pids_limit.unwrap_or(0);
    let swap_bytes = source.settings.memory_and_swap.map(|both| match both {
        -1 => -1,
        both => both.saturating_sub(limits.memory_bytes).max(0),
    });
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    let generic_resources = GenericResource::all_in(requests);
    let reservations = ResourceAmounts { generic_resources, ..amounts(requests) };
    TaskResources { limits, reservations, swap_bytes }
}

fn amounts(quantities: Option<&BTreeMap<String, Quantity>>) -> ResourceAmounts {
    let text = |name: &str| {
        let quantity = quantities.and_then(|quantities| quantities.get(name));
        quantity.map_or("0", |quantity| quantity.0.as_str())
    };
    let nano_cpus = quantity::nanos(text("cpu")).ok().and_then(|nanos| i64::try_from(nanos).ok());
    ResourceAmounts {
        nano_cpus: nano_cpus.unwrap_or(0),
        memory_bytes: quantity::bytes(text("memory")).unwrap_or(0),
        ..ResourceAmounts::default()
    }
}

/// Checks that the amounts are not below Swarm's least.
fn check(amounts: &ResourceAmounts) -> DockerResult<()> {
    if amounts.nano_cpus != 0 && amounts.nano_cpus < CPU_MIN {
        let why = format!("invalid cpu value {}: Must be at least 0.001", cpu(amounts.nano_cpus));
        return Err(invalid(why));
    }
    if amounts.memory_bytes != 0 && amounts.memory_bytes < MEMORY_MIN {
        let why = format!("invalid memory value {}: Must be at least 4MiB", amounts.memory_bytes);
        return Err(invalid(why));
    }
    if amounts.pids < 0 {
        return Err(invalid(format!("invalid pids value {}: Must not be negative", amounts.pids)));
    }
    Ok(())
}

/// CPUs as a quantity, in the form in which Kubernetes keeps it.
fn cpu(billionths: i64) -> String {
    let text = format!("{billionths}n");
    quantity::canonical(&text).unwrap_or(text)
}
