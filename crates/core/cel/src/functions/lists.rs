//! Lists: Kubernetes' library, version 3 of the extension, and the extension for sets.

use std::cmp::Ordering;

use super::operators::add;
use super::{Function, cost, global, method, optional_int, strings};
use crate::compare::{contains, equal, order};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{List, Outcome, Value};

/// What Kubernetes charges for a call that makes a list, besides its items.
const CALL_COST: usize = 11;
const SAME: &str = "list(A) > list(A)";
const SETS: &str = "list(A) list(A) > bool";
const POSITION: &str = "list(A) A > int; string string > int; string string int > int";
const FLATTEN: &str = "list(list(A)) > list(A); list(dyn) int > list(dyn)";

pub(super) const FUNCTIONS: &[Function] = &[
    method("isSorted", "list(O) > bool", cost::nothing, is_sorted),
    method("sum", "list(N) > N", cost::nothing, sum),
    method("min", "list(O) > O", cost::nothing, |it, meter| extreme(it, Ordering::Less, meter)),
    method("max", "list(O) > O", cost::nothing, |it, meter| extreme(it, Ordering::Greater, meter)),
    method("indexOf", POSITION, cost::nothing, |it, meter| position(it, false, meter)),
    method("lastIndexOf", POSITION, cost::nothing, |it, meter| position(it, true, meter)),
    method("distinct", SAME, |it| all_pairs_cost(cost::size(it, 0)), distinct),
    method("flatten", FLATTEN, flatten_cost, flatten),
    method(
        "reverse",
        SAME,
        |it| CALL_COST + cost::size(it, 0),
        |it, meter| List::collect(receiver(it)?.iter(meter).rev(), meter),
    ),
    method("slice", "list(A) int int > list(A)", cost::nothing, slice),
    method("sort", "list(O) > list(O)", cost::nothing, |it, meter| {
        let items = receiver(it)?.to_vec(meter)?;
        sort_by_keys(items.into_iter().map(|item| (item.clone(), item)).collect(), meter)
    }),
    global("lists.range", "int > list(int)", cost::nothing, range),
    global("sets.contains", SETS, sets_cost, |it, meter| {
        relate(it, |a, b| finds(a, b, false, meter).map(|is_missing| !is_missing))
    }),
    global("sets.equivalent", SETS, sets_cost, |it, meter| {
        relate(it, |a, b| Ok(!finds(a, b, false, meter)? && !finds(b, a, false, meter)?))
    }),
    global("sets.intersects", SETS, sets_cost, |it, meter| {
        relate(it, |a, b| finds(a, b, true, meter))
    }),
];

fn receiver<'v, 'a>(arguments: &'v [Value<'a>]) -> Result<&'v List<'a>, Error> {
    if let [Value::List(list), ..] = arguments { Ok(list) } else { no_overload() }
}

/// The items, each charged as Kubernetes charges for a pass over a list.
fn traverse<'a>(
    list: &List<'a>,
    meter: &Meter,
) -> impl DoubleEndedIterator<Item = Outcome<'a>> + ExactSizeIterator {
    list.iter(meter).map(move |item| {
        let item = item?;
        meter.read(item.byte_len())?;
        meter.charge(match item {
            Value::String(_) | Value::Bytes(_) => item.byte_len() / 10,
            Value::List(_) | Value::Map(_) => 0,
            _ => 1,
        })?;
        Ok(item)
    })
}

fn is_sorted<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let mut previous = None;
    for item in traverse(receiver(arguments)?, meter) {
        let item = item?;
        if order(previous.as_ref().unwrap_or(&item), &item)?.is_gt() {
            return Ok(Value::Bool(false));
        }
        previous = Some(item);
    }
    Ok(Value::Bool(true))
}

/// The checker adds the sum of no items as an argument.
fn sum<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::List(list), zero] = arguments else { return no_overload() };
    let mut items = traverse(list, meter);
    match items.next().transpose()? {
        None => Ok(zero.clone()),
        Some(first @ (Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Duration(_))) => {
            items.try_fold(first, |sum, item| add(&[sum, item?], meter))
        }
        Some(_) => no_overload(),
    }
}

fn extreme<'a>(arguments: &[Value<'a>], wanted: Ordering, meter: &Meter) -> Outcome<'a> {
    let mut items = traverse(receiver(arguments)?, meter);
    let Some(first) = items.next() else {
        let name = if wanted.is_lt() { "min" } else { "max" };
        return fail(format!("{name} called on empty list"));
    };
    items.try_fold(first?, |best, item| {
        let item = item?;
        Ok(if order(&item, &best)? == wanted { item } else { best })
    })
}

