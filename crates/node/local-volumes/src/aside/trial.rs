//! Follows a verification container from its start to its health check and its query.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_agent::aside::{Recipe, VerificationContainer};
use pontoon_backup_types::ProofDepth;
use pontoon_database_engines::verification::{TableQuery, blames_files};
use pontoon_local_databases::hook_command;
use tokio::time::{Instant, sleep, timeout_at};

use super::verdict::Attempt;

/// The first and the longest pause between two looks at a verification container.
const POLL_FIRST: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(2);
/// For how long a program must go on running to count as started.
const SETTLING: Duration = Duration::from_secs(2);
/// How long to wait for what may never come: the health of an application that asks for its
/// network, or the original's program in the place of the entry point.
const SHORT_TIMEOUT: Duration = Duration::from_secs(45);

/// The errors complete a sentence about the container, as "exited with code 1" does.
pub(super) struct Trial<'a> {
    container: &'a VerificationContainer,
    recipe: &'a Recipe,
    began: Instant,
    timeout: Duration,
    /// Whether it waits until the timeout even if the container asks for a network.
    is_patient: bool,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        container: &'a VerificationContainer,
        recipe: &'a Recipe,
        timeout: Duration,
    ) -> Self {
        Self { container, recipe, began: Instant::now(), timeout, is_patient: true }
    }

    /// Goes as far as the container does.
    ///
    /// # Errors
    /// When the sandbox has died, which says nothing about the data.
    pub(super) async fn attempt(mut self, query: Option<&[String]>) -> io::Result<Attempt> {
        self.is_patient = query.is_some() || TableQuery::of(&self.recipe.processes).is_some();
        let mut attempt = Attempt::default();
        let setback = self.climb(query, &mut attempt).await.err();

        let exit = self.container.exit().await?;
        if setback.is_some() && exit.is_some() {
            attempt.depth = ProofDepth::Files;
        }
        // The kernel does not count the failures of raw sockets, such as that of `ping`.
        let says_so = setback.as_ref().is_some_and(|text| text.contains("Network is unreachable"));
        Ok(Attempt {
            setback,
            has_finished: exit.is_some_and(|exit| exit.code == 0),
            has_lacked_network: says_so || self.container.has_lacked_network(),
            has_lacked_memory: self.container.has_lacked_memory().await,
            ..attempt
        })
    }

    async fn climb(&self, query: Option<&[String]>, attempt: &mut Attempt) -> Result<(), String> {
        // A query replaces all other checks, which may need a network.
        if let Some(query) = query {
            self.until("failed its query", &|| self.run(query.to_vec()).boxed()).await?;
            attempt.depth = ProofDepth::Query;
            return Ok(());
        }

        self.until_started().await?;
        attempt.depth = ProofDepth::Started;
        if self.recipe.has_check() {
            self.until("failed its health check", &|| self.container.check().boxed()).await?;
            attempt.depth = ProofDepth::Healthy;
        }

        let Some(query) = TableQuery::of(&self.recipe.processes) else { return Ok(()) };
        let read = timeout_at(Instant::now() + self.timeout, self.read_tables(query)).await;
        attempt.unread = read.unwrap_or_else(|_| Ok(Some("that took too long".to_owned())))?;
        if attempt.unread.is_none() {
            attempt.depth = ProofDepth::Query;
        }
        self.check_alive().await
    }

    /// Returns why the tables were not read, if that is not the fault of the data.
    async fn read_tables(&self, query: &TableQuery) -> Result<Option<String>, String> {
        let TableQuery { login, tables, .. } = query;
        if let Err(why) = self.run(shell(login)).await
            && !blames_files(&why)
        {
            return Ok(Some(format!("the login {why}")));
        }

        let read = self.run(shell(&format!("{login}{tables}"))).await;
        read.map(|()| None).map_err(|why| format!("cannot read all of its tables: the query {why}"))
    }

    /// Waits until the container looks like its original, and stays alive.
    pub(super) async fn until_started(&self) -> Result<(), String> {
        self.until("did not start", &|| self.resembles_original().boxed()).await?;
        if let Some(query) = TableQuery::of(&self.recipe.processes)
            && self.run(shell("true")).await.is_ok()
        {
            self.until("did not recover", &|| self.run(shell(query.recovered)).boxed()).await?;
        }

        sleep(SETTLING).await;
        self.check_alive().await
    }

    /// An entry point may first run a server of its own, which does not open the original's ports.
    async fn resembles_original(&self) -> Result<(), String> {
        let Recipe { listeners, first_process, .. } = self.recipe;
        let is_private = listeners.iter().all(|listener| listener.is_private);
        let wanted = || listeners.iter().filter(|listener| listener.is_private == is_private);
        let open = self.container.listeners().await;
        if let Some(first) = wanted().next()
            && !wanted().any(|listener| open.contains(listener))
        {
            return Err(format!("nothing listens on port {}", first.port));
        }

        let may_come = is_private && self.began.elapsed() < SHORT_TIMEOUT.min(self.timeout / 2);
        if may_come && self.container.first_process().await.as_ref() != Some(first_process) {
            return Err(format!("{first_process} does not run"));
        }
        Ok(())
    }

    /// Repeats a step until it passes, the container exits, or the time is over.
    async fn until<'s>(
        &'s self,
        setback: &str,
        step: &(dyn Fn() -> BoxFuture<'s, Result<(), String>> + Sync),
    ) -> Result<(), String> {
        let (deadline, mut pause) = (Instant::now() + self.timeout, POLL_FIRST);
        let mut why = "it gave no answer".to_owned();
        while let Ok(result) = timeout_at(deadline, step()).await {
            let Err(error) = result else { return Ok(()) };
            why = error;
            self.check_alive().await?;

            let is_in_vain = !self.is_patient
                && self.began.elapsed() >= SHORT_TIMEOUT
                && self.container.has_lacked_network();
            if is_in_vain || Instant::now() >= deadline {
                break;
            }
            sleep(pause).await;
            pause = (pause * 2).min(POLL_MAX);
        }
        Err(format!("{setback} for {} s: {why}", self.began.elapsed().as_secs()))
    }

    async fn check_alive(&self) -> Result<(), String> {
        let exit = self.container.exit().await.map_err(|error| format!("was lost: {error}"))?;
        let Some(exit) = exit else { return Ok(()) };

        let words = self.container.last_words().await;
        let colon = if words.is_empty() { "" } else { ": " };
        Err(format!("exited with code {}{colon}{words}", exit.code))
    }

    async fn run(&self, argv: Vec<String>) -> Result<(), String> {
        let session = self.container.exec(argv, false).await;
        hook_command::finish(session.map_err(|error| format!("cannot run: {error}"))?).await
    }
}

fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-ec", script].map(String::from).to_vec()
}
