//! The handshake of an upgrade: which protocol the client's request and this server agree on.

use http::header::{
    CONNECTION, HeaderName, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use thiserror::Error;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::port_forward::MAX_PORTS;

/// Names the subprotocols of SPDY, as `Sec-WebSocket-Protocol` does those of a WebSocket.
pub const STREAM_PROTOCOL_VERSION: HeaderName =
    HeaderName::from_static("x-stream-protocol-version");
const SPDY: &str = "SPDY/3.1";

/// Why a handshake is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HandshakeError {
    /// The request is not an upgrade, or one to another protocol.
    #[error("an upgrade to {0} is required")]
    NoUpgrade(&'static str),
    /// The request lacks this header, or has an unknown value there.
    #[error("a WebSocket needs the header {0}")]
    WebSocket(&'static str),
    /// The client offers only other subprotocols.
    #[error("none of the offered subprotocols is supported; use {0}")]
    Subprotocol(String),
    /// The subprotocol has channels for the ports in the request, which names none.
    #[error("the query parameter ports is required")]
    NoPorts,
    #[error("at most {} ports can be forwarded by one request", MAX_PORTS)]
    TooManyPorts,
}

/// Subprotocols in order of preference, with what they mean. The empty name is for clients that
/// offer none.
pub(crate) type Subprotocols<P> = [(&'static str, P)];

/// Agrees on a subprotocol. Also returns the response to the client's request; without `spdy` only
/// a WebSocket is accepted.
pub(crate) fn negotiate<P: Copy>(
    headers: &HeaderMap,
    websocket: &Subprotocols<P>,
    spdy: &Subprotocols<P>,
) -> Result<(P, Response<()>), HandshakeError> {
    let wants_upgrade = has_word(headers, &CONNECTION, "upgrade");
    if wants_upgrade && has_word(headers, &UPGRADE, "websocket") {
        return negotiate_websocket(headers, websocket);
    }
    if spdy.is_empty() {
        return Err(HandshakeError::NoUpgrade("a WebSocket"));
    }
    if !wants_upgrade || !has_word(headers, &UPGRADE, SPDY) {
        return Err(HandshakeError::NoUpgrade("a WebSocket or SPDY/3.1"));
    }
    let (name, protocol) = choose(headers, &STREAM_PROTOCOL_VERSION, spdy)?;
    Ok((protocol, switching_protocols(SPDY, STREAM_PROTOCOL_VERSION, name)))
}

fn negotiate_websocket<P: Copy>(
    headers: &HeaderMap,
    subprotocols: &Subprotocols<P>,
) -> Result<(P, Response<()>), HandshakeError> {
    let mut response = accept_websocket(headers)?;
    let (name, protocol) = choose(headers, &SEC_WEBSOCKET_PROTOCOL, subprotocols)?;
    if !name.is_empty() {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    }
    Ok((protocol, response))
}

/// The response that accepts a WebSocket, still without a subprotocol.
pub(crate) fn accept_websocket(headers: &HeaderMap) -> Result<Response<()>, HandshakeError> {
    if !has_word(headers, &SEC_WEBSOCKET_VERSION, "13") {
        return Err(HandshakeError::WebSocket("Sec-WebSocket-Version: 13"));
    }
    let no_key = || HandshakeError::WebSocket("Sec-WebSocket-Key");
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or_else(no_key)?;
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    let mut response = switching_protocols("websocket", SEC_WEBSOCKET_PROTOCOL, "");
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept.map_err(|_| no_key())?);
    Ok(response)
}

/// The first subprotocol that the client offers in this header.
fn choose<P: Copy>(
    headers: &HeaderMap,
    header: &HeaderName,
    subprotocols: &Subprotocols<P>,
) -> Result<(&'static str, P), HandshakeError> {
    let offers_any = headers.contains_key(header);
    let is_offered = |name: &str| match name {
        "" => !offers_any,
        name => has_word(headers, header, name),
    };
    let chosen = subprotocols.iter().find(|(name, _)| is_offered(name)).copied();
    chosen.ok_or_else(|| {
        let names = subprotocols.iter().map(|(name, _)| *name).filter(|name| !name.is_empty());
        HandshakeError::Subprotocol(names.collect::<Vec<_>>().join(", "))
    })
}

/// The response that accepts an upgrade. It names a subprotocol only if the client has offered
/// some.
fn switching_protocols(
    upgrade: &'static str,
    header: HeaderName,
    subprotocol: &'static str,
) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(upgrade));
    if !subprotocol.is_empty() {
        headers.insert(header, HeaderValue::from_static(subprotocol));
    }
    response
}

/// Whether a header has this word in its list, such as `keep-alive, Upgrade`.
pub(crate) fn has_word(headers: &HeaderMap, header: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(header).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|item| item.trim().eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEBSOCKET: &Subprotocols<u8> = &[("v5", 5), ("v4", 4), ("", 1)];
    const NO_DEFAULT: &Subprotocols<u8> = &[("v5", 5), ("v4", 4)];
    const OVER_SPDY: &Subprotocols<u8> = &[("v4", 14), ("", 11)];
    /// The headers that a WebSocket needs. The key, and the answer to it below, are the example of
    /// RFC 6455.
    const REQUIRED_HEADERS: [(&str, &str); 4] = [
        ("upgrade", "websocket"),
        ("connection", "keep-alive, Upgrade"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let parse =
            |(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        pairs.iter().copied().map(parse).collect()
    }

    /// The headers of a WebSocket client that offers these subprotocols.
    fn offering(subprotocols: &'static str) -> HeaderMap {
        let mut headers = headers(&REQUIRED_HEADERS);
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocols));
        headers
    }

    #[test]
    fn the_preferred_common_subprotocol_is_selected() {
        let (protocol, response) = negotiate(&offering("v4, v5, x"), WEBSOCKET, &[]).unwrap();
        assert_eq!(protocol, 5);
        assert_eq!(response.status(), 101);
        assert_eq!(response.headers()[SEC_WEBSOCKET_PROTOCOL], "v5");
        assert_eq!(response.headers()[SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let error = negotiate(&offering("v3"), WEBSOCKET, &[]).unwrap_err();
        assert_eq!(error.to_string(), "none of the offered subprotocols is supported; use v5, v4");
    }

    #[test]
    fn a_client_that_offers_nothing_gets_the_default_without_a_name() {
        let plain = headers(&REQUIRED_HEADERS);
        let (protocol, response) = negotiate(&plain, WEBSOCKET, &[]).unwrap();
        assert_eq!(protocol, 1);
        assert!(!response.headers().contains_key(SEC_WEBSOCKET_PROTOCOL));
        assert!(negotiate(&plain, NO_DEFAULT, &[]).is_err());
    }

    #[test]
    fn spdy_is_accepted_where_it_is_supported() {
        let plain = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
        let mut request = headers(&plain);
        assert_eq!(negotiate(&request, WEBSOCKET, OVER_SPDY).unwrap().0, 11);
        // Older clients send one header for each version.
        for version in ["v9", "v4"] {
            request.append(STREAM_PROTOCOL_VERSION, HeaderValue::from_static(version));
        }
        let (protocol, response) = negotiate(&request, WEBSOCKET, OVER_SPDY).unwrap();
        assert_eq!(protocol, 14);
        assert_eq!(response.headers()[UPGRADE], "SPDY/3.1");
        assert_eq!(response.headers()[STREAM_PROTOCOL_VERSION], "v4");
        let error = negotiate(&request, WEBSOCKET, &[]).unwrap_err();
        assert_eq!(error.to_string(), "an upgrade to a WebSocket is required");
    }

    #[test]
    fn incomplete_handshakes_are_refused() {
        for (name, _) in REQUIRED_HEADERS {
            let mut headers = headers(&REQUIRED_HEADERS);
            headers.remove(name);
            assert!(negotiate(&headers, WEBSOCKET, OVER_SPDY).is_err(), "without {name}");
        }
        let other = headers(&[("connection", "Upgrade"), ("upgrade", "h2c")]);
        assert!(negotiate(&other, WEBSOCKET, OVER_SPDY).is_err());
    }
}