fn position<'a>(arguments: &[Value<'a>], is_last: bool, meter: &Meter) -> Outcome<'a> {
    let [Value::List(list), wanted] = arguments else {
        return strings::position(arguments, is_last, meter);
    };
    let mut items = traverse(list, meter).enumerate();
    while let Some((index, item)) = if is_last { items.next_back() } else { items.next() } {
        if equal(&item?, wanted, meter)? {
            return Ok(Value::count(index));
        }
    }
    Ok(Value::Int(-1))
}

fn all_pairs_cost(items: usize) -> usize {
    items.saturating_mul(2 * items).saturating_add(CALL_COST)
}

fn distinct<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let mut kept = Vec::new();
    'items: for item in receiver(arguments)?.to_vec(meter)? {
        for earlier in &kept {
            if equal(&item, earlier, meter)? {
                continue 'items;
            }
        }
        kept.push(item);
    }
    List::build(kept, meter)
}

/// Sorts items, each of which comes with its key.
pub(crate) fn sort_by_keys<'a>(
    mut pairs: Vec<(Value<'a>, Value<'a>)>,
    meter: &Meter,
) -> Outcome<'a> {
    meter.charge(all_pairs_cost(pairs.len()))?;
    let comparisons = (pairs.len() + 1).ilog2() as usize;
    for (_, key) in &pairs {
        meter.read((key.byte_len() + 32).saturating_mul(comparisons))?;
        if key.type_name() != pairs[0].1.type_name() {
            return fail("list elements must have the same type");
        }
        if order(key, key).is_err() {
            return fail("list elements must be comparable");
        }
    }
    pairs.sort_by(|(_, a), (_, b)| order(a, b).unwrap_or(Ordering::Equal));
    List::collect(pairs.into_iter().map(|(item, _)| Ok(item)), meter)
}

fn flatten_cost(arguments: &[Value<'_>]) -> usize {
    let levels = optional_int(arguments, 1).ok().flatten().unwrap_or(1);
    cost::size(arguments, 0)
        .saturating_mul(levels.try_into().unwrap_or(0))
        .saturating_add(CALL_COST)
}

fn flatten<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let Ok(levels) = usize::try_from(optional_int(arguments, 1)?.unwrap_or(1)) else {
        return fail("level must be non-negative");
    };
    // The lists that are being read, the outermost first, each with the next position in it.
    let (mut open, mut items) = (vec![(receiver(arguments)?.clone(), 0)], Vec::new());
    while let Some((list, next)) = open.last_mut() {
        let item = list.get(*next, meter).transpose()?;
        *next += 1;
        match item {
            None => drop(open.pop()),
            Some(Value::List(inner)) if open.len() <= levels => open.push((inner, 0)),
            Some(item) => meter.allocate_items(1).map(|()| items.push(item))?,
        }
    }
    List::build(items, meter)
}

fn slice<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = arguments else {
        return no_overload();
    };
    let fault = match (usize::try_from(*start), usize::try_from(*end)) {
        (Ok(start), Ok(end)) if start > end => {
            "start index must be less than or equal to end index".to_owned()
        }
        (Ok(start), Ok(end)) if end <= list.len() => {
            meter.charge(CALL_COST + end - start)?;
            return List::collect((start..end).filter_map(|index| list.get(index, meter)), meter);
        }
        (Ok(_), Ok(_)) => format!("list is length {}", list.len()),
        _ => "negative indexes not supported".to_owned(),
    };
    fail(format!("cannot slice({start}, {end}), {fault}"))
}

fn range<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::Int(end)] = arguments else { return no_overload() };
    meter.charge(CALL_COST + usize::try_from(*end).unwrap_or(0))?;
    List::collect((0..*end).map(|number| Ok(Value::Int(number))), meter)
}

fn sets_cost(arguments: &[Value<'_>]) -> usize {
    cost::size(arguments, 0).saturating_mul(cost::size(arguments, 1)).saturating_add(1)
}

fn relate<'a>(
    arguments: &[Value<'a>],
    holds: impl FnOnce(&List<'a>, &List<'a>) -> Result<bool, Error>,
) -> Outcome<'a> {
    let [Value::List(a), Value::List(b)] = arguments else { return no_overload() };
    holds(a, b).map(Value::Bool)
}

/// Whether one of `items` is in the set, or else whether one is not.
fn finds(set: &List, items: &List, is_in_set: bool, meter: &Meter) -> Result<bool, Error> {
    for item in items.iter(meter) {
        if contains(set, &item?, meter)? == is_in_set {
            return Ok(true);
        }
    }
    Ok(false)
}
