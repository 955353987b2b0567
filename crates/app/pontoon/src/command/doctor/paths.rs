//! What `pontoon doctor` shows on a member: the paths between the nodes.

use std::collections::BTreeMap;

use pontoon_admin_types::cluster::status::Status;
use pontoon_diagnosis::State;
use pontoon_diagnosis::paths::fold;
use pontoon_diagnosis::words::clause;
use pontoon_join::doctor::{Finding, Verdict};
use pontoon_model::node_paths::{PathSurvey, rank};
use pontoon_model::paths::{PathRoute, PathState, PathStatus};
use serde_json::{Value, json};

use crate::cli::OutputFormat;
use crate::client::DaemonClient;
use crate::output::{self, TextTable, or_dash, text};

/// The check that has all paths in JSON.
const CHECK: &str = "paths";
/// The most rows without `--output wide`: all paths of six nodes.
const ROWS_MAX: usize = 30;

struct Path<'s> {
    from: &'s str,
    to: &'s str,
    status: &'s PathStatus,
}

/// An empty survey if the server is not a member, or its daemon measures no paths.
pub(super) async fn survey(client: &DaemonClient, status: &Status) -> PathSurvey {
    if status.paths.as_ref().is_none_or(BTreeMap::is_empty) {
        return PathSurvey::default();
    }

    let answer = client.get("/pontoon/v1/paths").await;
    answer.and_then(|survey| Ok(serde_json::from_value(survey)?)).unwrap_or_else(|error| {
        PathSurvey { failure: Some(format!("{error:#}")), ..PathSurvey::default() }
    })
}

/// The state of all paths, the causes of the bad ones, and what is missing from the survey.
pub(super) fn findings(survey: &PathSurvey) -> Vec<Finding> {
    let finding = |check: &str, result, detail| Finding { check: check.to_owned(), result, detail };
    let mut findings =
        Vec::from_iter(summary(survey).map(|(result, detail)| finding(CHECK, result, detail)));

    let reports = survey.answers.iter();
    let reports = reports.filter_map(|(node, answer)| Some((node.clone(), answer.report.clone()?)));
    for problem in fold(&BTreeMap::from_iter(reports), |_| true) {
        let is_cut = problem.finding.state == State::Failing;
        let result = if is_cut { Verdict::Failed } else { Verdict::Warning };
        findings.push(finding("bad path", result, clause(&problem.finding.cause.sentence())));
    }

    let errors = survey.errors.iter().map(|(node, why)| (node.as_str(), why));
    for (node, why) in errors.chain(survey.failure.iter().map(|why| ("others", why))) {
        let detail = format!("unknown: {why}");
        findings.push(finding(&format!("paths of {node}"), Verdict::Warning, detail));
    }
    findings
}

fn summary(survey: &PathSurvey) -> Option<(Verdict, String)> {
    let peers = survey.answers.values().map(|answer| answer.total).max()?;
    let paths = worst_first(survey);
    let [up, down, unmeasured] = [PathState::Up, PathState::Down, PathState::Unmeasured]
        .map(|state| paths.iter().filter(|path| path.status.state == state).count());
    let unlisted = peers.saturating_add(1).saturating_mul(peers).saturating_sub(paths.len());

    let counts =
        [(down, "down"), (up, "up"), (unmeasured, "not measured"), (unlisted, "not listed")];
    let present = counts.iter().filter(|(count, _)| *count > 0);
    let detail = Vec::from_iter(present.map(|(count, state)| format!("{count} {state}")));

    let result = match (down, up) {
        (0, 0) => Verdict::Skipped,
        (0, _) => Verdict::Ok,
        _ => Verdict::Failed,
    };
    Some((result, detail.join(", ")))
}

/// Adds the paths to their check, among the JSON of all checks.
pub(super) fn attach(checks: &mut Value, survey: &PathSurvey) {
    let mut checks = checks.as_array_mut().into_iter().flatten();
    if let Some(check) = checks.find(|check| check["check"] == CHECK) {
        check["paths"] = worst_first(survey).iter().map(Path::to_json).collect();
    }
}

/// Prints the paths below the table of checks.
pub(super) fn print(format: OutputFormat, survey: &PathSurvey) -> anyhow::Result<()> {
    let paths = worst_first(survey);
    let shown = match format {
        OutputFormat::Table => paths.len().min(ROWS_MAX),
        OutputFormat::Wide => paths.len(),
        OutputFormat::Json | OutputFormat::Yaml => 0,
    };
    if shown == 0 {
        return Ok(());
    }

    let headings = ["FROM", "TO", "STATE", "ROUTE", "ROUND TRIP", "MTU", "ADDRESS"];
    let mut table = TextTable::new(&headings).with_wide_columns(1);
    for path in &paths[..shown] {
        table.row(path.cells());
    }

    output::print_line("")?;
    output::print(format, &Value::Null, |_| table)?;
    if shown < paths.len() {
        output::note(&format!("`--output wide` shows {} more paths", paths.len() - shown));
    }
    Ok(())
}

fn worst_first(survey: &PathSurvey) -> Vec<Path<'_>> {
    let mut paths = Vec::new();
    for (from, answer) in &survey.answers {
        paths.extend(answer.paths.iter().map(|(to, status)| Path { from, to, status }));
    }
    paths.sort_by_key(|path| rank(path.status));
    paths
}

impl Path<'_> {
    fn to_json(&self) -> Value {
        let mut path = json!(self.status);
        path["from"] = json!(self.from);
        path["to"] = json!(self.to);
        path
    }

    fn cells(&self) -> Vec<String> {
        let status = self.status;
        let relay = status.relay.as_ref().map(|relay| format!(" via {relay}")).unwrap_or_default();
        let remark = if status.is_narrow { " (narrow)" } else { "" };
        // The state is that of VXLAN, and a route is direct only while its own probes pass.
        let state = match (status.state, status.route) {
            (PathState::Down, PathRoute::Direct) => "overlay down".to_owned(),
            (state, _) => text(&json!(state)),
        };

        vec![
            self.from.to_owned(),
            self.to.to_owned(),
            state,
            format!("{}{relay}", text(&json!(status.route))),
            or_dash(status.round_trip_ms.map(|millis| format!("{millis:.1} ms"))),
            or_dash(status.mtu.map(|mtu| format!("{mtu}{remark}"))),
            or_dash(status.address),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_route_is_not_called_down_with_the_overlay() {
        for (route, state) in [("direct", "overlay down"), ("vxlan", "down")] {
            let status = json!({"state": "down", "route": route, "isNarrow": false});
            let status = &serde_json::from_value(status).unwrap();
            assert_eq!(Path { from: "a", to: "b", status }.cells()[2..4], [state, route]);
        }
    }

    #[test]
    fn a_path_that_is_down_fails_the_check() {
        for (state, result, detail) in [
            ("up", Verdict::Ok, "1 up, 1 not listed"),
            ("down", Verdict::Failed, "1 down, 1 not listed"),
            ("unmeasured", Verdict::Skipped, "1 not measured, 1 not listed"),
        ] {
            let paths = json!({"b": {"state": state, "route": "vxlan", "isNarrow": false}});
            let survey = json!({"answers": {"a": {"paths": paths, "total": 1}}});
            let survey = serde_json::from_value(survey).unwrap();
            assert_eq!(summary(&survey), Some((result, detail.to_owned())));
        }
    }
}
