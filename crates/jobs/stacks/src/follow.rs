//! Follows a stack's branch. A new commit is built on the leader, and then becomes the stack's
//! version, as if a client had deployed it. Until then nothing that runs is touched.

mod setback;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use pontoon_backoff::Schedule;
use pontoon_builder::{BuildGuest, BuildSummary, Builder, LocalBuild, order_build, serve_build};
use pontoon_compose::ProjectOptions;
use pontoon_git::{GitCommit, GitRequest};
use pontoon_image::{Digest, Scratch};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{
    ANNOTATION_CHANGED_BY, GitSource, GitStatus, POLL_SECONDS_DEFAULT, Stack, StackVersion,
};
use pontoon_model::status::Status;
use serde_json::json;
use tokio::sync::watch;

use self::setback::Setback;
use crate::keeper::{Keeper, NAMESPACE, patch_status};
use crate::log::{BuildLines, save_changes};
use crate::source::{Source, SourceBuilder, SourceTree};

/// The keys in the Secret of a repository.
pub const KEY_USERNAME: &str = "username";
pub const KEY_PASSWORD: &str = "password";
pub const KEY_CA: &str = "ca.crt";
/// Forges take any user with a token.
const USERNAME_DEFAULT: &str = "git";
/// The user in the history.
const USER: &str = "git";
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(300));
const STREAM_BYTES: usize = 256 << 10;

