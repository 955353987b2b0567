//! Lists: arrays of JSON, and those that an expression builds.

use std::sync::Arc;

use serde_json::Value as Json;

use super::{Outcome, Value, nesting_around};
use crate::error::Error;
use crate::meter::Meter;
use crate::types::{Identity, ListType};

#[derive(Clone, Debug)]
pub struct List<'a>(Items<'a>);

#[derive(Clone, Debug)]
enum Items<'a> {
    Json(&'a Vec<Json>, &'a ListType),
    Built(Arc<Built<'a>>),
}

#[derive(Debug)]
struct Built<'a> {
    items: Vec<Value<'a>>,
    identity: &'a Identity,
    nesting: usize,
}

static POSITION: Identity = Identity::Position;

impl<'a> List<'a> {
    pub(super) fn borrow(items: &'a Vec<Json>, list_type: &'a ListType) -> Value<'a> {
        Value::List(List(Items::Json(items, list_type)))
    }

    /// A list of items, for which the caller has charged.
    pub(crate) fn build(items: Vec<Value<'a>>, meter: &Meter) -> Outcome<'a> {
        List::build_with(items, &POSITION, meter)
    }

    pub(crate) fn build_with(
        items: Vec<Value<'a>>,
        identity: &'a Identity,
        meter: &Meter,
    ) -> Outcome<'a> {
        meter.allocate(size_of::<Built>())?;
        let nesting = nesting_around(&items)?;
        Ok(Value::List(List(Items::Built(Arc::new(Built { items, identity, nesting })))))
    }

    /// A list of what an iterator yields, which charges for each item.
    pub(crate) fn collect(items: impl Iterator<Item = Outcome<'a>>, meter: &Meter) -> Outcome<'a> {
        let items = items.map(|item| meter.allocate_items(1).and(item));
        List::build(items.collect::<Result<_, _>>()?, meter)
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Items::Json(items, _) => items.len(),
            Items::Built(built) => built.items.len(),
        }
    }

    pub(crate) fn identity(&self) -> &'a Identity {
        match &self.0 {
            Items::Json(_, list_type) => &list_type.identity,
            Items::Built(built) => built.identity,
        }
    }

    pub(crate) fn get(&self, index: usize, meter: &Meter) -> Option<Outcome<'a>> {
        (index < self.len()).then(|| self.at(index, meter))
    }

    pub(crate) fn iter(
        &self,
        meter: &Meter,
    ) -> impl DoubleEndedIterator<Item = Outcome<'a>> + ExactSizeIterator {
        (0..self.len()).map(move |index| self.at(index, meter))
    }

    pub(crate) fn to_vec(&self, meter: &Meter) -> Result<Vec<Value<'a>>, Error> {
        meter.allocate_items(self.len())?;
        self.iter(meter).collect()
    }

    /// The item at an index below the length.
    fn at(&self, index: usize, meter: &Meter) -> Outcome<'a> {
        meter.step(1)?;
        match &self.0 {
            Items::Json(items, list_type) => Value::read(&items[index], &list_type.item, meter),
            Items::Built(built) => Ok(built.items[index].clone()),
        }
    }

    pub(super) fn nesting(&self) -> usize {
        match &self.0 {
            Items::Json(..) => 0,
            Items::Built(built) => built.nesting,
        }
    }
}
