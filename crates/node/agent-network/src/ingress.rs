//! Keeps the node's proxy running while there are routes, and its table up to date.

mod borders;
mod ports;
mod redirect_loops;
mod table;
mod traffic;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_backoff::Schedule;
use pontoon_proxy::{Listeners, ProxyHandle, ProxyPaths};
use pontoon_routes::table::RouteTable;
use pontoon_traffic::NodeTraffic;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::cures::unreachable_nodes;
use crate::network::{NodeNetwork, ProxyPortSet};
use ports::{PortProblems, ProxyPorts};
use redirect_loops::RedirectLoops;
use table::TableSource;
pub(crate) use traffic::IngressTraffic;

/// First and longest back-off after the proxy has failed.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// How often a port that another has is checked.
const PORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the proxy must show that it works.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that keeps the proxy.
pub(crate) struct ProxyReconciler {
    pub network: Arc<NodeNetwork>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    /// The TCP ports that Services have on this node, each with who that is.
    pub published: watch::Receiver<BTreeMap<u16, String>>,
    pub problems: Arc<Problems>,
    pub traffic: IngressTraffic,
    pub route_stats: NodeTraffic,
}

/// The proxies of the node.
struct Proxies {
    paths: ProxyPaths,
    ports: ProxyPorts,
    /// The one that gets the table.
    current: Option<ProxyHandle>,
    /// Those of another binary, or of a node that has no routes any more. They are told to drain.
    former: Vec<ProxyHandle>,
    /// Whether those of an earlier daemon, or those that a failure has disconnected, were looked
    /// for.
    are_found: bool,
    /// Whether this daemon has given any a table.
    has_served: bool,
    traffic: IngressTraffic,
    route_stats: NodeTraffic,
    loops: RedirectLoops,
    /// When the current one is asked for its metrics.
    count_at: Instant,
    /// When it is asked whether it works.
    check_at: Instant,
}

