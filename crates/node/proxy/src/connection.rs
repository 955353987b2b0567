//! A client's connection: the PROXY protocol, TLS or its passthrough, and HTTP/1 or HTTP/2.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::TryFutureExt;
use http::{Request, StatusCode, Version};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pontoon_routes::table::Route;
use ppp::{PartialResult, v1, v2};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::body::ClientBody;
use crate::client::{Activity, Client};
use crate::edge::{Edge, Requests, http1_server};
use crate::headers::{address_value, is_last_request, is_trusted};
use crate::interim::Recipient;
use crate::served::OF_INGRESSES;
use crate::socket::Socket;
use crate::worker::Worker;
use crate::{HTTP_PORT, HTTPS_PORT, http2, request, tunnel};

/// The most bytes of a TLS hello that are read for its name.
const HELLO_BYTES_MAX: usize = 64 << 10;
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";
const TLS_HANDSHAKE: &[u8] = &[22];

/// Serves a connection until it ends. Its large states are boxed, so that a client costs little
/// until it has said something.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    stream: TcpStream,
    peer: IpAddr,
    port: u16,
    activity: Rc<Activity>,
) -> io::Result<()> {
    let local_address = stream.local_addr()?.ip().to_canonical();
    let mut stream = Socket::accepted(stream, activity.ending.clone());
    stream.read_ahead().await?;
    let settings = worker.served().table.settings.clone();
    let mut address = peer;
    if settings.proxy_protocol && is_trusted(&settings, peer) {
        address =
            read_proxy_header(&mut stream).await?.map_or(peer, |client| client.to_canonical());
    }
    let is_tls = match port {
        HTTP_PORT | HTTPS_PORT => port == HTTPS_PORT,
        // One Gateway may have TLS on a port, and another not. A route says which it takes.
        _ => stream.starts_with(TLS_HANDSHAKE).await?,
    };
    let (address_text, upgrade) = (address_value(address), RefCell::default());
    let client =
        Client { worker, address, address_text, local_address, port, is_tls, activity, upgrade };
    let client = Rc::new(client);
    if is_tls {
        return Box::pin(serve_tls(client, stream)).await;
    }
    match stream.starts_with(HTTP2_PREFACE).await? {
        true => Box::pin(http2::serve(client, stream)).await,
        false => Box::pin(serve_http1(client, stream)).await,
    }
}

/// Reads the header of the PROXY protocol, if there is one, and returns the client that it names.
async fn read_proxy_header(stream: &mut Socket) -> io::Result<Option<IpAddr>> {
    let is_text = stream.starts_with(b"PROXY ").await?;
    if !is_text && !stream.starts_with(v2::PROTOCOL_PREFIX).await? {
        return Ok(None);
    }
    let (length, source) = loop {
        let bytes = &stream.prefix[..];
        if !is_text {
            match v2::Header::try_from(bytes) {
                Ok(header) => break (header.len(), binary_source(&header)),
                Err(error) if error.is_incomplete() => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        } else if bytes.contains(&b'\n') || bytes.len() > READ_LINE_MAX {
            let header = v1::Header::try_from(bytes).map_err(io::Error::other)?;
            let source = match header.addresses {
                v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
                v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
                v1::Addresses::Unknown => None,
            };
            break (header.header.len(), source);
        }
        stream.read_ahead().await?;
    };
    stream.prefix.drain(..length);
    Ok(source)
}

/// The longest header of the PROXY protocol's version 1.
const READ_LINE_MAX: usize = 107;

fn binary_source(header: &v2::Header<'_>) -> Option<IpAddr> {
    match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => {
            Some(addresses.source_address.into())
        }
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => {
            Some(addresses.source_address.into())
        }
        _ => None,
    }
}

async fn serve_tls(client: Rc<Client>, mut stream: Socket) -> io::Result<()> {
    let entrance = (client.worker.served().own_address(client.local_address), client.port);
    if entrance == OF_INGRESSES
        && let Some(route) = passthrough_route(&client.worker, &mut stream).await?
    {
        return Box::pin(tunnel::pass_through(&client, stream, &route)).await;
    }
    let stream =
        TlsAcceptor::from(client.worker.shared.server_tls(entrance)).accept(stream).await?;
    match stream.get_ref().1.alpn_protocol() {
        Some(b"h2") => Box::pin(http2::serve(client, stream)).await,
        _ => Box::pin(serve_http1(client, stream)).await,
    }
}

/// Reads ahead to the end of the TLS hello. Returns the route if its host does TLS itself.
async fn passthrough_route(worker: &Worker, stream: &mut Socket) -> io::Result<Option<Arc<Route>>> {
    let (mut acceptor, mut parsed) = (rustls::server::Acceptor::default(), 0);
    while parsed < HELLO_BYTES_MAX && !worker.served().passthrough.is_empty() {
        if parsed == stream.prefix.len() {
            stream.read_ahead().await?;
        }
        parsed += acceptor.read_tls(&mut &stream.prefix[parsed..])?;
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let (served, hello) = (worker.served(), accepted.client_hello());
                let host = |name| served.table.host(name, |host| !host.routes.is_empty());
                return Ok(hello
                    .server_name()
                    .and_then(host)
                    .and_then(|host| host.passthrough.clone()));
            }
            // The handshake sends the alert.
            Err(_) => break,
        }
    }
    Ok(None)
}

async fn serve_http1(
    client: Rc<Client>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<()> {
    let (requests, outlet) = Requests::new();
    let send_interim = |response| outlet.send(&response);
    let service = service_fn(|request: Request<Incoming>| {
        if request.body().is_end_stream() && is_last_request(&request) {
            client.activity.begin_last_request();
        }

        // A client with HTTP/1.0 would take an interim response for the final one.
        let interim: Recipient<'_> = match request.version() {
            Version::HTTP_10 => None,
            _ => Some(&send_interim),
        };
        let handling = request::handle(client.clone(), request.map(ClientBody::Http1), interim);
        // Without the box, each idle connection would keep some kilobytes of room for it.
        Box::pin(handling).inspect_ok(|response| {
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                outlet.begin_tunnel();
            }
        })
    });
    let stream = TokioIo::new(Edge::new(stream, requests));
    let mut connection = pin!(http1_server().serve_connection(stream, service).with_upgrades());
    let serving = poll_fn(|cx| {
        if client.activity.poll_close(cx) {
            connection.as_mut().graceful_shutdown();
        }
        connection.as_mut().poll(cx)
    });
    let result = serving.await;
    let upgrade = client.upgrade.take();
    match (result, upgrade) {
        (Ok(()), Some(upgrade)) => Box::pin(upgrade.run(&client)).await,
        (result, _) => result.map_err(io::Error::other),
    }
}
