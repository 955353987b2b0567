//! Equality and order, and the sum of lists, which needs equality for sets and keyed lists.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::types::Identity;
use crate::value::{List, Map, Outcome, Value};

/// How deep values are compared: JSON that `serde_json` reads, inside what an expression builds.
const MAX_DEPTH: usize = 192;

/// Whether two values are equal. Those of different types are not, except numbers.
pub(crate) fn equal(a: &Value, b: &Value, meter: &Meter) -> Result<bool, Error> {
    Equality { meter, depth: 0 }.values(a, b)
}

/// The order of two values of one type, or of two numbers.
pub(crate) fn order(a: &Value, b: &Value) -> Result<Ordering, Error> {
    match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => Ok(a.cmp(b)),
        (Value::Int(a), Value::Int(b)) | (Value::Duration(a), Value::Duration(b)) => Ok(a.cmp(b)),
        (Value::Uint(a), Value::Uint(b)) => Ok(a.cmp(b)),
        (Value::Int(a), Value::Uint(b)) => Ok(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Uint(a), Value::Int(b)) => Ok(i128::from(*a).cmp(&i128::from(*b))),
        (Value::String(a), Value::String(b)) => Ok(str::cmp(a, b)),
        (Value::Bytes(a), Value::Bytes(b)) => Ok(a.cmp(b)),
        (Value::Timestamp(a), Value::Timestamp(b)) => Ok(a.cmp(b)),
        _ => match as_double(a).zip(as_double(b)) {
            Some((a, b)) => {
                a.partial_cmp(&b).ok_or_else(|| Error::new("NaN values cannot be ordered"))
            }
            None => no_overload(),
        },
    }
}

pub(crate) fn as_double(value: &Value) -> Option<f64> {
    match value {
        Value::Int(value) => Some(*value as f64),
        Value::Uint(value) => Some(*value as f64),
        Value::Double(value) => Some(*value),
        _ => None,
    }
}

