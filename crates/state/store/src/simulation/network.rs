//! A simulated network: byte streams with latency that stall during a partition and can break.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::dice::Dice;
use super::host::SimulatedHost;
use crate::{BoxedStream, MemberId, Store, StoreMember, Transport};

/// Most bytes in flight per direction of a connection.
const WINDOW: usize = 64 << 10;

/// The network.
#[derive(Debug)]
pub(crate) struct SimulatedNetwork {
    inner: Mutex<NetworkState>,
}

struct NetworkState {
    /// Blocked directions, as (from, to).
    blocked: BTreeSet<(MemberId, MemberId)>,
    hosts: BTreeMap<MemberId, (Arc<SimulatedHost>, Option<Store>)>,
    pipes: Vec<Weak<Mutex<Pipe>>>,
    dice: Dice,
    /// The usual and the longest delay, in milliseconds.
    delay: (u64, u64),
    /// The time of a round trip, in addition to these delays.
    round_trip: Duration,
    /// Number of writes per direction.
    sent: BTreeMap<(MemberId, MemberId), u64>,
}

impl std::fmt::Debug for NetworkState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NetworkState").field("blocked", &self.blocked).finish_non_exhaustive()
    }
}

impl NetworkState {
    fn delay(&mut self) -> Duration {
        let (usual, longest) = self.delay;
        let late = self.dice.chance(5);
        let delay = self.dice.ms(0..if late { longest } else { usual } + 1);
        if self.round_trip.is_zero() {
            return delay;
        }
        // One packet in a hundred is lost, and sent again after TCP's timeout.
        let timeout = self.round_trip + Duration::from_millis(200);
        let retransmission = if self.dice.chance(1) { timeout } else { Duration::ZERO };
        delay + self.round_trip / 2 + retransmission
    }

    fn is_open(&self, from: MemberId, to: MemberId) -> bool {
        !self.blocked.contains(&(from, to))
    }
}

/// One direction of a connection.
#[derive(Debug)]
struct Pipe {
    from: MemberId,
    to: MemberId,
    /// The data in flight, with arrival times.
    chunks: VecDeque<(Instant, Bytes)>,
    /// Number of bytes in flight.
    bytes: usize,
    /// Arrival time of the last chunk. Later ones do not arrive earlier.
    last: Instant,
    /// Arrival time of the end of the stream.
    closed: Option<Instant>,
    broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    fn break_off(&mut self) {
        self.broken = true;
        self.wake();
    }
}

impl SimulatedNetwork {
    pub(crate) fn new(mut dice: Dice) -> Arc<SimulatedNetwork> {
        let delay = *dice.pick(&[(1, 5), (2, 30), (8, 120)]).expect("there are three delays");
        let inner = NetworkState {
            blocked: BTreeSet::new(),
            hosts: BTreeMap::new(),
            pipes: Vec::new(),
            dice,
            delay,
            round_trip: Duration::ZERO,
            sent: BTreeMap::new(),
        };
        Arc::new(SimulatedNetwork { inner: Mutex::new(inner) })
    }

    /// Registers a host. It accepts connections once it has a store.
    pub(crate) fn register(&self, host: &Arc<SimulatedHost>, store: Option<Store>) {
        self.inner.lock().hosts.insert(host.id, (Arc::clone(host), store));
    }

    /// From now on a round trip takes this long, and one packet in a hundred is lost.
    pub(crate) fn slow_down(&self, round_trip: Duration) {
        let mut inner = self.inner.lock();
        (inner.round_trip, inner.delay) = (round_trip, (2, 10));
    }

