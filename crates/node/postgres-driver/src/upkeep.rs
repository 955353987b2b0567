//! The slow, regular work: limits the WAL that links hold back, and looks for problems.

use std::time::{Duration, Instant};

use crate::container::Command;
use crate::driver::{Driver, alter_system};
use crate::error::Error;
use crate::link::IS_LINK_SLOT;
use crate::problems::{Problem, Settings};
use crate::session::Session;

pub(crate) const SLOT_LIMIT: &str = "max_slot_wal_keep_size";
/// In MiB. Pontoon's own limits are 7 more than a multiple of 16, as in the archive's script.
const LIMIT_MIN: u64 = 64;
const LIMIT_MAX: u64 = 65536;
const OWN_REMAINDER: u64 = 7;
const MIB: u64 = 1 << 20;
/// The search for unlogged tables connects to each database.
const UNLOGGED_INTERVAL: Duration = Duration::from_secs(300);
const UNLOGGED_TIMEOUT: Duration = Duration::from_secs(60);
const DATABASES_MAX: u32 = 200;

#[derive(Clone, Copy, Debug)]
pub(crate) struct UnloggedCheck {
    at: Instant,
    has_tables: bool,
}

impl Driver {
    /// Call this every ten seconds, on both servers. Returns what users should know.
    ///
    /// # Errors
    /// If the server doesn't accept connections.
    pub async fn maintain(&self) -> Result<Vec<Problem>, Error> {
        let mut session = self.session(None).await?;
        let settings = read_settings(&mut session).await?;
        if settings.needs_reload() {
            session.run("SELECT pg_reload_conf();").await?;
        }

        let intruder = self.memory.lock().recent_intruder(Instant::now());
        let mut problems = Vec::from_iter(intruder.map(|role| Problem::Intruder { role }));
        problems.extend(settings.warnings());
        if !settings.is_read_only {
            Box::pin(self.limit_slots(&mut session, &settings)).await?;
            let has_tables = Box::pin(self.has_unlogged_tables(&mut session)).await?;
            problems.extend(has_tables.then_some(Problem::UnloggedTables));
        }
        self.release(session);
        Ok(problems)
    }

    /// PostgreSQL enforces the setting even while Pontoon is down. But it applies to all slots, so a
    /// user's value or slot takes precedence. Then the slot of an absent standby is dropped here.
    pub(crate) async fn limit_slots(
        &self,
        session: &mut Session,
        settings: &Settings,
    ) -> Result<(), Error> {
        let space = session.run(r#"\! stat -f -c '[%a, %S]' "$PGDATA""#).await?;
        let [blocks, block_bytes]: [u64; 2] =
            serde_json::from_str(&space).map_err(|_| Error::Unexpected("its free space"))?;
        let cap = cap(blocks.saturating_mul(block_bytes).saturating_add(settings.retained_bytes));

        let current = settings.value(SLOT_LIMIT).parse().ok();
        let wanted = (settings.other_slots == 0).then_some(cap + OWN_REMAINDER);
        if current != wanted && current.is_none_or(is_own_limit) && !settings.is_fixed(SLOT_LIMIT) {
            let wanted = wanted.map(|limit| limit.to_string());
            session.run(&alter_system(&[(SLOT_LIMIT, wanted.as_deref())])).await?;
        }

        let oldest = self.memory.lock().oldest_needed_link;
        let is_unwanted = format!(
            "CASE WHEN {IS_LINK_SLOT} THEN split_part(slot_name, '_', 3)::numeric < {oldest}
                OR (NOT active AND pg_current_wal_flush_lsn() - restart_lsn > {}) END",
            cap * MIB
        );
        self.drop_slots(session, &is_unwanted).await
    }

    async fn has_unlogged_tables(&self, session: &mut Session) -> Result<bool, Error> {
        let last = *self.unlogged.lock();
        if let Some(last) = last.filter(|last| last.at.elapsed() < UNLOGGED_INTERVAL) {
            return Ok(last.has_tables);
        }
        let query = format!(
            r"SELECT regexp_replace(encode(textsend(datname), 'hex'), '(..)', '\\x\1', 'g')
            FROM pg_database WHERE datallowconn AND NOT datistemplate LIMIT {DATABASES_MAX};"
        );
        let names = session.run(&query).await?;
        let mut command = Command::call(&["find_unlogged", &session.instance.argument()]);
        command.argv.extend(names.lines().map(str::to_owned));
        let output = self.call_within(UNLOGGED_TIMEOUT, command).await?;

        let has_tables = output.lines().any(|line| line == "unlogged");
        *self.unlogged.lock() = Some(UnloggedCheck { at: Instant::now(), has_tables });
        Ok(has_tables)
    }
}

pub(crate) async fn read_settings(session: &mut Session) -> Result<Settings, Error> {
    session.get(include_str!("scripts/settings.sql")).await
}

pub(crate) fn is_own_limit(limit: u64) -> bool {
    limit % 16 == OWN_REMAINDER
}

/// A quarter of the space that the disk would have without the slots' WAL, in MiB. A power of two
/// keeps the setting from changing all the time.
fn cap(space_bytes: u64) -> u64 {
    1 << (space_bytes / 4 / MIB).clamp(LIMIT_MIN, LIMIT_MAX).ilog2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_may_hold_back_a_quarter_of_the_space() {
        for (space, limit) in [(0, 64), (1023 * MIB, 128), (1024 * MIB, 256), (u64::MAX, 65536)] {
            assert_eq!(cap(space), limit);
            assert!(is_own_limit(limit + OWN_REMAINDER) && !is_own_limit(limit));
        }
    }
}
