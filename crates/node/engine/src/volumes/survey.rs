//! Compares the node's named volumes with their records, does what the disk needs, and finds what
//! managers have to hear. Blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_agent_state::Assignments;
use pontoon_docker_types::id;
use pontoon_model::docker_volumes::{
    self, RECORDS_MAX, VOLUME_PREFIX, VolumeLabels, VolumeUse, has_run, is_container, mounted_by,
    recorded_name, slot_of,
};
use pontoon_model::volumes::{VolumeState, hold, only_node};
use pontoon_mounts::{NamedVolume, NamedVolumes, Standing, VolumeMark, missing};

use super::VolumeReport;
use crate::containers::ANONYMOUS;

/// How old a volume is before it gets a record, unless a task has it, and how old a container is
/// before the record names it. Short runs cost no writes.
const RECORD_DELAY: SignedDuration = SignedDuration::from_millis(500);
const CONTAINER_DELAY: SignedDuration = SignedDuration::from_secs(1);
/// The same for a volume without a name, which has a record only while a container has it.
const ANONYMOUS_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// How long a new volume is watched for its first file.
const WATCHED_FOR: SignedDuration = SignedDuration::from_secs(20);
/// The most bytes of labels in a record. Beyond that, it has only the options.
const LABEL_BYTES_MAX: usize = 16 << 10;

/// A container of `docker run` that has named volumes.
pub struct SurveyedContainer {
    pub name: String,
    pub created: Timestamp,
    pub volumes: Vec<String>,
}

/// One comparison of a node's named volumes with their records.
pub struct Survey {
    pub named: NamedVolumes,
    pub node: String,
    pub assignments: Arc<Assignments>,
    pub containers: Vec<SurveyedContainer>,
    /// The measured sizes, by the paths of the records.
    pub sizes: BTreeMap<PathBuf, u64>,
    /// The records whose removal a manager has confirmed.
    pub removed: Vec<String>,
    pub now: Timestamp,
}

/// The result of a [`Survey`].
#[derive(Default)]
pub struct Findings {
    pub reports: Vec<VolumeReport>,
    /// The volumes with which no container may run, because their data is being replaced.
    pub blocked: BTreeSet<String>,
    /// The volumes that have come from other nodes just now.
    pub created: Vec<String>,
    /// The directories of the volumes that are not empty, by the paths of their records.
    pub with_files: BTreeMap<PathBuf, PathBuf>,
    /// Those of [`Survey::removed`] that the assignments still have.
    pub removed: Vec<String>,
    /// How many volumes get no record, because the node has too many.
    pub unrecorded: usize,
    /// Whether something will change soon without notice.
    pub is_busy: bool,
}

/// What is known about one name.
#[derive(Default)]
struct Subject<'s> {
    records: Vec<&'s PersistentVolume>,
    containers: Vec<&'s SurveyedContainer>,
    has_tasks: bool,
    slots: BTreeMap<String, i64>,
    /// The options of the newest task whose service declares the volume, after its creation time.
    declared: Option<(i64, VolumeLabels)>,
}

impl Survey {
    /// `is_used` says whether a container runs with the volume of a name.
    ///
    /// # Errors
    /// If the volumes can't be listed, or a removed record can't be forgotten.
    pub fn run(&self, is_used: &dyn Fn(&str) -> bool) -> io::Result<Findings> {
        let (mut findings, mut subjects) = (Findings::default(), self.subjects());
        let mut room =
            RECORDS_MAX.saturating_sub(subjects.values().map(|it| it.records.len()).sum());
        self.survey_removals(&mut findings)?;
        for volume in self.named.list()? {
            subjects.entry(volume.name).or_default();
        }

        for (name, subject) in &subjects {
            if let Err(error) = self.survey(name, subject, is_used, &mut room, &mut findings) {
                let problem = format!("cannot use the volume {name}: {error}");
                subject.records.iter().for_each(|record| findings.problem(record, &problem));
            }
        }
        Ok(findings)
    }

    fn subjects(&self) -> BTreeMap<String, Subject<'_>> {
        let mut subjects: BTreeMap<String, Subject<'_>> = BTreeMap::new();
        let records = self.assignments.volumes.values();
        for record in records.filter(|record| only_node(record) == Some(self.node.as_str())) {
            if let Some(name) = recorded_name(record) {
                subjects.entry(name.to_owned()).or_default().records.push(record);
            }
        }
        for container in &self.containers {
            for name in &container.volumes {
                subjects.entry(name.clone()).or_default().containers.push(container);
            }
        }

