//! Runs the engine with real sockets and a real clock. It has its own thread, so that other load in
//! this process does not delay it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::coordinate::Coordinate;
use crate::engine::{ConnectResult, EngineAction, GossipEngine, SuspicionKey};
use crate::exchange::FullState;
use crate::member::{GossipMember, MemberMeta};
use crate::metrics;
use crate::seal::{Keyring, MAX_DATAGRAM, SealPurpose};
use crate::stream::{self, FrameQuota};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a test connection to a suspect.
const TEST_CONNECTION_TIMEOUT: Duration = Duration::from_millis(800);
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);
/// The maximum number of datagrams to read before timers and commands are handled.
const BURST: usize = 256;
/// The maximum number of simultaneous state exchanges that this node has started.
const MAX_OUTGOING: usize = 16;
/// The maximum number of simultaneous connections from other nodes.
const MAX_INCOMING: usize = 32;
/// Slightly higher priority than ordinary threads.
pub(crate) const NICENESS: i32 = -5;

/// Commands for the engine, from the API ([`crate::Gossip`]) and from connections. Some have a
/// channel for the result.
pub(crate) enum EngineCommand {
    Seeds(Vec<SocketAddr>),
    SetMeta(MemberMeta),
    /// Returns the members with which to exchange states before leaving.
    Leave(oneshot::Sender<Vec<SocketAddr>>),
    /// Returns whether the member exists.
    ForceLeave(String, oneshot::Sender<bool>),
    /// Returns this node's full state.
    FullState(oneshot::Sender<FullState>),
    Coordinates(oneshot::Sender<BTreeMap<String, Coordinate>>),
    /// Merges another node's full state. Returns whether this node rejoined because of it.
    Merge(FullState, oneshot::Sender<bool>),
    /// The result of a test connection to a suspect.
    ConnectResult(SuspicionKey, ConnectResult),
}

/// What a task needs to talk to this node's engine, and to other nodes on its behalf; clones share
/// it.
#[derive(Clone)]
pub(crate) struct EngineHandle {
    pub(crate) commands: mpsc::Sender<EngineCommand>,
    pub(crate) keyring: Arc<Keyring>,
    /// Memory quotas for what is received on incoming and on outgoing connections. They are
    /// separate, so that unauthenticated clients cannot block responses to this node.
    incoming_quota: Arc<FrameQuota>,
    outgoing_quota: Arc<FrameQuota>,
}

impl EngineHandle {
    pub(crate) fn new(commands: mpsc::Sender<EngineCommand>, keyring: Keyring) -> Self {
        let (incoming_quota, outgoing_quota) = (Arc::default(), Arc::default());
        Self { commands, keyring: Arc::new(keyring), incoming_quota, outgoing_quota }
    }

    /// Sends a command to the engine and waits for the result. An error means that gossip has
    /// stopped.
    pub(crate) async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> EngineCommand,
    ) -> io::Result<T> {
        let stopped = || io::Error::new(io::ErrorKind::BrokenPipe, "gossip has stopped");
        let (reply, response) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }

    /// Exchanges full states with the member at this address.
    pub(crate) async fn exchange(&self, with: SocketAddr) -> io::Result<()> {
        // If this node rejoins because of the other's state, a second exchange sends the new
        // identity.
        for _ in 0..2 {
            let mut stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(with)).await??;
            let exchange_states = async {
                let state = self.ask(EngineCommand::FullState).await?;
                stream::send(&mut stream, &self.keyring, &state).await?;
                let theirs =
                    stream::receive(&mut stream, &self.keyring, &self.outgoing_quota).await?;
                if theirs.from == state.from {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidInput,
                        "the address is this node's own",
                    ));
                }
                self.ask(|reply| EngineCommand::Merge(theirs, reply)).await
            };
            let has_rejoined = timeout(EXCHANGE_TIMEOUT, exchange_states).await??;
            if !has_rejoined {
                break;
            }
        }
        Ok(())
    }

    /// Exchanges full states on a connection from another member.
    async fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        let exchange_states = async {
            let theirs = stream::receive(&mut stream, &self.keyring, &self.incoming_quota).await?;
            self.ask(|reply| EngineCommand::Merge(theirs, reply)).await?;
            let state = self.ask(EngineCommand::FullState).await?;
            stream::send(&mut stream, &self.keyring, &state).await
        };
        timeout(EXCHANGE_TIMEOUT, exchange_states).await?
    }

    /// Opens a test connection to a suspect, and reports the result to the engine.
    async fn test_connection(&self, suspect: SuspicionKey) {
        let result =
            match timeout(TEST_CONNECTION_TIMEOUT, TcpStream::connect(suspect.id.address)).await {
                Ok(Ok(_)) => ConnectResult::Accepted,
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    ConnectResult::Refused
                }
                Ok(Err(_)) | Err(_) => ConnectResult::NoAnswer,
            };
        // Fails only after gossip has stopped.
        drop(self.commands.send(EngineCommand::ConnectResult(suspect, result)).await);
    }
}

