//! A channel's settings: those that `notify add` names, and the saved ones for the rest.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, ensure};
use http::Uri;
use k8s_openapi::api::core::v1::Secret;
use pontoon_http::percent::encode;
use pontoon_model::names::CHANNEL_SECRET_PREFIX;
use serde::Deserialize;

use crate::cli::NewChannel;
use crate::client::DaemonClient;
use crate::command::secret;
use crate::output::saved_options::SavedOptions;

/// The data of a channel's Secret.
pub(super) type ChannelSettings = BTreeMap<String, String>;

/// Each option, and its key in the Secret.
const OPTIONS: [(&str, &str); 8] = [
    ("to", "to"),
    ("from", "from"),
    ("user", "user"),
    ("token-file", "token"),
    ("ca", "ca.crt"),
    ("logs", "logs"),
    ("deployments", "deployments"),
    ("every", "every"),
];
/// The keys that only apply to one server.
const CREDENTIALS: [&str; 3] = ["user", "token", "ca.crt"];

/// The settings on the command line.
pub(super) fn given(new: &NewChannel) -> anyhow::Result<ChannelSettings> {
    let (stdin, is_piped) = (Path::new("-"), new.url.as_deref() == Some("-"));
    ensure!(
        !is_piped || new.token_file.as_deref() != Some(stdin),
        "can't read both the URL and the token from standard input; pass the token in a file \
         with --token-file"
    );
    let read = |path: &Path| -> anyhow::Result<String> {
        let action = || format!("read {}", path.display());
        let content = std::fs::read(path).with_context(action)?;
        Ok(pontoon_text::decode(&content).with_context(action)?.into_owned())
    };
    let values = [
        ("type", Some(new.kind.clone())),
        ("url", if is_piped { Some(secret::read(stdin)?) } else { new.url.clone() }),
        ("to", new.to.clone()),
        ("from", new.from.clone()),
        ("user", new.user.clone()),
        ("token", new.token_file.as_deref().map(secret::read).transpose()?),
        ("ca.crt", new.ca.as_deref().map(read).transpose()?),
        ("deployments", new.deployments.then(|| "true".to_owned())),
        ("logs", new.logs.then(|| "true".to_owned())),
        ("every", new.every.clone()),
    ];
    Ok(values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

/// Empty if there is no such channel. Saving a channel needs the same permission to list Secrets.
pub(super) async fn saved(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<ChannelSettings> {
    let selector = encode(&format!("metadata.name={CHANNEL_SECRET_PREFIX}{name}"));
    let path = format!("/api/v1/namespaces/{}/secrets?fieldSelector={selector}", encode(namespace));
    let secrets = Vec::<Secret>::deserialize(&client.get(&path).await?["items"])?;

    let data = secrets.into_iter().filter_map(|secret| secret.data).flatten();
    Ok(data.map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned())).collect())
}

/// A channel of another type keeps nothing, and another server doesn't get the old credentials.
pub(super) fn merge(
    saved: &ChannelSettings,
    given: ChannelSettings,
    reset: &[String],
) -> ChannelSettings {
    if saved.get("type") != given.get("type") {
        return given;
    }
    let is_other_server = given.contains_key("url") && server(&given) != server(saved);
    let is_reset = |key: &str| {
        OPTIONS.iter().any(|(option, own)| *own == key && reset.iter().any(|it| it == option))
    };

    let mut settings = saved.clone();
    settings.retain(|key, _| !is_reset(key));
    if is_other_server {
        settings.retain(|key, _| !CREDENTIALS.contains(&key.as_str()));
    }
    settings.extend(given);
    settings
}

/// The scheme, host and port of the channel's URL.
fn server(settings: &ChannelSettings) -> Option<String> {
    let url = settings.get("url")?.trim().parse::<Uri>().ok()?;
    Some(format!("{}://{}", url.scheme()?, url.authority()?))
}

pub(super) fn options(settings: &ChannelSettings) -> SavedOptions {
    let mut options = SavedOptions::default();
    for (option, key) in OPTIONS {
        let value = settings.get(key).map(String::as_str).filter(|value| !value.is_empty());
        match key {
            "token" | "ca.crt" => options.add_hidden(option, value),
            "logs" | "deployments" => options.add_flag(option, value == Some("true")),
            _ => options.add_value(option, value),
        }
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> ChannelSettings {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_channel_keeps_what_is_not_named_but_its_token_stays_with_its_server() {
        let saved = settings("type=ntfy url=https://a.test/1 token=t logs=true");
        for (given, reset, expected) in [
            ("type=ntfy token=u", "", "type=ntfy url=https://a.test/1 token=u logs=true"),
            ("type=ntfy", "token-file", "type=ntfy url=https://a.test/1 logs=true"),
            ("type=ntfy url=https://a.test/2", "logs", "type=ntfy url=https://a.test/2 token=t"),
            ("type=ntfy url=https://b.test/1", "", "type=ntfy url=https://b.test/1 logs=true"),
            ("type=ntfy url=http://a.test/1", "", "type=ntfy url=http://a.test/1 logs=true"),
            ("type=slack url=https://a.test/1", "", "type=slack url=https://a.test/1"),
        ] {
            let merged = merge(&saved, settings(given), &[reset.to_owned()]);
            assert_eq!(merged, settings(expected), "{given}");
        }
    }
}
