//! The holds of stored operations. The write that gives a volume its new data also records the
//! operation, so a new leader knows for certain whether the operation has taken effect.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_data_wire::ClaimName;
use pontoon_model::names::ANNOTATION_VOLUME_OPERATIONS;
use pontoon_model::status::Status;
use pontoon_model::volumes;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{hold_text, remove_hold};

/// Other operations may finish before an interrupted one is resumed.
const RECORDED_MAX: usize = 8;

pub(super) fn new_holder(operation: &str) -> String {
    format!("{operation}#{}", Uuid::new_v4().simple())
}

fn operation_of(holder: &str) -> Option<&str> {
    Some(holder.split_once('#')?.0)
}

/// The newest first.
fn recorded(volume: &Value) -> impl Iterator<Item = &str> {
    let text = volume["metadata"]["annotations"][ANNOTATION_VOLUME_OPERATIONS].as_str();
    text.into_iter().flat_map(str::split_whitespace)
}

pub(super) fn is_done_by(volume: &Value, holder: &str) -> bool {
    recorded(volume).any(|done| Some(done) == operation_of(holder))
}

pub(super) fn note_done(volume: &mut Value, holder: &str) {
    let Some(operation) = operation_of(holder) else { return };
    let all = [operation].into_iter().chain(recorded(volume)).take(RECORDED_MAX);
    let text = Vec::from_iter(all).join(" ");
    volume["metadata"]["annotations"][ANNOTATION_VOLUME_OPERATIONS] = json!(text);
}

/// Ends the holds of earlier attempts at an operation, which then can't finish any more. Returns
/// the claims whose data the operation has already moved or replaced.
pub(crate) async fn recover(objects: &Objects, operation: &str) -> Result<Vec<ClaimName>, Status> {
    let is_own = |text: &str| text.starts_with(operation);
    let release = |volume: &mut Value| {
        if hold_text(volume).is_some_and(is_own) {
            remove_hold(volume);
        }
        Ok(())
    };
    let all = ListOptions::default();
    for volume in objects.list_as::<PersistentVolume>(None, &all).await? {
        if volumes::hold(&volume).is_some_and(|text| is_own(text))
            && let Some(name) = &volume.metadata.name
        {
            objects.relocate_volume(name, release).await?;
        }
    }

    // A write of the former leader may have arrived just before its hold ended.
    let mut done = objects.list_as::<PersistentVolume>(None, &all).await?;
    done.retain(|volume| recorded(&json!(volume)).any(|done| done == operation));
    let claim = |volume: PersistentVolume| {
        let claim = volume.spec?.claim_ref?;
        Some(ClaimName { namespace: claim.namespace?, name: claim.name? })
    };
    Ok(done.into_iter().filter_map(claim).collect())
}
