//! Where messages go. A channel is a Secret `pontoon-notify-NAME`, because its URL is a credential.
//! One in `kube-system` is the cluster's, and any other is its namespace's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Uri};
use k8s_openapi::api::core::v1::Secret;
use lettre::message::Mailbox;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject};
use pontoon_dial::tls::Trust;
use pontoon_model::names::{CHANNEL_SECRET_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::object::Meta;
use pontoon_model::rehearsal::Outlet;
use serde::{Deserialize, Serialize};

use crate::outbox::{Audience, Refusals};

pub const SECRET_PREFIX: &str = CHANNEL_SECRET_PREFIX;
/// The most channels of a namespace.
pub const CHANNELS_MAX: usize = 10;
const VALUE_BYTES_MAX: usize = 32 << 10;
const RECIPIENTS_MAX: usize = 20;
const HEARTBEAT_SECONDS_DEFAULT: i64 = 60;
const TELEGRAM_URL: &str = "https://api.telegram.org";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChannelType {
    Webhook,
    Email,
    Ntfy,
    Slack,
    Discord,
    Telegram,
    Alertmanager,
    Heartbeat,
}

impl ChannelType {
    /// The keys that it needs, and its others besides `type` and `ca.crt`.
    fn keys(self) -> (&'static [&'static str], &'static [&'static str]) {
        match self {
            Self::Webhook | Self::Ntfy => (&["url"], &["user", "token", "logs", "deployments"]),
            Self::Alertmanager => (&["url"], &["user", "token", "logs"]),
            Self::Email => (&["url", "to"], &["from", "user", "token", "logs", "deployments"]),
            Self::Slack | Self::Discord => (&["url"], &["logs", "deployments"]),
            Self::Telegram => (&["to", "token"], &["url", "logs", "deployments"]),
            Self::Heartbeat => (&["url"], &["user", "token", "every"]),
        }
    }
}

/// The keys of a channel's Secret.
pub type ChannelData = BTreeMap<String, String>;

/// A valid channel.
#[derive(Clone, PartialEq, Eq)]
pub struct Channel {
    pub kind: ChannelType,
    /// `None` for a channel of the cluster.
    pub(crate) namespace: Option<String>,
    pub(crate) url: Uri,
    pub(crate) to: String,
    pub(crate) from: String,
    /// With a user, the token is a password.
    pub(crate) user: String,
    pub(crate) token: String,
    pub(crate) ca: String,
    /// Whether messages have the last lines of a container's log.
    pub sends_logs: bool,
    /// Whether it hears of each deployment that has succeeded.
    pub sends_deployments: bool,
    /// The time between two heartbeats.
    pub(crate) every: Duration,
}

impl Channel {
    /// What a rehearsal has to allow before the channel hears of it.
    pub(crate) fn outlet(&self) -> Outlet {
        match self.kind {
            ChannelType::Heartbeat => Outlet::Heartbeat,
            _ => Outlet::Notifications,
        }
    }

