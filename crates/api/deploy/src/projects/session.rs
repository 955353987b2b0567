//! The files, repositories and builds of one order.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use pontoon_build_wire::{BuildSummary, LocalBuild, ProjectClient};
use pontoon_compose::{ProjectOptions, pinned_context};
use pontoon_git::{GitCommit, GitRequest};
use pontoon_stack_types::StackVersion;
use pontoon_stack_types::requests::ProjectChoice;
use pontoon_stacks::{
    Checkout, ClientTree, DataOptions, SourceBuilder, SourceTree, build_checkout,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::caller::Caller;

const PATH_BYTES_MAX: usize = 4095;

pub(super) struct Session {
    pub caller: Caller,
    pub client: ProjectClient,
}

/// Reads an order, or a part of it.
pub(super) fn parse<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    // By reference, like the codecs, because each kind of source compiles its own decoder.
    T::deserialize(&value).map_err(|why| {
        format!(
            "the manager cannot read the request ({why}); if the manager is older than your CLI, \
             upgrade the cluster with `pontoon upgrade`"
        )
    })
}

impl Session {
    /// The only way to a client's paths, which mean nothing on this computer.
    pub(super) async fn open(
        &self,
        project: ProjectChoice,
    ) -> Result<(SourceTree, ProjectOptions), String> {
        let ProjectChoice { directory, files, env_files, profiles } = project;
        if !Path::new(&directory).is_absolute() || directory.len() > PATH_BYTES_MAX {
            return Err(format!(
                "the project directory must be an absolute path of at most {PATH_BYTES_MAX} bytes"
            ));
        }

        let paths = |all: Vec<String>| all.into_iter().map(PathBuf::from).collect();
        let options = ProjectOptions {
            directory: directory.into(),
            files: paths(files),
            env_files: paths(env_files),
            profiles,
            name: Some(self.caller.stack.name.clone()).filter(|name| !name.is_empty()),
            ..ProjectOptions::default()
        };
        let tree = ClientTree::open(self.client.clone()).await?;
        Ok((SourceTree::Client(Arc::new(tree)), options))
    }

    /// Opens a stack's project. The client first confirms the `x-context` of the files that are
    /// loaded with the settings of `earlier`.
    pub(super) async fn open_project(
        &self,
        project: ProjectChoice,
        earlier: &StackVersion,
    ) -> Result<(SourceTree, ProjectOptions), String> {
        let (tree, options) = self.open(project).await?;
        let earlier = earlier.clone();
        let context =
            tree.load(&options, move |options, tree| Ok(pinned_context(options, tree, &earlier)));
        if let Some(name) = context.await? {
            self.client.confirm_context(name).await.map_err(|error| error.to_string())?;
        }
        Ok((tree, options))
    }

    /// Fetches a repository with its files.
    pub(super) async fn fetch(&self, request: GitRequest) -> Result<(GitCommit, Checkout), String> {
        let request = GitRequest { wants_files: true, ..request };
        self.caller.fetch(request).await.map_err(|error| error.message)
    }
}

/// Builds from the client's directories.
pub(super) struct ClientBuilder<'s> {
    pub session: &'s Session,
    pub ignores_cache: bool,
    pub pulls: bool,
    pub overwrite: Vec<String>,
}

impl SourceBuilder for ClientBuilder<'_> {
    fn data_options(&self) -> DataOptions {
        let may_take_over = self.session.caller.user.is_master();
        DataOptions {
            overwrite: self.overwrite.clone(),
            may_take_over,
            ..self.session.caller.data_options()
        }
    }

    fn note(&mut self, text: &str) {
        self.session.client.note(text);
    }

    fn build(&mut self, mut build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        build.order.ignores_cache |= self.ignores_cache;
        build.order.pulls |= self.pulls;
        let Session { caller, client } = self.session;
        Box::pin(async move {
            let server = caller.build_server()?;
            let (sender, served) = oneshot::channel();
            let serve = |stream| server(stream).map(|result| drop(sender.send(result)));
            let built = client.build(build, serve).await?;
            // The builder's own summary also has the base images.
            Ok(served.await.ok().and_then(Result::ok).unwrap_or(built))
        })
    }
}

/// Builds from a repository that this manager has fetched.
pub(super) struct CheckoutBuilder<'s>(pub &'s Session);

impl SourceBuilder for CheckoutBuilder<'_> {
    fn data_options(&self) -> DataOptions {
        self.0.caller.data_options()
    }

    fn note(&mut self, text: &str) {
        self.0.client.note(text);
    }

    fn build(&mut self, build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        let (server, client) = (self.0.caller.build_server(), self.0.client.clone());
        let log =
            move |text: &str| text.trim_matches('\n').lines().for_each(|line| client.note(line));
        match server {
            Ok(server) => Box::pin(
                build_checkout(build, server, log)
                    .map(|(built, served)| built.map(|built| served.unwrap_or(built))),
            ),
            Err(why) => Box::pin(std::future::ready(Err(why))),
        }
    }
}
