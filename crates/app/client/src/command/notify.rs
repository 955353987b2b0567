//! `pontoon notify`.

mod settings;

use http::Method;
use jiff::Timestamp;
use pontoon_admin_types::services::alerts::{
    ChannelList, ListedChannel, ListedSilence, NewSilence, Silence, SilenceList,
};
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_SYSTEM;
use serde::Deserialize;
use serde_json::{Value, json};

use super::resolver;
use super::stack_scope::{self, StackScope};
use crate::cli::{
    ChannelName, Confirm, Global, NewChannel, NotifyCommand, NotifyOptions, OutputFormat, Question,
    SilenceSubject,
};
use crate::client::{DaemonClient, Whole};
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
                &format!("sent a test message to {}", channel.name),
            )
        }
        NotifyCommand::Rm { channel, confirm } => remove(client, output, &channel, confirm).await,
        NotifyCommand::Silence { subject, seconds, comment } => {
            silence(client, output, subject, seconds, comment).await
        }
        NotifyCommand::Unsilence(subject) => silence(client, output, subject, 0, None).await,
    }
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    channel: &ChannelName,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let name = &channel.name;
    let namespace = channel.namespace.as_deref().unwrap_or(NAMESPACE_SYSTEM);
    let scope = scope(Some(namespace));
    if confirm.dry_run {
        let channels = client.get_as::<ChannelList>(CHANNELS).await?.known.channels;
        let exists = channels.iter().any(|it| it.namespace == namespace && it.name == *name);
        anyhow::ensure!(exists, "{scope} has no channel {name}");
    }
    let effect = format!("This removes the channel {name}, which gets the alerts of {scope}.");
    if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }

    let result = client.call(Method::DELETE, &path(channel), None).await?;
    output::print_result(output, &result, &format!("removed the channel {name}"))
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
    let given = settings::given(&new)?;
    let channel =
        ChannelName { name: new.name.unwrap_or(new.kind.clone()), namespace: new.namespace };
    let namespace = channel.namespace.as_deref().unwrap_or(NAMESPACE_SYSTEM);
    let saved = settings::saved(client, namespace, &channel.name).await?;
    let data = settings::merge(&saved, given, &new.reset);

    let spinner = output::spinner("sending a test message");
    let path = format!("{}?test={}", path(&channel), !new.no_test);
    let result = client.call(Method::PUT, &path, Some(&json!(data))).await?;
    drop(spinner);

    if !saved.is_empty() {
        if ["type", "url"].into_iter().any(|key| saved.get(key) != data.get(key)) {
            output::note(&format!("changed the destination of the channel {}", channel.name));
        }
        settings::options(&data).print_difference(&settings::options(&saved));
    }

    let tested = if new.no_test { "" } else { "; the test message was delivered" };
    let effect = match new.kind.as_str() {
        "heartbeat" => "will get heartbeats while the cluster is healthy".to_owned(),
        _ => format!("will get alerts for {}", scope(channel.namespace.as_deref())),
    };
    output::print_result(output, &result, &format!("the channel {} {effect}{tested}", channel.name))
}

/// What a silence is about.
fn silenced(silence: &Silence) -> String {
    let name = silence.name.as_deref().unwrap_or("everything");
    silence.namespace.as_ref().map_or(name.to_owned(), |namespace| format!("{name} in {namespace}"))
}

async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: Option<&str>,
) -> anyhow::Result<()> {
    // Filter the raw JSON, so that `--output json` keeps the fields of a newer manager.
    let mut all = client.get(CHANNELS).await?;
    all["silences"] = client.get(SILENCES).await?["silences"].take();
    for field in ["channels", "silences"] {
        if let (Some(namespace), Some(list)) = (namespace, all[field].as_array_mut()) {
            list.retain(|item| item["namespace"] == namespace);
        }
    }

    let ChannelList { channels } = ChannelList::deserialize(&all)?;
    let SilenceList { silences } = SilenceList::deserialize(&all)?;
    output::print(output, &all, |_| table(&channels))?;

    if matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        if namespace.is_none() && channels.is_empty() {
            output::note(
                "no alert channels are set up; to add one, see `pontoon notify add --help`",
            );
        }
        for ListedSilence { silence, .. } in &silences {
            let Silence { user, until, comment, .. } = silence;
            let comment = if comment.is_empty() { String::new() } else { format!(": {comment}") };
            let line =
                format!("{user} has silenced {} until {until:.0}{comment}", silenced(silence));
            output::print_line(&output::one_line(&line))?;
        }
    }
    Ok(())
}

