//! What the snapshots in a repository of backups hold, and how they are tagged. Pure.
//!
//! ```text
//! /cluster/store.snap         the store, as `pontoon store snapshot save` writes it
//! /cluster/secrets.keys       the keys of Secrets, if they are encrypted
//! /cluster/cluster.json       a `ClusterDescription`
//! /images                     the loaded images, or with a dump its image, as an OCI layout
//! /volumes/NAMESPACE/CLAIM    a volume; those that pods link share one snapshot
//! /dumps/NAMESPACE/CLAIM/dump a dump, in place of a volume
//! /recipes/NAMESPACE/CLAIM    with a dump: how to start the container that loads it
//! /nodes/NAME/docker-containers/ID, docker-networks, docker-volumes/NAME
//!                             the records of a node's engine, as in its data directory, but
//!                             without writable layers, logs and the data of volumes
//! /nodes/NAME/images          the images that only this node has, as an OCI layout
//! ```
//!
//! The host of every snapshot is the ID of the cluster. The tags are:
//!
//! ```text
//! pontoon=cluster|images|volumes|node
//! round=2026-01-31T03:00:00Z          the round of backups that it belongs to
//! writer=ID                           changes when the cluster is restored
//! node=NAME                           the node that saved it
//! volume=NAMESPACE/CLAIM/UID[/NAME]   one for each volume; NAME is that in Docker, or a bind's path
//! unpaused                            the files are not of one moment
//! dump                                the one volume is saved as a dump
//! started=2026-01-31T03:00:05Z        when the dump was requested, which can be long after `round`
//! partial                             a hook's output, without the other volumes of its set
//! images=DIGEST                       of the list of images that it has or, for a state, needs
//! ```
//!
//! Databases also have [archives](crate::wal_archive) for point-in-time recovery.
//!
//! Repositories outlive versions of Pontoon, so none of this may change. Tags can be added.

use jiff::Timestamp;
use pontoon_restic::Snapshot;
use serde::{Deserialize, Serialize};

use crate::requests::ClaimName;

pub const CLUSTER_PATH: &str = "/cluster";
/// The files in [`CLUSTER_PATH`].
pub const STORE_FILE: &str = "store.snap";
pub const SECRETS_KEYS_FILE: &str = "secrets.keys";
pub const DESCRIPTION_FILE: &str = "cluster.json";

pub const IMAGES_PATH: &str = "/images";
/// The directory of a node's own images in its [`node_path`].
pub const NODE_IMAGES_DIRECTORY: &str = "images";

#[must_use]
pub fn volume_path(claim: &ClaimName) -> String {
    format!("/volumes/{}/{}", claim.namespace, claim.name)
}

/// Not below [`volume_path`], which an older version would restore as the volume's files.
#[must_use]
pub fn dump_path(claim: &ClaimName) -> String {
    format!("{}/dump", dump_directory(claim))
}

fn dump_directory(claim: &ClaimName) -> String {
    format!("/dumps/{}/{}", claim.namespace, claim.name)
}

#[must_use]
pub fn recipe_path(claim: &ClaimName) -> String {
    format!("/recipes/{}/{}", claim.namespace, claim.name)
}

#[must_use]
pub fn node_path(node: &str) -> String {
    format!("/nodes/{node}")
}

/// The content of [`DESCRIPTION_FILE`]: what a person wants to know before a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterDescription {
    /// The version of Pontoon, and the protocol version that the store uses.
    pub version: String,
    pub protocol: u32,
    pub managers: Vec<String>,
    pub workers: Vec<String>,
}

/// What a snapshot holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupKind {
    Cluster,
    Images,
    Volumes,
    Node,
}

impl BackupKind {
    const ALL: [Self; 4] = [Self::Cluster, Self::Images, Self::Volumes, Self::Node];

    fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Images => "images",
            Self::Volumes => "volumes",
            Self::Node => "node",
        }
    }
}

