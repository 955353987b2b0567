//! `pontoon backup rehearsal`.

use anyhow::Context;
use pontoon_model::names::{ANNOTATION_REHEARSAL, NAMESPACE_SYSTEM};
use pontoon_model::rehearsal::{Outlet, Rehearsal};
use serde_json::json;

use crate::cli::{OutputFormat, Question, RehearsalCommand};
use crate::client::DaemonClient;
use crate::output::{self, TextTable};

const NO_REHEARSAL: &str =
    "this cluster is not in a disaster recovery drill, so nothing is blocked";
const PROMOTION: &str = "This ends the drill for good, so this cluster can change the original cluster's storage and other external systems.";
const ENDED: &str = "the disaster recovery drill has ended, and nothing is blocked anymore; if backups are off, run `pontoon backup setup`";

/// Changes what the rehearsal allows if asked to, and lists that.
///
/// # Errors
/// When this node is not a manager, or there is no rehearsal to change.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: RehearsalCommand,
) -> anyhow::Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}");
    let metadata = client.get(&path).await?["metadata"].take();
    let before = metadata["annotations"][ANNOTATION_REHEARSAL].as_str().map(Rehearsal::parse);
    let (after, change) = match command {
        RehearsalCommand::Status => (before.clone(), None),
        RehearsalCommand::Allow { outlets, confirm } => {
            let effect = format!(
                "This allows {} for the rest of the drill, with the original cluster's Secrets.",
                outlets.join(", ")
            );
            (Some(before.clone().context(NO_REHEARSAL)?.allowing(outlets)), Some((confirm, effect)))
        }
        RehearsalCommand::Promote { confirm } => (None, Some((confirm, PROMOTION.to_owned()))),
    };

    // Without a change, a dry run is the same as a real one.
    if let Some((confirm, effect)) = change.filter(|_| after != before)
        && confirm.ask(output, &Question::permanent(effect))?.is_dry_run()
    {
        return Ok(());
    }
    if after != before {
        let annotations = json!({ANNOTATION_REHEARSAL: after.as_ref().map(Rehearsal::to_string)});
        let version = &metadata["resourceVersion"];
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": annotations}});
        client.merge(&path, &patch).await?;
    }

    let result = json!({"rehearsal": after.as_ref().map(Rehearsal::describe)});
    match after {
        Some(rehearsal) => output::print(output, &result, |_| table(&rehearsal)),
        None if before.is_some() => output::print_result(output, &result, ENDED),
        None => output::print_result(output, &result, NO_REHEARSAL),
    }
}

fn table(rehearsal: &Rehearsal) -> TextTable {
    let mut table = TextTable::new(&["NAME", "ALLOWED", "IF ALLOWED"]);
    for outlet in Outlet::ALL {
        let allowed = if rehearsal.allows(outlet) { "yes" } else { "no" };
        table.row([outlet.as_str(), allowed, outlet.effect()].map(str::to_owned).into());
    }
    table
}
