//! Searches with regular expressions: `matches`, `find` and `findAll`.

use super::strings::{limit, receiver};
use super::{Function, cost, global, method, parsed_text};
use crate::error::Error;
use crate::meter::Meter;
use crate::pattern::{Pattern, PatternError, Translation};
use crate::value::{List, Opaque, Outcome, Text, Value};

/// The steps of compiling a pattern that is not constant, for each byte and each state.
const STEPS_PER_STATE: usize = 16;
const FIND_ALL: &str = "string string > list(string); string string int > list(string)";

pub(super) const FUNCTIONS: &[Function] = &[
    global("matches", "string string > bool", cost::one, matches),
    method("matches", "string string > bool", search_cost, matches),
    method("find", "string string > string", search_cost, |it, meter| {
        search(it, meter, |pattern, whole| {
            whole.part(pattern.regex().find(whole).map_or("", |found| found.as_str()), meter)
        })
    }),
    method("findAll", FIND_ALL, search_cost, find_all),
];

fn search_cost(arguments: &[Value<'_>]) -> usize {
    let pattern = match arguments.get(1).and_then(Value::as_opaque) {
        Some(Opaque::Pattern(pattern)) => pattern.as_str().chars().count(),
        _ => cost::size(arguments, 1),
    };
    cost::of_search(cost::size(arguments, 0), pattern)
}

/// Counts the steps of one search, and runs it.
fn search<'a>(
    arguments: &[Value<'a>],
    meter: &Meter,
    run: impl FnOnce(&Pattern, &Text<'a>) -> Outcome<'a>,
) -> Outcome<'a> {
    let whole = receiver(arguments)?;
    let compiled;
    let pattern = match arguments.get(1).and_then(Value::as_opaque) {
        Some(Opaque::Pattern(pattern)) => pattern,
        _ => {
            compiled = compile(parsed_text(arguments, 1, meter)?, meter)?;
            &compiled
        }
    };
    meter.step(pattern.steps(whole.len()))?;
    run(pattern, whole)
}

fn compile(source: &str, meter: &Meter) -> Result<Pattern, Error> {
    let invalid = |error: PatternError| Error::new(error.to_string());
    meter.step(source.len() * STEPS_PER_STATE)?;
    let translation = Translation::of(source).map_err(invalid)?;
    meter.step(translation.states() * STEPS_PER_STATE)?;
    translation.compile().map_err(invalid)
}

fn matches<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    search(arguments, meter, |pattern, whole| Ok(Value::Bool(pattern.is_match(whole))))
}

fn find_all<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let limit = limit(arguments, 2)?;
    search(arguments, meter, |pattern, whole| {
        let parts = pattern.regex().find_iter(whole).take(limit).map(|found| {
            // The next search may read to the end again.
            meter.step(pattern.steps(whole.len() - found.end()))?;
            whole.part(found.as_str(), meter)
        });
        List::collect(parts, meter)
    })
}
