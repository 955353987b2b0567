//! The daemon's side: opens the listeners, and starts, finds, feeds and ends proxies.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown, fchown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use pontoon_network::PROXY_UID;
use pontoon_routes::table::RouteTable;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::Pid;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::Command;

use crate::control::{self, Hello, Order};
use crate::counts::Counts;
use crate::process::NAME;
use crate::watchdog;

/// The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;
/// After this time without a packet, the kernel checks that a client is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Listening sockets by their ports.
pub type Listeners = BTreeMap<u16, Arc<OwnedFd>>;

/// The directories of a node's proxies.
#[derive(Clone, Debug)]
pub struct ProxyPaths {
    /// Has a control socket for each proxy that runs. Only root can enter it.
    sockets: PathBuf,
    /// Has the access log, and is all of the file system that a proxy sees.
    pub logs: PathBuf,
}

impl ProxyPaths {
    #[must_use]
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self { sockets: run_dir.join("proxy"), logs: data_dir.join("ingress") }
    }

    /// Ends all proxies with their connections, and removes their files.
    ///
    /// # Errors
    /// When a proxy does not end, or a file cannot be removed.
    pub async fn remove(&self) -> io::Result<()> {
        for mut proxy in ProxyHandle::find(self).await? {
            let no_listeners = Listeners::new();
            control::send(&mut proxy.stream, &Order::Exit, &no_listeners).await?;
            watchdog::wait(proxy.pid, proxy.closed()).await?;
        }
        let results = [&self.sockets, &self.logs].map(fs::remove_dir_all);
        let errors = results.into_iter().filter_map(Result::err);
        errors.into_iter().find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
    }
}

