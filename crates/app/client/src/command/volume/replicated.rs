//! The commands of `pontoon volume` for replicated volumes.

use anyhow::ensure;
use pontoon_units::format_size;
use serde_json::Value;

use super::VolumeClaim;
use crate::cli::OutputFormat;
use crate::output::{self, text};

pub(super) async fn replicate(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    is_off: bool,
) -> anyhow::Result<()> {
    let result = claim.work(if is_off { "unreplicate" } else { "replicate" }, &[]).await?;

    let (node, seconds) = (text(&result["node"]), text(&result["stoppedSeconds"]));
    let place = match is_off {
        true => format!("on node {node} alone"),
        false => format!("on the nodes {node} and {}", text(&result["mirror"])),
    };
    let message =
        format!("the volume of {claim} is {place}; its pods were stopped for {seconds} s");
    output::print_result(output, &result, &message)
}

pub(super) async fn verify(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    repairs: bool,
) -> anyhow::Result<()> {
    let result = claim.work(if repairs { "repair" } else { "verify" }, &[]).await?;

    let bytes = result["differingBytes"].as_u64().unwrap_or(0);
    ensure!(
        bytes == 0,
        "the copies of {claim} differ in {}; check the disks, then keep the writer's data with \
         --repair, or the mirror's with `pontoon volume move`",
        format_size(bytes)
    );
    output::print_result(output, &result, &format!("the copies of {claim} are equal"))
}

pub(super) async fn promote(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    node: String,
) -> anyhow::Result<()> {
    let message = format!("the volume of {claim} goes on with the copy on node {node}");
    output::print_result(output, &claim.work("promote", &[("node", Some(node))]).await?, &message)
}

/// The second copy of a replicated volume, for a table; `None` for other volumes.
pub(super) fn copies(volume: &Value) -> Option<String> {
    let all = volume["replicas"].as_array()?;
    let Some(other) = all.iter().find(|copy| copy["node"] != volume["node"]) else {
        return Some("none".to_owned());
    };

    let percent = other["progress"].as_u64().map(|percent| format!(" {percent}%"));
    Some(format!(
        "{}: {}{}",
        text(&other["node"]),
        text(&other["state"]),
        percent.unwrap_or_default()
    ))
}
