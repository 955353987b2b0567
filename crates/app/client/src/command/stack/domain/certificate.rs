//! `pontoon domain cert`. The manager checks the certificate, and who owns the domain.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use http::Method;
use pontoon_admin_types::services::ingress::{CertificateChange, OwnCertificate};
use pontoon_http::percent::encode;
use serde_json::{Value, json};

use crate::cli::{CertificateOptions, Global, Question, StackChoice};
use crate::client::{DaemonClient, Whole};
use crate::command::ingress::describe_certificate;
use crate::command::transfer::with_options;
use crate::output;

/// Far above a chain of four RSA certificates.
const FILE_BYTES_MAX: u64 = 32 << 10;

/// The domain names its target, so the current directory doesn't matter. `--stack` and `-n` only
/// make sure that the domain is theirs.
pub(super) async fn run(
    global: &Global,
    choice: &StackChoice,
    options: &CertificateOptions,
) -> anyhow::Result<()> {
    let upload = match options.cert.as_ref().zip(options.key.as_ref()) {
        Some((cert, key)) => Some(json!(OwnCertificate { chain: read(cert)?, key: read(key)? })),
        None => None,
    };
    let client = &DaemonClient::choose(global, &choice.cluster).await?;
    let planned = send(client, choice, &options.host, upload.as_ref(), true).await?;
    let Some(question) = question(&planned.known) else {
        let message = format!("{} already has an automatic certificate", options.host);
        return output::print_result(global.output, planned.document(), &message);
    };
    if options.confirm.ask(global.output, &question)?.is_dry_run() {
        return Ok(());
    }

    let change = send(client, choice, &options.host, upload.as_ref(), false).await?;
    let message = match upload {
        Some(_) => format!(
            "{} now uses your certificate. Pontoon won't renew it, so replace it before it expires",
            options.host
        ),
        None => format!(
            "{} now gets an automatic certificate. To check it, run `pontoon domain ls -A{}`",
            options.host,
            choice.cluster.advice()
        ),
    };
    output::print_result(global.output, change.document(), &message)
}

async fn send(
    client: &DaemonClient,
    choice: &StackChoice,
    host: &str,
    upload: Option<&Value>,
    is_dry_run: bool,
) -> anyhow::Result<Whole<CertificateChange>> {
    let options = [
        ("namespace", choice.namespace.given.clone()),
        ("stack", choice.stack.clone()),
        ("dryRun", Some(is_dry_run.to_string())),
    ];
    let path = with_options(format!("/pontoon/v1/ingress/{}/certificate", encode(host)), &options);
    let method = if upload.is_some() { Method::PUT } else { Method::DELETE };
    match client.call(method, &path, upload).await {
        Ok(change) => Ok(Whole::new(change)?),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}

/// `None` if nothing would change.
fn question(change: &CertificateChange) -> Option<Question> {
    let hosts = change.hosts.join(", ");
    let Some(new) = &change.certificate else {
        let is_automatic = change.previous.as_ref().is_some_and(|old| old.automatic == Some(true));
        return (!is_automatic).then(|| {
            Question::permanent(format!(
                "This deletes your certificate and key for {hosts}. Visitors get a self-signed \
                 certificate until the CA issues one."
            ))
        });
    };
    let old = change.previous.as_ref().map_or_else(|| "none".to_owned(), describe_certificate);
    let new = describe_certificate(new);
    Some(Question::undoable(format!(
        "This replaces the certificate of {hosts}.\nOld: {old}\nNew: {new}"
    )))
}

fn read(path: &Path) -> anyhow::Result<String> {
    let mut content = Vec::new();
    // One byte more than allowed shows that the file is too large.
    let read =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content));
    read.with_context(|| format!("read {}", path.display()))?;
    ensure!(
        content.len() as u64 <= FILE_BYTES_MAX,
        "{} is too large for a certificate or a key (over {FILE_BYTES_MAX} bytes)",
        path.display()
    );
    Ok(pontoon_text::decode_lossy(&content).into_owned())
}
