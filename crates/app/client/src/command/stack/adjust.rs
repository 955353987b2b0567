//! `pontoon scale`, `restart` and `maintenance`. The manager applies them to the running version.

use std::collections::BTreeMap;

use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use pontoon_stack_types::{ANNOTATION_ADJUST, Adjustment, Stack};
use serde::Serialize;
use serde_json::json;

use super::chosen::ChosenStack;
use super::deploy_change;
use crate::cli::{
    Global, MaintenanceCommand, PlanOptions, RestartOptions, ScaleOptions, StackAction,
};
use crate::command::resolver::display_name::short_name;
use crate::output::{self, TextTable};

#[derive(Serialize)]
struct ServiceCount {
    name: String,
    replicas: u64,
    /// The count in the Compose file, or of `--replicas`.
    configured: u64,
}

pub(in crate::command) async fn scale(
    global: &Global,
    options: ScaleOptions,
) -> anyhow::Result<()> {
    let first = options.counts.first().map(|(service, _)| service.as_str());
    let chosen = ChosenStack::with_service(global, options.choice, first).await?;
    if options.counts.is_empty() {
        return list_counts(&chosen).await;
    }
    let mut counts = BTreeMap::new();
    for (service, count) in &options.counts {
        counts.insert(chosen.service_name(service).await?, *count);
    }
    submit(&chosen, options.plan, Adjustment::Scale(counts)).await
}

async fn list_counts(chosen: &ChosenStack) -> anyhow::Result<()> {
    let scales = chosen.running().await?.controls.scale;
    let mut counts = Vec::new();
    for service in chosen.services().await? {
        let Some(configured) = service.replicas else { continue };
        let replicas = scales.get(&service.name).map_or(configured, |scale| scale.replicas.into());
        counts.push(ServiceCount { name: service.full_name, replicas, configured });
    }

    output::print(chosen.output, &json!({ "services": counts }), |_| {
        let mut table = TextTable::new(&["SERVICE", "REPLICAS", "CONFIGURED"]);
        for count in counts {
            let name = short_name(&chosen.name, &count.name).to_owned();
            table.row(vec![name, count.replicas.to_string(), count.configured.to_string()]);
        }
        table
    })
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
    let request = |stack: &mut Stack| {
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_ADJUST.to_owned(), json!(adjustment).to_string());
        Ok(())
    };
    let deployer = chosen.deployer(plan);
    let destructive_changes = Vec::from_iter(discarded_settings(chosen).await?);
    deployer.consent(&DeploymentPlan { destructive_changes, ..DeploymentPlan::default() })?;
    deploy_change(deployer, request).await
}

/// An adjustment replaces a failed version, which may have the only copy of a new password.
async fn discarded_settings(chosen: &ChosenStack) -> anyhow::Result<Option<DestructiveChange>> {
    let Stack { spec, status, .. } = &chosen.stack;
    if status.current == 0 || status.phase == Some(DeploymentPhase::Succeeded) {
        return Ok(None);
    }

    let running = chosen.running().await?;
    let variables = spec
        .version
        .variables
        .iter()
        .filter(|(name, value)| running.variables.get(*name) != Some(value));
    let domains = spec.version.domains.keys().filter(|host| !running.domains.contains_key(*host));
    let names = Vec::from_iter(variables.map(|(name, _)| name).chain(domains).cloned()).join(", ");
    let message = format!(
        "deployment {} didn't succeed; this command discards the pending changes to {names}",
        status.latest
    );
    Ok((!names.is_empty()).then(|| DestructiveChange::new("discard".to_owned(), message)))
}
