//! Bounds what an evaluation does.
//!
//! *Cost* is Kubernetes' measure, and never higher here than there. It misses some real work: to
//! join two lists costs 1, however long they are. So *steps* count that work, too. A step is a node
//! of the expression, an item that is visited, 32 bytes that are read, or 4 that are allocated.

use std::cell::Cell;

use crate::error::Error;

/// The most that one expression may cost.
pub const EXPRESSION_COST: u64 = 1_000_000;
/// The budget of all rules for one object, or of one binding of a policy.
pub const OBJECT_COST: u64 = 10_000_000;
/// The budget of the match conditions of a webhook or policy.
pub const MATCH_CONDITIONS_COST: u64 = 2_500_000;

/// The most steps of one expression.
const EXPRESSION_STEPS: u64 = 10_000_000;
/// A budget has this many steps for each unit of its cost, and a reserve.
const STEPS_PER_COST: u64 = 3;
/// The reserve grows with the cost, up to the steps of one expression. A small budget must not take
/// long: callers try it on threads that have other work.
const MIN_RESERVE: u64 = 50_000;
const RESERVE_PER_COST: u64 = 10;
const BYTES_READ_PER_STEP: usize = 32;
const BYTES_ALLOCATED_PER_STEP: usize = 4;
/// The size of a value in a list.
const ITEM_BYTES: usize = 32;

/// What several evaluations may cost together.
#[derive(Debug)]
pub struct Budget {
    cost: Cell<u64>,
    steps: Cell<u64>,
}

impl Budget {
    pub fn new(cost: u64) -> Budget {
        let reserve = cost.saturating_mul(RESERVE_PER_COST).clamp(MIN_RESERVE, EXPRESSION_STEPS);
        let steps = cost.saturating_mul(STEPS_PER_COST).saturating_add(reserve);
        Budget { cost: Cell::new(cost), steps: Cell::new(steps) }
    }

    /// The limits of a single expression.
    pub(crate) fn of_expression() -> Budget {
        Budget { cost: Cell::new(EXPRESSION_COST), steps: Cell::new(EXPRESSION_STEPS) }
    }

    /// Takes steps for the work around an expression, which has no cost.
    pub fn step(&self, steps: usize) -> Result<(), Error> {
        Meter::new(self).step(steps)
    }

    /// The cost that is left.
    pub fn remaining(&self) -> u64 {
        self.cost.get()
    }
}

/// Charges one expression, and the budget that it shares.
pub(crate) struct Meter<'b> {
    own: Budget,
    pub shared: &'b Budget,
}

impl<'b> Meter<'b> {
    pub(crate) fn new(shared: &'b Budget) -> Meter<'b> {
        Meter { own: Budget::of_expression(), shared }
    }

    pub(crate) fn charge(&self, cost: usize) -> Result<(), Error> {
        take(&self.own.cost, &self.shared.cost, cost)
    }

    pub(crate) fn step(&self, steps: usize) -> Result<(), Error> {
        take(&self.own.steps, &self.shared.steps, steps)
    }

    /// Call this before reading so many bytes.
    pub(crate) fn read(&self, bytes: usize) -> Result<(), Error> {
        self.step(1 + bytes / BYTES_READ_PER_STEP)
    }

    /// Call this before allocating so many bytes.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<(), Error> {
        self.step(4 + bytes / BYTES_ALLOCATED_PER_STEP)
    }

    /// Call this before adding so many values to a list.
    pub(crate) fn allocate_items(&self, items: usize) -> Result<(), Error> {
        self.step(items.saturating_mul(ITEM_BYTES / BYTES_ALLOCATED_PER_STEP))
    }
}

fn take(own: &Cell<u64>, shared: &Cell<u64>, amount: usize) -> Result<(), Error> {
    let amount = amount as u64;
    let Some(left) = shared.get().checked_sub(amount) else {
        shared.set(0);
        return Err(Error::Budget);
    };
    shared.set(left);
    let left = own.get().checked_sub(amount);
    own.set(left.unwrap_or(0));
    left.map(drop).ok_or(Error::CostLimit)
}
