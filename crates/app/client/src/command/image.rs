//! `pontoon image`.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

use anyhow::{Context, bail};
use http::Method;
use pontoon_admin_types::services::images::{
    AddedImages, ImageList, ImageRemoval, PullRequest, PulledImage,
};
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_units::format_size;
use serde::Deserialize;
use serde_json::{Value, json};

use super::dry_run;
use super::transfer::{TO_FILE, copy_archive, upload};
use crate::cli::{ClusterCommand, Confirm, Global, ImageCommand, OutputFormat, Question};
use crate::client::{DaemonClient, error_for_status, follow_progress, request};
use crate::output::{self, Stdout, TextTable};

/// The size limit of a password or token.
const PASSWORD_BYTES_MAX: u64 = 64 << 10;

/// Runs a command on images.
///
/// # Errors
/// The daemon's error.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<ImageCommand>,
) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, &options.cluster).await?;
    match run_with(&client, global.output, options.command).await {
        Err(error) if client.is_remote() => Err(client.explain_old_manager(error).await),
        result => result,
    }
}

async fn run_with(
    client: &DaemonClient,
    output: OutputFormat,
    command: ImageCommand,
) -> anyhow::Result<()> {
    match command {
        ImageCommand::Ls => list(client, output).await,
        ImageCommand::Load { file } => {
            let response = upload(client, "/pontoon/v1/images/load", &file).await?;
            output::print_result(output, &response, &format!("loaded {}", names(&response)?))
        }
        ImageCommand::Save { references, file } => {
            save(client, output, &references, file.as_deref()).await
        }
        ImageCommand::Tag { source, target } => {
            let names = format!("source={}&target={}", encode(&source), encode(&target));
            let path = format!("/pontoon/v1/images/tag?{names}");
            let response = client.call(Method::POST, &path, None).await?;
            output::print_result(output, &response, &format!("tagged {source} as {target}"))
        }
        ImageCommand::Import { file, reference, entrypoint, cmd, user, env, workdir } => {
            let mut path = format!("/pontoon/v1/images/import?reference={}", encode(&reference));
            for (key, values) in [
                ("entrypoint", entrypoint),
                ("cmd", cmd),
                ("user", Vec::from_iter(user)),
                ("env", env),
                ("workdir", Vec::from_iter(workdir)),
            ] {
                for value in values {
                    path.push_str(&format!("&{key}={}", encode(&value)));
                }
            }
            let response = upload(client, &path, &file).await?;
            output::print_result(output, &response, &format!("imported {}", names(&response)?))
        }
        // clap requires --username and --password-stdin together.
        ImageCommand::Pull { reference, username, password_stdin: _ } => {
            let credentials = username.map(read_credentials).transpose()?;
            pull(client, output, &reference, credentials).await
        }
        ImageCommand::Rm { reference, confirm } => {
            remove(client, output, &reference, confirm).await
        }
    }
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    reference: &str,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let query = format!("?reference={}", encode(reference));
    let path = format!("/pontoon/v1/images/removal{query}");
    let question = match dry_run::check(client, &path, confirm).await? {
        Some(ImageRemoval { is_loaded: false }) => Question::undoable(format!(
            "This removes the image {reference}. The node gets it again when a pod needs it."
        )),
        Some(_) | None => Question::permanent(format!(
            "This deletes the image {reference}. Pods can't start from it until you load it again."
        )),
    };
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }
    let response = client.call(Method::DELETE, &format!("/pontoon/v1/images{query}"), None).await?;
    output::print_result(output, &response, &format!("removed {reference}"))
}

