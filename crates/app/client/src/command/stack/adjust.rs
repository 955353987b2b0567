//! `pontoon scale`, `restart` and `maintenance`. The manager applies them to the running version.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::failure::pending_settings;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use pontoon_stack_types::{
    ANNOTATION_ADJUST, Adjustment, LimitOptions, Resize, Stack, StackControls,
};
use pontoon_units::format_size;
use serde::Serialize;
use serde_json::json;

use super::chosen::ChosenStack;
use super::edit::submit_edit;
use super::wait_for_edit;
use crate::cli::{
    Global, MaintenanceCommand, PlanOptions, RestartOptions, ScaleOptions, StackAction,
};
use crate::output::{self, TextTable, UsageError, or_dash};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceSize {
    name: String,
    /// `None` for a global service.
    replicas: Option<u64>,
    /// The count in the Compose file, or of `--replicas`.
    configured: Option<u64>,
    /// The limits of each replica.
    memory_bytes: Option<u64>,
    cpus: Option<f64>,
}

pub(in crate::command) async fn scale(
    global: &Global,
    options: ScaleOptions,
) -> anyhow::Result<()> {
    let ScaleOptions { mut services, memory, cpus, plan, choice } = options;
    let limits = LimitOptions { memory, cpus };
    // `scale web 3` means `scale web=3`.
    if let [(name, None), (empty, count @ Some(_))] = &services[..]
        && empty.is_empty()
    {
        services = vec![(name.clone(), *count)];
    }
    check_usage(&services, &limits)?;
    let first = services.first().map(|(service, _)| service.as_str());
    let chosen = ChosenStack::with_service(global, choice, first).await?;
    if services.is_empty() && limits.is_empty() {
        return list_sizes(&chosen).await;
    }
    for (service, _) in &mut services {
        *service = chosen.service_name(service).await?;
    }

    let adjustment = scale_adjustment(services, limits);
    let has_limits = matches!(adjustment, Adjustment::Resize(_));
    submit(&chosen, plan, adjustment).await.map_err(|error| {
        // The previous release can't parse the request.
        match has_limits && format!("{error:#}").contains(ANNOTATION_ADJUST) {
            true => anyhow!("this cluster is too old for --memory and --cpus; upgrade it"),
            false => error,
        }
    })
}

fn check_usage(
    services: &[(String, Option<u32>)],
    limits: &LimitOptions,
) -> Result<(), UsageError> {
    match services.iter().find(|(_, count)| count.is_none() && limits.is_empty()) {
        Some((name, _)) => Err(UsageError(format!(
            "write SERVICE=COUNT, such as {name}=3, or add --memory or --cpus"
        ))),
        None => Ok(()),
    }
}

fn scale_adjustment(services: Vec<(String, Option<u32>)>, limits: LimitOptions) -> Adjustment {
    let counts = services.iter().filter_map(|(name, count)| Some((name.clone(), (*count)?)));
    let counts = BTreeMap::from_iter(counts);
    if limits.is_empty() {
        return Adjustment::Scale(counts);
    }
    let mut services = BTreeSet::from_iter(services.into_iter().map(|(name, _)| name));
    if services.is_empty() {
        services.insert(String::new());
    }
    Adjustment::Resize(Resize { services, limits, counts })
}

async fn list_sizes(chosen: &ChosenStack) -> anyhow::Result<()> {
    let controls = chosen.running().await?.controls;
    let (mut sizes, mut rows) = (Vec::new(), Vec::new());
    for service in chosen.services().await? {
        let scale = controls.scale.get(&service.name);
        let limits = controls.limits.get(&service.name).copied().unwrap_or_default();
        let memory = limits.memory_bytes.map_or(service.memory_bytes, |limit| limit.value);
        let cpus = limits.nano_cpus.map_or(service.nano_cpus, |limit| limit.value);
        if service.replicas.is_none() && memory == 0 && cpus == 0 {
            continue;
        }

        let size = ServiceSize {
            name: service.full_name,
            replicas: scale.map(|scale| scale.replicas.into()).or(service.replicas),
            configured: service.replicas,
            memory_bytes: (memory > 0).then_some(memory.unsigned_abs()),
            cpus: (cpus > 0).then_some(whole_cpus(cpus)),
        };
        rows.push(vec![
            service.name,
            or_dash(size.replicas),
            or_dash(size.configured),
            or_dash(size.memory_bytes.map(format_size)),
            or_dash(size.cpus),
        ]);
        sizes.push(size);
    }

    output::print(chosen.output, &json!({ "services": sizes }), |_| {
        let mut table = TextTable::new(&["SERVICE", "REPLICAS", "CONFIGURED", "MEMORY", "CPUS"]);
        for row in rows {
            table.row(row);
        }
        table
    })
}

