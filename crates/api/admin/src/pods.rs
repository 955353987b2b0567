//! Why a pod does not run, on managers.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::services::history::PodReason;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::pod_reason::{findings, first_line};
use pontoon_diagnosis::warnings::{Warning, Warnings};
use pontoon_model::resource::{EVENTS, PODS};
use pontoon_model::selector::FieldSelector;
use serde_json::{Value, json};

use crate::caller::Caller;

/// The pod's events are read only if its status has no answer, and the caller may list them.
pub(crate) async fn reason(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
) -> Result<Value, RpcError> {
    caller.require("get", PODS, namespace)?;
    let (objects, now) = (&caller.manager.with_quorum()?.objects, Timestamp::now().as_second());
    let pod: Pod = objects.get_as(Some(namespace), name).await?;

    let in_status = findings(&pod, &Warnings::default(), now);
    let mut reason = first_line(&in_status);
    if reason.is_none() && !in_status.is_empty() && caller.may("list", EVENTS, namespace) {
        reason = first_line(&findings(&pod, &warnings(objects, &pod, now).await?, now));
    }
    Ok(json!(PodReason { reason }))
}

async fn warnings(objects: &Objects, pod: &Pod, now: i64) -> Result<Warnings, RpcError> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let fields = Some(FieldSelector::equal("involvedObject.uid", uid));
    let options = ListOptions { fields, ..ListOptions::default() };
    let events = objects.list(EVENTS, pod.metadata.namespace.as_deref(), &options).await?;

    let mut warnings = Warnings::default();
    let events = events.items.iter().filter(|event| event.field("type") == "Warning");
    for warning in events.filter_map(|event| Warning::read(&event.json(), now)) {
        warnings.add(warning);
    }
    Ok(warnings)
}