        let uid = self.assignments.node.as_ref().and_then(|node| node.metadata.uid.as_deref());
        for pod in self.assignments.pods.values().filter(|pod| !is_container(pod)) {
            let created = pod.metadata.creation_timestamp.as_ref().map_or(0, |at| at.0.as_second());
            for volume in mounted_by(pod, &self.node, uid) {
                let subject = subjects.entry(volume.name).or_default();
                subject.has_tasks = true;
                if let Some(slot) = slot_of(pod).filter(|_| has_run(pod)) {
                    let known = subject.slots.entry(slot).or_default();
                    *known = created.max(*known);
                }
                // A stack gives a label to each volume that it declares.
                let is_newest = subject.declared.as_ref().is_none_or(|(time, _)| *time < created);
                if is_newest && !volume.labels.is_empty() {
                    subject.declared = Some((created, docker_volumes::options(&volume.labels)));
                }
            }
        }
        subjects
    }

    fn survey_removals(&self, findings: &mut Findings) -> io::Result<()> {
        for record in self.named.removed_records() {
            let known = self.assignments.volumes.get(&(String::new(), record.clone()));
            let is_here = known.is_some_and(|known| only_node(known) == Some(self.node.as_str()));
            match (self.removed.contains(&record), is_here) {
                (false, _) => findings.reports.push(VolumeReport::Removed { record }),
                (true, true) => findings.removed.push(record),
                (true, false) => self.named.forget_record(&record)?,
            }
        }
        Ok(())
    }

    /// `room` is the number of records that the node can still get.
    fn survey(
        &self,
        name: &str,
        subject: &Subject<'_>,
        is_used: &dyn Fn(&str) -> bool,
        room: &mut usize,
        findings: &mut Findings,
    ) -> io::Result<()> {
        let standing = self.named.standing(name, &self.node, subject.records.iter().copied())?;
        let own = match standing {
            Standing::Held => {
                findings.blocked.insert(name.to_owned());
                return Ok(());
            }
            Standing::Arriving(record) => {
                findings.blocked.insert(name.to_owned());
                if is_used(name) {
                    findings.is_busy = true;
                    return Ok(());
                }
                let is_new = self.named.get(name)?.is_none();
                self.named.take_in(name, record, &new_id())?;
                findings.created.extend(is_new.then(|| name.to_owned()));
                findings.blocked.remove(name);
                Some(record)
            }
            Standing::Missing(record) => {
                findings.problem(record, &missing(name, record));
                return self.named.unlink_missing(record);
            }
            Standing::InPlace(record) => Some(record),
            Standing::Unrecorded => None,
        };

        let others = subject.records.iter().filter(|record| {
            let name = record.metadata.name.as_deref().unwrap_or_default();
            own.is_none_or(|own| own.metadata.name != record.metadata.name)
                && !self.named.is_removed(name)
        });
        for other in others {
            let advice = "move this one to another node, or remove the other";
            findings.problem(other, &format!("its node has another volume {name}; {advice}"));
        }

        let Some(volume) = self.named.get(name)?.filter(|it| it.options.is_empty()) else {
            return Ok(());
        };
        let mark = self.named.mark(name)?;
        if volume.labels.contains_key(ANONYMOUS)
            && subject.containers.is_empty()
            && !subject.has_tasks
        {
            return self.named.give_up_record(name);
        }
        if own.is_none() && mark.is_none() && !self.is_due(&volume, subject, findings) {
            return Ok(());
        }
        if own.is_none() {
            let Some(left) = room.checked_sub(1) else {
                findings.unrecorded += 1;
                return Ok(());
            };
            *room = left;
        }
        self.report(volume, subject, (own, mark), findings)
    }

    /// Whether a volume is old enough for a record.
    fn is_due(&self, volume: &NamedVolume, subject: &Subject<'_>, findings: &mut Findings) -> bool {
        if volume.labels.contains_key(ANONYMOUS) {
            let has_options = !docker_volumes::options(&volume.labels).is_empty();
            return has_options || self.is_older(volume.created_at, ANONYMOUS_DELAY);
        }

        let is_due = subject.has_tasks || self.is_older(volume.created_at, RECORD_DELAY);
        findings.is_busy |= !is_due;
        is_due
    }

    /// A time in the future is from before the clock was set back.
    fn is_older(&self, created: Timestamp, age: SignedDuration) -> bool {
        self.now.duration_since(created).abs() >= age
    }

    /// Marks a volume, and reports it unless its record says all there is.
    fn report(
        &self,
        mut volume: NamedVolume,
        subject: &Subject<'_>,
        (record, old): (Option<&PersistentVolume>, Option<VolumeMark>),
        findings: &mut Findings,
    ) -> io::Result<()> {
        let declared = old.as_ref().map(|old| old.declared.clone()).unwrap_or_default();
        let place = record.and_then(VolumeMark::of).or(old).unwrap_or_else(|| VolumeMark {
            record: format!("{VOLUME_PREFIX}{}", new_id()),
            directory: new_id(),
            declared: VolumeLabels::new(),
        });
        let mut mark = VolumeMark { declared, ..place };
        if let Some((_, new)) = subject.declared.as_ref().filter(|(_, new)| *new != mark.declared) {
            let mut labels = volume.labels.clone();
            labels.retain(|key, _| !mark.declared.contains_key(key));
            labels.extend(new.clone());
            self.named.set_labels(&volume.name, &labels)?;
            (volume.labels, mark.declared) = (labels, new.clone());
        }
        self.named.set_mark(&volume.name, &mark)?;

        let (path, known) = (self.named.record_path(&mark), record.map(VolumeUse::of));
        let measured = self.sizes.get(&path).copied();
        let used = self.usage(&volume, subject, measured, known.as_ref(), findings);
        if !volume.is_new {
            findings.with_files.insert(path.clone(), volume.path);
        }

        let is_whole = |record: &PersistentVolume| {
            let phase = record.status.as_ref().and_then(|status| status.phase.as_deref());
            phase == Some("Bound")
                && record.metadata.deletion_timestamp.is_none()
                && VolumeState::of(record).problem.is_none()
        };
        if !record.is_some_and(is_whole) || known.is_none_or(|known| known.after(&used) != known) {
            let (name, path) = (volume.name, path.to_string_lossy().into_owned());
            findings.reports.push(VolumeReport::Present { name, record: mark.record, path, used });
        }
        Ok(())
    }

    fn usage(
        &self,
        volume: &NamedVolume,
        subject: &Subject<'_>,
        measured: Option<u64>,
        known: Option<&VolumeUse>,
        findings: &mut Findings,
    ) -> VolumeUse {
        let recorded = known.and_then(|known| known.bytes).unwrap_or(0);
        // Each report is a write of the store, so a size must have changed by a twentieth.
        let measured = measured.filter(|bytes| bytes.abs_diff(recorded) > recorded / 20);
        let bytes = if volume.is_new { 0 } else { measured.unwrap_or(recorded).max(1) };

        let lasts = |one: &&&SurveyedContainer| self.is_older(one.created, CONTAINER_DELAY);
        let containers = subject.containers.iter().filter(lasts).map(|one| one.name.clone());
        let containers: BTreeSet<String> = containers.collect();
        findings.is_busy |= !subject.containers.iter().all(|one| lasts(&one))
            || (volume.is_new && !self.is_older(volume.created_at, WATCHED_FOR));

        let size: usize = volume.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        let labels = match size > LABEL_BYTES_MAX {
            true => docker_volumes::options(&volume.labels),
            false => volume.labels.clone(),
        };
        let (containers, slots) = (containers.into_iter().collect(), subject.slots.clone());
        VolumeUse { labels, bytes: Some(bytes), containers, slots }
    }
}

impl Findings {
    /// Reports a problem, unless the record has it already.
    fn problem(&mut self, record: &PersistentVolume, problem: &str) {
        if hold(record).is_none() && VolumeState::of(record).problem.as_deref() != Some(problem) {
            let record = record.metadata.name.clone().unwrap_or_default();
            self.reports.push(VolumeReport::Problem { record, problem: problem.to_owned() });
        }
    }
}

fn new_id() -> String {
    id::random()[..32].to_owned()
}

#[cfg(test)]
mod tests;
