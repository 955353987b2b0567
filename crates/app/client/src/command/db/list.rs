//! `pontoon db ls`.

use anyhow::{Context, ensure};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::databases::{
    DatabaseList, DatabaseSummary, RecoveryWindow, StandbyState, StandbySummary,
};
use pontoon_units::format_size;
use serde::Deserialize;

use super::client::DatabaseClient;
use crate::cli::{DbListing, OutputFormat};
use crate::command::namespaces;
use crate::output::{self, TextTable, or_dash};

const HEADINGS: [&str; 8] =
    ["NAMESPACE", "STACK", "NAME", "IMAGE", "STATUS", "SIZE", "VARIABLE", "RECOVERY WINDOW"];

pub(super) async fn run(client: &DatabaseClient, listing: &DbListing) -> anyhow::Result<()> {
    let is_one_stack = !client.stack.name.is_empty();
    ensure!(
        !is_one_stack || !(listing.all || listing.all_namespaces),
        "--stack can't be combined with --all or --all-namespaces"
    );
    let scope = (!listing.all_namespaces).then_some(client.stack.namespace.as_str());
    let fetch = async |namespace: Option<&str>| client.list(namespace).await;
    let found = namespaces::list(&client.cluster, scope, "databases", fetch).await?;
    if matches!(client.output, OutputFormat::Json | OutputFormat::Yaml) {
        return output::print_document(client.output, &found.document);
    }

    let list = DatabaseList::deserialize(&found.document).context("read the manager's response")?;
    if list.databases.is_empty() {
        let place: &str = if is_one_stack { &format!(" in {}", client.stack.name) } else { "" };
        output::note(&client.advice.complete(&format!(
            "No databases found{place}. Add one with `pontoon db add postgres:17`."
        )));
        return Ok(());
    }

    let zone = TimeZone::system();
    let hidden_columns = if found.has_namespaces { 0 } else { 1 + usize::from(is_one_stack) };
    let mut table = TextTable::new(&HEADINGS[hidden_columns..]);
    for row in list.databases.iter().flat_map(|database| rows(database, &zone)) {
        table.row(row[hidden_columns..].to_vec());
    }
    output::print(client.output, &found.document, |_| table)?;

    for database in &list.databases {
        let name = match hidden_columns {
            2 => database.name.clone(),
            _ => format!("{}/{}", database.stack, database.name),
        };
        notes(&name, database, &zone)
            .iter()
            .for_each(|note| output::note(&client.advice.complete(note)));
    }
    Ok(())
}

/// The database's row, and those of its standby and its copy.
fn rows(database: &DatabaseSummary, zone: &TimeZone) -> Vec<[String; 8]> {
    let DatabaseSummary { namespace, stack, .. } = database;
    let state = match (database.is_read_only, database.is_ready) {
        (true, _) => "read-only",
        (false, true) => "ready",
        (false, false) => "not ready",
    };
    let status = match (&database.owner, &database.standby) {
        (Some(owner), _) => format!("{state}, attached from {owner}"),
        (None, Some(pair)) => format!("{state}, primary{}", on_node(&pair.primary_node)),
        (None, None) => state.to_owned(),
    };
    let recovery = match database.recovery.as_ref().map(|recovery| recovery.windows.last()) {
        Some(Some(latest)) => window(latest, zone),
        Some(None) => "waiting for the first backup".to_owned(),
        None if database.engine == "postgres" && database.owner.is_none() => "off".to_owned(),
        None => "-".to_owned(),
    };
    let size = or_dash(database.bytes.map(format_size));
    let variable = or_dash(database.variable.as_ref());

    let own =
        [namespace, stack, &database.name, &database.image, &status, &size, &variable, &recovery];
    let mut rows = vec![own.map(String::clone)];
    if let Some(pair) = &database.standby {
        let name = format!("{} (standby)", database.name);
        let status = standby_status(pair);
        let cells: [&str; 8] = [namespace, stack, &name, &database.image, &status, "-", "-", "-"];
        rows.push(cells.map(str::to_owned));
    }
    if let Some(copy) = &database.copy {
        let prefix = if copy.is_complete { "" } else { "incomplete, " };
        // The origin only names an image that differs from the database's.
        let named = copy.origin.split_once(", with the image ");
        let (origin, image) = named.unwrap_or((copy.origin.as_str(), database.image.as_str()));
        let status = format!("{prefix}{origin}");
        let cells: [&str; 8] = [namespace, stack, &copy.name, image, &status, "-", "-", "-"];
        rows.push(cells.map(str::to_owned));
    }
    rows
}

