//! Runs a command on a server with this machine's OpenSSH client.
//!
//! The client reads no configuration, asks no agent, and never goes through the proxy. It is given
//! an address that was checked, and looks up no name. The key and the known hosts are files in
//! memory, which it opens through `/proc`, since it closes the descriptors that it inherits.

mod complaint;
mod key;

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::rc::Rc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pontoon_dial::resolver::{self, LookupError};
use pontoon_egress::Reach;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::Failure;
use crate::error::GitError;
use crate::location::SshUrl;

const OPTIONS: [&str; 18] = [
    "BatchMode=yes",
    "CheckHostIP=no",
    "ClearAllForwardings=yes",
    "ConnectTimeout=20",
    "ControlPath=none",
    "ForwardAgent=no",
    "ForwardX11=no",
    "GlobalKnownHostsFile=/dev/null",
    "HashKnownHosts=no",
    "IdentitiesOnly=yes",
    "IdentityAgent=none",
    "LogLevel=ERROR",
    "PreferredAuthentications=publickey",
    "RequestTTY=no",
    "SendEnv=GIT_PROTOCOL",
    "ServerAliveCountMax=4",
    "ServerAliveInterval=15",
    "UpdateHostKeys=no",
];
const ADDRESSES_TRIED: usize = 3;
const COMPLAINT_BYTES_MAX: u64 = 8 << 10;
/// After its input is closed, the client is looked at so often, with this pause, and then killed.
const EXIT_POLLS: u32 = 200;
const EXIT_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Ssh {
    key: MemoryFile,
    known_hosts: MemoryFile,
    accepts_new_hosts: bool,
    reach: Reach,
}

impl Ssh {
    pub(crate) fn new(key: &str, known_hosts: &str, reach: Reach) -> Result<Self, Failure> {
        let (key, known_hosts) = (key::tidy(key), key::tidy(known_hosts));
        key::check(&key)?;
        Ok(Self {
            key: MemoryFile::new(&key)?,
            known_hosts: MemoryFile::new(&known_hosts)?,
            accepts_new_hosts: known_hosts.is_empty(),
            reach,
        })
    }

    /// The lines that the client has added to the known hosts.
    pub(crate) fn new_host_keys(&self) -> io::Result<String> {
        if self.accepts_new_hosts {
            fs::read_to_string(&self.known_hosts.path)
        } else {
            Ok(String::new())
        }
    }

    /// Runs a command, and lets `talk` use its output and input once it has printed something.
    pub(crate) fn run<T>(
        &self,
        url: &SshUrl,
        command: &str,
        talk: impl FnOnce(BufReader<Output>, ChildStdin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut failure = GitError::lasting(format!("{} has no address", url.host));
        for address in self.addresses(url)?.into_iter().take(ADDRESSES_TRIED) {
            let (mut client, mut output, input) =
                Client::start(self.command(url, address, command))?;
            if output.fill_buf()?.is_empty() {
                drop(input);
                failure = client.failure(url);
                if failure.retry_in.is_some() {
                    continue;
                }
                break;
            }

            // Unless the server has hung up first, it only complains that we have.
            let has_ended = Rc::clone(&output.get_ref().has_ended);
            return talk(output, input)
                .map_err(|error| if has_ended.get() { client.failure(url).into() } else { error });
        }
        Err(failure.into())
    }

    fn addresses(&self, url: &SshUrl) -> Result<Vec<IpAddr>, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let addresses = runtime.block_on(resolver::addresses(&url.host)).map_err(|error| {
            let message = format!("look up {}: {error}", url.host);
            match error {
                LookupError::NoSuchName => GitError::lasting(message),
                _ => GitError::passing(message),
            }
        })?;

        for address in &addresses {
            self.reach.check_url(&format!("http://{}", SocketAddr::new(*address, url.port)))?;
        }
        Ok(addresses)
    }

    fn command(&self, url: &SshUrl, address: IpAddr, remote_command: &str) -> Command {
        let checking = if self.accepts_new_hosts { "accept-new" } else { "yes" };
        let own_options = [
            format!("HostKeyAlias={}", url.known_as()),
            format!("IdentityFile={}", self.key.path),
            format!("StrictHostKeyChecking={checking}"),
            format!("UserKnownHostsFile={}", self.known_hosts.path),
        ];

        let mut command = Command::new("ssh");
        command.env_clear().env("GIT_PROTOCOL", "version=2");
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        for option in own_options.iter().map(String::as_str).chain(OPTIONS) {
            command.args(["-o", option]);
        }
        command.args(["-F", "/dev/null", "-l", &url.user, "-p", &url.port.to_string()]);
        command.args(["--", &address.to_string(), remote_command]);
        command
    }
}

/// A file that is on no disk, and that only this user can open.
struct MemoryFile {
    _file: File,
    path: String,
}

impl MemoryFile {
    fn new(content: &str) -> io::Result<Self> {
        let mut file = File::from(memfd_create("ssh", MemfdFlags::CLOEXEC)?);
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.write_all(content.as_bytes())?;

        let process = fs::read_link("/proc/self")?;
        let path = format!("/proc/{}/fd/{}", process.display(), file.as_raw_fd());
        Ok(Self { _file: file, path })
    }
}

/// A running `ssh`.
struct Client {
    child: Child,
    complaint: Option<JoinHandle<Vec<u8>>>,
}

impl Client {
    fn start(mut command: Command) -> Result<(Self, BufReader<Output>, ChildStdin), Failure> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| complaint::of_start(&error))?;
        let input = child.stdin.take().expect("it is piped");
        let pipe = child.stdout.take().expect("it is piped");
        let mut errors = child.stderr.take().expect("it is piped");

        let complaint = thread::spawn(move || {
            let mut text = Vec::new();
            drop(errors.by_ref().take(COMPLAINT_BYTES_MAX).read_to_end(&mut text));
            drop(io::copy(&mut errors, &mut io::sink()));
            text
        });
        let output = BufReader::new(Output { pipe, has_ended: Rc::default() });
        Ok((Self { child, complaint: Some(complaint) }, output, input))
    }

    /// Why its output has ended.
    fn failure(&mut self, url: &SshUrl) -> GitError {
        // The request's timeout limits this wait.
        let code = self.child.wait().ok().and_then(|status| status.code());
        let text = self.complaint.take().and_then(|thread| thread.join().ok()).unwrap_or_default();
        complaint::of_exit(url, code, &String::from_utf8_lossy(&text))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        for _ in 0..EXIT_POLLS {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            thread::sleep(EXIT_PAUSE);
        }
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// What the command prints.
pub(crate) struct Output {
    pipe: ChildStdout,
    has_ended: Rc<Cell<bool>>,
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        self.has_ended.set(count == 0 && !buffer.is_empty());
        Ok(count)
    }
}
