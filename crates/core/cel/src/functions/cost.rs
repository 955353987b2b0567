//! What Kubernetes charges for calls. Reading ten characters costs 1.

use crate::value::Value;

/// The size of the argument at a position.
pub(super) fn size(arguments: &[Value<'_>], position: usize) -> usize {
    arguments.get(position).map_or(0, Value::size)
}

pub(super) fn of_characters(count: usize) -> usize {
    count.div_ceil(10)
}

pub(crate) fn nothing(_: &[Value<'_>]) -> usize {
    0
}

pub(super) fn one(_: &[Value<'_>]) -> usize {
    1
}

/// 1, unless an argument is empty.
pub(crate) fn at_most_one(arguments: &[Value<'_>]) -> usize {
    usize::from(arguments.iter().all(|argument| argument.size() > 0))
}

/// One pass over the first argument.
pub(super) fn pass(arguments: &[Value<'_>]) -> usize {
    of_characters(size(arguments, 0))
}

/// Two passes over the first argument.
pub(super) fn two_passes(arguments: &[Value<'_>]) -> usize {
    of_characters(2 * size(arguments, 0))
}

/// A pass over the shorter of two arguments.
pub(super) fn comparison(arguments: &[Value<'_>]) -> usize {
    of_characters(size(arguments, 0).min(size(arguments, 1)))
}

/// A search in a text of so many characters, with a pattern of so many.
pub(super) fn of_search(characters: usize, pattern: usize) -> usize {
    of_characters(characters + 1).saturating_mul(pattern.div_ceil(4))
}
