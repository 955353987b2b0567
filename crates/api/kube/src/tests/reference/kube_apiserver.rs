//! A real kube-apiserver on loopback, with its etcd.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use pontoon_dial::tls::Trust;
use pontoon_test_support::{find_program, free_address};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::tests::cluster::TestResponse;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Runs until it is dropped.
pub(super) struct KubeApiserver {
    connection: SendRequest<Full<Bytes>>,
    port: u16,
    _processes: [Process; 2],
    _dir: TempDir,
}

struct Process(Child);

impl Process {
    fn start(binary: &Path, arguments: &str, dir: &Path, log: &str) -> Self {
        let mut command = Command::new(binary);
        command.args(arguments.split_whitespace()).current_dir(dir).stdout(Stdio::null());
        Self(command.stderr(File::create(dir.join(log)).unwrap()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl KubeApiserver {
    /// `None` if a binary is missing.
    pub(super) async fn start() -> Option<Self> {
        let (etcd, server) = (find_program("etcd")?, find_program("kube-apiserver")?);
        let dir = TempDir::new().unwrap();
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(dir.path().join("key.pem"), identity.signing_key.serialize_pem()).unwrap();
        fs::write(dir.path().join("cert.pem"), identity.cert.pem()).unwrap();
        fs::write(dir.path().join("tokens.csv"), "token,admin,1,system:masters\n").unwrap();
        let [client, peer, port] = [(); 3].map(|()| free_address().port());
        let store = format!("http://127.0.0.1:{client}");
        let of_etcd = format!(
            "--data-dir=etcd --listen-client-urls={store} --advertise-client-urls={store} \
             --listen-peer-urls=http://127.0.0.1:{peer}"
        );
        // The advertised address is never used: nothing writes the endpoints of `kubernetes`.
        // With its cache, a watch times out if a write of another kind came last.
        let of_server = format!(
            "--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port} \
             --advertise-address=192.0.2.1 --endpoint-reconciler-type=none --allow-privileged \
             --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv \
             --service-account-key-file=cert.pem --service-account-signing-key-file=key.pem \
             --service-account-issuer=https://kubernetes.default.svc \
             --service-cluster-ip-range=10.96.0.0/16 --watch-cache=false"
        );
        let mut processes = [
            Process::start(&server, &of_server, dir.path(), "server.log"),
            Process::start(&etcd, &of_etcd, dir.path(), "etcd.log"),
        ];
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(connection) = connect_if_ready(port).await {
                return Some(Self { connection, port, _processes: processes, _dir: dir });
            }
            let runs = processes.iter_mut().all(|process| process.0.try_wait().unwrap().is_none());
            let log = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
            assert!(runs && Instant::now() < deadline, "{}{}", log("etcd.log"), log("server.log"));
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Sends a request as administrator. If its handler panics, kube-apiserver closes the
    /// connection, and the response has the code 0.
    pub(super) async fn send(&mut self, request: Request<String>) -> TestResponse {
        if self.connection.ready().await.is_err() {
            self.connection = connect_if_ready(self.port).await.expect("kube-apiserver runs");
        }
        let none =
            || TestResponse { code: 0, headers: http::HeaderMap::new(), bytes: Bytes::new() };
        send(&mut self.connection, request).await.unwrap_or_else(none)
    }
}

async fn connect_if_ready(port: u16) -> Option<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
    stream.set_nodelay(true).ok()?;
    let stream = pontoon_dial::tls::connect(stream, "localhost", Trust::Any, &[]).await.ok()?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    tokio::spawn(connection);
    for path in ["/readyz", "/api/v1/namespaces/default"] {
        let request = Request::get(path).body(String::new()).unwrap();
        send(&mut sender, request).await.filter(|response| response.code == 200)?;
    }
    Some(sender)
}

async fn send(
    connection: &mut SendRequest<Full<Bytes>>,
    mut request: Request<String>,
) -> Option<TestResponse> {
    request.headers_mut().insert("host", "localhost".parse().unwrap());
    request.headers_mut().insert("authorization", "Bearer token".parse().unwrap());
    connection.ready().await.ok()?;
    let (parts, body) = connection.send_request(request.map(Full::from)).await.ok()?.into_parts();
    let bytes = body.collect().await.ok()?.to_bytes();
    Some(TestResponse { code: parts.status.as_u16(), headers: parts.headers, bytes })
}
