//! `pontoon volume snapshot`, `pontoon volume rm --snapshot` and `pontoon volume set`.

use pontoon_admin_types::data::volumes::{
    Preview, RemovedSnapshots, VolumeSettings, VolumeSnapshot,
};

use super::choice::{ChosenVolume, Origin, Parameters};
use super::confirm::{Consent, outline};
use crate::cli::{OutputFormat, StackChoice};
use crate::command::transfer::watch_stored;
use crate::output;

pub(super) async fn take(
    output: OutputFormat,
    volume: &ChosenVolume<'_>,
    choice: &StackChoice,
    parameters: &Parameters<'_>,
) -> anyhow::Result<()> {
    let taken = watch_stored(volume.work::<VolumeSnapshot>("snapshot", parameters)).await?;

    let VolumeSnapshot { name, node, set, .. } = &taken.known;
    let others = if set.is_empty() { "" } else { " and the other volumes of its app" };
    let message = format!(
        "took the snapshot {name} of {volume}{others}; it's on node {node} until you delete it\n\
         to restore it, run: pontoon volume restore {} --snapshot {name}",
        arguments(volume, choice)
    );
    output::print_result(output, taken.document(), &message)
}

/// The arguments with which a suggested command finds the volume.
fn arguments(volume: &ChosenVolume<'_>, choice: &StackChoice) -> String {
    let name = match (&choice.stack, volume.origin) {
        (None, Origin::CommandLine) => format!("{}/{}", volume.namespace, volume.name),
        (None, _) => format!("{} -n {}", volume.name, volume.namespace),
        (Some(stack), _) => format!("{} --stack {stack} -n {}", volume.name, volume.namespace),
    };
    name + &choice.cluster.advice()
}

pub(super) async fn remove(
    consent: Consent,
    volume: &ChosenVolume<'_>,
    name: String,
) -> anyhow::Result<()> {
    let action = format!("permanently deletes the snapshot {name} of {volume}");
    let outline = Preview { permanent: true, ..outline(action) };
    let message = format!("deleted the snapshot {name} of {volume}");
    let parameters = [("copy", Some(name))];
    if consent.for_volume(volume, ("remove-snapshot", &parameters), outline).await?.is_dry_run() {
        return Ok(());
    }

    let removed = volume.work::<RemovedSnapshots>("remove-snapshot", &parameters).await?;
    output::print_result(consent.output, removed.document(), &message)
}

pub(super) async fn set(
    output: OutputFormat,
    volume: &ChosenVolume<'_>,
    snapshots: Option<String>,
    backup: Option<String>,
) -> anyhow::Result<()> {
    let (sets_schedule, sets_backup) = (snapshots.is_some(), backup.is_some());
    let path = volume.path("set", &[("snapshots", snapshots), ("backup", backup)]);
    let settings = match volume.client.post_as::<VolumeSettings>(&path, &()).await {
        Ok(settings) => settings,
        Err(error) => return Err(volume.client.explain_old_manager(error).await),
    };

    let VolumeSettings { schedule, backup, .. } = &settings.known;
    let schedule = sets_schedule.then(|| match schedule {
        Some(schedule) => format!("{volume} has the snapshot schedule {schedule}"),
        None => {
            format!("{volume} has no snapshot schedule; its scheduled snapshots expire in 7 days")
        }
    });
    let backup = sets_backup.then(|| match backup.as_deref() {
        Some("false") => format!("{volume} is left out of new backups"),
        None | Some("true") => format!("{volume} is included in backups"),
        Some(options) => format!("{volume} is included in backups, with {options}"),
    });
    let lines = Vec::from_iter(schedule.into_iter().chain(backup));
    output::print_result(output, settings.document(), &lines.join("\n"))
}
