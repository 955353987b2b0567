//! The output of `pontoon backup verify`.

use anyhow::ensure;
use pontoon_admin_types::data::backups::{Verification, VerifiedVolume};
use pontoon_backup_types::moment::short_id;
use pontoon_units::format_span;

use crate::cli::OutputFormat;
use crate::client::Whole;
use crate::command::volume::cells::cell;
use crate::output::{self, TextTable};

/// Fails unless everything was restored.
pub(super) fn print(output: OutputFormat, result: &Whole<Verification>) -> anyhow::Result<()> {
    let volumes =
        &Vec::from_iter(result.known.cluster.iter().chain(&result.known.volumes).cloned());
    let is_restored = |volume: &VerifiedVolume| volume.result == "restored";

    output::print(output, result.document(), |_| {
        let mut table = TextTable::new(&["VOLUME", "NODE", "SNAPSHOT", "PROOF", "TOOK", "REMARK"]);
        for volume in volumes {
            let remark = volume.message.as_deref().filter(|_| is_restored(volume));
            table.row(vec![
                volume.volume.clone(),
                cell(volume.node.as_ref()),
                volume.snapshot.as_deref().map_or("-", short_id).to_owned(),
                if is_restored(volume) {
                    cell(volume.depth.as_ref())
                } else {
                    volume.result.clone()
                },
                cell(volume.seconds.map(u64::cast_signed).map(format_span)),
                remark.unwrap_or("-").to_owned(),
            ]);
        }
        table
    })?;

    let line =
        |volume: &VerifiedVolume| format!("{}: {}", volume.volume, cell(volume.message.as_ref()));
    let lines = Vec::from_iter(volumes.iter().filter(|volume| !is_restored(volume)).map(line));
    ensure!(
        lines.is_empty(),
        "{} of {} backups could not be verified\n{}",
        lines.len(),
        volumes.len(),
        lines.join("\n")
    );
    Ok(())
}
