//! Options of `build`.

use std::path::PathBuf;

use clap::Args;

use super::values::{image, label};

/// Options of `build`.
#[derive(Args)]
pub struct BuildOptions {
    /// Build context directory
    #[arg(default_value = ".", value_name = "DIR")]
    pub directory: PathBuf,
    /// Image name and tag (repeatable) [default: the directory name, with the tag local]
    #[arg(long, short, value_name = "NAME[:TAG]", value_parser = image)]
    pub tag: Vec<String>,
    /// Path to the Dockerfile [default: Dockerfile in the directory]
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Set a build argument. Leave out the value to take it from your shell (repeatable)
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Build secret for RUN to mount, as id=ID,src=FILE or id=ID,env=VARIABLE (repeatable)
    #[arg(long, value_name = "SECRET", value_parser = secret)]
    pub secret: Vec<(String, SecretSource)>,
    /// Add a label to the image (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub label: Vec<(String, String)>,
    /// Network for RUN commands: none, host, or a bridge network [default: the default bridge]
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Don't use the build cache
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
pub enum SecretSource {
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
