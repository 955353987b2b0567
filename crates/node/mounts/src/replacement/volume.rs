//! Finds the directories of a volume whose data is replaced. All functions block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_files::is_safe_file_name;
use pontoon_model::volumes::{capacity, hold, is_provisioned_here};

use crate::deleted::{DELETED, DeletedVolume};
use crate::dirs::volumes_dir;
use crate::named::{DATA, NamedVolumes, is_name};
use crate::provisioned::data_directory;

const OF_NAMED: &str = "replacement";
/// It doesn't depend on a claim's PersistentVolume, which may be gone when its copy is discarded.
const OF_CLAIMS: &str = ".replacements";

/// A volume on this node's disk.
#[derive(Clone, Debug)]
pub enum ReplacedVolume {
    /// One of Docker's named volumes.
    Named(String),
    Claimed {
        namespace: String,
        name: String,
        /// Without the claim and its volume, new data can only be discarded.
        objects: Option<(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>)>,
    },
}

/// The data that a volume has now.
pub(super) struct PresentData {
    pub path: PathBuf,
    /// The most bytes that it may have.
    pub size: Option<u64>,
    /// `None` if it is to be erased at once.
    pub as_deleted: Option<DeletedVolume>,
}

impl ReplacedVolume {
    pub(super) fn find(&self, data_dir: &Path) -> io::Result<PresentData> {
        match self {
            Self::Named(name) => find_named(data_dir, name),
            Self::Claimed { namespace, name, objects } => {
                let objects = objects.as_ref();
                objects.and_then(|it| find_claimed(data_dir, &it.0, &it.1)).ok_or_else(|| {
                    io::Error::other(format!(
                        "the claim {namespace}/{name} has no plain volume on this node's disk"
                    ))
                })
            }
        }
    }

    /// Has the new data, and later the description of the old.
    pub(super) fn new_directory(&self, data_dir: &Path) -> io::Result<PathBuf> {
        let directory = match self {
            Self::Named(name) => {
                is_name(name).then(|| NamedVolumes::new(data_dir).directory(name).join(OF_NAMED))
            }
            Self::Claimed { namespace, name, .. } => {
                // Neither name can have an underscore.
                let own = format!("{namespace}_{name}");
                is_safe_file_name(&own).then(|| volumes_dir(data_dir).join(OF_CLAIMS).join(&own))
            }
        };
        directory.ok_or_else(|| io::ErrorKind::InvalidInput.into())
    }

    /// The two kinds of volumes may be on different disks.
    pub(super) fn deleted_directory(&self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Named(_) => NamedVolumes::new(data_dir).directory(DELETED),
            Self::Claimed { .. } => volumes_dir(data_dir).join(DELETED),
        }
    }
}

fn find_named(data_dir: &Path, name: &str) -> io::Result<PresentData> {
    let volume = NamedVolumes::new(data_dir).get(name)?.filter(|volume| volume.options.is_empty());
    let volume = volume.ok_or_else(|| {
        io::Error::other(format!("the volume {name} is missing, or has driver options"))
    })?;
    let as_deleted = DeletedVolume::of_named(name, &volume.labels, None, DATA);
    Ok(PresentData { path: volume.path, size: None, as_deleted })
}

fn find_claimed(
    data_dir: &Path,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Option<PresentData> {
    // Anybody can name a volume in a claim.
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_ref()?;
    let is_own = claim.metadata.uid.as_ref() == Some(owner);
    if !is_own || !is_provisioned_here(volume) || hold(volume).is_some() {
        return None;
    }
    Some(PresentData {
        path: data_directory(&volumes_dir(data_dir), volume)?,
        size: u64::try_from(capacity(volume)).ok(),
        as_deleted: DeletedVolume::of_replaced(claim, volume, DATA),
    })
}
