//! Sends orders about a project to a manager, which asks for the files that it needs.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use http::Method;
use pontoon_build_wire::{
    AnsweredOrder, EARLY_ANSWERS_HEADER, EarlyAnswers, LocalProject, PLAIN_ORDER_TYPE,
    PROJECT_PROTOCOL, PlainResult, ProjectScope,
};
use pontoon_http::percent::encode;
use pontoon_model::stack::StackName;
use pontoon_stack_types::requests::{NameOrder, PROJECTS_PATH, ProjectChoice, ProjectOrder};
use serde_json::Value;

use super::build;
use crate::client::{DaemonClient, is_not_found, suggest_namespace};
use crate::output;

fn explain(namespace: &str, error: anyhow::Error) -> anyhow::Error {
    if is_not_found(&error) {
        return anyhow::anyhow!(
            "the manager is too old for this command; upgrade it with `pontoon upgrade`, or use \
             the CLI version that matches the manager"
        );
    }
    suggest_namespace(namespace, error)
}

pub(super) fn path(kind: &str, stack: &StackName) -> String {
    let (namespace, name) = (encode(&stack.namespace), encode(&stack.name));
    format!("{PROJECTS_PATH}{kind}?namespace={namespace}&stack={name}")
}

/// Reads the manager's list of `templates` or `problems`. An empty part of the name means all.
pub(super) async fn list(
    cluster: &DaemonClient,
    kind: &str,
    stack: &StackName,
) -> anyhow::Result<Value> {
    cluster.get(&path(kind, stack)).await.map_err(|error| explain(&stack.namespace, error))
}

/// What the manager may read of this computer, for one or more orders.
pub(super) struct SharedFiles<'c> {
    cluster: &'c DaemonClient,
    pub local: LocalProject,
    /// The directory whose default files the cluster has already got for the stack's name. Only
    /// those go with later orders, whose stored settings may choose other files.
    sent_directory: Option<String>,
}

impl<'c> SharedFiles<'c> {
    pub(super) fn new(cluster: &'c DaemonClient, scope: ProjectScope) -> Self {
        let mut files = Self { cluster, local: LocalProject::new(scope), sent_directory: None };
        files.check_context(true);
        files
    }

    /// Sets whether the next orders end if the project's `x-context` leads to another cluster.
    pub(super) fn check_context(&mut self, is_checked: bool) {
        let client = self.cluster.clone();
        let mut accepted = None;
        self.local.set_context_check(move |pin| {
            // Each order reports the pin, and one warning about it is enough.
            if is_checked && accepted.as_deref() != Some(pin) {
                client.check_pin(pin).map_err(|error| io::Error::other(format!("{error:#}")))?;
                accepted = Some(pin.to_owned());
            }
            Ok(())
        });
    }

    pub(super) fn none(cluster: &'c DaemonClient) -> Self {
        Self::new(cluster, ProjectScope::default())
    }

    pub(super) fn of(cluster: &'c DaemonClient, project: &Path) -> anyhow::Result<Self> {
        let mut files = Self::none(cluster);
        files.share(Some(project), &[])?;
        Ok(files)
    }

    /// Opens a project's directory or repository, and other paths, to the next orders. This node's
    /// own daemon may read any file, as it could without the client.
    pub(super) fn share(
        &mut self,
        project: Option<&Path>,
        others: &[PathBuf],
    ) -> anyhow::Result<()> {
        self.local.set_scope(match self.cluster.is_remote() {
            true => confined_scope(project, others)?,
            false => ProjectScope::unconfined(),
        });
        Ok(())
    }

    pub(super) async fn order<O: ProjectOrder>(
        &mut self,
        stack: &StackName,
        order: &O,
    ) -> anyhow::Result<O::Result> {
        let stream = self.cluster.upgrade(&path(O::KIND, stack), PROJECT_PROTOCOL).await;
        let (stream, headers) = stream.map_err(|error| explain(&stack.namespace, error))?;

        // A local daemon must ask for each file, because its questions decide what root's later
        // orders may read.
        let is_early = self.cluster.is_remote() && headers.contains_key(EARLY_ANSWERS_HEADER);
        let answers = is_early.then(|| self.early_answers());
        let order = serde_json::to_value(order)?;
        let result = build::order_project(stream, &order, answers, &mut self.local).await?;
        serde_json::from_value(result).context("read the manager's result")
    }

    /// Like [`Self::order`], for an order that only reads. It first tries a plain request.
    pub(super) async fn ask<O: ProjectOrder>(
        &mut self,
        stack: &StackName,
        order: &O,
    ) -> anyhow::Result<O::Result> {
        // A cluster that refuses the user must get no file, so a request without any goes first.
        let has_files = self.sent_directory.is_some() && self.cluster.is_remote();
        if has_files && self.send_plain(stack, order, EarlyAnswers::default()).await.is_err() {
            return self.order(stack, order).await;
        }
        let answers = self.early_answers();
        self.local.take_notes().iter().for_each(|note| output::note(note));

        // The manager may have questions, or only know streams. The stream also reports any error.
        match self.send_plain(stack, order, answers).await {
            Ok(Some(plain)) => serde_json::from_value(self.local.accept_result(plain)?)
                .context("read the manager's result"),
            Ok(None) | Err(_) => self.order(stack, order).await,
        }
    }

    async fn send_plain<O: ProjectOrder>(
        &self,
        stack: &StackName,
        order: &O,
        answers: EarlyAnswers,
    ) -> anyhow::Result<Option<PlainResult>> {
        let body = AnsweredOrder { order: serde_json::to_value(order)?, answers };
        let body = serde_json::to_value(body)?;
        let path = path(O::KIND, stack);
        let sent = self.cluster.call_with_type(Method::POST, &path, Some(&body), PLAIN_ORDER_TYPE);
        Ok(serde_json::from_value(sent.await?)?)
    }

    fn early_answers(&mut self) -> EarlyAnswers {
        let directory = self.sent_directory.as_deref();
        directory.map(|directory| self.local.early_answers(directory)).unwrap_or_default()
    }

    pub(super) async fn stack_name(
        &mut self,
        namespace: &str,
        project: ProjectChoice,
    ) -> anyhow::Result<String> {
        let stack = StackName::new(namespace, "");
        if !project.files.is_empty() || !project.env_files.is_empty() {
            return self.order(&stack, &NameOrder { project }).await;
        }
        self.sent_directory = Some(project.directory.clone());
        self.ask(&stack, &NameOrder { project }).await
    }
}

pub(super) fn confined_scope(
    project: Option<&Path>,
    others: &[PathBuf],
) -> anyhow::Result<ProjectScope> {
    let mut scope = ProjectScope::default();
    for path in others {
        scope.allow(path).with_context(|| format!("open {}", path.display()))?;
    }
    if let Some(path) = project {
        scope.allow_project(path).with_context(|| format!("open {}", path.display()))?;
    }
    Ok(scope)
}

/// The project in a directory, with its default files.
pub(super) fn in_directory(directory: &Path) -> anyhow::Result<ProjectChoice> {
    let place =
        directory.canonicalize().with_context(|| format!("open {}", directory.display()))?;
    let directory = pontoon_build_wire::wire_path(&place);
    Ok(ProjectChoice { directory, ..ProjectChoice::default() })
}

/// The name that `deploy` gives the stack of the working directory. The stack may not exist.
pub(super) async fn current_stack(
    cluster: &DaemonClient,
    namespace: &str,
) -> anyhow::Result<String> {
    let directory = Path::new(".");
    let mut files = SharedFiles::of(cluster, directory)?;
    files.stack_name(namespace, in_directory(directory)?).await
}
