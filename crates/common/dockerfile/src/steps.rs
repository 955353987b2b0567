//! The plan of a build: its stages and their steps.
//!
//! The encoding of an [`Action`] is a part of its key in the cache. The encoding leaves out where
//! files come from, because their content is in the key instead.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::document::ImageDocument;
use crate::mode::ModeChange;
use crate::patterns::clean_path;

/// The name of the context that a client sends with each build.
pub const MAIN_CONTEXT: &str = "";
/// Where the program of a step finds [`Run::script`].
pub const SCRIPT_PATH: &str = "/dev/pipes/script";

/// What a build does.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Each after those that it uses. The last one is the target.
    pub stages: Vec<Stage>,
    /// The configuration of the target. Its history is that of the base image.
    pub document: ImageDocument,
    /// The variables that commands get for a proxy. They are in neither the cache nor the history.
    pub proxy_variables: Vec<String>,
}

/// A `FROM` and what follows it.
#[derive(Clone, Debug)]
pub struct Stage {
    /// After `AS`, or else `stage-NUMBER`.
    pub name: String,
    pub base: Source,
    /// The first one is the `FROM`.
    pub steps: Vec<Step>,
}

/// Where files come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Source {
    #[default]
    Scratch,
    /// The position of a stage in the plan.
    Stage(usize),
    Image(String),
    /// A directory of the client, by its name.
    Context(String),
}

/// An instruction.
#[derive(Clone, Debug)]
pub struct Step {
    pub line: usize,
    /// As it was written.
    pub text: String,
    /// Its line in the image's history, if it has one.
    pub history: Option<String>,
    /// `None` if it changes no file.
    pub action: Option<Action>,
}

/// How a step changes files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Action {
    Run(Run),
    Copy(CopyFiles),
    /// Creates a directory and its parents, for a user.
    CreateDirectory {
        path: String,
        owner: String,
    },
}

/// A `RUN`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Run {
    pub command: Vec<String>,
    /// The content of a file that the command executes.
    pub script: Option<String>,
    /// `NAME=VALUE` each.
    pub env: Vec<String>,
    pub directory: String,
    pub user: String,
    pub mounts: Vec<Mount>,
    pub network: Network,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Network {
    /// That of the build.
    #[default]
    Default,
    None,
    Host,
}

/// A `--mount`. Nothing of it is in the step's layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mount {
    /// Absolute. Empty for a secret that is only a variable.
    pub target: String,
    pub is_read_only: bool,
    pub kind: MountKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum MountKind {
    Bind {
        #[serde(skip)]
        from: Source,
        path: String,
    },
    Cache(CacheMount),
    Tmpfs {
        size: Option<i64>,
    },
    Secret(SecretMount),
}

/// A directory that keeps its content between builds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CacheMount {
    pub id: String,
    pub sharing: CacheSharing,
    pub access: FileAccess,
    /// Where a new one gets its files: a directory `path` of this source.
    #[serde(skip)]
    pub from: Source,
    pub path: String,
}

/// What a step does while another one uses the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum CacheSharing {
    Shared,
    /// It gets another directory.
    Private,
    /// It waits.
    Locked,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SecretMount {
    pub id: String,
    pub is_required: bool,
    /// The variable that gets its value.
    pub variable: Option<String>,
    pub access: FileAccess,
}

/// The owner and the mode of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct FileAccess {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// A `COPY` or an `ADD`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CopyFiles {
    #[serde(skip)]
    pub from: Source,
    pub sources: Vec<CopySource>,
    /// Absolute and clean.
    pub destination: String,
    /// Whether the destination was written as a directory, with a slash at its end.
    pub is_into_directory: bool,
    /// `USER[:GROUP]`, by names or numbers.
    pub owner: Option<String>,
    pub mode: Option<ModeChange>,
    /// Patterns for paths below a source that are left out.
    pub excluded: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum CopySource {
    /// The files and the content of the directories that match a clean path with wildcards.
    Path {
        pattern: String,
        /// With `--parents`: only what matches this below the directory, with its parents.
        included: Option<String>,
        /// Whether an archive is unpacked.
        unpacks: bool,
    },
    Url {
        url: String,
        /// The name of the file.
        name: String,
        checksum: Option<String>,
        unpacks: bool,
    },
    /// A heredoc.
    Text { name: String, content: String },
}

impl Plan {
    /// The contexts that the build reads, with the patterns of the paths that it needs. The empty
    /// path is all of a context.
    #[must_use]
    pub fn contexts(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut contexts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for stage in &self.stages {
            let actions = stage.steps.iter().filter_map(|step| step.action.as_ref());
            for (source, path) in actions.flat_map(reads).chain([(&stage.base, String::new())]) {
                if let Source::Context(name) = source {
                    contexts.entry(name.clone()).or_default().insert(path);
                }
            }
        }
        contexts
    }
}

/// The paths that an action reads, each with its source.
fn reads(action: &Action) -> Vec<(&Source, String)> {
    match action {
        Action::Run(run) => {
            let mounts = run.mounts.iter().filter_map(|mount| match &mount.kind {
                MountKind::Bind { from, path }
                | MountKind::Cache(CacheMount { from, path, .. }) => Some((from, path.clone())),
                MountKind::Tmpfs { .. } | MountKind::Secret(_) => None,
            });
            mounts.collect()
        }
        Action::Copy(copy) => {
            let paths = copy.sources.iter().filter_map(|source| {
                let CopySource::Path { pattern, included, .. } = source else { return None };
                // Clients follow only the wildcards that stay within a directory.
                let below = included.as_deref().unwrap_or_default().split('/');
                let below: Vec<&str> = below.take_while(|part| !part.contains("**")).collect();
                Some((&copy.from, clean_path(&format!("{pattern}/{}", below.join("/")))))
            });
            paths.collect()
        }
        Action::CreateDirectory { .. } => Vec::new(),
    }
}
