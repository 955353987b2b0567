//! Delivers one message. No error has the URL's path or the token, which are credentials.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response};
use jiff::Timestamp;
use pontoon_dial::tls::{self, Trust};
use pontoon_egress::{Route, retry_after, status_may_pass};
use pontoon_http::{Body, client, full};
use pontoon_manager::view::View;
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::text::cut_at;
use serde_json::Value;
use tokio::time::timeout;

use crate::channel::{Channel, ChannelType};
use crate::message::Message;
use crate::outbox::Refusals;
use crate::{address, formats, mail};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(25);
const ANSWER_BYTES_MAX: usize = 64 << 10;
const QUOTE_MAX: usize = 200;
const WAIT_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
pub(crate) struct SendError {
    pub message: String,
    /// How long the service has asked to wait.
    pub wait: Option<Duration>,
    /// Whether the service would refuse the same message again, as after a 404.
    pub is_final: bool,
}

impl From<String> for SendError {
    fn from(message: String) -> Self {
        Self { message, wait: None, is_final: false }
    }
}

/// Sends a test message, or a heartbeat. `dashboard` is the address of the dashboard.
///
/// # Errors
/// Why it has not arrived.
pub async fn send_test(
    view: &View,
    channel: &Channel,
    dashboard: Option<String>,
) -> Result<(), String> {
    if channel.outlet().is_closed(view.read().setting_annotations()) {
        return Err(channel.outlet().refusal());
    }

    let message = Message::test(channel.namespace.as_deref(), dashboard, Timestamp::now());
    let refused = send(view, channel, &message).await.map_err(|error| error.message)?;
    channel
        .describe_refusals(&refused)
        .map_or(Ok(()), |who| Err(format!("the mail server rejected {who}")))
}

pub(crate) fn send<'a>(
    view: &'a View,
    channel: &'a Channel,
    message: &'a Message,
) -> BoxFuture<'a, Result<Refusals, SendError>> {
    let sending = async move {
        let is_rehearsal = Rehearsal::of(view.read().setting_annotations()).is_some();
        let marked = is_rehearsal
            .then(|| Message { title: format!("Rehearsal: {}", message.title), ..message.clone() });
        let message = marked.as_ref().unwrap_or(message);

        if channel.kind != ChannelType::Email {
            let route = address::route(view, channel).await?;
            return post(channel, &route, message).await.map(|()| Refusals::new());
        }

        let addresses = address::of(view, channel).await?;
        mail::send(channel, &addresses, message).await
    };
    Box::pin(async move {
        let late = || format!("{} did not respond within {} s", channel.host(), TIMEOUT.as_secs());
        timeout(TIMEOUT, sending).await.unwrap_or_else(|_| Err(late().into()))
    })
}

async fn post(channel: &Channel, route: &Route, message: &Message) -> Result<(), SendError> {
    let (host, has_tls) = (channel.host(), channel.url.scheme_str() == Some("https"));
    let mut stream = route.connect(&channel.url).await.map_err(|error| error.to_string())?;
    if has_tls {
        let secured = async {
            tls::connect(stream, host, Trust::of_bundle(channel.ca.as_bytes()).await?, &[]).await
        };
        stream = Box::new(secured.await.map_err(|error| format!("TLS with {host}: {error}"))?);
    }

    let request =
        request(channel, message).and_then(|request| route.prepare(&channel.url, request));
    let request = request.map_err(|_| "the URL is not valid".to_owned())?;
    let (response, _connection) =
        client::send(stream, request).await.map_err(|error| format!("send to {host}: {error}"))?;
    if response.status().is_success() {
        return Ok(());
    }
    let (head, body) = response.into_parts();
    let body = client::read_body(body, ANSWER_BYTES_MAX).await.unwrap_or_default();
    let mut error = refusal(channel, &Response::from_parts(head, &body[..]));
    if matches!(route, Route::Proxy(_)) && !has_tls {
        error.message += "; this response may have come from the proxy";
    }
    Err(error)
}

fn request(channel: &Channel, message: &Message) -> http::Result<Request<Body>> {
    let (path, body) = formats::request(channel, message, Timestamp::now());
    let mut request = Request::builder()
        .uri(path)
        .header(HOST, channel.url.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, concat!("pontoon/", env!("CARGO_PKG_VERSION")));

    let Channel { user, token, .. } = channel;
    if !user.is_empty() {
        let login = STANDARD.encode(format!("{user}:{token}"));
        request = request.header(AUTHORIZATION, format!("Basic {login}"));
    } else if !token.is_empty() && channel.kind != ChannelType::Telegram {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }

    let Some(body) = body else { return request.body(full("")) };
    request
        .method(Method::POST)
        .header(CONTENT_TYPE, "application/json")
        .body(full(body.to_string()))
}

fn refusal(channel: &Channel, response: &Response<&[u8]>) -> SendError {
    // Discord and Telegram name the time in the body.
    let json: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let seconds = json["retry_after"].as_f64().or(json["parameters"]["retry_after"].as_f64());
    let in_body = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let wait = in_body.or_else(|| retry_after(response.headers(), SystemTime::now()));

    // A namespace's user must not read other servers through the leader, and a page may repeat the URL.
    let text = String::from_utf8_lossy(response.body());
    let described = ["description", "message", "error"].iter().find_map(|key| json[key].as_str());
    let said = described.unwrap_or(&text).trim().replace(char::is_control, " ");
    let has = |secret: &str| secret.len() > 1 && said.contains(secret);
    let is_quoted = channel.namespace.is_none()
        && !(said.is_empty()
            || said.starts_with('<')
            || has(&channel.token)
            || has(channel.url.path()));
    let quote = if is_quoted { format!(": {}", cut_at(&said, QUOTE_MAX)) } else { String::new() };

    let message = format!("{} returned {}{quote}", channel.host(), response.status());
    let is_final = wait.is_none() && !status_may_pass(response.status());
    SendError { message, wait: wait.map(|wait| wait.min(WAIT_MAX)), is_final }
}

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

    use super::*;
    use crate::channel::tests::parse;

    fn refused(channel: &Channel, header: &str, body: &str) -> (String, Option<u128>) {
        let response = Response::builder().status(429).header(RETRY_AFTER, header);
        let error = refusal(channel, &response.body(body.as_bytes()).unwrap());
        (error.message, error.wait.map(|wait| wait.as_millis()))
    }

    #[test]
    fn a_refusal_says_why_and_how_long_to_wait() {
        let mut channel = parse("type=slack url=https://a.test/SECRET").unwrap();
        let plain = "a.test returned 429 Too Many Requests";
        for (header, body, quote, wait) in [
            ("30", "rate_limited", ": rate_limited", Some(30_000)),
            ("2", r#"{"message": "Slow", "retry_after": 1.5}"#, ": Slow", Some(1_500)),
            (
                "",
                r#"{"description": "Wait", "parameters": {"retry_after": 7}}"#,
                ": Wait",
                Some(7_000),
            ),
            ("1e9", "Cannot POST /SECRET", "", Some(3_600_000)),
            ("-1", "<html>", "", None),
        ] {
            assert_eq!(refused(&channel, header, body), (format!("{plain}{quote}"), wait));
        }

        channel.namespace = Some("shop".to_owned());
        assert_eq!(refused(&channel, "", "internal").0, plain);
    }
}