    /// Reads the data of a Secret in this namespace.
    ///
    /// # Errors
    /// What is wrong, without a value that may be secret.
    pub fn parse(namespace: &str, data: &ChannelData) -> Result<Self, String> {
        let text = |key: &str| data.get(key).map_or("", |value| value.trim());
        let kind = serde_json::from_value::<ChannelType>(text("type").into()).map_err(|_| {
            "`type` must be webhook, email, ntfy, slack, discord, telegram, alertmanager or heartbeat"
        })?;
        let ((needed, optional), name) = (kind.keys(), text("type"));
        if let Some(key) = needed.iter().find(|key| text(key).is_empty()) {
            return Err(format!("a channel of type {name} needs `{key}`"));
        }
        for (key, value) in data.iter().filter(|(_, value)| !value.is_empty()) {
            if ![needed, optional, &["type", "ca.crt"]].concat().contains(&key.as_str()) {
                return Err(format!("a channel of type {name} doesn't support `{key:.40}`"));
            } else if value.len() > VALUE_BYTES_MAX {
                return Err(format!("`{key}` has more than {VALUE_BYTES_MAX} bytes"));
            }
        }

        let every = if text("every").is_empty() {
            Some(HEARTBEAT_SECONDS_DEFAULT)
        } else {
            pontoon_units::parse_seconds(text("every"))
        };
        let every = every.filter(|seconds| (5..=86_400).contains(seconds));
        let url = if text("url").is_empty() { TELEGRAM_URL } else { text("url") };
        let [to, from, user, token, ca] =
            ["to", "from", "user", "token", "ca.crt"].map(|key| text(key).to_owned());
        let channel = Self {
            kind,
            namespace: (namespace != NAMESPACE_SYSTEM).then(|| namespace.to_owned()),
            url: url.parse().map_err(|_| "`url` is not a URL, such as https://example.com/path")?,
            sends_logs: text("logs") == "true",
            sends_deployments: text("deployments") == "true",
            every: Duration::from_secs(
                every.ok_or("`every` must be from 5s to 1d")?.unsigned_abs(),
            ),
            to,
            from,
            user,
            token,
            ca,
        };
        match ["logs", "deployments"]
            .into_iter()
            .find(|key| !["", "true", "false"].contains(&text(key)))
        {
            None => channel.check().map(|()| channel),
            Some(key) => Err(format!("`{key}` must be true or false")),
        }
    }

    fn check(&self) -> Result<(), String> {
        let (scheme, is_mail) =
            (self.url.scheme_str().unwrap_or_default(), self.kind == ChannelType::Email);
        let schemes =
            if is_mail { &["smtp", "smtps", "smtp+plain"][..] } else { &["https", "http"] };
        let authority = self.url.authority().map_or("", |it| it.as_str());
        let has_bad_port = authority != self.host_in_url() && self.url.port_u16().is_none();
        let is_bot_token = |c: char| c.is_ascii_alphanumeric() || ":_-".contains(c);
        let has_roots =
            matches!(Trust::from_pem(self.ca.as_bytes()), Ok(Trust::Roots(it)) if !it.is_empty());

        let why = if !schemes.contains(&scheme) || self.host().is_empty() {
            &format!("`url` must begin with {}://, and have a host", schemes.join(":// or "))
        } else if authority.contains('@') {
            "`url` must not contain credentials; set them in `user` and `token`"
        } else if has_bad_port {
            "`url` has an invalid port"
        } else if !self.ca.is_empty() && !has_roots {
            "`ca.crt` must contain PEM certificates"
        } else if !self.user.is_empty() && self.token.is_empty() {
            "`user` needs a password; set the password in `token`"
        } else if is_mail && self.user.is_empty() != self.token.is_empty() {
            "`user` is missing; set it to the account whose password is in `token`"
        } else if scheme == "smtp+plain" && !self.token.is_empty() {
            "a password is not sent without TLS; use smtp:// or smtps://"
        } else if HeaderValue::from_str(&self.token).is_err() {
            "`token` must be one line"
        } else if self.kind == ChannelType::Telegram && !self.token.chars().all(is_bot_token) {
            "`token` must be a bot token, such as 123456:ABC-DEF"
        } else if self.kind == ChannelType::Ntfy && self.url.path().trim_matches('/').is_empty() {
            "`url` must end with the topic, as in https://ntfy.example.com/TOPIC"
        } else if is_mail {
            return self.mailboxes().map(drop);
        } else {
            return Ok(());
        };
        Err(why.to_owned())
    }

    fn host_in_url(&self) -> &str {
        self.url.host().unwrap_or_default()
    }

    /// Without the brackets of an IPv6 address.
    pub(crate) fn host(&self) -> &str {
        self.host_in_url().trim_start_matches('[').trim_end_matches(']')
    }

