//! `pontoon backup status`, and the line about backups in `pontoon status`.

use std::process::ExitCode;

use jiff::Timestamp;
use pontoon_model::backups::{JOB_CHECK, JOB_CLUSTER, JOB_IMAGES, JOB_NODE_PREFIX, JOB_PRUNE};
use pontoon_units::format_size;
use serde_json::Value;

use crate::cli::OutputFormat;
use crate::output::{self, TextTable, age, text};

/// The line in `pontoon status`.
pub(crate) fn summary(backups: &Value) -> String {
    let target = text(&backups["target"]);
    let (state, advice) = match (backups["enabled"] == true, &backups["last"]) {
        (true, Value::Null) => (format!("none yet in {target}"), ""),
        (true, last) => {
            let age = age(last, Timestamp::now());
            let incomplete = |volumes: &str| {
                format!("incomplete in {target}: the state is {age} old, but {volumes} not saved")
            };
            let state = match backups["unsaved"].as_u64().unwrap_or(0) {
                0 => format!("{age} old: {target}"),
                1 => incomplete("1 volume is"),
                count => incomplete(&format!("{count} volumes are")),
            };
            (state, "")
        }
        (false, _) if backups["target"].is_null() => {
            ("none".to_owned(), "; `pontoon backup setup TARGET` starts them")
        }
        (false, _) => ("off".to_owned(), "; `pontoon backup setup` turns them on"),
    };
    let note = backups["note"].as_str().map(|note| format!("; {note}"));
    format!("{state}{}{advice}", note.unwrap_or_default())
}

/// Prints the status. The exit code says whether there is a problem.
pub(super) fn print(output: OutputFormat, status: &Value) -> anyhow::Result<ExitCode> {
    let problems = status["problems"].as_array().map_or(&[][..], Vec::as_slice);
    let code = if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
        return output::print_document(output, status).map(|()| code);
    }

    let mut lines = vec![("Backups", summary(status))];
    if status["enabled"] == true {
        let (settings, jobs) = (&status["settings"], &status["jobs"]);
        let next = text(&status["next"]).parse::<Timestamp>().unwrap_or_default();
        lines.extend([
            ("Schedule", format!("{}; next on {}", schedule(settings), next.strftime("%F %R UTC"))),
            ("Kept", retention(&settings["keep"])),
            ("Pruned", maintenance(&jobs[JOB_PRUNE])),
            ("Checked", maintenance(&jobs[JOB_CHECK])),
        ]);
    }
    lines.extend(problems.iter().map(|problem| ("Problem", text(problem))));
    for (label, line) in lines {
        output::print_line(&format!("{label:<10}{line}"))?;
    }

    if status["enabled"] == true || status["volumes"].as_array().is_some_and(|all| !all.is_empty())
    {
        output::print_line("")?;
        output::print(output, status, table)?;
    }
    Ok(code)
}

/// When a prune or a check last succeeded.
fn maintenance(record: &Value) -> String {
    match &record["succeeded"] {
        Value::Null => "not yet".to_owned(),
        time => {
            format!("{} ago; {} at the target", age(time, Timestamp::now()), size(&record["bytes"]))
        }
    }
}

fn table(status: &Value) -> TextTable {
    let mut table = TextTable::new(&["CONTENT", "LAST BACKUP", "SNAPSHOT", "SIZE", "STATE"]);
    let mut row = |content: String, record: &Value, state: String| {
        let has_snapshot = record["snapshot"].is_string();
        let time = if has_snapshot { &record["succeeded"] } else { &Value::Null };
        let size = size(if has_snapshot { &record["bytes"] } else { &Value::Null });
        table.row(vec![
            content,
            age(time, Timestamp::now()),
            text(&record["snapshot"]),
            size,
            state,
        ]);
    };

    if status["enabled"] == true {
        let cluster = &status["jobs"][JOB_CLUSTER];
        row(JOB_CLUSTER.to_owned(), cluster, state(cluster, status));
        for (job, record) in status["jobs"].as_object().into_iter().flatten() {
            let node =
                job.strip_prefix(JOB_NODE_PREFIX).map(|node| format!("containers of {node}"));
            let content = node.or_else(|| (job == JOB_IMAGES).then(|| job.clone()));
            let has_any = record["snapshot"].is_string() || record["failure"].is_object();
            if let Some(content) = content.filter(|_| has_any) {
                row(content, record, state(record, status));
            }
        }
    }

    for volume in status["volumes"].as_array().into_iter().flatten() {
        let claim = || format!("{}/{}", text(&volume["namespace"]), text(&volume["claim"]));
        let name = volume["dockerName"].as_str().map_or_else(claim, str::to_owned);
        row(name, &volume["record"], volume_state(volume, status));
    }
    table
}

fn volume_state(volume: &Value, status: &Value) -> String {
    let record = &volume["record"];
    let skipped = record["skipped"].as_str().filter(|_| status["enabled"] == true);
    match (volume["protection"].as_str(), skipped) {
        (Some("optedOut"), _) => "opted out".to_owned(),
        (Some("copies"), _) => "only copied".to_owned(),
        (Some("backups"), Some(why)) => format!("skipped: {why}"),
        (Some("backups"), None) => state(record, status),
        (_, Some(why)) => format!("unprotected: {why}"),
        (_, None) => "unprotected".to_owned(),
    }
}

/// How a job stands in the present round.
fn state(record: &Value, status: &Value) -> String {
    let time = |value: &Value| value.as_str().and_then(|text| text.parse::<Timestamp>().ok());
    match record["failure"]["attempts"].as_u64() {
        Some(1) => "failed".to_owned(),
        Some(attempts) => format!("failed {attempts} times"),
        None if time(&record["succeeded"]) >= time(&status["round"]) => "saved".to_owned(),
        None => "pending".to_owned(),
    }
}

/// Such as `every 6h`.
pub(super) fn schedule(settings: &Value) -> String {
    let seconds = settings["everySeconds"].as_u64().unwrap_or(0);
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let (unit, size) =
        units.into_iter().find(|(_, size)| seconds.is_multiple_of(*size)).unwrap_or(("s", 1));
    format!("every {}{unit}", seconds / size)
}

/// Such as `the last 5, 14 daily, 12 monthly`.
pub(super) fn retention(keep: &Value) -> String {
    let count = |rule: &str| keep[rule].as_u64().unwrap_or(0);
    let periods =
        ["hourly", "daily", "weekly", "monthly"].into_iter().filter(|rule| count(rule) > 0);
    let periods: String = periods.map(|rule| format!(", {} {rule}", count(rule))).collect();
    format!("the last {}{periods}", count("last").max(1))
}

pub(super) fn size(bytes: &Value) -> String {
    bytes.as_u64().map_or_else(|| "-".to_owned(), format_size)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_recent_state_does_not_hide_unsaved_volumes() {
        let line = |unsaved: u32| {
            let last = Timestamp::now();
            summary(&json!({"enabled": true, "target": "/b", "last": last, "unsaved": unsaved}))
        };
        assert!(line(0).ends_with(" old: /b"));
        assert!(line(2).starts_with("incomplete") && line(2).ends_with("2 volumes are not saved"));
    }
}
