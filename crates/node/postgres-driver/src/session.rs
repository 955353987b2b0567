//! A superuser's session in one run of the server, through `psql`.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::container::{Command, Container, Script, within};
use crate::error::Error;
use crate::facts::Instance;

/// Ends the output of each request.
const END: &str = "pontoon-done";
/// For a connection, and for statements that wait for nothing.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// `psql` exits after an error, so a session must be dropped when a request fails or is cancelled.
pub(crate) struct Session {
    script: Script,
    pub(crate) instance: Instance,
    /// Whether it has the prepared statement of `observe.sql`.
    pub(crate) can_observe: bool,
}

impl Session {
    pub(crate) async fn open(container: &dyn Container, instance: Instance) -> Result<Self, Error> {
        let start = Script::start(container, Command::call(&["session", &instance.argument()]));
        let script = within(ANSWER_TIMEOUT, "the container", start).await?;
        let mut session = Self { script, instance, can_observe: false };

        // The server may have restarted just before the connection.
        let pid = "split_part(pg_read_file('postmaster.pid'), E'\\n', 1)";
        let process =
            session.run(&format!("SELECT pg_read_file('/proc/' || {pid} || '/stat');")).await?;
        if instance.is_process(&process) { Ok(session) } else { Err(Error::Restarted) }
    }

    /// Runs statements, and returns their output.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<String, Error> {
        self.run_within(ANSWER_TIMEOUT, sql).await
    }

    pub(crate) async fn run_within(&mut self, limit: Duration, sql: &str) -> Result<String, Error> {
        let request = async {
            let written = self.script.write(&format!("{sql}\n\\echo {END}\n")).await;
            // If the command has exited, its output says why.
            let output = self.script.read(Some(END), |_| true).await?;
            written?;
            Ok(output)
        };
        within(limit, "PostgreSQL to answer", request).await
    }

    /// Runs a query whose output is JSON.
    pub(crate) async fn get<T: DeserializeOwned>(&mut self, sql: &str) -> Result<T, Error> {
        serde_json::from_str(&self.run(sql).await?).map_err(|_| Error::Unexpected("its state"))
    }

    pub(crate) async fn is_true(&mut self, condition: &str) -> Result<bool, Error> {
        Ok(self.run(&format!("SELECT {condition};")).await? == "t")
    }
}

/// A string constant.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
