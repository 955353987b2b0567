//! Follows a stack's branch. A new commit is built on the leader, and then becomes the stack's
//! version, as if a client had deployed it. Until then nothing that runs is touched.

mod approval;
mod builder;
pub(crate) mod fetch;
mod publish;
mod requester;
mod setback;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use pontoon_backoff::Schedule;
use pontoon_compose::{ProjectOptions, has_compose_file};
use pontoon_git::GitCommit;
use pontoon_model::grant;
use pontoon_model::stack::StackName;
use pontoon_model::stack_git::project_name;
use pontoon_model::status::Status;
use pontoon_stack_types::plan::ANNOTATION_ACCEPT;
use pontoon_stack_types::requests::ONLY_FOR_APPS;
use pontoon_stack_types::{
    GitSource, GitStatus, POLL_SECONDS_DEFAULT, ProjectOrigin, Stack, StackVersion,
};
use serde_json::json;
use tokio::sync::watch;

use self::builder::OwnBuilder;
use self::fetch::{Wanted, fetch};
use self::publish::Publication;
use self::requester::RequesterLogins;
use self::setback::Setback;
use crate::apply::handle::StackHandle;
use crate::read::attempt::attempt;
use crate::read::history;
use crate::read::source::development::ignore_development_file;
use crate::read::source::{Source, SourceBuilder};
use crate::read::source_tree::SourceTree;
use crate::read::store::read_history;
use crate::shared::log::save_changes;

const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(300));
/// How often a rehearsal checks whether Git is allowed by now.
const REHEARSAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a preview checks whether its parent's build has ended.
const PARENT_INTERVAL: Duration = Duration::from_secs(1);

/// Follows whichever branch the stack names. Never returns.
pub(crate) async fn run(handle: &StackHandle) {
    loop {
        let git = handle.stack.borrow().spec.git.clone();
        let following = async {
            match &git {
                Some(git) => Box::pin(follow(handle, git)).await,
                None if handle.stack.borrow().status.git.is_none() => {}
                None => handle.retry(|| Box::pin(handle.patch_status(json!({"git": null})))).await,
            }
            std::future::pending().await
        };
        tokio::select! {
            () = following => {}
            () = handle.wait_for(|stack| stack.spec.git != git) => {}
        }
    }
}

fn poll_interval(git: &GitSource) -> Duration {
    match git.poll_seconds.unwrap_or(POLL_SECONDS_DEFAULT) {
        0 => Duration::MAX,
        seconds => Duration::from_secs(seconds.into()),
    }
}

