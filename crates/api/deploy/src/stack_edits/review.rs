//! What a user sees of an edit before they confirm it, and the check that it still holds. Pure.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use pontoon_cluster::rpc::RpcError;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange, refusal};
use pontoon_stack_types::{Stack, StackSpec};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use serde_json::{Value, json};

use super::edit::{Edited, FileChange};

#[derive(Default, Serialize)]
pub(super) struct Review {
    /// `None` if the edit deploys nothing, or only after a build.
    plan: Option<DeploymentPlan>,
    files: Vec<FileChange>,
    notes: Vec<String>,
    /// What has stopped the last build of a commit that the edit builds again.
    harms: Vec<DestructiveChange>,
    /// Covers the plan, and the old and new value of each field that changes. A plan has no values,
    /// so it wouldn't show that someone else has just set the same variable.
    pub digest: String,
}

impl Review {
    pub(super) fn new(base: &Stack, edited: &Edited, plan: Option<DeploymentPlan>) -> Self {
        let old = &base.spec;
        let new = &edited.stack.spec;
        let builds_again =
            old.git.as_ref().zip(new.git.as_ref()).is_some_and(|(a, b)| a.request != b.request);
        let last_build = base.status.git.as_ref().filter(|git| builds_again && !git.is_building);
        let harms = last_build.map(|git| git.destructive_changes.clone()).unwrap_or_default();

        // Warnings come and go with the nodes and registries that answer.
        let firm = plan.clone().map(|plan| DeploymentPlan { warnings: Vec::new(), ..plan });
        let changes = changes(&settings(old), &settings(new));
        let reviewed = json!([base.metadata.uid, firm, harms, changes]).to_string();
        let digest = HEXLOWER.encode(digest(&SHA256, reviewed.as_bytes()).as_ref());
        Self { plan, files: edited.files.clone(), notes: edited.notes.clone(), harms, digest }
    }

    /// Checks that this is the review that the user has seen. Returns the IDs of its destructive
    /// changes, with commas, if it has any.
    pub(super) fn confirm(
        &self,
        stack: &str,
        reviewed: &str,
        accepted: &[String],
    ) -> Result<Option<String>, RpcError> {
        if reviewed != self.digest {
            return Err(RpcError::conflict(format!(
                "{stack} has changed since you reviewed this, so nothing was saved. Review the \
                 change again"
            )));
        }

        let planned = self.plan.iter().flat_map(|plan| &plan.destructive_changes);
        // A newer commit may no longer have the conflict of the last build.
        let all = planned.chain(self.harms.iter().filter(|harm| !harm.is_conflict));
        let (agreed, refused): (Vec<_>, Vec<_>) =
            all.cloned().partition(|harm| !harm.is_conflict && accepted.contains(&harm.id));
        if !refused.is_empty() {
            return Err(RpcError::conflict(refusal(
                &refused,
                "To go on, select Deploy it anyway.",
            )));
        }
        let ids = Vec::from_iter(agreed.into_iter().map(|harm| harm.id));
        Ok((!ids.is_empty()).then(|| ids.join(",")))
    }
}

/// A specification without the fields that each request sets anew.
fn settings(spec: &StackSpec) -> Value {
    let mut spec = spec.clone();
    (spec.request, spec.images, spec.rollback_to) = Default::default();
    if let Some(git) = &mut spec.git {
        (git.request, git.images) = Default::default();
    }
    json!(spec)
}

/// The fields that differ, each with both of its values.
fn changes(old: &Value, new: &Value) -> Value {
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let keys = BTreeSet::from_iter(objects.flat_map(|object| object.keys()));
    if keys.is_empty() {
        return json!([old, new]);
    }
    // An empty map is left out, and its first entry must look like any other.
    let differing = keys.into_iter().filter(|key| old[*key] != new[*key]);
    Value::Object(differing.map(|key| (key.clone(), changes(&old[key], &new[key]))).collect())
}
