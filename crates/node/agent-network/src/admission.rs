//! Applies the host's firewall to published ports, and to containers that connect to the host. The
//! kernel does that with a copy of the firewall's input rules, which this module keeps up to date.

mod capture;
mod exceptions;
mod fallback;
mod known;
mod report;
mod sockets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_admin_types::cluster::firewall::{ExceptionChange, Scope};
use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_ip_family::IpFamily;
use pontoon_network::{
    AdmissionGuard, AdmissionRules, Firewall, FirewallWatch, InputRules, Network, NetworkError,
    OpenedDevices, PortGroup, ServiceTable, TransportProtocol,
};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::config::NetworkConfig;
use crate::network::ProxyPortSet;
pub use exceptions::{ExceptionError, Exceptions};
use fallback::Fallback;
use known::KnownPorts;

/// How often the firewall is read without a notification. There are none for `iptables-legacy`, or
/// for the elements of sets.
const READ_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval between two reads, for hosts whose rules change all the time.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A firewall that is being reloaded may change while it's read.
const READ_ATTEMPTS: usize = 3;
/// How long an upgraded node waits for its containers, before it records what is in use.
const CAPTURE_DELAY: Duration = Duration::from_secs(10);

/// The node's copy of the firewall, and the exceptions to it.
pub struct PortAdmission {
    config: NetworkConfig,
    host: Network,
    firewall: Firewall,
    watch: FirewallWatch,
    guards: [AdmissionGuard; 2],
    state: Mutex<State>,
    /// What the owner should know: about unconfirmed exceptions, and about the copy.
    notices: watch::Sender<[Option<String>; 2]>,
}

#[derive(Default)]
struct State {
    exceptions: Exceptions,
    known: KnownPorts,
    /// The bridges of containers.
    bridges: Vec<String>,
    /// `None` until the firewall has been read.
    reading: Option<Reading>,
    /// The last copy that the kernel has accepted.
    applied: Option<Arc<InputRules>>,
    /// What applies while the firewall can't be copied.
    fallback: Option<Fallback>,
    /// What applies if it can't be copied after the next start.
    stored: Option<Fallback>,
}

#[derive(Clone)]
enum Reading {
    Copied(Arc<InputRules>),
    /// Why there is no copy.
    Failed(String),
}

impl PortAdmission {
    /// That of the calling thread's network namespace, to which `host` must belong.
    pub(crate) fn new(host: Network, config: NetworkConfig) -> Result<Self, NetworkError> {
        let guard = |family| AdmissionGuard::new(&format!("{}-firewall", config.table), family);
        let state = State {
            exceptions: Exceptions::load(&config.data_dir),
            known: KnownPorts::new(&config),
            stored: Fallback::load(&config.data_dir),
            ..State::default()
        };
        Ok(Self {
            host,
            firewall: Firewall::new(&config.table)?,
            watch: FirewallWatch::new(&config.table)?,
            guards: [guard(IpFamily::V4)?, guard(IpFamily::V6)?],
            state: Mutex::new(state),
            notices: watch::Sender::default(),
            config,
        })
    }

    /// Takes note of the other nodes, and of the ports that containers may use on the host.
    pub(crate) async fn follow(&self, assignments: &Arc<Assignments>, proxy_ports: &ProxyPortSet) {
        let mut state = self.state.lock().await;
        state.known.set_cluster(assignments, proxy_ports);
        self.apply(&mut state).await;
    }

    /// Call it before the table is written, so that none of its ports is ever unprotected.
    pub(crate) async fn publish(&self, group: PortGroup, table: &Arc<ServiceTable>) {
        let mut state = self.state.lock().await;
        state.known.set_table(group, table);
        self.apply(&mut state).await;
    }

    /// Call it before the firewall is opened for these bridges.
    pub(crate) async fn set_bridges(&self, bridges: Vec<String>) {
        let mut state = self.state.lock().await;
        if state.bridges != bridges {
            state.bridges = bridges;
            state.reading = self.read(self.opened_devices(&state)).await.or(state.reading.take());
            self.apply(&mut state).await;
        }
    }

