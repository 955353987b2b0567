//! A thread of the proxy: accepts connections, and once a second ends those that are overdue. Its
//! sweep is the timer of all its clients, so that a request sets none for them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::net::SocketFlags;
use rustix::process::{Resource, getrlimit};
use tokio::io::Interest;
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, LocalSet, spawn_local};

use crate::access_log::{AccessLog, LogWriter};
use crate::client::{Activity, subscriber};
use crate::connection;
use crate::counts::WorkerCounts;
use crate::headers::is_trusted;
use crate::hold;
use crate::pool::Pool;
use crate::refusal::Refusal;
use crate::served::{Served, Shared, WorkerSlot};

pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The most connections of clients, if the limit of open files allows twice as many and more.
const CONNECTIONS_MAX: u64 = 50_000;
/// The most responses that wait for slow clients with HTTP/2, beyond one for each connection.
const BACKLOG_MAX: usize = 4_096;
/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// A connection on its way to another worker, with its peer and its port.
pub(crate) type Accepted = (TcpStream, SocketAddr, u16);

pub(crate) struct Worker {
    pub shared: Arc<Shared>,
    index: usize,
    served: RefCell<Rc<Served>>,
    table_changed: Notify,
    pub pool: Pool,
    pub log: AccessLog,
    pub counts: WorkerCounts,
    /// The copies of requests that are under way to mirrors.
    pub mirrored: Cell<usize>,
    clients: RefCell<HashMap<u64, Connected>>,
    next_id: Cell<u64>,
    /// This worker's part of the limit of connections.
    clients_max: usize,
}

struct Connected {
    peer: IpAddr,
    activity: Rc<Activity>,
    task: AbortHandle,
}

/// Removes a connection from its worker when its task ends.
struct Registration(Rc<Worker>, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.clients.borrow_mut().remove(&self.1);
        self.0.slot().connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Starts the workers, which run as long as the process. `logs` is the directory of the access log.
pub(crate) fn start(count: usize, logs: &Path) -> io::Result<Arc<Shared>> {
    let (slots, inboxes): (Vec<_>, Vec<_>) = (0..count)
        .map(|_| mpsc::unbounded_channel())
        .map(|(inbox, receiver)| {
            let (connections, swept_at) = (AtomicUsize::new(0), Mutex::new(Instant::now()));
            (WorkerSlot { connections, inbox, swept_at }, receiver)
        })
        .unzip();
    let shared = Arc::new(Shared::new(slots, LogWriter::start(logs)?)?);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let limit = CONNECTIONS_MAX.min(files - files / 4);
    for (index, inbox) in inboxes.into_iter().enumerate() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let shared = shared.clone();
        let run = move || {
            let worker = Worker {
                log: AccessLog::new(shared.log.clone()),
                counts: WorkerCounts::new(),
                mirrored: Cell::new(0),
                shared,
                index,
                served: RefCell::default(),
                table_changed: Notify::new(),
                pool: Pool::default(),
                clients: RefCell::default(),
                next_id: Cell::new(0),
                clients_max: usize::try_from(limit).unwrap_or(usize::MAX) / count,
            };
            // A panic that no task contains ends the process, which the daemon starts again.
            let run = || LocalSet::new().block_on(&runtime, Rc::new(worker).run(inbox));
            drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)));
            std::process::exit(1);
        };
        std::thread::Builder::new().name(format!("proxy-{index}")).spawn(run)?;
    }
    Ok(shared)
}

impl Worker {
    /// The newest table.
    pub(crate) fn served(&self) -> Rc<Served> {
        self.served.borrow().clone()
    }

    /// Holds a request while the table says so of its backend.
    pub(crate) async fn wait_for_endpoint(&self, name: &str) -> Result<(), Refusal> {
        let is_held =
            || self.served().table.backends.get(name).is_some_and(|backend| backend.holds_requests);
        hold::wait_for_endpoint(&self.shared.held, name, &self.table_changed, is_held).await
    }

    fn slot(&self) -> &WorkerSlot {
        &self.shared.workers[self.index]
    }

