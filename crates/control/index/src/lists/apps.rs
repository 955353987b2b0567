//! The list `apps`: workloads, and pods that have no controller.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_diagnosis::Finding;
use pontoon_diagnosis::app::{self, AppCase, AutoscalerFailure};
use pontoon_diagnosis::words::{cut, text};
use pontoon_diagnosis::workload::{self, Workload};
use pontoon_model::docker::{ContainerSettings, annotation, docker_name};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_REVISION, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE,
    LABEL_DOCKER_STACK,
};
use pontoon_model::resource::JOBS;
use pontoon_model::stack::StackName;

use super::context::{Context, printed};
use crate::fields::{AppFields, Autoscale, Fields, Swarm, Undo};
use crate::release::Commit;
use crate::row::{List, Row, id_of};
use crate::words::{ITEMS_MAX, items};

/// The app that a HorizontalPodAutoscaler scales.
pub(crate) fn autoscaled(autoscaler: &CachedObject) -> Option<(Key, Autoscale)> {
    let (object, _) = autoscaler.object.value_and_managed_fields().ok()?;
    let (spec, target) = (&object["spec"], &object["spec"]["scaleTargetRef"]);
    let (version, kind) =
        (target["apiVersion"].as_str().unwrap_or_default(), target["kind"].as_str()?);
    let resource = workload::KINDS.into_iter().find(|one| one.is_meant_by(version, kind))?;
    let app = Key::new(resource, autoscaler.meta().namespace.as_deref(), target["name"].as_str()?);
    let (min, max) = (spec["minReplicas"].as_i64().unwrap_or(1), spec["maxReplicas"].as_i64()?);
    let failure = AutoscalerFailure::of(&object);
    Some((app, Autoscale { min, max, autoscaler: Key::of(&autoscaler.object), failure }))
}

/// The workloads of a stack's services.
pub(super) fn of_stack(cache: &Cache, stack: &Key) -> Vec<Key> {
    let label = StackName::new(stack.namespace(), &stack.name).label();
    workload::KINDS
        .into_iter()
        .flat_map(|kind| cache.entries(kind, Some(stack.namespace())))
        .filter(|(_, entry)| entry.meta().labels.get(LABEL_DOCKER_STACK) == Some(&label))
        .map(|(key, _)| key.clone())
        .collect()
}

fn of_autoscaler(context: &Context, app: &AppFields) -> Option<Finding> {
    let Autoscale { autoscaler, failure, .. } = app.autoscale.as_ref()?;
    failure.as_ref()?.finding(autoscaler, app.ready, &context.clock)
}

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    if workload::parent(key, entry.meta()).is_some() {
        return None;
    }
    let (status, mut fields, mut findings) = match entry.get::<Pod>() {
        Some(pod) => of_pod(context, key, entry, pod)?,
        None => App { context, key, entry, workload: Workload::of(entry)? }.describe(),
    };
    let relations = context.relations;
    fields.hosts = relations.hosts_of_app.get(key).take(ITEMS_MAX).cloned().collect();
    fields.autoscale = relations.autoscalers.get(key).next().cloned();
    fields.volume_nodes = items(relations.volume_nodes.get(key));
    fields.commit =
        fields.stack(key).and_then(|stack| Commit::of_build(context.cache, &stack, &fields.images));
    findings.extend(of_autoscaler(context, &fields));
    let title = fields.title().cloned();
    let row = Row::new(List::Apps, key, &status, Fields::App(Box::new(fields))).titled(title);
    Some(row.created(entry.meta()).finish(findings))
}

/// The status, the fields and the findings.
type Described = (String, AppFields, Vec<Finding>);

fn revision_of(set: &ReplicaSet) -> i64 {
    let annotations = set.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_REVISION)?.parse().ok()).unwrap_or(0)
}

fn of_pod(context: &Context, key: &Key, entry: &CachedObject, pod: &Pod) -> Option<Described> {
    let (row, meta) = (context.tables.row(List::Pods, &id_of(key))?, entry.meta());
    let Fields::Pod(own) = &row.fields else { return None };
    let ready = i32::from(own.facts.is_ready);
    let is_container = meta.labels.contains_key(LABEL_DOCKER_CONTAINER);
    let fields = AppFields {
        ready,
        desired: i32::from(!own.facts.is_finished),
        updated: i32::from(!own.facts.is_finished),
        images: images(pod.spec.as_ref()),
        container: is_container.then(|| cut(docker_name(&meta.name, Some(&meta.annotations)))),
        labels: meta.labels.clone(),
        may_be_off: own.facts.is_finished,
        ..AppFields::default()
    };
    let findings = row.findings.iter().map(|finding| app::of_pod(finding, ready)).collect();
    Some((row.status.clone(), fields, findings))
}

