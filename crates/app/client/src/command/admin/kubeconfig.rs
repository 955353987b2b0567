//! `pontoon kubeconfig`.

use std::io::Write;

use anyhow::Context;
use pontoon_admin_types::cluster::membership::Kubeconfig;
use serde_json::{Value, json};

use crate::cli::OutputFormat;
use crate::cli::admin::KubeconfigOptions;
use crate::client::DaemonClient;
use crate::command::kubeconfig_file::write_kubeconfig;
use crate::command::transfer::with_options;
use crate::command::user::{note_api_port, reachable_server};
use crate::output::{self, Stdout};

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &KubeconfigOptions,
) -> anyhow::Result<()> {
    let server = [("server", options.server.clone().or_else(|| reachable_server(client)))];
    let response = if client.is_remote() {
        let path = with_options("/pontoon/v1/own-kubeconfig".to_owned(), &server);
        client.post_as::<Kubeconfig>(&path, &Value::Null).await?
    } else {
        client.get_as(&with_options("/pontoon/v1/kubeconfig".to_owned(), &server)).await?
    };
    if options.server.is_none() {
        note_api_port(client);
    }
    if output == OutputFormat::Json && options.file.is_none() {
        return output::print_document(output, response.document());
    }

    // The kubeconfig is YAML already.
    let config = response.known.kubeconfig.as_deref().context("read the daemon's response")?;
    let Some(file) = &options.file else { return Ok(Stdout.write_all(config.as_bytes())?) };
    write_kubeconfig(file, config)?;
    let message =
        format!("wrote {}: anyone with this file has full access to the cluster", file.display());
    output::print_result(output, &json!({ "file": file.display().to_string() }), &message)
}
