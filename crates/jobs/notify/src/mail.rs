//! Sends a message as e-mail in plain text.

use std::net::{IpAddr, SocketAddr};

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, Tls, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, MailBodyParameter, MailParameter};
use pontoon_model::text::cut_at;
use tokio::time::timeout;

use crate::channel::Channel;
use crate::message::Message;
use crate::outbox::Refusals;
use crate::send::{CONNECT_TIMEOUT, SendError};

/// The most characters of a server's answer.
const ANSWER_MAX: usize = 300;

/// Tries the addresses until a server answers. Succeeds if at least one recipient gets the mail.
pub(crate) async fn send(
    channel: &Channel,
    addresses: &[IpAddr],
    message: &Message,
) -> Result<Refusals, SendError> {
    let (mail, domain) = compose(channel, message)?;
    let (tls, default_port) = security(channel).await?;
    let port = channel.url.port_u16().unwrap_or(default_port);
    let hello = ClientId::Domain(domain);

    let mut failure = None;
    for address in addresses {
        let attempt = async {
            // By its address, because a static binary has no resolver for the library to use.
            let mut server =
                connect(channel, SocketAddr::new(*address, port), &tls, &hello).await?;
            let result = transfer(&mut server, &mail).await;
            drop(timeout(CONNECT_TIMEOUT, server.abort()).await);
            result
        };
        let error: Error = match attempt.await {
            Ok(refused) => return Ok(refused),
            Err(error) => error,
        };
        if failure.insert(error).status().is_some() {
            break;
        }
    }

    let why = failure.as_ref().map_or("it has no address".to_owned(), describe);
    Err(SendError {
        message: format!("send mail through {} at port {port}: {why}", channel.host()),
        wait: None,
        is_final: failure.is_some_and(|error| error.is_permanent()),
    })
}

async fn connect(
    channel: &Channel,
    address: SocketAddr,
    tls: &Tls,
    hello: &ClientId,
) -> Result<AsyncSmtpConnection, Error> {
    let wrapper = if let Tls::Wrapper(parameters) = tls { Some(parameters.clone()) } else { None };
    let mut server =
        AsyncSmtpConnection::connect_tokio1(address, Some(CONNECT_TIMEOUT), hello, wrapper, None)
            .await?;
    if let Tls::Required(parameters) = tls {
        server.starttls(parameters.clone(), hello).await?;
    }

    if !channel.user.is_empty() {
        let login = Credentials::new(channel.user.clone(), channel.token.clone());
        server.auth(DEFAULT_MECHANISMS, &login).await?;
    }
    Ok(server)
}

/// One transaction. The library's own does not say which recipients were refused.
async fn transfer(
    server: &mut AsyncSmtpConnection,
    mail: &lettre::Message,
) -> Result<Refusals, Error> {
    let content = mail.formatted();
    // All but international addresses are encoded in ASCII.
    let options = match content.is_ascii() {
        true => Vec::new(),
        false => {
            vec![MailParameter::SmtpUtfEight, MailParameter::Body(MailBodyParameter::EightBitMime)]
        }
    };
    server.command(Mail::new(mail.envelope().from().cloned(), options)).await?;

    let recipients = mail.envelope().to();
    let mut refused = Vec::new();
    for recipient in recipients {
        match server.command(Rcpt::new(recipient.clone(), Vec::new())).await {
            Ok(_) => {}
            Err(error) if error.status().is_some() && refused.len() + 1 < recipients.len() => {
                refused.push((recipient.to_string(), describe(&error)));
            }
            Err(error) => return Err(error),
        }
    }

    server.command(Data).await?;
    server.message(&content).await?;
    Ok(refused.into_iter().collect())
}

/// The library tells its errors of TLS apart only in their texts.
fn describe(error: &Error) -> String {
    let text = error.to_string();
    // Another service may send any banner, which a namespace's user must not read.
    if error.is_response() {
        "the server did not respond with SMTP; if you use port 465, start the URL with smtps://"
            .to_owned()
    } else if text.contains("STARTTLS is not supported") {
        "it doesn't support TLS; use smtp+plain:// to send without encryption".to_owned()
    } else if text.contains("UnknownIssuer") {
        "its certificate is from an unknown CA; pass the CA certificate with `--ca`".to_owned()
    } else {
        cut_at(&text, ANSWER_MAX).replace(char::is_control, " ")
    }
}

/// How the connection is protected, and its usual port.
async fn security(channel: &Channel) -> Result<(Tls, u16), String> {
    let (host, ca) = (channel.host().to_owned(), channel.ca.clone());
    // It reads the machine's roots.
    let parameters = pontoon_blocking::spawn(move || {
        let own = (!ca.is_empty()).then(|| Certificate::from_pem(ca.as_bytes())).transpose()?;
        own.into_iter()
            .fold(TlsParameters::builder(host), |all, one| all.add_root_certificate(one))
            .build()
    });
    let parameters = parameters.await.map_err(|error| error.to_string())?;
    let parameters = parameters.map_err(|error| format!("set up TLS: {error}"));

    Ok(match channel.url.scheme_str() {
        Some("smtps") => (Tls::Wrapper(parameters?), 465),
        Some("smtp+plain") => (Tls::None, 25),
        _ => (Tls::Required(parameters?), 587),
    })
}

/// The mail, and the domain of its sender.
fn compose(channel: &Channel, message: &Message) -> Result<(lettre::Message, String), String> {
    let (from, to) = channel.mailboxes()?;
    let domain = from.email.domain().to_owned();
    // So that nobody's absence is reported back.
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mail = to
        .into_iter()
        .fold(lettre::Message::builder(), |mail, recipient| mail.to(recipient))
        .from(from)
        .subject(&message.title)
        .message_id(Some(format!("<{}@{domain}>", message.id)))
        .header(ContentType::TEXT_PLAIN)
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()));

    let link = message.link.as_ref().map(|link| format!("\n{link}\n")).unwrap_or_default();
    let mail = mail.body(format!("{}\n{link}", message.text));
    Ok((mail.map_err(|error| format!("write the mail: {error}"))?, domain))
}