/// `pontoon image ls`.
async fn list(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<()> {
    let images = client.get_as::<ImageList>("/pontoon/v1/images").await?;
    output::print(output, images.document(), |_| {
        let now = jiff::Timestamp::now();
        let mut table = TextTable::new(&["REFERENCE", "DIGEST", "SIZE", "AGE"]);
        for image in &images.known.images {
            let digest: String =
                image.digest.trim_start_matches("sha256:").chars().take(12).collect();
            table.row(vec![
                image.reference.clone(),
                digest,
                format_size(image.size),
                output::age(&json!(image.created), now),
            ]);
        }
        table
    })
}

/// The image names in a response.
fn names(response: &Value) -> anyhow::Result<String> {
    Ok(AddedImages::deserialize(response)?.references.join(", "))
}

/// Writes an archive to a new file, or to standard output.
async fn save(
    client: &DaemonClient,
    output: OutputFormat,
    references: &[String],
    file: Option<&Path>,
) -> anyhow::Result<()> {
    if file.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to the terminal; add {TO_FILE}");
    }
    let names: Vec<String> =
        references.iter().map(|r| format!("reference={}", encode(r))).collect();
    let path = format!("/pontoon/v1/images/save?{}", names.join("&"));
    let archive_request = request(Method::GET, &path, full(""))?;
    let body = error_for_status(client.send(archive_request).await?).await?.into_body();
    let Some(file) = file else { return copy_archive(body, &mut Stdout).await };
    let action = || format!("write {}", file.display());
    let mut out = File::create_new(file).with_context(action)?;
    let result =
        copy_archive(body, &mut out).await.and_then(|()| out.sync_all().with_context(action));
    if result.is_err() {
        // Do not keep a truncated archive.
        std::fs::remove_file(file).ok();
    }
    result?;
    let summary = json!({ "references": references, "file": file.display().to_string() });
    output::print_result(
        output,
        &summary,
        &format!("saved {} to {}", references.join(", "), file.display()),
    )
}

/// The credentials for a registry, with the password from standard input.
fn read_credentials(username: String) -> anyhow::Result<PullRequest> {
    let mut content = Vec::new();
    // One byte more than allowed shows that it is too long.
    let result = io::stdin().lock().take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut content);
    let action = "read the password from standard input";
    result.context(action)?;
    if content.len() as u64 > PASSWORD_BYTES_MAX {
        bail!(
            "{action}: the input has more than {PASSWORD_BYTES_MAX} bytes, which is too long for \
             a password"
        );
    }
    let text = pontoon_text::decode(&content).context(action)?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        bail!("standard input has no password; use: pontoon image pull … --password-stdin < FILE");
    }
    Ok(PullRequest { username, password: password.to_owned() })
}

/// Pulls an image. The daemon streams progress as JSON lines; the last one has the result.
async fn pull(
    client: &DaemonClient,
    output: OutputFormat,
    reference: &str,
    credentials: Option<PullRequest>,
) -> anyhow::Result<()> {
    let path = format!("/pontoon/v1/images/pull?reference={}", encode(reference));
    let body = full(json!(credentials).to_string());
    let response =
        error_for_status(client.send(request(Method::POST, &path, body)?).await?).await?;
    let pulled = PulledImage::deserialize(follow_progress(response).await?).unwrap_or_default();
    let digest = pulled.digest.context("the daemon stopped before the image was pulled")?;
    let message = format!("pulled {reference} ({digest})");
    let summary = json!({ "reference": reference, "digest": digest });
    output::print_result(output, &summary, &message)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn a_pull_fails_if_the_daemon_stops_before_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("pontoon.sock")).unwrap();
        let client = DaemonClient::new(dir.path());
        let stopping_daemon = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            assert!(stream.read(&mut request).await.unwrap() > 0);
            let line = "{\"progress\":\"layer 50 %\"}\n";
            let length = line.len();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{line}");
            stream.write_all(response.as_bytes()).await.unwrap();
            stream
        };
        let pulling = pull(&client, OutputFormat::Table, "a", None);
        let (pulled, _stream) = tokio::join!(pulling, stopping_daemon);
        let error = pulled.unwrap_err().to_string();
        assert!(error.contains("before the image was pulled"), "{error}");
    }
}
