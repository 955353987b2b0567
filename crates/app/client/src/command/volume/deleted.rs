//! The commands of `pontoon volume` for deleted volumes.

use pontoon_units::format_size;
use serde_json::Value;

use super::{VolumeClaim, expiry, get_list, table_of, work};
use crate::cli::{EraseOptions, NamespaceOptions, OutputFormat, UndeleteOptions};
use crate::client::DaemonClient;
use crate::command::namespaces::Listing;
use crate::command::transfer::with_options;
use crate::output::{self, age, text};

const PATH: &str = "/pontoon/v1/volumes/deleted";

fn namespace(scope: &NamespaceOptions) -> (&'static str, Option<String>) {
    ("namespace", (!scope.all_namespaces).then(|| scope.namespace.clone()))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn bytes(volume: &Value) -> u64 {
    volume["bytes"].as_u64().unwrap_or(0)
}

pub(super) async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    scope: &NamespaceOptions,
) -> anyhow::Result<()> {
    let Listing { document: list, has_namespaces } =
        get_list(client, scope, PATH, "deleted").await?;
    output::print(output, &list, |list| {
        let headings = ["NAME", "ID", "NODE", "KIND", "SIZE", "DELETED", "EXPIRES"];
        let mut table = table_of(&headings, has_namespaces);
        for volume in items(&list["deleted"]) {
            let mut row = Vec::from_iter(has_namespaces.then(|| text(&volume["namespace"])));
            row.extend(["name", "id", "node", "kind"].map(|field| text(&volume[field])));
            let deleted = age(&volume["deleted"], jiff::Timestamp::now()) + " ago";
            row.extend([format_size(bytes(volume)), deleted, expiry(volume)]);
            table.row(row);
        }
        table
    })?;

    output::print_warning(&list);
    let is_table = matches!(output, OutputFormat::Table | OutputFormat::Wide);
    if is_table && !has_namespaces && items(&list["deleted"]).is_empty() {
        output::note("no deleted volumes found; -A lists those of all namespaces");
    }
    Ok(())
}

pub(super) async fn remove(
    claim: &VolumeClaim<'_>,
    is_forced: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let result = claim.work("remove", &[("force", is_forced.then(|| "true".to_owned()))]).await?;
    let message = format!(
        "deleted {}; `pontoon volume ls --deleted` lists the volumes that you can undelete",
        claim.name
    );
    output::print_result(output, &result, &message)
}

pub(super) async fn undelete(
    client: &DaemonClient,
    output: OutputFormat,
    options: UndeleteOptions,
) -> anyhow::Result<()> {
    let options = [
        ("namespace", Some(options.namespace)),
        ("name", Some(options.volume)),
        ("id", options.id),
        ("as", options.new_name),
        ("replace", options.replace.then(|| "true".to_owned())),
    ];
    let result = work(client, &with_options(format!("{PATH}/undelete"), &options)).await?;

    let [namespace, name, node] = ["namespace", "name", "node"].map(|field| text(&result[field]));
    let deleted = age(&result["deleted"], jiff::Timestamp::now());
    let mut message = format!(
        "{namespace}/{name} has the data that was deleted {deleted} ago ({}), on node {node}",
        format_size(bytes(&result))
    );
    if result["replaced"] == true {
        message += "; the replaced data stays for 7 days, see `pontoon volume ls --copies`";
    }
    output::print_result(output, &result, &message)
}

pub(super) async fn erase(
    client: &DaemonClient,
    output: OutputFormat,
    options: EraseOptions,
) -> anyhow::Result<()> {
    let all = ("all", options.all.then(|| "true".to_owned()));
    let options = [namespace(&options.scope), ("name", options.volume), ("id", options.id), all];
    let result = work(client, &with_options(format!("{PATH}/erase"), &options)).await?;

    let erased = items(&result["erased"]);
    let what = match erased {
        [] => return output::print_result(output, &result, "no deleted volumes found"),
        [only] => format!("the deleted volume {}", text(&only["name"])),
        _ => format!("{} deleted volumes", erased.len()),
    };
    let size = format_size(erased.iter().map(bytes).sum());
    let copies = if result["copies"] == 0 { "" } else { " and the copies on the nodes" };
    output::print_result(output, &result, &format!("erased {what} ({size}){copies}; backups stay"))
}