struct App<'c> {
    context: &'c Context<'c>,
    key: &'c Key,
    entry: &'c CachedObject,
    workload: Workload<'c>,
}

impl App<'_> {
    fn describe(&self) -> Described {
        let Workload { template, desired, ready, updated, .. } = self.workload;
        let cron_job = self.entry.get::<CronJob>();
        let fields = AppFields {
            ready,
            desired,
            updated,
            images: images(template.and_then(|template| template.spec.as_ref())),
            undo: self.undo(),
            swarm: self.swarm(),
            volumes: self.named_volumes().unwrap_or_default(),
            schedule: cron_job.map(|job| cut(&job.spec.schedule)),
            labels: template.and_then(|t| t.metadata.as_ref()?.labels.clone()).unwrap_or_default(),
            may_be_off: desired == 0 || self.workload.mode.is_job(),
            ..AppFields::default()
        };
        let status = if self.key.is(JOBS) {
            printed(self.entry, "Status").unwrap_or_default()
        } else if let Some(job) = cron_job {
            let active = job.status.as_ref().and_then(|status| status.active.as_ref());
            let status = match (job.spec.suspend, active.is_some_and(|jobs| !jobs.is_empty())) {
                (_, true) => "Active",
                (Some(true), false) => "Suspended",
                (_, false) => "Scheduled",
            };
            status.to_owned()
        } else {
            let word = if self.is_of_swarm() { "running" } else { "ready" };
            format!("{ready}/{desired} {word}")
        };
        (status, fields, self.diagnose())
    }

    fn is_of_swarm(&self) -> bool {
        self.entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE)
    }

    fn swarm(&self) -> Option<Swarm> {
        let meta = self.entry.meta();
        self.is_of_swarm().then(|| Swarm {
            service: cut(docker_name(&meta.name, Some(&meta.annotations))),
            stack: meta.labels.get(LABEL_DOCKER_STACK).map(|label| {
                let stack =
                    StackName::of_label(meta.namespace.as_deref().unwrap_or_default(), label);
                stack.map_or_else(|| label.clone(), |stack| stack.name)
            }),
            mode: self.workload.mode,
        })
    }

    fn named_volumes(&self) -> Option<Vec<String>> {
        let annotations = self.workload.template?.metadata.as_ref()?.annotations.as_ref();
        let settings: ContainerSettings = annotation(annotations, ANNOTATION_CONTAINER)?;
        let names = settings.volumes.into_values().map(|volume| volume.name);
        Some(items(names.filter(|name| !name.is_empty())))
    }

    fn undo(&self) -> Option<Undo> {
        self.entry.get::<Deployment>()?;
        let sets = self.context.cache.controlled::<ReplicaSet>(&self.entry.meta().uid);
        let mut sets = Vec::from_iter(sets.map(|set| (revision_of(set), set)));
        sets.sort_by_key(|(revision, _)| *revision);
        let (revision, set) = *sets.iter().rev().nth(1)?;
        let spec = set.spec.template.as_ref().and_then(|template| template.spec.as_ref());
        Some(Undo { replica_set: set.metadata.name.clone()?, revision, images: images(spec) })
    }

    fn diagnose(&self) -> Vec<Finding> {
        let Context { cache, tables, relations, warnings, clock, .. } = self.context;
        let worst = relations.troubled.get(self.key).next();
        let worst =
            worst.and_then(|(trouble, id)| Some((trouble.standing, tables.row(List::Pods, id)?)));
        let case = AppCase {
            cache,
            key: self.key,
            entry: self.entry,
            workload: &self.workload,
            worst_pod: worst.map(|(standing, pod)| (standing, pod.findings.as_slice())),
            succeeded: relations.succeeded.len_of(self.key),
            warnings,
            clock,
        };
        case.diagnose()
    }
}

/// The images of the containers.
fn images(spec: Option<&PodSpec>) -> Vec<String> {
    let containers = spec.into_iter().flat_map(|spec| &spec.containers);
    items(containers.map(|container| text(&container.image)))
}
