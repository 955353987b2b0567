//! `pontoon problems` and `pontoon changes`.

use jiff::{SignedDuration, Timestamp};
use pontoon_http::percent::encode;
use serde_json::Value;

use crate::cli::{Global, HistoryOptions, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, age, text};

const CHANGES_DEFAULT: SignedDuration = SignedDuration::from_hours(24);

/// Prints a list as a table, or says that it is empty.
async fn print(
    global: &Global,
    options: &HistoryOptions,
    (list, since): (&str, Option<Timestamp>),
    table: impl FnOnce(&[Value]) -> TextTable,
) -> anyhow::Result<()> {
    let given =
        [options.namespace.clone(), options.name.clone(), since.map(|time| time.to_string())];
    let [namespace, name, time] = given.map(|value| encode(&value.unwrap_or_default()));
    let client = DaemonClient::choose(global, &options.cluster).await?;
    let all = client
        .get(&format!("/pontoon/v1/{list}?namespace={namespace}&name={name}&since={time}"))
        .await?;

    let rows = all[list].as_array().map_or(&[][..], Vec::as_slice);
    if rows.is_empty() && matches!(global.output, OutputFormat::Table | OutputFormat::Wide) {
        // An outdated empty list must not read as an all-clear.
        if let Some(warning) = all["warning"].as_str() {
            anyhow::bail!("{warning}");
        }
        let when = since.map_or("now; --since lists earlier ones".to_owned(), |time| {
            format!("since {time:.0}")
        });
        return Ok(output::print_line(&format!("no {list} {when}"))?);
    }
    output::print(global.output, &all, |_| table(rows))
}

fn name(row: &Value) -> String {
    match text(&row["kind"]).as_str() {
        kind @ ("Node" | "Stack") => format!("{} {}", kind.to_lowercase(), text(&row["title"])),
        "PersistentVolumeClaim" => format!("volume {}", text(&row["title"])),
        _ => text(&row["title"]),
    }
}

pub(super) async fn problems(global: &Global, options: &HistoryOptions) -> anyhow::Result<()> {
    let table = |problems: &[Value]| {
        let headings = ["NAMESPACE", "NAME", "PROBLEM", "BEGAN", "STATE", "CAUSE", "KIND", "SINCE"];
        let (mut table, now) = (TextTable::new(&headings).with_wide_columns(2), Timestamp::now());
        for problem in problems {
            let end = problem["ended"].as_str().and_then(|time| time.parse().ok());
            let state = match end {
                Some(end) => format!("over after {}", age(&problem["since"], end)),
                None if problem["isRecovering"] == true => "recovering".to_owned(),
                None if problem["silencedUntil"].is_string() => "silenced".to_owned(),
                None => text(&problem["severity"]),
            };
            let [namespace, verdict, cause, kind, since] =
                ["namespace", "verdict", "cause", "kind", "since"]
                    .map(|field| text(&problem[field]));
            // A problem that could not be recorded may have only the time of this request.
            let began = match problem["id"] == 0 && problem["since"] == problem["opened"] {
                true => "unknown".to_owned(),
                false => format!("{} ago", age(&problem["since"], now)),
            };
            table.row(vec![namespace, name(problem), verdict, began, state, cause, kind, since]);
        }
        table
    };
    print(global, options, ("problems", options.since), table).await
}

pub(super) async fn changes(global: &Global, options: &HistoryOptions) -> anyhow::Result<()> {
    let table = |changes: &[Value]| {
        let mut table =
            TextTable::new(&["TIME", "NAMESPACE", "NAME", "CHANGE", "KIND"]).with_wide_columns(1);
        for change in changes {
            let [at, namespace, what, kind] =
                ["at", "namespace", "what", "kind"].map(|field| text(&change[field]));
            table.row(vec![at, namespace, name(change), what, kind]);
        }
        table
    };
    let since = options.since.unwrap_or_else(|| Timestamp::now() - CHANGES_DEFAULT);
    print(global, options, ("changes", Some(since)), table).await
}
