//! Keeps the default FlowSchemas and priority levels, and says in each schema whether its level
//! exists.

use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition};
use pontoon_apiserver::{Informer, ListOptions, Objects, TRAFFIC_PROTOCOL};
use pontoon_model::flow_control::{DANGLING, default_objects, reconcile};
use pontoon_model::object::time;
use pontoon_model::resource::{FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS};
use pontoon_model::status::Status;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// The pause in which changes gather.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause after an error, and while the protocol version lacks the kinds.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let objects = &leader.objects;
    let mut changes = Informer::of(objects, &[FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS], &stop);
    let keep = async {
        while objects.store().protocol() < TRAFFIC_PROTOCOL {
            sleep(RETRY_PAUSE).await;
        }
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
        conditions.retain(|own| own.type_ != DANGLING);
        conditions.push(condition);
        match objects.update_status_as(&schema).await {
            // That change brings another round.
            Err(status) if status.is_conflict() || status.is_not_found() => {}
            written => drop(written?),
        }
    }
    Ok(())
}

fn dangling(level: &str, exists: bool) -> FlowSchemaCondition {
    let (status, reason, finding) = match exists {
        true => ("False", "Found", "exists"),
        false => ("True", "NotFound", "does not exist"),
    };
    FlowSchemaCondition {
        type_: DANGLING.to_owned(),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(format!("The PriorityLevelConfiguration {level:?} {finding}")),
        last_transition_time: Some(time(Timestamp::now())),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::WriteOptions;
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn schemas_say_whether_their_level_exists() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let spec = json!({"priorityLevelConfiguration": {"name": "missing"}});
        let own = json!({"metadata": {"name": "own"}, "spec": spec});
        objects.create(FLOW_SCHEMAS, None, own, &WriteOptions::default()).await.unwrap();
        reconcile_all(&objects).await.unwrap();
        for (name, is_dangling) in [("own", "True"), ("global-default", "False")] {
            let schema = objects.get(FLOW_SCHEMAS, None, name).await.unwrap();
            assert_eq!(schema.value().unwrap()["status"]["conditions"][0]["status"], is_dangling);
            reconcile_all(&objects).await.unwrap();
            assert_eq!(objects.get(FLOW_SCHEMAS, None, name).await.unwrap(), schema);
        }
    }
}
