//! The commands of `pontoon volume` for replicated volumes.

use anyhow::ensure;
use pontoon_admin_types::data::volumes::{ReplicaComparison, Volume, VolumePlacement};
use pontoon_units::format_size;

use super::VolumeClaim;
use super::cells::cell;
use crate::cli::OutputFormat;
use crate::command::transfer::watch_stored;
use crate::output;

pub(super) async fn replicate(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    is_off: bool,
) -> anyhow::Result<()> {
    let result =
        watch_stored(claim.work(if is_off { "unreplicate" } else { "replicate" }, &[])).await?;

    let VolumePlacement { node, mirror, stopped_seconds, .. } = &result.known;
    let place = match is_off {
        true => format!("on node {node} alone"),
        false => format!("on the nodes {node} and {}", cell(mirror.as_ref())),
    };
    let stop = stopped_seconds.map(|seconds| format!("; its pods were stopped for {seconds} s"));
    let message = format!("the volume of {claim} is {place}{}", stop.unwrap_or_default());
    output::print_result(output, result.document(), &message)
}

pub(super) async fn verify(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    repairs: bool,
) -> anyhow::Result<()> {
    let result = claim.work(if repairs { "repair" } else { "verify" }, &[]).await?;

    let ReplicaComparison { differing_bytes: bytes } = result.known;
    ensure!(
        bytes == 0,
        "the copies of {claim} differ by {}. Check the disks on both nodes, then choose which copy \
         to keep: add --repair for the active copy, or run `pontoon volume move` for the mirror",
        format_size(bytes)
    );
    output::print_result(output, result.document(), &format!("the copies of {claim} are equal"))
}

pub(super) async fn promote(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    node: String,
) -> anyhow::Result<()> {
    let message = format!("the volume of {claim} goes on with the copy on node {node}");
    let result = claim.work::<VolumePlacement>("promote", &[("node", Some(node))]).await?;
    output::print_result(output, result.document(), &message)
}

/// The second copy of a replicated volume, for a table; `None` for other volumes.
pub(super) fn copies(volume: &Volume) -> Option<String> {
    let all = volume.replicas.as_ref()?;
    let Some(other) = all.iter().find(|copy| Some(&copy.node) != volume.node.get()) else {
        return Some("none".to_owned());
    };

    let percent = other.progress.map(|percent| format!(" {percent}%"));
    Some(format!("{}: {}{}", other.node, other.state, percent.unwrap_or_default()))
}
