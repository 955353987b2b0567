//! What a node remembers of a deleted volume, to bring it back as it was.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_model::docker::docker_name;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::volume_undo::{DeletedClaim, asks_for_erasure};
use pontoon_model::volumes::class_of_volume;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const KEPT: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The form of a deleted volume's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeletedKind {
    /// The directory of a claim's volume.
    #[default]
    Local,
    /// The directory of one of Docker's named volumes.
    Docker,
    /// The image on the last writer of a replicated volume.
    Replicated,
    /// The image on its other node, which may lack the last writes.
    Mirror,
}

impl DeletedKind {
    #[must_use]
    pub fn is_image(self) -> bool {
        matches!(self, Self::Replicated | Self::Mirror)
    }
}

/// A deleted volume whose data is still on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedVolume {
    /// Both images of a replicated volume have the same ID.
    pub id: String,
    pub kind: DeletedKind,
    pub namespace: String,
    /// The name by which users know it.
    pub name: String,
    /// The name of its PersistentVolume, if it had one.
    pub volume: Option<String>,
    pub deleted: Timestamp,
    /// The disk space and the inodes that it takes.
    pub bytes: u64,
    pub files: u64,
    /// The subdirectory with its files.
    pub directory: String,
    /// `None` for a volume of Docker.
    pub claim: Option<FormerClaim>,
    /// Where its files have gone while it is being brought back.
    pub taken: Option<TakenData>,
    /// Until when its files may be read, for a copy that brings it back.
    pub read_until: Option<Timestamp>,
}

/// The claim of a deleted volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerClaim {
    pub name: String,
    pub class: String,
    pub size: String,
    pub access_modes: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

/// A directory of a PersistentVolume, which may not exist yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenData {
    pub volume: String,
    pub directory: String,
    pub since: Timestamp,
}

impl DeletedVolume {
    /// Describes a PersistentVolume that is deleted now. `None` if its data is to be erased.
    #[must_use]
    pub fn of_claim(volume: &PersistentVolume, kind: DeletedKind) -> Option<Self> {
        Self::of_volume(volume, DeletedClaim::of(volume).unwrap_or_default(), kind)
    }

    /// The same for the former data of a claim that keeps its volume.
    pub(crate) fn of_replaced(
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        directory: &str,
    ) -> Option<Self> {
        let claim = DeletedClaim::new(claim).unwrap_or_default();
        let whole = Self::of_volume(volume, claim, DeletedKind::Local)?;
        let id = id(&whole.id, whole.deleted);
        Some(Self { id, volume: None, directory: directory.to_owned(), ..whole })
    }

    fn of_volume(
        volume: &PersistentVolume,
        claim: DeletedClaim,
        kind: DeletedKind,
    ) -> Option<Self> {
        let (metadata, spec) = (&volume.metadata, volume.spec.clone().unwrap_or_default());
        let DeletedClaim { labels, annotations, .. } = claim;
        let is_asked = metadata.annotations.iter().chain([&annotations]).any(asks_for_erasure);
        if super::erases_at_once() || is_asked {
            return None;
        }

        let owner = spec.claim_ref.unwrap_or_default();
        let claim = FormerClaim {
            name: owner.name.or_else(|| metadata.name.clone()).unwrap_or_default(),
            class: class_of_volume(volume).to_owned(),
            size: spec.capacity.unwrap_or_default().remove("storage").unwrap_or_default().0,
            access_modes: spec.access_modes.unwrap_or_default(),
            labels,
            annotations,
        };
        let path = spec.local.unwrap_or_default().path;
        let requested = metadata.deletion_timestamp.as_ref().map(|time| time.0).unwrap_or_default();
        Some(Self {
            id: id(metadata.uid.as_deref().unwrap_or_default(), requested),
            kind,
            namespace: owner.namespace.unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned()),
            name: docker_name(&claim.name, Some(&claim.annotations)).to_owned(),
            volume: metadata.name.clone(),
            deleted: Timestamp::now(),
            directory: path.rsplit('/').next().unwrap_or_default().to_owned(),
            claim: Some(claim),
            ..Self::default()
        })
    }

    /// The same for one of Docker's volumes, with the name of its record.
    pub(crate) fn of_named(
        name: &str,
        labels: &BTreeMap<String, String>,
        record: Option<String>,
        directory: &str,
    ) -> Option<Self> {
        let deleted = Timestamp::now();
        let is_erased = super::erases_at_once() || asks_for_erasure(labels);
        (!is_erased).then(|| Self {
            id: id(name, deleted),
            kind: DeletedKind::Docker,
            namespace: NAMESPACE_DEFAULT.to_owned(),
            name: name.to_owned(),
            volume: record,
            deleted,
            directory: directory.to_owned(),
            ..Self::default()
        })
    }

    /// When its node erases it at the latest.
    #[must_use]
    pub fn expires(&self) -> Timestamp {
        self.deleted.checked_add(KEPT).unwrap_or(Timestamp::MAX)
    }

    /// Whether it is being brought back, so that the node must not erase it by itself.
    pub(crate) fn is_returning(&self, now: Timestamp) -> bool {
        self.taken.is_some() || self.read_until.is_some_and(|until| now < until)
    }

    /// Whether this is its name, or that of its claim.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.claim.as_ref().is_some_and(|claim| claim.name == name)
    }
}

fn id(identity: &str, time: Timestamp) -> String {
    HEXLOWER.encode(&Sha256::digest(format!("{identity}@{time}"))[..6])
}
