//! The task that keeps the tunnel as it is wanted: the filter, the key, the device and its peers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use ipnet::Ipv4Net;
use jiff::{SignedDuration, Timestamp};
use pontoon_backoff::Schedule;
use pontoon_model::tunnel::{self, TunnelLink, TunnelOffer, TunnelPeers, TunnelStatus};
use pontoon_network::wireguard::Update;
use pontoon_network::{Network, NetworkError, TunnelGuard, TunnelRules};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout_at};
use tracing::{info, warn};

use crate::TunnelError;
use crate::device::TunnelDevice;
use crate::echo::EchoSocket;
use crate::keys::{KeyPair, Keys};
use crate::mesh::{Contact, Mesh, PathHints, SLOW_PROBES};

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(10));
/// How often the filter and the link are compared with the kernel.
const CHECK_INTERVAL: Duration = SLOW_PROBES;
/// After this time without a record, the node has a problem.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);
/// How long news of a path waits for more, so that one plan serves all.
const NEWS_DELAY: Duration = Duration::from_millis(50);
/// The MTU of the link below the tunnel, if that is unknown.
const DEFAULT_MTU: u32 = 1500;

/// The settings that do not change while a daemon runs.
#[derive(Clone, Debug)]
pub struct TunnelConfig {
    pub node_name: String,
    /// The advertised address.
    pub node_address: Ipv4Addr,
    pub device: String,
    pub port: u16,
    /// The name of the nftables table.
    pub table: String,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
}

/// What the cluster wants of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// What an earlier daemon has set up stays.
    Unknown,
    Off,
    On {
        peers: Arc<TunnelPeers>,
        key_lifetime: SignedDuration,
        /// See [`TunnelRules::pods`].
        pods: Option<(Ipv4Net, Vec<String>)>,
        hints: PathHints,
        /// Whether the tunnel is only being tried, so that nothing depends on it.
        is_trial: bool,
    },
}

/// What the tunnel tells the rest of the daemon.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TunnelState {
    /// What the managers must record, until they have.
    pub offer: Option<TunnelOffer>,
    /// `None` without a device.
    pub status: Option<TunnelStatus>,
    /// The links without an answer that the status leaves out, since their peers may need no tunnel.
    pub silent: BTreeMap<String, TunnelLink>,
    /// The last contacts with the nodes that the hints call cut, as those of a trial are.
    pub contacts: BTreeMap<String, Contact>,
    pub problem: Option<String>,
    /// Whether that problem is only of a trial.
    pub is_trial: bool,
}

/// This node's end of the tunnel.
pub struct Tunnel {
    config: TunnelConfig,
    network: Network,
    guard: TunnelGuard,
    state: watch::Sender<TunnelState>,
}

/// What exists while the tunnel is on.
struct Running {
    since: Instant,
    keys: Keys,
    device: TunnelDevice,
    echo: EchoSocket,
    mesh: Mesh,
    /// Behind NAT, this node's address for its neighbours.
    local_address: Option<IpAddr>,
    /// When to compare the filter and the link with the kernel; `None` for at once.
    next_check: Option<Instant>,
}

impl Tunnel {
    /// `network` must belong to the calling thread's namespace.
    ///
    /// # Errors
    /// When nftables cannot be used.
    pub fn new(config: TunnelConfig, network: Network) -> Result<Self, NetworkError> {
        let guard = TunnelGuard::new(&config.table)?;
        Ok(Self { config, network, guard, state: watch::Sender::default() })
    }

    #[must_use]
    pub fn state(&self) -> watch::Receiver<TunnelState> {
        self.state.subscribe()
    }

