//! Sends a message as e-mail in plain text.

use std::net::IpAddr;

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use pontoon_diagnosis::words::cut;

use crate::channel::Channel;
use crate::message::Message;
use crate::send::CONNECT_TIMEOUT;

/// Tries the addresses until a server answers.
pub(crate) async fn send(
    channel: &Channel,
    addresses: &[IpAddr],
    message: &Message,
) -> Result<(), String> {
    let (mail, domain) = compose(channel, message)?;
    let (tls, default_port) = security(channel).await?;
    let port = channel.url.port_u16().unwrap_or(default_port);

    let mut why = "it has no address".to_owned();
    for address in addresses {
        // By its address, because a static binary has no resolver for the library to use.
        let mut server =
            AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(address.to_string())
                .port(port)
                .tls(tls.clone())
                .hello_name(ClientId::Domain(domain.clone()))
                .timeout(Some(CONNECT_TIMEOUT));
        if !channel.user.is_empty() {
            server =
                server.credentials(Credentials::new(channel.user.clone(), channel.token.clone()));
        }

        let Err(error) = server.build::<Tokio1Executor>().send(mail.clone()).await else {
            return Ok(());
        };
        why = cut(&error.to_string()).replace(char::is_control, " ");
        // Another service may send any banner, which a namespace's user must not read.
        if error.is_response() {
            "it does not speak SMTP; port 465 needs smtps://".clone_into(&mut why);
        } else if why.contains("STARTTLS is not supported") {
            "it offers no TLS; smtp+plain:// does without".clone_into(&mut why);
        } else if why.contains("UnknownIssuer") {
            "its certificate is from an unknown CA; `--ca` names one".clone_into(&mut why);
        }
        if error.status().is_some() {
            break;
        }
    }
    Err(format!("send mail through {} at port {port}: {why}", channel.host()))
}

/// How the connection is protected, and its usual port.
async fn security(channel: &Channel) -> Result<(Tls, u16), String> {
    let (host, ca) = (channel.host().to_owned(), channel.ca.clone());
    // It reads the machine's roots.
    let parameters = tokio::task::spawn_blocking(move || {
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
