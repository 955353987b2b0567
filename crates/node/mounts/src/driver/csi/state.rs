//! What the node knows of one volume, and what its task does next. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_csi::CsiError;
use tokio::time::Instant;

use super::records::Record;
use super::volume::{CsiUsage, CsiVolume};

/// The pauses after failed calls.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(120));
/// For how long a volume waits before that is worth a warning, and then between two looks.
const WAIT_NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// Why a step has not been done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    /// Something is missing, such as the driver or the attachment. No call was made.
    Waiting(String),
    Failed(String),
}

impl From<CsiError> for Setback {
    fn from(error: CsiError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// When a step is tried, and how that has gone.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempts {
    /// `None` if the step is due.
    not_before: Option<Instant>,
    failures: u32,
    /// Since when the step is [`Setback::Waiting`].
    waiting_since: Option<Instant>,
    /// The last setback, if a user should hear of it.
    pub problem: Option<String>,
}

impl Attempts {
    /// Those of a step that has succeeded, and is repeated at this time.
    pub(super) fn again_at(at: Instant) -> Self {
        Self { not_before: Some(at), ..Self::default() }
    }

    /// Delays the next attempt. Returns the problem, if it is a new one.
    pub(super) fn note(&mut self, setback: Setback, now: Instant) -> Option<String> {
        let problem = match setback {
            Setback::Waiting(reason) => {
                let overdue = *self.waiting_since.get_or_insert(now) + WAIT_NOTICE_INTERVAL;
                self.not_before =
                    Some(if now < overdue { overdue } else { now + WAIT_NOTICE_INTERVAL });
                (now >= overdue).then_some(reason)?
            }
            Setback::Failed(reason) => {
                self.not_before = Some(now + BACKOFF.delay(self.failures));
                (self.failures, self.waiting_since) = (self.failures.saturating_add(1), None);
                reason
            }
        };
        (self.problem.replace(problem.clone()).as_ref() != Some(&problem)).then_some(problem)
    }

    fn hurry(&mut self, also_failed: bool) {
        if self.waiting_since.is_some() || (also_failed && self.failures > 0) {
            self.not_before = None;
        }
    }
}

/// How far a volume is published for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Absent,
    /// It has a record, and the driver may have mounted it.
    Uncertain,
    Done,
}

/// What a pod wants of a volume.
#[derive(Clone, Debug)]
pub(super) enum Wish {
    /// The record is from an earlier daemon, and the pod may still run.
    Unknown,
    Published(Arc<CsiVolume>),
    Unpublished,
}

/// A volume in one pod.
#[derive(Clone, Debug)]
pub(super) struct Publication {
    pub record: Record,
    pub wish: Wish,
    pub progress: Progress,
    pub attempts: Attempts,
}

/// A pod's uid, and [`CsiVolume::name`].
pub(super) type PublicationKey = (String, String);

/// A volume on the node.
#[derive(Debug, Default)]
pub(super) struct VolumeState {
    pub publications: BTreeMap<PublicationKey, Publication>,
    /// Set from before the volume is staged until after it is unstaged.
    pub stage: Option<Record>,
    /// Whether staging has succeeded since the daemon's start.
    pub is_staged: bool,
    /// Whether the last pod has just left. The volume is then unstaged even if the next one waits,
    /// because it may have been detached from a fenced node and attached anew.
    pub was_vacated: bool,
    /// The uid of the pod that has left the volume vacant, until the volume is unstaged.
    pub last_pod: Option<String>,
    /// Whether several nodes are known to be allowed to mount the volume.
    pub is_shared: bool,
    pub unstaging: Attempts,
    pub expanding: Attempts,
    /// The size that needs no further expansion.
    pub size: Option<i64>,
    pub measuring: Attempts,
    pub usage: Option<CsiUsage>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Unpublish(PublicationKey),
    Unstage,
    /// Stages and publishes the volume, or publishes it again.
    Publish(PublicationKey),
    Expand(Arc<CsiVolume>),
    Measure(Arc<CsiVolume>),
}

#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Step(Step),
    /// Nothing is to be done before this time, or before something changes.
    Wait(Option<Instant>),
    /// Nothing of the volume is left on the node.
    End,
}

impl VolumeState {
    pub(super) fn next(&self, now: Instant) -> Next {
        if self.publications.is_empty() && self.stage.is_none() {
            return Next::End;
        }

        let steps = self.steps();
        let is_due = |attempts: &Attempts| attempts.not_before.is_none_or(|at| at <= now);
        match steps.iter().find(|(_, attempts)| is_due(attempts)) {
            Some((step, _)) => Next::Step(step.clone()),
            None => Next::Wait(steps.iter().filter_map(|(_, it)| it.not_before).min()),
        }
    }

    /// The steps that are called for, the most urgent first.
    fn steps(&self) -> Vec<(Step, &Attempts)> {
        let (mut steps, mut wanted) = (Vec::new(), Vec::new());
        for (key, publication) in &self.publications {
            match publication.wish {
                Wish::Unpublished => {
                    steps.push((Step::Unpublish(key.clone()), &publication.attempts));
                }
                Wish::Published(_) => {
                    wanted.push((Step::Publish(key.clone()), &publication.attempts));
                }
                Wish::Unknown => {}
            }
        }

        if self.stage.is_some() && self.is_vacant() && (wanted.is_empty() || self.was_vacated) {
            steps.push((Step::Unstage, &self.unstaging));
        }
        steps.append(&mut wanted);

        let writer = self.users().find(|volume| volume.claim.is_some() && !volume.read_only);
        steps.extend(writer.map(|volume| (Step::Expand(volume.clone()), &self.expanding)));
        let user = self.users().next();
        steps.extend(user.map(|volume| (Step::Measure(volume.clone()), &self.measuring)));
        steps
    }