    /// Number of writes from one host to another.
    pub(crate) fn sent(&self, from: MemberId, to: MemberId) -> u64 {
        self.inner.lock().sent.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Breaks all connections of a host that was restarted, or died without losing power.
    pub(crate) fn reset(&self, id: MemberId) {
        self.each_pipe(|pipe| {
            if pipe.from == id || pipe.to == id {
                pipe.break_off();
            }
        });
    }

    /// Breaks some connections.
    pub(crate) fn break_some(&self, percent: u64) {
        let mut dice = self.inner.lock().dice.fork();
        self.each_pipe(|pipe| {
            if dice.chance(percent) {
                pipe.break_off();
            }
        });
    }

    /// Blocks these directions and unblocks all others.
    pub(crate) fn block(&self, directions: BTreeSet<(MemberId, MemberId)>) {
        self.inner.lock().blocked = directions;
        self.each_pipe(Pipe::wake);
    }

    /// Partitions a host from all others.
    pub(crate) fn isolate(&self, id: MemberId) {
        let ids: Vec<MemberId> = self.inner.lock().hosts.keys().copied().collect();
        let others = ids.into_iter().filter(|other| *other != id);
        self.block(others.flat_map(|other| [(id, other), (other, id)]).collect());
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        self.block(BTreeSet::new());
    }

    fn each_pipe(&self, mut f: impl FnMut(&mut Pipe)) {
        let pipes = {
            let mut inner = self.inner.lock();
            inner.pipes.retain(|pipe| pipe.strong_count() > 0);
            inner.pipes.clone()
        };
        for pipe in pipes.iter().filter_map(Weak::upgrade) {
            f(&mut pipe.lock());
        }
    }

    fn pipe(&self, from: MemberId, to: MemberId) -> Arc<Mutex<Pipe>> {
        let pipe = Arc::new(Mutex::new(Pipe {
            from,
            to,
            chunks: VecDeque::new(),
            bytes: 0,
            last: Instant::now(),
            closed: None,
            broken: false,
            reader: None,
            writer: None,
        }));
        self.inner.lock().pipes.push(Arc::downgrade(&pipe));
        pipe
    }
}

/// The transport of a host.
pub(crate) struct HostTransport {
    pub(crate) net: Arc<SimulatedNetwork>,
    pub(crate) host: Arc<SimulatedHost>,
}

impl Transport for HostTransport {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            let (from, to) = (self.host.id, to.id);
            // One round trip for TCP, and one for TLS.
            let delay = {
                let mut inner = self.net.inner.lock();
                inner.delay() * 2 + inner.round_trip
            };
            tokio::time::sleep(delay).await;
            let (open, host) = {
                let inner = self.net.inner.lock();
                let open = inner.is_open(from, to) && inner.is_open(to, from);
                (open, inner.hosts.get(&to).cloned())
            };
            let Some((host, store)) = host else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            if !open || host.has_lost_power() {
                // The connection attempt times out.
                std::future::pending::<()>().await;
            }
            let Some(store) = store.filter(|_| !host.is_dead()) else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            let (request, response) = (self.net.pipe(from, to), self.net.pipe(to, from));
            let near = SimulatedStream::new(
                &self.net,
                &self.host,
                Arc::clone(&response),
                Arc::clone(&request),
            );
            let far = SimulatedStream::new(&self.net, &host, request, response);
            host.spawn(async move { store.serve(Box::new(far)).await });
            Ok(Box::new(near) as BoxedStream)
        })
    }
}

/// One end of a connection.
struct SimulatedStream {
    net: Arc<SimulatedNetwork>,
    host: Arc<SimulatedHost>,
    read: Arc<Mutex<Pipe>>,
    write: Arc<Mutex<Pipe>>,
    arrival: Pin<Box<Sleep>>,
}

impl SimulatedStream {
    fn new(
        net: &Arc<SimulatedNetwork>,
        host: &Arc<SimulatedHost>,
        read: Arc<Mutex<Pipe>>,
        write: Arc<Mutex<Pipe>>,
    ) -> SimulatedStream {
        let arrival = Box::pin(tokio::time::sleep(Duration::ZERO));
        SimulatedStream { net: Arc::clone(net), host: Arc::clone(host), read, write, arrival }
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let mut pipe = this.read.lock();
        if pipe.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        pipe.reader = Some(cx.waker().clone());
        if !this.net.inner.lock().is_open(pipe.from, pipe.to) {
            return Poll::Pending;
        }
        let now = Instant::now();
        let arrives = pipe.chunks.front().map(|(at, _)| *at).or(pipe.closed);
        match arrives {
            None => Poll::Pending,
            Some(at) if at > now => {
                this.arrival.as_mut().reset(at);
                match Future::poll(this.arrival.as_mut(), cx) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(()) => {
                        cx.waker().wake_by_ref();
                        Poll::Pending
                    }
                }
            }
            Some(_) => {
                if let Some((_, chunk)) = pipe.chunks.front_mut() {
                    let len = chunk.len().min(buf.remaining());
                    buf.put_slice(&chunk[..len]);
                    chunk.advance(len);
                    let empty = chunk.is_empty();
                    pipe.bytes -= len;
                    if empty {
                        pipe.chunks.pop_front();
                    }
                    pipe.writer.take().into_iter().for_each(Waker::wake);
                }
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.write.lock();
        if pipe.broken {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let len = WINDOW.saturating_sub(pipe.bytes).min(bytes.len());
        if len == 0 {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let delay = {
            let mut net = self.net.inner.lock();
            *net.sent.entry((pipe.from, pipe.to)).or_default() += 1;
            net.delay()
        };
        let at = (Instant::now() + delay).max(pipe.last);
        pipe.last = at;
        pipe.bytes += len;
        pipe.chunks.push_back((at, Bytes::copy_from_slice(&bytes[..len])));
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.write.lock();
        pipe.closed = Some(pipe.last);
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        if self.host.has_lost_power() {
            return;
        }
        let mut pipe = self.write.lock();
        pipe.closed = Some(pipe.last);
        pipe.reader.take().into_iter().for_each(Waker::wake);
        drop(pipe);
        let mut pipe = self.read.lock();
        pipe.broken = true;
        pipe.writer.take().into_iter().for_each(Waker::wake);
    }
}
