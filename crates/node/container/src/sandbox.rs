//! A handle on one sandbox. Each call is one request to its shim.

mod cancelled;
mod connection;
mod exec;
mod start;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

pub(crate) use cancelled::CancellationGuard;
use cancelled::CancelledCommands;
pub(crate) use connection::{RESPONSE_TIMEOUT, SOCKET, ShimConnection};

use crate::error::{ContainerError, Result};
use crate::exec::{AttachStdin, AttachedStreams, ExecInput, ExecOutput, Resizer, WindowSize};
use crate::info::{ContainerInfo, Stats};
use crate::protocol::{OLDEST_REVISION, SandboxInfo, ShimRequest, ShimResponse, StreamSet};
use crate::runtime::SandboxRuntime;
use crate::spec::{ContainerSpec, ResourceLimits, SwapLimit, check_id};

/// A running sandbox. Clones share it. Dropping them does not stop it.
#[derive(Clone, Debug)]
pub struct Sandbox {
    inner: Arc<SandboxInner>,
}

#[derive(Debug)]
struct SandboxInner {
    id: String,
    run_dir: PathBuf,
    info: SandboxInfo,
    runtime: SandboxRuntime,
    /// `remove` was called, so the end of the shim is expected.
    removed: AtomicBool,
    cancelled: CancelledCommands,
    /// Logs once that the commands of an outdated shim can't be supervised.
    unsupervised_warning: Once,
}

impl Sandbox {
    pub(crate) fn new(
        id: &str,
        run_dir: PathBuf,
        info: SandboxInfo,
        runtime: SandboxRuntime,
    ) -> Self {
        let inner = SandboxInner {
            id: id.to_owned(),
            run_dir,
            info,
            runtime,
            removed: AtomicBool::new(false),
            cancelled: CancelledCommands::default(),
            unsupervised_warning: Once::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The id given at creation.
    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// The caller's labels, as given at creation.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.inner.info.labels
    }

    /// The shim's process id in the daemon's pid namespace.
    pub fn pid(&self) -> u32 {
        self.inner.info.pid
    }

    /// The path of the network namespace, valid while the sandbox runs. With `host_network` it is
    /// the daemon's own.
    pub fn netns_path(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.pid()).into()
    }

    /// The path of a container's root filesystem, without what is mounted in the container. It is
    /// valid until the container is deleted.
    pub fn rootfs_path(&self, container: &str) -> PathBuf {
        let run_dir = self.inner.run_dir.strip_prefix("/").unwrap_or(&self.inner.run_dir);
        let shim_root = PathBuf::from(format!("/proc/{}/root", self.pid()));
        shim_root.join(run_dir).join("c").join(container).join("rootfs")
    }

    /// Where a container without a [`ContainerSpec::writable_layer`] has that directory.
    pub fn layer_path(&self, container: &str) -> PathBuf {
        self.inner.runtime.state_dir(&self.inner.id).join(container)
    }

    /// The directory of one of a container's [`ContainerSpec::volumes`], by its position in their
    /// sorted order; `None` if its files are in the root filesystem, or in the caller's
    /// [`ContainerSpec::writable_layer`].
    pub fn image_volume_path(&self, container: &str, number: usize) -> Option<PathBuf> {
        let volumes = self.layer_path(container).join("volumes");
        Some(volumes.join(number.to_string())).filter(|directory| directory.is_dir())
    }

    /// Whether the processes of a container are frozen.
    pub fn is_frozen(&self, container: &str) -> bool {
        self.inner.runtime.is_frozen(&self.inner.id, container)
    }

    /// Whether all of its processes are stopped for a copy or a backup.
    pub fn is_paused(&self) -> bool {
        self.inner.runtime.is_paused(&self.inner.id)
    }

    /// Whether the shim is older than those of the previous release.
    pub(crate) fn is_outdated(&self) -> bool {
        self.inner.info.revision < OLDEST_REVISION
    }

    /// Creates a container without starting its program. A failure leaves nothing behind.
    pub async fn create(&self, spec: ContainerSpec) -> Result<ContainerInfo> {
        check_id(&spec.id)?;
        spec.cgroup_name.as_deref().map(check_id).transpose()?;
        if self.is_outdated() {
            return Err(ContainerError::OutdatedShim);
        }
        self.request_container(ShimRequest::Create(Box::new(spec))).await
    }

    /// Starts a created container's program. If it cannot be executed, the container is stopped and
    /// the error says why.
    pub async fn start(&self, container: &str) -> Result<ContainerInfo> {
        self.request_container(ShimRequest::Start(container.to_owned())).await
    }

    /// Sends a signal (1..=64) to a container's first process. Does nothing if the container is
    /// stopped.
    pub async fn kill(&self, container: &str, signal: i32) -> Result<()> {
        let id = container.to_owned();
        self.request_done(ShimRequest::Kill { id, signal, everything: false }).await
    }

