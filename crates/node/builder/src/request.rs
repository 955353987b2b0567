//! What a build gets from its client, and what it may use of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_build_wire::CheckImage;
use pontoon_dockerfile::PlanOptions;
use pontoon_image::{ImageReference, Keychain};
use serde_json::{Map, Value};

use crate::built::BuiltImage;
use crate::context::BuildContext;
use crate::error::BuildResult;
use crate::events::StepReporter;

/// The size of the largest secret.
pub const SECRET_BYTES_MAX: usize = 1 << 20;

/// What builds may use of a node.
#[derive(Clone, Debug, Default)]
pub struct BuildLimits {
    /// The memory of each command; by default three quarters of the machine's.
    pub memory_bytes: Option<u64>,
    /// The files of each build: its contexts, and what its steps write.
    pub disk_bytes: u64,
    /// The cache of all builds.
    pub cache_bytes: u64,
    /// The duration of each build.
    pub timeout: Duration,
    /// A directory in memory, for the secrets of running commands.
    pub secrets_dir: PathBuf,
}

/// A build.
#[derive(Clone, Default)]
pub struct BuildRequest {
    pub dockerfile: String,
    /// The builder sets the architecture.
    pub options: PlanOptions,
    /// The stages whose steps run even if they are cached; all stages if the list is empty.
    pub uncached: Option<Vec<String>>,
    /// Whether base images are pulled even if the node has them.
    pub pulls: bool,
    /// The digests to use for base images, by their names with the tag. `pulls` overrides them.
    pub kept_bases: BTreeMap<String, String>,
    /// Fields of Docker's `HostConfig` for the container of each command.
    pub host_config: Map<String, Value>,
    pub hostname: Option<String>,
    /// Whether the client allows `RUN --network=host`.
    pub allows_host_network: bool,
    /// Builds of different scopes share nothing in the cache.
    pub scope: String,
    /// The results of other builds, which stand for the images of these names.
    pub inputs: BTreeMap<String, BuiltImage>,
}

/// What a build asks of its client, when it needs it.
pub trait BuildClient: Send + Sync {
    /// A context, with at least the paths that match these patterns.
    fn context<'a>(
        &'a self,
        name: &'a str,
        paths: &'a BTreeSet<String>,
        step: &'a StepReporter,
    ) -> BoxFuture<'a, BuildResult<Arc<BuildContext>>>;

    /// `None` if the client has no such secret.
    fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, BuildResult<Option<Vec<u8>>>>;

    /// The credentials for the registry of an image, whose name is fully qualified.
    fn keychain<'a>(&'a self, image: &'a ImageReference) -> BoxFuture<'a, BuildResult<Keychain>>;

    /// `None` if the client may read all images of the node.
    fn image_check(&self) -> Option<&CheckImage> {
        None
    }
}