    /// The sender and the recipients of mail. The default sender is the user, or a recipient.
    pub(crate) fn mailboxes(&self) -> Result<(Mailbox, Vec<Mailbox>), String> {
        let parse = |text: &str| {
            text.trim()
                .parse::<Mailbox>()
                .map_err(|_| format!("{text:.80?} is not an email address"))
        };
        let to = self.to.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        if to.len() > RECIPIENTS_MAX {
            return Err(format!("`to` has more than {RECIPIENTS_MAX} addresses"));
        }

        let default = || {
            let address = parse(&self.user).ok().or(to.first().cloned()).map(|it| it.email);
            address.map(|it| Mailbox::new(Some("Pontoon".to_owned()), it)).ok_or_else(String::new)
        };
        Ok((if self.from.is_empty() { default()? } else { parse(&self.from)? }, to))
    }

    /// The refused addresses that are still among the recipients, each with the server's answer.
    #[must_use]
    pub fn describe_refusals(&self, refused: &Refusals) -> Option<String> {
        let (_, recipients) = self.mailboxes().ok()?;
        let all = Vec::from_iter(recipients.iter().filter_map(|recipient| {
            let answer = refused.get(&recipient.email.to_string())?;
            Some(format!("{} ({answer})", recipient.email))
        }));
        (!all.is_empty()).then(|| all.join(", "))
    }

    /// `secret` is the name of the channel's Secret.
    pub(crate) fn audience<'c>(&'c self, secret: &'c str) -> Audience<'c> {
        let pairs_ids = matches!(self.kind, ChannelType::Webhook | ChannelType::Alertmanager);
        Audience { namespace: self.namespace.as_deref(), secret, pairs_ids }
    }

    /// Where it leads, without what may be secret.
    #[must_use]
    pub fn target(&self) -> String {
        match self.kind {
            ChannelType::Email => self.to.clone(),
            ChannelType::Telegram => format!("chat {}", self.to),
            _ => self.host().to_owned(),
        }
    }
}

/// The Secret of a channel.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredChannel {
    pub namespace: String,
    /// Without [`SECRET_PREFIX`].
    pub name: String,
    pub uid: String,
    pub channel: Result<Channel, String>,
}

impl StoredChannel {
    #[must_use]
    pub fn of(secret: Secret) -> Option<Self> {
        let (meta, mut data) = (secret.metadata, ChannelData::new());
        for (key, value) in secret.data.unwrap_or_default() {
            data.insert(key, String::from_utf8_lossy(&value.0).into_owned());
        }
        let (namespace, name) =
            (meta.namespace?, meta.name?.strip_prefix(SECRET_PREFIX)?.to_owned());
        Some(Self { channel: Channel::parse(&namespace, &data), namespace, name, uid: meta.uid? })
    }

    /// All channels, by their namespaces and names. Those beyond the limit are invalid.
    #[must_use]
    pub fn all(cache: &Cache) -> Vec<Self> {
        Self::read_all(&Self::secrets(cache))
    }

    /// The Secrets of all channels, by their namespaces and names.
    pub(crate) fn secrets(cache: &Cache) -> Vec<Arc<CachedObject>> {
        cache.related_keys(&Relation::Channel).filter_map(|key| cache.entry(key)).cloned().collect()
    }

    pub(crate) fn read_all(secrets: &[Arc<CachedObject>]) -> Vec<Self> {
        let read = |(place, secret): (usize, &Arc<CachedObject>)| match place < CHANNELS_MAX {
            true => Self::of(secret.object.typed().ok()?),
            false => Self::beyond_limit(secret.meta()),
        };
        let by_namespace = secrets.chunk_by(|a, b| a.meta().namespace == b.meta().namespace);
        by_namespace.flat_map(|own| own.iter().enumerate()).filter_map(read).collect()
    }

