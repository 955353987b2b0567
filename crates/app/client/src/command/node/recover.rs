//! `pontoon node recover`. The manager chooses the sources and restores them.

use anyhow::ensure;
use pontoon_admin_types::data::lost_nodes::{LostVolume, NodeRecovery};
use pontoon_http::percent::encode;

use crate::cli::{Confirm, OutputFormat, Question};
use crate::client::{DaemonClient, Whole};
use crate::command::transfer::{run_operation, watch_stored};
use crate::command::volume::cells::{age, cell};
use crate::output::{self, TextTable};

/// # Errors
/// If the node responds, or any of its data can't be recovered.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    node: &str,
    is_off: bool,
    confirm: Confirm,
    cluster: &str,
) -> anyhow::Result<()> {
    let is_dry_run = confirm.dry_run;
    let path = format!("/pontoon/v1/nodes/{}/recover?nodeIsOff={is_off}", encode(node));
    let is_table = matches!(output, OutputFormat::Table | OutputFormat::Wide);
    if is_dry_run || is_table {
        let plan: Whole<NodeRecovery> =
            run_operation(client, &format!("{path}&dryRun=true"), String::new()).await?;
        if is_table && plan.known.volumes.is_empty() {
            output::print_line(&format!("node {node} has no data to recover"))?;
        } else {
            output::print(output, plan.document(), |_| table(&plan.known.volumes))?;
        }
        if is_dry_run {
            return check_complete(&plan.known, "can't be recovered");
        }
    }

    // The node keeps its old data as snapshots if it comes back.
    let question = Question::undoable(format!(
        "This takes node {node} out of service, and restores its data on the other nodes."
    ));
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }
    let result: Whole<NodeRecovery> =
        watch_stored(run_operation(client, &path, String::new())).await?;
    output::print_result(output, result.document(), &summary(&result.known, cluster))?;
    check_complete(&result.known, "was not recovered")
}

fn table(volumes: &[LostVolume]) -> TextTable {
    let mut table = TextTable::new(&["NAMESPACE", "NAME", "RECOVER FROM", "DATA AS OF", "AGE"]);
    for volume in volumes {
        let time = volume.source.as_ref().map(|source| source.time);
        table.row(vec![
            volume.namespace.clone(),
            volume.name.clone(),
            volume.source.as_ref().map_or_else(|| "nothing".to_owned(), ToString::to_string),
            cell(time.map(|time| format!("{time:.0}"))),
            age(time),
        ]);
    }
    table
}

fn summary(NodeRecovery { node, volumes }: &NodeRecovery, cluster: &str) -> String {
    let mut lines = Vec::new();
    for LostVolume { name, source, recovered_on, warning, .. } in volumes {
        if let (Some(source), Some(target)) = (source, recovered_on) {
            let age = age(source.time);
            lines.push(format!("recovered {name} on node {target} ({source}, {age} old)"));
        }
        lines.extend(warning.iter().map(|warning| format!("warning: {name}: {warning}")));
    }
    lines.push(format!(
        "{node} is out of service. If it comes back, run `pontoon node activate {node}{cluster}`. \
         Otherwise, remove it with `pontoon node rm {node}{cluster}`"
    ));
    lines.join("\n")
}

fn check_complete(recovery: &NodeRecovery, verdict: &str) -> anyhow::Result<()> {
    let problems = Vec::from_iter(recovery.volumes.iter().filter_map(|volume| {
        Some(format!("{} {verdict}: {}", volume.name, volume.problem.as_ref()?))
    }));
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}
