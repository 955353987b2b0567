//! `pontoon problems` and `pontoon changes`.

use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::services::history::{
    ChangeList, ListedProblem, ListedSubject, ProblemList,
};
use pontoon_http::percent::encode;
use serde_json::json;

use crate::cli::{Global, HistoryOptions, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, age, text};

const CHANGES_DEFAULT: SignedDuration = SignedDuration::from_hours(24);

fn path(list: &str, options: &HistoryOptions, since: Option<Timestamp>) -> String {
    let given =
        [options.namespace.clone(), options.name.clone(), since.map(|time| time.to_string())];
    let [namespace, name, time] = given.map(|value| encode(&value.unwrap_or_default()));
    format!("/pontoon/v1/{list}?namespace={namespace}&name={name}&since={time}")
}

fn is_table(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Table | OutputFormat::Wide)
}

fn print_empty(list: &str, since: Option<Timestamp>) -> anyhow::Result<()> {
    let when = since
        .map_or("now; --since lists earlier ones".to_owned(), |time| format!("since {time:.0}"));
    Ok(output::print_line(&format!("no {list} {when}"))?)
}

fn name(ListedSubject { kind, title, .. }: &ListedSubject) -> String {
    match kind.as_str() {
        "Node" | "Stack" => format!("{} {title}", kind.to_lowercase()),
        "PersistentVolumeClaim" => format!("volume {title}"),
        _ => title.clone(),
    }
}

pub(super) async fn problems(global: &Global, options: &HistoryOptions) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, &options.cluster).await?;
    let list = client.get_as::<ProblemList>(&path("problems", options, options.since)).await?;
    if list.known.problems.is_empty() && is_table(global.output) {
        // An outdated empty list must not read as an all-clear.
        if let Some(warning) = &list.known.warning {
            anyhow::bail!("{warning}");
        }
        return print_empty("problems", options.since);
    }
    output::print(global.output, list.document(), |_| problem_table(&list.known.problems))
}

fn problem_table(problems: &[ListedProblem]) -> TextTable {
    let headings = ["NAMESPACE", "NAME", "PROBLEM", "BEGAN", "STATE", "CAUSE", "KIND", "SINCE"];
    let mut table = TextTable::new(&headings).with_wide_columns(2);
    let now = Timestamp::now();
    for problem in problems {
        let since = json!(problem.since);
        let state = match problem.ended {
            Some(end) => format!("over after {}", age(&since, end)),
            None if problem.is_recovering => "recovering".to_owned(),
            None if problem.silenced_until.is_some() => "silenced".to_owned(),
            None => problem.severity.clone(),
        };
        // A problem that could not be recorded may have only the time of this request.
        let began = match problem.id == 0 && problem.since == Some(problem.opened) {
            true => "unknown".to_owned(),
            false => format!("{} ago", age(&since, now)),
        };
        table.row(vec![
            problem.subject.namespace.clone(),
            name(&problem.subject),
            problem.verdict.clone(),
            began,
            state,
            problem.cause.clone(),
            problem.subject.kind.clone(),
            text(&since),
        ]);
    }
    table
}

pub(super) async fn changes(global: &Global, options: &HistoryOptions) -> anyhow::Result<()> {
    let since = options.since.unwrap_or_else(|| Timestamp::now() - CHANGES_DEFAULT);
    let client = DaemonClient::choose(global, &options.cluster).await?;
    let list = client.get_as::<ChangeList>(&path("changes", options, Some(since))).await?;
    if list.known.changes.is_empty() && is_table(global.output) {
        return print_empty("changes", Some(since));
    }

    output::print(global.output, list.document(), |_| {
        let mut table =
            TextTable::new(&["TIME", "NAMESPACE", "NAME", "CHANGE", "KIND"]).with_wide_columns(1);
        for change in &list.known.changes {
            table.row(vec![
                change.at.to_string(),
                change.subject.namespace.clone(),
                name(&change.subject),
                change.what.clone(),
                change.subject.kind.clone(),
            ]);
        }
        table
    })
}
