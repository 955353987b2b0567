//! `pontoon backup status`, and the line about backups in `pontoon status`.

use std::process::ExitCode;

use jiff::Timestamp;
use pontoon_model::backups::{JOB_CHECK, JOB_CLUSTER, JOB_IMAGES, JOB_NODE_PREFIX, JOB_PRUNE};
use pontoon_units::format_size;
use serde_json::{Value, json};

use crate::cli::OutputFormat;
use crate::output::{self, TextTable, age, text};

/// The most users that a cell names.
const USERS_MAX: usize = 2;

/// Whether the status has only the volumes of the user's namespaces.
fn is_partial(status: &Value) -> bool {
    status["partial"] == true
}

/// The line in `pontoon status`.
pub(crate) fn summary(backups: &Value) -> String {
    let target = text(&backups["target"]);
    let (state, advice) = match (backups["enabled"] == true, &backups["last"]) {
        (true, _) if is_partial(backups) => match backups["unsaved"].as_u64().unwrap_or(0) {
            0 => ("on".to_owned(), ""),
            1 => ("on, but 1 of your volumes is not saved".to_owned(), ""),
            count => (format!("on, but {count} of your volumes are not saved"), ""),
        },
        (false, _) if is_partial(backups) => {
            ("off".to_owned(), "; an administrator can turn them on")
        }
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
        (false, _) if backups["isRehearsal"] == true => (
            "off in this rehearsal".to_owned(),
            "; backups need another target, or `pontoon backup rehearsal promote`",
        ),
        (false, _) => ("off".to_owned(), "; `pontoon backup setup` turns them on"),
    };
    let note = backups["note"].as_str().map(|note| format!("; {note}"));
    let paths = match backups["unsavedPaths"].as_u64().filter(|_| backups["enabled"] == true) {
        None | Some(0) => String::new(),
        Some(1) => "; 1 writable path is not saved".to_owned(),
        Some(count) => format!("; {count} writable paths are not saved"),
    };
    format!("{state}{paths}{}{advice}", note.unwrap_or_default())
}

/// Prints the status. The exit code says whether there is a problem.
pub(super) fn print(output: OutputFormat, status: &Value) -> anyhow::Result<ExitCode> {
    let code =
        if items(&status["problems"]).is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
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
        ]);
        if !is_partial(status) {
            lines.push(("Pruned", maintenance(&jobs[JOB_PRUNE])));
            lines.push(("Checked", maintenance(&jobs[JOB_CHECK])));
        }
    }
    for (label, field) in
        [("Exposure", "exposure"), ("Advice", "offers"), ("Note", "gaps"), ("Problem", "problems")]
    {
        lines.extend(items(&status[field]).iter().map(|line| (label, text(line))));
    }
    for (label, line) in lines {
        output::print_line(&format!("{label:<10}{line}"))?;
    }

    if status["enabled"] == true || !items(&status["volumes"]).is_empty() {
        output::print_line("")?;
        output::print(output, status, table)?;
    }
    print_paths(output, status).map(|()| code)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Prints the writable paths that no backup has.
