//! What a task needs of the agent: the pod of its seat, and the containers in it.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_container::{ContainerError, ExecSession, ExecSpec};
use pontoon_postgres_driver::{Command, Container, Driver, ExecError, Process};

use crate::members::SeatId;

/// The ID of the helper container in a pod's sandbox. Those of the pod's own containers have a dot.
pub const HELPER: &str = "pontoon-copy";

/// The node's pods.
pub trait Pods: Send + Sync + 'static {
    /// The seat's pod, whose server uses the volume with this name in Docker.
    fn find(&self, seat: &SeatId, volume: &str) -> PodLookup;
    /// Makes the server's next start happen without a delay, whatever its restart policy says.
    fn skip_restart_delay(&self, pod: &SeatPod);
    /// Starts the idle container [`HELPER`]. It is like the server's, but has `directory` in place
    /// of the volume.
    fn start_helper(&self, pod: &SeatPod, directory: PathBuf)
    -> BoxFuture<'static, io::Result<()>>;
}

/// A pod's sandbox. `container` is the ID of a container in it.
pub trait Sandbox: Send + Sync + 'static {
    /// Differs between any two sandboxes of a pod.
    fn pid(&self) -> u32;
    fn netns(&self) -> PathBuf;
    fn exec<'a>(
        &'a self,
        container: &'a str,
        spec: ExecSpec,
    ) -> BoxFuture<'a, Result<ExecSession, ContainerError>>;
    /// Sends a signal to the container's first process.
    fn signal<'a>(
        &'a self,
        container: &'a str,
        signal: i32,
    ) -> BoxFuture<'a, Result<(), ContainerError>>;
    /// Kills a container, and removes its files.
    fn delete<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<(), ContainerError>>;
}

/// What the agent knows about a seat's pod.
pub enum PodLookup {
    /// The daemon has just started, and hasn't heard from the pod's sandbox yet.
    Unknown,
    Absent,
    Found(SeatPod),
}

/// The pod of a seat.
#[derive(Clone)]
pub struct SeatPod {
    pub uid: String,
    pub address: Option<IpAddr>,
    pub sandbox: Option<Arc<dyn Sandbox>>,
    /// The name of the server's container.
    pub container: String,
    /// That container's ID in the sandbox, while it runs.
    pub running_id: Option<String>,
    pub restarts: u32,
    /// Whether the server isn't started because its volume has no data.
    pub lacks_data: bool,
    pub is_terminating: bool,
}

impl SeatPod {
    /// A driver for a container of this pod.
    pub(crate) fn driver(&self, id: &str) -> Option<Driver> {
        let container = SandboxContainer { sandbox: self.sandbox.clone()?, id: id.to_owned() };
        Some(Driver::new(Arc::new(container)))
    }

    /// Sends a signal to the server's container. It may have ended already.
    pub(crate) async fn signal(&self, signal: i32) {
        if let (Some(sandbox), Some(id)) = (&self.sandbox, &self.running_id) {
            drop(sandbox.signal(id, signal).await);
        }
    }

    /// There usually is none.
    pub(crate) async fn remove_helper(&self) {
        if let Some(sandbox) = &self.sandbox {
            drop(sandbox.delete(HELPER).await);
        }
    }
}

struct SandboxContainer {
    sandbox: Arc<dyn Sandbox>,
    id: String,
}

impl Container for SandboxContainer {
    fn exec(&self, command: Command) -> BoxFuture<'_, Result<Process, ExecError>> {
        Box::pin(async move {
            let Command { argv, env } = command;
            let spec = ExecSpec { argv, env, stdin: true, ..ExecSpec::default() };
            let session = self.sandbox.exec(&self.id, spec).await;
            // The agent tells the task when a container has ended, so no error has to mean that.
            let session = session.map_err(|error| ExecError::Failed(io::Error::other(error)))?;

            let ExecSession { stdin, stdout, stderr, exit, .. } = session;
            let missing = || ExecError::Failed(io::ErrorKind::BrokenPipe.into());
            Ok(Process {
                stdin: Box::new(stdin.ok_or_else(missing)?),
                stdout: Box::new(stdout.ok_or_else(missing)?),
                guard: Box::new((stderr, exit)),
            })
        })
    }
}
