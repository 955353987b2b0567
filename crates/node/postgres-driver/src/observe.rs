//! Observes the server for the protocol.

use std::time::{Duration, Instant};

use pontoon_failover::{Database, Point, Record, Server};

use crate::assess::Memory;
use crate::container::Command;
use crate::driver::{Access, Driver};
use crate::error::Error;
use crate::facts::{Facts, Inspection, ProcessState, ReadOnly, Role};
use crate::link::{self, NO_LINK, Upstream};
use crate::session::Session;
use crate::wal::{self, Listing};

/// For reading all WAL since the last checkpoint.
const DUMP_TIMEOUT: Duration = Duration::from_secs(300);
/// The primary looks for this timeline after it has taken the slot, and fails with this code.
const NO_TIMELINE: u32 = 2_000_000_000;
const NO_TIMELINE_CODE: &str = "XX000";

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub database: Database,
    /// A primary's: the WAL that its connected standby has yet to replay.
    pub lag_bytes: Option<u64>,
}

impl From<Database> for Observation {
    fn from(database: Database) -> Self {
        Self { database, lag_bytes: None }
    }
}

/// What an observation needs to know of the record.
#[derive(Clone, Copy)]
struct Wanted<'u> {
    link: u64,
    has_standby: bool,
    /// Whom to ask for missing WAL. A promotable standby asks nobody, which would delay a failover.
    primary: Option<&'u Upstream>,
}

