//! The requests of `pontoon db`, with their progress and confirmations.

use std::fmt;

use anyhow::{Context, anyhow, bail, ensure};
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_admin_types::databases::{
    CommandRequest, DATABASES_PATH, DatabaseAction, DatabaseCommand, DatabaseOutcome,
    DatabaseReport, DatabaseRequest, DatabaseTool,
};
use pontoon_http::full;
use pontoon_model::stack::StackName;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::advice::Advice;
use crate::cli::{Confirm, Decision, OutputFormat, Question};
use crate::client::{DaemonClient, error_for_status, request, suggest_namespace};
use crate::command::transfer::with_options;
use crate::{output, terminal};

const LINE_BYTES_MAX: usize = 1 << 20;
const MAY_FINISH: &str = "the command may still finish in the cluster, so check `pontoon \
                          operations` and `pontoon db ls` before you try again";

/// The user has pressed Ctrl-C.
#[derive(Debug)]
pub(super) struct Interrupted;

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("interrupted")
    }
}

impl std::error::Error for Interrupted {}

/// Drops the work at Ctrl-C. After the first call, Ctrl-C no longer ends the process, so every later
/// wait has to use this too.
pub(super) async fn interruptible<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        () = terminal::interrupted() => Err(Interrupted.into()),
        result = work => result,
    }
}

/// The databases of one stack, which may not exist yet.
pub(super) struct DatabaseClient {
    pub cluster: DaemonClient,
    pub stack: StackName,
    /// Whether the stack comes from the directory alone.
    pub is_implied: bool,
    pub advice: Advice,
    pub output: OutputFormat,
    /// Whether the user has passed `--node-is-off`.
    pub node_is_off: bool,
}

impl DatabaseClient {
    fn path(&self, request: &str) -> String {
        let StackName { namespace, name } = self.stack.clone();
        let options = [("namespace", Some(namespace)), ("stack", Some(name))];
        with_options(format!("{DATABASES_PATH}/{request}"), &options)
    }

    /// An empty stack name lists all stacks.
    pub(super) async fn list(&self, namespace: Option<&str>) -> anyhow::Result<Value> {
        let stack = Some(self.stack.name.clone()).filter(|name| !name.is_empty());
        let options = [("namespace", namespace.map(str::to_owned)), ("stack", stack)];
        let list = self.cluster.get(&with_options(DATABASES_PATH.to_owned(), &options)).await;
        list.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        suggest_namespace(&self.stack.namespace, error)
    }

    /// Asks how to run one of the engine's tools.
    pub(super) async fn command(
        &self,
        database: Option<String>,
        tool: DatabaseTool,
    ) -> anyhow::Result<DatabaseCommand> {
        let (path, body) = (self.path("command"), CommandRequest { database, tool });
        let command = interruptible(self.cluster.post_as::<DatabaseCommand>(&path, &body)).await;
        command.map(|command| command.known).map_err(|error| self.explain(error))
    }

    /// Makes a change. If it's destructive, first shows what it loses, even with `--yes`. Returns
    /// `None` after a dry run.
    pub(super) async fn change(
        &self,
        database: Option<String>,
        action: DatabaseAction,
        confirm: Confirm,
    ) -> anyhow::Result<Option<DatabaseOutcome>> {
        let node_is_off = self.node_is_off;
        let request = DatabaseRequest { database, action, is_confirmed: false, node_is_off };
        let report = match &request.action {
            _ if confirm.dry_run => self.plan(&request).await?,
            // No data is lost, so the manager doesn't ask.
            DatabaseAction::Detach => DatabaseReport::Confirm(format!(
                "This removes the login to {}, and restarts the app without its URL.",
                request.database.as_deref().unwrap_or("the attached database")
            )),
            _ => self.submit(&request).await?,
        };
        let DatabaseReport::Confirm(effect) = report else { return outcome(report).map(Some) };

        let effect = format!("Stack: {}\n{}", self.stack.argument(), self.advice.complete(&effect));
        let question = match request.action {
            DatabaseAction::Set { .. } => Question::undoable(effect),
            // The manager only asks if the standby wouldn't protect everything.
            DatabaseAction::AddStandby { .. } => Question::permanent(effect),
            DatabaseAction::Detach | DatabaseAction::RemoveStandby => {
                Question::undoable(effect).implied(self.is_implied)
            }
            // Even where `db undo` brings data back, the writes in between are lost.
            _ => Question::permanent(effect),
        };
        if self.ask(confirm, question).await?.is_dry_run() {
            return Ok(None);
        }
        self.change_confirmed(request.database, request.action).await.map(Some)
    }

