//! Options of `traffic` and `requests`.

use clap::Args;

use super::{PastTime, StackArgument, StackChoice};

const PERIOD_SECONDS_MAX: u32 = 7 * 86_400;

/// Options of `traffic`.
#[derive(Args)]
pub struct TrafficOptions {
    #[command(flatten)]
    pub argument: StackArgument,
    /// List all the apps that you can see. This is the default outside of a project
    #[arg(long, conflicts_with_all = ["stack", "stack_name"])]
    pub all: bool,
    /// How far to look back, as a time or a duration, from 1m to 7d ago
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = period_start)]
    pub since: PastTime,
    /// Only show this hostname's routes. Also works for apps that aren't stacks
    #[arg(long)]
    pub host: Option<String>,
    /// Show this route over time, such as /orders/:id
    #[arg(long, value_name = "PATTERN")]
    pub route: Option<String>,
    #[command(flatten)]
    pub choice: StackChoice,
}

impl TrafficOptions {
    /// The length of the period in seconds. Prints how a local time was read.
    pub fn period(&self) -> u32 {
        let _start = self.since.resolve("--since");
        u32::try_from(self.since.age().as_secs()).unwrap_or_default().min(PERIOD_SECONDS_MAX)
    }
}

/// Options of `requests`.
#[derive(Args)]
pub struct RequestsOptions {
    #[command(flatten)]
    pub argument: StackArgument,
    /// Search the whole namespace. This is the default outside of a project
    #[arg(long, conflicts_with_all = ["stack", "stack_name"])]
    pub all: bool,
    /// Status code or class, such as 502 or 5xx
    #[arg(long)]
    pub status: Option<String>,
    /// Only show requests that waited at least this long for a response, such as 500ms or 2s
    #[arg(long, value_name = "DURATION", value_parser = milliseconds)]
    pub slower_than: Option<u32>,
    /// Hostname
    #[arg(long)]
    pub host: Option<String>,
    /// Route as `pontoon traffic` shows it, such as /orders/:id
    #[arg(long, value_name = "PATTERN")]
    pub route: Option<String>,
    /// Only show paths that start with this text
    #[arg(long, value_name = "PREFIX")]
    pub path: Option<String>,
    /// HTTP method, such as POST
    #[arg(long)]
    pub method: Option<String>,
    /// Search since this time, such as 30m or "yesterday 10:00"
    #[arg(long, value_name = "TIME")]
    pub since: Option<PastTime>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub until: Option<PastTime>,
    /// Number of recent requests to show, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub tail: u16,
    /// Keep printing new requests
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    pub choice: StackChoice,
}

fn period_start(text: &str) -> anyhow::Result<PastTime> {
    let time: PastTime = text.parse()?;
    anyhow::ensure!(
        (60..=PERIOD_SECONDS_MAX.into()).contains(&time.age().as_secs()),
        "expected a time from 1m to 7d ago, such as 24h"
    );
    Ok(time)
}

fn milliseconds(text: &str) -> anyhow::Result<u32> {
    let duration = pontoon_units::parse_duration(text);
    let milliseconds = duration.and_then(|duration| u32::try_from(duration.as_millis()).ok());
    milliseconds.ok_or_else(|| anyhow::anyhow!("expected a duration such as 500ms or 2s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_have_a_range() {
        let parsed = ["500ms", "1.5s", "500", "-1s"].map(|text| milliseconds(text).ok());
        assert_eq!(parsed, [Some(500), Some(1_500), None, None]);
        let ages = ["7d", "8d", "30s"].map(|text| Some(period_start(text).ok()?.age().as_secs()));
        assert_eq!(ages, [Some(604_800), None, None]);
    }
}
