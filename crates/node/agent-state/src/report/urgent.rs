//! Pods whose status is not delayed while they start.

use super::{Instant, ReportQueue};

/// While this exists, a pod's status is due at once.
pub struct UrgentPod<'a> {
    queue: &'a ReportQueue,
    uid: &'a str,
}

impl ReportQueue {
    /// Sends the queued status of the pod with this uid at once, and the following ones.
    pub fn hurry<'a>(&'a self, uid: &'a str) -> UrgentPod<'a> {
        let mut pending = self.lock();
        pending.urgent.insert(uid.to_owned());
        for (_, (due, _)) in pending.statuses.iter_mut().filter(|((_, _, own), _)| own == uid) {
            *due = Instant::now();
        }
        self.added.notify_one();
        UrgentPod { queue: self, uid }
    }
}

impl Drop for UrgentPod<'_> {
    fn drop(&mut self) {
        self.queue.lock().urgent.remove(self.uid);
    }
}