/// Follows whichever branch the stack names. Never returns.
pub(crate) async fn run(keeper: &Keeper) {
    loop {
        let git = keeper.stack.borrow().spec.git.clone();
        let following = async {
            match &git {
                Some(git) => follow(keeper, git).await,
                None if keeper.stack.borrow().status.git.is_none() => {}
                None => {
                    keeper
                        .retry(|| {
                            patch_status(
                                keeper.objects(),
                                STACKS,
                                &keeper.name,
                                json!({"git": null}),
                            )
                        })
                        .await
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            () = following => {}
            () = keeper.wait_for(|stack| stack.spec.git != git) => {}
        }
    }
}

async fn follow(keeper: &Keeper, git: &GitSource) {
    let interval = Duration::from_secs(git.poll_seconds.unwrap_or(POLL_SECONDS_DEFAULT).into());
    let poll = if interval.is_zero() { Duration::MAX } else { interval };
    let (mut backoff, mut failing_since) = (BACKOFF.start(), None);
    loop {
        let stack = keeper.retry(|| keeper.newest()).await;
        let began = failing_since.unwrap_or_else(Instant::now);
        let pause = match check(keeper, git, &stack, began).await {
            Ok(()) => {
                (backoff, failing_since) = (BACKOFF.start(), None);
                poll
            }
            Err(setback) => {
                let error = &setback.message;
                tracing::info!(stack = %keeper.name, %error, "cannot follow a branch");

                failing_since = setback.retry_in.and(Some(began));
                tokio::time::sleep(setback.least_wait()).await;
                setback.pause(backoff.next_delay(), poll).saturating_sub(setback.least_wait())
            }
        };

        // Variables may be what a failed build has lacked.
        let has_news = |newer: &Stack| {
            newer.status.notified_at > stack.status.notified_at
                || (newer.metadata.generation > stack.metadata.generation
                    && (newer.spec.version.variables != stack.spec.version.variables
                        || newer.spec.version.domains != stack.spec.version.domains))
        };
        drop(tokio::time::timeout(pause, keeper.wait_for(has_news)).await);
    }
}

/// What tells the attempts to deploy a commit apart. One that has failed is repeated when the
/// stack's settings change. One that has succeeded is not, so that a rollback lasts.
fn attempt(git: &GitSource, commit: &str, failed_with: Option<&StackVersion>) -> String {
    let settings =
        failed_with.map(|version| json!([version.variables, version.domains, version.app]));
    let source = GitSource { secret_name: String::new(), poll_seconds: None, ..git.clone() };
    let key = json!([source, commit, settings]);
    Digest::of(key.to_string().as_bytes()).short()
}

/// Deploys the newest commit, unless it has had its attempt. Attempts have failed since `began`.
async fn check(
    keeper: &Keeper,
    git: &GitSource,
    stack: &Stack,
    began: Instant,
) -> Result<(), Setback> {
    let known = stack.status.git.clone().unwrap_or_default();
    let status = watch::Sender::new(GitStatus { request: git.request.clone(), ..known.clone() });
    let save = |status: GitStatus| {
        patch_status(keeper.objects(), STACKS, &keeper.name, json!({ "git": status }))
    };

    let result = tokio::select! {
        result = update(keeper, git, stack, &status) => result,
        never = save_changes(&status, save) => match never {},
    };
    let mut status = status.borrow().clone();
    let has_saved_progress = status.is_building;
    if let Err(setback) = &result {
        status = setback.record(&known, status, began.elapsed());
    } else {
        (status.is_building, status.fetch_error) = (false, String::new());
        if !known.fetch_error.is_empty() {
            status.since = Some(Timestamp::now());
        }
    }

    if status != known || has_saved_progress {
        keeper.retry(|| save(status.clone())).await;
    }
    result
}

async fn update(
    keeper: &Keeper,
    git: &GitSource,
    stack: &Stack,
    status: &watch::Sender<GitStatus>,
) -> Result<(), Setback> {
    let earlier = &stack.spec.version;
    let (newest, _) = {
        let _turn = keeper.polls.acquire().await;
        fetch(keeper, git, false).await?
    };
    let attempts = [None, Some(earlier)].map(|failed_with| attempt(git, &newest.id, failed_with));
    if attempts.contains(&status.borrow().attempt) {
        return Ok(());
    }

    // After a setback, the log and the problem stay until the commit has had its attempt.
    let unfinished = stack.status.git.clone().filter(|known| {
        known.attempt.is_empty() && known.commit == newest.id && known.request == git.request
    });
    let (request, since) = (git.request.clone(), Some(Timestamp::now()));
    let fresh = GitStatus { request, commit: newest.id, since, ..GitStatus::default() };
    status.send_replace(GitStatus { is_building: true, ..unfinished.unwrap_or(fresh) });

    let failure = match deploy(keeper, git, earlier, status).await {
        Err(setback) if setback.retry_in.is_some() => return Err(setback),
        result => result.err().map(|setback| setback.message),
    };
    status.send_if_modified(|status| {
        status.attempt = attempt(git, &status.commit, failure.is_some().then_some(earlier));
        (status.build_error, status.since) = (failure.unwrap_or_default(), Some(Timestamp::now()));
        false
    });
    Ok(())
}

/// Fetches the newest commit, builds it, and makes it the stack's version.
async fn deploy(
    keeper: &Keeper,
    git: &GitSource,
    earlier: &StackVersion,
    status: &watch::Sender<GitStatus>,
) -> Result<(), Setback> {
    let _turn = keeper.builds.acquire().await;
    let (GitCommit { id: commit, submodules }, directory) = fetch(keeper, git, true).await?;
    status.send_modify(|status| status.commit.clone_from(&commit));

    let (builder, scope) = (keeper.host.builder.clone(), format!("stack {}", keeper.name));
    let mut builder = OwnBuilder { builder, scope, status, retry_in: None };
    builder.note(&format!("fetched commit {commit}"));
    submodules
        .iter()
        .for_each(|path| builder.note(&format!("warning: the submodule {path} is not fetched")));

    let built = build(keeper, git, earlier, &directory, &mut builder).await;
    let result = match built {
        Ok(version) => {
            let version = StackVersion { commit, ..version };
            keeper.retry(|| publish(keeper, git, &version)).await
        }
        Err(why) => Err(why),
    };
    result.map_err(|message| Setback { message, retry_in: builder.retry_in, is_of_build: true })
}

/// A directory that is deleted off the runtime's threads.
struct Checkout(Option<Scratch>, PathBuf);

impl Drop for Checkout {
    fn drop(&mut self) {
        if let (Some(directory), Ok(runtime)) =
            (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn_blocking(move || drop(directory));
        }
    }
}

async fn fetch(
    keeper: &Keeper,
    git: &GitSource,
    wants_files: bool,
) -> Result<(GitCommit, Checkout), Setback> {
    let mut data = match git.secret_name.as_str() {
        "" => Default::default(),
        name => {
            let secret = keeper.objects().get_as::<Secret>(NAMESPACE, name).await;
            secret.map_err(Setback::of_secret)?.data.unwrap_or_default()
        }
    };
    let mut text =
        |key| data.remove(key).map(|value| String::from_utf8_lossy(&value.0).trim().to_owned());
    let username = text(KEY_USERNAME).unwrap_or_else(|| USERNAME_DEFAULT.to_owned());

    let directory = keeper.host.images.images().store.scratch();
    let directory = directory.map_err(|why| Setback::own(why.to_string()))?;
    let request = GitRequest {
        url: git.url.clone(),
        branch: git.branch.clone(),
        login: text(KEY_PASSWORD).map(|password| (username, password)),
        ca: text(KEY_CA).unwrap_or_default().into_bytes(),
        directory: directory.path().canonicalize().map_err(|why| Setback::own(why.to_string()))?,
        wants_files,
    };
    let checkout = Checkout(Some(directory), request.work_tree());
    let commit = pontoon_git::run(&request).await.map_err(|error| Setback {
        message: format!("read {}: {error}", git.url),
        retry_in: error.retry_in,
        is_of_build: false,
    })?;
    Ok((commit, checkout))
}

async fn build(
    keeper: &Keeper,
    git: &GitSource,
    earlier: &StackVersion,
    checkout: &Checkout,
    builder: &mut OwnBuilder<'_>,
) -> Result<StackVersion, String> {
    let paths = |all: &[String]| all.iter().map(PathBuf::from).collect();
    let options = ProjectOptions {
        files: paths(&git.compose_files),
        directory: Path::new("/").join(&git.directory).components().collect(),
        profiles: git.profiles.clone(),
        env_files: paths(&git.env_files),
        ..ProjectOptions::default()
    };
    let earlier =
        &StackVersion { app: git.app.clone().or_else(|| earlier.app.clone()), ..earlier.clone() };
    let tree = SourceTree::Confined(checkout.1.clone());
    let version = Source { stack: &keeper.name, tree: &tree, options: &options, earlier }
        .build(builder)
        .await?;

    if version.app.is_none() && earlier.app.as_ref().is_some_and(|app| *app != Default::default()) {
        builder.note("warning: the commit has a Compose file, which replaces the options of `pontoon deploy`");
    }
    Ok(version)
}

/// Makes a version the stack's. The inner error says why it is refused.
async fn publish(
    keeper: &Keeper,
    git: &GitSource,
    version: &StackVersion,
) -> Result<Result<(), String>, Status> {
    let mut stack = keeper.newest().await?;
    if stack.spec.git.as_ref() != Some(git) {
        return Ok(Err("the stack follows another branch now".to_owned()));
    }

    // They may have changed during the build.
    stack.spec.version = version.inheriting(&stack.spec.version);
    (stack.spec.request, stack.spec.rollback_to) =
        (format!("{}/{}", git.request, version.commit), None);
    stack
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(ANNOTATION_CHANGED_BY.to_owned(), USER.to_owned());
    match keeper.objects().update_as(&stack).await {
        Err(status) if status.is_conflict() || status.code >= 500 => Err(status),
        result => Ok(result.map(drop).map_err(|status| status.message)),
    }
}

/// Builds a repository on this node, with the same restrictions as a user's build.
struct OwnBuilder<'o> {
    builder: Builder,
    scope: String,
    status: &'o watch::Sender<GitStatus>,
    /// That of the last build, if it has failed at a registry that is busy or down.
    retry_in: Option<Duration>,
}

impl SourceBuilder for OwnBuilder<'_> {
    fn note(&mut self, text: &str) {
        self.status.send_modify(|status| status.log.push(&format!("{text}\n")));
    }

    fn build(&mut self, build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        let (client, server) = tokio::io::duplex(STREAM_BYTES);
        let guest = BuildGuest { scope: self.scope.clone(), check_names: Box::new(|_| Ok(())) };
        let serving = serve_build(self.builder.clone(), Box::new(server), Some(guest));

        // The client reads files on its thread. It ends when the server is dropped.
        let (status, runtime) = (self.status.clone(), tokio::runtime::Handle::current());
        let ordering = tokio::task::spawn_blocking(move || {
            let mut lines = BuildLines::default();
            let mut report = |event| {
                let text = lines.text(&event);
                status.send_if_modified(|status| {
                    status.log.push(&String::from_utf8_lossy(&text));
                    !text.is_empty()
                });
            };
            runtime.block_on(order_build(Box::new(client), &build, &mut report))
        });
        Box::pin(async move {
            let (built, served) = tokio::join!(ordering, serving);
            self.retry_in = served.err().and_then(|error| error.retry_in);
            built.map_err(|why| why.to_string())?.map_err(|why| why.to_string())
        })
    }
}
