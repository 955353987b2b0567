//! The commands of `pontoon volume` for replicated volumes.

use anyhow::ensure;
use pontoon_admin_types::data::volumes::{Preview, ReplicaComparison, Volume, VolumePlacement};
use pontoon_units::format_size;

use super::cells::cell;
use super::choice::ChosenVolume;
use super::confirm::{Consent, outline};
use crate::command::transfer::watch_stored;
use crate::output::{self, UsageError};

pub(super) async fn replicate(
    consent: Consent,
    volume: &ChosenVolume<'_>,
    is_off: bool,
) -> anyhow::Result<()> {
    check_dry_run(consent, is_off, "--off")?;
    let outline = outline(format!("stops replicating {volume}"));
    if is_off && consent.for_volume(volume, ("unreplicate", &[]), outline).await?.is_dry_run() {
        return Ok(());
    }
    let result =
        watch_stored(volume.work(if is_off { "unreplicate" } else { "replicate" }, &[])).await?;

    let VolumePlacement { node, mirror, stopped_seconds, .. } = &result.known;
    let place = match is_off {
        true => format!("on node {node} alone"),
        false => format!("on the nodes {node} and {}", cell(mirror.as_ref())),
    };
    let stop = stopped_seconds.map(|seconds| format!("; its pods were stopped for {seconds} s"));
    let message = format!("the volume {volume} is {place}{}", stop.unwrap_or_default());
    output::print_result(consent.output, result.document(), &message)
}

pub(super) async fn verify(
    consent: Consent,
    volume: &ChosenVolume<'_>,
    repairs: bool,
) -> anyhow::Result<()> {
    check_dry_run(consent, repairs, "--repair")?;
    let action = format!("permanently overwrites the mirror of {volume}");
    let outline = Preview { permanent: true, ..outline(action) };
    if repairs && consent.for_volume(volume, ("repair", &[]), outline).await?.is_dry_run() {
        return Ok(());
    }
    let result = volume.work(if repairs { "repair" } else { "verify" }, &[]).await?;

    let ReplicaComparison { differing_bytes: bytes } = result.known;
    ensure!(
        bytes == 0,
        "the copies of {volume} differ by {}. Check the disks on both nodes, then choose which copy \
         to keep: add --repair for the active copy, or run `pontoon volume move` for the mirror",
        format_size(bytes)
    );
    output::print_result(
        consent.output,
        result.document(),
        &format!("the copies of {volume} are equal"),
    )
}

pub(super) async fn promote(
    consent: Consent,
    volume: &ChosenVolume<'_>,
    node: String,
) -> anyhow::Result<()> {
    let message = format!("the volume {volume} goes on with the copy on node {node}");
    let outline =
        outline(format!("fails {volume} over to node {node}, and may lose recent writes"));
    let parameters = [("node", Some(node))];
    if consent.for_volume(volume, ("promote", &parameters), outline).await?.is_dry_run() {
        return Ok(());
    }

    let result = volume.work::<VolumePlacement>("promote", &parameters).await?;
    output::print_result(consent.output, result.document(), &message)
}

/// Only one option makes these commands destructive.
fn check_dry_run(consent: Consent, has_option: bool, option: &str) -> Result<(), UsageError> {
    if consent.confirm.dry_run && !has_option {
        return Err(UsageError(format!("--dry-run only applies with {option}")));
    }
    Ok(())
}

/// The second copy of a replicated volume, for a table; `None` for other volumes.
pub(super) fn mirror(volume: &Volume) -> Option<String> {
    let all = volume.replicas.as_ref()?;
    let Some(other) = all.iter().find(|copy| Some(&copy.node) != volume.node.get()) else {
        return Some("none".to_owned());
    };

    let percent = other.progress.map(|percent| format!(" {percent}%"));
    Some(format!("{}: {}{}", other.node, other.state, percent.unwrap_or_default()))
}