    /// Has the manager check and describe a change.
    async fn plan(&self, request: &DatabaseRequest) -> anyhow::Result<DatabaseReport> {
        let response = interruptible(self.send("plan", request)).await?;
        if response.status() != StatusCode::BAD_REQUEST {
            return interruptible(self.read(response)).await;
        }
        // An older manager has no such request, but never carries out an unconfirmed `db set`.
        if matches!(request.action, DatabaseAction::Set { .. }) {
            return self.submit(request).await;
        }
        let refusal = self.read(response).await;
        refusal.context("the manager refused the dry run; if it's older than this CLI, upgrade it")
    }

    async fn ask(&self, confirm: Confirm, question: Question) -> anyhow::Result<Decision> {
        let output = self.output;
        let (sender, receiver) = oneshot::channel();
        // A read can't be canceled, and the runtime would wait for a thread of its own.
        std::thread::spawn(move || drop(sender.send(confirm.ask(output, &question))));
        interruptible(async { receiver.await? }).await
    }

    pub(super) async fn change_confirmed(
        &self,
        database: Option<String>,
        action: DatabaseAction,
    ) -> anyhow::Result<DatabaseOutcome> {
        let node_is_off = self.node_is_off;
        let request = DatabaseRequest { database, action, is_confirmed: true, node_is_off };
        outcome(self.submit(&request).await?)
    }

    async fn send(
        &self,
        route: &str,
        body: &DatabaseRequest,
    ) -> anyhow::Result<Response<Incoming>> {
        let mut sent = request(Method::POST, &self.path(route), full(json!(body).to_string()))?;
        let content_type = HeaderValue::from_static("application/json");
        sent.headers_mut().insert(header::CONTENT_TYPE, content_type);
        self.cluster.send(sent).await
    }

    /// Returns the last report.
    async fn read(&self, response: Response<Incoming>) -> anyhow::Result<DatabaseReport> {
        let response = error_for_status(response).await.map_err(|error| self.explain(error))?;
        follow(response.into_body()).await
    }

    async fn submit(&self, body: &DatabaseRequest) -> anyhow::Result<DatabaseReport> {
        let result = interruptible(async { self.read(self.send("change", body).await?).await });
        match result.await {
            Err(error) if error.is::<Interrupted>() => {
                Err(anyhow!(MAY_FINISH).context(Interrupted))
            }
            result => result,
        }
    }

    /// Like [`Self::change`], and prints the outcome.
    pub(super) async fn change_and_print(
        &self,
        database: Option<String>,
        action: DatabaseAction,
        confirm: Confirm,
    ) -> anyhow::Result<()> {
        let outcome = self.change(database, action, confirm).await?;
        outcome.map_or(Ok(()), |outcome| self.print(&outcome))
    }

    pub(super) fn print(&self, outcome: &DatabaseOutcome) -> anyhow::Result<()> {
        output::print_result(self.output, &json!(outcome), &self.advice.complete(&outcome.message))
    }
}

fn outcome(report: DatabaseReport) -> anyhow::Result<DatabaseOutcome> {
    match report {
        DatabaseReport::Done(outcome) => Ok(outcome),
        DatabaseReport::Failed(text)
        | DatabaseReport::Confirm(text)
        | DatabaseReport::Progress(text) => Err(anyhow!(text)),
    }
}

/// Prints progress reports until another report ends the response.
async fn follow(mut body: Incoming) -> anyhow::Result<DatabaseReport> {
    let spinner = output::spinner("");
    let mut buffer = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        if let Ok(data) = frame.into_data() {
            buffer.extend_from_slice(&data);
        }
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line = Vec::from_iter(buffer.drain(..=end));
            // Empty lines keep the connection open.
            if line.trim_ascii().is_empty() {
                continue;
            }
            match serde_json::from_slice(&line).context("read the manager's response")? {
                DatabaseReport::Progress(text) => spinner.note(&text),
                report => return Ok(report),
            }
        }
        ensure!(buffer.len() <= LINE_BYTES_MAX, "the manager's response is too long");
    }
    bail!("lost the connection to the manager; {MAY_FINISH}")
}