fn print_paths(output: OutputFormat, status: &Value) -> anyhow::Result<()> {
    let is_shown = |path: &&Value| output == OutputFormat::Wide || path["state"] != "scratch";
    let paths: Vec<&Value> = items(&status["paths"]).iter().filter(is_shown).collect();
    if paths.is_empty() {
        return Ok(());
    }

    output::print_line("")?;
    output::print(output, status, |_| {
        let headings = ["WRITABLE PATH", "NODE", "KIND", "USED BY", "STATE", "MOUNTED AT"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for path in &paths {
            let [name, node] = [&path["path"], &path["node"]].map(text);
            let [kind, state] = [&path["kind"], &path["state"]].map(words);
            table.row(vec![
                name,
                node,
                kind,
                some_of(&path["users"]),
                state,
                some_of(&path["targets"]),
            ]);
        }
        table
    })?;

    let mistake =
        |path: &&Value| Some(format!("{}: {}", text(&path["path"]), path["mistake"].as_str()?));
    let advice = status["advice"].as_str().map(str::to_owned);
    for line in paths.iter().filter_map(mistake).chain(advice) {
        output::note(&output::one_line(&line));
    }
    Ok(())
}

/// The kind or the state of a path.
fn words(value: &Value) -> String {
    match value.as_str().unwrap_or_default() {
        "anonymous" => "anonymous volume",
        "image" => "image's VOLUME",
        "share" => "NFS share",
        "unknown" => "-",
        "notSaved" => "not saved",
        "optedOut" => "opted out",
        other => other,
    }
    .to_owned()
}

/// Such as `web, worker, +3`.
fn some_of(names: &Value) -> String {
    let names = items(names);
    let more = (names.len() > USERS_MAX).then(|| format!("+{}", names.len() - USERS_MAX));
    let shown: Vec<String> = names.iter().take(USERS_MAX).map(text).chain(more).collect();
    if shown.is_empty() { "-".to_owned() } else { shown.join(", ") }
}

/// The last test restore of a volume, such as `3d ago in 40s, healthy`.
fn last_restore(record: &Value) -> String {
    match (&record["restored"], record["seconds"].as_u64()) {
        _ if record["failure"].is_object() => "failed".to_owned(),
        (time, Some(seconds)) if time.is_string() => {
            let took = match seconds {
                ..120 => format!("{seconds}s"),
                _ => format!("{}m", seconds.div_ceil(60)),
            };
            let later = if record["skipped"].is_string() { "; then skipped" } else { "" };
            format!(
                "{} ago in {took}, {}{later}",
                age(time, Timestamp::now()),
                text(&record["depth"])
            )
        }
        _ if record["skipped"].is_string() => "skipped".to_owned(),
        _ => "-".to_owned(),
    }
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
    let headings =
        ["CONTENT", "NODE", "LAST BACKUP", "SIZE", "LAST RESTORE", "STATE", "SNAPSHOT", "USED BY"];
    let mut table = TextTable::new(&headings).with_wide_columns(2);
    let mut row = |content: String, about: &Value, record: &Value, state: String| {
        let has_snapshot = record["snapshot"].is_string();
        let time = if has_snapshot { &record["succeeded"] } else { &Value::Null };
        let size = size(if has_snapshot { &record["bytes"] } else { &Value::Null });
        table.row(vec![
            content,
            text(&about["node"]),
            age(time, Timestamp::now()),
            size,
            last_restore(&about["restore"]),
            state,
            text(&record["snapshot"]),
            some_of(&about["users"]),
        ]);
    };

    if status["enabled"] == true && !is_partial(status) {
        let cluster = &status["jobs"][JOB_CLUSTER];
        row(JOB_CLUSTER.to_owned(), &Value::Null, cluster, state(cluster, status));
        for (job, record) in status["jobs"].as_object().into_iter().flatten() {
            let node =
                job.strip_prefix(JOB_NODE_PREFIX).map(|node| format!("containers of {node}"));
            let content = node.or_else(|| (job == JOB_IMAGES).then(|| job.clone()));
            let has_any = record["snapshot"].is_string() || record["failure"].is_object();
            if let Some(content) = content.filter(|_| has_any) {
                let about = json!({"node": job.strip_prefix(JOB_NODE_PREFIX)});
                row(content, &about, record, state(record, status));
            }
        }
    }

    for volume in status["volumes"].as_array().into_iter().flatten() {
        let claim = || format!("{}/{}", text(&volume["namespace"]), text(&volume["claim"]));
        let name = volume["dockerName"].as_str().map_or_else(claim, str::to_owned);
        row(name, volume, &volume["record"], volume_state(volume, status));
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
        _ if record["failure"]["kind"] == "damaged" => "damaged".to_owned(),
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
    use super::*;

    #[test]
    fn a_rehearsal_is_not_told_to_turn_backups_on() {
        let line = summary(&json!({"enabled": false, "target": "/b", "isRehearsal": true}));
        assert!(line.contains("rehearsal promote") && !line.contains("backup setup"), "{line}");
    }

    #[test]
    fn an_earlier_pass_does_not_hide_a_skipped_test() {
        let record = json!({"restored": Timestamp::now(), "seconds": 1, "skipped": "no room"});
        assert!(last_restore(&record).ends_with("; then skipped"));
    }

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
