//! The options of a restore.

use std::net::IpAddr;
use std::path::PathBuf;

/// The options of a restore.
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// The data directory to create.
    pub data_dir: PathBuf,
    /// The node's name.
    pub node: String,
    /// The node's address. The default is the address in the backup.
    pub address: Option<IpAddr>,
    /// A file with the keys that encrypt Secrets, if the data directory has none.
    pub secrets_keys: Option<PathBuf>,
    /// Deletes the Secrets whose key is missing.
    pub delete_secrets: bool,
    /// Sets the state of a node in the data directory aside.
    pub replace: bool,
}
