//! Options of `build`, and the daemon's limits for builds.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values::{image, label, size, time_to_live};

/// Options of `build`.
#[derive(Args)]
pub(crate) struct BuildOptions {
    /// Directory with the files that the Dockerfile copies
    #[arg(default_value = ".", value_name = "DIR")]
    pub directory: PathBuf,
    /// Name of the image; repeatable [default: that of the directory, with the tag local]
    #[arg(long, short, value_name = "NAME[:TAG]", value_parser = image)]
    pub tag: Vec<String>,
    /// The Dockerfile [default: Dockerfile in the directory]
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Value of an ARG, by default that of the variable; repeatable
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Secret that a RUN can mount, id=ID,src=FILE or id=ID,env=VARIABLE; repeatable
    #[arg(long, value_name = "SECRET", value_parser = secret)]
    pub secret: Vec<(String, SecretSource)>,
    /// Label of the image; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub label: Vec<(String, String)>,
    /// Network of the commands: none, host, or a bridge network [default: the default bridge]
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Run all steps, even if they are cached
    #[arg(long)]
    pub no_cache: bool,
    /// Pull the base images, even if this node has them
    #[arg(long)]
    pub pull: bool,
    #[command(flatten)]
    pub cluster: super::ClusterChoice,
}

/// Where the value of a secret is.
#[derive(Clone)]
pub(crate) enum SecretSource {
    File(PathBuf),
    Variable(String),
}

/// A secret as `docker build` takes it.
fn secret(text: &str) -> Result<(String, SecretSource), String> {
    let invalid = || format!("{text:?} is not of the form id=ID,src=FILE or id=ID,env=VARIABLE");
    let (mut id, mut source) = (None, None);
    for field in text.split(',') {
        match field.split_once('=').ok_or_else(invalid)? {
            ("id", value) => id = Some(value.to_owned()),
            ("src" | "source", path) => source = Some(SecretSource::File(path.into())),
            ("env", name) => source = Some(SecretSource::Variable(name.to_owned())),
            _ => return Err(invalid()),
        }
    }

    let id = id.ok_or_else(invalid)?;
    Ok((id.clone(), source.unwrap_or(SecretSource::Variable(id))))
}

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
