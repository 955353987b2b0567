//! Shows and fills in the apps of catalogs.

use anyhow::ensure;
use pontoon_http::percent::encode;
use pontoon_model::grant;
use pontoon_model::stack::StackName;
use pontoon_stack_types::catalog::{CATALOG_PATH, CatalogDetails, CatalogRequest, CatalogVersion};
use serde_json::{Value, json};

use crate::cli::OutputFormat;
use crate::client::DaemonClient;
use crate::command::project;
use crate::command::stack::client::StackClient;
use crate::output;

fn path(app: &str, stack: &StackName) -> String {
    project::path(&format!("{CATALOG_PATH}{}", encode(app)), stack)
}

/// Prints the Compose file, with the app's description and `template.toml` as comments.
pub(super) async fn show(
    client: &DaemonClient,
    name: &str,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let details = client.get(&path(name, &StackName::default())).await?;
    if matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
        return output::print_document(output, &details);
    }

    let CatalogDetails { entry, text, config, .. } = serde_json::from_value(details)?;
    let mut lines = vec![format!("# {} {}: {}", entry.title, entry.version, entry.description)];
    lines.extend(entry.links.iter().map(|(purpose, url)| format!("# {purpose}: {url}")));
    lines.extend(text.trim_end().lines().map(str::to_owned));
    lines.extend([String::new(), "# template.toml:".to_owned()]);
    lines.extend(config.trim().lines().map(|line| format!("#   {line}")));
    // A stranger's text must not control the terminal.
    Ok(lines.iter().try_for_each(|line| output::print_line(line.trim_end()))?)
}

/// The version that runs an app. Fails unless the user has asked for every grant that it needs.
pub(super) async fn version(
    client: StackClient<'_>,
    name: &str,
    request: &CatalogRequest,
) -> anyhow::Result<Value> {
    let response = client.cluster.post(&path(name, &client.id()), &json!(request)).await?;
    let CatalogVersion { version, missing_grants, notes } = serde_json::from_value(response)?;
    let flags = missing_grants.iter().map(|it| format!("--grant {}", grant::arguments([it])));
    ensure!(
        missing_grants.is_empty(),
        "the template {name} needs access outside its stack. Review it with `pontoon template show \
         {name}`, and if you trust it, add {}",
        Vec::from_iter(flags).join(" ")
    );
    for note in notes {
        output::note(&output::one_line(&note));
    }
    Ok(version)
}
