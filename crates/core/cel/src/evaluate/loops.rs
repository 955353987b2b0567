//! Runs the macros that bind variables.
//!
//! Kubernetes expands each to a loop with an accumulator, and charges for reading and changing
//! that. The costs here are those.

use super::{Evaluation, Verdict};
use crate::error::{Error, no_overload};
use crate::functions::sort_by_keys;
use crate::meter::Meter;
use crate::node::{Loop, LoopKind};
use crate::value::{List, Map, Outcome, Repeats, Value};

/// The cost of adding an item to the result: a list of one item, the accumulator, and their sum.
const APPEND_COST: usize = 12;
/// The cost of counting an item, or of adding it to a map: the accumulator, and a call.
const UPDATE_COST: usize = 2;

/// What a macro has found so far.
struct Progress<'a> {
    verdict: Verdict,
    count: usize,
    items: Vec<Value<'a>>,
    entries: Vec<(Value<'a>, Value<'a>)>,
}

impl<'a> Evaluation<'a, '_> {
    pub(super) fn run(&mut self, expanded: &'a Loop) -> Outcome<'a> {
        let range = self.evaluate(&expanded.range)?;
        let outer = self.locals.len();
        let outcome = match expanded.kind {
            LoopKind::OptMap | LoopKind::OptFlatMap => self.map_optional(expanded, &range),
            _ => self.iterate(expanded, &range),
        };
        self.locals.truncate(outer);
        outcome
    }

    fn map_optional(&mut self, expanded: &'a Loop, range: &Value<'a>) -> Outcome<'a> {
        match range {
            Value::Optional(Some(value)) => self.locals.push(Value::clone(value)),
            Value::Optional(None) => return Ok(Value::Optional(None)),
            _ => return no_overload(),
        }
        let value = self.evaluate(&expanded.body)?;
        if expanded.kind == LoopKind::OptMap { Value::some(value, &self.meter) } else { Ok(value) }
    }

    fn iterate(&mut self, expanded: &'a Loop, range: &Value<'a>) -> Outcome<'a> {
        let (outer, keys) = (self.locals.len(), keys(range, &self.meter)?);
        let verdict = Verdict { decisive: expanded.kind == LoopKind::Exists, first_error: None };
        let mut progress = Progress { verdict, count: 0, items: Vec::new(), entries: Vec::new() };
        for position in 0..range.size() {
            self.locals.truncate(outer);
            self.bind(expanded, range, position, keys.get(position))?;
            if let Some(filter) = &expanded.filter
                && !self.test(filter)?
            {
                continue;
            }
            let body = self.evaluate(&expanded.body);
            if progress.add(expanded.kind, &self.locals[outer], body, &self.meter)? {
                return Ok(Value::Bool(progress.verdict.decisive));
            }
        }
        progress.finish(expanded.kind, &self.meter)
    }

    /// Binds the variables for an item of a list, or for a key of a map.
    fn bind(
        &mut self,
        expanded: &Loop,
        range: &Value<'a>,
        position: usize,
        key: Option<&Value<'a>>,
    ) -> Result<(), Error> {
        match (range, key) {
            (Value::List(list), _) => {
                self.locals.extend(expanded.has_two_variables.then(|| Value::count(position)));
                self.locals.extend(list.get(position, &self.meter).transpose()?);
            }
            (Value::Map(map), Some(key)) if expanded.kind != LoopKind::SortBy => {
                self.locals.push(key.clone());
                if expanded.has_two_variables {
                    self.locals.push(map.stored(key, &self.meter)?.unwrap_or(Value::Null));
                }
            }
            _ => return no_overload(),
        }
        Ok(())
    }
}

/// The keys of a map, or nothing for a list.
fn keys<'a>(range: &Value<'a>, meter: &Meter) -> Result<Vec<Value<'a>>, Error> {
    match range {
        Value::List(_) => Ok(Vec::new()),
        Value::Map(map) => meter.allocate_items(map.len()).map(|()| map.keys()),
        _ => no_overload(),
    }
}

impl<'a> Progress<'a> {
    /// Takes in what the body yields for a first variable. Returns whether that decides.
    fn add(
        &mut self,
        kind: LoopKind,
        variable: &Value<'a>,
        body: Outcome<'a>,
        meter: &Meter,
    ) -> Result<bool, Error> {
        let truth = |body: Outcome<'a>| body?.as_bool().map_or_else(no_overload, Ok);
        let allocate = |cost, items| meter.charge(cost).and_then(|()| meter.allocate_items(items));
        match kind {
            LoopKind::All | LoopKind::Exists => {
                meter.charge(if kind == LoopKind::All { 3 } else { 4 })?;
                return self.verdict.is_decided_by(truth(body));
            }
            LoopKind::ExistsOne => {
                let count = usize::from(truth(body)?);
                meter.charge(count * UPDATE_COST)?;
                self.count += count;
            }
            LoopKind::Filter => {
                if truth(body)? {
                    allocate(APPEND_COST, 1)?;
                    self.items.push(variable.clone());
                }
            }
            LoopKind::ToMap | LoopKind::SortBy => {
                let value = body?;
                allocate(if kind == LoopKind::ToMap { UPDATE_COST } else { APPEND_COST }, 2)?;
                self.entries.push((variable.clone(), value));
            }
            LoopKind::ToEntries => {
                let Value::Map(map) = body? else { return no_overload() };
                allocate(UPDATE_COST, 2 * map.len())?;
                for (key, value) in map.iter(meter) {
                    self.entries.push((key, value?));
                }
            }
            LoopKind::ToList | LoopKind::OptMap | LoopKind::OptFlatMap => {
                let value = body?;
                allocate(APPEND_COST, 1)?;
                self.items.push(value);
            }
        }
        Ok(false)
    }

    fn finish(self, kind: LoopKind, meter: &Meter) -> Outcome<'a> {
        match kind {
            LoopKind::All | LoopKind::Exists => self.verdict.undecided(),
            LoopKind::ExistsOne => Ok(Value::Bool(self.count == 1)),
            LoopKind::ToMap | LoopKind::ToEntries => {
                Map::build(None, self.entries, Repeats::Fail, meter)
            }
            LoopKind::SortBy => sort_by_keys(self.entries, meter),
            _ => List::build(self.items, meter),
        }
    }
}
