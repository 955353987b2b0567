//! Checks constants, lists, maps and messages. Those that have only constants are built once.

use super::{Checked, Checker, Typed, expect, expect_optional, message_field, undeclared};
use crate::error::Fault;
use crate::meter::{Budget, Meter};
use crate::node::{Item, Node};
use crate::parser::{Expr, Kind};
use crate::types::{JSON_PATCH, PATCH_OBJECT, Type};
use crate::value::{List, Map, Outcome, Repeats, Value};

/// The most bytes in the name of a literal such as `Object.spec{}`.
const MAX_MESSAGE_NAME: usize = 1_024;

pub(super) fn constant(value: &Value<'static>) -> Typed {
    let found = match value {
        Value::Null => Type::Null,
        Value::Bool(_) => Type::Bool,
        Value::Int(_) => Type::Int,
        Value::Uint(_) => Type::Uint,
        Value::Double(_) => Type::Double,
        Value::String(_) => Type::String,
        Value::Bytes(_) => Type::Bytes,
        _ => Type::Dyn,
    };
    (Node::Constant(value.clone()), found)
}

/// Computes a constant. The length of the expression bounds that work.
pub(super) fn fold(compute: impl FnOnce(&Meter) -> Outcome<'static>) -> Outcome<'static> {
    compute(&Meter::new(&Budget::of_expression()))
}

fn constant_item(item: &Item) -> Option<Value<'static>> {
    item.node.as_constant().filter(|_| !item.is_optional).cloned()
}

fn list_node(items: Vec<Item>) -> Node {
    let values = items.iter().map(constant_item).collect::<Option<Vec<_>>>();
    let folded = values.and_then(|values| fold(|meter| List::build(values, meter)).ok());
    folded.map_or_else(|| Node::List(items.into()), Node::Constant)
}

fn map_node(entries: Vec<(Node, Item)>) -> Node {
    let entry = |(key, item): &(Node, Item)| key.as_constant().cloned().zip(constant_item(item));
    let values = entries.iter().map(entry).collect::<Option<Vec<_>>>();
    let build = |values| fold(|meter| Map::build(None, values, Repeats::LastWins, meter)).ok();
    let folded = values.and_then(build);
    folded.map_or_else(|| Node::Map { name: None, entries: entries.into() }, Node::Constant)
}

impl Checker<'_> {
    /// Checks an item, and joins its type with that of the earlier ones.
    fn item(&mut self, expr: &Expr, is_optional: bool, all: &mut Type) -> Result<Item, Fault> {
        let (node, found) = self.check(expr)?;
        self.join_item(
            expr,
            if is_optional { expect_optional(expr, &found)? } else { found },
            all,
        )?;
        Ok(Item { node, is_optional })
    }

    fn join_item(&self, expr: &Expr, found: Type, all: &mut Type) -> Result<(), Fault> {
        let is_mixed = self.allows_mixed_items && !found.fits(all);
        *all = if is_mixed { Type::Dyn } else { expect(expr, &found, all)? };
        Ok(())
    }

    pub(super) fn list(&mut self, expr: &Expr) -> Checked {
        let (mut items, mut item_type) = (Vec::new(), Type::Free);
        for child in &expr.children {
            items.push(self.item(child, child.is_optional, &mut item_type)?);
        }
        Ok((list_node(items), Type::list(item_type)))
    }

    pub(super) fn map(&mut self, expr: &Expr) -> Checked {
        let (mut entries, mut key_type, mut value_type) = (Vec::new(), Type::Free, Type::Free);
        for [key, value] in expr.children.as_chunks::<2>().0 {
            let key_node = self.item(key, false, &mut key_type)?.node;
            entries.push((key_node, self.item(value, key.is_optional, &mut value_type)?));
        }
        Ok((map_node(entries), Type::map_from(key_type, value_type)))
    }

    pub(super) fn message(&mut self, expr: &Expr) -> Checked {
        let name = expr.children[0].dotted_name().unwrap_or_default();
        let is_known = name == JSON_PATCH || name.split('.').next() == Some(PATCH_OBJECT);
        if !is_known || name.len() > MAX_MESSAGE_NAME || !self.declarations.has_mutations {
            return undeclared(expr.at, &name);
        }
        let mut entries = Vec::new();
        for [field, value] in expr.children[1..].as_chunks::<2>().0 {
            let Kind::Literal(key) = &field.kind else { continue };
            let mut declared = message_field(field, &name, key.as_str().unwrap_or_default())?;
            entries.push((constant(key).0, self.item(value, field.is_optional, &mut declared)?));
        }
        let node = Node::Map { name: Some(name.as_str().into()), entries: entries.into() };
        Ok((node, Type::Message(name.into())))
    }
}
