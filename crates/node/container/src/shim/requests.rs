//! The containers of a sandbox, and the handlers of the daemon's requests.

mod create;
mod lease;
mod run;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant, SystemTime};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, WaitOptions, WaitStatus};

use super::container::ShimContainer;
use super::exec::ShimExec;
use super::setup::{ShimSandbox, system_error};
use crate::error::Refusal;
use crate::exec::{AttachStdin, WindowSize};
use crate::info::ContainerPhase;
use crate::kernel;
use crate::protocol::{ContainerEvent, REVISION, SandboxInfo, ShimRequest, ShimResponse};
use crate::spec::{ResourceLimits, SwapLimit};

pub(super) use lease::CHECK_INTERVAL as LEASE_CHECK_INTERVAL;

/// How long a killed process may take to exit. It takes milliseconds unless the process is in
/// uninterruptible sleep, for example on a dead network disk.
pub(super) const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A response with its descriptors.
#[derive(Debug)]
pub(super) struct ShimReply {
    pub(super) response: ShimResponse,
    pub(super) descriptors: Vec<OwnedFd>,
    /// The exec that the requesting connection owns from now on.
    pub(super) exec: Option<ShimExec>,
}

impl From<ShimResponse> for ShimReply {
    fn from(response: ShimResponse) -> Self {
        Self { response, descriptors: Vec::new(), exec: None }
    }
}

/// All containers of the sandbox, and what they share.
#[derive(Debug)]
pub(super) struct ShimContainers {
    pub(super) sandbox: ShimSandbox,
    pub(super) by_id: BTreeMap<String, ShimContainer>,
    /// The signalfd for SIGCHLD.
    pub(super) signals: OwnedFd,
    /// The pause process of the shared pid namespace; created with the first container that needs
    /// it.
    pub(super) pause_pid: Option<Pid>,
    /// Events that have not been sent yet.
    pub(super) pending_events: Vec<ContainerEvent>,
    /// When the end of the node's lease on the containers is read again ([`crate::lease::now`]).
    pub(super) next_lease_check: Duration,
}

impl ShimContainers {
    pub(super) fn handle(&mut self, request: ShimRequest) -> Result<ShimReply, Refusal> {
        Ok(match request {
            ShimRequest::Info => ShimResponse::Info(SandboxInfo {
                pid: std::process::id(),
                labels: self.sandbox.config.spec.labels.clone(),
                revision: REVISION,
            })
            .into(),
            ShimRequest::Create(spec) => ShimResponse::Container(self.create(*spec)?).into(),
            ShimRequest::Start(id) => ShimResponse::Container(self.start(&id)?).into(),
            ShimRequest::Kill { id, signal, everything } => {
                self.kill(&id, signal, everything)?.into()
            }
            ShimRequest::Delete(id) => self.delete(&id)?.into(),
            ShimRequest::List => {
                ShimResponse::Containers(self.by_id.values().map(ShimContainer::info).collect())
                    .into()
            }
            ShimRequest::Exec { id, spec } => self.exec(&id, spec)?,
            ShimRequest::Attach { id, stdin } => self.attach(&id, stdin)?,
            ShimRequest::Resize { id, size } => self.resize(&id, size)?.into(),
            ShimRequest::Stats(id) => ShimResponse::Stats(self.get(&id)?.group.stats()).into(),
            ShimRequest::Subscribe => ShimResponse::Done.into(),
            ShimRequest::Shutdown => self.shut_down()?.into(),
            ShimRequest::SetLimits { id, limits, swap } => {
                self.set_limits(&id, &limits, swap)?.into()
            }
        })
    }

    pub(super) fn get(&mut self, id: &str) -> Result<&mut ShimContainer, Refusal> {
        self.by_id.get_mut(id).ok_or_else(|| Refusal::NoContainer(id.to_owned()))
    }

    fn kill(&mut self, id: &str, signal: i32, everything: bool) -> Result<ShimResponse, Refusal> {
        if !(1..=64).contains(&signal) {
            return Err(Refusal::InvalidSpec(format!("invalid signal {signal}")));
        }
        let container = self.get(id)?;
        if everything {
            container.group.signal(signal);
        } else if let Some(pid) = container.pid {
            kernel::kill(pid, signal).map_err(|e| system_error("send the signal", e))?;
        }
        Ok(ShimResponse::Done)
    }