/// Listens on a port of all addresses, for IPv6 too if the host has it. The socket belongs to the
/// proxy's user, by which the node tells it from those of the host's programs.
///
/// # Errors
/// `AddrInUse` if another program has the port.
pub fn listen(port: u16) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let open = |family| rustix::net::socket_with(family, SocketType::STREAM, flags, None);
    let (socket, address) = match open(AddressFamily::INET6) {
        Ok(socket) => {
            sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (open(AddressFamily::INET)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };
    if rustix::process::geteuid().is_root() {
        fchown(&socket, Some(PROXY_UID), None)?;
    }
    // Connections inherit these options.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// The connection to a running proxy. The proxy goes on when this is dropped.
#[derive(Debug)]
pub struct ProxyHandle {
    stream: UnixStream,
    /// While the connection is open, no other process can have it.
    pid: Option<Pid>,
    hello: Hello,
    /// The proxy's listeners.
    pub listeners: Listeners,
    /// The table that this handle has sent.
    table: Option<RouteTable>,
}

impl ProxyHandle {
    /// Connects to the proxies that run, and removes the sockets of those that have ended.
    ///
    /// # Errors
    /// When one does not answer. It is killed then.
    pub async fn find(paths: &ProxyPaths) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&paths.sockets).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "sock") {
                continue;
            }
            match Self::connect(&path).await {
                Ok(proxy) => found.push(proxy),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    // A process that is frozen, or waits for a disk, does not end at once.
                    drop(fs::remove_file(path));
                    return Err(error);
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    drop(fs::remove_file(path))
                }
                // It exits just now.
                Err(_) => {}
            }
        }
        Ok(found)
    }

    /// Starts a proxy without listeners.
    ///
    /// # Errors
    /// When it cannot be started, or ends at once.
    pub async fn start(paths: &ProxyPaths) -> io::Result<Self> {
        let mut directories = DirBuilder::new();
        directories.recursive(true).mode(0o700).create(&paths.sockets)?;
        let logs = directories.create(&paths.logs);
        // On a full disk the proxy serves without a log.
        let root = match logs.and_then(|()| chown(&paths.logs, Some(PROXY_UID), None)) {
            Ok(()) => &paths.logs,
            Err(_) => &paths.sockets,
        };
        let socket = paths.sockets.join(format!("new-{:08x}.sock", rand::random::<u32>()));
        let errors = paths.sockets.join("errors.log");
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).arg(this_binary()?).arg(root).env_clear();
        command.stdin(OwnedFd::from(UnixListener::bind(&socket)?));
        let mut child = command.stdout(Stdio::null()).stderr(File::create(&errors)?).spawn()?;
        // Only the proxy may have the socket, so that its end refuses the connection.
        drop(command);
        let named = child.id().map(|pid| paths.sockets.join(format!("{pid}.sock")));
        let socket = named.filter(|named| fs::rename(&socket, named).is_ok()).unwrap_or(socket);
        let own_socket = socket.clone();
        tokio::spawn(async move { child.wait().await.and_then(|_| fs::remove_file(own_socket)) });
        Self::connect(&socket).await.map_err(|error| match fs::read_to_string(errors) {
            Ok(reason) if !reason.is_empty() => io::Error::other(reason.trim().to_owned()),
            _ => error,
        })
    }

    async fn connect(socket: &Path) -> io::Result<Self> {
        let mut stream = UnixStream::connect(socket).await?;
        let id = socket.file_stem().and_then(|id| id.to_str()?.parse().ok());
        let pid = id.filter(|id| *id > 1).and_then(Pid::from_raw);
        let (hello, listeners) = watchdog::wait(pid, control::receive(&mut stream)).await??;
        Ok(Self { stream, pid, hello, listeners, table: None })
    }

    /// Whether the proxy accepts connections, and has not been told to end.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.hello.is_draining
    }

    /// Whether it runs the same binary as this process. Only then can it read the table.
    #[must_use]
    pub fn is_current(&self) -> bool {
        this_binary().is_ok_and(|binary| binary == self.hello.binary)
    }

    /// Makes the proxy serve this table at these listeners. It accepts nothing before it has a
    /// table.
    ///
    /// # Errors
    /// When the proxy has ended, or does not answer. Drop the handle then.
    pub async fn serve(&mut self, table: &RouteTable, listeners: &Listeners) -> io::Result<()> {
        let old = self.table.replace(table.clone());
        let update = table.changes_since(&old.clone().unwrap_or_default());
        if old.is_none_or(|old| !update.is_empty(&old.settings)) {
            self.order(&Order::Update(update), &Listeners::new()).await?;
        }
        if !self.listeners.keys().eq(listeners.keys()) {
            self.order(&Order::Listen, listeners).await?;
            self.listeners = listeners.clone();
        }
        Ok(())
    }

    /// Takes what the proxy has counted since the last call, also that of an earlier daemon.
    ///
    /// # Errors
    /// When the proxy has ended, or does not answer. Drop the handle then.
    pub async fn take_counts(&mut self) -> io::Result<Counts> {
        watchdog::wait(self.pid, self.ask(&Order::Count)).await?
    }

    pub(crate) async fn ask<A: DeserializeOwned>(&mut self, order: &Order) -> io::Result<A> {
        control::send(&mut self.stream, order, &Listeners::new()).await?;
        control::receive(&mut self.stream).await.map(|(answer, _)| answer)
    }

    /// Checks that a proxy of this binary serves requests.
    ///
    /// # Errors
    /// When the proxy has ended, or hangs and is killed. Drop the handle then.
    pub async fn check(&mut self) -> io::Result<()> {
        self.order(&Order::Check, &Listeners::new()).await
    }

    /// Makes the proxy stop accepting, and exit after its last connection.
    ///
    /// # Errors
    /// When it does not confirm that, perhaps because it has exited already.
    pub async fn drain(mut self) -> io::Result<()> {
        self.order(&Order::Drain, &Listeners::new()).await
    }

    /// Returns when the proxy has ended. Cancel safe.
    pub async fn closed(&mut self) {
        // It says nothing unless it is asked.
        drop(self.stream.read(&mut [0]).await);
    }

    async fn order(&mut self, order: &Order, listeners: &Listeners) -> io::Result<()> {
        let exchange = async {
            control::send(&mut self.stream, order, listeners).await?;
            control::receive::<()>(&mut self.stream).await.map(drop)
        };
        watchdog::wait(self.pid, exchange).await?
    }
}

/// Identifies the file that this process runs.
fn this_binary() -> io::Result<String> {
    let file = fs::metadata("/proc/self/exe")?;
    Ok(format!("{:x}-{:x}-{:x}", file.dev(), file.ino(), file.mtime()))
}
