//! `pontoon traffic`: request rates, errors and latency, by app or by route.

use anyhow::ensure;
use pontoon_admin_types::services::traffic::{
    AppTraffic, MissingNode, OTHER_PATHS, RouteTraffic, TrafficReport, TrafficSeries,
    TrafficSummary, TrafficTotals,
};
use pontoon_model::stack::StackName;
use pontoon_units::format_span;

use super::namespace_choice::{Subject, choose};
use super::stack_scope;
use super::transfer::with_options;
use crate::cli::{Global, OutputFormat, StackChoice, TrafficOptions};
use crate::client::{DaemonClient, suggest_namespace};
use crate::output::{self, TextTable};

/// The most routes in a table, unless the output is wide.
const ROUTES_SHOWN: usize = 20;

pub(super) async fn run(global: &Global, options: &TrafficOptions) -> anyhow::Result<()> {
    let choice = options.choice.with_argument(&options.argument)?;
    let period = options.period();
    let client = DaemonClient::choose(global, &choice.cluster).await?;
    let ignores_project = options.all || options.host.is_some();
    let stack = choose_stack(&client, &choice, ignores_project, "traffic --all").await?;
    if stack.is_none() && options.host.is_none() && options.route.is_none() {
        return list_apps(&client, global.output, options, period).await;
    }
    let scope = TrafficScope::new(&client, &choice, stack).await?;
    let shown = show_routes(&client, global.output, &scope, options, period).await;
    shown.map_err(|error| suggest_namespace(&scope.namespace, error))
}

/// The stack of `traffic` or `requests`. A hostname may belong to any app, so it `ignores_project`.
pub(super) async fn choose_stack(
    client: &DaemonClient,
    choice: &StackChoice,
    ignores_project: bool,
    everything: &str,
) -> anyhow::Result<Option<StackName>> {
    if ignores_project && choice.stack.is_none() {
        return Ok(None);
    }
    stack_scope::for_list(client, choice, everything).await
}

/// A namespace, or one of its stacks.
pub(super) struct TrafficScope {
    pub namespace: String,
    pub stack: Option<String>,
}

impl TrafficScope {
    pub(super) async fn new(
        client: &DaemonClient,
        choice: &StackChoice,
        stack: Option<StackName>,
    ) -> anyhow::Result<Self> {
        if let Some(StackName { namespace, name }) = stack {
            return Ok(Self { namespace, stack: Some(name) });
        }
        let namespace = choose(client, &choice.namespace, Subject::Listing).await?;
        Ok(Self { namespace, stack: None })
    }
}

pub(super) fn is_table(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Table | OutputFormat::Wide)
}

pub(super) fn warn_about(MissingNode { node, error }: &MissingNode) {
    output::note(&format!("warning: requests from node {node} are missing: {error}"));
}

/// Fails after the partial result was printed, so that a script doesn't take it for the whole.
pub(super) fn require_all_nodes(missing: &[MissingNode]) -> anyhow::Result<()> {
    missing.iter().for_each(warn_about);
    let names = Vec::from_iter(missing.iter().map(|missing| missing.node.as_str()));
    ensure!(names.is_empty(), "some nodes did not respond: {}", names.join(", "));
    Ok(())
}

fn print_no_requests(options: &TrafficOptions, period: u32) -> std::io::Result<()> {
    output::print_line(&no_requests(options.route.as_deref(), period))
}

fn no_requests(route: Option<&str>, period_seconds: u32) -> String {
    let period = format_span(period_seconds.into());
    match route {
        Some(route) => format!(
            "no requests to the route {route} in the last {period}; leave out --route to list the \
             routes"
        ),
        None => format!("no requests in the last {period}"),
    }
}

async fn list_apps(
    client: &DaemonClient,
    format: OutputFormat,
    options: &TrafficOptions,
    period: u32,
) -> anyhow::Result<()> {
    let parameters = [
        ("namespace", options.choice.namespace.given.clone()),
        ("period", Some(period.to_string())),
    ];
    let path = with_options("/pontoon/v1/traffic/summary".to_owned(), &parameters);
    let summary = client.get_as::<TrafficSummary>(&path).await?;
    if summary.known.apps.is_empty() && is_table(format) {
        print_no_requests(options, period)?;
    } else {
        output::print(format, summary.document(), |_| app_table(&summary.known.apps))?;
    }
    require_all_nodes(&summary.known.missing_nodes)
}

async fn show_routes(
    client: &DaemonClient,
    format: OutputFormat,
    scope: &TrafficScope,
    options: &TrafficOptions,
    period: u32,
) -> anyhow::Result<()> {
    let parameters = [
        ("namespace", Some(scope.namespace.clone())),
        ("stack", scope.stack.clone()),
        ("period", Some(period.to_string())),
        ("host", options.host.clone()),
        ("route", options.route.clone()),
    ];
    let path = with_options("/pontoon/v1/traffic".to_owned(), &parameters);
    let response = client.get_as::<TrafficReport>(&path).await?;
    let report = &response.known;
    if !is_table(format) {
        output::print_document(format, response.document())?;
    } else if report.totals.requests == 0 {
        print_no_requests(options, period)?;
    } else {
        output::print_line(&headline(&report.totals, period))?;
        output::print_line("")?;
        let count = if format == OutputFormat::Wide { usize::MAX } else { ROUTES_SHOWN };
        output::print(format, response.document(), |_| match options.route {
            Some(_) => series_table(&report.series),
            None => route_table(report.routes.iter().take(count)),
        })?;
        match report.routes.len().saturating_sub(count) {
            0 if report.omitted_routes == 0 => {}
            0 => output::note(&format!("{} more routes; add --host", report.omitted_routes)),
            hidden => output::note(&format!("{hidden} more routes; add -o wide to see them")),
        }
    }
    require_all_nodes(&report.missing_nodes)
}

