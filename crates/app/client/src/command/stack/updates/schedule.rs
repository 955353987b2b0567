//! `pontoon updates schedule`.

use std::collections::BTreeSet;

use anyhow::ensure;
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::{CheckedImage, UpdateReport, UpdateSchedule};
use serde_json::json;

use super::check;
use crate::cli::ScheduleUpdates;
use crate::command::stack::chosen::ChosenStack;
use crate::command::stack::edit::write_edit;
use crate::output;

pub(super) async fn run(chosen: &ChosenStack, options: ScheduleUpdates) -> anyhow::Result<()> {
    let client = chosen.client();
    check_names(chosen, &options).await?;
    let wanted = new_schedule(chosen.stack.spec.updates.as_ref(), &options);

    let mut stack = chosen.stack.clone();
    if wanted.is_some() || options.off {
        stack = write_edit(client, &StackEdit::Schedule(wanted)).await?;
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

/// Options that are left out keep their values. Naming a service takes it off the other list.
fn new_schedule(
    previous: Option<&UpdateSchedule>,
    options: &ScheduleUpdates,
) -> Option<UpdateSchedule> {
    let previous = previous.cloned().unwrap_or_default();
    let list = |given: &[String], kept: &BTreeSet<String>, opposite: &[String]| match given {
        [] => kept - &names(opposite),
        _ => names(given),
    };
    Some(UpdateSchedule {
        schedule: options.schedule.clone()?,
        time_zone: options.time_zone.clone().unwrap_or(previous.time_zone),
        include: list(&options.include, &previous.include, &options.exclude),
        exclude: list(&options.exclude, &previous.exclude, &options.include),
    })
}

fn names(values: &[String]) -> BTreeSet<String> {
    values.iter().filter(|name| !name.is_empty()).cloned().collect()
}

/// A misspelled `--exclude` would update the service that it was meant to protect.
async fn check_names(chosen: &ChosenStack, options: &ScheduleUpdates) -> anyhow::Result<()> {
    let mut unknown = &names(&options.include) | &names(&options.exclude);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_update_schedule_keeps_the_options_that_are_left_out() {
        let previous = UpdateSchedule {
            schedule: "@daily".to_owned(),
            time_zone: "Europe/Paris".to_owned(),
            include: ["db".to_owned()].into(),
            exclude: ["web".to_owned()].into(),
        };
        let with_include = |include: &[&str]| {
            let options = ScheduleUpdates {
                schedule: Some("@weekly".to_owned()),
                time_zone: None,
                include: include.iter().copied().map(String::from).collect(),
                exclude: Vec::new(),
                off: false,
            };
            new_schedule(Some(&previous), &options).unwrap()
        };

        let kept = UpdateSchedule { schedule: "@weekly".to_owned(), ..previous.clone() };
        assert_eq!(with_include(&[]), kept);
        assert!(with_include(&[""]).include.is_empty());
        let moved = with_include(&["web"]);
        assert_eq!(moved.include, previous.exclude);
        assert!(moved.exclude.is_empty());
    }
}
