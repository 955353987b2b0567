//! `pontoon backup password`.

use std::path::Path;

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use pontoon_admin_types::data::backups::{PasswordRequest, PasswordResult};
use pontoon_model::names::{BACKUP_SETTINGS_NAME, NAMESPACE_SYSTEM};
use serde_json::json;

use super::{PATH, access, exposure, work};
use crate::cli::OutputFormat;
use crate::client::{DaemonClient, is_not_found};
use crate::command::volume::confirm::{Consent, outline};
use crate::output;

pub(super) async fn change(
    client: &DaemonClient,
    consent: Consent,
    file: &Path,
) -> anyhow::Result<()> {
    let request = PasswordRequest { password: access::read(file)?.trim().to_owned() };
    let path = format!("{PATH}/password");
    let outline = outline("changes the password of all backups");
    if consent.for_cluster(client, (&path, &request), outline).await?.is_dry_run() {
        return Ok(());
    }
    let result = work::<PasswordResult>(client, "password", &request).await?;

    let message = match result.known.changed {
        true => {
            "Changed the password for all backups. The old password no longer works. Store the new password outside the cluster."
        }
        false => "The backups already use this password.",
    };
    output::print_result(
        consent.output,
        result.document(),
        &format!("{message}{}", exposure(&result.known.exposure)),
    )
}

/// Reads the cluster's Secret, so it needs the permission to do that, and is audited as such.
pub(super) async fn show(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}/secrets/{BACKUP_SETTINGS_NAME}");
    let secret = client.get(&path).await.map_err(|error| match is_not_found(&error) {
        true => anyhow!("backups are not set up; run `pontoon backup setup TARGET`"),
        false => error,
    })?;
    let encoded = secret["data"]["RESTIC_PASSWORD"].as_str();
    let encoded = encoded.context("the cluster's backup Secret has no password")?;
    let password = String::from_utf8(BASE64_STANDARD.decode(encoded)?)?;
    output::print_result(output, &json!({ "password": password }), &password)
}
