//! An HTTP client that retries nothing, and a steady load of such clients.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use crate::world::WAIT_TIMEOUT;

/// Between the requests of each client of a load.
const PAUSE: Duration = Duration::from_millis(25);

#[derive(Debug)]
pub(super) struct Response {
    pub status: u16,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    /// Null unless it is JSON.
    pub body: Value,
}

impl Response {
    /// The application whose pod has answered, or else the status.
    pub(super) fn responder(&self) -> String {
        let application = self.body["pod"].as_str().and_then(|pod| pod.split('-').next());
        application.map_or(self.status.to_string(), str::to_owned)
    }
}

pub(super) fn connect(node: impl Into<IpAddr>, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(node.into(), port).into(), WAIT_TIMEOUT)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Sends a request for `HOST[/PATH]`, and reads the response.
pub(super) fn request(
    mut stream: impl Read + Write,
    method: &str,
    url: &str,
) -> io::Result<Response> {
    send(&mut stream, method, url)?;
    receive(stream)
}

pub(super) fn send(mut stream: impl Write, method: &str, url: &str) -> io::Result<()> {
    let (host, path) = url.split_once('/').unwrap_or((url, ""));
    let head = format!("{method} /{path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: test\r\n\r\n");
    stream.write_all(head.as_bytes())
}

pub(super) fn receive(stream: impl Read) -> io::Result<Response> {
    let mut reader = BufReader::new(stream);
    let mut lines = reader.by_ref().lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let status = first.strip_prefix("HTTP/1.1 ").ok_or(io::ErrorKind::InvalidData)?[..3].parse();
    let mut headers = BTreeMap::new();
    while let Some((name, value)) =
        lines.next().ok_or(io::ErrorKind::UnexpectedEof)??.split_once(": ")
    {
        headers.insert(name.to_ascii_lowercase(), value.to_owned());
    }
    let mut body =
        vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok(Response {
        status: status.unwrap(),
        headers,
        body: serde_json::from_slice(&body).unwrap_or_default(),
    })
}

pub(super) fn get(node: impl Into<IpAddr>, url: &str) -> io::Result<Response> {
    request(connect(node, 80)?, "GET", url)
}

/// Requests a host over TLS, and trusts only this certificate.
pub(super) fn get_secure(
    node: Ipv4Addr,
    host: &str,
    trusted: &CertificateDer<'static>,
) -> io::Result<Response> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    let config = ClientConfig::builder_with_provider(pontoon_dial::tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let connection = ClientConnection::new(config, host.to_owned().try_into().unwrap()).unwrap();
    request(StreamOwned::new(connection, connect(node, 443)?), "GET", host)
}

/// Runs `work` while each node has two clients: one keeps its connection, the other makes one for
/// each request. No request may fail.
#[track_caller]
pub(super) fn under_load(nodes: &[Ipv4Addr], method: &str, url: &str, work: impl FnOnce()) {
    /// Also stops the clients after a panic.
    struct Stop<'s>(&'s AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    let client = |node: Ipv4Addr, keeps: bool| {
        let (mut kept, mut outcomes) = (None, Vec::new());
        while !is_done.load(Ordering::Relaxed) || outcomes.is_empty() {
            let stream = kept.take().map_or_else(|| connect(node, 80), Ok);
            outcomes.push(
                match stream.and_then(|stream| Ok((request(&stream, method, url)?, stream))) {
                    Ok((response, stream)) if response.status == 200 => {
                        kept = (keeps && !response.headers.contains_key("connection"))
                            .then_some(stream);
                        None
                    }
                    failed => Some(format!("{} {node}: {failed:?}", jiff::Timestamp::now())),
                },
            );
            std::thread::sleep(PAUSE);
        }
        outcomes
    };
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let (stop, client) = (Stop(&is_done), &client);
        let clients = nodes
            .iter()
            .flat_map(|node| [true, false].map(|keeps| scope.spawn(move || client(*node, keeps))));
        let clients = Vec::from_iter(clients);
        work();
        drop(stop);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let failures = Vec::from_iter(outcomes.iter().flatten());
    println!("{} of {} requests have failed", failures.len(), outcomes.len());
    assert!(failures.is_empty(), "{:#?}", &failures[..failures.len().min(10)]);
}