    /// Sends a signal (1..=64) to every process in a container's cgroup.
    pub async fn kill_all(&self, container: &str, signal: i32) -> Result<()> {
        let id = container.to_owned();
        self.request_done(ShimRequest::Kill { id, signal, everything: true }).await
    }

    /// Kills a container if it runs, and removes its files and cgroup. The log stays.
    pub async fn delete(&self, container: &str) -> Result<()> {
        self.request_done(ShimRequest::Delete(container.to_owned())).await
    }

    /// All containers, stopped ones too, ordered by id.
    pub async fn list(&self) -> Result<Vec<ContainerInfo>> {
        match self.request(&ShimRequest::List).await? {
            ShimResponse::Containers(containers) => Ok(containers),
            _ => Err(self.unexpected_response()),
        }
    }

    /// Attaches a client to a running container: it gets a copy of the output from now on, and can
    /// write to stdin if the container was created with `stdin` or `tty`. A client that does not
    /// read makes the container wait, and is detached after 90 s.
    pub async fn attach(&self, container: &str, stdin: AttachStdin) -> Result<AttachedStreams> {
        let mut connection = self.connect().await?;
        let request = ShimRequest::Attach { id: container.to_owned(), stdin };
        let ShimResponse::Streams(set) = connection.request(&request).await? else {
            return Err(self.unexpected_response());
        };
        self.take_streams(&mut connection, set)
    }

    /// Resizes the terminal of a container created with `tty`.
    pub async fn resize(&self, container: &str, size: WindowSize) -> Result<()> {
        self.request_done(ShimRequest::Resize { id: container.to_owned(), size }).await
    }

    /// Changes the limits of a container, or of all containers together. Limits that are `None`
    /// stay as they are. Fails if a container uses more memory than it may have from now on.
    pub async fn set_limits(
        &self,
        container: Option<&str>,
        limits: ResourceLimits,
        swap: Option<SwapLimit>,
    ) -> Result<()> {
        let id = container.unwrap_or_default().to_owned();
        self.request_done(ShimRequest::SetLimits { id, limits, swap }).await
    }

    /// Resource usage of a container.
    pub async fn stats(&self, container: &str) -> Result<Stats> {
        match self.request(&ShimRequest::Stats(container.to_owned())).await? {
            ShimResponse::Stats(stats) => Ok(stats),
            _ => Err(self.unexpected_response()),
        }
    }

    /// Kills all containers and removes everything except their logs: processes, namespaces,
    /// mounts, cgroups, directories. Also succeeds if the shim is already dead.
    pub async fn remove(self) -> Result<()> {
        self.inner.removed.store(true, Ordering::Release);
        match self.request(&ShimRequest::Shutdown).await {
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(sandbox = self.id(), %error, "the shim had exited before it was shut down")
            }
        }
        self.inner.runtime.clean_up(self.id()).await
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.inner.removed.load(Ordering::Acquire)
    }

    async fn connect(&self) -> Result<ShimConnection> {
        ShimConnection::open(self.id(), &self.inner.run_dir).await
    }

    async fn request(&self, request: &ShimRequest) -> Result<ShimResponse> {
        self.connect().await?.request(request).await
    }

    async fn request_done(&self, request: ShimRequest) -> Result<()> {
        match self.request(&request).await? {
            ShimResponse::Done => Ok(()),
            _ => Err(self.unexpected_response()),
        }
    }

    async fn request_container(&self, request: ShimRequest) -> Result<ContainerInfo> {
        match self.request(&request).await? {
            ShimResponse::Container(info) => Ok(info),
            _ => Err(self.unexpected_response()),
        }
    }

    fn unexpected_response(&self) -> ContainerError {
        ContainerError::Protocol(self.id().to_owned())
    }

    /// Takes the descriptors that came with a response, which `set` lists.
    fn take_streams(
        &self,
        connection: &mut ShimConnection,
        set: StreamSet,
    ) -> Result<AttachedStreams> {
        let shim_gone = |source| ContainerError::ShimGone { sandbox: self.id().to_owned(), source };
        let mut take = |is_present: bool| match is_present {
            false => Ok(None),
            true => {
                connection.take_descriptor().map(Some).ok_or_else(|| self.unexpected_response())
            }
        };
        let (stdin, stdout) = (take(set.stdin)?, take(set.stdout)?);
        let (stderr, terminal) = (take(set.stderr)?, take(set.terminal)?);
        Ok(AttachedStreams {
            stdin: stdin.map(ExecInput::new).transpose().map_err(shim_gone)?,
            stdout: stdout.map(ExecOutput::new).transpose().map_err(shim_gone)?,
            stderr: stderr.map(ExecOutput::new).transpose().map_err(shim_gone)?,
            resize: terminal.map(Resizer::new),
        })
    }
}
