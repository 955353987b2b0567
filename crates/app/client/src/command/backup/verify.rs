//! The output of `pontoon backup verify`.

use anyhow::ensure;
use pontoon_model::backup_moment::short_id;
use pontoon_units::format_span;
use serde_json::Value;

use crate::cli::OutputFormat;
use crate::output::{self, TextTable, text};

/// Fails unless all volumes were restored.
pub(super) fn print(output: OutputFormat, result: &Value) -> anyhow::Result<()> {
    let volumes = result["volumes"].as_array().map_or(&[][..], Vec::as_slice);
    let is_restored = |volume: &Value| volume["result"] == "restored";

    output::print(output, result, |_| {
        let mut table = TextTable::new(&["VOLUME", "NODE", "SNAPSHOT", "PROOF", "TOOK", "REMARK"]);
        for volume in volumes {
            let remark = volume["message"].as_str().filter(|_| is_restored(volume));
            table.row(vec![
                text(&volume["volume"]),
                text(&volume["node"]),
                volume["snapshot"].as_str().map_or("-", short_id).to_owned(),
                text(&volume[if is_restored(volume) { "depth" } else { "result" }]),
                volume["seconds"].as_i64().map_or_else(|| "-".to_owned(), format_span),
                remark.unwrap_or("-").to_owned(),
            ]);
        }
        table
    })?;

    let line =
        |volume: &Value| format!("{}: {}", text(&volume["volume"]), text(&volume["message"]));
    let lines = Vec::from_iter(volumes.iter().filter(|volume| !is_restored(volume)).map(line));
    ensure!(
        lines.is_empty(),
        "{} of {} volumes have not passed the test\n{}",
        lines.len(),
        volumes.len(),
        lines.join("\n")
    );
    Ok(())
}
