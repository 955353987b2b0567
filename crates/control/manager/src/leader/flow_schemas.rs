//! Keeps the default FlowSchemas and priority levels, and says in each schema whether its level
//! exists.

use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition};
use pontoon_apiserver::{Informer, ListOptions, Objects};
use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::flow_control::{DANGLING, default_objects, reconcile};
use pontoon_model::object::time;
use pontoon_model::resource::{FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS};
use pontoon_model::status::Status;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// The pause in which changes gather.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let objects = &leader.objects.without_plugins();
    let mut changes = Informer::of(objects, &[FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS], &stop);
    let keep = async {
        while changes.next().await.is_some() {
            sleep(PAUSE).await;
            while changes.next().now_or_never().flatten().is_some() {}
            while let Err(status) = reconcile_all(objects).await {
                tracing::debug!(error = status.message, "cannot update the FlowSchemas");
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    stop.run_until_cancelled(keep).await;
}

async fn reconcile_all(objects: &Objects) -> Result<(), Status> {
    objects.ensure(&default_objects(), reconcile).await?;
    let all = ListOptions::default();
    let levels = objects.list(PRIORITY_LEVEL_CONFIGURATIONS, None, &all).await?.items;
    for object in objects.list(FLOW_SCHEMAS, None, &all).await?.items {
        let Ok(mut schema) = object.typed::<FlowSchema>() else { continue };
        let wanted = &schema.spec.priority_level_configuration.name;
        let condition = dangling(wanted, levels.iter().any(|level| level.meta.name == *wanted));
        let conditions = schema.status.get_or_insert_default().conditions.get_or_insert_default();
        let is_same = |own: &FlowSchemaCondition| {
            own.type_ == DANGLING
                && (&own.status, &own.message) == (&condition.status, &condition.message)
        };
        if conditions.iter().any(is_same) {
            continue;
        }
        conditions::replace(conditions, condition);
        match objects.update_status_as(&schema).await {
            // That change brings another round.
            Err(status) if status.is_conflict() || status.is_not_found() => {}
            written => drop(written?),
        }
    }
    Ok(())
}

fn dangling(level: &str, exists: bool) -> FlowSchemaCondition {
    let (reason, finding) =
        if exists { ("Found", "exists") } else { ("NotFound", "does not exist") };
    FlowSchemaCondition {
        type_: DANGLING.to_owned(),
        status: Some(ConditionStatus::from(!exists).to_string()),
        reason: Some(reason.to_owned()),
        message: Some(format!("The PriorityLevelConfiguration {level:?} {finding}")),
        last_transition_time: Some(time(Timestamp::now())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use pontoon_apiserver::{DeleteOptions, WriteOptions};
    use serde_json::json;

    use super::super::testing;
    use super::*;

    async fn wait_for(objects: &Objects, name: &str, is_dangling: &str) {
        let deadline = Instant::now() + Duration::from_secs(30);
        let has_it =
            |schema: serde_json::Value| schema["status"]["conditions"][0]["status"] == is_dangling;
        while !objects.get(FLOW_SCHEMAS, None, name).await.is_ok_and(|s| has_it(s.value().unwrap()))
        {
            assert!(Instant::now() < deadline, "{name} is not {is_dangling}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    #[tokio::test]
    async fn default_schemas_come_back_and_all_say_whether_their_level_exists() {
        let ((leader, _dir), stop) = (testing::leader().await, CancellationToken::new());
        let objects = &leader.objects.clone();
        let task = tokio::spawn(run(leader, stop.clone()));
        wait_for(objects, "probes", "False").await;
        let spec = json!({"priorityLevelConfiguration": {"name": "missing"}});
        let own = json!({"metadata": {"name": "own"}, "spec": spec});
        objects.create(FLOW_SCHEMAS, None, own, &WriteOptions::default()).await.unwrap();
        objects.delete(FLOW_SCHEMAS, None, "probes", &DeleteOptions::default()).await.unwrap();
        wait_for(objects, "own", "True").await;
        wait_for(objects, "probes", "False").await;
        stop.cancel();
        task.await.unwrap();
        reconcile_all(objects).await.unwrap();
        let all =
            async || objects.list(FLOW_SCHEMAS, None, &ListOptions::default()).await.unwrap().items;
        let before = all().await;
        reconcile_all(objects).await.unwrap();
        assert_eq!(all().await, before);
    }
}
