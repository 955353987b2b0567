//! A proxy in front of pebble that can swallow an answer. The CA has then acted, and the leader
//! does not know it: the worst moment for it to die.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};

use super::servers::{PEBBLE_PORT, Servers};
use crate::world::wait_until;

pub(super) struct Gate {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Open,
    /// The next successful answer for a path that begins so is swallowed.
    Armed(&'static str),
    /// This client's answer was swallowed, and all requests wait.
    Closed(IpAddr),
    Stopped,
}

impl Gate {
    pub(super) fn start(servers: &Servers) -> Self {
        let certificate = CertificateDer::from_pem_file(servers.path("server.pem")).unwrap();
        let key = PrivateKeyDer::from_pem_file(servers.path("server.key")).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let server = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let client = ClientConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let shared = Arc::new(Shared {
            server: Arc::new(server.with_single_cert(vec![certificate], key).unwrap()),
            client: Arc::new(client.with_no_client_auth()),
            state: Mutex::new(State::Open),
            changed: Condvar::new(),
        });
        let listener = TcpListener::bind((servers.address, 0)).unwrap();
        let gate = Self { address: listener.local_addr().unwrap(), shared: Arc::clone(&shared) };
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept()
                && *shared.state.lock().unwrap() != State::Stopped
            {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.forward(stream).ok());
            }
        });
        gate
    }

    /// The URL of the ACME directory.
    pub(super) fn url(&self) -> String {
        format!("https://{}/dir", self.address)
    }

    /// Lets requests pass, until one for a path that begins so succeeds.
    pub(super) fn close_after(&self, path: &'static str) {
        self.shared.set(State::Armed(path));
    }

    /// Waits until an answer is swallowed, and returns the address of its client.
    pub(super) fn wait_until_closed(&self) -> IpAddr {
        wait_until("the leader has sent the request", || match *self.shared.state.lock().unwrap() {
            State::Closed(client) => Some(client),
            _ => None,
        })
    }

    pub(super) fn open(&self) {
        self.shared.set(State::Open);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.shared.set(State::Stopped);
        // Wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

impl Shared {
    fn set(&self, state: State) {
        *self.state.lock().unwrap() = state;
        self.changed.notify_all();
    }

    fn wait_while_closed(&self) {
        let is_closed = |state: &mut State| matches!(state, State::Closed(_));
        drop(self.changed.wait_while(self.state.lock().unwrap(), is_closed).unwrap());
    }

    /// Forwards one request. pebble makes its URLs from the header `Host`, so they lead here.
    fn forward(&self, stream: TcpStream) -> io::Result<()> {
        let (peer, own) = (stream.peer_addr()?.ip(), stream.local_addr()?.ip());
        stream.set_nodelay(true)?;
        let session = ServerConnection::new(Arc::clone(&self.server)).unwrap();
        let mut client = BufReader::new(StreamOwned::new(session, stream));
        let (head, body) = read_request(&mut client)?;
        self.wait_while_closed();

        let session = ClientConnection::new(Arc::clone(&self.client), own.into()).unwrap();
        let mut pebble = StreamOwned::new(session, TcpStream::connect((own, PEBBLE_PORT))?);
        pebble.sock.set_nodelay(true)?;
        pebble.write_all(format!("{head}Connection: close\r\n\r\n{body}").as_bytes())?;
        let mut response = String::new();
        pebble.read_to_string(&mut response)?;

        let state = *self.state.lock().unwrap();
        if matches!(state, State::Armed(path) if head.starts_with(&format!("POST {path}")))
            && response.starts_with("HTTP/1.1 2")
        {
            self.set(State::Closed(peer));
            self.wait_while_closed();
            return Ok(());
        }
        client.get_mut().write_all(response.as_bytes())?;
        client.get_mut().conn.send_close_notify();
        client.get_mut().flush()
    }
}

/// The head without its empty line, and the body.
fn read_request(client: &mut impl BufRead) -> io::Result<(String, String)> {
    let (mut head, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        if client.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line == "\r\n" {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.trim().parse().unwrap();
        }
        head += &line;
    }
    let mut body = String::new();
    client.take(length).read_to_string(&mut body)?;
    Ok((head, body))
}
