//! What stacks need apart from their pod templates: the volumes that they and their databases have
//! recorded, also after the stack was removed. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::{Cache, CachedObject};
use pontoon_controllers::volumes::{MountState, RecordedVolume, recorded_volumes};
use pontoon_model::docker_volumes::{VolumeUse, is_record};
use pontoon_model::names::{LABEL_DOCKER_STACK, LABEL_EXACT_DEVICE};
use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::{DatabaseData, StackControls, StackDatabase};
use serde::Deserialize;

use super::{LABEL_RETAINED, Need};
use crate::coordinator::named::shown_name;

/// The part of a deployment that matters here. The view would keep a whole decoded deployment in
/// memory, with all of its files.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Deployment {
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    stack: String,
    version: Version,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    stopped: bool,
    controls: StackControls,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: DeploymentPhase,
}

impl Deployment {
    fn read(entry: &CachedObject) -> Option<Self> {
        serde_json::from_slice(&entry.object.stored()).ok()
    }
}

/// What a stack knows about its volumes.
#[derive(Default)]
pub(super) struct StackVolumes {
    is_removed: bool,
    is_stopped: bool,
    recorded: Vec<RecordedVolume>,
    /// The records of the running version, and of a deployment in progress.
    databases: Vec<(String, StackDatabase)>,
}

/// All stacks, including removed ones that have left records.
pub(super) fn read(cache: &Cache) -> BTreeMap<StackName, StackVolumes> {
    let mut stacks = BTreeMap::new();
    for (key, entry) in cache.entries(STACK_DEPLOYMENTS, None) {
        if entry.meta().labels.contains_key(LABEL_RETAINED)
            && let Some(Deployment { spec, .. }) = Deployment::read(entry)
        {
            let removed = StackVolumes {
                is_removed: true,
                is_stopped: false,
                recorded: recorded_volumes(&entry.meta().annotations).unwrap_or_default(),
                databases: Vec::from_iter(spec.version.controls.databases),
            };
            stacks.insert(StackName::new(key.namespace(), &spec.stack), removed);
        }
    }

    for (key, entry) in cache.entries(STACKS, None) {
        let name = StackName::new(key.namespace(), &key.name);
        let inherited = stacks.remove(&name).map(|removed| removed.recorded);
        let recorded = recorded_volumes(&entry.meta().annotations).or(inherited);
        let mut stack = StackVolumes {
            is_removed: entry.meta().is_terminating(),
            recorded: recorded.unwrap_or_default(),
            ..StackVolumes::default()
        };
        stack.add_deployments(&entry.meta().uid, cache);
        stacks.insert(name, stack);
    }
    stacks
}

/// What these stacks need a volume for. `known` has the needs of templates and pods.
pub(super) fn needs(
    stacks: &BTreeMap<StackName, StackVolumes>,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    known: &BTreeSet<Need>,
    cache: &Cache,
) -> Vec<Need> {
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    let labels = match is_record(volume) {
        true => VolumeUse::of(volume).labels,
        false => claim.metadata.labels.clone().unwrap_or_default(),
    };
    let creator = labels.get(LABEL_DOCKER_STACK).and_then(|it| StackName::of_label(namespace, it));

    let mut needs = Vec::new();
    for (name, stack) in stacks.iter().filter(|(name, _)| name.namespace == namespace) {
        let subject = Subject {
            stack: name,
            name: shown_name(claim),
            volume,
            is_created_by_stack: creator.as_ref() == Some(name),
            is_in_template: known.contains(&Need::Stack(name.clone())),
            cache,
        };
        needs.extend(stack.needs(&subject));
    }

    // A stack that an earlier release removed, or that never ran, has left no record. Only the
    // volumes of Pontoon's own stacks have this label.
    let unknown = creator.filter(|creator| !stacks.contains_key(creator));
    needs.extend(
        unknown.filter(|_| labels.contains_key(LABEL_EXACT_DEVICE)).map(Need::RemovedStack),
    );
    needs
}

