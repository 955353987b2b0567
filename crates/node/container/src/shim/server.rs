//! The shim's poll loop: client connections, SIGCHLD, and the output of containers.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::client::{ShimClient, ShimClientRole};
use super::exec::ShimExec;
use super::log_error;
use super::requests::{LEASE_CHECK_INTERVAL, ShimContainers, ShimReply};
use super::setup::ShimSandbox;
use crate::kernel;
use crate::protocol::{ShimRequest, ShimResponse};
use crate::sandbox::SOCKET;

/// The maximum number of connections. Further ones stay in the kernel's backlog.
const MAX_CLIENTS: usize = 256;
/// How often stalled clients are looked for while a container waits for one.
const STALL_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// How often the node's lease on the containers is checked, if it has one.
const LEASE_CHECK: Timespec =
    Timespec { tv_sec: LEASE_CHECK_INTERVAL.as_secs() as i64, tv_nsec: 0 };

/// What a descriptor in the poll set belongs to.
#[derive(Clone, Debug)]
enum PollSource {
    Listener,
    Signals,
    /// A client by number.
    Client(u64),
    /// The exec of this client.
    Exec(u64),
    /// An output of this container, by its descriptor.
    Output(String, i32),
    /// The pipe to a client that is attached to this container, by its descriptor.
    Attached(String, i32),
}

/// The state of the poll loop.
#[derive(Debug)]
pub(super) struct ShimServer {
    listener: UnixListener,
    containers: ShimContainers,
    clients: BTreeMap<u64, ShimClient>,
    next_client: u64,
    /// Shutdown was requested: exit once all responses are sent.
    shutting_down: bool,
}

impl ShimServer {
    /// Starts to listen on the sandbox's socket.
    pub(super) fn listen(sandbox: ShimSandbox) -> io::Result<Self> {
        let signals = kernel::child_signals()?;
        // Bound by a relative path: that of the run directory may be too long for a socket address.
        let listener = UnixListener::bind(SOCKET)?;
        listener.set_nonblocking(true)?;
        rustix::fs::chmod(SOCKET, rustix::fs::Mode::from_raw_mode(0o600))?;
        let containers = ShimContainers {
            sandbox,
            by_id: BTreeMap::new(),
            signals,
            pause_pid: None,
            pending_events: Vec::new(),
            next_lease_check: Duration::ZERO,
        };
        Ok(Self {
            listener,
            containers,
            clients: BTreeMap::new(),
            next_client: 0,
            shutting_down: false,
        })
    }

    /// Runs until a shutdown is requested.
    pub(super) fn run(mut self) -> io::Result<()> {
        while !(self.shutting_down && self.clients.values().all(|client| !client.has_unsent())) {
            for (source, events) in self.wait()? {
                self.handle(source, events);
            }
            for container in self.containers.by_id.values_mut() {
                // Without a log, a detached client would lose the only copy of the output.
                if container.log.is_kept() {
                    container.attached.detach_stalled();
                }
            }
            self.containers.enforce_lease();
            self.send_events();
        }
        Ok(())
    }

