//! The commands of `pontoon volume` for deleted volumes.

use pontoon_admin_types::data::volumes::{
    DeletedEntry, DeletedList, ErasedVolumes, RemovedVolume, UndeletedVolume,
};
use pontoon_units::format_size;

use super::cells::age;
use super::{VolumeClaim, expiry, get_list, table_of, undo_lines};
use crate::cli::{EraseOptions, NamespaceOptions, OutputFormat, UndeleteOptions};
use crate::client::{DaemonClient, Whole};
use crate::command::namespace_choice::{Subject, choose_scope};
use crate::command::namespaces::Listing;
use crate::command::transfer::{run_operation, watch_stored, with_options};
use crate::output;

const PATH: &str = "/pontoon/v1/volumes/deleted";

pub(super) async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    scope: &NamespaceOptions,
) -> anyhow::Result<()> {
    let Listing { document, has_namespaces } = get_list(client, scope, PATH, "deleted").await?;
    let list = Whole::<DeletedList>::new(document)?;
    output::print(output, list.document(), |_| {
        let headings = ["NAME", "ID", "NODE", "KIND", "SIZE", "DELETED", "EXPIRES"];
        let mut table = table_of(&headings, has_namespaces);
        for volume in &list.known.deleted {
            let mut row = Vec::from_iter(has_namespaces.then(|| volume.namespace.clone()));
            row.extend([&volume.name, &volume.id, &volume.node, &volume.kind].map(String::clone));
            let deleted = age(volume.deleted) + " ago";
            row.extend([format_size(volume.bytes), deleted, expiry(volume.expires)]);
            table.row(row);
        }
        table
    })?;

    output::print_warning(list.document());
    let is_table = matches!(output, OutputFormat::Table | OutputFormat::Wide);
    if is_table && !has_namespaces && list.known.deleted.is_empty() {
        output::note("no deleted volumes found; use -A to list volumes in all namespaces");
    }
    Ok(())
}

pub(super) async fn remove(
    claim: &VolumeClaim<'_>,
    is_forced: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let result: Whole<RemovedVolume> =
        claim.work("remove", &[("force", is_forced.then(|| "true".to_owned()))]).await?;
    let message = format!(
        "deleted {}; `pontoon volume ls --deleted -A` lists the volumes that you can undelete",
        claim.name
    );
    output::print_result(output, result.document(), &message)
}

pub(super) async fn undelete(
    client: &DaemonClient,
    output: OutputFormat,
    options: UndeleteOptions,
) -> anyhow::Result<()> {
    let volume = VolumeClaim::choose(client, options.namespace, options.volume).await?;
    let options = [
        ("namespace", Some(volume.namespace)),
        ("name", Some(volume.name)),
        ("id", options.id),
        ("as", options.new_name),
        ("replace", options.replace.then(|| "true".to_owned())),
    ];
    let path = with_options(format!("{PATH}/undelete"), &options);
    let result =
        watch_stored(run_operation::<UndeletedVolume>(client, &path, String::new())).await?;

    let DeletedEntry { namespace, name, node, deleted, bytes, .. } = &result.known.volume;
    let deleted = age(*deleted);
    let mut message = format!(
        "{namespace}/{name} has the data that was deleted {deleted} ago ({}), on node {node}",
        format_size(*bytes)
    );
    if result.known.replaced {
        message += "; the replaced data stays for 7 days";
        message += &undo_lines(&result.known.undo);
    }
    output::print_result(output, result.document(), &message)
}

pub(super) async fn erase(
    client: &DaemonClient,
    output: OutputFormat,
    options: EraseOptions,
) -> anyhow::Result<()> {
    let all = ("all", options.all.then(|| "true".to_owned()));
    let subject = Subject::Erasure(options.volume.as_deref());
    let namespace = choose_scope(client, &options.scope, subject).await?;
    let options = [("namespace", namespace), ("name", options.volume), ("id", options.id), all];
    let path = with_options(format!("{PATH}/erase"), &options);
    let result = run_operation::<ErasedVolumes>(client, &path, String::new()).await?;

    let erased = result.known.erased.as_slice();
    let what = match erased {
        [] => return output::print_result(output, result.document(), "no deleted volumes found"),
        [only] => format!("the deleted volume {}", only.name),
        _ => format!("{} deleted volumes", erased.len()),
    };
    let size = format_size(erased.iter().map(|volume| volume.bytes).sum());
    let copies = if result.known.copies == 0 { "" } else { " and the copies on the nodes" };
    output::print_result(
        output,
        result.document(),
        &format!("erased {what} ({size}){copies}; backups stay"),
    )
}