    /// Follows `wanted` until its sender is dropped. The tunnel stays when this ends.
    pub async fn run(&self, mut wanted: watch::Receiver<Wanted>) {
        let (mut running, mut backoff) = (None, BACKOFF.start());
        loop {
            let now_wanted = wanted.borrow_and_update().clone();
            let is_trial = matches!(now_wanted, Wanted::On { is_trial: true, .. });
            let result = self.reconcile(&mut running, now_wanted).await;
            let problem =
                result.as_ref().err().map(|error| format!("cannot set up the tunnel: {error}"));
            self.state.send_modify(|state| (state.problem, state.is_trial) = (problem, is_trial));

            let next = match result {
                Ok(next) => {
                    backoff.reset();
                    next
                }
                Err(_) => Some(Instant::now() + backoff.next_delay()),
            };
            let is_changed = tokio::select! {
                changed = wanted.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return,
                },
                () = listen(running.as_mut(), next) => false,
            };
            if let Some(running) = running.as_mut()
                && (is_changed || self.state.borrow().problem.is_some())
            {
                running.next_check = None;
            }
        }
    }

    /// Removes the device, the filter and the key. [`Self::run`] must have ended.
    ///
    /// # Errors
    /// When one of them stays.
    pub async fn remove(&self) -> Result<(), TunnelError> {
        self.turn_off().await?;
        match fs::remove_file(self.key_file()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(TunnelError::Key(error)),
            _ => Ok(()),
        }
    }

    async fn turn_off(&self) -> Result<(), TunnelError> {
        self.device().remove().await?;
        if self.guard.remove().await? {
            info!("the tunnel is off");
        }
        self.state.send_replace(TunnelState::default());
        Ok(())
    }

    /// Returns when to do that again, unless something changes before.
    async fn reconcile(
        &self,
        slot: &mut Option<Running>,
        wanted: Wanted,
    ) -> Result<Option<Instant>, TunnelError> {
        let (peers, key_lifetime, pods, hints) = match wanted {
            Wanted::Unknown => return Ok(None),
            Wanted::Off => {
                *slot = None;
                return self.turn_off().await.map(|()| None);
            }
            Wanted::On { peers, key_lifetime, pods, hints, .. } => {
                (peers, key_lifetime, pods, hints)
            }
        };

        let has_all_nodes = pods.is_some();

        // The filter comes first: whatever else fails, nothing leaves in plain text.
        let next_check = slot.as_ref().and_then(|running| running.next_check);
        let must_check = next_check.is_none_or(|at| at <= Instant::now());
        if must_check {
            let device = self.config.device.clone();
            self.guard.set(TunnelRules { device, range: tunnel::RANGE, pods }).await?;
        }
        let running = match slot {
            Some(running) => running,
            None => slot.insert(self.start().await?),
        };

        if must_check {
            self.check(running, &peers, key_lifetime).await?;
            running.next_check = Some(Instant::now() + CHECK_INTERVAL);
        }
        match peers.get(&self.config.node_name) {
            Some(own) => self
                .follow_mesh(running, own.address, &peers, &hints, has_all_nodes)
                .await
                .map(Some),
            None if running.since.elapsed() > RECORD_TIMEOUT => Err(TunnelError::NotRecorded),
            None => Ok(running.next_check),
        }
    }

    async fn start(&self) -> Result<Running, TunnelError> {
        let path = self.key_file();
        let device = self.device();
        let mesh = Mesh::new(&self.config.node_name).take_over(device.peers_of_process().await);
        Ok(Running {
            since: Instant::now(),
            keys: blocking(move || Keys::load(&path, Timestamp::now())).await?,
            device,
            echo: EchoSocket::open().map_err(TunnelError::Echo)?,
            mesh,
            local_address: None,
            next_check: None,
        })
    }

    /// Rotates the key, makes the offer, and sets up the device once the node has an address.
    async fn check(
        &self,
        running: &mut Running,
        peers: &TunnelPeers,
        key_lifetime: SignedDuration,
    ) -> Result<(), TunnelError> {
        let own = peers.get(&self.config.node_name);
        let recorded = own.map(|own| own.offer);
        let key = recorded.map(|offer| offer.public_key);
        if let Some(keys) = running.keys.advance(Timestamp::now(), key_lifetime, key) {
            let path = self.key_file();
            let saved = blocking(move || keys.save(&path)).await;
            if let Err(error) = &saved {
                warn!(%error, "cannot rotate the tunnel's key");
            }
            // A full disk only delays a rotation. A key that is recorded was saved before.
            if saved.is_ok() || keys.current != running.keys.current {
                running.keys = keys;
            }
        }

        running.echo.check_kernel();
        let uplink = self.network.uplink(self.config.node_address, &self.config.device).await?;
        if let Some(uplink) = &uplink
            && tunnel::is_tunnel_address(self.config.node_address.into())
        {
            running.local_address = Some(uplink.address.addr().into());
        }
        let (public_key, local_address) = (running.keys.offered(), running.local_address);
        let offer = Some(TunnelOffer { public_key, port: self.config.port, local_address });
        self.state.send_modify(|state| state.offer = offer.filter(|_| offer != recorded));

        let Some(own) = own else { return Ok(()) };
        let mtu = match uplink {
            Some(uplink) => uplink.mtu,
            None => self.network.ipv6_mtu().await.unwrap_or(DEFAULT_MTU),
        };
        running.device.ensure(own.address, mtu).await
    }

    /// Brings the device's peers up to date, and probes them. Unless the tunnel `has_all_nodes`, a
    /// peer that is silent may just not need it any more.
    async fn follow_mesh(
        &self,
        running: &mut Running,
        address: Ipv4Addr,
        peers: &Arc<TunnelPeers>,
        hints: &PathHints,
        has_all_nodes: bool,
    ) -> Result<Instant, TunnelError> {
        let Running { keys, device, echo, mesh, .. } = running;
        let (KeyPair { private, public, .. }, port) = (keys.current, self.config.port);
        let (present, now) = (device.read().await?, Instant::now());
        let is_new = (present.public_key, present.port) != (Some(public.0), port);

        let plan = mesh.plan(now, peers, hints, &present.peers, is_new);
        let update = Update { identity: is_new.then_some((private, port)), ..plan.update };
        if update != Update::default() {
            device.update(update).await?;
        }
        if is_new {
            info!(%address, key = ?public, in_kernel = device.is_in_kernel, "the tunnel has its key");
        }
        plan.probes.into_iter().for_each(|address| echo.send(address));

        let (is_in_kernel, links) = (device.is_in_kernel, mesh.links(now, &present.peers));
        let (links, silent) = links.into_iter().partition(|(node, link)| {
            has_all_nodes || hints.cut.contains(node) || link.round_trip_ms.is_some()
        });
        let status = TunnelStatus { address, public_key: public, port, is_in_kernel, links };
        log_relays(self.state.borrow().status.as_ref(), &status);
        self.state.send_modify(|state| {
            (state.status, state.silent) = (Some(status), silent);
            state.contacts = mesh.contacts(&hints.cut);
        });
        Ok(plan.next)
    }

    fn device(&self) -> TunnelDevice {
        TunnelDevice::new(self.network.clone(), &self.config.device, &self.config.run_dir)
    }

    fn key_file(&self) -> PathBuf {
        self.config.data_dir.join("tunnel-key.json")
    }
}

