//! Makes a running server the first primary of a pair, and an ordinary server again.

use tokio::time::{Duration, sleep};

use crate::TERM_FILE;
use crate::container::{Command, within};
use crate::driver::{Driver, Setting, alter_system};
use crate::error::Error;
use crate::link::{self, ROLE, SYNCHRONOUS_NAMES};
use crate::problems::{Problem, Settings, VERSION_MIN};
use crate::session::{ANSWER_TIMEOUT, Session, literal};
use crate::start::new_certificate;
use crate::upkeep::{SLOT_LIMIT, is_own_limit, read_settings};

/// In the data directory, so that a copy of the settings still starts. The next start removes it.
const CERTIFICATE_FILE: &str = "pontoon-pair.pem";
const CRASH_RESTART: &str = "restart_after_crash";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Driver {
    /// Gives a running server the replication role, TLS and its first term, without a restart.
    /// Returns its run. Only call this while the pair has no record, and the node has no note.
    ///
    /// # Errors
    /// [`Error::Obstacles`] before anything has changed.
    pub async fn prepare(&self, first_epoch: u64, password: &str) -> Result<u64, Error> {
        let password = literal(link::checked_password(password)?);
        let mut session = self.session(None).await?;
        let run = session.instance.run;
        let version =
            session.get("SELECT current_setting('server_version_num')::int / 10000;").await?;
        if version < VERSION_MIN {
            return Err(Error::Obstacles(vec![Problem::OldVersion { version }]));
        }

        let term =
            session.run(&format!("SELECT pg_read_file('{TERM_FILE}', 0, 32, true);")).await?;
        let settings = read_settings(&mut session).await?;
        if settings.is_read_only && term.is_empty() {
            return Err(Error::Obstacles(vec![Problem::ReadOnly]));
        }
        if term != first_epoch.to_string() {
            Box::pin(self.check(&session.instance.argument(), &settings)).await?;
        }
        if settings.is_read_only {
            // It has restarted as a member since it got a term.
            Box::pin(self.promote(run, false)).await?;
        }
        if term != first_epoch.to_string() {
            Box::pin(self.admit_standby(&mut session, &settings, &password)).await?;
            Box::pin(self.set_term(run, first_epoch)).await?;
        }
        self.release(session);
        Ok(run)
    }

    async fn check(&self, instance: &str, settings: &Settings) -> Result<(), Error> {
        let command = Command::call(&["check_files", instance, settings.value("hba_file")]);
        let mut obstacles = settings.obstacles();
        obstacles.extend(self.call(command).await?.lines().filter_map(|word| match word {
            "wrapper" => Some(Problem::BypassedWrapper),
            "layout" => Some(Problem::Layout),
            "access" => Some(Problem::AccessRules),
            _ => None,
        }));
        if obstacles.is_empty() { Ok(()) } else { Err(Error::Obstacles(obstacles)) }
    }

    async fn admit_standby(
        &self,
        session: &mut Session,
        settings: &Settings,
        password: &str,
    ) -> Result<(), Error> {
        let mut command = Command::call(&["grant_access", &session.instance.argument()]);
        let mut changes: Vec<Setting<'_>> =
            vec![(SYNCHRONOUS_NAMES, None), (CRASH_RESTART, Some("off"))];
        if settings.value("ssl") != "on" {
            command = command.with("PEM", &new_certificate()?);
            let file = Some(CERTIFICATE_FILE);
            changes.extend([("ssl_cert_file", file), ("ssl_key_file", file), ("ssl", Some("on"))]);
        }
        self.call(command).await?;
        session.run(&alter_system(&changes)).await?;

        let role = format!(
            "BEGIN;
            SET LOCAL synchronous_commit = local;
            SELECT 'CREATE ROLE {ROLE}' WHERE to_regrole('{ROLE}') IS NULL \\gexec
            ALTER ROLE {ROLE} NOSUPERUSER LOGIN REPLICATION PASSWORD {password} VALID UNTIL 'infinity';
            COMMIT;"
        );
        session.run(&role).await?;
        self.drop_slots(session, "true").await?;
        self.limit_slots(session, settings).await?;

        let is_active = "current_setting('ssl')::boolean AND NOT current_setting('restart_after_crash')::boolean";
        let reload = async {
            while !session.is_true(is_active).await? {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        within(ANSWER_TIMEOUT, "PostgreSQL to load its configuration", reload).await
    }

    /// Takes the pair's settings, slots, role and term from a writable server, without a restart. It
    /// offers TLS until its next start.
    ///
    /// # Errors
    /// [`Error::ReadOnly`] for a server that is better restarted as no member.
    pub async fn dissolve(&self) -> Result<(), Error> {
        let mut session = match self.session(None).await {
            Err(Error::Replaying) => return Err(Error::ReadOnly),
            other => other?,
        };
        // An idle session would keep its database from being dropped.
        self.close_sessions();

        // A server that was refused must keep its user's settings.
        let has_traces = format!(
            "pg_read_file('{TERM_FILE}', 0, 32, true) IS NOT NULL
                OR strpos(encode(pg_read_binary_file('pg_hba.conf', 0, 4096, true), 'escape'),
                    '# pontoon-pair') > 0"
        );
        if !session.is_true(&has_traces).await? {
            return Ok(());
        }
        let settings = read_settings(&mut session).await?;
        if settings.is_read_only {
            return Err(Error::ReadOnly);
        }

        let mut changes: Vec<Setting<'_>> = vec![(CRASH_RESTART, None)];
        changes.extend(settings.has_link().then_some((SYNCHRONOUS_NAMES, None)));
        if settings.value(SLOT_LIMIT).parse().is_ok_and(is_own_limit) {
            changes.push((SLOT_LIMIT, None));
        }
        session.run(&alter_system(&changes)).await?;
        Box::pin(self.drop_slots(&mut session, "true")).await?;

        // A role that someone has given privileges can't be dropped.
        let role = format!(
            "BEGIN;
            SET LOCAL synchronous_commit = local;
            SELECT CASE WHEN EXISTS (SELECT FROM pg_shdepend WHERE refobjid = pg_roles.oid)
                THEN 'ALTER ROLE {ROLE} NOLOGIN PASSWORD NULL' ELSE 'DROP ROLE {ROLE}' END
            FROM pg_roles WHERE rolname = '{ROLE}' \\gexec
            COMMIT;"
        );
        session.run(&role).await?;
        self.call(Command::call(&["leave_pair", &session.instance.argument()])).await.map(drop)
    }
}
