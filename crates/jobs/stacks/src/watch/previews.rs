//! Keeps the previews of a stack: lists its repository's branches, and creates, wakes and deletes
//! the stacks for them. Each of those has a reconciler of its own. A webhook only starts a round
//! early.

// A preview runs files that anybody with a branch has written, so it can get no grant. It's an
// ordinary stack in its parent's namespace, because the parent's roles, quota and policies wouldn't
// apply in another. The leader creates its claims before any task and erases only those. Following
// branches works with every Git host and never builds a fork, but adds no comment to a pull
// request.

mod branches;
pub(crate) mod child;
mod databases;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_apiserver::{DeleteOptions, ListOptions, Objects};
use pontoon_model::resource::STACKS;
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::{LABEL_PREVIEW_OF, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::previews::{PreviewSettings, PreviewsStatus};
use pontoon_stack_types::{POLL_SECONDS_DEFAULT, Stack};
use serde_json::json;

use self::branches::{Branches, Changes, Comparison};
use self::child::{NewPreview, labels_in_use};
use crate::apply::handle::StackHandle;
use crate::apply::preview_claims;
use crate::read::store::{patch_status, read_history};
use crate::shared::passwords::new_password;
use crate::watch::follow::list_branches;

/// The longest time between two rounds, also for a stack that relies on its webhook.
const INTERVAL_MAX: Duration = Duration::from_mins(5);
/// The most waiting branches that the status names.
const WAITING_NAMED: usize = 20;

/// The previews of a stack, also those that are being removed.
///
/// # Errors
/// When the store cannot be read.
pub async fn read_previews(objects: &Objects, parent: &StackName) -> Result<Vec<Stack>, Status> {
    let labels = ParsedLabelSelector::parse(&format!("{LABEL_PREVIEW_OF}={}", parent.name)).ok();
    let options = ListOptions { labels, ..ListOptions::default() };
    let mut all: Vec<Stack> = objects.list_as(Some(&parent.namespace), &options).await?;

    // The label only narrows the search.
    all.retain(|stack| stack.preview().is_some_and(|preview| preview.parent == parent.name));
    Ok(all)
}

/// The parent of a new preview, without the databases of a `db` command that hasn't succeeded.
///
/// # Errors
/// When the store cannot be read.
pub async fn running_parent(objects: &Objects, parent: Stack) -> Result<Stack, Status> {
    if !databases::has_command(&parent) {
        return Ok(parent);
    }
    Ok(databases::as_running(&parent, &read_history(objects, &parent).await?))
}

/// Never returns.
pub(crate) async fn run(handle: &StackHandle) {
    loop {
        handle.wait_for(may_have_previews).await;
        Box::pin(update_and_wait(handle)).await;
    }
}

/// Updates the previews, and waits for a reason to do that again.
async fn update_and_wait(handle: &StackHandle) {
    handle.host.view.wait_until_synced().await;
    let newest = handle.retry(|| handle.newest()).await;
    let parent = handle.retry(|| running_parent(handle.objects(), newest.clone())).await;
    let has_command = databases::has_command(&parent);
    match &parent.spec.previews {
        Some(settings) => Box::pin(follow(handle, &parent, settings)).await,
        None => handle.retry(|| turn_off(handle)).await,
    }

    let has_news = |newer: &Stack| {
        newer.status.notified_at > parent.status.notified_at
            || newer.metadata.generation > parent.metadata.generation
            || (has_command && newer.status.current > parent.status.current)
    };
    drop(tokio::time::timeout(interval(&parent), handle.wait_for(has_news)).await);
}

/// Deletes what a deleted stack has as a parent, or as a preview.
pub(crate) async fn remove(handle: &StackHandle, stack: &Stack) -> Result<(), Status> {
    if stack.preview().is_some() {
        preview_claims::erase(&handle.host, stack).await?;
    }
    if may_have_previews(stack) {
        delete_all(handle).await?;
    }
    Ok(())
}

/// The status is written before the first preview, and is cleared after the last.
fn may_have_previews(stack: &Stack) -> bool {
    stack.spec.previews.is_some() || stack.status.previews.is_some()
}

fn interval(parent: &Stack) -> Duration {
    let seconds = parent.spec.git.as_ref().and_then(|git| git.poll_seconds);
    match seconds.unwrap_or(POLL_SECONDS_DEFAULT) {
        0 => INTERVAL_MAX,
        seconds => Duration::from_secs(seconds.into()).min(INTERVAL_MAX),
    }
}

async fn turn_off(handle: &StackHandle) -> Result<(), Status> {
    delete_all(handle).await?;
    handle.patch_status(json!({"previews": null})).await
}

async fn delete_all(handle: &StackHandle) -> Result<(), Status> {
    for stack in read_previews(handle.objects(), &handle.name).await? {
        delete(handle, &stack).await?;
    }
    Ok(())
}

async fn delete(handle: &StackHandle, stack: &Stack) -> Result<(), Status> {
    let name = stack.full_name();
    tracing::info!(stack = name.label(), "removing a preview");

    let options = DeleteOptions { uid: stack.metadata.uid.clone(), ..DeleteOptions::default() };
    match handle.objects().delete(STACKS, handle.namespace(), &name.name, &options).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

async fn follow(handle: &StackHandle, parent: &Stack, settings: &PreviewSettings) {
    let mut status = PreviewsStatus {
        observed_generation: parent.metadata.generation.unwrap_or_default(),
        fetch_error: String::new(),
        refusal: String::new(),
        ..parent.status.previews.clone().unwrap_or_default()
    };
    let (mut branches, mut least_wait) = (None, Duration::ZERO);
    match parent.spec.git.as_ref().filter(|_| !settings.branches.is_empty()) {
        None => (status.url, status.seen, status.waiting) = Default::default(),
        Some(git) => match list_branches(handle, git).await {
            Ok(listed) => branches = Some(listed),
            Err(setback) => {
                (least_wait, status.fetch_error) = (setback.least_wait(), setback.message);
            }
        },
    }

    let round = Round { handle, parent, settings, branches: branches.as_ref() };
    handle.retry(|| round.run(status.clone())).await;
    let changed = handle.wait_for(|stack| stack.spec.previews != parent.spec.previews);
    drop(tokio::time::timeout(least_wait, changed).await);
}

/// Brings the previews in line with one listing. It can be repeated.
struct Round<'r> {
    handle: &'r StackHandle,
    parent: &'r Stack,
    settings: &'r PreviewSettings,
    branches: Option<&'r Branches>,
}

impl Round<'_> {
    /// A commit is seen after its preview exists, and before that is deleted. So a new leader
    /// neither loses a preview nor brings one back.
    async fn run(&self, mut status: PreviewsStatus) -> Result<(), Status> {
        let Self { handle, parent, settings, branches } = *self;
        let (git, known) = (parent.spec.git.as_ref(), parent.status.previews.as_ref());
        let url = git.map_or("", |git| git.url.as_str());
        let seen = known.filter(|known| known.url == url).map(|known| &known.seen);
        let previews = &read_previews(handle.objects(), &handle.name).await?;
        let now = Timestamp::now();
        let mut changes = Comparison { settings, git, previews, branches, seen, now }.changes();

        self.create(&mut changes, &mut status).await?;
        for stack in previews {
            let mut stack = stack.clone();
            let has_new_variables = child::update_variables(&mut stack, parent, settings);
            let has_new_databases = databases::add_missing(&mut stack, parent);
            let has_new_copying = child::update_copying(&mut stack, settings, &new_password());
            if has_new_variables || has_new_databases || has_new_copying {
                databases::forget_command(&mut stack);
                note_refusal(handle.objects().update_as(&stack).await, &mut status)?;
            }
        }
        for stack in changes.behind {
            let (name, news) = (stack.full_name(), json!({"notifiedAt": now}));
            patch_status(handle.objects(), STACKS, &name.namespace, &name.name, news).await?;
        }

        if branches.is_some() {
            let waiting = changes.waiting.into_iter().take(WAITING_NAMED).map(str::to_owned);
            (status.url, status.seen, status.waiting) =
                (url.to_owned(), changes.seen, waiting.collect());
        }
        if known != Some(&status) {
            handle.patch_status(json!({"previews": status})).await?;
        }
        for stack in changes.ended {
            delete(handle, stack).await?;
        }
        Ok(())
    }

    async fn create(
        &self,
        changes: &mut Changes<'_>,
        status: &mut PreviewsStatus,
    ) -> Result<(), Status> {
        let Self { handle, parent, settings, .. } = *self;
        let mut taken = BTreeSet::new();
        for (name, mark) in std::mem::take(&mut changes.new) {
            taken.extend(labels_in_use(&settings.domain, &handle.host.view.read()));
            let (is_of_branch, password) = (true, new_password());
            let new = NewPreview { parent, settings, name, is_of_branch, taken: &taken, password };
            let stack = new.stack();
            taken.extend(stack.preview().map(|preview| preview.label.clone()));

            let own = stack.full_name();
            if !handle.host.reader.takeover_needs(&own).is_empty() {
                status.refusal =
                    format!("a stack named {} already has services; remove them first", own.name);
            } else if note_refusal(handle.objects().create_as(&stack).await, status)? {
                changes.seen.insert(mark);
            }
        }
        Ok(())
    }
}

/// Returns whether a write has succeeded. What a quota or a policy refuses must not hold up the
/// other previews.
fn note_refusal<T>(result: Result<T, Status>, status: &mut PreviewsStatus) -> Result<bool, Status> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.is_conflict() || error.code >= 500 => Err(error),
        Err(error) => {
            status.refusal = error.message;
            Ok(false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_that_relies_on_its_webhook_still_lists_its_branches() {
        let mut parent = child::tests::parent();
        for (poll, seconds) in [(0, 300), (86_400, 300), (10, 10)] {
            parent.spec.git.as_mut().unwrap().poll_seconds = Some(poll);
            assert_eq!(interval(&parent).as_secs(), seconds);
        }
    }
}
