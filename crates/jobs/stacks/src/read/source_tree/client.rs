//! The files and variables of a client, as far as it has sent them.
//!
//! A load never waits for the client, because it has one of the manager's few turns. It takes what
//! it lacks for missing, and is repeated once that has arrived. Only a load that has lacked nothing
//! counts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_build_wire::{COMPOSE_VARIABLES, ProjectClient};
use pontoon_compose::{DetailedListing, ProjectFiles, VariableLookups, copied_entries};
use pontoon_model::docker::CopiedEntries;

/// A client cuts off a longer file.
const FILE_BYTES_MAX: usize = 4 << 20;

pub struct ClientTree {
    pub(crate) client: ProjectClient,
    lookups: VariableLookups,
    /// The variables that the client was asked for, with their values if they are set.
    variables: Mutex<BTreeMap<String, Option<String>>>,
    /// The directories that services bind.
    listed: Mutex<BTreeSet<PathBuf>>,
}

impl ClientTree {
    /// Asks for the variables that choose a project's files.
    ///
    /// # Errors
    /// If the client does not answer.
    pub async fn open(client: ProjectClient) -> Result<Self, String> {
        let lookups = Arc::new(Mutex::new(COMPOSE_VARIABLES.map(str::to_owned).into()));
        let tree = Self { client, lookups, variables: Mutex::default(), listed: Mutex::default() };
        tree.fetch_missing().await?;
        Ok(tree)
    }

    pub(crate) fn environment(&self) -> BTreeMap<String, String> {
        let variables = self.variables.lock();
        variables.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect()
    }

    fn missing_variables(&self) -> BTreeSet<String> {
        let known = self.variables.lock();
        self.lookups.lock().iter().filter(|name| !known.contains_key(*name)).cloned().collect()
    }

    /// Whether the last load has lacked nothing.
    pub(crate) fn is_complete(&self) -> bool {
        !self.client.has_missing() && self.missing_variables().is_empty()
    }

    pub(crate) async fn fetch_missing(&self) -> Result<(), String> {
        let failed = |error| format!("read the project: {error}");
        let names = self.missing_variables();
        if names.is_empty() {
            return self.client.fetch_missing().await.map_err(failed);
        }

        // With these variables, the paths may be others.
        self.client.forget_missing();
        let mut values = self.client.variables(names.clone()).await.map_err(failed)?;
        let answers = names.into_iter().map(|name| (name.clone(), values.remove(&name)));
        self.variables.lock().extend(answers);
        Ok(())
    }

    pub(crate) fn read_text(&self, path: &Path) -> io::Result<String> {
        let content = self.read(path)?;
        if content.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("it is larger than 4 MiB"));
        }
        pontoon_text::decode_commented(&content).map_err(io::Error::other)
    }

    fn is_listed(&self, path: &Path) -> bool {
        let listed = self.listed.lock();
        path.ancestors().skip(1).any(|directory| listed.contains(directory))
    }
}

fn missing_for_now(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::WouldBlock { ErrorKind::NotFound.into() } else { error }
}

impl ProjectFiles for ClientTree {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        // Only `-` is relative here.
        if path.is_relative() {
            return Err(io::Error::other("a stack cannot be deployed from standard input"));
        }

