//! `pontoon firewall ports`, `open` and `close`: the ports that are open whatever the firewall says.

use pontoon_admin_types::cluster::firewall::{Exception, ExceptionChange, PortReport, Scope};

use crate::cli::OutputFormat;
use crate::client::DaemonClient;
use crate::output::{self, TextTable};

const PATH: &str = "/pontoon/v1/firewall";

/// Lists the exceptions, and the published ports that are closed.
pub(super) async fn list(client: &DaemonClient, format: OutputFormat) -> anyhow::Result<()> {
    let report = client.get_as::<PortReport>(PATH).await?.known;
    let document = serde_json::to_value(&report)?;
    if !matches!(format, OutputFormat::Table | OutputFormat::Wide) {
        return output::print_document(format, &document);
    }
    if report == PortReport::default() {
        output::note("There are no exceptions, and the firewall closes no published port.");
        return Ok(());
    }

    let mut table = TextTable::new(&["PORT", "CLIENTS", "STATE"]);
    for exception in &report.exceptions {
        let state = if exception.is_confirmed { "open" } else { "open, unconfirmed" };
        table.row(vec![exception.port.to_string(), clients(exception), state.to_owned()]);
    }
    for closed in &report.closed {
        let state = format!("closed; to open it, run: {}", closed.command);
        table.row(vec![closed.port.to_string(), "anyone".to_owned(), state]);
    }
    output::print(format, &document, |_| table)?;

    for (scope, option) in [(Scope::Published, ""), (Scope::Host, " --containers")] {
        let unconfirmed =
            report.exceptions.iter().filter(|it| it.scope == scope && !it.is_confirmed);
        let ports = Vec::from_iter(unconfirmed.map(|it| it.port.to_string())).join(" ");
        if !ports.is_empty() {
            output::note("");
            output::note(&format!("To confirm, run:  pontoon firewall open{option} {ports}"));
            output::note(&format!("To remove, run:   pontoon firewall close{option} {ports}"));
        }
    }
    Ok(())
}

fn clients(exception: &Exception) -> String {
    match (exception.scope, exception.from) {
        (Scope::Host, _) => "containers".to_owned(),
        (Scope::Published, Some(from)) => from.to_string(),
        (Scope::Published, None) => "anyone".to_owned(),
    }
}

pub(super) async fn change(
    client: &DaemonClient,
    format: OutputFormat,
    change: &ExceptionChange,
) -> anyhow::Result<()> {
    let report = client.post_as::<PortReport>(PATH, change).await?.known;
    let (ports, result) = match change {
        ExceptionChange::Open { scope: Scope::Published, ports, .. } => {
            (ports, "open on this node when a container publishes it (not for the host's programs)")
        }
        ExceptionChange::Open { scope: Scope::Host, ports, .. } => {
            (ports, "open to containers, for a program on this host")
        }
        ExceptionChange::Close { ports, .. } => (ports, "subject to this node's firewall"),
    };
    let ports = Vec::from_iter(ports.iter().map(ToString::to_string)).join(", ");
    output::print_result(format, &serde_json::to_value(&report)?, &format!("Now {result}: {ports}"))
}