/// A relay sees the traffic from the first try, so its use is logged before it is known to work.
fn log_relays(old: Option<&TunnelStatus>, new: &TunnelStatus) {
    for (node, link) in &new.links {
        let old = old.and_then(|old| old.links.get(node)).filter(|old| old.relay.is_some());
        let is_answered = link.round_trip_ms.is_some();
        match (old, &link.relay) {
            (None, Some(relay)) => info!(node, relay, "the tunnel tries a relay"),
            (Some(old), Some(relay)) if is_answered && old.round_trip_ms.is_none() => {
                info!(node, relay, "the tunnel uses a relay");
            }
            (Some(_), None) => info!(node, "the tunnel has left its relay"),
            _ => {}
        }
    }
}

/// Records echoes in the mesh until the deadline, or soon after news. Never returns without a
/// deadline.
async fn listen(running: Option<&mut Running>, until: Option<Instant>) {
    let Some(mut until) = until else { return std::future::pending().await };
    if let Some(Running { echo, mesh, .. }) = running {
        while let Ok(Ok((from, round_trip))) = timeout_at(until.into(), echo.receive()).await {
            let now = Instant::now();
            if mesh.hear(now, from, round_trip) {
                until = until.min(now + NEWS_DELAY);
            }
        }
    }
    sleep_until(until.into()).await;
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, TunnelError> {
    let result = pontoon_blocking::spawn(work).await.map_err(io::Error::other);
    result.flatten().map_err(TunnelError::Key)
}
