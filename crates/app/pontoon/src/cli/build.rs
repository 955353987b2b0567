//! The daemon's limits for builds.

use std::time::Duration;

use clap::Args;

use super::values::{size, time_to_live};

/// What builds of images may use of a node.
#[derive(Args, Clone)]
pub(crate) struct BuildFlags {
    /// Memory limit for each build command, such as 2g [default: 75% of this server's memory]
    #[arg(long, env = "PONTOON_BUILD_MEMORY", hide_env_values = true, value_name = "SIZE", value_parser = size)]
    build_memory: Option<u64>,
    /// Disk space limit per build, including the context and the files it writes
    #[arg(long, env = "PONTOON_BUILD_DISK", hide_env_values = true, default_value = "50g", value_name = "SIZE", value_parser = size)]
    build_disk: u64,
    /// Prune the build cache to this size after each build
    #[arg(long, env = "PONTOON_BUILD_CACHE", hide_env_values = true, default_value = "10g", value_name = "SIZE", value_parser = size)]
    build_cache: u64,
    /// Time limit for each build
    #[arg(long, env = "PONTOON_BUILD_TIMEOUT", hide_env_values = true, default_value = "6h", value_name = "DURATION", value_parser = timeout)]
    build_timeout: u32,
}

fn timeout(text: &str) -> Result<u32, String> {
    let seconds = time_to_live(text).ok().filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| format!("{text:?} is not a duration such as 30m or 6h"))
}

impl From<BuildFlags> for pontoon_config::BuildOptions {
    fn from(flags: BuildFlags) -> Self {
        Self {
            memory_bytes: flags.build_memory,
            disk_bytes: flags.build_disk,
            cache_bytes: flags.build_cache,
            timeout: Duration::from_secs(flags.build_timeout.into()),
        }
    }
}
