//! The MTU of a path, found by probes alone, as in RFC 8899.
//!
//! A small probe, the *witness*, follows each batch of large ones. Only its answer makes the others
//! count as lost, so neither an outage nor a long queue lowers the MTU.

use std::time::{Duration, Instant};

use crate::MTU_MIN;

/// How often the present MTU is confirmed.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(10);
/// How often a larger one is tried.
const RAISE_INTERVAL: Duration = Duration::from_secs(600);
/// How many batches must be lost before a step ends.
const WITNESSES: u32 = 3;
/// A step without enough witnesses is given up after this many batches.
const BATCHES_MAX: u32 = 16;
/// How many sizes a step of the search tries at once.
const SIZES: u32 = 8;

pub(crate) struct Width {
    /// The MTU of the pods' devices.
    full: u32,
    /// The largest packet that has passed; below [`MTU_MIN`] if no large one has.
    largest: Option<u32>,
    confirm_at: Instant,
    raise_at: Instant,
    step: Option<Step>,
    /// Tells the witnesses of the present step from late ones.
    steps_begun: u32,
}

/// A set of sizes, which is sent until the largest is answered, or enough witnesses are.
struct Step {
    /// In ascending order.
    sizes: Vec<u32>,
    /// The largest size that has passed in this search; `None` while the MTU is only confirmed.
    passed: Option<u32>,
    batches: u32,
    witnesses: u32,
}

impl Width {
    pub(crate) fn new(now: Instant, full: u32, lowered: Option<u32>) -> Self {
        let largest = lowered.filter(|mtu| (MTU_MIN..full).contains(mtu));
        Self { full, largest, confirm_at: now, raise_at: now, step: None, steps_begun: 0 }
    }

    /// Begins the check that is due, if any.
    pub(crate) fn visit(&mut self, now: Instant) {
        if self.step.is_some() || now < self.confirm_at {
            return;
        }

        self.confirm_at = now + CONFIRM_INTERVAL;
        if self.is_too_narrow() || (self.lowered().is_some() && now >= self.raise_at) {
            self.search(now, MTU_MIN - 1, self.full);
        } else {
            self.begin(vec![self.in_use()], None);
        }
    }

    /// Ends the present check. After an outage, the path may be another one.
    pub(crate) fn interrupt(&mut self, now: Instant) {
        (self.step, self.confirm_at, self.raise_at) = (None, now, now);
    }

    /// The sizes to send now, and the number for their witness.
    pub(crate) fn next_batch(&mut self) -> Option<(&[u32], u32)> {
        self.step.take_if(|step| step.batches >= BATCHES_MAX);
        let step = self.step.as_mut()?;
        step.batches += 1;
        Some((&step.sizes, self.steps_begun))
    }

    pub(crate) fn answered(&mut self, size: u32) {
        let Some(step) = &mut self.step else { return };
        if step.sizes.last() == Some(&size) {
            (self.largest, self.step) = (Some(size), None);
        } else if let Some(passed) = &mut step.passed {
            *passed = size.max(*passed);
        }
    }

    pub(crate) fn witnessed(&mut self, now: Instant, number: u32) {
        let Some(step) = self.step.as_mut().filter(|_| number == self.steps_begun) else { return };
        step.witnesses += 1;
        if step.witnesses < WITNESSES {
            return;
        }

        let passed = step.passed.unwrap_or(MTU_MIN - 1);
        let lost = step.sizes.iter().copied().find(|size| *size > passed);
        self.search(now, passed, lost.unwrap_or(self.full));
    }

    /// Goes on between a size that has passed and a size that was lost. Each step also tries the
    /// size in use and the full size again, so that mere loss changes nothing.
    fn search(&mut self, now: Instant, passed: u32, lost: u32) {
        self.raise_at = now + RAISE_INTERVAL;
        if lost <= passed + 1 {
            (self.largest, self.step) = (Some(passed), None);
            return;
        }

        let between = (1..=SIZES).map(|part| passed + ((lost - passed) * part).div_ceil(SIZES));
        let mut sizes: Vec<u32> = between.chain([self.in_use(), self.full]).collect();
        sizes.sort_unstable();
        sizes.dedup();
        self.begin(sizes, Some(passed));
    }

    fn begin(&mut self, sizes: Vec<u32>, passed: Option<u32>) {
        self.steps_begun = self.steps_begun.wrapping_add(1);
        self.step = Some(Step { sizes, passed, batches: 0, witnesses: 0 });
    }

    pub(crate) fn wants_retry(&self) -> bool {
        self.step.is_some()
    }

    /// The MTU for the path's routes, if that is less than the devices have.
    pub(crate) fn lowered(&self) -> Option<u32> {
        self.measured().filter(|mtu| *mtu < self.full)
    }

    pub(crate) fn in_use(&self) -> u32 {
        self.lowered().unwrap_or(self.full)
    }

    pub(crate) fn measured(&self) -> Option<u32> {
        self.largest.filter(|_| !self.is_too_narrow())
    }

    pub(crate) fn is_too_narrow(&self) -> bool {
        self.largest.is_some_and(|largest| largest < MTU_MIN.min(self.full))
    }
}
