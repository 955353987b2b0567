//! The protocol of `pontoon build`, on any stream of bytes. The client orders a build. The builder
//! then reports its progress, and asks for files, secrets and credentials when it needs them.

mod client;
mod directory;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use pontoon_http::BoxedStream;
use pontoon_image::{Digest, ImageReference};
use serde::{Deserialize, Serialize};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

pub use self::client::{LocalBuild, order_build};
pub use self::server::{BuildGuest, serve_build, serve_build_with_logins};
use crate::context::ContextEntry;
use crate::events::BuildEvent;

/// The name of the protocol in the header `Upgrade`. Another encoding needs another name.
pub const STREAM_PROTOCOL: &str = "pontoon-build/1";
const MESSAGE_BYTES_MAX: usize = 8 << 20;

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
}

#[derive(Serialize, Deserialize)]
enum FromClient {
    /// The first message, with the names of the directories that the client has besides its context.
    Order(Box<BuildOrder>, Vec<String>),
    /// A part of the list of a directory.
    Entries(Vec<ContextEntry>),
    /// The end of the list, with what tells this directory from others.
    Listed(String),
    /// A part of the file at this position of the list. Empty data ends the file.
    Data(u32, Bytes),
    Secret(Option<Vec<u8>>),
    /// The client's `config.json`, with only the login of the registry that was named.
    Login(Option<String>),
}

#[derive(Serialize, Deserialize)]
enum FromBuilder {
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

fn framed(stream: BoxedStream) -> Framed<BoxedStream, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_framed(stream)
}

fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    pontoon_tree::encode(message).map(Bytes::from)
}
