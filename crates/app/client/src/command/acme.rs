//! `pontoon acme`. The commands write and read Secrets in `kube-system`; the leader asks the CA.

mod options;
mod status;
mod terms;

use std::time::Duration;

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use jiff::Timestamp;
use pontoon_acme_state::config::{Config, LETS_ENCRYPT, LETS_ENCRYPT_TERMS};
use pontoon_acme_state::state::{Account, Backoff, Record, STATE_KEY, Stored};
use pontoon_http::percent::encode;
use pontoon_model::names::{ANNOTATION_REHEARSAL, NAMESPACE_SYSTEM};
use pontoon_model::rehearsal::{Outlet, Rehearsal};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::status::AcmeStatus;
use self::terms::terms_of_service;
use crate::cli::{
    AcmeCommand, AcmeOptions, ClusterCommand, Confirm, Global, OutputFormat, Question,
};
use crate::client::{DaemonClient, is_not_found};
use crate::output::{self, text};

/// How long `enable` waits for the leader, and how often it looks.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DISABLED: &str = "Automatic certificates are off. Run `pontoon acme enable` to turn them on.";
/// The Secret that has the options while certificates are off. The leader doesn't read it.
const DISABLED_OPTIONS: &str = "pontoon-acme-disabled";

/// Runs a `pontoon acme` command.
///
/// # Errors
/// When the user may not access those Secrets, or the CA refuses the account.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<AcmeCommand>,
) -> anyhow::Result<()> {
    let client = &DaemonClient::choose(global, &options.cluster).await?;
    let output = global.output;
    match options.command {
        AcmeCommand::Enable(options) => enable(client, output, *options).await,
        AcmeCommand::Disable(confirm) => disable(client, output, confirm).await,
        AcmeCommand::Status => AcmeStatus::read(client).await?.print(output),
        AcmeCommand::Retry { host } => retry(client, output, host).await,
    }
}

async fn disable(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let config = options_in(client, Config::NAME).await?;
    let question = Question::undoable(
        "This stops renewing certificates, so your sites lose HTTPS when theirs expire.",
    );
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }

    if let Some(config) = config {
        write(client, DISABLED_OPTIONS, &config).await?;
    }
    delete(client, Config::NAME).await?;
    output::print_result(output, &json!({"enabled": false}), DISABLED)
}

async fn options_in(client: &DaemonClient, name: &str) -> anyhow::Result<Option<Config>> {
    Ok(read::<Config>(client, name).await?.and_then(Config::last_accepted))
}

async fn enable(
    client: &DaemonClient,
    output: OutputFormat,
    options: AcmeOptions,
) -> anyhow::Result<()> {
    let active = options_in(client, Config::NAME).await?;
    let saved = active.clone().or(options_in(client, DISABLED_OPTIONS).await?);
    let config = options::merge(&options, saved.as_ref())?;
    let server = config.server.clone();
    if !options.accept_terms {
        let terms = match server == LETS_ENCRYPT {
            true => Some(LETS_ENCRYPT_TERMS.to_owned()),
            false => terms_of_service(&config).await?,
        };
        let Some(terms) = terms else {
            bail!(
                "{server} has no terms of service, but you still need --accept-terms to confirm \
                 that you want to use this CA"
            )
        };
        bail!("read the CA's terms at {terms}, and add --accept-terms if you agree to them");
    }
    check_rehearsal(client).await?;

    let config = config.replacing(active);
    write(client, Config::NAME, &config).await?;
    let spinner = output::spinner(format!("registering at {server} …"));
    let registration = wait_for_account(client, &config).await;
    drop(spinner);
    if let Err(error) = registration {
        undo(client, &config).await.with_context(|| format!("{error}; undo the change"))?;
        bail!("{error}; nothing was changed");
    }
    delete(client, DISABLED_OPTIONS).await?;
    if let Some(saved) = &saved {
        options::of_config(&config).print_difference(&options::of_config(saved));
    }
    let message = format!(
        "{server} now issues certificates for your domains. Run `pontoon ingress ls` to see them."
    );
    output::print_result(output, &json!(AcmeStatus::read(client).await?), &message)
}

/// Fails if the leader would not register an account.
async fn check_rehearsal(client: &DaemonClient) -> anyhow::Result<()> {
    let system = client.get(&format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}")).await?;
    let allowed = system["metadata"]["annotations"][ANNOTATION_REHEARSAL].as_str();
    if allowed.is_some_and(|allowed| !Rehearsal::parse(allowed).allows(Outlet::Acme)) {
        bail!(Outlet::Acme.refusal());
    }
    Ok(())
}