impl ProxyReconciler {
    /// Runs until `shutdown`, which leaves the proxy running.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let loops = RedirectLoops::default();
        let problems = Arc::clone(&self.problems);
        let check = |url| Box::pin(redirect_loops::check(url));
        let route_stats = self.route_stats.clone();
        route_stats.load().await;
        let stopped = CancellationToken::new();
        let keeping = async {
            tokio::select! {
                () = self.keep(loops.clone(), shutdown) => {}
                () = loops.report(&problems, check) => {}
            }
            stopped.cancel();
        };
        tokio::join!(keeping, route_stats.save_until(&stopped));
    }

    async fn keep(mut self, loops: RedirectLoops, shutdown: CancellationToken) {
        let config = self.network.config().clone();
        let mut proxies = Proxies {
            paths: ProxyPaths::new(&config.data_dir, &config.run_dir),
            ports: ProxyPorts::default(),
            current: None,
            former: Vec::new(),
            are_found: false,
            has_served: false,
            traffic: self.traffic.clone(),
            route_stats: self.route_stats.clone(),
            loops,
            count_at: Instant::now(),
            check_at: Instant::now(),
        };
        let _series = self.traffic.register();
        let mut source = TableSource::default();
        let (mut backoff, mut failed_at) = (BACKOFF.start_at(1), Instant::now());
        let mut choices = self.network.path_choices.subscribe();
        let keep = async {
            loop {
                let assignments = self.assignments.borrow_and_update().clone();
                let published = self.published.borrow_and_update().clone();
                let unreachable = unreachable_nodes(&assignments, &choices.borrow_and_update());
                let table = source.update(&assignments, unreachable, &config);
                let synced = proxies.sync(&self.network, &assignments, table, &published).await;
                let held: ProxyPortSet = Some(proxies.ports.listeners.keys().copied().collect());
                let is_new = |old: &mut ProxyPortSet| std::mem::replace(old, held.clone()) != held;
                self.network.proxy_ports.send_if_modified(is_new);
                let failure = match synced {
                    Ok(lacking) => {
                        let must_check_ports =
                            lacking.set(&self.problems) || proxies.ports.is_waiting();
                        let (count_at, check_at) = (proxies.count_at, proxies.check_at);
                        tokio::select! {
                            changed = self.assignments.changed() => if changed.is_err() { return } else { continue },
                            Ok(()) = self.published.changed() => continue,
                            Ok(()) = choices.changed() => continue,
                            () = tokio::time::sleep(PORT_INTERVAL), if must_check_ports => continue,
                            () = tokio::time::sleep_until(count_at), if proxies.has_counts() => continue,
                            () = tokio::time::sleep_until(check_at), if proxies.current.is_some() => continue,
                            () = proxies.ended() => io::Error::other("it has ended"),
                        }
                    }
                    Err(error) => error,
                };
                warn!(error = %failure, "the proxy has failed; starting it again");
                (proxies.current, proxies.are_found) = (None, false);
                if std::mem::replace(&mut failed_at, Instant::now()).elapsed() >= 2 * BACKOFF.max()
                {
                    backoff.reset();
                }
                // Until then, new clients wait in the queues of the listeners.
                if backoff.is_at_max() {
                    proxies.ports = ProxyPorts::default();
                    self.problems.set(
                        ProblemKind::Ingress,
                        Some(format!("the proxy does not run: {failure}")),
                    );
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        shutdown.run_until_cancelled(keep).await;
    }
}

impl Proxies {
    /// Makes one proxy serve the table, or none if it is empty. Returns which ports it lacks, and
    /// why.
    async fn sync(
        &mut self,
        network: &NodeNetwork,
        assignments: &Assignments,
        table: &RouteTable,
        published: &BTreeMap<u16, String>,
    ) -> io::Result<PortProblems> {
        if !self.are_found {
            self.find().await?;
        }
        if let Some(proxy) = self.current.as_mut().filter(|_| self.check_at <= Instant::now()) {
            proxy.check().await?;
            self.check_at = Instant::now() + CHECK_INTERVAL;
        }
        let is_running = self.current.is_some() || !self.former.is_empty();
        if !assignments.replaces_earlier_routes() && is_running && !self.has_served {
            return Ok(PortProblems::default());
        }
        self.loops.retain(table);
        let mut problem = PortProblems::default();
        if table.hosts.is_empty() {
            self.ports = ProxyPorts::default();
            self.traffic.clear();
        } else {
            problem = self.ports.update(network, assignments, &table.ports, published).await;
        }
        match self.ports.listeners.is_empty() {
            true => self.former.extend(self.current.take()),
            false => self.serve(table, &self.ports.listeners.clone()).await?,
        }
        // Their successor accepts connections by now.
        for former in std::mem::take(&mut self.former) {
            info!("a proxy finishes its connections, and exits");
            if let Err(error) = former.drain().await {
                warn!(%error, "a former proxy has not confirmed its end");
            }
        }
        Ok(problem)
    }

    /// Takes over the proxies that run, with their listeners.
    async fn find(&mut self) -> io::Result<()> {
        self.former.clear();
        for proxy in
            ProxyHandle::find(&self.paths).await?.into_iter().filter(ProxyHandle::is_active)
        {
            self.ports.listeners.extend(proxy.listeners.clone());
            match proxy.is_current() && self.current.is_none() {
                true => self.current = Some(proxy),
                false => self.former.push(proxy),
            }
        }
        self.are_found = true;
        Ok(())
    }

    async fn serve(&mut self, table: &RouteTable, listeners: &Listeners) -> io::Result<()> {
        let proxy = match &mut self.current {
            Some(proxy) => proxy,
            None => {
                info!("starting the proxy");
                self.current.insert(ProxyHandle::start(&self.paths).await?)
            }
        };
        self.has_served = true;
        proxy.serve(table, listeners).await?;
        if self.count_at <= Instant::now() {
            let counts = proxy.take_counts().await?;
            let now = Timestamp::now().as_second();
            self.traffic.add(now, &counts, table);
            self.route_stats.add(now, &counts);
            self.loops.add(&counts, table);
            self.count_at = Instant::now() + traffic::until_next_count();
        }
        Ok(())
    }

    /// Whether [`Self::sync`] asks a proxy for its metrics when they are due.
    fn has_counts(&self) -> bool {
        self.current.is_some() && self.has_served
    }

    /// Returns when the proxy that serves has ended. Cancel safe.
    async fn ended(&mut self) {
        match self.current.as_mut().or(self.former.first_mut()) {
            Some(proxy) => proxy.closed().await,
            None => std::future::pending().await,
        }
    }
}
