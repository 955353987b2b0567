//! The proxy and nginx in front of one backend, which gives the response that it is told to.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_test_support::{find_program, free_address};
use serde_json::json;
use tempfile::TempDir;

use crate::tests::{Peer, Proxy, Setup, eventually, ingress, server};

/// The headers that each of the two sets in its own way.
const OWN_HEADERS: [&str; 10] = [
    "connection:",
    "content-length:",
    "date:",
    "host:",
    "server:",
    "transfer-encoding:",
    "x-forwarded-",
    "x-real-ip:",
    "x-request-id:",
    "x-scheme:",
];

pub(super) struct Stage {
    proxy: Proxy,
    nginx: Nginx,
    script: Arc<Mutex<Script>>,
}

#[derive(Default)]
struct Script {
    response: String,
    request: Option<Seen>,
}

/// A message without what says nothing: the order of headers, the framing, and the reason phrase.
#[derive(Debug, PartialEq)]
pub(super) struct Seen {
    /// The request line, or the status.
    first: String,
    headers: Vec<String>,
    body: String,
}

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    /// What the backend and the client have got.
    Passed(Seen, Option<Seen>),
    /// The client has got an error that is not the backend's.
    Refused { is_for_response: bool },
}

impl Outcome {
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

impl Stage {
    /// All of `a.test` leads to the backend, and all of `guarded.test` but `/admin`.
    pub(super) fn start() -> Option<Self> {
        let script = Arc::<Mutex<Script>>::default();
        let shared = script.clone();
        let backend = server(move |Peer(mut stream)| {
            let Some(request) = read(&mut stream, false) else { return };
            let mut script = shared.lock();
            script.request = Some(request);
            drop(stream.get_mut().write_all(&bytes(&script.response)));
        });

        let mut ingresses = [
            ingress("a", "a.test/", &[]),
            ingress("b", "guarded.test/", &[]),
            ingress("c", "guarded.test/admin", &[("allowlist-source-range", "192.0.2.0/24")]),
        ];
        ingresses.iter_mut().for_each(|one| one["spec"]["ingressClassName"] = json!("nginx"));
        let nginx = Nginx::start(backend)?;
        Some(Self { proxy: Setup::new(backend, &ingresses).start(), nginx, script })
    }

    /// What the proxy and nginx make of a request, and of the backend's response.
    pub(super) fn play(&self, (request, response): &(String, String)) -> [Outcome; 2] {
        [self.proxy.http, self.nginx.address].map(|address| {
            *self.script.lock() = Script { response: response.clone(), request: None };
            let Peer(mut client) = Peer::new(TcpStream::connect(address).unwrap());
            client.get_mut().write_all(&bytes(request)).unwrap();
            let response = read(&mut client, true);
            let is_bad_gateway = response.as_ref().is_some_and(|seen| seen.first == "502");
            match self.script.lock().request.take() {
                Some(request) if !is_bad_gateway => Outcome::Passed(request, response),
                request => Outcome::Refused { is_for_response: request.is_some() },
            }
        })
    }
}

struct Nginx {
    address: SocketAddr,
    process: Child,
    _dir: TempDir,
}

impl Nginx {
    fn start(backend: SocketAddr) -> Option<Self> {
        let program = find_program("nginx")?;
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
        let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = kinds.map(|kind| format!("{kind}_temp_path .;")).concat();
        let open = format!("listen {address}; location / {{ proxy_pass http://{backend}; }}");
        let guarded = "location = /admin { return 403; } location /admin/ { return 403; }";
        let configuration = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
            http {{
                access_log off; {temporary}
                proxy_http_version 1.1; proxy_buffering off;
                server {{ server_name a.test; {open} }}
                server {{ server_name guarded.test; {open} {guarded} }}
            }}"
        );
        std::fs::write(dir.path().join("nginx.conf"), configuration).unwrap();

        let mut command = Command::new(program);
        command.args(["-e", "error.log", "-c", "nginx.conf", "-p"]).arg(dir.path());
        let mut nginx = Self { address, process: command.spawn().unwrap(), _dir: dir };
        eventually(|| {
            assert_eq!(nginx.process.try_wait().unwrap(), None, "nginx has ended");
            TcpStream::connect(address).ok()
        });
        Some(nginx)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn bytes(text: &str) -> Vec<u8> {
    text.chars().map(|character| u8::try_from(character).unwrap()).collect()
}

fn text(bytes: Vec<u8>) -> String {
    bytes.into_iter().map(char::from).collect()
}

fn line(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line).ok()?;
    Some(text(line).strip_suffix("\r\n")?.to_owned())
}

/// Reads a message; `None` if it is incomplete.
fn read(stream: &mut BufReader<TcpStream>, is_response: bool) -> Option<Seen> {
    let mut first = line(stream)?;
    if is_response {
        first = first.split_once(' ')?.1.trim_start().chars().take(3).collect();
    }
    let mut headers = Vec::new();
    while let Some(header) = Some(line(stream)?).filter(|line| !line.is_empty()) {
        headers.push(header.trim_end().to_owned());
    }

    let value = |name: &str| {
        headers.iter().find_map(|one| Some(one.to_lowercase().strip_prefix(name)?.to_owned()))
    };
    let mut body = Vec::new();
    if value("transfer-encoding: ").is_some() {
        while let size @ 1.. = u64::from_str_radix(&line(stream)?, 16).ok()? {
            stream.take(size).read_to_end(&mut body).ok()?;
            line(stream)?;
        }
        while !line(stream)?.is_empty() {}
    } else {
        let length = value("content-length: ").and_then(|length| length.parse().ok());
        let length = length.unwrap_or(if is_response { u64::MAX } else { 0 });
        stream.take(length).read_to_end(&mut body).ok()?;
    }

    headers.retain(|one| !OWN_HEADERS.iter().any(|own| one.to_lowercase().starts_with(own)));
    headers.sort();
    Some(Seen { first, headers, body: text(body) })
}