    /// Whether the volume is certainly published for no pod.
    pub(super) fn is_vacant(&self) -> bool {
        self.publications.values().all(|one| one.progress == Progress::Absent)
    }

    /// Whether another pod than this one may have the volume.
    pub(super) fn is_published_besides(&self, uid: &str) -> bool {
        self.publications.iter().any(|(key, one)| key.0 != uid && one.progress != Progress::Absent)
    }

    /// Whether the volume has yet to be taken from a pod, or from the node.
    pub(super) fn is_releasing(&self) -> bool {
        let is_leaving = |one: &Publication| matches!(one.wish, Wish::Unpublished);
        self.publications.is_empty() || self.publications.values().any(is_leaving)
    }

    /// Whether only this pod keeps other nodes from the volume: the volume is staged, is for one
    /// node, and has no attachment.
    pub(super) fn is_guarded_by(&self, uid: &str) -> bool {
        let is_unattached = |stage: &Record| stage.is_staged() && stage.attachment().is_none();
        let mut published = self.publications.iter().filter(|it| it.1.progress != Progress::Absent);
        let is_last = self.last_pod.as_deref() == Some(uid) && self.is_vacant();
        !self.is_shared
            && self.stage.as_ref().is_some_and(is_unattached)
            && (is_last || published.any(|((pod, _), _)| pod == uid))
    }

    /// The volume in each pod that has it.
    pub(super) fn users(&self) -> impl Iterator<Item = &Arc<CsiVolume>> {
        self.publications.values().filter_map(|one| match (&one.wish, one.progress) {
            (Wish::Published(volume), Progress::Done) => Some(volume),
            _ => None,
        })
    }

    /// Makes the steps due that wait for something, and with `also_failed` those that have failed.
    pub(super) fn hurry(&mut self, also_failed: bool) {
        if self.expanding.failures == 0 {
            self.expanding.not_before = None;
        }
        let of_pods = self.publications.values_mut().map(|one| &mut one.attempts);
        for attempts in of_pods.chain([&mut self.unstaging, &mut self.expanding]) {
            attempts.hurry(also_failed);
        }
    }

    /// Why the volume cannot be taken from a pod, or from the node.
    pub(super) fn stuck(&self) -> Option<&str> {
        let leaving = self.publications.values().filter(|it| matches!(it.wish, Wish::Unpublished));
        let mut attempts = leaving.map(|one| &one.attempts).chain([&self.unstaging]);
        attempts.find_map(|attempts| attempts.problem.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A staged volume with these publications, for the pods `0`, `1` and so on.
    fn staged(publications: &[(Wish, Progress)]) -> VolumeState {
        let record = Record::of_pod(&CsiVolume::default());
        let mut state = VolumeState { stage: Some(record.clone()), ..VolumeState::default() };
        for (uid, (wish, progress)) in publications.iter().cloned().enumerate() {
            let (record, attempts) = (record.clone(), Attempts::default());
            state.publications.insert(key(uid), Publication { record, wish, progress, attempts });
        }
        state
    }

    fn key(uid: usize) -> PublicationKey {
        (uid.to_string(), String::new())
    }

    #[test]
    fn a_volume_is_unstaged_only_when_no_pod_can_have_it() {
        let now = Instant::now();
        assert_eq!(staged(&[]).next(now), Next::Step(Step::Unstage));
        assert_eq!(staged(&[(Wish::Unknown, Progress::Uncertain)]).next(now), Next::Wait(None));

        let mut refused = staged(&[(Wish::Unpublished, Progress::Uncertain)]);
        assert_eq!(refused.next(now), Next::Step(Step::Unpublish(key(0))));
        let attempts = &mut refused.publications.get_mut(&key(0)).unwrap().attempts;
        attempts.note(Setback::Failed("busy".to_owned()), now);
        assert_eq!(refused.next(now), Next::Wait(Some(now + BACKOFF.first())));
        assert_eq!(refused.stuck(), Some("busy"));
    }

    #[test]
    fn the_next_pod_gets_a_volume_that_is_staged_anew() {
        let now = Instant::now();
        let mut state = staged(&[(Wish::Published(Arc::default()), Progress::Absent)]);
        assert_eq!(state.next(now), Next::Step(Step::Publish(key(0))));
        state.was_vacated = true;
        assert_eq!(state.next(now), Next::Step(Step::Unstage));
    }

    #[test]
    fn a_short_wait_is_no_problem_and_a_long_one_is_told_once() {
        let (start, mut attempts) = (Instant::now(), Attempts::default());
        let mut wait = |at| attempts.note(Setback::Waiting("attaching".to_owned()), at);
        let told = [start, start + WAIT_NOTICE_INTERVAL, start + WAIT_NOTICE_INTERVAL * 2]
            .map(|at| wait(at).is_some());
        assert_eq!(told, [false, true, false]);
    }
}