    fn delete(&mut self, id: &str) -> Result<ShimResponse, Refusal> {
        self.kill_and_wait(id)?;
        let container = self.get(id)?;
        container.attached.write_rest();
        container.outputs.clear();
        container.group.remove()?;
        container.dirs.remove()?;
        self.by_id.remove(id);
        Ok(ShimResponse::Done)
    }

    /// Kills a container and waits until it has exited.
    fn kill_and_wait(&mut self, id: &str) -> Result<(), Refusal> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while let Some(pid) = self.get(id)?.pid {
            kernel::kill(pid, libc::SIGKILL).map_err(|e| system_error("kill the container", e))?;
            self.reap();
            if self.get(id)?.pid.is_none() {
                break;
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(system_error("kill the container", "it does not exit after SIGKILL"));
            }
            let timeout = Timespec::try_from(remaining).map_err(|e| system_error("wait", e))?;
            let mut fds = [PollFd::new(&self.signals, PollFlags::IN)];
            // Whether a child has exited, the time is over or a signal came: the loop checks again.
            let _ready_or_interrupted = poll(&mut fds, Some(&timeout));
            self.clear_signals();
        }
        Ok(())
    }

    pub(super) fn clear_signals(&mut self) {
        let mut signal = [0; size_of::<libc::signalfd_siginfo>()];
        while rustix::io::read(&self.signals, &mut signal).is_ok() {}
    }

    /// Reaps all children that have exited.
    pub(super) fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            self.record_exit(pid, status);
        }
    }

    fn record_exit(&mut self, pid: Pid, status: WaitStatus) {
        if self.pause_pid == Some(pid) {
            self.pause_pid = None;
        } else if let Some(container) = self.by_id.values_mut().find(|c| c.pid == Some(pid)) {
            let exit = container.record_exit(status);
            self.pending_events
                .push(ContainerEvent::Exited { container: container.id.clone(), exit });
        }
    }

    fn attach(&mut self, id: &str, stdin: AttachStdin) -> Result<ShimReply, Refusal> {
        let container = self.get(id)?;
        container.require(ContainerPhase::Running, "attached to")?;
        let (set, descriptors) =
            container.attach(stdin).map_err(|e| system_error("attach a client", e))?;
        Ok(ShimReply { response: ShimResponse::Streams(set), descriptors, exec: None })
    }

    fn resize(&mut self, id: &str, size: WindowSize) -> Result<ShimResponse, Refusal> {
        let container = self.get(id)?;
        let Some(terminal) = &container.terminal else {
            return Err(Refusal::InvalidSpec(format!("container {id} has no terminal")));
        };
        let size = rustix::termios::Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        rustix::termios::tcsetwinsize(terminal, size).map_err(|e| system_error("resize", e))?;
        Ok(ShimResponse::Done)
    }

    fn set_limits(
        &mut self,
        id: &str,
        limits: &ResourceLimits,
        swap: Option<SwapLimit>,
    ) -> Result<ShimResponse, Refusal> {
        if id.is_empty() {
            self.sandbox.group.change_limits(limits, SwapLimit::None)?;
        } else {
            let container = self.get(id)?;
            let swap = swap.unwrap_or(container.swap);
            container.group.change_limits(limits, swap)?;
            container.swap = swap;
        }
        Ok(ShimResponse::Done)
    }

    /// Kills and removes all containers. The daemon tries again to remove what remains.
    fn shut_down(&mut self) -> Result<ShimResponse, Refusal> {
        let mut result = Ok(());
        for id in self.by_id.keys().cloned().collect::<Vec<_>>() {
            result = result.and(self.delete(&id).map(drop));
        }
        if let Some(pid) = self.pause_pid.take() {
            kernel::kill(pid, libc::SIGKILL)
                .map_err(|e| system_error("kill the pause process", e))?;
        }
        result.and(self.sandbox.group.remove())?;
        Ok(ShimResponse::Done)
    }

    pub(super) fn record_start(&mut self, id: &str, at: SystemTime) {
        self.pending_events.push(ContainerEvent::Started { container: id.to_owned(), at });
    }
}
