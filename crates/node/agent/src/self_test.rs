//! The self-test: runs a pod and a build step from the built-in image, and looks up names.
//!
//! It uses the container runtime and the pod network directly. So it needs no manager and no
//! registry, and no API lists its containers. The agent [repeats it](crate::agent) until it passes.

pub(crate) mod containers;
pub(crate) mod dns;
mod program;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_admin_types::cluster::self_test::SelfTest;
use pontoon_container::{RuntimeConfig, SandboxRuntime};
use pontoon_image::ImageStore;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::config::AgentConfig;
use containers::{ContainerResults, ContainerTest, OWN_BINARY, TestError};
pub use program::run_if_self_test;

/// Below the data directory: what the node remembers of earlier tests.
pub(crate) const DIRECTORY: &str = "self-test";

/// Tests a server that has no pod network yet. The containers' files go to a temporary directory on
/// the file system of `data_dir`, which need not exist. `stop` ends the test early, and cleans up.
pub async fn without_daemon(data_dir: &Path, stop: &CancellationToken) -> SelfTest {
    let config = AgentConfig::new("self-test", Ipv4Addr::LOCALHOST, data_dir, data_dir);
    let containers = async {
        let results = run_in_temporary_directory(&config, stop).await;
        results.unwrap_or_else(|error| ContainerResults::without_pod(&error, data_dir))
    };
    let (containers, outside_dns) = tokio::join!(containers, dns::check_outside(&config.network));
    containers.with(outside_dns)
}

async fn run_in_temporary_directory(
    config: &AgentConfig,
    stop: &CancellationToken,
) -> Result<ContainerResults, TestError> {
    let name = format!("pontoon-self-test-{:x}", Timestamp::now().as_nanosecond());
    let existing = config.data_dir.ancestors().find(|path| path.is_dir());
    let directory = TemporaryDirectory::create(existing.unwrap_or(Path::new("/")).join(&name))?;
    let images = ImageStore::open(directory.0.join("images"))?;
    let runtime = SandboxRuntime::new(RuntimeConfig {
        state_dir: directory.0.join("containers"),
        run_dir: directory.0.join("run"),
        cgroup_parent: name,
        exe: OWN_BINARY.into(),
    })?;

    let test = ContainerTest { config, runtime: &runtime, images: &images, networking: None };
    // This also prepares the cgroups, as it does for the daemon.
    let results = match runtime.check_cgroups() {
        Ok(()) => Ok(test.run(stop.cancelled()).await),
        Err(error) => Err(error.into()),
    };
    if let Err(error) = runtime.release().await {
        warn!(%error, "cannot remove the cgroup of the self-test");
    }
    results
}

/// A directory that is removed with its content when this is dropped.
struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    fn create(path: PathBuf) -> Result<Self, TestError> {
        match fs::create_dir(&path) {
            Ok(()) => Ok(Self(path)),
            Err(source) => Err(TestError::File { path, source }),
        }
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = pontoon_files::remove_tree(&self.0) {
            warn!(path = %self.0.display(), %error, "cannot remove the files of the self-test");
        }
    }
}
