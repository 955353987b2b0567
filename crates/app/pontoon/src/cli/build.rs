//! The daemon's limits for builds.

use std::time::Duration;

use clap::Args;

use super::values::{size, time_to_live};

/// What builds of images may use of a node.
#[derive(Args, Clone)]
pub(crate) struct BuildFlags {
    /// Memory of each command of a build, such as 2g [default: three quarters of this server's]
    #[arg(long, env = "PONTOON_BUILD_MEMORY", hide_env_values = true, value_name = "SIZE", value_parser = size)]
    build_memory: Option<u64>,
    /// Disk space of each build, for its context and what its steps write
    #[arg(long, env = "PONTOON_BUILD_DISK", hide_env_values = true, default_value = "50g", value_name = "SIZE", value_parser = size)]
    build_disk: u64,
    /// Size to which the build cache is pruned after each build
    #[arg(long, env = "PONTOON_BUILD_CACHE", hide_env_values = true, default_value = "10g", value_name = "SIZE", value_parser = size)]
    build_cache: u64,
    /// Longest time that a build may take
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