fn headline(totals: &TrafficTotals, period_seconds: u32) -> String {
    format!(
        "Last {}: {} requests ({:.1} per minute), 5xx {}, p50 {}, p95 {}",
        format_span(period_seconds.into()),
        totals.requests,
        totals.requests as f64 * 60.0 / f64::from(period_seconds),
        server_errors(totals),
        latency(totals.p50_ms),
        latency(totals.p95_ms),
    )
}

fn server_errors(totals: &TrafficTotals) -> String {
    match totals.server_errors {
        0 => "0".to_owned(),
        errors => format!("{errors} ({:.1}%)", 100.0 * errors as f64 / totals.requests as f64),
    }
}

pub(super) fn latency(milliseconds: Option<f64>) -> String {
    match milliseconds {
        None => "-".to_owned(),
        Some(time) if time < 9.95 => format!("{time:.1}ms"),
        Some(time) if time < 999.5 => format!("{time:.0}ms"),
        Some(time) => format!("{:.1}s", time / 1_000.0),
    }
}

/// The columns REQUESTS, 4XX, 5XX, P50 and P95.
fn cells(totals: &TrafficTotals) -> Vec<String> {
    vec![
        totals.requests.to_string(),
        totals.client_errors.to_string(),
        server_errors(totals),
        latency(totals.p50_ms),
        latency(totals.p95_ms),
    ]
}

fn app_table(apps: &[AppTraffic]) -> TextTable {
    let headings = ["NAMESPACE", "APP", "REQUESTS", "4XX", "5XX", "P50", "P95", "PROBLEMS"];
    let mut table = TextTable::new(&headings);
    for app in apps {
        let ingress = || format!("ingress {}", app.ingress.as_deref().unwrap_or_default());
        let names = vec![app.namespace.clone(), app.stack.clone().unwrap_or_else(ingress)];
        table.row([names, cells(&app.totals), vec![problems(app)]].concat());
    }
    table
}

fn problems(app: &AppTraffic) -> String {
    let name = |route: &RouteTraffic| match route.path.as_str() {
        OTHER_PATHS => format!("{} {OTHER_PATHS}", route.host),
        path => format!("{}{path}", route.host),
    };
    let failing = app.failing_route.iter().map(|route| format!("{} is failing", name(route)));
    let slow = app.slowest_route.iter().filter(|route| route.is_slow);
    let slow = slow.map(|route| format!("{} is slow", name(route)));
    Vec::from_iter(failing.chain(slow)).join(", ")
}

fn route_table<'r>(routes: impl Iterator<Item = &'r RouteTraffic>) -> TextTable {
    let headings = ["HOST", "ROUTE", "REQUESTS", "4XX", "5XX", "P50", "P95", "PROBLEM", "P99"];
    let mut table = TextTable::new(&headings).with_wide_columns(1);
    for route in routes {
        let problem = match (route.is_failing, route.is_slow) {
            (true, true) => "failing, slow",
            (true, false) => "failing",
            (false, true) => "slow",
            (false, false) => "",
        };
        let names = vec![route.host.clone(), route.path.clone()];
        let last = vec![problem.to_owned(), latency(route.totals.p99_ms)];
        table.row([names, cells(&route.totals), last].concat());
    }
    table
}

/// Steps without requests are left out.
fn series_table(series: &TrafficSeries) -> TextTable {
    let headings = ["TIME", "REQUESTS", "4XX", "5XX", "P50", "P95", "P99"];
    let mut table = TextTable::new(&headings).with_wide_columns(1);
    let step = jiff::SignedDuration::from_secs(series.step_seconds.into());
    let times = std::iter::successors(Some(series.start), |time| time.checked_add(step).ok());
    for (time, point) in times.zip(&series.points).filter(|(_, point)| point.requests > 0) {
        table.row([vec![time.to_string()], cells(point), vec![latency(point.p99_ms)]].concat());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_has_the_rate_the_errors_and_the_latency() {
        let totals = TrafficTotals {
            requests: 1_200,
            server_errors: 30,
            p50_ms: Some(4.26),
            p95_ms: Some(1_240.0),
            ..TrafficTotals::default()
        };
        assert_eq!(
            headline(&totals, 3_600),
            "Last 60 minutes: 1200 requests (20.0 per minute), 5xx 30 (2.5%), p50 4.3ms, p95 1.2s"
        );
    }

    #[test]
    fn the_slowest_route_is_only_a_problem_if_it_is_slow() {
        let route = |path: &str, is_slow| {
            let host = "a.test".to_owned();
            Some(RouteTraffic { host, path: path.to_owned(), is_slow, ..RouteTraffic::default() })
        };
        let mut app = AppTraffic { slowest_route: route("/", false), ..AppTraffic::default() };
        assert_eq!(problems(&app), "");
        app.failing_route = route("/pay", false);
        app.slowest_route = route("/find", true);
        assert_eq!(problems(&app), "a.test/pay is failing, a.test/find is slow");
    }

    #[test]
    fn a_route_without_requests_is_named() {
        assert!(no_requests(Some("/chekout"), 3_600).contains("route /chekout in the last 60"));
        assert_eq!(no_requests(None, 3_600), "no requests in the last 60 minutes");
    }
}
