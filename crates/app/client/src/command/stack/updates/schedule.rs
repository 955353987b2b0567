//! `pontoon updates schedule`.

use std::collections::BTreeSet;

use anyhow::ensure;
use pontoon_model::stack::{CheckedImage, StackSpec, UpdateReport, UpdateSchedule};
use serde_json::json;

use super::check;
use crate::cli::ScheduleUpdates;
use crate::command::stack::change;
use crate::command::stack::chosen::ChosenStack;
use crate::output;

pub(super) async fn run(chosen: &ChosenStack, options: ScheduleUpdates) -> anyhow::Result<()> {
    let client = chosen.client();
    let wanted = options.schedule.map(|schedule| UpdateSchedule {
        schedule,
        time_zone: options.time_zone.unwrap_or_default(),
        include: options.include.into_iter().collect(),
        exclude: options.exclude.into_iter().collect(),
    });
    if let Some(schedule) = &wanted {
        check_names(chosen, schedule).await?;
    }

    let mut stack = chosen.stack.clone();
    if wanted.is_some() || options.off {
        let set = |spec: &mut StackSpec| {
            spec.updates.clone_from(&wanted);
            Ok(())
        };
        stack = change(client, set).await?;
        ensure!(
            stack.spec.updates == wanted,
            "the manager is too old for scheduled updates; see `pontoon upgrade`"
        );
    }

    let name = &chosen.name;
    let result =
        json!({"namespace": client.namespace, "stack": name, "updates": stack.spec.updates});
    let text = match &stack.spec.updates {
        Some(schedule) => describe(schedule, &check(client.cluster, &client.id()).await?),
        None => format!("automatic updates are off for {name}"),
    };
    output::print_result(chosen.output, &result, &text)
}

/// A misspelled `--exclude` would update the service that it was meant to protect.
async fn check_names(chosen: &ChosenStack, schedule: &UpdateSchedule) -> anyhow::Result<()> {
    let mut unknown = &schedule.include | &schedule.exclude;
    if unknown.is_empty() {
        return Ok(());
    }
    for service in chosen.services().await? {
        unknown.remove(&service.name);
    }
    if !unknown.is_empty() {
        // Sidecars are only listed here.
        let client = chosen.client();
        for image in check(client.cluster, &client.id()).await?.images {
            unknown.remove(&image.service);
        }
    }
    let unknown = Vec::from_iter(unknown).join(", ");
    ensure!(unknown.is_empty(), "{} has no service named {unknown}", chosen.name);
    Ok(())
}

fn describe(schedule: &UpdateSchedule, report: &UpdateReport) -> String {
    let zone = if schedule.time_zone.is_empty() { "UTC" } else { &schedule.time_zone };
    let reason = |image: &CheckedImage| {
        if image.is_scheduled {
            "updated".to_owned()
        } else if schedule.exclude.contains(&image.service) {
            "excluded".to_owned()
        } else if !image.manual_command.is_empty() {
            format!("not updated, because its rebuild needs `{}`", image.manual_command)
        } else {
            let why = if image.has_data { "data" } else { "pull_policy: missing" };
            format!("not updated, because it has {why}; add it with --include {}", image.service)
        }
    };

    let services = report.images.iter().map(|it| format!("\n  {}: {}", it.service, reason(it)));
    let services = String::from_iter(BTreeSet::from_iter(services));
    format!("{} is updated on the schedule {} ({zone}){services}", report.stack, schedule.schedule)
}
