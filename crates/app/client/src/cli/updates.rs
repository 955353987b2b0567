//! Options of `pontoon updates`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pontoon_model::cron_schedule::CronSchedule;

use super::deploy::PlanOptions;

#[derive(Subcommand)]
pub enum UpdatesCommand {
    /// List newer images for all stacks in the namespace, or for --stack
    #[command(
        name = "ls",
        visible_alias = "list",
        after_help = "Examples:\n  pontoon updates ls\n  pontoon updates ls -A --output json"
    )]
    List {
        /// Check stacks in all namespaces
        #[arg(long, short = 'A')]
        all_namespaces: bool,
    },
    /// Deploy newer images, after taking a snapshot of each updated service's volumes
    #[command(
        after_help = "Examples:\n  pontoon updates apply\n  pontoon updates apply db --stack shop\n  pontoon updates apply --all"
    )]
    Apply(ApplyUpdates),
    /// Show or set the schedule for automatic updates
    #[command(
        after_help = "Examples:\n  pontoon updates schedule '0 4 * * *'\n  pontoon updates schedule @weekly --include db --time-zone Europe/Paris\n  pontoon updates schedule --off"
    )]
    Schedule(ScheduleUpdates),
}

#[derive(Args)]
pub struct ApplyUpdates {
    /// Services to update [default: all that have a newer image]
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub services: Vec<String>,
    /// Update all stacks in the namespace
    #[arg(long, conflicts_with = "services")]
    pub all: bool,
    #[command(flatten)]
    pub plan: PlanOptions,
}

#[derive(Args)]
pub struct ScheduleUpdates {
    /// When to update, in cron format or as @daily or @weekly. Options that you leave out keep
    /// their values
    #[arg(value_name = "CRON", value_parser = cron)]
    pub schedule: Option<String>,
    /// Time zone of the schedule [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    pub time_zone: Option<String>,
    /// Also update this service, although it has data. Its volumes get a snapshot first. Replaces
    /// the previous list, and '' clears it
    #[arg(long, value_name = "SERVICE", value_delimiter = ',', requires = "schedule")]
    pub include: Vec<String>,
    /// Never update this service automatically. Replaces the previous list, and '' clears it
    #[arg(long, value_name = "SERVICE", value_delimiter = ',', requires = "schedule")]
    pub exclude: Vec<String>,
    /// Turn automatic updates off
    #[arg(long, conflicts_with = "schedule")]
    pub off: bool,
}

fn cron(text: &str) -> Result<String, String> {
    match CronSchedule::parse(text)?.next_after(Timestamp::now(), &TimeZone::UTC) {
        Some(_) => Ok(text.to_owned()),
        None => Err("this date never occurs; check the day and the month".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_schedule_needs_a_date_that_occurs() {
        assert!(cron("0 4 30 2 *").is_err());
        assert!(cron("0 4 29 2 *").is_ok());
    }
}
