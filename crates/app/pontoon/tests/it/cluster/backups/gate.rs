//! A proxy in front of the S3 server. It stops a client at a chosen request, which makes the middle
//! of a backup a place and not a time, and it can play a server that is down or full.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};

use super::s3::{S3, target_at};
use crate::world::wait_until;

const FULL: &str = "<Error><Code>XMinioStorageFull</Code><Message>Storage backend has reached its \
                    minimum free drive threshold.</Message></Error>";

pub(super) struct Gate {
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    server: SocketAddr,
    state: Mutex<State>,
    changed: Condvar,
    /// The client and the head of each request.
    seen: Mutex<Vec<(IpAddr, String)>>,
}

/// A kind of request: its method, and the directory of the repository that it is about.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Step(pub &'static str, pub &'static str);

#[derive(Clone, Copy, PartialEq)]
enum State {
    Open,
    /// This client's next such request is held.
    Armed(IpAddr, Step),
    /// That has happened, and all its requests of that kind wait.
    Holding(IpAddr, Step),
    /// Connections are closed without an answer.
    Down,
    /// Data is refused.
    Full,
    Stopped,
}

impl Gate {
    pub(super) fn before(server: &S3) -> Self {
        let (state, changed) = (Mutex::new(State::Open), Condvar::new());
        let shared =
            Arc::new(Shared { server: server.address, state, changed, seen: Mutex::default() });
        let listener = TcpListener::bind((server.address.ip(), 0)).unwrap();
        let gate = Self { address: listener.local_addr().unwrap(), shared: Arc::clone(&shared) };

        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept()
                && shared.state() != State::Stopped
            {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.forward(&stream).ok());
            }
        });
        gate
    }

    pub(super) fn target(&self) -> String {
        target_at(self.address)
    }

    pub(super) fn hold(&self, client: impl Into<IpAddr>, step: Step) {
        self.shared.set(State::Armed(client.into(), step));
    }

    pub(super) fn wait_until_holding(&self) {
        wait_until("the client has come to the gate", || {
            matches!(self.shared.state(), State::Holding(..)).then_some(())
        });
    }

    /// How many such requests a client has sent to a repository.
    pub(super) fn count(&self, client: impl Into<IpAddr>, step: Step, repository: &str) -> usize {
        let (client, seen) = (client.into(), self.shared.seen.lock().unwrap());
        let sent = seen.iter().filter(|(peer, head)| *peer == client && step.matches(head));
        sent.filter(|(_, head)| head.contains(repository)).count()
    }

    /// The URL and the headers of a client's last such request to a repository of volumes.
    pub(super) fn last(
        &self,
        client: impl Into<IpAddr>,
        step: Step,
    ) -> (String, BTreeMap<String, String>) {
        let (client, seen) = (client.into(), self.shared.seen.lock().unwrap());
        let mut heads = seen.iter().filter(|(peer, _)| *peer == client).map(|(_, head)| head);
        let head = heads.rfind(|head| step.matches(head) && head.contains("/volume.")).unwrap();

        let headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.trim().to_owned()));
        (format!("http://{}{}", self.address, head.split(' ').nth(1).unwrap()), headers.collect())
    }

    /// Also drops the requests that are held.
    pub(super) fn go_down(&self) {
        self.shared.set(State::Down);
    }

    pub(super) fn fill(&self) {
        self.shared.set(State::Full);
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

impl Step {
    fn matches(self, head: &str) -> bool {
        let (Self(method, directory), line) = (self, head.lines().next().unwrap_or_default());
        line.starts_with(method) && line.contains(&format!("/{directory}/"))
    }
}

impl Shared {
    fn state(&self) -> State {
        *self.state.lock().unwrap()
    }

    fn set(&self, state: State) {
        *self.state.lock().unwrap() = state;
        self.changed.notify_all();
    }

    /// Waits while this request is held, and returns the state that decides about it.
    fn admit(&self, peer: IpAddr, head: &str) -> State {
        self.seen.lock().unwrap().push((peer, head.to_owned()));
        let mut state = self.state.lock().unwrap();
        if let State::Armed(client, step) | State::Holding(client, step) = *state
            && client == peer
            && step.matches(head)
            // The leader also uploads the cluster state, which isn't what the tests interrupt.
            && (step.0 != "PUT" || head.contains("/volume."))
        {
            let holding = State::Holding(client, step);
            *state = holding;
            state = self.changed.wait_while(state, |state| *state == holding).unwrap();
        }
        *state
    }

    /// Forwards one request. The header `Host` stays, so its signature holds.
    fn forward(&self, mut client: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let (head, body) = read_request(&mut BufReader::new(client))?;
        match self.admit(client.peer_addr()?.ip(), &head) {
            State::Down | State::Stopped => return Ok(()),
            State::Full if Step("PUT", "data").matches(&head) => {
                let status = "HTTP/1.1 507 Insufficient Storage\r\nConnection: close";
                return write!(client, "{status}\r\nContent-Length: {}\r\n\r\n{FULL}", FULL.len());
            }
            _ => {}
        }

        let mut server = TcpStream::connect(self.server)?;
        server.set_nodelay(true)?;
        server.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes())?;
        server.write_all(&body)?;
        io::copy(&mut server, &mut client).map(drop)
    }
}

/// The head without its empty line, and the body.
fn read_request(client: &mut impl BufRead) -> io::Result<(String, Vec<u8>)> {
    let (mut head, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        if client.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line == "\r\n" {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length: ") {
            length = value.trim().parse().unwrap();
        }
        head += &line;
    }

    let mut body = vec![0; length];
    client.read_exact(&mut body)?;
    Ok((head, body))
}
