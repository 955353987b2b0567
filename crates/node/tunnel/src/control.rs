//! The daemon's side of the [process](crate::process): starts it, gives it orders, and ends it.
//! Each connection carries one order and its reply, in JSON.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use pontoon_network::wireguard::{DeviceState, Update};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Command;

use crate::process::NAME;

/// A process that does not answer within this time is killed.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Far more than the state of the largest cluster.
const REPLY_BYTES_MAX: u64 = 64 << 20;

/// `Exit` must keep its form: a daemon sends it to the processes of other versions.
#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Read,
    Update(Update),
    Exit,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    /// Identifies the file that the process runs.
    pub(crate) binary: String,
    pub(crate) state: DeviceState,
}

/// The directory with the socket of the process, its id and its last error. Only root can enter it.
pub(crate) struct ProcessControl(PathBuf);

impl ProcessControl {
    pub(crate) fn new(run_dir: &Path) -> Self {
        Self(run_dir.join("tunnel"))
    }

    /// Whether a process of this binary runs.
    pub(crate) async fn is_current(&self) -> bool {
        let reply = self.order(&Order::Read).await;
        reply.is_ok_and(|reply| this_binary().is_ok_and(|binary| binary == reply.binary))
    }

    /// Replaces the process, if there is one. Returns once the link exists.
    pub(crate) async fn start(&self, link: &str) -> io::Result<()> {
        self.stop().await?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;

        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).arg(this_binary()?).arg(link).env_clear();
        command.stdin(OwnedFd::from(UnixListener::bind(self.0.join("control.sock"))?));
        command.stdout(Stdio::null()).stderr(File::create(self.0.join("error"))?);
        let mut child = command.spawn()?;
        // Only the process may have the socket, so that its end refuses connections.
        drop(command);

        let pid = child.id().unwrap_or_default();
        tokio::spawn(async move { child.wait().await });
        fs::write(self.0.join("pid"), pid.to_string())?;
        self.order(&Order::Read).await.map(drop)
    }

    /// Ends the process, which takes its link along, and removes the directory.
    pub(crate) async fn stop(&self) -> io::Result<()> {
        // The exchange ends with the process, or fails because there is none.
        drop(self.exchange(&Order::Exit).await);
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn order(&self, order: &Order) -> io::Result<Reply> {
        let reply = self.exchange(order).await;
        let reply = reply.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        reply.map_err(|error| match fs::read_to_string(self.0.join("error")) {
            Ok(reason) if !reason.is_empty() => io::Error::other(reason),
            _ => error,
        })
    }

    async fn exchange(&self, order: &Order) -> io::Result<Vec<u8>> {
        let exchange = async {
            let mut stream = UnixStream::connect(self.0.join("control.sock")).await?;
            stream.write_all(&serde_json::to_vec(order)?).await?;
            stream.shutdown().await?;
            let mut reply = Vec::new();
            stream.take(REPLY_BYTES_MAX).read_to_end(&mut reply).await.map(|_| reply)
        };
        tokio::time::timeout(TIMEOUT, exchange).await.inspect_err(|_| self.kill())?
    }

    /// Its socket has just taken a connection, so the id is still that of the process.
    fn kill(&self) {
        let pid = fs::read_to_string(self.0.join("pid")).ok().and_then(|text| text.parse().ok());
        if let Some(pid) = pid.filter(|pid| *pid > 1).and_then(Pid::from_raw) {
            let result = kill_process(pid, Signal::KILL);
            tracing::warn!(?result, "killed the tunnel's process, which did not answer");
        }
    }
}

fn this_binary() -> io::Result<String> {
    let file = fs::metadata("/proc/self/exe")?;
    Ok(format!("{:x}-{:x}-{:x}", file.dev(), file.ino(), file.mtime()))
}
