//! The commands of `pontoon volume` for deleted volumes.

use anyhow::ensure;
use pontoon_admin_types::data::volumes::{
    DeletedEntry, ErasedVolumes, Preview, RemovedVolume, UndeletedVolume,
};
use pontoon_units::format_size;

use super::cells::age;
use super::choice::{ChosenVolume, Lookup, Origin, flag};
use super::confirm::{Consent, outline};
use super::undo_lines;
use crate::cli::{EraseOptions, OutputFormat, StackChoice, UndeleteOptions};
use crate::client::DaemonClient;
use crate::command::namespace_choice::{self, Subject};
use crate::command::transfer::{run_operation, watch_stored, with_options};
use crate::output::{self, UsageError};

pub(super) const PATH: &str = "/pontoon/v1/volumes/deleted";

pub(super) async fn remove(
    consent: Consent,
    volume: &ChosenVolume<'_>,
    is_forced: bool,
) -> anyhow::Result<()> {
    let parameters = [("force", flag(is_forced))];
    let outline = outline(format!("deletes the volume {volume}"));
    if consent.for_volume(volume, ("remove", &parameters), outline).await?.is_dry_run() {
        return Ok(());
    }

    let result = volume.work::<RemovedVolume>("remove", &parameters).await?;
    let message = format!(
        "deleted {volume}; `pontoon volume ls --deleted -n {}{}` lists the volumes that you can \
         undelete",
        volume.namespace,
        volume.client.advice()
    );
    output::print_result(consent.output, result.document(), &message)
}

pub(super) async fn undelete(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    options: UndeleteOptions,
) -> anyhow::Result<()> {
    let volume = ChosenVolume::choose(client, choice, &options.volume, Lookup::Volumes).await?;
    let parameters = [
        ("namespace", Some(volume.namespace.clone())),
        ("name", Some(volume.name.clone())),
        ("id", options.id),
        ("as", options.new_name),
        ("replace", flag(options.replace)),
    ];
    if options.replace || options.confirm.dry_run {
        let consent = Consent { confirm: options.confirm, output };
        let path = with_options(format!("{PATH}/undelete/preview"), &parameters);
        let outline = outline(format!("replaces the data of {volume} with the deleted data"));
        let preview = consent.fetch(client, &path, &(), outline).await?;
        if consent.ask(&preview, volume.origin)?.is_dry_run() {
            return Ok(());
        }
    }

    let path = with_options(format!("{PATH}/undelete"), &parameters);
    let result =
        watch_stored(run_operation::<UndeletedVolume>(client, &path, String::new())).await?;
    let DeletedEntry { name, node, deleted, bytes, .. } = &result.known.volume;
    let mut message = format!(
        "{} has the data that was deleted {} ago ({}), on node {node}",
        volume.beside(name),
        age(*deleted),
        format_size(*bytes)
    );
    if result.known.replaced {
        message += "; the replaced data stays for 7 days";
        message += &undo_lines(&result.known.undo, &choice.cluster);
    }
    output::print_result(output, result.document(), &message)
}

/// The namespace and the name to erase. `None` means all.
async fn choose_erasure(
    client: &DaemonClient,
    choice: &StackChoice,
    options: &EraseOptions,
) -> anyhow::Result<(Option<String>, Option<String>, Origin)> {
    if let Some(typed) = &options.volume {
        let volume = ChosenVolume::choose(client, choice, typed, Lookup::Erasure).await?;
        return Ok((Some(volume.namespace), Some(volume.name), volume.origin));
    }
    let advice = "--all erases the deleted volumes of every stack, so it doesn't take --stack";
    ensure!(choice.stack.is_none(), UsageError(advice.to_owned()));

    let namespace = match options.all_namespaces {
        true => None,
        false => {
            Some(namespace_choice::choose(client, &choice.namespace, Subject::Erasure(None)).await?)
        }
    };
    Ok((namespace, None, Origin::CommandLine))
}

pub(super) async fn erase(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    options: EraseOptions,
) -> anyhow::Result<()> {
    let (namespace, name, origin) = choose_erasure(client, choice, &options).await?;
    let what = name.as_ref().map_or_else(|| "s".to_owned(), |name| format!(" {name}"));
    let action = format!("permanently erases the deleted volume{what}");
    let outline = Preview { permanent: true, ..outline(action) };
    let parameters =
        [("namespace", namespace), ("name", name), ("id", options.id), ("all", flag(options.all))];

    let consent = Consent { confirm: options.confirm, output };
    let path = with_options(format!("{PATH}/erase/preview"), &parameters);
    let preview = consent.fetch(client, &path, &(), outline).await?;
    // An empty list needs no consent, so a volume that is deleted meanwhile must not be erased.
    if !preview.permanent && !options.confirm.dry_run {
        let nothing = ErasedVolumes { warning: preview.warning, ..ErasedVolumes::default() };
        let nothing = serde_json::to_value(nothing)?;
        return output::print_result(output, &nothing, "no deleted volumes found");
    }
    if consent.ask(&preview, origin)?.is_dry_run() {
        return Ok(());
    }

    let path = with_options(format!("{PATH}/erase"), &parameters);
    let result = run_operation::<ErasedVolumes>(client, &path, String::new()).await?;
    let erased = result.known.erased.as_slice();
    let what = match erased {
        [] => return output::print_result(output, result.document(), "no deleted volumes found"),
        [only] => format!("the deleted volume {}", only.name),
        _ => format!("{} deleted volumes", erased.len()),
    };
    let size = format_size(erased.iter().map(|volume| volume.bytes).sum());
    let copies = if result.known.copies == 0 { "" } else { " and the snapshots on the nodes" };
    output::print_result(
        output,
        result.document(),
        &format!("erased {what} ({size}){copies}; backups stay"),
    )
}