fn table(channels: &[ListedChannel]) -> TextTable {
    let mut table = TextTable::new(&["NAME", "TYPE", "TO", "ABOUT", "LAST SENT", "STATE"]);
    let now = Timestamp::now();
    for channel in channels {
        let state = match (&channel.invalid, &channel.failure, &channel.refused) {
            (Some(why), _, _) => format!("invalid: {why}"),
            (_, Some(failure), _) => {
                format!("failing for {}: {}", age(&json!(failure.since), now), failure.message)
            }
            (_, _, Some(recipients)) => format!("refused: {recipients}"),
            _ => "ok".to_owned(),
        };
        let logs = if channel.logs { ", with logs" } else { "" };
        let deployments = if channel.deployments { ", with deployments" } else { "" };
        table.row(vec![
            channel.name.clone(),
            text(&json!(channel.kind)),
            text(&json!(channel.target)),
            scope(Some(&channel.namespace)) + logs + deployments,
            age(&json!(channel.last_sent), now),
            state,
        ]);
    }
    table
}

/// The namespace and the name that a silence is about.
async fn find_subject(
    client: &DaemonClient,
    SilenceSubject { name, all, choice }: SilenceSubject,
) -> anyhow::Result<(Option<String>, Option<String>)> {
    let namespace = choice.namespace.given.clone();
    let is_named = choice.stack.is_some();
    let Some(name) = name else {
        // `-n` alone means the whole namespace.
        let is_whole = all || (namespace.is_some() && !is_named);
        let scope = if is_whole { None } else { stack_scope::find(client, &choice).await? };
        let Some(StackScope { stack, is_implied }) = scope else { return Ok((namespace, None)) };
        if is_implied {
            output::note("this is only for this directory's stack; add --all for all alerts");
        }
        return Ok((Some(stack.namespace), Some(stack.name)));
    };

    // As messages and the dashboard write it.
    match name.split_once('/') {
        Some(("node", name)) => return Ok((None, Some(name.to_owned()))),
        Some((namespace, name)) => return Ok((Some(namespace.to_owned()), Some(name.to_owned()))),
        None => {}
    }
    // The name can be that of a node or a host, which a broken project must not stand in the way of.
    let stack = match stack_scope::find(client, &choice).await {
        Ok(Some(scope)) => scope.stack,
        Err(error) if is_named => return Err(error),
        _ => return Ok((namespace, Some(name))),
    };
    Ok(match resolver::full_service_name(client, &stack, &name).await? {
        Some(service) => (Some(stack.namespace), Some(service)),
        None if is_named => (Some(stack.namespace), Some(name)),
        None => (namespace, Some(name)),
    })
}

async fn silence(
    client: &DaemonClient,
    output: OutputFormat,
    subject: SilenceSubject,
    seconds: u32,
    comment: Option<String>,
) -> anyhow::Result<()> {
    let (namespace, name) = find_subject(client, subject).await?;
    let body = json!(NewSilence { namespace, name, seconds, comment });
    let response = client.call(Method::PUT, SILENCES, Some(&body)).await?;
    let result = Whole::<ListedSilence>::new(response)?;
    let ListedSilence { silence, .. } = &result.known;

    let message = match seconds {
        0 => format!("removed the silence for {}", silenced(silence)),
        _ => format!("silenced {} until {:.0}", silenced(silence), silence.until),
    };
    output::print_result(output, result.document(), &message)
}
