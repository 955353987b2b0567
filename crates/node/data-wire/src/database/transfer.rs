//! Streams data from one server to another, through this manager. Neither server needs a password
//! for the other, or a network route to it.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use pontoon_database_engines::DatabaseEngine;
use pontoon_database_engines::scripts::Script;
use tokio::sync::mpsc;

use super::server::{BLOCKS_BUFFERED, Call, no_input};
use super::{DatabaseServer, EngineError};

/// Gives an empty copy the original's accounts with their passwords. For PostgreSQL, this includes
/// the settings, and deletes all data in the copy. Returns notes for the user.
///
/// # Errors
/// If either server fails.
pub async fn copy_accounts(
    original: &DatabaseServer,
    copy: &DatabaseServer,
) -> Result<Vec<String>, EngineError> {
    let notes = match original.engine {
        DatabaseEngine::Postgres => copy_settings(original, copy).await?,
        _ => Vec::new(),
    };
    let read = Call::new(Script::Copy, "dump_accounts", "read the accounts");
    let write = Call::new(Script::Copy, "load_accounts", "create the accounts");
    pipe((original, read), (copy, write), &AtomicU64::new(0)).await?;
    Ok(notes)
}

/// Replaces the copy's main database with the source's, as an export and an import would. `bytes`
/// counts what was transferred.
///
/// # Errors
/// If either server fails, or their engines don't match.
pub async fn copy_main_database(
    source: &DatabaseServer,
    copy: &DatabaseServer,
    bytes: &AtomicU64,
) -> Result<(), EngineError> {
    if source.engine != copy.engine {
        let message = format!("cannot clone {} into {}", source.engine, copy.engine);
        return Err(EngineError::Refused(message));
    }
    let read = Call::new(Script::Client, "export_for_clone", "export the data");
    let write = Call::new(Script::Import, "import_dump", "import the data");
    pipe((source, read), (copy, write), bytes).await.map(drop)
}

/// Copies PostgreSQL's configuration, which applies from the copy's next start. Returns notes about
/// what it leaves out: WAL archiving, and settings that the copy's version no longer has.
pub(super) async fn copy_settings(
    original: &DatabaseServer,
    copy: &DatabaseServer,
) -> Result<Vec<String>, EngineError> {
    let read = Call::new(Script::Copy, "dump_settings", "read the settings");
    let write = Call::new(Script::Copy, "load_settings", "apply the settings");
    let notes = pipe((original, read), (copy, write), &AtomicU64::new(0)).await?;
    Ok(notes.lines().map(str::to_owned).collect())
}

/// Connects the output of one function to the input of another, and returns the output of that.
pub(super) async fn pipe(
    (source, read): (&DatabaseServer, Call<'_>),
    (target, write): (&DatabaseServer, Call<'_>),
    bytes: &AtomicU64,
) -> Result<String, EngineError> {
    let (output, mut blocks) = mpsc::channel::<Bytes>(BLOCKS_BUFFERED);
    let (to_target, input) = mpsc::channel(BLOCKS_BUFFERED);
    let count = async move {
        while let Some(block) = blocks.recv().await {
            bytes.fetch_add(block.len() as u64, Ordering::Relaxed);
            // A target that has stopped reading reports its own error.
            drop(to_target.send(block).await);
        }
        Ok::<(), EngineError>(())
    };

    let reading = source.stream(read, no_input(), output);
    let ((), (), notes) = tokio::try_join!(reading, count, target.output(write, input))?;
    Ok(notes)
}
