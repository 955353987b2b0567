//! The client's side of the protocol. It reads files on the thread that polls it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use pontoon_dockerfile::{MAIN_CONTEXT, Patterns};
use pontoon_http::BoxedStream;

use super::directory::list;
use super::{BuildOrder, BuildSummary, FromBuilder, FromClient, ListedKind};
use crate::checkout::{Checkout, crlf_warning};
use crate::events::BuildEvent;
use crate::frames::{Connection, decode, encode};
use crate::logins::DockerLogins;
use crate::mentions::Mentions;
use crate::platform;
use crate::scope::is_git_config;

const CHUNK_BYTES: u64 = 256 << 10;
const ENTRIES_PER_MESSAGE: usize = 512;
const WARNINGS_MAX: usize = 10;
/// The step whose output has the client's own warnings.
const WARNING_STEP: u32 = u32::MAX;
pub(crate) const TOO_LARGE: &str = "the Dockerfile, its arguments or a secret is larger than 8 MiB";

/// A build with what the client has for it. The builder gets nothing else.
#[derive(Clone, Default)]
pub struct LocalBuild {
    pub order: BuildOrder,
    /// By the name of their context.
    pub directories: BTreeMap<String, PathBuf>,
    /// What replaces the `.dockerignore` of the main context.
    pub ignored: Option<String>,
    /// Patterns that follow those of a context's own list, by the name of the context.
    pub hidden: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub logins: DockerLogins,
    /// Set for a builder on another computer, which gets neither Git's configuration nor logins
    /// to registries that are not mentioned.
    pub confinement: Option<Mentions>,
    /// Whether the directories are in another place each time. They are then known by their names.
    pub is_temporary: bool,
}

impl LocalBuild {
    pub(crate) fn first_message(&self) -> FromClient {
        let named = self.directories.keys().filter(|name| *name != MAIN_CONTEXT);
        FromClient::Order(Box::new(self.order.clone()), named.cloned().collect())
    }
}

/// Has a builder build.
pub fn order_build<'a>(
    stream: BoxedStream,
    build: &'a LocalBuild,
    report: &'a mut (dyn FnMut(BuildEvent) + Send),
) -> BoxFuture<'a, Result<BuildSummary, String>> {
    Box::pin(async move {
        let mut connection = Connection::new(stream);
        let mut client = Client::new(&mut connection, build, report);
        client.send(&build.first_message()).await?;

        loop {
            let frame = client.connection.receive().await;
            let frame = frame.ok_or("the connection to the builder has ended")?;
            if let Some(summary) = client.answer(&frame).await? {
                return Ok(summary);
            }
        }
    })
}

