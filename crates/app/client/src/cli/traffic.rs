//! Options of `traffic` and `requests`.

use clap::Args;
use jiff::Timestamp;

use super::values::{past, time_to_live};
use super::{ClusterChoice, NamespaceChoice};

/// Options of `traffic`.
#[derive(Args)]
pub struct TrafficOptions {
    /// Show this stack's routes. Without a stack, lists the apps in all namespaces that you can see
    pub stack: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    /// How far to look back, from 1m to 7d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = period)]
    pub since: u32,
    /// Only show this hostname's routes. Also works for apps that aren't stacks
    #[arg(long)]
    pub host: Option<String>,
    /// Show this route over time, such as /orders/:id
    #[arg(long, value_name = "PATTERN")]
    pub route: Option<String>,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `requests`.
#[derive(Args)]
pub struct RequestsOptions {
    /// Only search this stack, instead of the whole namespace
    pub stack: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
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
    /// Search since this time, such as 30m or 2026-01-31T12:00Z
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub since: Option<Timestamp>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", value_parser = past, conflicts_with = "follow")]
    pub until: Option<Timestamp>,
    /// Number of recent requests to show, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub tail: u16,
    /// Keep printing new requests
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// In seconds.
fn period(text: &str) -> anyhow::Result<u32> {
    let seconds = time_to_live(text).ok().filter(|seconds| (60..=7 * 86_400).contains(seconds));
    seconds.ok_or_else(|| anyhow::anyhow!("expected a duration from 1m to 7d, such as 24h"))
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
        assert_eq!(["7d", "8d", "30s"].map(|text| period(text).ok()), [Some(604_800), None, None]);
    }
}
