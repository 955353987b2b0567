//! The steps of a major upgrade of PostgreSQL: check, stop writes, copy, and compare.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use pontoon_database_engines::DatabaseEngine;
use pontoon_database_engines::scripts::Script;

use super::server::{Call, no_input};
use super::transfer::{copy_settings, pipe};
use super::{DatabaseServer, EngineError};

/// How many differences an error names.
const DIFFERENCES_SHOWN: usize = 5;

/// What [`compare`] has found to be equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    pub tables: u64,
    pub rows: u64,
}

impl DatabaseServer {
    /// # Errors
    /// If the server isn't PostgreSQL, or doesn't respond.
    pub async fn major_version(&self) -> Result<u32, EngineError> {
        self.number(self.upgrade_call("major_version", "read the version")?).await
    }

    /// Makes the server a hot standby without a primary from its next start. The caller restarts
    /// it, and waits for [`Self::is_read_only`]. No session can override that, and reads continue.
    /// `owner` is the ID of the operation, and replaces that of an earlier request.
    ///
    /// # Errors
    /// If that would lose data, or the server doesn't respond.
    pub async fn request_read_only(&self, owner: &str) -> Result<(), EngineError> {
        let call = self.upgrade_call("request_read_only", "stop writes")?;
        self.call(Call { arguments: &[owner], ..call }).await.map(drop)
    }

    /// Whether [`Self::request_read_only`] has taken effect. A user's own standby doesn't count.
    ///
    /// # Errors
    /// If the server isn't PostgreSQL, or doesn't respond.
    pub async fn is_read_only(&self) -> Result<bool, EngineError> {
        Ok(self.call(self.upgrade_call("is_read_only", "check for read-only mode")?).await? == "t")
    }

    /// The owner of the request that [`Self::make_writable`] would revert. The server may not have
    /// restarted yet, and needn't accept connections.
    ///
    /// # Errors
    /// If the server isn't PostgreSQL, or its container doesn't respond.
    pub async fn read_only_owner(&self) -> Result<Option<String>, EngineError> {
        let call = self.upgrade_call("read_only_owner", "check for read-only mode")?;
        Ok(Some(self.call(call).await?).filter(|owner| !owner.is_empty()))
    }

    /// Like [`Self::make_writable`], unless the request has got another owner meanwhile.
    ///
    /// # Errors
    /// If the server isn't PostgreSQL, or doesn't respond.
    pub async fn end_read_only_of(&self, owner: &str) -> Result<(), EngineError> {
        let call = self.upgrade_call("make_writable", "allow writes")?;
        self.call(Call { arguments: &[owner], ..call }).await.map(drop)
    }

    /// Reverts [`Self::request_read_only`] without a restart. It doesn't change any other server.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn make_writable(&self) -> Result<(), EngineError> {
        let Ok(call) = self.upgrade_call("make_writable", "allow writes") else { return Ok(()) };
        self.call(call).await.map(drop)
    }

    fn upgrade_call(
        &self,
        function: &'static str,
        action: &'static str,
    ) -> Result<Call<'static>, EngineError> {
        match self.engine {
            DatabaseEngine::Postgres => Ok(Call::new(Script::Upgrade, function, action)),
            engine => Err(EngineError::Unsupported { engine, feature: "a major upgrade" }),
        }
    }
}

/// Lists why the data of `old` can't move to `new`, each reason with what to do about it.
///
/// # Errors
/// If either server isn't PostgreSQL, or doesn't respond.
pub async fn upgrade_obstacles(
    old: &DatabaseServer,
    new: &DatabaseServer,
) -> Result<Vec<String>, EngineError> {
    let mut obstacles = old.lines(old.upgrade_call("find_obstacles", "check the data")?).await?;
    let needed = old.lines(old.upgrade_call("used_modules", "list the extensions")?).await?;
    let available =
        new.lines(new.upgrade_call("available_modules", "list the extensions")?).await?;

    let missing: BTreeSet<&String> =
        needed.iter().filter(|name| !available.contains(name)).collect();
    obstacles.extend(missing.into_iter().map(|name| {
        format!("the new image doesn't have the {name}; remove it, or use an image that has it")
    }));
    Ok(obstacles)
}

/// Replaces all databases, roles and settings of `new` with those of the read-only server `old`.
/// `bytes` counts what was transferred. Returns notes for the user.
///
/// # Errors
/// If `old` accepts writes, or either server fails.
pub async fn copy_server(
    old: &DatabaseServer,
    new: &DatabaseServer,
    bytes: &AtomicU64,
) -> Result<Vec<String>, EngineError> {
    if !old.is_read_only().await? {
        return Err(EngineError::Refused("the original database still accepts writes".to_owned()));
    }
    let notes = copy_settings(old, new).await?;

    let read = Call::new(Script::Copy, "dump_server", "dump the data");
    let write = Call::new(Script::Copy, "load_server", "load the data");
    pipe((old, read), (new, write), bytes).await?;
    Ok(notes)
}

/// Compares the checksums of all tables, sequences, large objects and roles.
///
/// # Errors
/// If anything differs, or either server fails.
pub async fn compare(
    old: &DatabaseServer,
    new: &DatabaseServer,
) -> Result<Comparison, EngineError> {
    let call = old.upgrade_call("checksums", "compute checksums")?;
    let (old, new) = tokio::try_join!(old.output(call, no_input()), new.output(call, no_input()))?;
    compare_checksums(&old, &new)
}

/// Each line has a row count, a checksum and a description, such as `3 -81 table app.public.users`.
pub(super) fn compare_checksums(old: &str, new: &str) -> Result<Comparison, EngineError> {
    fn description(line: &str) -> &str {
        line.splitn(3, ' ').last().unwrap_or(line)
    }
    let old: BTreeSet<&str> = old.lines().collect();
    let new: BTreeSet<&str> = new.lines().collect();

    let differing: BTreeSet<&str> =
        old.symmetric_difference(&new).copied().map(description).collect();
    if !differing.is_empty() {
        let shown: Vec<&str> = differing.iter().copied().take(DIFFERENCES_SHOWN).collect();
        let more = if differing.len() > shown.len() { ", and more" } else { "" };
        return Err(EngineError::Mismatch(format!("{}{more}", shown.join(", "))));
    }

    let mut comparison = Comparison::default();
    for line in old.into_iter().filter(|line| description(line).starts_with("table ")) {
        let rows = line.split(' ').next().and_then(|rows| rows.parse::<u64>().ok());
        comparison.tables += 1;
        comparison.rows = comparison.rows.saturating_add(rows.unwrap_or_default());
    }
    Ok(comparison)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "3 -81 table app.public.users\n4 7 table app.public.\"a b\"\n1 9 role app";

    #[test]
    fn equal_servers_are_counted_in_any_order() {
        let reversed: Vec<&str> = OLD.lines().rev().collect();
        let comparison = compare_checksums(OLD, &reversed.join("\n"));
        assert_eq!(comparison, Ok(Comparison { tables: 2, rows: 7 }));
    }

    #[test]
    fn changed_and_missing_objects_are_named() {
        let new = OLD.replace("-81", "-80").replace("\n1 9 role app", "");
        let expected = EngineError::Mismatch("role app, table app.public.users".to_owned());
        assert_eq!(compare_checksums(OLD, &new), Err(expected));
    }
}