fn on_node(node: &str) -> String {
    if node.is_empty() { String::new() } else { format!(" on {node}") }
}

fn standby_status(pair: &StandbySummary) -> String {
    let state = match pair.state {
        StandbyState::StandbyDown => "down",
        StandbyState::PrimaryDown => "waiting",
        state => state.name(),
    };
    let lag = pair.lag_bytes.map(|bytes| format!(", lag {}", format_size(bytes)));
    format!("{state}, standby{}{}", on_node(&pair.standby_node), lag.unwrap_or_default())
}

/// What doesn't fit in the table.
fn notes(name: &str, database: &DatabaseSummary, zone: &TimeZone) -> Vec<String> {
    let mut notes = Vec::new();
    let recovery = database.recovery.clone().unwrap_or_default();
    for earlier in recovery.windows.iter().rev().skip(1) {
        notes.push(format!("{name} has an earlier recovery window: {}", window(earlier, zone)));
    }
    if let Some(progress) = database.standby.as_ref().and_then(|pair| pair.progress.as_ref()) {
        notes.push(format!("the standby of {name}: {progress}"));
    }
    if let Some(limit) = database.memory_bytes {
        notes.push(format!("{name} has a memory limit of {}", format_size(limit)));
    }
    if !database.settings.is_empty() {
        let settings = database.settings.iter().map(|(name, value)| format!("{name}={value}"));
        notes.push(format!("{name} runs with {}", Vec::from_iter(settings).join(" ")));
    }
    if let Some(undo) = &database.undo {
        notes.push(format!("`pontoon db undo` returns {name} to {undo}"));
    }
    for problem in database.problems.iter().chain(&recovery.problem) {
        notes.push(format!("warning: {name}: {problem}"));
    }
    notes
}

/// Rounds inwards, so that `--time` accepts both ends as they are printed.
fn window(window: &RecoveryWindow, zone: &TimeZone) -> String {
    let local = |time: Timestamp| time.to_zoned(zone.clone()).strftime("%F %T%:z").to_string();
    let from = window.from.checked_add(SignedDuration::from_nanos(999_999_999));
    let from = from.unwrap_or(window.from).min(window.until);
    format!("{} to {}", local(from), local(window.until))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_of_a_pair_has_a_row_with_its_role() {
        let standby = Some(StandbySummary {
            state: StandbyState::Ready,
            primary_node: "a".to_owned(),
            standby_node: "b".to_owned(),
            lag_bytes: Some(120),
            ..StandbySummary::default()
        });
        let database = DatabaseSummary { is_ready: true, standby, ..DatabaseSummary::default() };

        let rows = rows(&database, &TimeZone::UTC);

        assert_eq!(rows[0][4], "ready, primary on a");
        assert_eq!(rows[1][4], format!("ready, standby on b, lag {}", format_size(120)));
    }

    #[test]
    fn a_window_is_local_and_rounded_inwards() {
        let from = "2027-01-02T10:00:00.2Z".parse().unwrap();
        let until = "2027-01-03T14:02:30.9Z".parse().unwrap();
        assert_eq!(
            window(&RecoveryWindow { from, until }, &TimeZone::fixed(jiff::tz::offset(1))),
            "2027-01-02 11:00:01+01:00 to 2027-01-03 15:02:30+01:00"
        );
    }
}