/// A volume in a snapshot, at [`volume_path`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedVolume {
    pub claim: ClaimName,
    /// The claim's uid. A later claim of the same name is another volume.
    pub uid: String,
    pub docker_name: Option<String>,
}

impl SavedVolume {
    /// The directory on the host, if this is a bind.
    #[must_use]
    pub fn bind_path(&self) -> Option<&str> {
        self.docker_name.as_deref().filter(|name| name.starts_with('/'))
    }

    /// What users call the volume.
    #[must_use]
    pub fn title(&self) -> String {
        self.docker_name.clone().unwrap_or_else(|| self.claim.to_string())
    }

    pub(crate) fn tag(&self) -> String {
        let docker_name = self.docker_name.as_ref().map(|name| format!("/{name}"));
        format!("volume={}/{}{}", self.claim, self.uid, docker_name.unwrap_or_default())
    }

    pub(crate) fn parse(value: &str) -> Option<Self> {
        let mut parts = value.splitn(4, '/').map(str::to_owned);
        let claim = ClaimName { namespace: parts.next()?, name: parts.next()? };
        Some(Self { claim, uid: parts.next()?, docker_name: parts.next() })
    }
}

/// What the tags of a snapshot say.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupTags {
    pub kind: BackupKind,
    /// When its round began. A round saves the cluster's state first, and the rest after it.
    pub round: Timestamp,
    /// Tells apart a cluster and one that was restored from its backup, which have the same ID.
    pub writer: String,
    pub node: String,
    pub volumes: Vec<SavedVolume>,
    /// Whether the files are of one moment.
    pub is_consistent: bool,
    /// Whether its volume is saved as a dump, at [`dump_path`].
    #[serde(default)]
    pub is_dump: bool,
    /// A dump has all commits up to this time. Older dumps don't say.
    pub started: Option<Timestamp>,
    /// Whether it lacks volumes of its set, because their pause has failed.
    #[serde(default)]
    pub is_partial: bool,
    /// In a snapshot of images, the digest of their list. A state names its images with the same
    /// digest, which unlike a snapshot ID survives `restic copy` and a new upload after damage.
    pub images: Option<String>,
}

impl BackupTags {
    #[must_use]
    pub fn new(kind: BackupKind, round: Timestamp, writer: &str, node: &str) -> Self {
        let (writer, node) = (writer.to_owned(), node.to_owned());
        Self {
            kind,
            round,
            writer,
            node,
            volumes: Vec::new(),
            is_consistent: true,
            is_dump: false,
            started: None,
            is_partial: false,
            images: None,
        }
    }

    /// The directory with a volume's files, or with its dump.
    #[must_use]
    pub fn path_of(&self, claim: &ClaimName) -> String {
        if self.is_dump { dump_directory(claim) } else { volume_path(claim) }
    }

    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        let mut tags = vec![
            format!("pontoon={}", self.kind.name()),
            format!("round={}", self.round),
            format!("writer={}", self.writer),
            format!("node={}", self.node),
        ];
        tags.extend(self.volumes.iter().map(SavedVolume::tag));
        tags.extend((!self.is_consistent).then(|| "unpaused".to_owned()));
        tags.extend(self.is_dump.then(|| "dump".to_owned()));
        tags.extend(self.started.map(|time| format!("started={time}")));
        tags.extend(self.is_partial.then(|| "partial".to_owned()));
        tags.extend(self.images.as_ref().map(|digest| format!("images={digest}")));
        tags
    }

    /// `None` for the tags of another program, or of a kind that this version does not know.
    #[must_use]
    pub fn parse(tags: &[String]) -> Option<Self> {
        let pairs = || tags.iter().filter_map(|tag| tag.split_once('='));
        let value = |name: &str| pairs().find(|(key, _)| *key == name).map(|(_, value)| value);
        let volumes = pairs().filter(|(key, _)| *key == "volume");

        Some(Self {
            kind: BackupKind::ALL.into_iter().find(|kind| value("pontoon") == Some(kind.name()))?,
            round: value("round")?.parse().ok()?,
            writer: value("writer")?.to_owned(),
            node: value("node")?.to_owned(),
            volumes: volumes.map(|(_, value)| SavedVolume::parse(value)).collect::<Option<_>>()?,
            is_consistent: !tags.iter().any(|tag| tag == "unpaused"),
            is_dump: tags.iter().any(|tag| tag == "dump"),
            started: value("started").and_then(|time| time.parse().ok()),
            is_partial: tags.iter().any(|tag| tag == "partial"),
            images: value("images").map(str::to_owned),
        })
    }
}

