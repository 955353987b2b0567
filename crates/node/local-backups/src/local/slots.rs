//! Limits the backups that run on a node at the same time, whichever managers ask for them.

use pontoon_data_wire::ReportStep;
use tokio::sync::watch;

use pontoon_data_wire::backup::requests::JOBS_PER_NODE;

/// The subjects of each running job.
#[derive(Default)]
pub(super) struct Slots(watch::Sender<Vec<Vec<String>>>);

/// The place of a running job.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    subjects: Vec<String>,
}

impl Slots {
    /// Waits until there is room for another job, and none has one of these subjects.
    pub(super) async fn take(&self, subjects: Vec<String>, report: &ReportStep) -> Slot<'_> {
        let mut changes = self.0.subscribe();
        let enter = |running: &mut Vec<Vec<String>>| {
            let is_free = running.len() < JOBS_PER_NODE
                && !running.iter().flatten().any(|subject| subjects.contains(subject));
            if is_free {
                running.push(subjects.clone());
            }
            is_free
        };

        while !self.0.send_if_modified(enter) {
            report("waiting for other backups on the node".to_owned());
            // The sender lives as long as `self`.
            drop(changes.changed().await);
        }
        Slot { slots: self, subjects }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.slots.0.send_modify(|running| running.retain(|subjects| *subjects != self.subjects));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_job_waits_for_room_and_for_its_volumes() {
        let slots = Slots::default();
        let report: &ReportStep = &drop::<String>;
        let take = |names: &[&str]| {
            slots.take(names.iter().map(|name| (*name).to_owned()).collect(), report).boxed()
        };

        let first = take(&["data", "wal"]).await;
        let mut same = take(&["wal"]);
        assert!((&mut same).now_or_never().is_none());
        let _second = take(&["other"]).await;
        assert!(take(&["third"]).now_or_never().is_none());

        drop(first);
        assert!(same.now_or_never().is_some());
    }
}
