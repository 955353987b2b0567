//! The client's side of the protocol. It reads files on the thread that polls it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt};
use pontoon_dockerfile::{MAIN_CONTEXT, Patterns};
use pontoon_http::BoxedStream;
use serde_json::{Value, json};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::directory::list;
use super::{BuildOrder, BuildSummary, FromBuilder, FromClient, encode, framed};
use crate::context::ContextEntry;
use crate::error::{BuildError, BuildResult};
use crate::events::BuildEvent;

const CHUNK_BYTES: u64 = 256 << 10;
const ENTRIES_PER_MESSAGE: usize = 512;

/// A build with what the client has for it. The builder gets nothing else.
#[derive(Clone, Default)]
pub struct LocalBuild {
    pub order: BuildOrder,
    /// By the name of their context.
    pub directories: BTreeMap<String, PathBuf>,
    /// What replaces the `.dockerignore` of the main context.
    pub ignored: Option<String>,
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Docker's `config.json`.
    pub docker_config: Value,
    /// Whether the directories are in another place each time. They are then known by their names.
    pub is_temporary: bool,
}

/// Has a builder build.
pub fn order_build<'a>(
    stream: BoxedStream,
    build: &'a LocalBuild,
    report: &'a mut (dyn FnMut(BuildEvent) + Send),
) -> BoxFuture<'a, BuildResult<BuildSummary>> {
    Box::pin(async move {
        let mut client = Client { frames: framed(stream), build, listed: Vec::new() };
        let named = build.directories.keys().filter(|name| *name != MAIN_CONTEXT);
        client
            .send(&FromClient::Order(Box::new(build.order.clone()), named.cloned().collect()))
            .await?;

        loop {
            // If the builder has closed the connection, its last message says why.
            drop(SinkExt::<Bytes>::flush(&mut client.frames).await);
            let frame = client.frames.next().await.and_then(Result::ok);
            let frame =
                frame.ok_or_else(|| BuildError::new("the connection to the builder has ended"))?;

            match pontoon_tree::decode(&frame)? {
                FromBuilder::Event(event) => report(event),
                FromBuilder::Result(result) => return result.map_err(BuildError::new),
                FromBuilder::List { directory, paths } => {
                    client.send_list(&directory, &paths).await?
                }
                FromBuilder::Send(positions) => client.send_files(&positions).await?,
                FromBuilder::Secret(id) => {
                    _ = client.send(&FromClient::Secret(build.secrets.get(&id).cloned())).await?
                }
                FromBuilder::Login(registry) => {
                    _ = client
                        .send(&FromClient::Login(login(&build.docker_config, &registry)))
                        .await?
                }
            }
        }
    })
}

struct Client<'a> {
    frames: Framed<BoxedStream, LengthDelimitedCodec>,
    build: &'a LocalBuild,
    /// The paths of the last list.
    listed: Vec<PathBuf>,
}

impl Client<'_> {
    /// Returns whether the builder still listens.
    async fn send(&mut self, message: &FromClient) -> BuildResult<bool> {
        match self.frames.feed(encode(message)?).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Err(BuildError::new(
                "the Dockerfile, its arguments or a secret is larger than 8 MiB",
            )),
            sent => Ok(sent.is_ok()),
        }
    }

    async fn send_list(&mut self, name: &str, paths: &BTreeSet<String>) -> BuildResult<()> {
        let directory = self.build.directories.get(name);
        let directory =
            directory.ok_or_else(|| BuildError::new(format!("context {name} not found")))?;
        let ignored = match self.build.ignored.clone().filter(|_| name == MAIN_CONTEXT) {
            Some(text) => text,
            None => read_ignore_file(&directory.join(".dockerignore"))?,
        };
        let ignored = Patterns::of_ignore_file(&ignored)
            .map_err(|why| BuildError::new(format!(".dockerignore: {why}")))?;

        let entries: Vec<ContextEntry>;
        (self.listed, entries) = list(directory, paths, &ignored)?.into_iter().unzip();
        for part in entries.chunks(ENTRIES_PER_MESSAGE) {
            self.send(&FromClient::Entries(part.to_vec())).await?;
        }

        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let order = &self.build.order;
        let purpose = order.repository.clone().or_else(|| Some(order.names.first()?.name()));
        let purpose = purpose.map(|name| format!(", for {name}")).unwrap_or_default();
        let identity = match self.build.is_temporary {
            true => format!("the context {name:?}{purpose}"),
            false => format!("{host}:{}{purpose}", fs::canonicalize(directory)?.display()),
        };
        self.send(&FromClient::Listed(identity)).await.map(drop)
    }

    async fn send_files(&mut self, positions: &[u32]) -> BuildResult<()> {
        for position in positions {
            let path = self.listed.get(*position as usize).cloned();
            let path = path
                .ok_or_else(|| BuildError::new("the builder wants a file that was not listed"))?;
            let failed = |error| BuildError::new(format!("read {}: {error}", path.display()));

            let file = File::open(&path).map_err(failed)?;
            loop {
                let mut data = Vec::new();
                let length = (&file).take(CHUNK_BYTES).read_to_end(&mut data).map_err(failed)?;
                if !self.send(&FromClient::Data(*position, data.into())).await? {
                    return Ok(());
                }
                if length == 0 {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn read_ignore_file(path: &Path) -> BuildResult<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(BuildError::new(format!("read {}: {error}", path.display()))),
    }
}

/// A `config.json` with only the login of this registry, if there is one.
fn login(config: &Value, registry: &str) -> Option<String> {
    let is_wanted = |key: &str| {
        let host = key.rsplit("://").next().and_then(|rest| rest.split('/').next());
        host == Some(registry) || (registry == "docker.io" && host == Some("index.docker.io"))
    };
    let (key, login) = config["auths"].as_object()?.iter().find(|(key, _)| is_wanted(key))?;
    // A helper has the password of an empty one.
    login
        .as_object()
        .filter(|login| !login.is_empty())
        .map(|login| json!({"auths": {key: login}}).to_string())
}