    async fn run(self: Rc<Self>, mut inbox: mpsc::UnboundedReceiver<Accepted>) {
        let mut updates = self.shared.served.subscribe();
        updates.mark_changed();
        let mut acceptors: BTreeMap<u16, (Arc<OwnedFd>, AbortHandle)> = BTreeMap::new();
        let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
        sweeps.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = updates.changed() => {
                    let mut served = updates.borrow_and_update().clone();
                    // A long request holds its table, and must not hold a port with it.
                    let listeners = std::mem::take(&mut served.listeners);
                    self.pool.follow(&served.table);
                    self.pool.drain(&self.served().table, &served.table);
                    self.served.replace(Rc::new(served));
                    self.table_changed.notify_waiters();
                    acceptors.retain(|port, (socket, task)| {
                        let is_kept = listeners.get(port).is_some_and(|new| Arc::ptr_eq(new, socket));
                        if !is_kept {
                            task.abort();
                        }
                        is_kept
                    });
                    for (port, socket) in listeners {
                        let accept = || spawn_local(self.clone().accept(socket.clone(), port));
                        acceptors.entry(port).or_insert_with(|| (socket.clone(), accept().abort_handle()));
                    }
                }
                Some((stream, peer, port)) = inbox.recv() => self.serve(stream, peer, port),
                _ = sweeps.tick() => self.sweep(),
            }
        }
    }

    /// Accepts connections. All workers do so on the same socket, and one that has more than its
    /// share passes them on.
    async fn accept(self: Rc<Self>, socket: Arc<OwnedFd>, port: u16) {
        // tokio's listener would register each connection. Its stream only tells when one waits,
        // as `AsyncFd` would, which needs unsafe code.
        let listener = loop {
            match socket.try_clone().and_then(|copy| tokio::net::TcpStream::from_std(copy.into())) {
                Ok(listener) => break listener,
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        };
        let load = |worker: &&WorkerSlot| worker.connections.load(Ordering::Relaxed);
        loop {
            let (stream, peer) =
                match listener.async_io(Interest::READABLE, || accept_one(&socket)).await {
                    Ok(accepted) => accepted,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                    // Files or memory have run out.
                    Err(_) => {
                        self.shed();
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                        continue;
                    }
                };
            let idlest = self.shared.workers.iter().min_by_key(load).unwrap_or(self.slot());
            if load(&self.slot()) <= load(&idlest) + load(&idlest) / 8 + 1 {
                self.slot().connections.fetch_add(1, Ordering::Relaxed);
                self.serve(stream, peer, port);
            } else {
                idlest.connections.fetch_add(1, Ordering::Relaxed);
                drop(idlest.inbox.send((stream, peer, port)));
            }
        }
    }

    /// Serves a connection that has been counted.
    fn serve(self: &Rc<Self>, stream: TcpStream, peer: SocketAddr, port: u16) {
        if self.clients.borrow().len() >= self.clients_max {
            self.shed();
        }
        let (id, activity) =
            (self.next_id.replace(self.next_id.get() + 1), Rc::<Activity>::default());
        let (peer, registration) = (peer.ip().to_canonical(), Registration(self.clone(), id));
        let serving = connection::serve(self.clone(), stream, peer, port, activity.clone());
        let task = spawn_local(async move {
            let _registration = registration;
            // A failure is the client's, or was logged with its request.
            drop(serving.await);
        });
        self.clients
            .borrow_mut()
            .insert(id, Connected { peer, activity, task: task.abort_handle() });
    }

    /// Makes room for new clients by closing a part of the connections: those of the peers that
    /// have the most, and among these the ones that have been idle for longest.
    fn shed(&self) {
        let mut clients = self.clients.borrow_mut();
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        let settings = self.served().table.settings.clone();
        for client in clients.values().filter(|client| !is_trusted(&settings, client.peer)) {
            *counts.entry(subscriber(client.peer)).or_default() += 1;
        }
        let rank = |(id, client): (&u64, &Connected)| {
            let order_of_magnitude =
                counts.get(&subscriber(client.peer)).map_or(0, |count| count.ilog10());
            (order_of_magnitude, client.activity.idleness(), std::cmp::Reverse(*id))
        };
        let mut ranked: Vec<_> = clients.iter().map(rank).collect();
        ranked.sort_unstable();
        for (.., id) in ranked.iter().rev().take(ranked.len().div_ceil(32)) {
            clients.remove(&id.0).inspect(|client| client.task.abort());
        }
    }

    fn sweep(&self) {
        *self.slot().swept_at() = Instant::now();
        let is_draining = self.served.borrow().is_draining;
        for client in self.clients.borrow().values() {
            if client.activity.tick(is_draining) {
                client.task.abort();
            }
        }
        let clients = self.clients.borrow();
        let backlogs = clients.values().map(|client| (client.activity.backlog(), &client.task));
        let limit = BACKLOG_MAX / self.shared.workers.len();
        largest_beyond(limit, backlogs).into_iter().for_each(AbortHandle::abort);
        self.pool.sweep(&self.shared);
        self.log.flush();
        self.counts.flush(&self.shared.counts);
    }
}

/// Accepts a connection without registering it with the runtime.
fn accept_one(listener: &OwnedFd) -> io::Result<(TcpStream, SocketAddr)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (socket, peer) = rustix::net::acceptfrom_with(listener, flags)?;
    let peer = peer.ok_or(io::ErrorKind::ConnectionAborted)?;
    Ok((socket.into(), peer.try_into()?))
}

/// The fewest items without which the sizes of the others are within the limit.
fn largest_beyond<T>(limit: usize, items: impl Iterator<Item = (usize, T)>) -> Vec<T> {
    let mut items: Vec<_> = items.filter(|(size, _)| *size > 0).collect();
    items.sort_unstable_by_key(|(size, _)| *size);
    let mut total = 0;
    let beyond = items.into_iter().filter(|(size, _)| {
        total += size;
        total > limit
    });
    beyond.map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connections_with_the_most_waiting_responses_go_first() {
        let closed = |limit| {
            let backlogs = [("many", 128), ("one", 1), ("none", 0), ("some", 11)];
            let backlogs = backlogs.into_iter().map(|(name, responses)| {
                let activity = Activity::default();
                (0..responses).for_each(|_| activity.set_sending(&mut None, true));
                (activity.backlog(), name)
            });
            largest_beyond(limit, backlogs)
        };
        assert_eq!(closed(137), [""; 0]);
        assert_eq!(closed(136), ["many"]);
        assert_eq!(closed(0), ["some", "many"]);
    }
}
