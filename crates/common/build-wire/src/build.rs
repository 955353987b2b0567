//! The protocol of `pontoon build`, on any stream of bytes. The client orders a build. The builder
//! then reports its progress, and asks for files, secrets and credentials when it needs them.

pub(crate) mod client;
mod directory;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pontoon_image_name::{Digest, ImageReference};
use serde::{Deserialize, Serialize};

use crate::events::BuildEvent;

/// The name of the protocol in the header `Upgrade`. Another encoding needs another name.
pub const STREAM_PROTOCOL: &str = "pontoon-build/1";
/// Where managers serve the protocol. `/NAME` after it makes the build one for that stack, and
/// `?namespace=NAME` one in that namespace.
pub const BUILDS_PATH: &str = "/builds";

/// What a client wants built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildOrder {
    pub dockerfile: String,
    pub names: Vec<ImageReference>,
    /// A repository in which the image gets a tag that is made of its ID.
    pub repository: Option<String>,
    pub target: Option<String>,
    pub arguments: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The names that stand for an image, with that image.
    pub aliases: BTreeMap<String, String>,
    pub ignores_cache: bool,
    pub pulls: bool,
    /// That of the commands, as for `docker run`.
    pub network: Option<String>,
    /// `NAME:ADDRESS` each.
    pub extra_hosts: Vec<String>,
}

/// The image that a build has made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildSummary {
    pub id: Digest,
    /// Those of the order, and last the one in its repository.
    pub names: Vec<ImageReference>,
    pub architecture: String,
    /// The TCP ports that the image exposes.
    pub ports: Vec<u16>,
    /// The digests of the registry images that the build used, by name. This isn't part of the
    /// protocol, so only the builder's own result has it.
    #[serde(skip)]
    pub base_images: BTreeMap<String, String>,
}

/// An entry of a client's directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedEntry {
    /// Below the directory, with `/` between its parts.
    pub path: Vec<u8>,
    pub kind: ListedKind,
    pub mode: u32,
    /// Always root's user and group.
    owner: (u32, u32),
    /// Seconds since 1970, and nanoseconds.
    pub mtime: (i64, u32),
    /// Zeros, in the places of extended attributes, an inode, allocated bytes and a hard link.
    unused: [u8; 4],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedKind {
    Directory,
    File { size: u64 },
    Symlink { target: Vec<u8> },
}

#[derive(Serialize, Deserialize)]
pub enum FromClient {
    /// The first message, with the names of the directories that the client has besides its context.
    Order(Box<BuildOrder>, Vec<String>),
    /// A part of the list of a directory.
    Entries(Vec<ListedEntry>),
    /// The end of the list, with what tells this directory from others.
    Listed(String),
    /// A part of the file at this position of the list. Empty data ends the file.
    Data(u32, Bytes),
    Secret(Option<Vec<u8>>),
    /// The client's `config.json`, with only the login of the registry that was named.
    Login(Option<String>),
}

#[derive(Serialize, Deserialize)]
pub enum FromBuilder {
    Event(BuildEvent),
    List {
        directory: String,
        paths: BTreeSet<String>,
    },
    Send(Vec<u32>),
    Secret(String),
    Login(String),
    /// The last message: the image, or why the build has failed.
    Result(Result<BuildSummary, String>),
}
