//! Performs the protocol's steps.

use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use pontoon_failover::node::{Mark, Step};
use pontoon_failover::{Phase, Record};
use tokio::time::sleep;

use crate::container::{Command, ExecError, within};
use crate::driver::{Access, Driver};
use crate::error::Error;
use crate::facts::Instance;
use crate::link::{self, CONNECTION, IS_LINK_SLOT, NO_LINK, SLOT, SYNCHRONOUS_NAMES, Upstream};
use crate::session::{ANSWER_TIMEOUT, Session};

/// How often a step looks whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A process that takes longer to exit may be frozen.
const EXIT_PATIENCE: Duration = Duration::from_millis(300);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// For a checkpoint, or for the replay before a promotion.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
/// For the checkpoint that shortens a switchover.
const SWITCHOVER_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a shutdown may take before it becomes immediate, and after that. The postmaster kills
/// its children after five seconds.
const FAST_STOP_SECONDS: u64 = 5;
const IMMEDIATE_STOP_SECONDS: u64 = 7;

impl Driver {
    /// Performs a step on this run of the server. [`Step::Mark`] returns the mark for the note, and
    /// [`Step::Restart`] only stops the server. Notes, reports and rebuilds are left to the caller.
    ///
    /// # Errors
    /// If the step has failed, or the server has restarted. Observe it again.
    pub fn perform<'a, N>(
        &'a self,
        run: u64,
        step: &Step<N>,
        record: &Record<N>,
        primary: Option<&'a Upstream>,
    ) -> BoxFuture<'a, Result<Option<Mark>, Error>> {
        let work: BoxFuture<'a, Result<(), Error>> = match *step {
            Step::Mark(link) => {
                return Box::pin(async move { self.mark(run, link).await.map(Some) });
            }
            Step::SetTerm(term) => Box::pin(self.set_term(run, term)),
            Step::WaitFor(link) => Box::pin(self.wait_for(run, link)),
            Step::OpenLink(link) => Box::pin(self.open_link(run, link)),
            Step::Promote => Box::pin(self.promote(run, record.standby.is_some())),
            Step::Follow(link) => Box::pin(self.follow(run, link, primary)),
            Step::Disconnect => Box::pin(self.disconnect(run)),
            Step::Restart => {
                Box::pin(self.stop(run, record.phase == Phase::Comparing { is_switchover: true }))
            }
            Step::SaveNote(_) | Step::Rebuild | Step::Report(_) => Box::pin(async { Ok(()) }),
        };
        Box::pin(async move { work.await.map(|()| None) })
    }

    async fn instance(&self, run: u64) -> Result<Instance, Error> {
        let access = self.access_run(run).await?;
        let instance = access.instance();
        if let Access::Sql(session) = access {
            self.release(session);
        }
        Ok(instance)
    }

    pub(crate) async fn set_term(&self, run: u64, term: u64) -> Result<(), Error> {
        let instance = self.instance(run).await?.argument();
        self.call(Command::call(&["set_term", &instance, &term.to_string()])).await.map(drop)
    }

    async fn wait_for(&self, run: u64, link: Option<u64>) -> Result<(), Error> {
        self.configure(run, &[(SYNCHRONOUS_NAMES, link.map(link::name).as_deref())]).await
    }

    /// The new slot starts where the last one was, so a standby that was away can catch up.
    async fn open_link(&self, run: u64, link: u64) -> Result<(), Error> {
        let name = link::name(link);
        let mut session = self.session(Some(run)).await?;
        let is_lost = "(restart_lsn IS NULL OR wal_status = 'lost')";
        self.drop_slots(&mut session, is_lost).await?;

        let is_missing =
            format!("NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{name}')");
        let create = format!(
            "SELECT pg_copy_physical_replication_slot(slot_name, '{name}') FROM (
                SELECT slot_name FROM pg_replication_slots
                WHERE {IS_LINK_SLOT} AND wal_status IN ('reserved', 'extended') AND {is_missing}
                ORDER BY restart_lsn DESC LIMIT 1) AS previous;
            SELECT pg_create_physical_replication_slot('{name}', true) WHERE {is_missing};"
        );
        session.run(&create).await?;
        self.drop_slots(&mut session, &format!("slot_name <> '{name}'")).await?;
        self.release(session);
        Ok(())
    }

    /// Drops the slots of links that meet a condition, and ends their senders.
    pub(crate) async fn drop_slots(
        &self,
        session: &mut Session,
        condition: &str,
    ) -> Result<(), Error> {
        let slots = format!("FROM pg_replication_slots WHERE {IS_LINK_SLOT} AND {condition}");
        self.end_senders(session, &format!("SELECT active_pid AS pid {slots} AND active")).await?;
        session.run(&format!("SELECT pg_drop_replication_slot(slot_name) {slots};")).await.map(drop)
    }

    /// Ends the processes whose `pid` a query returns, and waits for that.
    async fn end_senders(&self, session: &mut Session, query: &str) -> Result<(), Error> {
        let terminate = format!(
            "SELECT to_json(ARRAY(SELECT pid FROM ({query} OFFSET 0) AS senders
                WHERE pg_terminate_backend(pid)));"
        );
        let mut nudge = Nudge::new();
        let work = async {
            loop {
                let pids: Vec<u32> = session.get(&terminate).await?;
                if pids.is_empty() {
                    return Ok(());
                }
                if nudge.is_due() {
                    let mut command = Command::call(&["resume", &session.instance.argument()]);
                    command.argv.extend(pids.iter().map(u32::to_string));
                    self.call(command).await?;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        Box::pin(within(EXIT_TIMEOUT, "a WAL sender to exit", work)).await
    }

    async fn mark(&self, run: u64, link: u64) -> Result<Mark, Error> {
        let name = link::name(link);
        let is_active = format!("current_setting('{SYNCHRONOUS_NAMES}') = '{name}'");
        let mut session = self.session(Some(run)).await?;
        session.run("SELECT pg_reload_conf();").await?;
        let reload = async {
            while !session.is_true(&is_active).await? {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        within(ANSWER_TIMEOUT, "synchronous_standby_names to take effect", reload).await?;

        // The postmaster only starts a session after it has passed the signal on to all processes.
        let mut session = Box::pin(Session::open(&*self.container, session.instance)).await?;
        // The first checkpoint may have begun before the checkpointer has read the setting.
        session.run_within(DISK_TIMEOUT, "CHECKPOINT;\nCHECKPOINT;").await?;
        let others = format!(
            "SELECT pid FROM pg_stat_replication WHERE sync_priority > 0
                AND (application_name <> '{name}' OR usename <> '{}')",
            link::ROLE
        );
        self.end_senders(&mut session, &others).await?;

        let flushed = format!("SELECT pg_current_wal_flush_lsn() - '0/0' WHERE {is_active};");
        let position = session.get(&flushed).await?;
        self.release(session);
        Ok(Mark { link, position })
    }

    async fn follow(&self, run: u64, link: u64, primary: Option<&Upstream>) -> Result<(), Error> {
        let primary = primary.ok_or(Error::NoUpstream)?;
        let command = Command::call(&["save_password"]).with("ENTRY", &primary.password_entry()?);
        let output = self.call(command).await?;
        let connection =
            primary.receiver_connection(link, output.lines().last().unwrap_or_default());
        // Without the slot, the receiver could connect to a primary that hasn't opened the link.
        self.configure(run, &[(SLOT, Some(&link::name(link))), (CONNECTION, Some(&connection))])
            .await
    }

    pub(crate) async fn forget_upstream(&self, run: u64) -> Result<(), Error> {
        self.configure(run, &[(CONNECTION, None), (SLOT, None)]).await
    }

    async fn disconnect(&self, run: u64) -> Result<(), Error> {
        self.forget_upstream(run).await?;
        let is_done = "current_setting('primary_conninfo') = ''
            AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver')";
        within(EXIT_TIMEOUT, "the WAL receiver to exit", self.outlast_receiver(run, is_done, true))
            .await
    }

    pub(crate) async fn promote(&self, run: u64, keeps_wal: bool) -> Result<(), Error> {
        self.forget_upstream(run).await?;
        match self.access_run(run).await? {
            Access::Sql(mut session) => {
                // The checkpoint after the promotion must not remove what the other copy needs.
                let keep_wal = format!(
                    "SELECT pg_create_physical_replication_slot('{}', true) WHERE {keeps_wal}
                        AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE {IS_LINK_SLOT})
                        AND (SELECT count(*) FROM pg_replication_slots) + 1
                            < current_setting('max_replication_slots')::int;
                    SELECT pg_promote(false) WHERE pg_is_in_recovery();",
                    link::name(NO_LINK)
                );
                session.run(&keep_wal).await?;
                self.release(session);
            }
            Access::Files(found) => {
                self.call(Command::call(&["promote", &found.instance.argument()])).await?;
            }
        }
        let promoted = self.outlast_receiver(run, "NOT pg_is_in_recovery()", false);
        within(DISK_TIMEOUT, "the promotion", promoted).await
    }

    /// Waits for a condition that a frozen receiver would block. Without SQL, either the receiver's
    /// exit is enough, or the server has to accept connections first.
    async fn outlast_receiver(
        &self,
        run: u64,
        condition: &str,
        is_exit_enough: bool,
    ) -> Result<(), Error> {
        let mut nudge = Nudge::new();
        loop {
            let access = self.access_run(run).await?;
            let instance = access.instance();
            let is_done = match access {
                Access::Sql(mut session) => {
                    let is_done = session.is_true(condition).await?;
                    self.release(session);
                    is_done
                }
                Access::Files(found) => is_exit_enough && !found.has_receiver,
            };
            if is_done {
                return Ok(());
            }
            if nudge.is_due() {
                self.call(Command::call(&["end_receiver", &instance.argument()])).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn stop(&self, run: u64, is_switchover: bool) -> Result<(), Error> {
        if is_switchover && let Ok(mut session) = self.session(Some(run)).await {
            // This only leaves less to write while clients wait.
            drop(session.run_within(SWITCHOVER_CHECKPOINT_TIMEOUT, "CHECKPOINT;").await);
        }
        let instance = match self.inspect().await {
            Ok(found) if found.instance.run == run => found.instance.argument(),
            Ok(_) | Err(Error::Stopped) => return Ok(()),
            Err(error) => return Err(error),
        };

        for (signal, seconds) in [("INT", FAST_STOP_SECONDS), ("QUIT", IMMEDIATE_STOP_SECONDS)] {
            let command = Command::call(&["stop", &instance, signal, &seconds.to_string()]);
            match self.call_within(Duration::from_secs(seconds) + ANSWER_TIMEOUT, command).await {
                Ok(output) if output.ends_with("running") => {}
                Err(Error::TimedOut(_)) => {}
                // The command usually ends with its container.
                Ok(_) | Err(Error::BrokeOff(_) | Error::Exec(ExecError::NotRunning)) => {
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        Err(Error::TimedOut("PostgreSQL to stop"))
    }
}

/// Says when to help a process along, at growing intervals.
struct Nudge {
    started: Instant,
    next: Duration,
}

impl Nudge {
    fn new() -> Self {
        Self { started: Instant::now(), next: EXIT_PATIENCE }
    }

    fn is_due(&mut self) -> bool {
        let is_due = self.started.elapsed() >= self.next;
        if is_due {
            self.next *= 2;
        }
        is_due
    }
}