        match self.client.read(path) {
            // The load goes on, so that it asks for all files of the directory at once.
            Err(error) if error.kind() == ErrorKind::WouldBlock && self.is_listed(path) => {
                Ok(Vec::new())
            }
            content => content.map_err(missing_for_now),
        }
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        let listing = self.client.describe(path, skipped).map_err(missing_for_now)?;
        self.listed.lock().insert(path.to_owned());
        Ok(listing)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        self.client.entries(path, skipped).map(copied_entries).map_err(missing_for_now)
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.client.names(directory).map_err(missing_for_now)
    }

    fn lookups(&self) -> Option<VariableLookups> {
        Some(Arc::clone(&self.lookups))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use pontoon_build_wire::{LocalProject, ProjectScope, order_project};
    use pontoon_compose::{LocalFiles, ProjectOptions};
    use pontoon_model::stack::StackName;
    use pontoon_stack_types::StackVersion;
    use serde_json::{Value, json};

    use super::*;
    use crate::read::source_tree::SourceTree;

    const PAGES: usize = 100;

    fn snapshot(options: &ProjectOptions, files: &dyn ProjectFiles) -> Result<Value, String> {
        let environment = ["PATH", "OF_EARLIER_SHELL"].map(|name| (name.into(), "old".into()));
        let earlier = StackVersion { environment: environment.into(), ..StackVersion::default() };
        let stack = StackName::new("default", "shop");
        let loaded = pontoon_compose::snapshot(&stack, options, files, &earlier);
        loaded.map(|(_, version)| json!(version)).map_err(|why| why.to_string())
    }

    /// The version that a manager makes, and how often it has loaded the project.
    async fn of_client(
        scope: ProjectScope,
        options: &ProjectOptions,
    ) -> (Result<Value, String>, usize) {
        let (ours, theirs) = tokio::io::duplex(1024);
        let loads = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&loads);
        let manager = async {
            let (client, _) = ProjectClient::accept(Box::new(theirs)).await.unwrap();
            let tree =
                SourceTree::Client(Arc::new(ClientTree::open(client.clone()).await.unwrap()));
            let loading = tree.load(options, move |options, tree| {
                counter.fetch_add(1, Ordering::Relaxed);
                snapshot(options, tree)
            });
            client.finish(loading.await).await;
        };

        let (mut project, mut report) = (LocalProject::new(scope), drop);
        let ordering = order_project(Box::new(ours), &Value::Null, None, &mut project, &mut report);
        let (version, ()) = tokio::join!(ordering, manager);
        (version, loads.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn the_early_answers_are_enough_for_the_name_of_a_usual_project() {
        let compose = "name: ${PONTOON_TEST_UNSET:-named}\nservices: {web: {image: a}}";
        for (file, expected) in [
            (("compose.yaml", compose), "named"),
            (("docker-compose.yml", "services: {}"), "shop"),
            (("Dockerfile", "FROM a"), "shop"),
            (("package.json", "{}"), "shop"),
        ] {
            let top = tempfile::tempdir().unwrap();
            let directory = top.path().join("shop");
            std::fs::create_dir(&directory).unwrap();
            for (name, text) in [file, (".env", "A=1")] {
                std::fs::write(directory.join(name), text).unwrap();
            }
            let mut scope = ProjectScope::default();
            let directory = scope.allow_project(&directory).unwrap();

            let client = ProjectClient::absent(LocalProject::new(scope).early_answers(&directory));
            let tree = SourceTree::Client(Arc::new(ClientTree::open(client).await.unwrap()));
            let options = ProjectOptions { directory: directory.into(), ..Default::default() };
            let name = tree.load(&options, |options, tree| {
                drop(pontoon_compose::pinned_context(options, tree, &StackVersion::default()));
                pontoon_compose::kept_name(options, tree).map_err(|why| why.to_string())
            });
            assert_eq!(name.await.as_deref(), Ok(expected), "{}", file.0);
        }
    }

    #[tokio::test]
    async fn a_version_is_that_of_the_clients_files_and_never_of_the_managers() {
        let top = tempfile::tempdir().unwrap();
        let directory = top.path().canonicalize().unwrap().join("shop");
        std::fs::create_dir_all(directory.join("site")).unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.join(name), text).unwrap();
        write("compose.yaml", "include: [web.yaml]");
        write(".env", "STAGE=live");
        write("../live.env", "A=$OF_EARLIER_SHELL");
        write(
            "web.yaml",
            "services: {web: {image: a, env_file: ../$STAGE.env, environment: [PATH], \
             volumes: ['./site:/site']}}",
        );
        (0..PAGES).for_each(|page| write(&format!("site/{page}"), "page"));

        let mut scope = ProjectScope::default();
        scope.allow(&directory).unwrap();
        let mut options = ProjectOptions { directory, ..ProjectOptions::default() };
        let refusal = of_client(scope.clone(), &options).await.0.unwrap_err();
        assert!(refusal.contains("--allow-path"), "{refusal}");

        scope.allow(top.path()).unwrap();
        let (version, loads) = of_client(scope, &options).await;
        options.environment = std::env::vars().collect();
        assert_eq!(version.unwrap(), snapshot(&options, &LocalFiles).unwrap());
        assert!(loads < PAGES / 5, "{loads}");
    }
}
