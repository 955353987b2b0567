//! The interface between the volume manager and a kind of storage, after CSI's node service.
//!
//! A volume is *staged* once on the node, and *published* once for each pod that uses it. The
//! manager makes the calls for one pod in this order:
//!
//! ```text
//! stage, publish, (the sandbox is created), mount_in_sandbox,
//! (the sandbox is removed), recover, unpublish, unstage, (the pod's directories are deleted)
//! ```
//!
//! The daemon can end between any two calls, and the pod keeps running. So every call is
//! idempotent, and a driver remembers nothing in memory: what it has published, it must be able to
//! tell from the pod's directory, without the claim and without a manager. Calls for different
//! pods overlap. A call may wait for a disk or a server, but never on a thread of the runtime.
//!
//! The [`csi`] driver keeps its own records, and works in the background: it answers
//! [`Cause::Pending`] until a volume is published.

pub(crate) mod csi;
pub(crate) mod local;
pub(crate) mod nfs;

use std::io;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;

use crate::error::Cause;
use crate::prepared::PreparedVolume;
use crate::spec::Storage;

/// Where and how a volume is published for one pod.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// A path in the pod's directory, which belongs to the driver.
    pub path: PathBuf,
    pub read_only: bool,
}

/// Provides one kind of [`Storage`] to the pods of a node.
pub(crate) trait VolumeDriver: Send + Sync {
    /// Makes the volume available on the node, for all pods.
    fn stage<'a>(&'a self, storage: &'a Storage) -> BoxFuture<'a, Result<(), Cause>>;

    /// Gives a staged volume to a pod. The manager calls this before it creates the sandbox, and
    /// again whenever it updates the volumes of the running pod.
    fn publish<'a>(
        &'a self,
        storage: &'a Storage,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<PreparedVolume, Cause>>;

    /// Completes a published volume in the mount namespace of a new sandbox, given by its pid. The
    /// kernel removes such a mount with the sandbox. Returns a warning for the pod's events.
    fn mount_in_sandbox<'a>(
        &'a self,
        volume: &'a PreparedVolume,
        sandbox: u32,
    ) -> BoxFuture<'a, io::Result<Option<String>>>;

    /// The path of the volume's files, if this driver has published a volume at `target`. It does
    /// not access the volume itself, so that a pod can be removed while its disk does not respond.
    fn recover<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<Option<PathBuf>>>;

    /// Takes the volume at `target` from a pod whose sandbox is gone. The data stays.
    fn unpublish<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<()>>;

    /// Releases every staged volume that no pod uses. It names no volume, so that one call also
    /// makes up for those that a crash has prevented.
    fn unstage(&self) -> BoxFuture<'_, io::Result<()>>;
}

/// The error of a driver that was given the storage of another one.
fn foreign(storage: &Storage) -> Cause {
    Cause::Rejected(format!("{storage:?} belongs to another volume driver"))
}
