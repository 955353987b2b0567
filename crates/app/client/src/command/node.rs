//! `pontoon node`.

mod drain;
mod label;
mod membership;
mod recover;

use pontoon_admin_types::cluster::nodes::{NodeList, NodeSummary, Role};
use pontoon_admin_types::data::disks::DiskList;
use pontoon_admin_types::data::volumes::{Volume, VolumeList};
use pontoon_http::percent::encode;
use pontoon_model::names::ANNOTATION_PINS;
use pontoon_model::stack_volumes::Pins;
use pontoon_units::format_size;
use serde_json::json;

use crate::cli::{ClusterCommand, Confirm, Global, NodeCommand, OutputFormat, Question};
use crate::client::{DaemonClient, explain_not_found};
use crate::output::{self, TextTable, or_dash};

/// Runs a command on nodes.
///
/// # Errors
/// When there is no such node, or the cluster rejects the change.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<NodeCommand>,
) -> anyhow::Result<()> {
    let client = &DaemonClient::choose(global, &options.cluster).await?;
    let output = global.output;
    let cluster = &options.cluster.advice();
    match options.command {
        NodeCommand::Ls => list(client, output).await,
        NodeCommand::Df { name } => show_disks(client, output, name.as_deref()).await,
        NodeCommand::Inspect { name } => {
            let node = client.get(&format!("/api/v1/nodes/{}", encode(&name))).await;
            let node = node.map_err(explain_not_found("node", &name, "node ls"))?;
            let output =
                if output == OutputFormat::Json { OutputFormat::Json } else { OutputFormat::Yaml };
            output::print_objects(output, node)
        }
        NodeCommand::Label { name, changes } => label::run(client, output, &name, &changes).await,
        NodeCommand::Drain { name, confirm } => {
            drain(client, output, &name, confirm, cluster).await
        }
        NodeCommand::Activate { name } => {
            if drain::activate(client, &name).await? {
                note_former_data(client, &name).await;
            }
            output::print_result(
                output,
                &json!({ "node": name, "active": true }),
                &format!("{name} takes pods again"),
            )
        }
        NodeCommand::Recover { name, node_is_off, confirm } => {
            recover::run(client, output, &name, node_is_off, confirm, cluster).await
        }
        NodeCommand::Promote { name } => {
            membership::change_role(client, output, &name, Role::Manager).await
        }
        NodeCommand::Demote { name, confirm } => {
            membership::demote(client, output, &name, confirm).await
        }
        NodeCommand::ResumeDeletions(confirm) => {
            membership::resume_deletions(client, output, confirm).await
        }
        NodeCommand::Rm { name, force, confirm } => {
            membership::remove(client, output, &name, force, confirm).await
        }
    }
}

/// `pontoon node drain`. `cluster` has the options for a suggested command.
async fn drain(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    confirm: Confirm,
    cluster: &str,
) -> anyhow::Result<()> {
    let count = drain::check(client, name).await?;
    let pods = if count == 1 { "pod" } else { "pods" };
    let effect = format!("This evicts {count} {pods} from node {name}, and keeps new pods off it.");
    note_volumes(client, name).await;
    note_host_paths(client, name).await;
    if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }

    drain::cordon(client, name).await?;
    drain::evict_all(client, name).await?;
    output::print_result(
        output,
        &json!({ "node": name, "drained": true }),
        &format!(
            "{name} is drained; run `pontoon node activate {name}{cluster}` to let it run pods \
             again"
        ),
    )
}

/// Names the volumes that stay on a drained node, if the user may list them.
async fn note_volumes(client: &DaemonClient, node: &str) {
    let Ok(list) = client.get_as::<VolumeList>("/pontoon/v1/volumes").await else { return };
    let stays = |volume: &Volume| {
        volume.node.get().is_some_and(|name| name == node) && volume.replicas.is_none()
    };

    let volumes = list.known.volumes.into_iter().filter(stays);
    let names = Vec::from_iter(volumes.filter_map(|volume| volume.name)).join(", ");
    if !names.is_empty() {
        output::note(&format!(
            "these volumes stay on {node}: {names}. Pods that use them can't start on other \
             nodes. To move a volume, run `pontoon volume move VOLUME NODE`"
        ));
    }
}

/// Says where the data is that a node had before it was declared off.
async fn note_former_data(client: &DaemonClient, node: &str) {
    let list = client.get_as::<VolumeList>("/pontoon/v1/volumes").await;
    let volumes = list.map(|list| list.known.volumes).unwrap_or_default();
    output::note(&former_data_note(node, &volumes));
}

