//! Warns when the disk fills with data that the garbage collector can't free, well before the node
//! comes under disk pressure.

use std::time::{Duration, Instant};

use pontoon_agent_state::ProblemKind;
use pontoon_units::format_size;

use super::images::known_reclaimable_bytes;
use crate::agent::Agent;
use crate::node::facts::Facts;

/// How long a measurement is valid while the free space hardly changes.
const MEASUREMENT_LIFETIME: Duration = Duration::from_mins(10);
/// The pause after no manager could tell which images are needed.
const RETRY_DELAY: Duration = Duration::from_secs(20);
/// How many checks in a row must find too little space. Builds take space only briefly.
const CHECKS_BEFORE_WARNING: u32 = 2;

#[derive(Default)]
pub(super) struct FillingWarning {
    low_checks: u32,
    measured: Option<Measured>,
    failed_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Measured {
    at: Instant,
    free_bytes: u64,
    reclaimable_bytes: u64,
}

impl FillingWarning {
    pub(super) async fn update(&mut self, agent: &Agent) {
        let data_dir = &agent.config().data_dir;
        let facts = Facts::read(data_dir);
        let free = facts.disk_available_bytes;
        let usable = if free < self.limit(facts.disk_bytes) {
            self.reclaimable_bytes(agent, &facts).await.map(|reclaimable| free + reclaimable)
        } else {
            Some(free)
        };
        self.observe(usable, facts.disk_bytes);

        // Names the limit rather than the amount, so that the node's status stays the same.
        let problem = self.is_raised().then(|| {
            format!(
                "the disk of {} has less than {} left, even without caches and old images; run \
                 `pontoon node df` to see what uses it",
                data_dir.display(),
                format_size(self.limit(facts.disk_bytes))
            )
        });
        agent.set_problem(ProblemKind::DiskFilling, problem);
    }

    fn is_raised(&self) -> bool {
        self.low_checks >= CHECKS_BEFORE_WARNING
    }

    /// Ending the warning takes a little more space, so that alerts don't flap.
    fn limit(&self, disk_bytes: u64) -> u64 {
        let limit = pontoon_image::headroom::warning_bytes(disk_bytes);
        if self.is_raised() { limit + limit / 10 } else { limit }
    }

    /// While the usable space is unknown, the warning stays as it is.
    fn observe(&mut self, usable_bytes: Option<u64>, disk_bytes: u64) {
        let Some(usable_bytes) = usable_bytes else { return };
        let is_low = usable_bytes < self.limit(disk_bytes);
        self.low_checks = if is_low { self.low_checks.saturating_add(1) } else { 0 };
    }

    async fn reclaimable_bytes(&mut self, agent: &Agent, facts: &Facts) -> Option<u64> {
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return None;
        }
        let free_bytes = facts.disk_available_bytes;
        // The check that raises the warning always measures again.
        if let Some(measured) = self.measured
            && self.low_checks != CHECKS_BEFORE_WARNING - 1
            && measured.at.elapsed() < MEASUREMENT_LIFETIME
            && measured.free_bytes.abs_diff(free_bytes) < self.limit(facts.disk_bytes) / 20
        {
            return Some(measured.reclaimable_bytes);
        }
        let Some(reclaimable_bytes) = known_reclaimable_bytes(agent).await else {
            self.failed_at = Some(Instant::now());
            return None;
        };
        self.measured = Some(Measured { at: Instant::now(), free_bytes, reclaimable_bytes });
        Some(reclaimable_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_ignores_spikes_and_does_not_flap() {
        let mut warning = FillingWarning::default();
        let raised = [10, 25, 24, 24, 26, 28].map(|usable| {
            warning.observe(Some(usable), 100);
            warning.is_raised()
        });
        assert_eq!(raised, [false, false, false, true, true, false]);
        assert_eq!(warning.limit(1 << 40), 10 << 30);
    }

    #[test]
    fn unknown_space_neither_raises_nor_ends_the_warning() {
        let mut warning = FillingWarning::default();
        let raised = [Some(10), None, Some(10), None].map(|usable| {
            warning.observe(usable, 100);
            warning.is_raised()
        });
        assert_eq!(raised, [false, false, true, true]);
    }
}
