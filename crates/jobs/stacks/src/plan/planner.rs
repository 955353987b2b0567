//! Gathers what the plan of a stack's next deployment depends on.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use pontoon_build_wire::ANNOTATION_REQUIRED_REGISTRIES;
use pontoon_compose::{DeploymentInputs, DesiredStack, StackEvent};
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use pontoon_stack_types::{ImageRequest, Stack, StackDeployment, StackVersion};

use crate::plan::changes::Transition;
use crate::plan::container_files::move_to_volumes;
use crate::plan::deleted_volumes::undelete_warnings;
use crate::plan::hosts::Survey;
use crate::plan::images::choice::KnownImages;
use crate::plan::images::{self, PLAN_TIMEOUT, Pinning, Purpose};
use crate::plan::snapshots::Copies;
use crate::plan::snapshots::scope::SnapshotScope;
use crate::plan::takeover::AbandonedCopy;
use crate::plan::{
    container_files, database_rollback, deferred, dependents, lost_nodes, recorded_volumes, runs,
};
use crate::read::host::StackHost;
use crate::read::reader::StackReader;
use crate::read::{history, takeover};
use crate::shared::blocking::off_runtime;

/// Keeps the plan well within the size of an annotation.
const WARNINGS_MAX: usize = 100;
const WARNING_CHARS_MAX: usize = 400;

/// A stack as it is about to be written.
pub struct Planner<'p> {
    pub reader: &'p StackReader,
    pub stack: &'p Stack,
    pub history: &'p [StackDeployment],
}

pub struct Forecast {
    pub plan: DeploymentPlan,
    /// The digest of each tag that was resolved for the plan.
    pub digests: BTreeMap<String, String>,
}

impl Planner<'_> {
    /// With a host, looks up the images and measures the volumes. The destructive changes depend on
    /// neither.
    ///
    /// # Errors
    /// If the files are invalid, a registry refuses an image, or a container's data would be lost.
    pub async fn plan(&self, host: Option<&StackHost>) -> Result<Forecast, String> {
        let Self { stack, history, .. } = *self;
        let (name, version) = (stack.full_name(), &stack.spec.version);
        let origin = history::origin(stack.spec.rollback_to, version, history);
        let inputs = DeploymentInputs {
            salt: stack.metadata.uid.clone().unwrap_or_default(),
            nodes: self.reader.view.read().list::<Node>(None).count() as u64,
            number: history.last().map_or(1, |last| last.spec.number.saturating_add(1)),
            former_images: origin.map(|origin| origin.status.images.clone()),
        };

        let mut desired = StackReader::next(stack, history, inputs).await?;
        container_files::keep(&mut desired, version, &self.reader.view.read())?;
        let of_files = std::mem::take(&mut desired.notices);
        let warnings = Mutex::new(Vec::new());
        let report = |event| {
            if let StackEvent::Notice(text) = event {
                warnings.lock().push(text);
            }
        };
        let mut digests = BTreeMap::new();
        let mut configs = BTreeMap::new();
        if let Some(host) = host {
            let request = &match origin {
                Some(_) => ImageRequest::default(),
                None => {
                    stack.spec.image_request().cloned().unwrap_or(ImageRequest::resolve_all(""))
                }
            };
            let known = &KnownImages::new(origin, history);
            let pinning = self.pinning(request, known);
            images::Pinned { digests, configs, .. } =
                images::pin(host, &mut desired, pinning, &report).await?;
        }
        let notices = deferred::choose_forms(&mut desired, &[], &self.reader.view.read());
        warnings.lock().extend(notices);
        if origin.is_some() {
            let adjustment = version.controls.adjustment.as_ref();
            let cache = self.reader.view.read();
            runs::leave_out_ended(&mut desired, &version.controls, adjustment, &cache);
        }
        dependents::follow_dependencies(&mut desired, &self.reader.view.read());
        if let Some(host) = host {
            let moves = move_to_volumes(host, &mut desired, version, history, &configs);
            let moves = Box::pin(moves).await?;
            warnings.lock().extend(moves);
        }

        let desired = Arc::new(desired);
        if desired.is_preview {
            self.reader.needs_of(Arc::clone(&desired)).await?;
        }
        let mut plan =
            self.reader.plan(history, version, origin.is_some(), Arc::clone(&desired)).await?;
        plan.destructive_changes.extend(self.outdated_snapshots().await?);
        plan.destructive_changes.extend(self.unavailable_data(&desired));
        plan.destructive_changes.extend(self.impossible_snapshots(&desired));
        if let Some(host) = host {
            let scope = SnapshotScope::new(&desired, version, history, &host.view.read());
            Copies::forecast(host, &scope, history, PLAN_TIMEOUT).await?.add_to(&mut plan);
            let deleted = undelete_warnings(host, &name.namespace, &plan).await;
            warnings.lock().extend(deleted);
            let survey = Survey::take(host, &desired, takeover::pending(version, history)).await?;
            warnings.lock().extend(survey.add_to(&mut plan));
        }

        let warnings = [plan.questions.clone(), limited(warnings.into_inner(), of_files)].concat();
        Ok(Forecast { plan: DeploymentPlan { warnings, ..plan }, digests })
    }

    fn pinning<'a>(&'a self, request: &'a ImageRequest, known: &'a KnownImages) -> Pinning<'a> {
        let annotations = self.stack.metadata.annotations.as_ref();
        let required = annotations.and_then(|all| all.get(ANNOTATION_REQUIRED_REGISTRIES));
        Pinning {
            request,
            known,
            purpose: Purpose::Plan,
            required_registries: required.map_or("", String::as_str),
            has_compose_file: self.stack.spec.version.app.is_none(),
        }
    }

    /// Why the pre-deploy commands would have no snapshot, as far as the view shows that.
    fn impossible_snapshots(&self, desired: &DesiredStack) -> Vec<DestructiveChange> {
        let (version, cache) = (&self.stack.spec.version, &self.reader.view.read());
        if desired.steps.is_empty() {
            return Vec::new();
        }
        let scope = SnapshotScope::new(desired, version, self.history, cache);
        Copies::wanted(&scope, Timestamp::now(), cache).conflicts()
    }

    /// The volumes that are on a lost node, missing or outdated.
    fn unavailable_data(&self, desired: &DesiredStack) -> Vec<DestructiveChange> {
        let (version, cache) = (&self.stack.spec.version, &self.reader.view.read());
        let mut changes = lost_nodes::conflicts(desired, version, cache);
        changes.extend(recorded_volumes::destructive_changes(self.stack, desired, cache));
        if takeover::pending(version, self.history).is_none() {
            let copies = AbandonedCopy::mounted_by(desired, cache);
            changes.extend(copies.iter().map(AbandonedCopy::destructive_change));
        }
        changes
    }

    async fn outdated_snapshots(&self) -> Result<Vec<DestructiveChange>, String> {
        let spec = &self.stack.spec;
        let restore = spec.restore_data.as_ref().filter(|restore| restore.request == spec.request);
        let Some(number) = restore.map(|restore| restore.deployment) else { return Ok(Vec::new()) };

        let name = self.stack.full_name();
        let (version, history) = (spec.version.clone(), self.history.to_vec());
        off_runtime(move || {
            Ok(database_rollback::outdated_snapshots(&name, &version, &history, number))
        })
        .await
    }
}

