//! Connections that a client's request upgrades, and that lead to a node or pod.
//!
//! A client could ask for an upgrade that the other side ignores, and send further requests, which
//! nobody has authorized, behind it. So nothing of the client is forwarded before the other side
//! has switched to the protocol that the client asked for.

mod relay;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{
    CONNECTION, CONTENT_LENGTH, HeaderName, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_http::client::ResponseConnection;
use pontoon_http::{Body, full};
use tokio_util::sync::CancellationToken;

use crate::call::ResourceCall;
use crate::in_flight::InFlightGuard;

/// Hop-by-hop headers, which are not forwarded.
const HOP_BY_HOP: [HeaderName; 10] = [
    CONNECTION,
    HeaderName::from_static("http2-settings"),
    HeaderName::from_static("keep-alive"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    HeaderName::from_static("proxy-connection"),
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Whether the client asks for an upgrade. `Upgrade` alone is not enough: a proxy in front of this
/// server may pass it on without knowing upgrades, and take what follows for HTTP.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    let mut options = connection_options(headers);
    headers.contains_key(UPGRADE) && options.any(|option| option.eq_ignore_ascii_case("upgrade"))
}

/// The options in `Connection`, which are names of headers for this connection.
fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(CONNECTION).into_iter();
    let lists = values.filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

/// Whether the client asks for a WebSocket.
pub(super) fn is_websocket(headers: &HeaderMap) -> bool {
    let protocol = headers.get(UPGRADE);
    protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Removes the headers that are only for this connection: some always are, and `Connection` names
/// others.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> =
        connection_options(headers).filter_map(|name| name.parse().ok()).collect();
    for name in HOP_BY_HOP.into_iter().chain(named) {
        headers.remove(name);
    }
}

/// Connects the client with the node or pod that has answered its request by a 101. `requested` is
/// the `Upgrade` header of that request; `None` if the other side has switched to anything else.
/// Returns the response for the client.
pub(super) fn forward(
    call: &mut ResourceCall,
    requested: Option<&HeaderValue>,
    response: Response<Incoming>,
    connection: ResponseConnection,
) -> Option<Response<Body>> {
    let (upgrade, in_flight) = (call.upgrade.take(), call.in_flight.take());
    let outlives_client = call.target.subresource() == "exec" && !call.query.flag("tty");
    let cancellation = call.cancellation.clone();
    let client = UpgradingClient { upgrade, in_flight, cancellation, outlives_client };
    client.connect(requested, response, connection)
}

/// What an upgraded connection takes over from its request.
pub(crate) struct UpgradingClient {
    /// Set if the client has asked for an upgrade.
    pub upgrade: Option<OnUpgrade>,
    pub in_flight: Option<InFlightGuard>,
    pub cancellation: CancellationToken,
    /// Whether the input is still delivered after the client has left. That delays the news of
    /// its leaving, which must end a terminal or a one-off task at once.
    pub outlives_client: bool,
}

impl UpgradingClient {
    /// See [`forward`].
    pub(crate) fn connect(
        self,
        requested: Option<&HeaderValue>,
        response: Response<Incoming>,
        connection: ResponseConnection,
    ) -> Option<Response<Body>> {
        let protocol = accepted_protocol(requested?, response.headers())?;
        let client = self.upgrade?;
        let mut headers = response.headers().clone();
        remove_hop_by_hop(&mut headers);
        headers.remove(CONTENT_LENGTH);
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
        let session = UpgradedConnection {
            client,
            response,
            _connection: connection,
            _in_flight: self.in_flight,
        };
        tokio::spawn(session.run(self.cancellation, self.outlives_client).boxed());
        let mut client_response = Response::new(full(Bytes::new()));
        *client_response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        *client_response.headers_mut() = headers;
        Some(client_response)
    }
}

/// The protocol to which a 101 switches, if the request has asked for it.
fn accepted_protocol(requested: &HeaderValue, response: &HeaderMap) -> Option<HeaderValue> {
    let mut accepted = response.get_all(UPGRADE).into_iter();
    let (Some(protocol), None) = (accepted.next(), accepted.next()) else { return None };
    let mut requested = requested.to_str().ok()?.split(',').map(str::trim);
    let is_requested =
        requested.any(|name| name.as_bytes().eq_ignore_ascii_case(protocol.as_bytes()));
    (is_requested && !protocol.is_empty()).then(|| protocol.clone())
}

/// A connection between a client and a node or pod, which forwards bytes until either side closes
/// it.
struct UpgradedConnection {
    client: OnUpgrade,
    /// The 101 of the node or pod, after which its connection is upgraded.
    response: Response<Incoming>,
    _connection: ResponseConnection,
    _in_flight: Option<InFlightGuard>,
}

impl UpgradedConnection {
    async fn run(self, cancellation: CancellationToken, outlives_client: bool) {
        let UpgradedConnection { client, response, _connection, _in_flight } = self;
        let forward = async {
            let mut server = TokioIo::new(hyper::upgrade::on(response).await?);
            let mut client = TokioIo::new(client.await?);
            let copied = match outlives_client {
                true => relay::relay(client, server).await,
                false => tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop),
            };
            if let Err(error) = copied {
                tracing::debug!(%error, "forwarding an upgraded connection failed");
            }
            Ok::<(), hyper::Error>(())
        };
        if let Some(Err(error)) = cancellation.run_until_cancelled(forward).await {
            tracing::debug!(%error, "upgrading a connection failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, values: &[&'static str]) -> HeaderMap {
        let values = values.iter().copied().map(HeaderValue::from_static);
        values.map(|value| (name.clone(), value)).collect()
    }

    #[test]
    fn only_the_requested_protocol_is_accepted() {
        let accepted = |requested: &'static str, response: &[&'static str]| {
            let response = headers(UPGRADE, response);
            accepted_protocol(&HeaderValue::from_static(requested), &response)
        };
        for (requested, response) in
            [("websocket", "WebSocket"), ("h2c, websocket", "websocket"), ("SPDY/3.1", "SPDY/3.1")]
        {
            assert_eq!(accepted(requested, &[response]).unwrap(), response);
        }
        let refused: [(&'static str, &[&'static str]); 5] = [
            ("websocket", &["h2c"]),
            ("websocket", &[]),
            ("websocket", &["websocket", "h2c"]),
            ("websocket", &["websocket, h2c"]),
            ("", &[""]),
        ];
        for (requested, response) in refused {
            assert_eq!(accepted(requested, response), None, "{requested}, {response:?}");
        }
    }

    #[test]
    fn an_upgrade_needs_both_headers() {
        let is_upgrade = |options: &[&'static str]| {
            let mut request = headers(CONNECTION, options);
            assert!(!is_requested(&request), "without a protocol");
            request.insert(UPGRADE, HeaderValue::from_static("websocket"));
            is_requested(&request)
        };
        assert!(is_upgrade(&["keep-alive, Upgrade"]));
        assert!(is_upgrade(&["close", "upgrade"]));
        assert!(!is_upgrade(&["keep-alive"]));
        assert!(!is_upgrade(&[]));
    }

    #[test]
    fn headers_of_the_connection_are_removed() {
        let mut all = headers(CONNECTION, &["Upgrade, X-Private", "x-other"]);
        for name in ["upgrade", "http2-settings", "x-private", "x-other", "x-own"] {
            all.insert(name, HeaderValue::from_static("1"));
        }
        remove_hop_by_hop(&mut all);
        assert_eq!(all.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-own"]);
    }
}