    /// Waits until a source is ready, and returns all that are. May return none.
    fn wait(&self) -> io::Result<Vec<(PollSource, PollFlags)>> {
        let mut timeout = self.containers.have_lease().then_some(LEASE_CHECK);
        let mut sources =
            vec![(PollSource::Signals, self.containers.signals.as_fd(), PollFlags::IN)];
        if self.clients.len() < MAX_CLIENTS {
            sources.push((PollSource::Listener, self.listener.as_fd(), PollFlags::IN));
        }
        for (number, client) in &self.clients {
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, client.has_unsent());
            sources.push((PollSource::Client(*number), client.descriptor(), events));
            if let Some(exec) = &client.exec {
                sources.push((PollSource::Exec(*number), exec.descriptor(), PollFlags::IN));
            }
        }
        for container in self.containers.by_id.values() {
            for output in &container.outputs {
                if container.attached.is_behind(output.stream) {
                    timeout = Some(STALL_CHECK_INTERVAL);
                    continue;
                }
                let source = PollSource::Output(container.id.clone(), output.fd.as_raw_fd());
                sources.push((source, output.fd.as_fd(), PollFlags::IN));
            }
            for (pipe, events) in container.attached.pipes() {
                let source = PollSource::Attached(container.id.clone(), pipe.as_raw_fd());
                sources.push((source, pipe, events));
            }
        }
        poll_all(sources, timeout.as_ref())
    }

    fn handle(&mut self, source: PollSource, events: PollFlags) {
        match source {
            PollSource::Signals => {
                self.containers.clear_signals();
                self.containers.reap();
            }
            PollSource::Listener => self.accept(),
            PollSource::Client(number) => {
                if let Err(error) = self.serve(number, events) {
                    self.disconnect(number, &error);
                }
            }
            PollSource::Exec(number) => {
                if let Err(error) = self.send_exit(number) {
                    self.disconnect(number, &error);
                }
            }
            PollSource::Output(id, fd) => {
                if let Some(container) = self.containers.by_id.get_mut(&id) {
                    container.copy_output(fd);
                }
            }
            PollSource::Attached(id, fd) => {
                if let Some(container) = self.containers.by_id.get_mut(&id) {
                    container.attached.serve(fd, events);
                }
            }
        }
    }

    fn accept(&mut self) {
        match self.listener.accept().and_then(|(stream, _)| ShimClient::new(stream)) {
            Ok(client) => {
                self.clients.insert(self.next_client, client);
                self.next_client += 1;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => log_error(&format!("cannot accept a connection: {error}")),
        }
    }

    /// Sends what is queued for a client, and handles its requests. An error closes the connection.
    fn serve(&mut self, number: u64, events: PollFlags) -> io::Result<()> {
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        if events.contains(PollFlags::OUT) {
            client.flush()?;
        }
        if events.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR) {
            for request in client.receive()? {
                self.handle_request(number, request)?;
            }
        }
        match self.clients.get(&number) {
            // Closed as if the client had done so: not logged as an error.
            Some(client) if client.close_when_sent && !client.has_unsent() => {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            _ => Ok(()),
        }
    }

    fn handle_request(&mut self, number: u64, request: ShimRequest) -> io::Result<()> {
        let subscriber =
            matches!(request, ShimRequest::Subscribe).then_some(ShimClientRole::Subscriber);
        self.shutting_down |= matches!(request, ShimRequest::Shutdown);
        let reply = self
            .containers
            .handle(request)
            .unwrap_or_else(|refusal| ShimReply::from(ShimResponse::Refused(refusal)));
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        client.role = subscriber.unwrap_or(client.role);
        client.exec = reply.exec.or(client.exec.take());
        client.send(&reply.response, reply.descriptors)
    }

    /// Sends a client the exit status of its exec. The processes that the command has left behind
    /// only run on if the client is still there. Otherwise the command has probably died of its
    /// closed pipes, before the shim has noticed the cancellation.
    fn send_exit(&mut self, number: u64) -> io::Result<()> {
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let Some(exit) = client.exec.as_ref().and_then(ShimExec::read_exit) else { return Ok(()) };
        client.close_when_sent = true;
        client.send(&ShimResponse::Exited(exit), Vec::new())?;
        if let Some(mut exec) = client.exec.take() {
            exec.release();
        }
        Ok(())
    }

    /// Sends events to subscribers.
    fn send_events(&mut self) {
        let mut failed_clients = Vec::new();
        for event in std::mem::take(&mut self.containers.pending_events) {
            let event = ShimResponse::Event(event);
            for (number, client) in &mut self.clients {
                if client.role == ShimClientRole::Subscriber
                    && let Err(error) = client.send(&event, Vec::new())
                {
                    failed_clients.push((*number, error));
                }
            }
        }
        for (number, error) in failed_clients {
            self.disconnect(number, &error);
        }
    }

    /// Closes a connection, which cancels its exec.
    fn disconnect(&mut self, number: u64, error: &io::Error) {
        if self.clients.remove(&number).is_none() {
            return;
        }
        if error.kind() != io::ErrorKind::UnexpectedEof {
            log_error(&format!("a connection was closed: {error}"));
        }
    }
}

fn poll_all(
    sources: Vec<(PollSource, BorrowedFd<'_>, PollFlags)>,
    timeout: Option<&Timespec>,
) -> io::Result<Vec<(PollSource, PollFlags)>> {
    let mut fds: Vec<PollFd<'_>> =
        sources.iter().map(|(_, fd, events)| PollFd::from_borrowed_fd(*fd, *events)).collect();
    match poll(&mut fds, timeout) {
        Ok(_) | Err(rustix::io::Errno::INTR) => {}
        Err(error) => return Err(error.into()),
    }
    let ready = sources.into_iter().zip(&fds).filter(|(_, fd)| !fd.revents().is_empty());
    Ok(ready.map(|((source, ..), fd)| (source, fd.revents())).collect())
}
