//! `pontoon status`.

use std::collections::BTreeSet;

use pontoon_admin_types::cluster::status::{
    CertificateOverview, KnownManager, LastSnapshot, Status,
};
use pontoon_admin_types::data::Omittable;
use serde_json::json;

use super::backup;
use crate::cli::{ClusterChoice, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output;

pub(super) async fn run(global: &Global, cluster: &ClusterChoice) -> anyhow::Result<()> {
    let (client, output) = (DaemonClient::choose(global, cluster).await?, global.output);
    let status = client.get_as::<Status>("/pontoon/v1/status").await?;

    if output == OutputFormat::Json || output == OutputFormat::Yaml {
        return output::print_document(output, status.document());
    }
    for (label, value) in lines(&status.known) {
        if let Some(value_text) = value {
            output::print_line(&format!("{label:<10}{value_text}"))?;
        }
    }
    Ok(())
}

/// The label and text of each line. Lines without a text are skipped.
fn lines(status: &Status) -> Vec<(&'static str, Option<String>)> {
    let no_cluster = "none; run `pontoon init` to create a cluster, or `pontoon join` to join one";
    let drill = status.rehearsal.get().map(|drill| &drill.summary);
    let dashboard = status.dialects.dashboard.get();
    let encryption = status.secrets_encrypted.get().map(|is_encrypted| match is_encrypted {
        true => "encrypted on disk",
        false => "plain text on disk",
    });
    vec![
        ("Node", status.node.clone()),
        ("Version", Some(status.version.clone())),
        ("Protocol", protocol_text(status)),
        ("Cluster", Some(status.cluster.as_deref().unwrap_or(no_cluster).to_owned())),
        ("User", status.user.clone()),
        ("Access", status.namespaces.as_ref().map(access_text)),
        ("Rehearsal", drill.map(|drill| format!("yes; {drill}; see `pontoon backup rehearsal`"))),
        ("Role", status.role.clone()),
        ("Address", status.address.map(|address| address.to_string())),
        ("Leader", status.leader.clone()),
        ("Revision", status.revision.map(|revision| revision.to_string())),
        ("Managers", status.managers.as_deref().map(manager_names)),
        ("Served by", status.served_by.clone()),
        ("Snapshot", snapshot_text(&status.last_snapshot)),
        ("Backups", status.backups.as_ref().map(|backups| backup::summary(&backups.summary))),
        ("Secrets", encryption.map(str::to_owned)),
        ("HTTPS", status.certificates.as_ref().map(certificates_text)),
        (
            "Dashboard",
            dashboard.map(|url| format!("{url}; run `pontoon ui` to get a sign-in link")),
        ),
        ("Waiting", waiting_text(status)),
        ("Problem", status.problem.clone()),
        ("Warning", status.warning.clone()),
    ]
}

/// The cluster's version is lower than the daemon's for as long as managers can roll back.
fn protocol_text(status: &Status) -> Option<String> {
    let supported = status.protocol?;
    Some(match status.cluster_protocol {
        Some(used) if used < supported => format!("{used}; this node also supports {supported}"),
        _ => supported.to_string(),
    })
}

fn access_text(namespaces: &BTreeSet<String>) -> String {
    match Vec::from_iter(namespaces.iter().map(String::as_str)).as_slice() {
        [] => "no namespace; ask an administrator to give you a role with `pontoon user add`"
            .to_owned(),
        [only] => format!("namespace {only}"),
        names => format!("namespaces {}", names.join(", ")),
    }
}

fn snapshot_text(snapshot: &Omittable<LastSnapshot>) -> Option<String> {
    match snapshot.get() {
        // Only managers take snapshots.
        None if *snapshot == Omittable::default() => None,
        None => Some("none yet; run `pontoon settings ls` to see the schedule".to_owned()),
        Some(snapshot) => {
            let age = output::age(&json!(snapshot.time), jiff::Timestamp::now());
            Some(format!("{age} old: {}", snapshot.file.display()))
        }
    }
}

fn waiting_text(status: &Status) -> Option<String> {
    // Do not repeat the problem, which has its own line.
    let problem = status.problem.as_deref().unwrap_or_default();
    let conditions = status.waits_for.iter().flatten().map(String::as_str);
    let others = Vec::from_iter(conditions.filter(|condition| !problem.contains(condition)));
    (!others.is_empty()).then(|| others.join("; "))
}

/// The managers' names, with unreachable ones marked.
fn manager_names(managers: &[KnownManager]) -> String {
    let name = |manager: &KnownManager| match manager.reachable {
        Some(false) => format!("{} (unreachable)", manager.name),
        _ => manager.name.clone(),
    };
    Vec::from_iter(managers.iter().map(name)).join(", ")
}

/// The line on the certificates of Ingresses.
fn certificates_text(certificates: &CertificateOverview) -> String {
    let CertificateOverview { count, self_signed, first_to_expire: first } = certificates;
    let self_signed = match self_signed {
        0 => String::new(),
        count => format!(" ({count} self-signed)"),
    };
    let name = first.names.first().unwrap_or(&first.secret);
    let noun = if *count == 1 { "certificate" } else { "certificates" };
    let date = first.not_after.strftime("%F");
    format!("{count} {noun}{self_signed}; the next expires on {date}: {name}")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_protocol_is_the_one_that_the_cluster_uses() {
        let text = |cluster_protocol| {
            protocol_text(&Status { protocol: Some(11), cluster_protocol, ..Status::default() })
        };
        assert_eq!(text(Some(10)).unwrap(), "10; this node also supports 11");
        assert_eq!(text(Some(11)).unwrap(), "11");
        assert_eq!(text(None).unwrap(), "11");
    }

    #[test]
    fn the_problem_is_not_repeated_in_waits_for() {
        let field_text = |waits_for: &[&str], problem: Option<&str>| {
            let status = json!({ "waitsFor": waits_for, "problem": problem });
            waiting_text(&serde_json::from_value(status).unwrap())
        };
        let (range, pod) = ("the node waits for its pod range", "pod a/b is not ready");
        assert_eq!(field_text(&[range], Some(range)), None);
        assert_eq!(
            field_text(&[range, pod], Some(&format!("{range}; no leader"))),
            Some(pod.to_owned())
        );
        assert_eq!(field_text(&[range, pod], None), Some(format!("{range}; {pod}")));
    }
}
