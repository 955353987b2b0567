//! `pontoon notify`.

use std::path::Path;

use anyhow::{Context, ensure};
use http::Method;
use jiff::Timestamp;
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_SYSTEM;
use serde_json::{Map, Value, json};

use super::secret;
use crate::cli::{
    ChannelName, Global, NewChannel, NotifyCommand, NotifyOptions, OutputFormat, SilenceSubject,
};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, age, text};

const CHANNELS: &str = "/pontoon/v1/channels";
const SILENCES: &str = "/pontoon/v1/silences";

pub(super) async fn run(global: &Global, options: NotifyOptions) -> anyhow::Result<()> {
    let (client, output) = (&DaemonClient::choose(global, &options.cluster).await?, global.output);
    match options.command {
        NotifyCommand::Add(new) => add(client, output, new).await,
        NotifyCommand::Ls { namespace } => list(client, output, namespace.as_deref()).await,
        NotifyCommand::Test(channel) => {
            let result = client.post(&format!("{}/test", path(&channel)), &Value::Null).await?;
            output::print_result(
                output,
                &result,
                &format!("{} has taken the test message", channel.name),
            )
        }
        NotifyCommand::Rm(channel) => {
            let result = client.call(Method::DELETE, &path(&channel), None).await?;
            output::print_result(output, &result, &format!("removed the channel {}", channel.name))
        }
        NotifyCommand::Silence { subject, seconds, comment } => {
            silence(client, output, subject, seconds, comment).await
        }
        NotifyCommand::Unsilence(subject) => silence(client, output, subject, 0, None).await,
    }
}

fn path(channel: &ChannelName) -> String {
    let namespace = channel.namespace.as_deref().unwrap_or(NAMESPACE_SYSTEM);
    format!("{CHANNELS}/{}/{}", encode(namespace), encode(&channel.name))
}

fn scope(namespace: Option<&str>) -> String {
    let own = namespace.filter(|namespace| *namespace != NAMESPACE_SYSTEM);
    own.map_or("the cluster".to_owned(), |namespace| format!("the namespace {namespace}"))
}

async fn add(client: &DaemonClient, output: OutputFormat, new: NewChannel) -> anyhow::Result<()> {
    let (stdin, is_piped) = (Path::new("-"), new.url.as_deref() == Some("-"));
    ensure!(
        !is_piped || new.token_file.as_deref() != Some(stdin),
        "only one of the URL and the token can come from standard input"
    );
    let read = |path: &Path| {
        std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
    };
    let values = [
        ("type", Some(new.kind.clone())),
        ("url", if is_piped { Some(secret::read(stdin)?) } else { new.url }),
        ("to", new.to),
        ("from", new.from),
        ("user", new.user),
        ("token", new.token_file.as_deref().map(secret::read).transpose()?),
        ("ca.crt", new.ca.as_deref().map(read).transpose()?),
        ("deployments", new.deployments.then(|| "true".to_owned())),
        ("logs", new.logs.then(|| "true".to_owned())),
        ("every", new.every),
    ];
    let data = Map::from_iter(
        values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), json!(value?)))),
    );

    let channel =
        ChannelName { name: new.name.unwrap_or(new.kind.clone()), namespace: new.namespace };
    let spinner = output::spinner("sending a test message");
    let path = format!("{}?test={}", path(&channel), !new.no_test);
    let result = client.call(Method::PUT, &path, Some(&Value::Object(data))).await?;
    drop(spinner);

    let tested = if new.no_test { "" } else { "; a test has arrived" };
    let effect = match new.kind.as_str() {
        "heartbeat" => "gets a request while the cluster works".to_owned(),
        _ => format!("is told of problems in {}", scope(channel.namespace.as_deref())),
    };
    output::print_result(output, &result, &format!("the channel {} {effect}{tested}", channel.name))
}

fn items<'v>(list: &'v Value, field: &str) -> &'v [Value] {
    list[field].as_array().map_or(&[], Vec::as_slice)
}

/// What a silence is about.
fn silenced(silence: &Value) -> String {
    let name = silence["name"].as_str().unwrap_or("everything");
    silence["namespace"]
        .as_str()
        .map_or(name.to_owned(), |namespace| format!("{name} in {namespace}"))
}

async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: Option<&str>,
) -> anyhow::Result<()> {
    let mut all = client.get(CHANNELS).await?;
    all["silences"] = client.get(SILENCES).await?["silences"].take();
    for field in ["channels", "silences"] {
        if let (Some(namespace), Some(list)) = (namespace, all[field].as_array_mut()) {
            list.retain(|item| item["namespace"] == namespace);
        }
    }

    output::print(output, &all, |all| {
        let (mut table, now) = (
            TextTable::new(&["NAME", "TYPE", "TO", "ABOUT", "LAST SENT", "STATE"]),
            Timestamp::now(),
        );
        for channel in items(all, "channels") {
            let state = match (channel["invalid"].as_str(), channel.get("failure")) {
                (Some(why), _) => format!("invalid: {why}"),
                (_, Some(it)) => {
                    format!("failing for {}: {}", age(&it["since"], now), text(&it["message"]))
                }
                _ => channel["refused"]
                    .as_str()
                    .map_or("ok".to_owned(), |who| format!("refused: {who}")),
            };
            let logs = if channel["logs"] == true { ", with logs" } else { "" };
            let live = if channel["deployments"] == true { ", with deployments" } else { "" };
            let [name, kind, target] =
                ["name", "type", "target"].map(|field| text(&channel[field]));
            let about = scope(channel["namespace"].as_str()) + logs + live;
            table.row(vec![name, kind, target, about, age(&channel["lastSent"], now), state]);
        }
        table
    })?;

    if matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        if namespace.is_none() && items(&all, "channels").is_empty() {
            output::note("nobody is told of problems; see `pontoon notify add --help`");
        }
        for silence in items(&all, "silences") {
            let comment = silence["comment"]
                .as_str()
                .map(|comment| format!(": {comment}"))
                .unwrap_or_default();
            let (until, user) = (text(&silence["until"]), text(&silence["user"]));
            let line =
                format!("{user} has silenced {} until {until:.19}Z{comment}", silenced(silence));
            output::print_line(&output::one_line(&line))?;
        }
    }
    Ok(())
}

async fn silence(
    client: &DaemonClient,
    output: OutputFormat,
    subject: SilenceSubject,
    seconds: u32,
    comment: Option<String>,
) -> anyhow::Result<()> {
    // As messages and the page write it.
    let (namespace, name) = match subject.name.as_deref().and_then(|name| name.split_once('/')) {
        Some(("node", name)) => (None, Some(name.to_owned())),
        Some((namespace, name)) => (Some(namespace.to_owned()), Some(name.to_owned())),
        None => (subject.namespace, subject.name.clone()),
    };
    let body =
        json!({"namespace": namespace, "name": name, "seconds": seconds, "comment": comment});
    let result = client.call(Method::PUT, SILENCES, Some(&body)).await?;

    let message = match seconds {
        0 => format!("ended the silence of {}", silenced(&result)),
        _ => format!("silenced {} until {:.19}Z", silenced(&result), text(&result["until"])),
    };
    output::print_result(output, &result, &message)
}