    fn beyond_limit(meta: &Meta) -> Option<Self> {
        Some(Self {
            namespace: meta.namespace.clone()?,
            name: meta.name.strip_prefix(SECRET_PREFIX)?.to_owned(),
            uid: meta.uid.clone(),
            channel: Err(format!("a namespace can have at most {CHANNELS_MAX} channels")),
        })
    }

    #[must_use]
    pub fn secret_name(&self) -> String {
        format!("{SECRET_PREFIX}{}", self.name)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use pontoon_cache::Key;
    use pontoon_model::object::Object;
    use pontoon_model::resource::SECRETS;
    use serde_json::json;

    use super::*;

    /// A channel of the cluster, from words such as `type=slack`.
    pub(crate) fn parse(words: &str) -> Result<Channel, String> {
        let pairs = words.split(' ').filter_map(|word| word.split_once('='));
        let data = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Channel::parse(NAMESPACE_SYSTEM, &data)
    }

    #[test]
    fn mistakes_are_named_without_secrets() {
        for (words, why) in [
            ("type=irc", "`type` must be webhook,"),
            ("type=slack", "a channel of type slack needs `url`"),
            (
                "type=slack url=https://a/SECRET to=x",
                "a channel of type slack doesn't support `to`",
            ),
            ("type=slack url=hooks.test", "`url` must begin with https:// or http://"),
            ("type=slack url=https://a:99999/SECRET", "`url` has an invalid port"),
            ("type=slack url=https://a/ ca.crt=SECRET", "`ca.crt` must contain PEM certificates"),
            ("type=slack url=https://a/ logs=yes", "`logs` must be true or false"),
            ("type=webhook url=https://me:SECRET@a/", "`url` must not contain credentials"),
            ("type=ntfy url=https://a/", "`url` must end with the topic"),
            ("type=telegram to=1 token=../SECRET", "`token` must be a bot token"),
            ("type=heartbeat url=https://a/ every=1s", "`every` must be from 5s"),
            ("type=email url=https://a to=a@b.test", "`url` must begin with smtp://"),
            ("type=email url=smtp://a to=a@b.test,c", "\"c\" is not an email address"),
            ("type=email url=smtp+plain://a to=a@b.test user=a token=SECRET", "a password is not"),
        ] {
            let error = parse(words).err().unwrap();
            assert!(error.starts_with(why) && !error.contains("SECRET"), "{words}: {error}");
        }
    }

    #[test]
    fn each_namespace_has_its_own_limit() {
        let secret = |namespace: &str, number: usize| {
            let name = format!("{SECRET_PREFIX}{number:02}");
            let metadata = json!({"namespace": namespace, "name": name, "uid": name});
            let value = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata});
            let object = Object::from_value(SECRETS, value, 1).unwrap();
            let key = Key::new(SECRETS, Some(namespace), &name);
            Arc::new(CachedObject::read(&key, object).unwrap())
        };
        let secrets = (0..=CHANNELS_MAX).map(|number| secret("bank", number));
        let secrets = Vec::from_iter(secrets.chain([secret("shop", 0)]));

        let all = StoredChannel::read_all(&secrets);

        let is_extra =
            |it: &&StoredChannel| it.channel.as_ref().is_err_and(|why| why.contains("at most"));
        let extra = all.iter().filter(is_extra).map(|it| format!("{}/{}", it.namespace, it.name));
        assert_eq!((all.len(), Vec::from_iter(extra)), (12, vec!["bank/10".to_owned()]));
    }

    #[test]
    fn the_default_sender_is_the_user_or_the_first_recipient() {
        let from = |more: &str| {
            let channel =
                parse(&format!("type=email url=smtp://[::1]:25 to=a@x.test,b@x.test {more}"));
            channel.unwrap().mailboxes().unwrap().0.email.to_string()
        };
        assert_eq!(from("user=me@y.test token=t"), "me@y.test");
        assert_eq!(from("user=apikey token=t"), "a@x.test");
        assert_eq!(from("from=c@z.test"), "c@z.test");
    }
}