    /// Call it once there are no bridges.
    pub(crate) async fn remove_bridges(&self) {
        let mut state = self.state.lock().await;
        state.bridges.clear();
        state.known.remove_containers();
    }

    /// Stores a change of the exceptions, and applies it.
    ///
    /// # Errors
    /// When it can't be stored, or closes a port that has no exception.
    pub async fn change(&self, change: &ExceptionChange) -> Result<(), ExceptionError> {
        let mut state = self.state.lock().await;
        let changed = state.exceptions.changed(change)?;
        state.exceptions = changed.store(&self.config.data_dir).await?;
        self.apply(&mut state).await;
        Ok(())
    }

    /// Deletes the tables, and the stored copy.
    pub(crate) async fn remove(&self) -> Result<(), NetworkError> {
        for guard in &self.guards {
            guard.remove().await?;
        }
        Fallback::remove(&self.config.data_dir);
        Ok(())
    }

    /// Follows the firewall, and reports what the owner should know. Never returns.
    pub(crate) async fn run(
        &self,
        assignments: watch::Receiver<Arc<Assignments>>,
        problems: &Problems,
    ) {
        let mut notices = self.notices.subscribe();
        let reporting = async {
            loop {
                let [exceptions, copy] = notices.borrow_and_update().clone();
                problems.set(ProblemKind::FirewallExceptions, exceptions);
                problems.set(ProblemKind::FirewallCopy, copy);
                // This cannot fail: `self` owns the sender.
                drop(notices.changed().await);
            }
        };
        tokio::join!(self.follow_firewall(), self.capture_once(assignments), reporting);
    }

    async fn follow_firewall(&self) {
        loop {
            let devices = self.opened_devices(&*self.state.lock().await);
            let reading = self.read(devices.clone()).await;
            let interval = if reading.is_some() { READ_INTERVAL } else { RETRY_DELAY };
            let mut state = self.state.lock().await;
            if reading.is_some() && devices == self.opened_devices(&state) {
                state.reading = reading;
            }
            state.known.forget_unpublished();
            self.apply(&mut state).await;
            let changed = self.changed_fallback(&mut state);
            drop(state);
            if let Some(fallback) = changed {
                fallback.store(&self.config.data_dir).await;
            }

            sleep(MIN_INTERVAL).await;
            tokio::select! {
                Ok(()) = self.watch.changed() => {}
                () = sleep(interval) => {}
            }
        }
    }

    /// What has to be stored for the next start, if it isn't yet.
    fn changed_fallback(&self, state: &mut State) -> Option<Fallback> {
        let applied = state.applied.as_ref().filter(|_| !state.exceptions.awaits_capture);
        let current = || Some(Fallback::new(applied?, state.known.published()));
        let mut fallback = state.fallback.clone().or_else(current)?;
        if self.config.has_membership && !state.known.has_services() {
            fallback.ports.extend(state.stored.iter().flat_map(|stored| &stored.ports));
        }
        (state.stored.replace(fallback.clone()).as_ref() != Some(&fallback)).then_some(fallback)
    }

    /// On an upgraded node, records what is in use as exceptions.
    async fn capture_once(&self, assignments: watch::Receiver<Arc<Assignments>>) {
        let mut known_since = None;
        loop {
            let mut state = self.state.lock().await;
            if !state.exceptions.awaits_capture {
                return;
            }
            let newest = assignments.borrow().clone();
            // A member whose cluster isn't running knows only the ports of its own containers.
            let is_known = match self.config.in_cluster {
                true => newest.complete && state.known.has_services(),
                false => !self.config.has_membership,
            };
            if is_known
                && known_since.get_or_insert_with(Instant::now).elapsed() >= CAPTURE_DELAY
                && let Err(error) = self.capture(&mut state, &newest).await
            {
                warn!(%error, "cannot record the ports that are in use; retrying");
            }
            drop(state);
            sleep(RETRY_DELAY).await;
        }
    }