/// Whether a list has an item that equals a value.
pub(crate) fn contains(list: &List, value: &Value, meter: &Meter) -> Result<bool, Error> {
    for item in list.iter(meter) {
        if equal(value, &item?, meter)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `a + b`. If `a` is a set, it takes only new items. If it has keys, an item of `b` replaces the
/// one with its keys.
pub(crate) fn concatenate<'a>(a: &List<'a>, b: &List<'a>, meter: &Meter) -> Outcome<'a> {
    let (mut items, identity) = (a.to_vec(meter)?, a.identity());
    if *identity == Identity::Position {
        items.append(&mut b.to_vec(meter)?);
        return List::build(items, meter);
    }
    let mut index = Index::new(&items, identity, Equality { meter, depth: 0 })?;
    for item in b.to_vec(meter)? {
        match index.find(&item)? {
            Some(position) => items[position] = item,
            None => {
                index.insert(&item, items.len())?;
                items.push(item);
            }
        }
    }
    List::build_with(items, identity, meter)
}

#[derive(Clone, Copy)]
struct Equality<'m> {
    meter: &'m Meter<'m>,
    depth: usize,
}

impl Equality<'_> {
    fn values(self, a: &Value, b: &Value) -> Result<bool, Error> {
        let inner = Equality { depth: self.depth + 1, ..self };
        match (a, b) {
            _ if self.depth > MAX_DEPTH => fail("the values are too deep to compare"),
            (Value::List(a), Value::List(b)) => inner.lists(a, b),
            (Value::Map(a), Value::Map(b)) => inner.maps(a, b),
            (Value::Optional(Some(a)), Value::Optional(Some(b))) => inner.values(a, b),
            _ => self.meter.read(a.byte_len().min(b.byte_len())).map(|()| equal_scalars(a, b)),
        }
    }

    fn maps(self, a: &Map, b: &Map) -> Result<bool, Error> {
        if a.len() != b.len() || a.message_name() != b.message_name() {
            return Ok(false);
        }
        for (key, value) in a.iter(self.meter) {
            match b.stored(&key, self.meter)? {
                Some(other) if self.values(&value?, &other)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// As in Kubernetes, the left list decides whether the order counts.
    fn lists(self, a: &List, b: &List) -> Result<bool, Error> {
        if a.len() != b.len() {
            return Ok(false);
        }
        if *a.identity() != Identity::Position {
            return self.in_any_order(a, b);
        }
        for (item, other) in a.iter(self.meter).zip(b.iter(self.meter)) {
            if !self.values(&item?, &other?)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn in_any_order<'a>(self, a: &List<'a>, b: &List<'a>) -> Result<bool, Error> {
        let items = a.to_vec(self.meter)?;
        let index = Index::new(&items, a.identity(), self)?;
        for other in b.iter(self.meter) {
            let other = other?;
            match index.find(&other)? {
                Some(_) if *a.identity() == Identity::Value => {}
                Some(position) if self.values(&items[position], &other)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn equal_scalars(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::String(a), Value::String(b)) => **a == **b,
        (Value::Null, Value::Null) | (Value::Optional(None), Value::Optional(None)) => true,
        (Value::Type(a), Value::Type(b)) => a == b,
        (Value::Opaque(a), Value::Opaque(b)) => a == b,
        _ => {
            let is_alike = std::mem::discriminant(a) == std::mem::discriminant(b)
                || as_double(a).is_some() && as_double(b).is_some();
            is_alike && order(a, b) == Ok(Ordering::Equal)
        }
    }
}

/// Finds the items of a set or keyed list by their identity.
struct Index<'a, 'm> {
    identity: &'a Identity,
    equality: Equality<'m>,
    /// What identifies an item, and its position, by the hash of the former.
    buckets: BTreeMap<u64, Vec<(Vec<Value<'a>>, usize)>>,
}

impl<'a, 'm> Index<'a, 'm> {
    fn new(
        items: &[Value<'a>],
        identity: &'a Identity,
        equality: Equality<'m>,
    ) -> Result<Index<'a, 'm>, Error> {
        let mut index = Index { identity, equality, buckets: BTreeMap::new() };
        for (position, item) in items.iter().enumerate() {
            index.insert(item, position)?;
        }
        Ok(index)
    }

    fn insert(&mut self, item: &Value<'a>, position: usize) -> Result<(), Error> {
        let (hash, key) = self.key(item)?;
        self.buckets.entry(hash).or_default().push((key, position));
        Ok(())
    }

    fn find(&self, item: &Value<'a>) -> Result<Option<usize>, Error> {
        let (hash, key) = self.key(item)?;
        'candidates: for (other, position) in self.buckets.get(&hash).into_iter().flatten() {
            for (a, b) in other.iter().zip(&key) {
                if !self.equality.values(a, b)? {
                    continue 'candidates;
                }
            }
            return Ok(Some(*position));
        }
        Ok(None)
    }

    fn key(&self, item: &Value<'a>) -> Result<(u64, Vec<Value<'a>>), Error> {
        let meter = self.equality.meter;
        let key = match (self.identity, item) {
            (Identity::Keys(fields), Value::Map(map)) => {
                let value = |field: &String| map.stored(&Value::borrowed(field), meter);
                let values = fields.iter().map(|field| Ok(value(field)?.unwrap_or(Value::Null)));
                values.collect::<Result<_, Error>>()?
            }
            _ => vec![item.clone()],
        };
        meter.allocate_items(key.len() + 1)?;
        // Equal values must have equal hashes. Collisions only take more steps.
        let mut hasher = DefaultHasher::new();
        for part in &key {
            meter.read(part.byte_len())?;
            match part {
                Value::String(text) => str::hash(text, &mut hasher),
                Value::Bytes(bytes) => bytes.hash(&mut hasher),
                Value::Timestamp(time) => time.hash(&mut hasher),
                Value::Duration(nanos) => nanos.hash(&mut hasher),
                _ => as_double(part).map(|number| number.abs().to_bits()).hash(&mut hasher),
            }
        }
        Ok((hasher.finish(), key))
    }
}