/// A node that has just returned may not have turned all of its old data into snapshots yet.
fn former_data_note(node: &str, volumes: &[Volume]) -> String {
    let is_kept = |volume: &&Volume| {
        volume.node.get().is_some_and(|present| present != node)
            && volume.copies.iter().any(|copy| copy.node == node && copy.purpose == "former")
    };
    let kept = volumes.iter().filter(is_kept).filter_map(|volume| volume.name.as_deref());
    let names = Vec::from_iter(kept).join(", ");
    let progress = match names.is_empty() {
        true => "They appear within a few minutes of its return".to_owned(),
        false => format!("So far, it has snapshots of {names}"),
    };
    format!(
        "volumes that were recovered on other nodes stay there, and {node} keeps their old data as \
         snapshots for 7 days. {progress}. To list them, run `pontoon volume ls -A --snapshots`"
    )
}

/// Names the host paths that pin services to a drained node, if the user may list stacks.
async fn note_host_paths(client: &DaemonClient, node: &str) {
    let Ok(list) = client.get("/apis/pontoon.io/v1/stacks").await else { return };
    for stack in list["items"].as_array().into_iter().flatten() {
        let pins = stack["metadata"]["annotations"][ANNOTATION_PINS].as_str().unwrap_or_default();
        for (service, pin) in serde_json::from_str::<Pins>(pins).unwrap_or_default() {
            if !pin.data.is_empty() && pin.nodes.iter().all(|name| name == node) {
                let paths = Vec::from_iter(pin.data).join(", ");
                output::note(&format!(
                    "{service} stores data in {paths} on {node}, so it can't run until {node} is \
                     active again"
                ));
            }
        }
    }
}

/// `pontoon node df`. Prints the nodes that respond, and then fails if any didn't.
async fn show_disks(
    client: &DaemonClient,
    output: OutputFormat,
    node: Option<&str>,
) -> anyhow::Result<()> {
    let query = node.map(|name| format!("?node={}", encode(name))).unwrap_or_default();
    let list = client.get_as::<DiskList>(&format!("/pontoon/v1/disks{query}")).await?;
    output::print(output, list.document(), |_| {
        let mut table = TextTable::new(&[
            "NAME",
            "SIZE",
            "FREE",
            "RECLAIMABLE",
            "IMAGES",
            "VOLUMES",
            "DELETED",
            "SNAPSHOTS",
            "CONTAINERS",
            "SYSTEM",
            "OTHER",
        ]);
        for node in &list.known.nodes {
            let Some(disk) = &node.disk else { continue };
            let sizes = [
                disk.size_bytes,
                disk.free_bytes,
                disk.reclaimable_bytes,
                disk.image_bytes,
                disk.volume_bytes,
                disk.deleted_volume_bytes,
                disk.snapshot_bytes,
                disk.container_bytes,
                disk.system_bytes,
                disk.other_bytes,
            ];
            table
                .row(Vec::from_iter([node.name.clone()].into_iter().chain(sizes.map(format_size))));
        }
        table
    })?;

    let failures = Vec::from_iter(list.known.nodes.iter().filter_map(|node| {
        Some(format!("cannot measure the disk of {}: {}", node.name, node.error.as_ref()?))
    }));
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// `pontoon node ls`.
async fn list(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<()> {
    let nodes = client.get_as::<NodeList>("/pontoon/v1/nodes").await?;
    output::print(output, nodes.document(), |_| {
        let headings = [
            "NAME",
            "STATUS",
            "AVAILABILITY",
            "ROLE",
            "MANAGER-STATUS",
            "VERSION",
            "ADDRESS",
            "PODS",
            "POD-CIDR",
            "PROGRAM",
            "PROTOCOL",
            "TUNNEL",
        ];
        let mut table = TextTable::new(&headings).with_wide_columns(6);
        for node in &nodes.known.nodes {
            table.row(cells(node));
        }
        table
    })
}

fn cells(node: &NodeSummary) -> Vec<String> {
    // Such as `Ready,DiskPressure`.
    let status = std::iter::once(&node.status).chain(&node.pressure);
    vec![
        node.name.clone(),
        Vec::from_iter(status.map(String::as_str)).join(","),
        or_dash(node.availability.as_ref()),
        node.role.clone(),
        or_dash(node.manager_status.as_ref()),
        or_dash(node.version.as_ref()),
        or_dash(node.address),
        or_dash(node.pods),
        or_dash(node.pod_cidr.as_ref()),
        or_dash(node.program.as_ref()),
        or_dash(node.protocol),
        or_dash(node.tunnel.as_ref()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_old_data_of_volumes_that_left_the_node_is_named() {
        let volume = |[name, node, copy_node, purpose]: [&str; 4]| -> Volume {
            let copies = json!([{"node": copy_node, "purpose": purpose}]);
            serde_json::from_value(json!({"name": name, "node": node, "copies": copies})).unwrap()
        };
        let volumes = [
            ["recovered", "a", "b", "former"],
            ["stayed", "b", "b", "former"],
            ["scheduled", "a", "b", "schedule"],
            ["unrelated", "a", "c", "former"],
        ]
        .map(volume);

        assert!(former_data_note("b", &volumes).contains("it has snapshots of recovered. "));
        assert!(former_data_note("b", &volumes[1..]).contains("within a few minutes"));
    }
}
