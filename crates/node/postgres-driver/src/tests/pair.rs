//! Two nodes and an authority, which take turns.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pontoon_failover::authority::{self, Liveness, Observed};
use pontoon_failover::node::{self, Note, Step};
use pontoon_failover::{Database, Phase, Record, Report, Server};

use super::POLL_INTERVAL;
use super::machine::{Machine, Site};
use crate::{Command, Container, Driver, Error, PORT, Upstream};

pub(super) const PASSWORD: &str = r"pa:s'wo\rd";
const ADDRESSES: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
const DEADLINE: Duration = Duration::from_secs(120);

pub(super) struct Node {
    pub(super) machine: Arc<Machine>,
    pub(super) driver: Driver,
    pub(super) is_on: bool,
    pub(super) max_connections: u32,
    pub(super) rebuilds: u32,
    pub(super) server: Option<Server>,
    note: Option<Note<usize>>,
    report: Option<Report>,
}

pub(super) struct Pair {
    pub(super) nodes: [Node; 2],
    pub(super) record: Record<usize>,
    /// What has happened, for a failure's message.
    events: Vec<String>,
    started: Instant,
}

impl Pair {
    /// The first node has an ordinary server.
    pub(super) async fn new() -> Option<Self> {
        let site = Site::new()?;
        let nodes = ["a", "b"].map(|name| {
            let machine = Machine::new(&site, name);
            Node {
                driver: Driver::new(Arc::clone(&machine) as Arc<dyn Container>),
                machine,
                is_on: true,
                max_connections: 30,
                rebuilds: 0,
                server: None,
                note: None,
                report: None,
            }
        });
        let record = Record::new(1, 0, 0, 1);
        let pair = Self { nodes, record, events: Vec::new(), started: Instant::now() };
        pair.start_alone(0).await;
        Some(pair)
    }

    pub(super) fn primary(&self) -> usize {
        self.record.primary.node
    }

    pub(super) fn standby(&self) -> usize {
        1 - self.primary()
    }

    fn start(&self, index: usize, is_member: bool) {
        let node = &self.nodes[index];
        let address = format!("--listen-addresses={}", ADDRESSES[index]);
        let limit = format!("--max-connections={}", node.max_connections);
        node.machine.start(is_member, &["docker-entrypoint.sh", "postgres", &address, &limit]);
    }

