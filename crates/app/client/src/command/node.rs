//! `pontoon node`.

mod drain;
mod label;
mod membership;
mod previous_release;
mod recover;

use pontoon_admin_types::cluster::nodes::{NodeList, NodeSummary, Role};
use pontoon_admin_types::data::disks::DiskList;
use pontoon_http::percent::encode;
use pontoon_units::format_size;

use crate::cli::{ClusterCommand, Global, NodeCommand, OutputFormat};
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
            let node = client.get(&object_path(&name)).await;
            let node = node.map_err(explain_not_found("node", &name, "node ls"))?;
            let output =
                if output == OutputFormat::Json { OutputFormat::Json } else { OutputFormat::Yaml };
            output::print_objects(output, node)
        }
        NodeCommand::Label { name, changes } => label::run(client, output, &name, &changes).await,
        NodeCommand::Drain { name, confirm } => {
            drain::run(client, output, &name, confirm, cluster).await
        }
        NodeCommand::Activate { name } => drain::activate(client, output, &name).await,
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

/// The node in the Kubernetes API.
fn object_path(node: &str) -> String {
    format!("/api/v1/nodes/{}", encode(node))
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
