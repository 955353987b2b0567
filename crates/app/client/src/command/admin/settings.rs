//! `pontoon settings`.

use pontoon_admin_types::cluster::nodes::TunnelVerdict;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::settings::{ALL, DNS_FORWARD, DNS_RECORDS, ENCRYPTION, RELAYS, Setting, dns};
use serde_json::{Map, Value, json};

use crate::cli::OutputFormat;
use crate::cli::admin::SettingsCommand;
use crate::client::DaemonClient;
use crate::output::{self, TextTable};

/// The most findings of each kind that a refusal lists.
const FINDINGS_MAX: usize = 10;
/// The longest list of DNS entries that the table shows in full.
const LIST_WIDTH_MAX: usize = 60;

/// Changes settings if asked to, and lists all.
///
/// # Errors
/// When this node is not a manager, or the cluster rejects the change.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: SettingsCommand,
) -> anyhow::Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}");
    let is_forced = matches!(command, SettingsCommand::Set { force: true, .. });
    let changes: Map<String, Value> = match command {
        SettingsCommand::Ls => Map::new(),
        SettingsCommand::Set { settings, .. } => settings
            .into_iter()
            .map(|(setting, value)| (setting.annotation(), json!(value)))
            .collect(),
        SettingsCommand::Unset { settings } => {
            settings.iter().map(|setting| (setting.annotation(), Value::Null)).collect()
        }
    };
    let patch = json!({"metadata": {"annotations": changes}});
    let was_encrypted = changes.contains_key(&ENCRYPTION.annotation())
        && is_on(ENCRYPTION, &client.get(&path).await?);
    if is_on(ENCRYPTION, &patch) && !was_encrypted && !is_forced {
        // A change that the cluster rejects needs no trial.
        let changed = client.merge(&format!("{path}?dryRun=All"), &patch).await?;
        try_tunnel(client, is_on(RELAYS, &changed)).await?;
    }

    let namespace = match changes.is_empty() {
        true => client.get(&path).await?,
        false => client.merge(&path, &patch).await?,
    };
    if was_encrypted && !is_on(ENCRYPTION, &namespace) {
        output::note(
            "Pod traffic now uses VXLAN. Make sure the VXLAN port (4789/udp by default) is open \
             between your nodes.",
        );
    }

    let annotations = &namespace["metadata"]["annotations"];
    let value =
        |setting: Setting| annotations[setting.annotation()].as_str().unwrap_or(setting.default);
    let describe = |setting: Setting| {
        let Setting { name, help, default, .. } = setting;
        json!({"name": name, "value": value(setting), "default": default, "description": help})
    };
    output::print(output, &json!({"settings": ALL.map(describe)[..]}), |_| {
        let mut table = TextTable::new(&["NAME", "VALUE", "DEFAULT", "DESCRIPTION"]);
        for setting in ALL {
            let shown = summarize(setting, value(setting));
            let cells = [setting.name, shown.as_str(), setting.default, setting.help];
            table.row(cells.map(str::to_owned).into());
        }
        table
    })
}

fn is_on(setting: Setting, namespace: &Value) -> bool {
    let value = namespace["metadata"]["annotations"][setting.annotation()].as_str();
    setting.parse(value.unwrap_or(setting.default)) == Ok(1)
}

/// Fails with the diagnosis if encryption would cut nodes off from each other.
async fn try_tunnel(client: &DaemonClient, allows_relays: bool) -> anyhow::Result<()> {
    let spinner = output::spinner("Testing the tunnel between the nodes");
    let verdict =
        client.post_as::<TunnelVerdict>("/pontoon/v1/tunnel-trial", &json!({})).await?.known;
    drop(spinner);

    let sentences = |all: &[String]| {
        let more =
            (all.len() > FINDINGS_MAX).then(|| format!("and {} more", all.len() - FINDINGS_MAX));
        Vec::from_iter(all.iter().take(FINDINGS_MAX).cloned().chain(more))
    };
    for warning in sentences(&verdict.warnings) {
        output::note(&format!("warning: {warning}"));
    }

    let mut faults = sentences(&verdict.faults);
    if allows_relays {
        faults.extend(sentences(&verdict.relayed));
    }
    anyhow::ensure!(
        faults.is_empty(),
        "the tunnel does not work between all nodes, so no setting was changed:\n  {}\n\
         Fix that and try again, or add --force to turn encryption on anyway",
        faults.join("\n  ")
    );
    Ok(())
}

/// PEM and long DNS lists do not fit into a table. JSON and YAML have all of it.
fn summarize(setting: Setting, value: &str) -> String {
    if [DNS_FORWARD.name, DNS_RECORDS.name].contains(&setting.name) {
        let entries = Vec::from_iter(dns::entries(value));
        let line = entries.join(",");
        let fits = entries.len() == 1 || line.len() <= LIST_WIDTH_MAX;
        return if fits { line } else { format!("({} entries)", entries.len()) };
    }
    match value.matches("-----BEGIN CERTIFICATE-----").count() {
        0 => value.to_owned(),
        1 => "(1 certificate)".to_owned(),
        count => format!("({count} certificates)"),
    }
}
