//! `pontoon settings`.

use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::settings::{ALL, Setting};
use serde_json::{Map, Value, json};

use crate::cli::{OutputFormat, SettingsCommand};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, text};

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
    let changes: Map<String, Value> = match command {
        SettingsCommand::Ls => Map::new(),
        SettingsCommand::Set { settings } => settings
            .into_iter()
            .map(|(setting, value)| (setting.annotation(), json!(value)))
            .collect(),
        SettingsCommand::Unset { settings } => {
            settings.iter().map(|setting| (setting.annotation(), Value::Null)).collect()
        }
    };
    let namespace = match changes.is_empty() {
        true => client.get(&path).await?,
        false => client.merge(&path, &json!({"metadata": {"annotations": changes}})).await?,
    };
    let describe = |setting: Setting| {
        let Setting { name, help, default, .. } = setting;
        let value = namespace["metadata"]["annotations"][setting.annotation()].as_str();
        json!({"name": name, "value": value.unwrap_or(default), "default": default, "description": help})
    };
    output::print(output, &json!({"settings": ALL.map(describe)[..]}), |list| {
        let mut table = TextTable::new(&["NAME", "VALUE", "DEFAULT", "DESCRIPTION"]);
        for setting in list["settings"].as_array().into_iter().flatten() {
            let cell = |field: &str| summarize(text(&setting[field]));
            table.row(["name", "value", "default", "description"].map(cell).into());
        }
        table
    })
}

/// PEM does not fit into a table. JSON and YAML have all of it.
fn summarize(value: String) -> String {
    match value.matches("-----BEGIN CERTIFICATE-----").count() {
        0 => value,
        1 => "(1 certificate)".to_owned(),
        count => format!("({count} certificates)"),
    }
}
