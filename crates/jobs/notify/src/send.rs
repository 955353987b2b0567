//! Delivers one message. No error has the URL's path or the token, which are credentials.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Response};
use jiff::Timestamp;
use pontoon_diagnosis::words::cut_at;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{Body, BoxedStream, client, full};
use pontoon_manager::view::View;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::channel::{Channel, ChannelType};
use crate::message::Message;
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
}

impl From<String> for SendError {
    fn from(message: String) -> Self {
        Self { message, wait: None }
    }
}

/// Sends a test message, or a heartbeat. `page` is the address of the page.
///
/// # Errors
/// Why it has not arrived.
pub async fn send_test(view: &View, channel: &Channel, page: Option<String>) -> Result<(), String> {
    let message = Message::test(channel.namespace.as_deref(), page, Timestamp::now());
    send(view, channel, &message).await.map_err(|error| error.message)
}

pub(crate) fn send<'a>(
    view: &'a View,
    channel: &'a Channel,
    message: &'a Message,
) -> BoxFuture<'a, Result<(), SendError>> {
    let sending = async move {
        let addresses = address::of(view, channel).await?;
        match channel.kind {
            ChannelType::Email => Ok(mail::send(channel, &addresses, message).await?),
            _ => post(channel, &addresses, message).await,
        }
    };
    Box::pin(async move {
        let late = || format!("{} does not answer within {} s", channel.host(), TIMEOUT.as_secs());
        timeout(TIMEOUT, sending).await.unwrap_or_else(|_| Err(late().into()))
    })
}

/// Connects to the first address that answers.
pub(crate) async fn connect(
    host: &str,
    addresses: &[IpAddr],
    port: u16,
) -> Result<TcpStream, String> {
    let mut why = "it has no address".to_owned();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(SocketAddr::new(*address, port))).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => why = error.kind().to_string(),
            Err(_) => "no answer".clone_into(&mut why),
        }
    }
    Err(format!("connect to {host} at port {port}: {why}"))
}

async fn post(channel: &Channel, addresses: &[IpAddr], message: &Message) -> Result<(), SendError> {
    let (host, has_tls) = (channel.host(), channel.url.scheme_str() == Some("https"));
    let port = channel.url.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
    let mut stream: BoxedStream = Box::new(connect(host, addresses, port).await?);
    if has_tls {
        let secured = async {
            tls::connect(stream, host, Trust::of_bundle(channel.ca.as_bytes()).await?, &[]).await
        };
        stream = Box::new(secured.await.map_err(|error| format!("TLS with {host}: {error}"))?);
    }

    let request = request(channel, message).map_err(|_| "the URL is not valid".to_owned())?;
    let (response, _connection) =
        client::send(stream, request).await.map_err(|error| format!("send to {host}: {error}"))?;
    if response.status().is_success() {
        return Ok(());
    }
    let (head, body) = response.into_parts();
    let body = client::read_body(body, ANSWER_BYTES_MAX).await.unwrap_or_default();
    Err(refusal(channel, &Response::from_parts(head, &body[..])))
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
    let in_header =
        response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    let seconds = json["retry_after"].as_f64().or(json["parameters"]["retry_after"].as_f64());
    let wait = seconds.or(in_header).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());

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

    let message = format!("{} answers {}{quote}", channel.host(), response.status());
    SendError { message, wait: wait.map(|wait| wait.min(WAIT_MAX)) }
}

#[cfg(test)]
mod tests {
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
        let plain = "a.test answers 429 Too Many Requests";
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