/// A snapshot that Pontoon has made. Its host is the ID of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedSnapshot {
    pub snapshot: Snapshot,
    pub tags: BackupTags,
}

impl TaggedSnapshot {
    /// Pontoon's snapshots among these, of all clusters, in the same order.
    #[must_use]
    pub fn among(snapshots: Vec<Snapshot>) -> Vec<Self> {
        let tagged = |snapshot: Snapshot| {
            BackupTags::parse(&snapshot.tags).map(|tags| Self { snapshot, tags })
        };
        snapshots.into_iter().filter_map(tagged).collect()
    }

    /// The snapshot of images that belongs to this one of the cluster's state. Images are saved
    /// only when their list has changed, so it can be from a much earlier round. `None` if the
    /// cluster had never had a loaded image.
    ///
    /// If the state names no images, as up to version 0.5.0, or they are gone, the closest snapshot
    /// is used. That can be from a later round, because a `backup now` can overlap a scheduled one.
    #[must_use]
    pub fn images<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        let is_named =
            |other: &Self| self.tags.images.is_some() && other.tags.images == self.tags.images;
        let fits = |other: &&Self| {
            other.tags.kind == BackupKind::Images
                && other.snapshot.host == self.snapshot.host
                && (is_named(other) || other.tags.round <= self.tags.round.max(self.snapshot.time))
        };
        let rank = |other: &&Self| {
            let round = other.tags.round.min(self.tags.round);
            (is_named(other), other.tags.writer == self.tags.writer, round, other.snapshot.time)
        };
        all.iter().filter(fits).max_by_key(rank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_keep_their_released_form() {
        let strings = [
            "pontoon=volumes",
            "round=2026-01-31T03:00:00Z",
            "writer=w",
            "node=a",
            "volume=default/chat-db/u1/chat_db",
            "volume=shop/data/u2",
            "unpaused",
        ]
        .map(str::to_owned);

        let tags = BackupTags::parse(&strings).unwrap();
        assert_eq!(volume_path(&tags.volumes[0].claim), "/volumes/default/chat-db");
        assert_eq!(tags.volumes[0].docker_name.as_deref(), Some("chat_db"));
        assert_eq!((tags.volumes[1].uid.as_str(), tags.is_consistent), ("u2", false));
        assert_eq!(tags.to_strings(), strings);
        assert_eq!(BackupTags::parse(&strings[1..]), None);
    }

    fn saved(kind: BackupKind, round: &str, time: &str) -> TaggedSnapshot {
        let at = |time: &str| format!("2026-01-05T{time}:00Z").parse().unwrap();
        let tags = BackupTags::new(kind, at(round), "me", "a");
        let snapshot = Snapshot {
            id: time.to_owned(),
            time: at(time),
            host: "c".to_owned(),
            tags: tags.to_strings(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        TaggedSnapshot { snapshot, tags }
    }

    #[test]
    fn a_state_gets_the_images_of_an_overlapping_round() {
        let all = [
            saved(BackupKind::Images, "09:00", "09:01"),
            saved(BackupKind::Images, "10:01", "10:05"),
        ];
        let images_at = |time| saved(BackupKind::Cluster, "10:00", time).images(&all);

        assert_eq!(images_at("10:00"), all.first());
        assert_eq!(images_at("10:03"), all.last());
        assert_eq!(images_at("10:06"), all.last());
    }
}
