//! The program in the self-test's containers, which is this binary.

use std::io::{self, Write};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use super::dns;

/// The first argument of the process.
const ARGUMENT: &str = "--self-test";
/// The exit code of a pod that runs, but gets no answer from the DNS server.
pub(super) const NO_ANSWER: i32 = 3;
/// The file that a build step writes, relative to its root directory.
pub(super) const BUILT_FILE: &str = "tmp/self-test";
/// The node's DNS server may start a moment after its network, so a query is repeated.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// What a container does.
pub(super) enum Task {
    Exit,
    Lookup { server: Ipv4Addr, name: String },
    WriteFile,
}

impl Task {
    /// The command line in the built-in image.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["/pontoon".to_owned(), ARGUMENT.to_owned()];
        match self {
            Self::Exit => arguments.push("exit".to_owned()),
            Self::Lookup { server, name } => {
                arguments.extend(["lookup".to_owned(), server.to_string(), name.clone()]);
            }
            Self::WriteFile => arguments.push("write".to_owned()),
        }
        arguments
    }
}

/// If this process was started by the self-test, does its task and never returns. Call it first in
/// `main`.
pub fn run_if_self_test() {
    if std::env::args_os().nth(1).is_none_or(|first| first != ARGUMENT) {
        return;
    }
    let arguments = std::env::args_os().skip(2).map(|one| one.to_string_lossy().into_owned());
    let arguments = Vec::from_iter(arguments);
    let (result, failure_code) = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["exit"] => (Ok(()), 1),
        ["lookup", server, name] => (look_up(server, name), NO_ANSWER),
        ["write"] => (std::fs::write(format!("/{BUILT_FILE}"), "built\n"), 1),
        _ => (Err(io::Error::other("to test this server, run `pontoon doctor`")), 2),
    };
    let Err(error) = result else { std::process::exit(0) };
    drop(writeln!(io::stderr(), "{error}"));
    std::process::exit(failure_code);
}

/// Any response counts: a node that has started without a manager may not know the name yet.
fn look_up(server: &str, name: &str) -> io::Result<()> {
    let query = dns::query(name).map_err(io::Error::other)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((server, 53))?;
    socket.set_read_timeout(Some(QUERY_INTERVAL))?;

    let deadline = Instant::now() + QUERY_TIMEOUT;
    let mut last_error = io::Error::from(io::ErrorKind::TimedOut);
    let mut reply = [0; 512];
    while Instant::now() < deadline {
        match socket.send(&query).and_then(|_| socket.recv(&mut reply)) {
            Ok(length) if dns::response_code(&reply[..length]).is_some() => return Ok(()),
            Ok(_) => std::thread::sleep(QUERY_INTERVAL),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                last_error = error;
                std::thread::sleep(QUERY_INTERVAL);
            }
        }
    }
    Err(last_error)
}
