//! The driver, and its two ways to a server: SQL, or files and signals.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::assess::Memory;
use crate::container::{Command, Container, ExecError, Script, within};
use crate::error::Error;
use crate::facts::{Inspection, Instance};
use crate::session::{ANSWER_TIMEOUT, Session, literal};
use crate::upkeep::UnloggedCheck;

/// One for the observations, and one for the work beside them.
const IDLE_SESSIONS_MAX: usize = 2;

/// Drives the server in one container, across its restarts. All methods can run concurrently, can
/// be cancelled, and have their own timeouts.
pub struct Driver {
    pub(crate) container: Arc<dyn Container>,
    /// They stay open, so they also work while clients have taken all connections.
    sessions: Mutex<Vec<Session>>,
    pub(crate) memory: Mutex<Memory>,
    pub(crate) unlogged: Mutex<Option<UnloggedCheck>>,
}

/// A way to a running server.
pub(crate) enum Access {
    Sql(Session),
    /// The server doesn't accept connections.
    Files(Inspection),
}

impl Access {
    pub(crate) fn instance(&self) -> Instance {
        match self {
            Self::Sql(session) => session.instance,
            Self::Files(inspection) => inspection.instance,
        }
    }
}

impl Driver {
    #[must_use]
    pub fn new(container: Arc<dyn Container>) -> Self {
        Self {
            container,
            sessions: Mutex::default(),
            memory: Mutex::default(),
            unlogged: Mutex::default(),
        }
    }

    /// Calls a function of `server.sh`, and returns its output.
    pub(crate) async fn call(&self, command: Command) -> Result<String, Error> {
        self.call_within(ANSWER_TIMEOUT, command).await
    }

    pub(crate) async fn call_within(
        &self,
        limit: Duration,
        command: Command,
    ) -> Result<String, Error> {
        let work =
            async { Script::start(&*self.container, command).await?.read(None, |_| true).await };
        Box::pin(within(limit, "a command in the database's container", work)).await
    }

    pub(crate) async fn inspect(&self) -> Result<Inspection, Error> {
        match self.call(Command::call(&["inspect"])).await {
            Ok(output) => Inspection::parse(&output).ok_or(Error::Stopped),
            Err(Error::Exec(ExecError::NotRunning)) => Err(Error::Stopped),
            Err(error) => Err(error),
        }
    }

    /// Reaches the server that runs now. Give a session [back](Self::release) after a success.
    pub(crate) async fn access(&self) -> Result<Access, Error> {
        let idle = self.sessions.lock().pop();
        if let Some(mut session) = idle {
            match session.run("SELECT;").await {
                Ok(_) => return Ok(Access::Sql(session)),
                Err(error) => {
                    self.close_sessions();
                    if matches!(error, Error::TimedOut(_)) {
                        return Err(error);
                    }
                }
            }
        }

        let inspection = self.inspect().await?;
        if !inspection.is_ready {
            return Ok(Access::Files(inspection));
        }
        Box::pin(Session::open(&*self.container, inspection.instance)).await.map(Access::Sql)
    }

    /// Reaches this run, and no other.
    pub(crate) async fn access_run(&self, run: u64) -> Result<Access, Error> {
        let access = Box::pin(self.access()).await?;
        if access.instance().run == run { Ok(access) } else { Err(Error::Restarted) }
    }

    /// A session in the given run, or in any.
    pub(crate) async fn session(&self, run: Option<u64>) -> Result<Session, Error> {
        match Box::pin(self.access()).await? {
            access if run.is_some_and(|run| run != access.instance().run) => Err(Error::Restarted),
            Access::Sql(session) => Ok(session),
            Access::Files(_) => Err(Error::Replaying),
        }
    }

    pub(crate) fn close_sessions(&self) {
        self.sessions.lock().clear();
    }

    pub(crate) fn release(&self, session: Session) {
        let mut sessions = self.sessions.lock();
        if sessions.len() < IDLE_SESSIONS_MAX {
            sessions.push(session);
        }
    }

    /// Sets or resets settings durably, and requests a reload. ALTER SYSTEM is preferred, because it
    /// can't overlap with a user's.
    pub(crate) async fn configure(&self, run: u64, settings: &[Setting<'_>]) -> Result<(), Error> {
        match self.access_run(run).await? {
            Access::Sql(mut session) => {
                session.run(&alter_system(settings)).await?;
                self.release(session);
            }
            Access::Files(Inspection { instance, .. }) => {
                let names = Vec::from_iter(settings.iter().map(|&(name, _)| name)).join("|");
                let mut command =
                    Command::call(&["configure", &instance.argument(), &format!("^({names}) *=")]);
                let lines = settings
                    .iter()
                    .filter_map(|&(name, value)| Some(format!("{name} = {}", literal(value?))));
                command.argv.extend(lines);
                self.call(command).await?;
            }
        }
        Ok(())
    }
}

/// A name, and its value or `None` for a reset.
pub(crate) type Setting<'s> = (&'s str, Option<&'s str>);

pub(crate) fn alter_system(settings: &[Setting<'_>]) -> String {
    let statements = settings.iter().map(|&(name, value)| match value {
        Some(value) => format!("ALTER SYSTEM SET {name} = {};\n", literal(value)),
        None => format!("ALTER SYSTEM RESET {name};\n"),
    });
    String::from_iter(statements) + "SELECT pg_reload_conf();"
}
