//! `pontoon status`.

use serde_json::Value;

use crate::cli::{ClusterChoice, Global, OutputFormat};
use crate::client::{DaemonClient, is_not_found, ssh_advice};
use crate::output::{self, text};

pub(super) async fn run(global: &Global, cluster: &ClusterChoice) -> anyhow::Result<()> {
    let (client, output) = (DaemonClient::choose(global, cluster).await?, global.output);
    let status = match client.get("/pontoon/v1/status").await {
        Err(error) if client.is_remote() && is_not_found(&error) => {
            return Err(ssh_advice(cluster).context("the manager has an older version"));
        }
        status => status?,
    };

    if output == OutputFormat::Json || output == OutputFormat::Yaml {
        return output::print_document(output, &status);
    }
    for (label, key) in [
        ("Node", "node"),
        ("Version", "version"),
        ("Protocol", "protocol"),
        ("Cluster", "cluster"),
        ("User", "user"),
        ("Access", "namespaces"),
        ("Rehearsal", "rehearsal"),
        ("Role", "role"),
        ("Address", "address"),
        ("Leader", "leader"),
        ("Revision", "revision"),
        ("Managers", "managers"),
        ("Snapshot", "lastSnapshot"),
        ("Backups", "backups"),
        ("Secrets", "secretsEncrypted"),
        ("HTTPS", "certificates"),
        ("Page", "page"),
        ("Waiting", "waitsFor"),
        ("Problem", "problem"),
        ("Warning", "warning"),
    ] {
        if let Some(value_text) = field_text(&status, key) {
            output::print_line(&format!("{label:<10}{value_text}"))?;
        }
    }
    Ok(())
}

/// The text of a status field, or `None` to skip it.
fn field_text(status: &Value, key: &str) -> Option<String> {
    match (key, &status[key]) {
        ("cluster", Value::Null) => {
            Some("none; `pontoon init` creates one, `pontoon join` joins one".to_owned())
        }
        ("lastSnapshot", Value::Null) if status.get(key).is_some() => {
            Some("none yet; `pontoon settings ls` says how often they are taken".to_owned())
        }
        (_, Value::Null) => None,
        ("lastSnapshot", snapshot) => {
            let age = output::age(&snapshot["time"], jiff::Timestamp::now());
            Some(format!("{age} old: {}", text(&snapshot["file"])))
        }
        ("waitsFor", Value::Array(conditions)) => {
            // Do not repeat the problem, which has its own line.
            let problem = status["problem"].as_str().unwrap_or_default();
            let others =
                conditions.iter().map(text).filter(|condition| !problem.contains(condition));
            let others: Vec<String> = others.collect();
            (!others.is_empty()).then(|| others.join("; "))
        }
        ("rehearsal", rehearsal) => {
            Some(format!("yes; {}; see `pontoon backup rehearsal`", text(&rehearsal["summary"])))
        }
        ("backups", backups) => Some(super::backup::summary(backups)),
        ("certificates", certificates) => Some(certificates_text(certificates)),
        ("page", url) => Some(format!("{}; `pontoon ui` prints a link that signs in", text(url))),
        ("namespaces", Value::Array(names)) => Some(match &names[..] {
            [] => "no namespace; an administrator gives roles with `pontoon user add`".to_owned(),
            [only] => format!("namespace {}", text(only)),
            _ => format!("namespaces {}", Vec::from_iter(names.iter().map(text)).join(", ")),
        }),
        ("managers", managers) => Some(manager_names(managers)),
        ("secretsEncrypted", Value::Bool(true)) => Some("encrypted on disk".to_owned()),
        ("secretsEncrypted", _) => {
            Some("plain text on disk; `pontoon secrets-key rotate` encrypts them".to_owned())
        }
        (_, value) => Some(text(value)),
    }
}

/// The managers' names, with unreachable ones marked.
fn manager_names(managers: &Value) -> String {
    let name = |manager: &Value| match manager["reachable"] == false {
        true => format!("{} (unreachable)", text(&manager["name"])),
        false => text(&manager["name"]),
    };
    let names: Vec<String> = managers.as_array().into_iter().flatten().map(name).collect();
    names.join(", ")
}

/// The line on the certificates of Ingresses.
fn certificates_text(certificates: &Value) -> String {
    let first = &certificates["firstToExpire"];
    let self_signed = match certificates["selfSigned"].as_u64().unwrap_or(0) {
        0 => String::new(),
        count => format!(" ({count} self-signed)"),
    };
    let (count, name) =
        (&certificates["count"], text(first["names"].get(0).unwrap_or(&first["secret"])));
    let noun = if *count == 1 { "certificate" } else { "certificates" };
    format!(
        "{count} {noun}{self_signed}; the next expires on {}: {name}",
        text(&first["notAfter"]).split('T').next().unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_problem_is_not_repeated_in_waits_for() {
        let field_text = |waits_for: &[&str], problem: Option<&str>| {
            field_text(&json!({ "waitsFor": waits_for, "problem": problem }), "waitsFor")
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