/// Waits until the leader has ended the trial of a configuration.
async fn wait_for_account(client: &DaemonClient, config: &Config) -> anyhow::Result<()> {
    let deadline = Instant::now() + REGISTRATION_TIMEOUT;
    while Instant::now() < deadline {
        // A read fails while a leader is elected.
        if let Ok(stored) = read::<Config>(client, Config::NAME).await
            && let Ok(account) = read::<Account>(client, &config.account_name()).await
        {
            if let Some(failed) = account.as_ref().and_then(|account| account.failed(config)) {
                bail!("{}", failed.problem);
            }
            match stored.filter(|stored| stored.accepted_at == config.accepted_at) {
                Some(stored) if stored.trial.is_none() => return Ok(()),
                Some(_) => {}
                None => bail!(
                    "your certificate settings are not in effect. The CA may have rejected them, \
                     or another command may have overwritten them"
                ),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "the cluster has not registered an account with the CA; check that all managers run this \
         version of Pontoon"
    )
}

/// Goes back to the former configuration, unless the leader has done that already.
async fn undo(client: &DaemonClient, failed: &Config) -> anyhow::Result<()> {
    let mut config = read::<Config>(client, Config::NAME).await?;
    if config.as_ref().is_some_and(|stored| stored.accepted_at == failed.accepted_at) {
        config = failed.clone().last_accepted();
        match &config {
            Some(former) => write(client, Config::NAME, former).await?,
            None => delete(client, Config::NAME).await?,
        }
    }
    let name = failed.account_name();
    let is_in_use = config.is_some_and(|config| config.server == failed.server);
    if !is_in_use && read::<Account>(client, &name).await?.is_some_and(|a| a.url.is_empty()) {
        delete(client, &name).await?;
    }
    Ok(())
}

async fn retry(
    client: &DaemonClient,
    output: OutputFormat,
    host: Option<String>,
) -> anyhow::Result<()> {
    let Some(config) = read::<Config>(client, Config::NAME).await? else { bail!("{DISABLED}") };
    let host = host.map(|host| host.to_ascii_lowercase());
    // False if the back-off has ended: then the leader is at work, and writes the Secret itself.
    let end = |backoff: &mut Backoff| {
        std::mem::replace(&mut backoff.until, Timestamp::UNIX_EPOCH) > Timestamp::now()
    };
    let mut retried = Vec::new();
    for (secret, mut account) in list::<Account>(client).await? {
        let is_current = secret["metadata"]["name"] == config.account_name();
        if let Some(backoff) = account.backoff.as_mut().filter(|_| is_current) {
            retried.push(config.server.clone());
            if end(backoff) {
                replace(client, &secret, &account).await?;
            }
        }
    }
    for (secret, mut record) in list::<Record>(client).await? {
        let has_host = |b: &&mut Backoff| host.as_ref().is_none_or(|host| b.hosts.contains(host));
        if let Some(backoff) = record.backoff.as_mut().filter(has_host) {
            retried.extend(backoff.hosts.clone());
            if end(backoff) {
                replace(client, &secret, &record).await?;
            }
        }
    }
    let message = match (&host, retried.is_empty()) {
        (Some(host), true) => bail!(
            "there is nothing to retry, because no certificate order for {host} has failed; see \
             `pontoon acme status`"
        ),
        (None, true) => "No order has failed.".to_owned(),
        (_, false) => format!("Trying again: {}", retried.join(", ")),
    };
    output::print_result(output, &json!({"retried": retried}), &message)
}

fn secrets_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}/secrets")
}

fn decode<T: Stored>(secret: &Value) -> Option<T> {
    serde_json::from_slice(&BASE64_STANDARD.decode(secret["data"][STATE_KEY].as_str()?).ok()?).ok()
}

async fn read<T: Stored>(client: &DaemonClient, name: &str) -> anyhow::Result<Option<T>> {
    match client.get(&format!("{}/{name}", secrets_path())).await {
        Ok(secret) => Ok(decode(&secret)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The Secrets of a type, each with its state.
async fn list<T: Stored>(client: &DaemonClient) -> anyhow::Result<Vec<(Value, T)>> {
    let selector = encode(&format!("type={}", T::TYPE)).to_string();
    let list = client.get(&format!("{}?fieldSelector={selector}", secrets_path())).await?;
    let secrets = list["items"].as_array().into_iter().flatten();
    Ok(secrets.filter_map(|secret| Some((secret.clone(), decode(secret)?))).collect())
}

/// Creates or replaces the state with this name.
async fn write<T: Stored>(client: &DaemonClient, name: &str, state: &T) -> anyhow::Result<()> {
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name},
        "type": T::TYPE,
        "stringData": {STATE_KEY: serde_json::to_string(state)?},
    });
    match client.merge(&format!("{}/{name}", secrets_path()), &secret).await {
        Err(error) if is_not_found(&error) => client.post(&secrets_path(), &secret).await.map(drop),
        result => result.map(drop),
    }
}

/// Replaces the state in a Secret, unless that has changed since it was read.
async fn replace<T: Stored>(
    client: &DaemonClient,
    secret: &Value,
    state: &T,
) -> anyhow::Result<()> {
    let meta = &secret["metadata"];
    let patch = json!({
        "metadata": {"resourceVersion": meta["resourceVersion"]},
        "stringData": {STATE_KEY: serde_json::to_string(state)?},
    });
    client.merge(&format!("{}/{}", secrets_path(), text(&meta["name"])), &patch).await.map(drop)
}

async fn delete(client: &DaemonClient, name: &str) -> anyhow::Result<()> {
    match client.call(Method::DELETE, &format!("{}/{name}", secrets_path()), None).await {
        Err(error) if !is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}