    /// Starts a server as no member, and waits for it.
    pub(super) async fn start_alone(&self, index: usize) {
        self.start(index, false);
        let started = Instant::now();
        while self.shell(index, &format!("pg_isready -qh {}", ADDRESSES[index])).await.is_err() {
            assert!(started.elapsed() < DEADLINE && self.nodes[index].machine.is_running());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a line of shell after the functions of `server.sh`.
    pub(super) async fn shell(&self, index: usize, line: &str) -> Result<String, Error> {
        self.nodes[index].driver.call_within(DEADLINE, Command::call(&["eval", line])).await
    }

    pub(super) async fn sql(&self, index: usize, sql: &str) -> String {
        let mut session = self.nodes[index].driver.session(None).await.unwrap();
        session.run_within(DEADLINE, sql).await.unwrap()
    }

    /// Waits for a reload. The driver's sessions are closed, because each reloads in its own time.
    pub(super) async fn until_shown(&self, index: usize, name: &str, value: &str) {
        let started = Instant::now();
        loop {
            self.nodes[index].driver.close_sessions();
            if self.sql(index, &format!("SHOW {name};")).await == value {
                return;
            }
            assert!(started.elapsed() < DEADLINE, "timed out waiting for {name} = {value}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The node goes silent, and its server is killed.
    pub(super) fn cut_power(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.machine.kill();
        node.driver = Driver::new(Arc::clone(&node.machine) as Arc<dyn Container>);
        node.is_on = false;
        node.server = None;
    }

    /// Takes turns until the condition holds.
    pub(super) async fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        self.log(format!("waiting until {what}"));
        let started = Instant::now();
        loop {
            for index in 0..2 {
                if let Err(error) = Box::pin(self.take_turn(index)).await {
                    self.log(format!("{index}: {error}"));
                }
            }
            if let Some(record) = authority::decide(
                &self.record,
                self.observed(self.primary()),
                self.observed(self.standby()),
            ) {
                self.log(format!("{record:?}"));
                self.record = record;
            }
            if is_done(self) {
                return;
            }
            assert!(started.elapsed() < DEADLINE, "timed out waiting until {what}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Until the standby is promotable under a later link than now.
    pub(super) async fn until_promotable_again(&mut self) {
        let link = self.record.link;
        let is_done =
            |pair: &Self| pair.record.phase == Phase::Promotable && pair.record.link > link;
        self.until("the standby is promotable again", is_done).await;
    }

    /// Until this node accepts clients under a later link than now.
    pub(super) async fn until_serving(&mut self, index: usize) {
        let link = self.record.link;
        self.until("the primary serves", |pair| {
            let Node { server, report, .. } = pair.nodes[index];
            pair.record.link > link
                && report.is_some_and(|report| report.epoch == pair.record.epoch)
                && server.is_some_and(|server| node::accepts_clients(&index, &pair.record, &server))
        })
        .await;
    }

    pub(super) fn observed(&self, index: usize) -> Observed {
        let Node { report, is_on, .. } = self.nodes[index];
        Observed { report, liveness: if is_on { Liveness::Up } else { Liveness::Unreachable } }
    }

    /// Takes steps until there is a report.
    async fn take_turn(&mut self, index: usize) -> Result<(), Error> {
        let address = ADDRESSES[self.primary()].parse().unwrap();
        let primary = Upstream { address, port: PORT, password: PASSWORD.to_owned() };
        while self.nodes[index].is_on {
            let database = self.observe(index, &primary).await?;
            let step = node::next(&index, &self.record, self.nodes[index].note.as_ref(), database);
            if !matches!(step, Step::Report(_) | Step::SaveNote(_)) {
                self.log(format!("{index}: {step:?} on {database:?}"));
            }

            let node = &mut self.nodes[index];
            match step {
                Step::Report(report) => {
                    node.report = Some(report);
                    break;
                }
                Step::SaveNote(note) => node.note = Some(note),
                Step::Rebuild => node.rebuild(&primary, self.record.link).await?,
                step => {
                    let run = node.server.unwrap().run;
                    let mark =
                        node.driver.perform(run, &step, &self.record, Some(&primary)).await?;
                    let note = node.note.as_mut().unwrap();
                    note.mark = mark.or(note.mark);
                }
            }
        }
        Ok(())
    }

    async fn observe(&mut self, index: usize, primary: &Upstream) -> Result<Database, Error> {
        self.nodes[index].server = None;
        if !self.nodes[index].machine.data().join("PG_VERSION").exists() {
            return Ok(Database::Unusable);
        }
        if !self.nodes[index].machine.is_running() {
            self.start(index, true);
        }
        let node = &mut self.nodes[index];
        let database = node.driver.observe(&self.record, Some(primary)).await?.database;
        if let Database::Running(server) = database {
            node.server = Some(server);
        }
        Ok(database)
    }

    fn log(&mut self, event: String) {
        self.events.push(format!("{:.2?} {event}", self.started.elapsed()));
    }
}

impl Node {
    async fn rebuild(&mut self, primary: &Upstream, link: u64) -> Result<(), Error> {
        self.machine.clear();
        self.machine.start(false, &["sleep", "600"]);
        let mut total = 0;
        let result = self.driver.base_backup(primary, link, |_, bytes| total = bytes).await;
        self.machine.kill();
        result.inspect_err(|_| self.machine.clear())?;
        assert!(total > 0);
        self.rebuilds += 1;
        Ok(())
    }
}

impl Drop for Pair {
    /// The harness only shows this after a failure.
    fn drop(&mut self) {
        for node in &self.nodes {
            let log = node.machine.log();
            let lines = Vec::from_iter(log.lines());
            eprintln!("{}\n", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
        eprintln!("{}", self.events[self.events.len().saturating_sub(300)..].join("\n"));
    }
}
