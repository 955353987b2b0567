//! Checks the macros that bind variables, such as `all` and `map`.

use super::{Checked, Checker, expect, expect_optional, mismatch, no_overload};
use crate::error::{Fault, fault};
use crate::functions::is_ordered;
use crate::node::{Loop, LoopKind, Node};
use crate::parser::{Expr, Kind};
use crate::types::Type;

/// What a macro does, and how many variables it binds.
type Macro = (LoopKind, usize);

/// The macro that a method with so many arguments is.
pub(super) fn find(name: &str, arguments: usize) -> Option<Macro> {
    Some(match (name, arguments) {
        ("all", 2 | 3) => (LoopKind::All, arguments - 1),
        ("exists", 2 | 3) => (LoopKind::Exists, arguments - 1),
        ("exists_one", 2 | 3) | ("existsOne", 3) => (LoopKind::ExistsOne, arguments - 1),
        ("filter", 2) => (LoopKind::Filter, 1),
        ("map", 2 | 3) => (LoopKind::ToList, 1),
        ("transformList", 3 | 4) => (LoopKind::ToList, 2),
        ("transformMap", 3 | 4) => (LoopKind::ToMap, 2),
        ("transformMapEntry", 3 | 4) => (LoopKind::ToEntries, 2),
        ("sortBy", 2) => (LoopKind::SortBy, 1),
        ("optMap", 2) => (LoopKind::OptMap, 1),
        ("optFlatMap", 2) => (LoopKind::OptFlatMap, 1),
        _ => return None,
    })
}

impl Checker<'_> {
    pub(super) fn expand(&mut self, expr: &Expr, (kind, variables): Macro) -> Checked {
        let (range, range_type) = self.check(&expr.children[0])?;
        let outer = self.locals.len();
        self.bind(expr, (kind, variables), &range_type)?;
        let (mut nodes, types) = self.check_all(&expr.children[1 + variables..])?;
        let result = result_type(expr, kind, &self.locals[outer].1, &types)?;
        self.locals.truncate(outer);
        let body = nodes.pop().expect("every macro has a body");
        let has_two_variables = variables == 2;
        let expanded = Loop { kind, range, has_two_variables, filter: nodes.pop(), body };
        Ok((Node::Loop(Box::new(expanded)), result))
    }

    /// Declares the variables of a macro.
    fn bind(&mut self, expr: &Expr, (kind, variables): Macro, range: &Type) -> Result<(), Fault> {
        let types = match range {
            _ if matches!(kind, LoopKind::OptMap | LoopKind::OptFlatMap) => {
                [expect_optional(&expr.children[0], range)?, Type::Dyn]
            }
            Type::List(list) if variables == 1 => [list.item.clone(), Type::Dyn],
            Type::List(list) => [Type::Int, list.item.clone()],
            Type::Map(map) if kind != LoopKind::SortBy => [map.key.clone(), map.value.clone()],
            Type::Dyn | Type::Free => [Type::Dyn, Type::Dyn],
            _ => {
                let message = format!(
                    "expression of type '{range}' cannot be range of a comprehension (must be \
                     list, map, or dynamic)"
                );
                [mismatch(expr.children[0].at, message)?, Type::Dyn]
            }
        };
        let outer = self.locals.len();
        for (variable, found) in expr.children[1..=variables].iter().zip(types) {
            let Kind::Name(name) = variable.kind else {
                return fault(variable.at, "argument must be a simple name");
            };
            if self.locals[outer..].iter().any(|(first, _)| first == name) {
                return fault(variable.at, format!("duplicate variable name: {name}"));
            }
            self.locals.push((name.to_owned(), found));
        }
        Ok(())
    }
}

/// `first` is the type of the first variable; `types` are those of the filter and the body.
fn result_type(expr: &Expr, kind: LoopKind, first: &Type, types: &[Type]) -> Result<Type, Fault> {
    let (body, body_type) = (&expr.children[expr.children.len() - 1], &types[types.len() - 1]);
    if let [filter_type, _] = types {
        expect(&expr.children[expr.children.len() - 2], filter_type, &Type::Bool)?;
    }
    match kind {
        LoopKind::All | LoopKind::Exists | LoopKind::ExistsOne => {
            expect(body, body_type, &Type::Bool).map(|_| Type::Bool)
        }
        LoopKind::Filter => expect(body, body_type, &Type::Bool).map(|_| Type::list(first.clone())),
        LoopKind::ToList => Ok(Type::list(body_type.clone())),
        LoopKind::ToMap => Ok(Type::map_from(first.clone(), body_type.clone())),
        LoopKind::ToEntries => expect(body, body_type, &Type::map_from(Type::Free, Type::Free)),
        LoopKind::SortBy if is_ordered(body_type) => Ok(Type::list(first.clone())),
        LoopKind::SortBy => {
            no_overload(expr, "sortBy", &[Type::list(first.clone()), body_type.clone()])
        }
        LoopKind::OptMap => Ok(Type::optional(body_type.clone())),
        LoopKind::OptFlatMap => expect(body, body_type, &Type::optional(Type::Free)),
    }
}
