//! Decides which cluster a command is for. docs/reference/client.md lists the order.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::contexts::Contexts;
use super::kubeconfig::{ClusterContext, Kubeconfig};
use super::pin::pinned_context;
use crate::cli::ClusterChoice;
use crate::output;

/// Where this computer has clusters.
#[derive(Clone, Default)]
pub(super) struct ClusterSources {
    /// Whether this is root on a node. Its daemon may be down, which must not lead elsewhere.
    pub owns_node: bool,
    /// Whether the command line has `--run-dir`, which comes before the files in the home directory.
    pub names_daemon: bool,
    /// The existing files of `$KUBECONFIG`, if that is set.
    pub listed: Option<Vec<PathBuf>>,
    /// Pontoon's own file.
    pub own: Option<PathBuf>,
    /// `~/.kube/config`, if it exists.
    pub of_kubectl: Option<PathBuf>,
}

impl ClusterSources {
    pub(super) fn of_process() -> Self {
        let listed = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty());
        let of_kubectl = std::env::home_dir().map(|home| home.join(".kube").join("config"));
        Self {
            owns_node: false,
            names_daemon: false,
            listed: listed
                .map(|list| std::env::split_paths(&list).filter(|path| path.is_file()).collect()),
            own: Contexts::path().ok(),
            of_kubectl: of_kubectl.filter(|path| path.is_file()),
        }
    }

    /// The context for these options; `None` leaves only this node's daemon.
    pub(super) fn choose(&self, choice: &ClusterChoice) -> anyhow::Result<Option<ClusterContext>> {
        self.choose_with_pin(choice, || local_pin(choice))
    }

    /// Fails if the `x-context` that a manager reports leads elsewhere than to the `chosen` context.
    pub(super) fn check_pin(
        &self,
        choice: &ClusterChoice,
        chosen: Option<&str>,
        pin: &str,
    ) -> anyhow::Result<()> {
        // An option such as --context also overrides a pin that cannot be read.
        let used_pin = local_pin(choice).ok().flatten().unwrap_or_default();
        // This pin has made the choice, and any warning about it is already printed.
        if used_pin == pin {
            return Ok(());
        }
        if pin.is_empty() {
            let without_pin = self.choose_with_pin(choice, || Ok(None));
            ensure!(
                without_pin.is_ok_and(|context| context.map(|it| it.name).as_deref() == chosen),
                "can't tell which cluster to use, so nothing was changed. Your project sets \
                 `x-context: {used_pin}`, but the files in COMPOSE_FILE don't. Choose a cluster \
                 with --context"
            );
            return Ok(());
        }

        let wanted = self.choose_with_pin(choice, || Ok(Some(pin.to_owned())))?;
        ensure!(
            wanted.map(|context| context.name).as_deref() == chosen,
            "this command is connected to {}, but your Compose files set `x-context: {pin}`, so \
             nothing was changed. Try again with `--context {pin}`",
            chosen.unwrap_or("this node")
        );
        Ok(())
    }

    fn choose_with_pin(
        &self,
        choice: &ClusterChoice,
        pin: impl FnOnce() -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<Option<ClusterContext>> {
        if let Some(path) = &choice.kubeconfig {
            return context_in(std::slice::from_ref(path), choice.context.as_deref()).map(Some);
        }

        let own = self.own_contexts()?;
        if let Some(name) = &choice.context {
            return self.find(&own, name)?.map_or_else(|| own.get(name), Ok).map(Some);
        }

        let is_logged_in = !own.names().is_empty();
        let may_leave_node = is_logged_in && choice.project.is_some();
        if (self.owns_node && !may_leave_node) || (self.names_daemon && self.listed.is_none()) {
            return Ok(None);
        }
        if let Some(name) = pin()? {
            if let Some(context) = self.find(&own, &name)? {
                return Ok(Some(context));
            }
            ensure!(
                !is_logged_in || self.owns_node,
                "the project has `x-context: {name}`, but this computer has no such context; run \
                 `pontoon login USER@SERVER --name {name}`, or choose another with --context"
            );
            output::note(&format!(
                "warning: the project's `x-context: {name}` doesn't match any context on this \
                 computer"
            ));
        }

        if self.owns_node {
            return Ok(None);
        }
        if is_logged_in && self.listed.is_none() {
            let Some(name) = own.current() else {
                bail!("no context is selected; choose one with `pontoon context use NAME`");
            };
            return own.get(name).map(Some);
        }
        let files = self.kubectl_files();
        (!files.is_empty()).then(|| context_in(files, None)).transpose()
    }

    pub(super) fn own_contexts(&self) -> anyhow::Result<Contexts> {
        Ok(self.own.as_deref().map(Contexts::read).transpose()?.unwrap_or_default())
    }

    fn find(&self, own: &Contexts, name: &str) -> anyhow::Result<Option<ClusterContext>> {
        let is_own = own.names().contains(&name);
        let files = self.kubectl_files();
        if (self.listed.is_some() || !is_own) && Kubeconfig::read(files)?.has_context(name) {
            return context_in(files, Some(name)).map(Some);
        }
        is_own.then(|| own.get(name)).transpose()
    }

    fn kubectl_files(&self) -> &[PathBuf] {
        self.listed.as_deref().unwrap_or(self.of_kubectl.as_slice())
    }
}

fn local_pin(choice: &ClusterChoice) -> anyhow::Result<Option<String>> {
    pinned_context(choice.project.as_deref().unwrap_or(Path::new(".")))
}

fn context_in(files: &[PathBuf], name: Option<&str>) -> anyhow::Result<ClusterContext> {
    Kubeconfig::read(files).and_then(|config| config.context(name)).context("use the kubeconfig")
}

#[cfg(test)]
mod tests;
