//! The files that a step reads, and temporary directories.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_container::{Rootfs, StoppedContainer};
use pontoon_image::{Digest, ImageStore, LayerStack, Scratch};

use crate::context::BuildContext;
use crate::error::{BuildError, BuildResult};

/// A directory that is removed in the background when this is dropped, or else by the next daemon.
pub(crate) struct Temporary {
    path: PathBuf,
    scratch: Option<Scratch>,
}

impl Temporary {
    pub(crate) fn new(store: &ImageStore) -> BuildResult<Self> {
        let scratch = store.scratch()?;
        // Containers see its mode. The store above it is private.
        fs::set_permissions(scratch.path(), Permissions::from_mode(0o755))?;
        Ok(Self { path: scratch.path().to_owned(), scratch: Some(scratch) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let scratch = self.scratch.take();
            runtime.spawn_blocking(move || drop(scratch));
        }
    }
}

/// A tree that nothing changes during the build.
#[derive(Clone)]
pub(crate) enum Files {
    Layers(LayerStack),
    Context(Arc<BuildContext>),
}

impl Files {
    /// Equal versions have the same content.
    pub(crate) fn version(&self) -> Option<Digest> {
        match self {
            Self::Layers(layers) => layers.chain_id(),
            Self::Context(context) => Some(context.version),
        }
    }

    /// Runs `work` with the root directory. Blocking.
    pub(crate) fn with_root<T: Send>(
        &self,
        store: &ImageStore,
        work: impl FnOnce(BorrowedFd<'_>) -> BuildResult<T> + Send,
    ) -> BuildResult<T> {
        match self {
            Self::Layers(layers) => with_overlay(&Temporary::new(store)?, layers, work),
            Self::Context(context) => work(File::open(context.path())?.as_fd()),
        }
    }

    /// Says where a path was looked for, if it is missing.
    pub(crate) fn explain(&self, error: io::Error) -> BuildError {
        match (error.kind(), self) {
            (io::ErrorKind::NotFound, Self::Context(_)) => BuildError::new(format!(
                "{error} in the build context; check the path, and that .dockerignore does not list it"
            )),
            (io::ErrorKind::NotFound, Self::Layers(_)) => {
                BuildError::new(format!("{error} in the stage or the image that `from` names"))
            }
            _ => error.into(),
        }
    }
}

/// Runs `work` on an overlay of layers, in a private mount namespace. What it changes is in
/// [`changes_in`] afterwards. Blocking.
pub(crate) fn with_overlay<T: Send>(
    directory: &Temporary,
    layers: &LayerStack,
    work: impl FnOnce(BorrowedFd<'_>) -> BuildResult<T> + Send,
) -> BuildResult<T> {
    let overlay = StoppedContainer {
        rootfs: Rootfs { layers: mountable(directory, layers)? },
        writable_layer: Some(directory.path().join("layer")),
        mounts: Vec::new(),
        mount_dir: directory.path().join("mounts"),
        volatile_layer: true,
    };
    overlay.with_root(work).map_err(BuildError::new)?
}

pub(crate) fn changes_in(directory: &Temporary) -> PathBuf {
    directory.path().join("layer/upper")
}

/// The directories of layers. An overlay needs at least one, so `scratch` gets an empty one.
pub(crate) fn mountable(directory: &Temporary, layers: &LayerStack) -> io::Result<Vec<PathBuf>> {
    if !layers.directories().is_empty() {
        return Ok(layers.directories().to_vec());
    }

    let empty = directory.path().join("empty");
    fs::create_dir_all(&empty).map(|()| vec![empty])
}
