//! Creates and deletes the pods of a Job, once all that have ended are counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Key;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use serde_json::Value;

use super::index::{IndexFailures, index_of};
use super::{JobRun, completions, template};
use crate::generated_name;
use crate::plan::{EventType, Plan};
use crate::pod_template;
use crate::replica_set::{MAX_BURST, delete_pod, ranking};

impl JobRun<'_> {
    pub(super) fn change_pods(&self, plan: &mut Plan) {
        self.delete(&self.pods.given_up, plan);
        if self.is_succeeding() || (self.is_suspended() && !self.is_ending()) {
            self.give_up(&self.pods.active, plan);
        } else if self.is_ending() {
            // Deleted pods count as failed.
            self.delete(&self.pods.active, plan);
        } else {
            self.scale(plan);
        }
    }

    /// Deletes pods without counting them: they lose their finalizers first.
    fn give_up(&self, pods: &[Arc<Pod>], plan: &mut Plan) {
        plan.actions.extend(pods.iter().filter_map(|pod| self.release(pod)));
        self.delete(pods, plan);
    }

    fn delete(&self, pods: &[Arc<Pod>], plan: &mut Plan) {
        for pod in pods {
            plan.push(delete_pod(pod));
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Deleted pod: {name}");
            plan.event(&self.regarding, EventType::Normal, "SuccessfulDelete", message);
        }
    }

    fn scale(&self, plan: &mut Plan) {
        let (needed, mut surplus) = if self.is_indexed() {
            self.one_pod_for_each_index()
        } else {
            (self.pods.active.clone(), Vec::new())
        };
        let wanted = self.wanted_pods(needed.len());
        let excess = needed.len().saturating_sub(wanted);
        surplus.extend(ranking::pods_to_delete(self.now, &needed, excess).into_iter().cloned());
        self.give_up(&surplus, plan);
        let missing = wanted.saturating_sub(needed.len() + self.pods.stopping.len());
        if missing == 0 {
            return;
        }
        if missing > MAX_BURST {
            plan.requeue_in(Duration::ZERO);
        }
        self.create_pods(&needed, missing.min(MAX_BURST), plan);
    }

    /// How many pods should run, if `active` pods do.
    fn wanted_pods(&self, active: usize) -> usize {
        let number = |count: i32| usize::try_from(count).unwrap_or(0);
        let parallelism = number(self.spec.parallelism.unwrap_or(1));
        let succeeded = self.status.succeeded.unwrap_or(0);
        match self.spec.completions {
            // Without a free index no pod is created.
            _ if self.is_indexed() => parallelism,
            Some(completions) => parallelism.min(number(completions.saturating_sub(succeeded))),
            // The work is done: no more pods are started, and the others may finish theirs.
            None if succeeded > 0 => active,
            None => parallelism,
        }
    }

    /// The active pods: one for each index that has not ended, and the others.
    fn one_pod_for_each_index(&self) -> (Vec<Arc<Pod>>, Vec<Arc<Pod>>) {
        let mut active = self.pods.active.clone();
        active.sort_by_key(|pod| {
            let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (!pod.is_ready(), created, pod.metadata.name.clone())
        });
        let mut indexes = BTreeSet::new();
        active.into_iter().partition(|pod| {
            let index = index_of(pod).filter(|index| self.is_open(*index));
            index.is_some_and(|index| indexes.insert(index))
        })
    }

    /// Whether the index still needs a pod.
    fn is_open(&self, index: u32) -> bool {
        index < completions(self.spec)
            && !self.completed.contains(index)
            && !self.failed.contains(index)
    }

    fn create_pods(&self, active: &[Arc<Pod>], count: usize, plan: &mut Plan) {
        let Some(entry) = self.cache.entry(self.key) else { return };
        let has_limit_per_index = self.spec.backoff_limit_per_index.is_some();
        if !has_limit_per_index && let Some(left) = self.back_off() {
            plan.requeue_in(left);
            return;
        }
        let template = template::of_job(entry);
        if !self.is_indexed() {
            let no_index = "";
            for name in self.free_names(self.key, no_index).take(count) {
                self.create_pod(&template, &name, plan);
            }
            return;
        }
        // Failed pods that are not counted yet wait for their replacements.
        let failed = self.pods.failed.iter().filter_map(|pod| Some((index_of(pod)?, pod)));
        let failed: BTreeMap<u32, &Arc<Pod>> = failed.collect();
        let running = active.iter().chain(&self.pods.stopping).filter_map(|pod| index_of(pod));
        let running: BTreeSet<u32> = running.collect();
        let not_completed = self.completed.missing(completions(self.spec));
        let free = not_completed.filter(|index| self.is_open(*index) && !running.contains(index));
        let is_due = |index: &u32| {
            let left = failed.get(index).and_then(|pod| self.back_off_after(pod));
            left.inspect(|left| plan.requeue_in(*left)).is_none()
        };
        // An index that has to wait does not keep others from starting.
        let due: Vec<u32> = free.filter(is_due).take(count).collect();
        for index in due {
            let replaced = failed.get(&index);
            let failures = replaced.map(|pod| IndexFailures::including(self.spec, pod));
            let failures = has_limit_per_index.then(|| failures.unwrap_or_default());
            let template = template::with_index(&template, &self.key.name, index, failures);
            let name = format!("{}-{index}", self.key.name);
            let base = Key::new(resource::PODS, self.key.namespace.as_deref(), &name);
            if let Some(name) = self.free_names(&base, &index.to_string()).next() {
                self.create_pod(&template, &name, plan);
            }
        }
    }

    /// The unused names of pods that begin with the name of `base`, as far as there is room for it.
    /// Each completion index has other names.
    fn free_names<'n>(
        &'n self,
        base: &'n Key,
        index: &'n str,
    ) -> impl Iterator<Item = String> + 'n {
        generated_name::next_pod_names(self.cache, base, self.uid(), index)
    }

    fn create_pod(&self, template: &Value, name: &str, plan: &mut Plan) {
        plan.push(pod_template::create_pod(template, name, self.key, self.uid()));
        let message = format!("Created pod: {name}");
        plan.event(&self.regarding, EventType::Normal, "SuccessfulCreate", message);
    }

    fn uid(&self) -> &str {
        self.job.metadata.uid.as_deref().unwrap_or_default()
    }
}
