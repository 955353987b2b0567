//! The container runtime as traits, so that pod workers can be tested without one.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_container::{
    AttachStdin, AttachedStreams, ContainerInfo, ContainerSpec, ExecSession, ExecSpec,
    ResourceLimits, Result, Sandbox, SandboxRuntime, SandboxSpec, SwapLimit, WindowSize,
};

use crate::exec_output::collect;

/// The result of a command in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExecResult {
    /// The exit code.
    pub code: i32,
    /// The beginning of its output.
    pub output: String,
}

/// The container runtime: creates sandboxes.
pub(crate) trait ContainerRuntime: Send + Sync + 'static {
    fn create_sandbox(&self, spec: SandboxSpec) -> BoxFuture<'_, Result<Arc<dyn SandboxHandle>>>;
    /// Removes what is left of a dead sandbox, if anything.
    fn remove_leftover<'a>(&'a self, sandbox: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Waits for a sandbox of an earlier daemon that has not responded yet. `None` if the sandbox
    /// is dead, or does not exist.
    fn wait_for_silent<'a>(
        &'a self,
        _sandbox: &'a str,
    ) -> BoxFuture<'a, Option<Arc<dyn SandboxHandle>>> {
        Box::pin(async { None })
    }
}

/// A running sandbox and its containers, as in CRI. `container` is always the id of a container in
/// this sandbox.
pub(crate) trait SandboxHandle: Send + Sync + 'static {
    /// The process whose namespaces are those of the sandbox.
    fn pid(&self) -> u32;
    /// The path of the sandbox's network namespace.
    fn netns(&self) -> PathBuf;
    /// The path of a container's root filesystem, without what is mounted in the container. It is
    /// valid until the container is deleted.
    fn rootfs_path(&self, container: &str) -> PathBuf;
    /// See [`Sandbox::layer_path`].
    fn layer_path(&self, _container: &str) -> Option<PathBuf> {
        None
    }
    /// See [`Sandbox::image_volume_path`].
    fn image_volume_path(&self, _container: &str, _number: usize) -> Option<PathBuf> {
        None
    }
    /// Whether a container's processes are frozen, so that nothing can run in it.
    fn is_frozen(&self, container: &str) -> bool;
    /// Whether all of its processes are stopped for a copy or a backup.
    fn is_paused(&self) -> bool;
    /// Creates a container without starting it.
    fn create(&self, spec: ContainerSpec) -> BoxFuture<'_, Result<ContainerInfo>>;
    fn start<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<ContainerInfo>>;
    /// Sends a signal to the container's first process.
    fn kill<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>>;
    /// Sends a signal to all of the container's processes.
    fn kill_all<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>>;
    /// Removes a container and its files, but not its log.
    fn delete<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<()>>;
    /// The sandbox's containers, also those that have exited.
    fn list(&self) -> BoxFuture<'_, Result<Vec<ContainerInfo>>>;
    /// Starts a command, with its streams attached.
    fn exec<'a>(&'a self, container: &'a str, spec: ExecSpec)
    -> BoxFuture<'a, Result<ExecSession>>;
    /// Attaches a client to a running container's streams.
    fn attach<'a>(
        &'a self,
        container: &'a str,
        stdin: AttachStdin,
    ) -> BoxFuture<'a, Result<AttachedStreams>>;
    /// Starts a container with clients that get all of its output.
    fn start_attached<'a>(
        &'a self,
        container: &'a str,
        clients: &'a [AttachStdin],
    ) -> BoxFuture<'a, Result<(ContainerInfo, Vec<Result<AttachedStreams>>)>>;
    /// Resizes the terminal of a container.
    fn resize<'a>(&'a self, container: &'a str, size: WindowSize) -> BoxFuture<'a, Result<()>>;
    /// Runs a command to its end. Dropping the future kills it and its descendants.
    fn run<'a>(&'a self, container: &'a str, spec: ExecSpec) -> BoxFuture<'a, Result<ExecResult>>;
    /// Changes the limits of a running container; with `None`, those of the whole sandbox. Limits
    /// that are `None` stay as they are.
    fn set_limits<'a>(
        &'a self,
        container: Option<&'a str>,
        limits: ResourceLimits,
        swap: Option<SwapLimit>,
    ) -> BoxFuture<'a, Result<()>>;
    /// Removes the sandbox with all its containers.
    fn remove(&self) -> BoxFuture<'_, Result<()>>;
}