/// Answers a builder.
pub(crate) struct Client<'a> {
    pub connection: &'a mut Connection,
    build: &'a LocalBuild,
    report: &'a mut (dyn FnMut(BuildEvent) + Send),
    /// The paths of the last list. Only regular files have one, since a symlink may lead anywhere.
    listed: Vec<Option<PathBuf>>,
    /// That of the last list.
    checkout: Checkout,
    warnings: BTreeSet<String>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(
        connection: &'a mut Connection,
        build: &'a LocalBuild,
        report: &'a mut (dyn FnMut(BuildEvent) + Send),
    ) -> Self {
        Self {
            connection,
            build,
            report,
            listed: Vec::new(),
            checkout: Checkout::default(),
            warnings: BTreeSet::new(),
        }
    }

    /// Acts on a message of the builder. Returns the image once it is built.
    pub(crate) async fn answer(&mut self, frame: &[u8]) -> Result<Option<BuildSummary>, String> {
        match decode(frame).map_err(|error| error.to_string())? {
            FromBuilder::Event(event) => (self.report)(event),
            FromBuilder::Result(result) => return result.map(Some),
            FromBuilder::List { directory, paths } => self.send_list(&directory, &paths).await?,
            FromBuilder::Send(positions) => self.send_files(&positions).await?,
            FromBuilder::Secret(id) => {
                self.send(&FromClient::Secret(self.build.secrets.get(&id).cloned())).await?;
            }
            FromBuilder::Login(registry) => {
                let login = self.login(&registry);
                self.send(&FromClient::Login(login)).await?;
            }
        }
        Ok(None)
    }

    /// Returns whether the builder still listens.
    async fn send(&mut self, message: &FromClient) -> Result<bool, String> {
        let frame = encode(message).map_err(|_| TOO_LARGE)?;
        Ok(self.connection.send(frame).await)
    }

    fn warn(&mut self, text: &str) {
        if self.warnings.len() < WARNINGS_MAX && self.warnings.insert(text.to_owned()) {
            self.tell(format!("warning: {text}"));
        }
    }

    fn tell(&mut self, line: String) {
        let bytes = (line + "\n").into();
        (self.report)(BuildEvent::Output { step: WARNING_STEP, is_stderr: true, bytes });
    }

    fn login(&mut self, registry: &str) -> Option<String> {
        let LocalBuild { logins, confinement, .. } = self.build;
        if confinement.as_ref().is_none_or(|mentions| mentions.has_registry(registry)) {
            let login = logins.config_for(registry)?;
            if confinement.is_some() {
                self.tell(format!("sending your login to {registry}, for this build"));
            }
            return Some(login);
        }

        if logins.lists(registry) {
            self.warn(&format!(
                "your login to {registry} is not sent, because the project does not name that \
                 registry; if the build needs it, use `pontoon registry login`"
            ));
        }
        None
    }

    async fn send_list(&mut self, name: &str, paths: &BTreeSet<String>) -> Result<(), String> {
        let directory = self.build.directories.get(name);
        let directory = directory.ok_or_else(|| format!("context {name} not found"))?;
        let ignored = match self.build.ignored.clone().filter(|_| name == MAIN_CONTEXT) {
            Some(text) => text,
            None => read_ignore_file(&directory.join(".dockerignore"))?,
        };
        let hidden = self.build.hidden.get(name).map_or("", String::as_str);
        let ignored = Patterns::of_ignore_file(&format!("{ignored}\n{hidden}"))
            .map_err(|why| format!(".dockerignore: {why}"))?;

        self.checkout = Checkout::of(directory);
        let mut entries = list(directory, paths, &ignored, &self.checkout)?;
        if self.build.confinement.is_some() {
            entries.retain(|(place, entry)| {
                entry.kind == ListedKind::Directory || !is_git_config(place)
            });
        }
        for part in entries.chunks(ENTRIES_PER_MESSAGE) {
            let part = part.iter().map(|(_, entry)| entry.clone()).collect();
            self.send(&FromClient::Entries(part)).await?;
        }
        self.listed = entries
            .into_iter()
            .map(|(place, entry)| matches!(entry.kind, ListedKind::File { .. }).then_some(place))
            .collect();

        let order = &self.build.order;
        let purpose = order.repository.clone().or_else(|| Some(order.names.first()?.name()));
        let purpose = purpose.map(|name| format!(", for {name}")).unwrap_or_default();
        let identity = match self.build.is_temporary {
            true => format!("the context {name:?}{purpose}"),
            false => {
                let place = fs::canonicalize(directory).map_err(|error| error.to_string())?;
                format!("{}:{}{purpose}", platform::host_name(), place.display())
            }
        };
        self.send(&FromClient::Listed(identity)).await.map(drop)
    }

    async fn send_files(&mut self, positions: &[u32]) -> Result<(), String> {
        for position in positions {
            let path = self.listed.get(*position as usize).cloned().flatten();
            let path = path.ok_or("the builder wants a file that was not listed")?;
            let failed = |error| format!("read {}: {error}", path.display());

            let mut file = self.checkout.open(&path).map_err(failed)?;
            for chunk in 0_u64.. {
                let mut data = Vec::new();
                let length =
                    (&mut file).take(CHUNK_BYTES).read_to_end(&mut data).map_err(failed)?;
                if chunk == 0
                    && let Some(warning) = crlf_warning(&path, &data)
                {
                    self.warn(&warning);
                }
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

fn read_ignore_file(path: &Path) -> Result<String, String> {
    match fs::read(path) {
        Ok(bytes) => pontoon_text::decode_commented(&bytes)
            .map_err(|error| format!("read {}: {error}", path.display())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("read {}: {error}", path.display())),
    }
}