/// A monotonic clock that starts at the current time of day, as the time since the Unix epoch.
#[derive(Clone, Copy)]
pub(crate) struct MonotonicClock {
    start: Instant,
    /// The time of day at `start`.
    start_time: Duration,
}

impl MonotonicClock {
    pub(crate) fn start() -> Self {
        Self { start: Instant::now(), start_time: time_of_day() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.start_time + self.start.elapsed()
    }

    /// The instant at which this clock shows `ms` milliseconds.
    fn instant(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms).saturating_sub(self.start_time)
    }
}

/// The system's time since the Unix epoch, which can jump when the clock is set.
fn time_of_day() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Drives the engine: receives datagrams, connections and commands, and fires timers.
pub(crate) struct GossipRuntime {
    pub(crate) engine: GossipEngine,
    pub(crate) clock: MonotonicClock,
    pub(crate) udp: std::net::UdpSocket,
    pub(crate) tcp: std::net::TcpListener,
    pub(crate) handle: EngineHandle,
    pub(crate) inbox: mpsc::Receiver<EngineCommand>,
    pub(crate) members: watch::Sender<Arc<Vec<GossipMember>>>,
}

impl GossipRuntime {
    /// Runs on a new thread until the token is cancelled.
    pub(crate) fn spawn(self, shutdown: CancellationToken) -> io::Result<()> {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("gossip".to_owned()).spawn(move || {
            // This needs root; without it gossip still works, with more delay under load.
            if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
                tracing::debug!(%error, "gossip runs at ordinary priority");
            }
            if let Err(error) = executor.block_on(self.run(shutdown)) {
                tracing::error!(%error, "gossip failed");
            }
        })?;
        Ok(())
    }

    async fn run(mut self, shutdown: CancellationToken) -> io::Result<()> {
        let udp = UdpSocket::from_std(self.udp)?;
        let tcp = TcpListener::from_std(self.tcp)?;
        let driver = IoDriver {
            handle: self.handle,
            members: self.members,
            incoming_permits: Arc::new(Semaphore::new(MAX_INCOMING)),
            outgoing_permits: Arc::new(Semaphore::new(MAX_OUTGOING)),
        };
        // Connections are accepted again after this time. It is set after an error, such as too
        // many open files.
        let mut accept_after = Instant::now();
        loop {
            self.engine.note_time_of_day(time_of_day());
            driver.perform(&mut self.engine, &udp);
            // The engine always has a timer; without one, any time would do.
            let next_tick = self
                .engine
                .next_tick()
                .map_or_else(|| Instant::now() + EXCHANGE_TIMEOUT, |ms| self.clock.instant(ms));
            let accept_is_paused = accept_after > Instant::now();
            let wake = if accept_is_paused { next_tick.min(accept_after) } else { next_tick };
            // Pending datagrams are read before timers fire: after a delay, acks must count before
            // timeouts.
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(()),
                ready = udp.readable() => {
                    ready?;
                    driver.receive(&mut self.engine, &udp, self.clock);
                }
                Some(command) = self.inbox.recv() => execute(&mut self.engine, command, self.clock.now()),
                connection = tcp.accept(), if !accept_is_paused => match connection {
                    Ok((stream, from)) => driver.serve(stream, from),
                    Err(error) => {
                        tracing::warn!(%error, "a gossip connection was not accepted");
                        accept_after = Instant::now() + ACCEPT_PAUSE;
                    }
                },
                () = tokio::time::sleep_until(wake) => {}
            }
            let tick_is_due = self
                .engine
                .next_tick()
                .is_some_and(|ms| Duration::from_millis(ms) <= self.clock.now());
            if tick_is_due {
                driver.receive(&mut self.engine, &udp, self.clock);
                self.engine.tick(self.clock.now());
            }
        }
    }
}

