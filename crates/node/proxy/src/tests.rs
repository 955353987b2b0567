//! The proxy between real sockets: the harness, with a client and a backend that show the bytes.

mod abuse;
mod compression;
mod connections;
mod counting;
mod edges;
mod filters;
mod forwarding;
mod gateways;
mod handover;
mod nginx;
mod protocols;
mod sites;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_routes::compiler::Compiler;
use pontoon_routes::gateway::Served;
use pontoon_routes::ingress::{ObjectMap, ServicePort};
use pontoon_routes::table::{Backend, ProxySettings, RouteTable};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::served::Shared;
use crate::{HTTP_PORT, HTTPS_PORT, worker};

const OTHER_PORT: u16 = 8_443;
/// Ends a test that would hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// An Ingress that leads from a prefix such as `a.test/docs` to the Service `web`.
fn ingress(name: &str, prefix: &str, annotations: &[(&str, &str)]) -> Value {
    let (host, path) = prefix.split_at(prefix.find('/').unwrap());
    let annotation = |(name, value): &(&str, &str)| {
        let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        (format!("{prefix}{name}"), json!(value))
    };
    let annotations: serde_json::Map<_, _> = annotations.iter().map(annotation).collect();
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let kind = if path.contains('(') { "ImplementationSpecific" } else { "Prefix" };
    let paths = json!([{"path": path, "pathType": kind, "backend": backend}]);
    json!({
        "metadata": {"namespace": "default", "name": name, "uid": name, "annotations": annotations},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

/// What a proxy serves.
#[derive(Default)]
struct Setup {
    ingresses: Vec<Value>,
    gateways: Vec<Served>,
    secrets: Vec<Value>,
    /// Those of every Service.
    endpoints: Vec<SocketAddr>,
    /// The name and the port, if every Service is an ExternalName.
    external: Option<(String, u16)>,
    settings: ProxySettings,
}

impl Setup {
    /// All of `a.test` leads to the server.
    fn plain(server: SocketAddr, annotations: &[(&str, &str)]) -> Self {
        Self::new(server, &[ingress("a", "a.test/", annotations)])
    }

    fn new(server: SocketAddr, ingresses: &[Value]) -> Self {
        // The servers of these tests count as pods.
        let pod_range = Some("127.0.0.1/32".parse().unwrap());
        let settings = ProxySettings { pod_range, ..ProxySettings::default() };
        Self { ingresses: ingresses.to_vec(), endpoints: vec![server], settings, ..Self::default() }
    }

    fn trusting(mut self, first: &str, last: &str) -> Self {
        self.settings.trusted_proxies.push(first.parse().unwrap()..=last.parse().unwrap());
        self
    }

    fn start(self) -> Proxy {
        let backend = |_: &ServicePort| Backend {
            endpoints: self.endpoints.clone(),
            external: self.external.clone(),
            ..Backend::default()
        };
        let mut compiler = Compiler::default();
        compiler.update(
            &by_name(&self.ingresses),
            &self.gateways.iter().map(|one| (one.key(), Arc::new(one.clone()))).collect(),
            &by_name(&self.secrets),
            &BTreeSet::new(),
            backend,
        );
        let table = RouteTable { settings: Arc::new(self.settings), ..compiler.table };
        let logs = tempfile::tempdir().unwrap();
        let shared = worker::start(1, logs.path()).unwrap();
        shared.update(table.changes_since(&RouteTable::default()), true);
        let [http, https, other] = [HTTP_PORT, HTTPS_PORT, OTHER_PORT].map(|port| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let address = listener.local_addr().unwrap();
            let socket = Arc::new(OwnedFd::from(listener));
            shared.served.send_modify(|served| drop(served.listeners.insert(port, socket)));
            address
        });
        Proxy { shared, http, https, other, logs }
    }
}

fn by_name<K: DeserializeOwned>(objects: &[Value]) -> ObjectMap<K> {
    let entry = |object: &Value| {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        (("default".to_owned(), name), Arc::new(K::deserialize(object).unwrap()))
    };
    objects.iter().map(entry).collect()
}

struct Proxy {
    shared: Arc<Shared>,
    http: SocketAddr,
    https: SocketAddr,
    /// The listener that counts as [`OTHER_PORT`].
    other: SocketAddr,
    logs: TempDir,
}

impl Proxy {
    fn connect(&self) -> Peer {
        Peer::new(TcpStream::connect(self.http).unwrap())
    }

    /// Sends bytes on a new connection, and reads one response.
    fn send(&self, bytes: &str) -> Message {
        let mut client = self.connect();
        // The proxy may refuse before it has all.
        drop(client.0.get_mut().write_all(bytes.as_bytes()));
        client.read().unwrap()
    }

    /// Requests a path of `a.test`, with headers that each end in a line break.
    fn get(&self, path: &str, headers: &str) -> Message {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n"))
    }
}

/// One end of a connection with HTTP/1.
struct Peer(BufReader<TcpStream>);

/// A request or a response.
#[derive(Clone, Debug)]
struct Message {
    head: String,
    body: String,
}

impl Message {
    /// A word of the first line.
    fn word(&self, index: usize) -> &str {
        self.head.split_whitespace().nth(index).unwrap()
    }

    fn status(&self) -> u16 {
        self.word(1).parse().unwrap()
    }

    fn headers(&self, name: &str) -> Vec<&str> {
        let headers = self.head.lines().skip(1).filter_map(|line| line.split_once(": "));
        headers.filter(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value).collect()
    }

    /// The request that an [`echo`] has got.
    fn echoed(&self) -> Self {
        assert_eq!(self.status(), 200, "{self:?}");
        let (head, body) = self.body.split_once("\r\n\r\n").unwrap();
        Self { head: head.to_owned(), body: body.to_owned() }
    }
}

impl Peer {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    fn write(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        (self.0.read_line(&mut line).ok()? > 0).then_some(line)
    }

    fn take(&mut self, length: usize) -> Option<String> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).ok()?;
        String::from_utf8(bytes).ok()
    }

    fn head(&mut self) -> Option<Message> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &self.line()?;
        }
        Some(Message { head, body: String::new() })
    }

    fn chunk(&mut self) -> Option<String> {
        let length = usize::from_str_radix(self.line()?.trim(), 16).ok()?;
        let chunk = self.take(length)?;
        self.line().and(Some(chunk))
    }

    /// The next message; `None` if the connection ends before it does.
    fn read(&mut self) -> Option<Message> {
        let mut message = self.head()?;
        if let Some(length) = message.headers("content-length").first() {
            message.body = self.take(length.parse().unwrap())?;
        } else if !message.headers("transfer-encoding").is_empty() {
            while let Some(chunk) = Some(self.chunk()?).filter(|chunk| !chunk.is_empty()) {
                message.body += &chunk;
            }
        }
        Some(message)
    }

    fn respond(&mut self, status: u16, headers: &str, body: &str) {
        let length = body.len();
        self.write(&format!(
            "HTTP/1.1 {status} X\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        ));
    }
}

/// Starts a server that has a thread for each connection.
fn server(serve: impl Fn(Peer) + Send + Sync + 'static) -> SocketAddr {
    let (listener, serve) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(serve));
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(Peer::new(stream)));
        }
    });
    address
}

/// Starts a server that answers each request with its text. Also returns the paths that it gets.
fn echo() -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let paths = Arc::<Mutex<Vec<String>>>::default();
    let seen = paths.clone();
    let address = server(move |mut peer| {
        while let Some(request) = peer.read() {
            seen.lock().push(request.word(1).to_owned());
            peer.respond(200, "", &(request.head + &request.body));
        }
    });
    (address, paths)
}

/// Waits until the function has a result.
fn eventually<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let pause = Duration::from_millis(20);
    let attempts = 0..TEST_TIMEOUT.as_millis() / pause.as_millis();
    let found = attempts.into_iter().find_map(|_| {
        poll().or_else(|| {
            std::thread::sleep(pause);
            None
        })
    });
    found.expect("no result in time")
}