/// Warnings about data and images come first, so that ignored Compose keys can't displace them.
fn limited(of_cluster: Vec<String>, of_files: Vec<String>) -> Vec<String> {
    let mut all = of_cluster.into_iter().chain(of_files);
    let first = all.by_ref().take(WARNINGS_MAX);
    let mut shown =
        Vec::from_iter(first.map(|text| text.chars().take(WARNING_CHARS_MAX).collect()));
    let rest = all.count();
    shown.extend((rest > 0).then(|| format!("{rest} more warnings are not shown in a dry run")));
    shown
}

impl StackReader {
    /// The plan of a deployment after these.
    pub(crate) async fn plan(
        &self,
        history: &[StackDeployment],
        version: &StackVersion,
        is_rollback: bool,
        desired: Arc<DesiredStack>,
    ) -> Result<DeploymentPlan, String> {
        let view = Arc::clone(&self.view);
        let history = history.to_vec();
        let new = version.clone();
        off_runtime(move || {
            let current = history::current(&history);
            let old = current.map(|current| &current.spec.version);
            let transition =
                Transition { old, new: &new, desired: &desired, history: &history, is_rollback };
            let mut plan = transition.plan(&view.read());
            if let Some(current) =
                current.filter(|_| is_rollback && new.controls.adjustment.is_none())
            {
                plan.destructive_changes
                    .extend(database_rollback::reverted_passwords(current, &desired));
            }
            Ok(plan)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_keys_displace_no_other_warning_and_the_rest_is_counted() {
        let of_files = vec!["a key has no effect".to_owned(); WARNINGS_MAX + 4];
        let shown = limited(vec!["a volume starts empty".to_owned()], of_files);

        assert_eq!(shown[0], "a volume starts empty");
        assert_eq!(shown[WARNINGS_MAX..], ["5 more warnings are not shown in a dry run"]);
    }
}