fn execute(engine: &mut GossipEngine, command: EngineCommand, now: Duration) {
    // Sending a result fails if the caller has been cancelled.
    match command {
        EngineCommand::Seeds(seeds) => engine.add_seeds(now, &seeds),
        EngineCommand::SetMeta(meta) => engine.set_meta(now, meta),
        EngineCommand::Leave(reply) => drop(reply.send(engine.leave(now))),
        EngineCommand::ForceLeave(name, reply) => drop(reply.send(engine.force_leave(now, &name))),
        EngineCommand::FullState(reply) => drop(reply.send(engine.full_state())),
        EngineCommand::Coordinates(reply) => drop(reply.send(engine.coordinates())),
        EngineCommand::Merge(state, reply) => drop(reply.send(engine.merge(now, state))),
        EngineCommand::ConnectResult(suspect, result) => {
            engine.handle_connect_result(now, &suspect, result)
        }
    }
}

/// Performs the engine's actions, and passes received datagrams to it.
struct IoDriver {
    handle: EngineHandle,
    members: watch::Sender<Arc<Vec<GossipMember>>>,
    /// Permits for connections from other nodes, [`MAX_INCOMING`] in all.
    incoming_permits: Arc<Semaphore>,
    /// Permits for state exchanges that this node starts, [`MAX_OUTGOING`] in all.
    outgoing_permits: Arc<Semaphore>,
}

impl IoDriver {
    /// Performs all pending actions of the engine.
    fn perform(&self, engine: &mut GossipEngine, udp: &UdpSocket) {
        while let Some(action) = engine.take_action() {
            match action {
                EngineAction::Send { to, data } => self.send(udp, to, &data),
                EngineAction::Exchange { with } => self.exchange(with),
                EngineAction::TestConnection { suspect } => {
                    let handle = self.handle.clone();
                    let testing = async move { handle.test_connection(suspect).await };
                    tokio::spawn(testing.boxed());
                }
                EngineAction::Publish(members) => drop(self.members.send_replace(members)),
            }
        }
    }

    /// Sends a datagram; the protocol tolerates losses.
    fn send(&self, udp: &UdpSocket, to: SocketAddr, data: &[u8]) {
        let Some(sealed) = self.handle.keyring.seal(SealPurpose::Datagram, data) else { return };
        match udp.try_send_to(&sealed, to) {
            Ok(_) => metrics::SENT.increment(),
            Err(error) => tracing::debug!(%to, %error, "a gossip datagram was not sent"),
        }
    }

    /// Exchanges states in a new task, unless too many exchanges are running.
    fn exchange(&self, with: SocketAddr) {
        let Ok(permit) = self.outgoing_permits.clone().try_acquire_owned() else { return };
        let handle = self.handle.clone();
        let exchanging = async move {
            if let Err(error) = handle.exchange(with).await {
                tracing::debug!(%with, %error, "gossip states were not exchanged");
            }
            drop(permit);
        };
        tokio::spawn(exchanging.boxed());
    }

    /// Passes pending datagrams to the engine.
    fn receive(&self, engine: &mut GossipEngine, udp: &UdpSocket, clock: MonotonicClock) {
        // One byte more than allowed, so that decryption fails for longer datagrams.
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for _ in 0..BURST {
            match udp.try_recv_from(&mut buffer) {
                Ok((length, _)) => {
                    if let Some(plain) =
                        self.handle.keyring.open(SealPurpose::Datagram, &mut buffer[..length])
                    {
                        metrics::RECEIVED.increment();
                        engine.handle_datagram(clock.now(), plain);
                    } else {
                        metrics::REJECTED.increment();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // An ICMP error for an earlier datagram.
                Err(error) => tracing::trace!(%error, "cannot receive a gossip datagram"),
            }
        }
    }

    /// Serves a connection in a new task, unless there are too many.
    fn serve(&self, stream: TcpStream, from: SocketAddr) {
        let Ok(permit) = self.incoming_permits.clone().try_acquire_owned() else { return };
        let handle = self.handle.clone();
        let serving = async move {
            if let Err(error) = handle.serve(stream).await {
                tracing::debug!(%from, %error, "a gossip connection failed");
            }
            drop(permit);
        };
        tokio::spawn(serving.boxed());
    }
}