async fn follow(handle: &StackHandle, git: &GitSource) {
    let poll = poll_interval(git);
    let (mut backoff, mut failing_since) = (BACKOFF.start(), None);
    loop {
        // A new request gets the rehearsal's refusal, because somebody waits for an answer.
        while !handle.host.reader.may_fetch() && is_answered(&handle.stack.borrow(), git) {
            tokio::time::sleep(REHEARSAL_INTERVAL).await;
        }

        let stack = handle.retry(|| handle.newest()).await;
        let began = failing_since.unwrap_or_else(Instant::now);
        let pause = match check(handle, git, &stack, began).await {
            Ok(()) => {
                (backoff, failing_since) = (BACKOFF.start(), None);
                poll
            }
            Err(setback) => {
                let error = &setback.message;
                tracing::info!(stack = handle.name.label(), %error, "cannot follow a branch");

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
        drop(tokio::time::timeout(pause, handle.wait_for(has_news)).await);
    }
}

fn is_answered(stack: &Stack, git: &GitSource) -> bool {
    stack.status.git.as_ref().is_some_and(|status| status.request == git.request)
}

/// Deploys the newest commit, unless it has had its attempt. Attempts have failed since `began`.
async fn check(
    handle: &StackHandle,
    git: &GitSource,
    stack: &Stack,
    began: Instant,
) -> Result<(), Setback> {
    let known = stack.status.git.clone().unwrap_or_default();
    let is_requested = known.is_requested || known.request != git.request;
    let request = git.request.clone();
    let status = watch::Sender::new(GitStatus { request, is_requested, ..known.clone() });
    let save = |status: GitStatus| handle.patch_status(json!({ "git": status }));

    let result = tokio::select! {
        result = update(handle, git, stack, &status) => result,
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
        handle.retry(|| save(status.clone())).await;
    }
    result
}

async fn update(
    handle: &StackHandle,
    git: &GitSource,
    stack: &Stack,
    status: &watch::Sender<GitStatus>,
) -> Result<(), Setback> {
    let earlier = &stack.spec.version;
    let newest = newest_commit(handle, git).await?;
    let attempts = [None, Some(earlier)].map(|failed_with| attempt(git, &newest.id, failed_with));
    if attempts.contains(&status.borrow().attempt) && !is_approved(stack) {
        return Ok(());
    }

    // After a setback, the log and the problem stay until the commit has had its attempt.
    let unfinished = stack.status.git.clone().filter(|known| {
        known.attempt.is_empty() && known.commit == newest.id && known.request == git.request
    });
    let (request, since) = (git.request.clone(), Some(Timestamp::now()));
    let fresh = GitStatus { request, commit: newest.id, since, ..GitStatus::default() };
    let is_requested = status.borrow().is_requested;
    status.send_replace(GitStatus {
        is_building: true,
        is_requested,
        ..unfinished.unwrap_or(fresh)
    });

    let failure = match deploy(handle, git, stack, status).await {
        Err(setback) if setback.retry_in.is_some() => return Err(setback),
        result => result.err().map(|setback| setback.message),
    };
    if failure.is_some() {
        handle.retry(|| withdraw_consent(handle, git)).await;
    }
    status.send_if_modified(|status| {
        status.attempt = attempt(git, &status.commit, failure.is_some().then_some(earlier));
        (status.build_error, status.since) = (failure.unwrap_or_default(), Some(Timestamp::now()));
        // A commit that waits for grants still answers the request.
        status.is_requested &= !status.needs.is_empty();
        false
    });
    Ok(())
}

/// Whether the commit that has waited for grants may go on.
fn is_approved(stack: &Stack) -> bool {
    let awaited = grant::parse_all(stack.status.git.iter().flat_map(|git| &git.needs));
    !awaited.is_empty() && grant::missing(&awaited, &stack.spec.granted()).is_empty()
}

/// What a person has allowed for a commit that has failed does not pass to the next one.
async fn withdraw_consent(handle: &StackHandle, git: &GitSource) -> Result<(), Status> {
    let mut stack = handle.newest().await?;
    let is_followed = stack.spec.git.as_ref() == Some(git);
    let annotations = stack.metadata.annotations.get_or_insert_default();
    let had_accepted = annotations.remove(ANNOTATION_ACCEPT).is_some();
    match is_followed && (approval::narrow(&mut stack) || had_accepted) {
        true => handle.objects().update_as(&stack).await.map(drop),
        false => Ok(()),
    }
}

/// Builds the newest commit, and makes it the stack's version. A newer one ends the build.
async fn deploy(
    handle: &StackHandle,
    git: &GitSource,
    stack: &Stack,
    status: &watch::Sender<GitStatus>,
) -> Result<(), Setback> {
    while is_parent_building(handle, stack) {
        tokio::time::sleep(PARENT_INTERVAL).await;
    }
    let _turn = handle.builds.acquire().await;
    let mut logins = RequesterLogins::of(handle, stack);
    let version = loop {
        let notified_at = handle.stack.borrow().status.notified_at;
        let (commit, checkout) = fetch(handle, git, Wanted::Files).await?;
        status.send_modify(|status| status.commit.clone_from(&commit.id));

        let mut builder = OwnBuilder::new(handle, status, logins.keychain());
        let updated = updated_services(git, status.borrow().is_requested);
        if let Some(updated) = updated {
            let deployments = handle.retry(|| read_history(handle.objects(), stack)).await;
            if let Some(running) = history::current(&deployments) {
                builder.choose_base_images(&running.spec.version, &updated);
            }
        }
        let (name, earlier) = (&handle.name, &stack.spec.version);
        let built = tokio::select! {
            built = build_commit(name, git, earlier, &commit, &checkout.files, &mut builder) => Some(built),
            () = overtaken(handle, git, &commit.id, notified_at) => None,
        };
        match built {
            Some(Ok(version)) => break version,
            Some(Err(message)) => {
                return Err(Setback { message, retry_in: builder.retry_in, is_of_build: true });
            }
            None => builder.note("\na newer commit canceled this build"),
        }
        logins = RequesterLogins::default();
        handle.retry(|| withdraw_consent(handle, git)).await;
    };
    if let Err(error) = logins.store_for(handle, &version).await {
        let note = format!("cannot save your registry credentials: {}\n", error.message);
        status.send_modify(|status| status.log.push(&note));
    }

    let known = stack.status.git.as_ref();
    let is_requested = known.is_none_or(|known| {
        known.request != git.request || known.attempt.is_empty() || !known.needs.is_empty()
    });
    let publication = Publication { handle, git, version: &version, status, is_requested, known };
    let result = handle.retry(|| publication.attempt()).await;
    result.map_err(|message| Setback { message, retry_in: None, is_of_build: true })
}

/// The services that get newer base images, while the others keep theirs. `None` for a user's
/// deploy, which keeps none.
fn updated_services(git: &GitSource, is_requested: bool) -> Option<BTreeSet<String>> {
    if !is_requested {
        return Some(BTreeSet::new());
    }
    let update = git.image_request().filter(|images| !images.resolve_all)?;
    Some(update.services.clone())
}

/// Returns when the branch has left this commit.
async fn overtaken(
    handle: &StackHandle,
    git: &GitSource,
    commit: &str,
    mut notified_at: Option<Timestamp>,
) {
    let (mut backoff, mut pause) = (BACKOFF.start(), poll_interval(git));
    loop {
        let pushed = handle.wait_for(|stack| stack.status.notified_at > notified_at);
        drop(tokio::time::timeout(pause, pushed).await);
        notified_at = handle.stack.borrow().status.notified_at;

        pause = match newest_commit(handle, git).await {
            Ok(newest) if newest.id != commit => return,
            Ok(_) => poll_interval(git),
            Err(setback) => setback.pause(backoff.next_delay(), poll_interval(git)),
        };
    }
}

async fn newest_commit(handle: &StackHandle, git: &GitSource) -> Result<GitCommit, Setback> {
    let _turn = handle.polls.acquire().await;
    Ok(fetch(handle, git, Wanted::Commit).await?.0)
}

/// The newest commit of each branch but the one that the stack follows.
pub(crate) async fn list_branches(
    handle: &StackHandle,
    git: &GitSource,
) -> Result<BTreeMap<String, String>, Setback> {
    let _turn = handle.polls.acquire().await;
    Ok(fetch(handle, git, Wanted::Branches).await?.0.branches)
}

fn is_parent_building(handle: &StackHandle, stack: &Stack) -> bool {
    let Some(preview) = stack.preview() else { return false };
    let cache = handle.host.view.read();
    let parent = cache.get::<Stack>(handle.namespace(), &preview.parent);
    parent.and_then(|parent| parent.status.git.as_ref()).is_some_and(|git| git.is_building)
}

/// Makes a version of a commit, whose files are in a directory without a symlink in its path.
///
/// # Errors
/// What is wrong in the files, or why a build has failed.
pub async fn build_commit(
    stack: &StackName,
    git: &GitSource,
    earlier: &StackVersion,
    commit: &GitCommit,
    files: &Path,
    builder: &mut (dyn SourceBuilder + Send),
) -> Result<StackVersion, String> {
    builder.note(&format!("fetched commit {}", commit.id));
    for path in &commit.submodules {
        builder.note(&format!(
            "warning: the submodule {path} is empty, because .gitmodules has no URL for it or \
             says `update = none`"
        ));
    }

    let paths = |all: &[String]| all.iter().map(PathBuf::from).collect();
    let options = &ProjectOptions {
        files: paths(&git.compose_files),
        directory: Path::new("/").join(&git.directory).components().collect(),
        profiles: git.profiles.clone(),
        env_files: paths(&git.env_files),
        ..ProjectOptions::default()
    };
    let mut app = git.app.clone().or_else(|| earlier.app.clone());
    if let Some(app) = &mut app {
        app.image.clear();
        app.ignores_compose_file = earlier.app.as_ref().is_some_and(|app| app.ignores_compose_file);
    }
    // A new preview has no files yet to show that its parent uses a Compose file.
    let is_compose_preview = earlier.preview.is_some() && earlier.app.is_none();
    let earlier = &mut StackVersion { app, build_args: git.build_args.clone(), ..earlier.clone() };
    let tree = &SourceTree::Confined(files.to_owned());
    let is_file_ignored =
        !is_compose_preview && ignore_development_file(tree, options, earlier, builder).await?;

    // Once the stack runs, its plan holds a commit that would drop the options.
    let is_first = !earlier.has_source() && earlier.preview.is_none();
    let app = earlier.app.as_ref().filter(|app| **app != Default::default());
    let has_file = |options: &ProjectOptions, tree: &SourceTree| {
        has_compose_file(options, tree).map_err(|why| why.to_string())
    };
    if is_first
        && !is_file_ignored
        && app.is_some_and(|app| !app.names_source())
        && tree.load(options, has_file).await?
    {
        return Err(format!(
            "{ONLY_FOR_APPS}. Then remove the saved options, as with `--reset host`. To ignore \
             the Compose file instead, add --dockerfile"
        ));
    }
    let version =
        Source { stack, tree, options, earlier, commit: &commit.id }.build(builder).await?;

    let origin = ProjectOrigin {
        project: project_name(&git.url, Path::new(&git.directory)),
        branch: if git.branch.is_empty() { "HEAD".to_owned() } else { git.branch.clone() },
        is_followed: true,
        ..ProjectOrigin::default()
    };
    Ok(StackVersion { message: commit.subject.clone(), origin: Some(origin), ..version })
}

#[cfg(test)]
mod tests {
    use pontoon_build_wire::LocalBuild;
    use pontoon_stack_types::AppSettings;

    use super::*;

    #[tokio::test]
    async fn a_first_commit_is_not_built_if_its_compose_file_would_replace_the_options() {
        let directory = tempfile::tempdir().unwrap();
        let files = directory.path().canonicalize().unwrap();
        std::fs::write(files.join("compose.yaml"), "services: {web: {build: .}}").unwrap();
        std::fs::write(files.join("Dockerfile"), "FROM a").unwrap();

        for (dockerfile, is_refused) in [("", true), ("Dockerfile", false)] {
            let dockerfile = dockerfile.to_owned();
            let app = AppSettings { replicas: Some(2), dockerfile, ..AppSettings::default() };
            let git = GitSource { app: Some(app), ..GitSource::default() };
            let stack = StackName::new("default", "shop");
            let earlier = StackVersion::default();
            let commit = GitCommit::default();
            let mut build: Option<LocalBuild> = None;

            let result = build_commit(&stack, &git, &earlier, &commit, &files, &mut build).await;
            assert_eq!(result.unwrap_err().contains(ONLY_FOR_APPS), is_refused);
            assert_eq!(build.is_none(), is_refused);
        }
    }
}
