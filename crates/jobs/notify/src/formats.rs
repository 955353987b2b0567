//! The request that brings a message to each service. Pure.
//!
//! Causes and logs have users' text, so each format turns markup and mentions off, or escapes them.

#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pontoon_index::problem::Severity;
use serde_json::{Value, json};

use crate::channel::{Channel, ChannelType};
use crate::message::{Entry, Message, MessageStatus};

/// The services' limits on a text. That of ntfy is in bytes, the others in UTF-16 units.
const SLACK_MAX: usize = 3_000;
const DISCORD_MAX: usize = 2_000;
const TELEGRAM_MAX: usize = 4_096;
const NTFY_MAX: usize = 3_000;
/// Discord's flag for a message without previews of its links.
const SUPPRESS_EMBEDS: u32 = 1 << 2;
/// How often Alertmanager gets the open alerts again.
pub(crate) const ALERT_REFRESH: Duration = Duration::from_secs(60);
/// Alertmanager ends an alert that is not sent again within this time.
pub(crate) const ALERT_LIFETIME: SignedDuration = SignedDuration::from_mins(15);

/// The path with its query, and the body. `None` for a request without one.
pub(crate) fn request(
    channel: &Channel,
    message: &Message,
    now: Timestamp,
) -> (String, Option<Value>) {
    let given = channel.url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let base = channel.url.path().trim_end_matches('/');
    let query = channel.url.query().map(|query| format!("?{query}")).unwrap_or_default();

    let (path, body) = match channel.kind {
        ChannelType::Heartbeat | ChannelType::Email => return (given, None),
        ChannelType::Webhook => (given, json!(message)),
        ChannelType::Slack => (given, slack(message)),
        // Otherwise Discord does not say whether it has saved the message.
        ChannelType::Discord => (
            format!("{given}{}wait=true", if query.is_empty() { '?' } else { '&' }),
            discord(message),
        ),
        ChannelType::Telegram => {
            (format!("{base}/bot{}/sendMessage", channel.token), telegram(&channel.to, message))
        }
        ChannelType::Ntfy => {
            let (root, topic) = base.rsplit_once('/').unwrap_or_default();
            (format!("{root}/{query}"), ntfy(topic, message))
        }
        ChannelType::Alertmanager => {
            let root = base.trim_end_matches("/api/v2/alerts");
            (format!("{root}/api/v2/alerts{query}"), alerts(message, now))
        }
    };
    (path, Some(body))
}

fn units(text: &str) -> usize {
    text.encode_utf16().count()
}

/// Escapes each character, and ends the text before it is larger than `max`.
fn fit(text: &str, max: usize, size: fn(&str) -> usize, escape: fn(char) -> String) -> String {
    let (mut fitted, mut room) = (String::new(), max.saturating_sub(size("…")));
    for piece in text.chars().map(escape) {
        let Some(rest) = room.checked_sub(size(&piece)) else { return fitted + "…" };
        (fitted, room) = (fitted + &piece, rest);
    }
    fitted
}

fn slack(message: &Message) -> Value {
    let escape = |c| match c {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        other => other.to_string(),
    };
    let plain = |text: &str, max| json!({"type": "plain_text", "emoji": false, "text": fit(text, max, units, escape)});

    let mut blocks = vec![
        json!({"type": "header", "text": plain(&message.title, 150)}),
        json!({"type": "section", "text": plain(&message.text, SLACK_MAX)}),
    ];
    blocks.extend(message.link.iter().map(|link| {
        let text = format!("<{}|Open in Pontoon>", fit(link, SLACK_MAX - 20, units, escape));
        json!({"type": "section", "text": {"type": "mrkdwn", "verbatim": true, "text": text}})
    }));
    let fallback = fit(&message.title, SLACK_MAX, units, escape);
    json!({"text": fallback, "mrkdwn": false, "unfurl_links": false, "blocks": blocks})
}

fn discord(message: &Message) -> Value {
    let escape = |c: char| match c.is_ascii_punctuation() && !",;'\"/=?!%&+$".contains(c) {
        true => format!("\\{c}"),
        false => c.to_string(),
    };
    let title = format!("**{}**\n", fit(&message.title, 400, units, escape));
    let link = message.link.as_ref().map(|link| format!("\n<{link}>")).unwrap_or_default();
    let text =
        fit(&message.text, DISCORD_MAX.saturating_sub(units(&title) + units(&link)), units, escape);
    json!({"content": title + &text + &link, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS})
}

/// Telegram finds links, mentions and commands in any text but code.
fn telegram(chat: &str, message: &Message) -> Value {
    let link = message.link.as_ref().map(|link| format!("\n{link}")).unwrap_or_default();
    let title = units(&message.title);
    let text = fit(
        &message.text,
        TELEGRAM_MAX.saturating_sub(title + 1 + units(&link)),
        units,
        String::from,
    );
    json!({
        "chat_id": chat,
        "text": format!("{}\n{text}{link}", message.title),
        "entities": [
            {"type": "code", "offset": 0, "length": title},
            {"type": "code", "offset": title + 1, "length": units(&text)},
        ],
        "link_preview_options": {"is_disabled": true},
    })
}

fn ntfy(topic: &str, message: &Message) -> Value {
    let (priority, tag) = match (message.status, message.severity) {
        (MessageStatus::Firing, Severity::Failing) => (4, "rotating_light"),
        (MessageStatus::Firing, Severity::Warning) => (3, "warning"),
        _ => (3, "white_check_mark"),
    };
    let text = fit(&message.text, NTFY_MAX, str::len, String::from);
    let mut body = json!({"topic": topic, "title": message.title, "message": text, "priority": priority, "tags": [tag]});
    message.link.iter().for_each(|link| body["click"] = json!(link));
    body
}

fn alerts(message: &Message, now: Timestamp) -> Value {
    let alert = |entry: &Entry| {
        let (incident, subject) = (&entry.incident, &entry.incident.problem.subject);
        let is_failing = incident.problem.severity == Severity::Failing && !incident.is_escalated;
        // Labels identify an alert, so none of them ever changes.
        let mut alert = json!({
            "labels": {
                "alertname": "PontoonProblem", "incident": incident.id.to_string(),
                "severity": if is_failing { "critical" } else { "warning" },
                "topic": incident.problem.topic, "kind": subject.kind, "name": subject.title,
            },
            "annotations": {"summary": entry.headline(), "description": entry.details()},
            "startsAt": incident.began(),
            "endsAt": incident.ended.unwrap_or(now + ALERT_LIFETIME).max(incident.began()),
        });
        if !subject.namespace.is_empty() {
            alert["labels"]["namespace"] = json!(subject.namespace);
        }
        entry.link.iter().for_each(|link| alert["generatorURL"] = json!(link));
        alert
    };

    match message.status {
        MessageStatus::Test => json!([{
            "labels": {"alertname": "PontoonTest", "severity": "info"},
            "annotations": {"summary": message.title, "description": message.text},
            "startsAt": now, "endsAt": now + SignedDuration::from_mins(2),
        }]),
        _ => message.problems.iter().map(alert).collect(),
    }
}
