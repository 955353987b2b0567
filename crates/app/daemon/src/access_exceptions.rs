//! Access that a node has granted by default since before an upgrade, and that a new node doesn't
//! grant. Each exception is an empty file. The code that applies it removes the file for good once
//! the node doesn't need it.

use std::path::{Path, PathBuf};

pub(crate) const DIRECTORY: &str = "access-exceptions";
/// The group `docker` can use Docker's socket.
pub(crate) const DOCKER_GROUP: &str = "docker-group";
/// Other hosts can use Consul's API while ACLs are off.
pub(crate) const OPEN_CONSUL_API: &str = "open-consul-api";

pub(crate) fn file(data_dir: &Path, exception: &str) -> PathBuf {
    data_dir.join(DIRECTORY).join(exception)
}
