//! Follows a stack's branch. A new commit is built on the leader, and then becomes the stack's
//! version, as if a client had deployed it. Until then nothing that runs is touched.

mod approval;
mod builder;
mod fetch;
mod setback;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use pontoon_backoff::Schedule;
use pontoon_compose::ProjectOptions;
use pontoon_git::GitCommit;
use pontoon_image::Digest;
use pontoon_model::grant;
use pontoon_model::stack::{
    ANNOTATION_AUTHOR, ANNOTATION_CHANGED_BY, GitSource, GitStatus, POLL_SECONDS_DEFAULT, Stack,
    StackVersion,
};
use pontoon_model::status::Status;
use serde_json::json;
use tokio::sync::watch;

use self::builder::OwnBuilder;
use self::fetch::{Checkout, fetch};
pub use self::fetch::{KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME};
use self::setback::Setback;
use crate::keeper::Keeper;
use crate::log::save_changes;
use crate::needs::advice;
use crate::source::{Source, SourceBuilder, SourceTree};

/// The user in the history.
const USER: &str = "git";
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(300));

/// Follows whichever branch the stack names. Never returns.
pub(crate) async fn run(keeper: &Keeper) {
    // An older stack gets its grants first.
    keeper.wait_for(|stack| stack.spec.grants.is_some()).await;
    loop {
        let git = keeper.stack.borrow().spec.git.clone();
        let following = async {
            match &git {
                Some(git) => follow(keeper, git).await,
                None if keeper.stack.borrow().status.git.is_none() => {}
                None => keeper.retry(|| keeper.patch_status(json!({"git": null}))).await,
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
                tracing::info!(stack = keeper.name.label(), %error, "cannot follow a branch");

                failing_since = setback.retry_in.and(Some(began));
                tokio::time::sleep(setback.least_wait()).await;
                setback.pause(backoff.next_delay(), poll).saturating_sub(setback.least_wait())
            }
        };

        // Variables may be what a failed build has lacked, and grants what a commit waits for.
        let has_news = |newer: &Stack| {
            newer.status.notified_at > stack.status.notified_at
                || (newer.metadata.generation > stack.metadata.generation
                    && (newer.spec.version.variables != stack.spec.version.variables
                        || newer.spec.version.domains != stack.spec.version.domains
                        || newer.spec.grants != stack.spec.grants))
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
    let save = |status: GitStatus| keeper.patch_status(json!({ "git": status }));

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
    if attempts.contains(&status.borrow().attempt) && !is_approved(keeper, stack) {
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
    if failure.is_some() {
        keeper.retry(|| narrow_first_commit(keeper)).await;
    }
    status.send_if_modified(|status| {
        status.attempt = attempt(git, &status.commit, failure.is_some().then_some(earlier));
        (status.build_error, status.since) = (failure.unwrap_or_default(), Some(Timestamp::now()));
        false
    });
    Ok(())
}

/// Whether the commit that has waited for grants may go on.
fn is_approved(keeper: &Keeper, stack: &Stack) -> bool {
    let awaited = grant::parse_all(stack.status.git.iter().flat_map(|git| &git.needs));
    let has_all = || grant::missing(&awaited, &stack.spec.granted()).is_empty();
    !awaited.is_empty() && (has_all() || !keeper.host.reader.enforces_grants())
}

async fn narrow_first_commit(keeper: &Keeper) -> Result<(), Status> {
    let mut stack = keeper.newest().await?;
    match approval::narrow(&mut stack) {
        true => keeper.objects().update_as(&stack).await.map(drop),
        false => Ok(()),
    }
}

/// Fetches the newest commit, builds it, and makes it the stack's version.
async fn deploy(
    keeper: &Keeper,
    git: &GitSource,
    earlier: &StackVersion,
    status: &watch::Sender<GitStatus>,
) -> Result<(), Setback> {
    let _turn = keeper.builds.acquire().await;
    let (GitCommit { id: commit, submodules, .. }, directory) = fetch(keeper, git, true).await?;
    status.send_modify(|status| status.commit.clone_from(&commit));

    let mut builder = OwnBuilder::new(keeper, status);
    builder.note(&format!("fetched commit {commit}"));
    submodules
        .iter()
        .for_each(|path| builder.note(&format!("warning: the submodule {path} is not fetched")));

    let built = build(keeper, git, earlier, &directory, &mut builder).await;
    let result = match built {
        Ok(version) => {
            let version = StackVersion { commit, ..version };
            keeper.retry(|| publish(keeper, git, &version, status)).await
        }
        Err(why) => Err(why),
    };
    result.map_err(|message| Setback { message, retry_in: builder.retry_in, is_of_build: true })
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
    let tree = SourceTree::Confined(checkout.files.clone());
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
    status: &watch::Sender<GitStatus>,
) -> Result<Result<(), String>, Status> {
    let mut stack = keeper.newest().await?;
    if stack.spec.git.as_ref() != Some(git) {
        return Ok(Err("the stack follows another branch now".to_owned()));
    }

    // They may have changed during the build.
    let version = version.inheriting(&stack.spec.version);
    let reader = &keeper.host.reader;
    let needs = match reader.needs(&keeper.name, &version).await {
        Ok(needs) => needs,
        Err(why) => return Ok(Err(why)),
    };
    let awaited = approval::take_grants(&mut stack, &needs, reader.enforces_grants());
    if !awaited.is_empty() {
        // What the commit may take needs no approval later either.
        let saved = save(keeper, &stack).await?;
        status.send_if_modified(|status| {
            status.needs = grant::texts(&awaited);
            false
        });
        return Ok(saved.and(Err(advice(&keeper.name, &awaited))));
    }

    (stack.spec.request, stack.spec.rollback_to) =
        (format!("{}/{}", git.request, version.commit), None);
    let annotations = stack.metadata.annotations.get_or_insert_default();
    annotations.extend(
        [ANNOTATION_CHANGED_BY, ANNOTATION_AUTHOR].map(|name| (name.to_owned(), USER.to_owned())),
    );
    stack.spec.version = version;
    save(keeper, &stack).await
}

/// The inner error is one that another attempt would have, too.
async fn save(keeper: &Keeper, stack: &Stack) -> Result<Result<(), String>, Status> {
    match keeper.objects().update_as(stack).await {
        Err(status) if status.is_conflict() || status.code >= 500 => Err(status),
        result => Ok(result.map(drop).map_err(|status| status.message)),
    }
}
