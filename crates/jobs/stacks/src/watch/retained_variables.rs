//! Deletes the [variables of removed stacks](crate::read::retained_variables) that no data needs.

use std::convert::Infallible;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::{Cache, Key};
use pontoon_controllers::volumes::RecordedVolume;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::status::Status;
use pontoon_stack_types::Stack;
use pontoon_supervisor::PeriodicJob;

use crate::apply::retained_variables::delete;
use crate::read::host::StackHost;
use crate::read::retained_variables::{Record, in_view, project_of};

const INTERVAL: Duration = Duration::from_hours(1);
/// How long a stack without data leaves its variables.
const LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long they outlive the data. A deleted volume can be undeleted for 7 days, and by default its
/// backups stay for 30.
const LIFETIME_AFTER_DATA: SignedDuration = SignedDuration::from_hours(30 * 24);

#[derive(Debug, PartialEq)]
enum Step {
    /// Sets [`Record::unneeded_since`].
    Mark(Option<Timestamp>),
    Delete,
}

pub(crate) async fn expire(host: &StackHost) -> Infallible {
    let mut job = PeriodicJob::register("retained-variables");
    host.view.wait_until_synced().await;
    loop {
        let records = in_view(None, &host.view.read());
        for record in &records {
            if let Err(status) = check(host, record, &records).await {
                let (stack, error) = (record.stack_name().label(), status.message);
                tracing::debug!(stack, error, "cannot expire the variables of a removed stack");
            }
        }
        job.sleep(INTERVAL).await;
    }
}

async fn check(host: &StackHost, record: &Record, all: &[Record]) -> Result<(), Status> {
    let step = next_step(record, all, Timestamp::now(), &host.view.read());
    match step {
        Some(Step::Mark(unneeded_since)) => {
            let marked = Record { unneeded_since, ..record.clone() };
            host.objects.update_as(&marked.to_secret()).await.map(drop)
        }
        Some(Step::Delete) if !pontoon_deletions::are_held() => {
            let stack = record.stack_name().label();
            tracing::info!(stack, "deleting the expired variables of a removed stack");
            delete(&host.objects, record).await
        }
        _ => Ok(()),
    }
}

fn next_step(record: &Record, all: &[Record], now: Timestamp, cache: &Cache) -> Option<Step> {
    let is_needed =
        has_data(record, cache) && !record.is_replaced(all) && !runs_again(record, cache);
    let had_data = record.has_outside_data || !record.volumes.is_empty();
    let lifetime = if had_data { LIFETIME_AFTER_DATA } else { LIFETIME };
    match record.unneeded_since {
        Some(_) if is_needed => Some(Step::Mark(None)),
        Some(since) => (now.duration_since(since) > lifetime).then_some(Step::Delete),
        None => (!is_needed).then_some(Step::Mark(Some(now))),
    }
}

fn has_data(record: &Record, cache: &Cache) -> bool {
    // A volume with the policy `Retain` outlives its claim.
    let exists = |volume: &RecordedVolume| {
        volume.id.as_ref().is_some_and(|id| cache.get::<PersistentVolume>(None, id).is_some())
            || volume.find(&record.namespace, cache).is_some()
    };
    record.has_outside_data || record.volumes.iter().any(exists)
}

/// Whether the project is deployed again. That stack has the variables now.
fn runs_again(record: &Record, cache: &Cache) -> bool {
    let entry = cache.entry(&Key::new(STACKS, Some(&record.namespace), &record.stack));
    let Some(stack) = entry.and_then(|entry| entry.object.typed::<Stack>().ok()) else {
        return false;
    };
    let project = &record.retained.project;
    !record.retained.is_namespace_deleted
        && stack.metadata.deletion_timestamp.is_none()
        && stack.status.phase == Some(DeploymentPhase::Succeeded)
        && stack.spec.version.has_source()
        && (project.is_none() || *project == project_of(&stack.spec))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::insert;
    use crate::read::retained_variables::tests::{add_volume, removed_shop, version_of};

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second(number * 86_400).unwrap()
    }

    /// The first day without the record, if there is one within a year.
    fn end(mut record: Record, others: &[Record], cache: &Cache) -> Option<i64> {
        (0..365).find(|number| match next_step(&record, others, day(*number), cache) {
            Some(Step::Mark(since)) => {
                record.unneeded_since = since;
                false
            }
            step => step == Some(Step::Delete),
        })
    }

    #[test]
    fn variables_outlive_the_data_and_then_expire() {
        let (mut cache, record) = removed_shop();
        assert_eq!(end(Record { volumes: Vec::new(), ..record.clone() }, &[], &cache), Some(8));
        assert_eq!(end(record.clone(), &[], &cache), Some(31));
        assert_eq!(end(Record { has_outside_data: true, ..record.clone() }, &[], &cache), None);

        // An undeleted volume stops the countdown, even on its last day.
        add_volume(&mut cache);
        assert_eq!(end(Record { unneeded_since: Some(day(-40)), ..record }, &[], &cache), None);
    }

    #[test]
    fn only_the_same_project_takes_a_record_over() {
        for (project, phase, expected) in [
            ("/src/shop", "Succeeded", Some(31)),
            ("/src/shop", "Failed", None),
            ("/src/blog", "Succeeded", None),
        ] {
            let (mut cache, record) = removed_shop();
            add_volume(&mut cache);
            let stack = json!({
                "metadata": {"namespace": "team", "name": "shop"},
                "spec": {"version": version_of(project, "services: {}")},
                "status": {"phase": phase},
            });
            insert(&mut cache, STACKS, stack);
            assert_eq!(end(record, &[], &cache), expected, "{project} {phase}");
        }

        let (mut cache, record) = removed_shop();
        add_volume(&mut cache);
        let mut newer = record.clone();
        newer.retained.removed_at = day(1);
        assert_eq!(end(record, &[newer], &cache), Some(31));
    }
}