fn whole_cpus(nanos: i64) -> f64 {
    nanos as f64 / 1e9
}

/// What `scale` has set, such as `web=3, web memory 512 MiB`.
pub(super) fn describe_scale(controls: &StackControls) -> String {
    let counts = controls.scale.iter().map(|(name, scale)| format!("{name}={}", scale.replicas));
    let mut parts = Vec::from_iter(counts);
    for (name, limits) in &controls.limits {
        parts.extend(limits.memory_bytes.map(|limit| match limit.value {
            0 => format!("{name} memory unlimited"),
            bytes => format!("{name} memory {}", format_size(bytes.unsigned_abs())),
        }));
        parts.extend(limits.nano_cpus.map(|limit| match limit.value {
            0 => format!("{name} CPUs unlimited"),
            nanos => format!("{name} CPUs {}", whole_cpus(nanos)),
        }));
    }
    parts.join(", ")
}

pub(in crate::command) async fn restart(
    global: &Global,
    options: RestartOptions,
) -> anyhow::Result<()> {
    let first = options.services.first().map(String::as_str);
    let chosen = ChosenStack::with_service(global, options.choice, first).await?;
    let services = chosen.service_names(&options.services).await?;
    submit(&chosen, options.plan, Adjustment::Restart(services.into_iter().collect())).await
}

pub(in crate::command) async fn maintenance(
    global: &Global,
    options: StackAction<MaintenanceCommand>,
) -> anyhow::Result<()> {
    let chosen = ChosenStack::find(global, options.choice).await?;
    match options.command.unwrap_or(MaintenanceCommand::Status) {
        MaintenanceCommand::On(plan) => submit(&chosen, plan, Adjustment::Maintenance(true)).await,
        MaintenanceCommand::Off(plan) => {
            submit(&chosen, plan, Adjustment::Maintenance(false)).await
        }
        MaintenanceCommand::Status => {
            let is_on = chosen.running().await?.controls.maintenance;
            let state = if is_on { "on" } else { "off" };
            let result = json!({"stack": chosen.name, "maintenance": is_on});
            output::print_result(
                chosen.output,
                &result,
                &format!("maintenance mode is {state} for {}", chosen.name),
            )
        }
    }
}

async fn submit(
    chosen: &ChosenStack,
    plan: PlanOptions,
    adjustment: Adjustment,
) -> anyhow::Result<()> {
    let deployer = chosen.deployer(plan);
    let discarded = discarded_settings(chosen).await?;
    // A manager of 0.6.0 doesn't put that in its plan.
    let amend = |plan: &mut DeploymentPlan| {
        let changes = &mut plan.destructive_changes;
        let missing = discarded.filter(|own| changes.iter().all(|other| other.id != own.id));
        changes.extend(missing);
    };
    let Some(written) = submit_edit(deployer, &StackEdit::Adjust(adjustment), amend).await? else {
        return Ok(());
    };
    wait_for_edit(deployer, written, None).await
}

/// An adjustment replaces a failed version, which may have the only copy of a new password.
async fn discarded_settings(chosen: &ChosenStack) -> anyhow::Result<Option<DestructiveChange>> {
    let Stack { spec, status, .. } = &chosen.stack;
    // The manager refuses to adjust a stack while it is being deployed.
    let has_failed =
        matches!(status.phase, Some(DeploymentPhase::Failed | DeploymentPhase::RolledBack));
    if status.current == 0 || !has_failed {
        return Ok(None);
    }

    let names = pending_settings(&spec.version, &chosen.running().await?).join(", ");
    let message = format!(
        "deployment {} didn't succeed; this command discards the pending changes to {names}",
        status.latest
    );
    Ok((!names.is_empty()).then(|| DestructiveChange::new("discard".to_owned(), message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_needs_a_count_or_a_limit() {
        let (a, b) = (("a".to_owned(), Some(2)), ("b".to_owned(), None));
        let none = LimitOptions::default();
        let memory = LimitOptions { memory: Some("1G".to_owned()), cpus: None };
        let both = vec![a.clone(), b];
        assert!(check_usage(&both, &none).is_err());
        assert!(check_usage(&both, &memory).is_ok());

        assert_eq!(scale_adjustment(vec![a], none).to_string(), "scale a=2");
        assert_eq!(scale_adjustment(both, memory.clone()).to_string(), "scale a=2 b --memory 1G");
        assert!(scale_adjustment(Vec::new(), memory).names(""));
    }
}
