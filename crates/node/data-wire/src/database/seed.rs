//! Upgrades PostgreSQL with `pg_upgrade`, on a physical copy of the original: the *seed*. Only the
//! last of its WAL, and the schema, are left to do once the original is read-only.

use std::sync::atomic::AtomicU64;

use pontoon_database_engines::scripts::Script;

use super::server::{Call, no_input};
use super::transfer::{copy_settings, pipe};
use super::upgrade::compare_checksums;
use super::{Comparison, DatabaseServer, EngineError};

/// How many rows of each table are compared while the original is read-only.
const SAMPLE_ROWS: &str = "100";

/// The seed is in the volume of `copy`. After any error, it must be
/// [discarded](DatabaseServer::discard_seed).
#[derive(Clone, Copy)]
pub struct Seed<'s> {
    pub original: &'s DatabaseServer,
    pub copy: &'s DatabaseServer,
}

fn call<'a>(function: &'static str, action: &'static str, arguments: &'a [&'a str]) -> Call<'a> {
    Call { arguments, ..Call::new(Script::Convert, function, action) }
}

impl DatabaseServer {
    /// Deletes a copy's seed, unless a start has already made that its data.
    ///
    /// # Errors
    /// If the container isn't running.
    pub async fn discard_seed(&self) -> Result<(), EngineError> {
        self.call(call("discard_seed", "delete the base backup", &[])).await.map(drop)
    }

    /// Updates the planner's statistics in all of PostgreSQL's databases.
    ///
    /// # Errors
    /// If the server doesn't respond, or is read-only.
    pub async fn analyze(&self) -> Result<(), EngineError> {
        self.run(Call::new(Script::Upgrade, "analyze", "update the statistics")).await.map(drop)
    }

    /// Calls a function without input, and without a time limit.
    async fn run(&self, call: Call<'_>) -> Result<String, EngineError> {
        self.output(call, no_input()).await
    }
}

impl Seed<'_> {
    /// Gives the copy the original's programs, and lets the original keep WAL until it is
    /// [made writable](DatabaseServer::make_writable). `owner` is the ID of the operation.
    ///
    /// # Errors
    /// If `pg_upgrade` can't be used, or either server fails.
    pub async fn prepare(self, owner: &str) -> Result<(), EngineError> {
        if !self.original.databases_with_stale_indexes().await?.is_empty() {
            let why = "some indexes have another sort order, and must be rebuilt";
            return Err(EngineError::Refused(why.to_owned()));
        }
        let read = call("dump_programs", "read the programs", &[]);
        let write = call("load_programs", "install the old programs", &[]);
        pipe((self.original, read), (self.copy, write), &AtomicU64::new(0)).await?;
        self.original.call(call("keep_wal", "keep WAL", &[owner])).await.map(drop)
    }

    /// Replaces the seed with a new base backup. `bytes` counts what was transferred.
    ///
    /// # Errors
    /// If either server fails.
    pub async fn load(self, bytes: &AtomicU64) -> Result<(), EngineError> {
        let read = call("dump_base", "take a base backup", &[]);
        let write = call("load_base", "unpack the base backup", &[]);
        pipe((self.original, read), (self.copy, write), bytes).await.map(drop)
    }

    /// Upgrades the seed, and compares all of its rows before and after. That uses it up.
    ///
    /// # Errors
    /// If `pg_upgrade` fails, or anything differs.
    pub async fn test(self) -> Result<Comparison, EngineError> {
        let before = self.checksums(&["old"]).await?;
        self.convert().await?;
        compare_checksums(&before, &self.checksums(&["new"]).await?)
    }

    /// Replays the WAL that the original has written so far, and returns its size in bytes.
    ///
    /// # Errors
    /// If the original no longer has that WAL, or either server fails.
    pub async fn catch_up(self) -> Result<u64, EngineError> {
        let checkpoint = call("new_checkpoint", "write a checkpoint", &[]);
        let positions = self.original.run(checkpoint).await?;
        let (checkpoint, end) = positions.split_once('\n').unwrap_or_default();
        let bytes = self.send_wal(end).await?;
        self.copy.run(call("advance_seed", "replay the WAL", &[checkpoint])).await?;
        Ok(bytes)
    }

    /// # Errors
    /// If the copy's container isn't running.
    pub async fn exists(self) -> Result<bool, EngineError> {
        Ok(!self.newest_segment().await?.is_empty())
    }

    /// Upgrades the seed with all WAL of the read-only original, and makes it the copy's data from
    /// its next start. Returns notes for the user.
    ///
    /// # Errors
    /// If the original accepts writes, the result differs from it, or either server fails.
    pub async fn finish(self) -> Result<Vec<String>, EngineError> {
        let end = self.original.call(call("wal_end", "find the end of the WAL", &[])).await?;
        let converted = async {
            self.send_wal(&end).await?;
            // Each record has a checksum, and names the one before it. So none is missing.
            let replayed = self.convert().await?;
            if replayed != end {
                let what = format!("its WAL, which ends at {replayed} instead of {end}");
                return Err(EngineError::Mismatch(what));
            }
            self.checksums(&["new", SAMPLE_ROWS]).await
        };
        let sample = self.original.run(call("checksums", "compute checksums", &[SAMPLE_ROWS]));
        let (old, new) = tokio::try_join!(Box::pin(sample), Box::pin(converted))?;
        compare_checksums(&old, &new)?;

        let notes = Box::pin(copy_settings(self.original, self.copy)).await?;
        self.copy.call(call("install_seed", "install the upgraded data", &[])).await?;
        Ok(notes)
    }

    async fn newest_segment(self) -> Result<String, EngineError> {
        self.copy.call(call("newest_segment", "list the WAL", &[])).await
    }

    async fn send_wal(self, end: &str) -> Result<u64, EngineError> {
        let first = self.newest_segment().await?;
        let range = [first.as_str(), end];
        let read = call("dump_wal", "read the WAL", &range);
        let write = call("load_wal", "unpack the WAL", &[]);
        let bytes = AtomicU64::new(0);
        Box::pin(pipe((self.original, read), (self.copy, write), &bytes)).await?;
        Ok(bytes.into_inner())
    }

    /// Returns the position at which the seed's WAL has ended.
    async fn convert(self) -> Result<String, EngineError> {
        self.copy.run(call("convert_seed", "run pg_upgrade", &[])).await
    }

    async fn checksums(self, arguments: &[&str]) -> Result<String, EngineError> {
        self.copy.run(call("seed_checksums", "compute checksums", arguments)).await
    }
}