impl ContainerRuntime for SandboxRuntime {
    fn create_sandbox(&self, spec: SandboxSpec) -> BoxFuture<'_, Result<Arc<dyn SandboxHandle>>> {
        Box::pin(async move {
            Ok(Arc::new(Self::create_sandbox(self, spec).await?) as Arc<dyn SandboxHandle>)
        })
    }

    fn remove_leftover<'a>(&'a self, sandbox: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::remove_leftover(self, sandbox).await })
    }

    fn wait_for_silent<'a>(
        &'a self,
        sandbox: &'a str,
    ) -> BoxFuture<'a, Option<Arc<dyn SandboxHandle>>> {
        Box::pin(async move {
            let found = Self::wait_for_silent(self, sandbox).await?;
            Some(Arc::new(found) as Arc<dyn SandboxHandle>)
        })
    }
}

impl SandboxHandle for Sandbox {
    fn pid(&self) -> u32 {
        Self::pid(self)
    }

    fn netns(&self) -> PathBuf {
        self.netns_path()
    }

    fn rootfs_path(&self, container: &str) -> PathBuf {
        Self::rootfs_path(self, container)
    }

    fn layer_path(&self, container: &str) -> Option<PathBuf> {
        Some(Self::layer_path(self, container))
    }

    fn image_volume_path(&self, container: &str, number: usize) -> Option<PathBuf> {
        Self::image_volume_path(self, container, number)
    }

    fn is_frozen(&self, container: &str) -> bool {
        Self::is_frozen(self, container)
    }

    fn is_paused(&self) -> bool {
        Self::is_paused(self)
    }

    fn create(&self, spec: ContainerSpec) -> BoxFuture<'_, Result<ContainerInfo>> {
        Box::pin(async move { Self::create(self, spec).await })
    }

    fn start<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<ContainerInfo>> {
        Box::pin(async move { Self::start(self, container).await })
    }

    fn kill<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::kill(self, container, signal).await })
    }

    fn kill_all<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::kill_all(self, container, signal).await })
    }

    fn delete<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::delete(self, container).await })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<ContainerInfo>>> {
        Box::pin(async move { Self::list(self).await })
    }

    fn exec<'a>(
        &'a self,
        container: &'a str,
        spec: ExecSpec,
    ) -> BoxFuture<'a, Result<ExecSession>> {
        Box::pin(async move { Self::exec(self, container, spec).await })
    }

    fn attach<'a>(
        &'a self,
        container: &'a str,
        stdin: AttachStdin,
    ) -> BoxFuture<'a, Result<AttachedStreams>> {
        Box::pin(async move { Self::attach(self, container, stdin).await })
    }

    fn start_attached<'a>(
        &'a self,
        container: &'a str,
        clients: &'a [AttachStdin],
    ) -> BoxFuture<'a, Result<(ContainerInfo, Vec<Result<AttachedStreams>>)>> {
        Box::pin(async move { Self::start_attached(self, container, clients).await })
    }

    fn resize<'a>(&'a self, container: &'a str, size: WindowSize) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::resize(self, container, size).await })
    }

    fn run<'a>(&'a self, container: &'a str, spec: ExecSpec) -> BoxFuture<'a, Result<ExecResult>> {
        Box::pin(async move { collect(Self::exec(self, container, spec).await?).await })
    }

    fn set_limits<'a>(
        &'a self,
        container: Option<&'a str>,
        limits: ResourceLimits,
        swap: Option<SwapLimit>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Self::set_limits(self, container, limits, swap).await })
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { Self::remove(self.clone()).await })
    }
}
