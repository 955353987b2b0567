//! The functions and operators: for each its signatures, its cost, and what it computes.
//!
//! Signatures are text, such as `string int > string; list(A) > int`. A method's first type is its
//! receiver. `A` and `B` stand for any type, `O` for each ordered one, and `N` for each that has a
//! sum. The checker uses them; a function itself looks at its values, which may have been `dyn`.

mod authorizer;
mod conversions;
pub(crate) mod cost;
mod formats;
mod lists;
mod network;
mod operators;
mod optionals;
mod patterns;
mod printf;
mod quantities;
mod signature;
mod strings;
mod times;
mod urls;
mod versions;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) use lists::sort_by_keys;
use signature::Signature;
pub(crate) use signature::is_ordered;

use crate::error::{Error, no_overload};
use crate::meter::Meter;
use crate::types::Type;
use crate::value::{Outcome, Value};

pub(crate) static LIBRARIES: [&[Function]; 13] = [
    authorizer::FUNCTIONS,
    conversions::FUNCTIONS,
    formats::FUNCTIONS,
    lists::FUNCTIONS,
    network::FUNCTIONS,
    operators::FUNCTIONS,
    optionals::FUNCTIONS,
    patterns::FUNCTIONS,
    quantities::FUNCTIONS,
    strings::FUNCTIONS,
    times::FUNCTIONS,
    urls::FUNCTIONS,
    versions::FUNCTIONS,
];

/// The global functions, and the methods, by name.
static DECLARED: LazyLock<[BTreeMap<&str, Declared>; 2]> = LazyLock::new(|| {
    let mut declared = [BTreeMap::new(), BTreeMap::new()];
    for function in LIBRARIES.into_iter().flatten() {
        let signatures = Signature::parse_all(function.signatures);
        let by_name = &mut declared[usize::from(function.is_method)];
        let earlier = by_name.insert(function.name, Declared { function, signatures });
        debug_assert!(earlier.is_none(), "{} is declared twice", function.name);
    }
    declared
});

/// What a call costs, by its arguments.
pub(crate) type Cost = fn(&[Value<'_>]) -> usize;
type Call = for<'a> fn(&[Value<'a>], &Meter<'_>) -> Outcome<'a>;

#[derive(Debug)]
pub(crate) struct Function {
    pub name: &'static str,
    is_method: bool,
    pub signatures: &'static str,
    pub cost: Cost,
    /// It may read its strings once or twice. For anything more, it counts steps itself.
    pub call: Call,
}

const fn global(name: &'static str, signatures: &'static str, cost: Cost, call: Call) -> Function {
    Function { name, is_method: false, signatures, cost, call }
}

const fn method(name: &'static str, signatures: &'static str, cost: Cost, call: Call) -> Function {
    Function { name, is_method: true, signatures, cost, call }
}

impl Function {
    pub(crate) fn apply<'a>(&self, values: &[Value<'a>], cost: Cost, meter: &Meter) -> Outcome<'a> {
        meter.read(values.iter().map(Value::byte_len).sum())?;
        meter.charge(cost(values))?;
        let outcome = (self.call)(values, meter);
        if let Err(Error::Failed(message)) = &outcome {
            meter.allocate(message.len())?;
        }
        outcome
    }
}

/// A function, with its signatures parsed.
pub(crate) struct Declared {
    pub function: &'static Function,
    signatures: Vec<Signature>,
}

impl Declared {
    /// The result of each signature that arguments of these types fit.
    pub(crate) fn results(&self, arguments: &[Type]) -> Vec<Type> {
        self.signatures.iter().filter_map(|signature| signature.result(arguments)).collect()
    }
}

pub(crate) fn find(name: &str, is_method: bool) -> Option<&'static Declared> {
    DECLARED[usize::from(is_method)].get(name)
}

/// The argument at a position, which must be a string.
fn text<'v>(arguments: &'v [Value<'_>], position: usize) -> Result<&'v str, Error> {
    arguments.get(position).and_then(Value::as_str).map_or_else(no_overload, Ok)
}

/// Like [`text`], for a function that makes a copy or two of the string, or parses it.
fn parsed_text<'v>(
    arguments: &'v [Value<'_>],
    position: usize,
    meter: &Meter,
) -> Result<&'v str, Error> {
    let text = text(arguments, position)?;
    meter.allocate(text.len()).map(|()| text)
}

/// The argument at a position, which must be an `int` if the call has it.
fn optional_int(arguments: &[Value<'_>], position: usize) -> Result<Option<i64>, Error> {
    match arguments.get(position) {
        None => Ok(None),
        Some(Value::Int(value)) => Ok(Some(*value)),
        Some(_) => no_overload(),
    }
}

/// A copy of a text as a string.
fn copied<'a>(text: &str, meter: &Meter) -> Outcome<'a> {
    meter.allocate(text.len()).map(|()| Value::string(text))
}