impl Driver {
    /// Call this several times a second. A server without a term is unusable.
    ///
    /// # Errors
    /// If the state is unknown. The node then takes no step, and sends no report.
    pub fn observe<'a, N>(
        &'a self,
        record: &Record<N>,
        primary: Option<&'a Upstream>,
    ) -> impl Future<Output = Result<Observation, Error>> + Send + use<'a, N> {
        let wanted = Wanted {
            link: record.link,
            has_standby: record.standby.is_some(),
            primary: primary.filter(|_| !record.is_promotable()),
        };
        self.observe_and_note(wanted)
    }

    /// Whether the server has, for 30 seconds, not answered, been frozen, or failed to write WAL.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.memory.lock().is_stalled(Instant::now())
    }

    /// Whether the primary answers a connection from this container, if only to refuse it.
    ///
    /// # Errors
    /// If this container can't ask.
    pub async fn probe(&self, primary: &Upstream) -> Result<bool, Error> {
        let command = Command::call(&["ping", &primary.connection("pontoon-probe")]);
        Ok(self.call(command).await?.is_empty())
    }

    async fn observe_and_note(&self, wanted: Wanted<'_>) -> Result<Observation, Error> {
        let started = Instant::now();
        let result = match Box::pin(self.access()).await {
            Ok(Access::Sql(session)) => Box::pin(self.observe_by_sql(session, wanted)).await,
            Ok(Access::Files(found)) => Box::pin(self.observe_by_files(found, wanted)).await,
            Err(Error::Stopped) => {
                *self.memory.lock() = Memory::default();
                Ok(Database::Stopped.into())
            }
            Err(error) => Err(error),
        };
        self.memory.lock().note_silence(matches!(result, Err(Error::TimedOut(_))), started);
        result
    }

    async fn observe_by_sql(
        &self,
        mut session: Session,
        wanted: Wanted<'_>,
    ) -> Result<Observation, Error> {
        let instance = session.instance;
        let facts = read_facts(&mut session, wanted.link).await?;
        self.release(session);
        let Some(term) = facts.term.and_then(|term| term.trim().parse().ok()) else {
            return Ok(Database::Unusable.into());
        };

        let settings = facts.settings.unwrap_or_default();
        let mut server = Server {
            run: instance.run,
            copy: Point { term, position: 0 },
            configured_link: link::configured(&settings),
            upstream_link: link::followed(&settings),
            ..Server::default()
        };
        let writable = match facts.role {
            Role::ReadOnly(facts) => return self.observe_read_only(server, facts, wanted).await,
            Role::Writable(writable) => writable,
        };

        let is_frozen = ProcessState::parse(&facts.process).is_some_and(|it| it.is_frozen);
        let primary = {
            let mut memory = self.memory.lock();
            let memory = memory.of(server.run, wanted.link);
            if writable.has_slot || !wanted.has_standby {
                memory.oldest_needed_link = wanted.link;
            }
            memory.primary(&writable, is_frozen, Instant::now())
        };
        if writable.intruder.is_some() {
            // The next observation tries again. This one must be reported either way.
            drop(Box::pin(self.end_intruders(server.run, wanted.link)).await);
        }
        server.is_writable = true;
        server.copy.position = primary.position;
        server.open_link = writable.has_slot.then_some(wanted.link);
        server.sender = primary.sender;
        server.is_standby_overdue = primary.is_standby_overdue;
        Ok(Observation { database: Database::Running(server), lag_bytes: primary.lag_bytes })
    }

    /// PostgreSQL takes any replication connection with the link's name for the standby, and every
    /// role can read that name.
    async fn end_intruders(&self, run: u64, link: u64) -> Result<(), Error> {
        let mut session = self.session(Some(run)).await?;
        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_replication
            WHERE usename IS DISTINCT FROM '{}'
                AND (sync_priority > 0 OR lower(application_name) = '{}');",
            link::ROLE,
            link::name(link)
        );
        session.run(&terminate).await?;
        self.release(session);
        Ok(())
    }

    async fn observe_read_only(
        &self,
        mut server: Server,
        facts: ReadOnly,
        wanted: Wanted<'_>,
    ) -> Result<Observation, Error> {
        let is_drained =
            self.memory.lock().of(server.run, wanted.link).is_drained(&facts, Instant::now());
        server.upstream_link = server.upstream_link.or(facts.has_upstream.then_some(NO_LINK));
        if server.upstream_link.is_none() && !is_drained {
            let is_starting = facts.received.is_none();
            return if is_starting { Ok(Database::Stopped.into()) } else { Err(Error::Replaying) };
        }

        server.copy.position = facts.replayed;
        server.is_receiving = facts.is_streaming || !is_drained;
        server.lacks_wal = self.lacks_wal(&server, facts.is_streaming, wanted).await;
        Ok(Database::Running(server).into())
    }

    /// A server never becomes ready if a transaction had over 64 subtransactions at its checkpoint,
    /// until the WAL shows that transaction's end.
    async fn observe_by_files(
        &self,
        found: Inspection,
        wanted: Wanted<'_>,
    ) -> Result<Observation, Error> {
        let run = found.instance.run;
        let (is_waiting, known) = {
            let mut memory = self.memory.lock();
            let memory = memory.of(run, wanted.link);
            (memory.waits_without_sql(found.is_replay_idle, Instant::now()), memory.dumped_end)
        };
        let Some(term) = found.term.filter(|_| is_waiting) else {
            return Ok(Database::Stopped.into());
        };

        let upstream_link =
            link::followed(&found.settings).or(found.has_receiver.then_some(NO_LINK));
        let position = match known {
            Some((end, is_final)) if is_final || found.is_streaming => end,
            _ => Box::pin(self.dump_end()).await?,
        };
        self.memory.lock().of(run, wanted.link).dumped_end =
            Some((position, upstream_link.is_none()));

        let mut server = Server {
            run,
            copy: Point { term, position },
            configured_link: link::configured(&found.settings),
            upstream_link,
            is_receiving: found.is_streaming,
            ..Server::default()
        };
        server.lacks_wal = self.lacks_wal(&server, found.is_streaming, wanted).await;
        Ok(Database::Running(server).into())
    }

    async fn dump_end(&self) -> Result<u64, Error> {
        let listing = Listing::parse(&self.call(Command::call(&["list_wal"])).await?);
        let Listing { segment_bytes, stretches } = listing.ok_or(Error::Unexpected("its WAL"))?;
        for stretch in stretches {
            let [start, end] = [stretch.start, stretch.end].map(wal::format_position);
            let command =
                Command::call(&["last_records", &stretch.timeline.to_string(), &start, &end]);
            let records = self.call_within(DUMP_TIMEOUT, command).await?;
            if let Some(end) = wal::last_record_end(&records, segment_bytes) {
                return Ok(end);
            }
        }
        Err(Error::Unexpected("the end of its WAL"))
    }

    /// Only the server's log says why its receiver fails. But if the primary keeps accepting the
    /// login and offering the slot, the reason is in the WAL.
    async fn lacks_wal(&self, server: &Server, is_streaming: bool, wanted: Wanted<'_>) -> bool {
        let Some(primary) = wanted.primary else { return false };
        let should_ask = server.upstream_link == Some(wanted.link)
            && self.memory.lock().should_ask(is_streaming, Instant::now());
        if should_ask {
            let connection = primary.connection("pontoon-probe") + " replication=true";
            let slot = link::name(wanted.link);
            let request =
                format!("START_REPLICATION SLOT {slot} PHYSICAL 0/1 TIMELINE {NO_TIMELINE}");
            let command = Command::call(&["ask_primary", &connection, &request]);
            let answer = self.call(command.with("PGPASSWORD", &primary.password)).await;
            let is_offer = answer.is_ok_and(|answer| answer.ends_with(NO_TIMELINE_CODE));
            self.memory.lock().note_answer(is_offer, Instant::now());
        }

        let lacks_wal = self.memory.lock().lacks_wal();
        if lacks_wal && server.upstream_link.is_some() {
            // Each attempt would take the slot from the base backup, and move it back to lost WAL.
            drop(Box::pin(self.forget_upstream(server.run)).await);
        }
        lacks_wal
    }
}

async fn read_facts(session: &mut Session, link: u64) -> Result<Facts, Error> {
    if !session.can_observe {
        let plan = "SET plan_cache_mode = force_generic_plan;\n";
        session.run(&[plan, include_str!("scripts/observe.sql")].concat()).await?;
        session.can_observe = true;
    }
    let query = format!("EXECUTE observe({}, '{}');", session.instance.pid, link::name(link));
    let facts: Facts = session.get(&query).await?;

    // The replay pauses when the primary has raised a limit. Resuming it shuts the server down, and
    // the wrapper starts it with that limit. A promotion would only find that out too late.
    if matches!(facts.role, Role::ReadOnly(ReadOnly { is_paused: true, .. })) {
        session.run("SELECT pg_wal_replay_resume();").await?;
    }
    Ok(facts)
}
