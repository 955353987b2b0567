//! The steps of an upgrade that use `pg_upgrade`, and fall back to a dump if that can't work.

use std::sync::atomic::AtomicU64;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::database::{EngineError, Seed};

use super::Replacement;
use crate::servers::tool_error;

/// The seed is close enough once it only needs this much WAL. It may never be, if the original
/// writes as fast as the seed replays.
const CLOSE_BYTES: u64 = 64 << 20;
const CATCH_UPS_MAX: usize = 10;
/// An older manager would resume the operation with a dump, and leave the seed in the new volume.
const SEED_PROTOCOL: u32 = 11;

impl Replacement<'_> {
    /// Leaves the copy with a seed that is almost up to date, or without any.
    pub(super) async fn seed(&self) -> Result<(), RpcError> {
        let original = self.original().responding().await?;
        // An earlier attempt may have asked for the fence.
        if original.read_only_owner().await.map_err(tool_error)?.is_some() {
            Box::pin(self.unfence()).await?;
        }
        let copy = self.copy().responding().await?;
        let seed = Seed { original: &original, copy: &copy };
        let instance = original.postgres_instance().await.map_err(tool_error)?;
        let Err(error) = Box::pin(self.fill_seed(seed)).await else { return Ok(()) };

        // A tool whose server goes away fails like any other.
        let original = self.original().responding().await?;
        if original.postgres_instance().await.map_err(tool_error)? != instance {
            return Err(RpcError::unavailable(format!("{} has restarted", self.database.name)));
        }
        self.fall_back(seed, error).await
    }

    /// The test has a base backup of its own, so that the disk never holds two.
    async fn fill_seed(&self, seed: Seed<'_>) -> Result<(), EngineError> {
        if self.attempt.host.store().protocol() < SEED_PROTOCOL {
            let why = "pg_upgrade is only used one hour after all managers are upgraded";
            return Err(EngineError::Refused(why.to_owned()));
        }
        Box::pin(seed.prepare(&self.attempt.run.id)).await?;
        self.attempt.report("testing pg_upgrade on a base backup");
        let bytes = AtomicU64::new(0);
        self.with_progress(&bytes, Box::pin(seed.load(&bytes))).await?;
        self.report_comparison(Box::pin(seed.test()).await?);

        self.attempt
            .report(format!("copying the data while {} accepts writes", self.database.name));
        let bytes = AtomicU64::new(0);
        self.with_progress(&bytes, Box::pin(seed.load(&bytes))).await?;
        for _ in 0..CATCH_UPS_MAX {
            if Box::pin(seed.catch_up()).await? <= CLOSE_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Gives the copy all data of the fenced original, and makes it start read-only.
    pub(super) async fn convert(&self) -> Result<(), RpcError> {
        let original = self.original().responding().await?;
        let copy = self.copy_server().await?;
        let seed = Seed { original: &original, copy: &copy };
        if seed.exists().await.map_err(tool_error)? {
            self.attempt.report("running pg_upgrade");
            match Box::pin(seed.finish()).await {
                Ok(notes) => {
                    for note in notes {
                        self.attempt.report(note);
                    }
                    return Box::pin(self.fence_copy()).await;
                }
                Err(error) => self.fall_back(seed, error).await?,
            }
        }
        Box::pin(self.transfer()).await?;
        Box::pin(self.compare()).await?;
        Box::pin(self.fence_copy()).await
    }

    /// An interruption is no reason for a dump, so the operation starts over instead.
    async fn fall_back(&self, seed: Seed<'_>, error: EngineError) -> Result<(), RpcError> {
        if error.is_transient() {
            return Err(tool_error(error));
        }
        self.attempt.report(format!(
            "using a dump, so {} is read-only during the whole copy: {error}",
            self.database.name
        ));
        seed.copy.discard_seed().await.map_err(tool_error)
    }

    /// The upgrade has succeeded by now, and autovacuum also collects statistics.
    pub(super) async fn analyze(&self) {
        let result = match self.original().running() {
            Ok(server) => server.analyze().await.map_err(tool_error),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.attempt.report(format!("couldn't run ANALYZE: {}", error.message));
        }
    }
}