    fn opened_devices(&self, state: &State) -> OpenedDevices {
        let NetworkConfig { bridge, vxlan, tunnel, .. } = &self.config;
        let cluster = [bridge, vxlan, tunnel].map(String::clone).to_vec();
        OpenedDevices { cluster, bridges: state.bridges.clone() }
    }

    /// `None` after an error that may pass.
    async fn read(&self, devices: OpenedDevices) -> Option<Reading> {
        for _ in 0..READ_ATTEMPTS {
            match self.firewall.input_rules(devices.clone()).await {
                Ok(rules) => return Some(Reading::Copied(Arc::new(rules))),
                Err(error @ NetworkError::UnknownVerdict(_)) => {
                    return Some(Reading::Failed(error.to_string()));
                }
                Err(error) => warn!(%error, "cannot read the host's firewall"),
            }
        }
        None
    }

    /// Brings the kernel's tables up to date. A failure is reported, and stops nothing else.
    async fn apply(&self, state: &mut State) {
        if state.exceptions.awaits_capture {
            // A table can be left from before a rollback.
            if state.applied.replace(Arc::default()).is_none() {
                drop(self.remove().await);
                state.stored = None;
            }
            return;
        }
        if state.reading.is_none() {
            state.reading = self.read(self.opened_devices(state)).await;
        }
        let failure = match state.reading.clone() {
            None => return,
            Some(Reading::Failed(reason)) => Some(reason),
            Some(Reading::Copied(rules)) => {
                self.apply_copy(state, rules).await.err().map(|error| error.to_string())
            }
        };
        let mut notice = None;
        if let Some(reason) = failure {
            state.reading = Some(Reading::Failed(reason.clone()));
            notice = Some(match self.apply_fallback(state).await {
                Ok(()) => fallback::notice(&reason),
                Err(error) => {
                    format!("the host's firewall doesn't protect published ports: {error}")
                }
            });
        }
        let notices = [state.exceptions.notice(), notice];
        self.notices.send_if_modified(|old| std::mem::replace(old, notices.clone()) != notices);
    }

    async fn apply_copy(
        &self,
        state: &mut State,
        rules: Arc<InputRules>,
    ) -> Result<(), NetworkError> {
        // Without a firewall, updates of Services cost nothing here.
        if rules.is_filtering()
            || state.applied.as_ref() != Some(&rules)
            || state.fallback.is_some()
        {
            self.write(state, rules.clone(), None).await?;
        }
        state.applied = Some(rules);
        state.fallback = None;
        Ok(())
    }

    async fn apply_fallback(&self, state: &mut State) -> Result<(), NetworkError> {
        let fallback = match (state.fallback.clone(), state.applied.clone()) {
            (Some(fallback), _) => fallback,
            (None, Some(rules)) => Fallback::new(&rules, state.known.published()),
            (None, None) => {
                state.stored.clone().unwrap_or_else(|| Fallback::new(&InputRules::closed(), []))
            }
        };
        state.fallback = Some(fallback.clone());
        self.write(state, fallback.rules, Some(fallback.ports)).await
    }

    async fn write(
        &self,
        state: &mut State,
        firewall: Arc<InputRules>,
        only_ports: Option<BTreeSet<(TransportProtocol, u16)>>,
    ) -> Result<(), NetworkError> {
        let rules = Arc::new(AdmissionRules {
            firewall,
            only_ports,
            pod_devices: vec![self.config.bridge.clone(), self.config.vxlan.clone()],
            tunnel: self.config.tunnel.clone(),
            open_published: state.exceptions.open_ports(Scope::Published),
            open_on_host: state.exceptions.open_ports(Scope::Host),
        });
        for (guard, family) in self.guards.iter().zip(IpFamily::BOTH) {
            guard.set(rules.clone(), state.known.sets(&self.config, family)).await?;
        }
        Ok(())
    }
}
