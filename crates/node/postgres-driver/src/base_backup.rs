//! Copies the primary's data.

use std::time::Duration;

use crate::container::{Command, Script, within};
use crate::driver::Driver;
use crate::error::Error;
use crate::link::{self, Upstream};

/// Keepalives notice a lost primary much sooner, and a new record ends the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

impl Driver {
    /// Takes a base backup into `PGDATA`, which must be empty or missing. It's durable on return.
    /// The container needs the database's image, but no server. `on_progress` gets the copied and
    /// the total bytes.
    ///
    /// The WAL comes through the link's slot. Only the writable run that has opened the link has
    /// that, so the copy has the record's term.
    ///
    /// # Errors
    /// The message of `pg_basebackup`, also while the primary hasn't opened the link yet.
    pub async fn base_backup(
        &self,
        primary: &Upstream,
        link: u64,
        mut on_progress: impl FnMut(u64, u64) + Send,
    ) -> Result<(), Error> {
        let connection = primary.connection("pontoon-standby");
        let command = Command::call(&["base_backup", &connection, &link::name(link)])
            .with("PGPASSWORD", &primary.password);
        let is_message = move |line: &str| match parse_progress(line) {
            Some((copied, total)) => {
                on_progress(copied, total);
                false
            }
            None => true,
        };
        let copy =
            async { Script::start(&*self.container, command).await?.read(None, is_message).await };
        Box::pin(within(COPY_TIMEOUT, "the base backup", copy)).await.map(drop)
    }
}

/// Reads a line such as `120/23000 kB (0%), 0/1 tablespace`.
fn parse_progress(line: &str) -> Option<(u64, u64)> {
    let (copied, total) = line.split_once(" kB (")?.0.split_once('/')?;
    let bytes = |text: &str| text.trim().parse::<u64>().ok()?.checked_mul(1024);
    Some((bytes(copied)?, bytes(total)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_told_from_messages() {
        assert_eq!(parse_progress("    2/30 kB (6%), 0/1 tablespace"), Some((2048, 30720)));
        assert_eq!(parse_progress("pg_basebackup: error: a/b kB (c)"), None);
    }
}