/// A volume, as one stack sees it.
struct Subject<'s> {
    stack: &'s StackName,
    name: &'s str,
    volume: &'s PersistentVolume,
    is_created_by_stack: bool,
    is_in_template: bool,
    cache: &'s Cache,
}

impl Subject<'_> {
    fn is(&self, recorded: &RecordedVolume) -> bool {
        recorded.name == self.name
            && recorded
                .find(&self.stack.namespace, self.cache)
                .is_some_and(|found| found.metadata.name == self.volume.metadata.name)
    }

    fn is_named_by(&self, data: &DatabaseData) -> bool {
        self.name == format!("{}_{}", self.stack.name, data.volume)
    }
}

impl StackVolumes {
    /// Reads the deployments from the newest back to the one that runs. The stack's status would
    /// name that one a moment too late.
    fn add_deployments(&mut self, uid: &str, cache: &Cache) {
        let own = cache.dependents(uid).filter(|(key, _)| key.is(STACK_DEPLOYMENTS));
        let mut own = Vec::from_iter(own);
        // Their names only differ in the number at the end.
        own.sort_by(|(a, _), (b, _)| (b.name.len(), &b.name).cmp(&(a.name.len(), &a.name)));

        for (_, entry) in own {
            let Some(Deployment { spec, status }) = Deployment::read(entry) else {
                // It may be the deployment that has stopped the stack.
                self.is_stopped = true;
                continue;
            };
            let has_succeeded = status.phase == DeploymentPhase::Succeeded;
            if has_succeeded || !status.phase.is_final() {
                self.is_stopped |= spec.version.stopped;
                self.databases.extend(spec.version.controls.databases);
            }
            if has_succeeded {
                return;
            }
        }
    }

    fn needs(&self, subject: &Subject<'_>) -> Vec<Need> {
        let stack = subject.stack;
        // A global service and a replicated one may each have a record of the same volume.
        let records = self.recorded.iter().filter(|it| subject.is(it));
        let is_in_use = records.map(|it| it.state.is_in_use()).max();
        let mut data = self.databases.iter().filter_map(|(_, record)| record.data.as_ref());
        let is_own = is_in_use.is_some()
            || subject.is_created_by_stack
            || data.any(|it| subject.is_named_by(it));
        if self.is_removed {
            return Vec::from_iter(is_own.then(|| Need::RemovedStack(stack.clone())));
        }

        let mut needs = Vec::new();
        for (database, record) in &self.databases {
            let previous = record.previous.as_ref().and_then(|previous| previous.data.as_ref());
            if previous.is_some_and(|data| self.is_previous(subject, database, data)) {
                needs.push(Need::Undo { stack: stack.clone(), database: database.clone() });
            }
            // A record outlives its service, and then no command could remove the copy.
            let copy = record.copy.as_ref().filter(|_| subject.is_in_template);
            if copy.is_some_and(|copy| subject.is_named_by(&copy.data)) {
                needs.push(Need::Copy { stack: stack.clone(), database: database.clone() });
            }
        }

        // Stopping a stack removes its jobs and global services. If an earlier release has stopped
        // it, only the label says which volumes those had.
        if is_in_use.unwrap_or(is_own && self.is_stopped) {
            needs.push(Need::Stack(stack.clone()));
        } else if is_own && needs.is_empty() && !subject.is_in_template {
            needs.push(Need::Rollback(stack.clone()));
        }
        needs
    }

    /// Whether a volume has the data that a database had before its last switch.
    fn is_previous(&self, subject: &Subject<'_>, database: &str, data: &DatabaseData) -> bool {
        if !data.volume.is_empty() {
            let is_recorded = |it: &&RecordedVolume| it.name == subject.name;
            let mut recorded = self.recorded.iter().filter(is_recorded).peekable();
            return subject.is_named_by(data)
                && (recorded.peek().is_none() || recorded.any(|it| subject.is(it)));
        }
        // The record has no name for an external, anonymous or renamed volume.
        let service = format!("{}_{database}", subject.stack.name);
        let last = self.recorded.iter().rfind(|it| {
            it.state == MountState::Former && it.service == service && it.path == data.path
        });
        last.is_some_and(|last| subject.is(last))
    }
}
