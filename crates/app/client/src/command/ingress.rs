//! `pontoon ingress`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_admin_types::services::ingress::{HostCertificate, HostList, ListedHost, ListedRoute};
use pontoon_admin_types::services::traffic::{LoggedRequest, RequestList};
use serde_json::{Value, json};

use super::requests::{follow, warn_if_log_is_off};
use super::traffic::warn_about;
use super::transfer::with_options;
use crate::cli::{ClusterCommand, Global, IngressCommand, IngressLogs, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, text};

/// The most hosts that are named before a problem.
const NAMES_MAX: usize = 3;
const UNREAD_LABELS: &str = "Traefik's labels have no effect because Traefik isn't running on port 80 in this cluster. \
     To have the built-in proxy use these labels, run `pontoon settings set \
     ingress-traefik-labels=true`";
const UNSERVED: &str = "not served: the built-in proxy doesn't serve this Ingress. Check its ingress class, \
                        and that the `ingress` setting is true";

/// # Errors
/// When hosts are listed on a worker, or the user may not read all logs.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<IngressCommand>,
) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, &options.cluster).await?;
    let result = match options.command {
        IngressCommand::Ls => list(&client, global.output).await,
        IngressCommand::Logs(options) => logs(&client, global.output, &options).await,
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}

/// Prints a row for each route, and below them the problems in full.
async fn list(client: &DaemonClient, format: OutputFormat) -> anyhow::Result<()> {
    let listed = client.get_as::<HostList>("/pontoon/v1/ingress").await?;
    output::print(format, listed.document(), |_| {
        let headings = ["HOST", "PATH", "BACKEND", "READY", "CERTIFICATE", "PROBLEMS", "INGRESS"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for host in &listed.known.hosts {
            let placeholder = host.routes.is_empty().then(|| ["-"; 4].map(str::to_owned));
            for [path, backend, ready, ingress] in host.routes.iter().map(cells).chain(placeholder)
            {
                table.row(vec![
                    host.host.clone(),
                    path,
                    backend,
                    ready,
                    certificate_cell(host),
                    host.problems.len().to_string(),
                    ingress,
                ]);
            }
        }
        table
    })?;
    if !matches!(format, OutputFormat::Json | OutputFormat::Yaml) {
        for (index, line) in problem_lines(&listed.known).iter().enumerate() {
            (index == 0).then(|| output::print_line("")).transpose()?;
            output::print_line(line)?;
        }
    }
    Ok(())
}

fn cells(route: &ListedRoute) -> [String; 4] {
    let ready = route.endpoints.map_or("-".to_owned(), |count| count.to_string());
    [route.path.clone(), route.backend.clone(), ready, route.ingress.clone()]
}

/// Each problem once, after those who have it.
fn problem_lines(listed: &HostList) -> Vec<String> {
    let mut problems: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in &listed.hosts {
        for problem in &host.problems {
            problems.entry(problem.clone()).or_default().push(host.host.clone());
        }
    }
    for (names, problem) in
        [(&listed.unserved, UNSERVED), (&listed.unread_traefik_labels, UNREAD_LABELS)]
    {
        for name in names {
            problems.entry(problem.to_owned()).or_default().push(name.clone());
        }
    }
    let line = |(problem, names): (String, Vec<String>)| match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more: {problem}", first.join(", "), rest.len())
        }
        _ => format!("{}: {problem}", names.join(", ")),
    };
    problems.into_iter().map(line).collect()
}

/// Who has signed a host's certificate and until when it is valid, or why there is none.
pub(super) fn certificate_cell(host: &ListedHost) -> String {
    match (&host.certificate, &host.no_certificate) {
        (Some(certificate), _) => describe_certificate(certificate),
        (None, Some(reason)) => format!("none ({reason})"),
        (None, None) => "-".to_owned(),
    }
}

pub(super) fn describe_certificate(certificate: &HostCertificate) -> String {
    let HostCertificate { issuer, self_signed, not_after, automatic, .. } = certificate;
    let is_own = *automatic == Some(false);
    let issuer = if *self_signed { "self-signed" } else { issuer };
    let source = if is_own { " (your own)" } else { "" };
    let end = if *not_after <= Timestamp::now() { "expired" } else { "until" };
    format!("{issuer}{source}, {end} {}", not_after.strftime("%Y-%m-%d"))
}

async fn logs(
    client: &DaemonClient,
    format: OutputFormat,
    options: &IngressLogs,
) -> anyhow::Result<()> {
    let search = async |since: Option<Timestamp>, limit: u16| {
        let parameters = [
            ("host", options.host.clone()),
            ("since", since.map(|time| time.to_string())),
            ("limit", Some(limit.to_string())),
            ("settled", Some(options.follow.to_string())),
        ];
        let path = with_options("/pontoon/v1/access-log".to_owned(), &parameters);
        anyhow::Ok(client.get_as::<RequestList>(&path).await?.known)
    };
    let print = |requests: &[LoggedRequest]| {
        requests.iter().try_for_each(|request| print_request(format, &log_line(request)))
    };

    // Even with --tail 0, the first search says where to continue.
    let list = search(None, options.tail.max(1)).await?;
    warn_if_log_is_off(&list);
    if options.tail > 0 {
        print(&list.requests)?;
        if list.requests.is_empty() {
            output::note("no matching requests");
        }
    }
    if options.follow {
        return follow(list, None, search, print).await;
    }
    list.missing_nodes.iter().for_each(warn_about);
    Ok(())
}

/// The line in the log file, with the name of the node. A node of 0.6.0 only sends the fields.
fn log_line(request: &LoggedRequest) -> Value {
    let mut line = request.line.clone().map_or_else(|| json!(request), Value::Object);
    if request.line.is_none() {
        line["micros"] = json!((request.duration_ms * 1_000.0).round());
    }
    line["node"] = json!(request.node);
    line
}

fn print_request(format: OutputFormat, request: &Value) -> anyhow::Result<()> {
    if format == OutputFormat::Json {
        return Ok(output::print_json(&request.to_string())?);
    }
    if format == OutputFormat::Yaml {
        return output::print_document(format, &Value::Array(vec![request.clone()]));
    }
    let [time, client, status, method, host, path, bytes, endpoint] =
        ["time", "client", "status", "method", "host", "path", "bytes", "endpoint"]
            .map(|field| text(&request[field]));
    let milliseconds = request["micros"].as_f64().unwrap_or_default() / 1_000.0;
    let error = request["error"].as_str().unwrap_or_default();
    let line = format!(
        "{time} {client} {status} {method} {host}{path} {bytes}B {milliseconds:.1}ms {endpoint} {error}"
    );
    let node = match format {
        OutputFormat::Wide => format!(" node={}", text(&request["node"])),
        _ => String::new(),
    };
    Ok(output::print_line(&format!("{}{node}", line.trim_end()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_shown_with_its_source_and_its_end() {
        let cell = |host: Value| certificate_cell(&serde_json::from_value(host).unwrap());
        let with = |automatic: bool, self_signed: bool, year: u16| {
            cell(json!({"certificate": {
                "issuer": "CA", "automatic": automatic, "selfSigned": self_signed,
                "notAfter": format!("{year}-01-02T00:00:00Z"),
            }}))
        };
        assert_eq!(with(true, false, 3000), "CA, until 3000-01-02");
        assert_eq!(with(true, true, 3000), "self-signed, until 3000-01-02");
        assert_eq!(with(false, false, 2000), "CA (your own), expired 2000-01-02");
        assert_eq!(cell(json!({"noCertificate": "HTTP only"})), "none (HTTP only)");
    }
}
