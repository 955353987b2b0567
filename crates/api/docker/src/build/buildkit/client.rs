//! Gives a build what it asks of a client that has a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_builder::{BuildClient, BuildContext, BuildError, BuildResult, StepReporter};
use pontoon_dockerfile::{MAIN_CONTEXT, Patterns};
use pontoon_image::{ImageReference, Keychain};

use super::files::Transfer;
use super::session::Session;
use crate::build::missing_dockerfile;
use crate::server::DockerServer;

/// The directories under which a client serves the main context and the Dockerfile.
const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";
const IGNORE_FILE: &str = ".dockerignore";

/// Where a client has its files.
#[derive(Default)]
pub(in crate::build) struct ContextOptions {
    /// Of the Dockerfile; empty for the default.
    pub filename: String,
    pub target: String,
    /// The directories that another session serves, with its ID. The targets of `bake` share one.
    pub sessions: BTreeMap<String, String>,
    /// The path of the upload, if the main context is an archive.
    pub upload: Option<String>,
    /// Whether the Dockerfile is not in that archive.
    pub has_own_dockerfile: bool,
}

pub(in crate::build) struct SessionClient {
    server: DockerServer,
    session: String,
    options: ContextOptions,
    uploaded: Option<Arc<BuildContext>>,
    /// The content of `DOCKERFILE.dockerignore`, which replaces that of the main context.
    ignored: Option<String>,
    /// Whether the archive, or the Dockerfile's directory, has `DOCKERFILE.rego`.
    pub has_policy_file: bool,
}

impl SessionClient {
    /// Returns the Dockerfile, too.
    pub(in crate::build) async fn open(
        server: &DockerServer,
        session: &str,
        options: ContextOptions,
    ) -> BuildResult<(Self, String)> {
        let name = if options.filename.is_empty() {
            "Dockerfile".to_owned()
        } else {
            options.filename.clone()
        };
        let mut client = Self {
            server: server.clone(),
            session: session.to_owned(),
            options,
            uploaded: None,
            ignored: None,
            has_policy_file: false,
        };
        if let Some(path) = &client.options.upload {
            let archive = client.session(CONTEXT).await?.upload(path).await?;
            client.uploaded = Some(Arc::new(server.builder.unpack_context(archive).await?));
        }

        let ignore_file = format!("{name}{IGNORE_FILE}");
        let policy_file = format!("{name}.rego");
        let files = match client.uploaded.clone().filter(|_| !client.options.has_own_dockerfile) {
            Some(uploaded) => uploaded,
            None => {
                let paths =
                    [name.clone(), ignore_file.clone(), name.to_lowercase(), policy_file.clone()];
                client.few_files(DOCKERFILE, &paths).await?
            }
        };
        for files in client.uploaded.iter().chain([&files]) {
            client.has_policy_file |= files.read_text(&policy_file)?.is_some();
        }
        client.ignored = files.read_text(&ignore_file)?;
        Ok((client, files.read_dockerfile(&name)?.ok_or_else(|| missing_dockerfile(&name))?))
    }

    /// The session that serves a directory. The empty name gives that of the build.
    async fn session(&self, directory: &str) -> BuildResult<Arc<Session>> {
        let id = self.options.sessions.get(directory).unwrap_or(&self.session);
        let session = self.server.buildkit.sessions.get(id).await;
        session.ok_or_else(|| {
            BuildError::new("the client has no session, on which it would send its files")
        })
    }

    async fn few_files(&self, directory: &str, paths: &[String]) -> BuildResult<Arc<BuildContext>> {
        let transfer = Transfer { directory, paths, excluded: &[], purpose: "", step: None };
        transfer.receive(&self.server.builder, &*self.session(directory).await?).await
    }

    async fn receive(
        &self,
        name: &str,
        paths: &BTreeSet<String>,
        step: &StepReporter,
    ) -> BuildResult<Arc<BuildContext>> {
        let is_main = name == MAIN_CONTEXT;
        if let Some(uploaded) = self.uploaded.clone().filter(|_| is_main) {
            return Ok(uploaded);
        }

        let directory = if is_main { CONTEXT } else { name };
        let ignored = match self.ignored.clone().filter(|_| is_main) {
            Some(text) => text,
            None => self
                .few_files(directory, &[IGNORE_FILE.to_owned()])
                .await?
                .read_text(IGNORE_FILE)?
                .unwrap_or_default(),
        };
        let ignored = Patterns::of_ignore_file(&ignored)
            .map_err(|why| BuildError::new(format!("{IGNORE_FILE}: {why}")))?;

        let paths: Vec<String> = paths.iter().filter(|_| !paths.contains("")).cloned().collect();
        let purpose = format!("{} {}", self.options.filename, self.options.target);
        let transfer = Transfer {
            directory,
            paths: &paths,
            excluded: ignored.texts(),
            purpose: &purpose,
            step: Some(step),
        };
        transfer.receive(&self.server.builder, &*self.session(directory).await?).await
    }
}

impl BuildClient for SessionClient {
    fn context<'a>(
        &'a self,
        name: &'a str,
        paths: &'a BTreeSet<String>,
        step: &'a StepReporter,
    ) -> BoxFuture<'a, BuildResult<Arc<BuildContext>>> {
        Box::pin(self.receive(name, paths, step))
    }

    fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, BuildResult<Option<Vec<u8>>>> {
        Box::pin(async move { self.session("").await?.secret(id).await })
    }

    fn keychain<'a>(&'a self, image: &'a ImageReference) -> BoxFuture<'a, BuildResult<Keychain>> {
        Box::pin(async move {
            let (registry, mut keychain) =
                (image.registry().unwrap_or_default(), Keychain::default());
            if let Some(credentials) = self.session("").await?.credentials(registry).await? {
                keychain.add(registry, credentials);
            }
            Ok(keychain)
        })
    }
}
