//! Checks calls of functions and operators, and prepares their constant arguments.

use super::literals::fold;
use super::{Checked, Checker, expect, macros, no_overload, undeclared};
use crate::error::{Fault, fault};
use crate::functions::{self, Cost, Function, cost};
use crate::node::{Mode, Node};
use crate::parser::{Expr, Kind};
use crate::pattern::Translation;
use crate::types::Type;
use crate::value::{Opaque, Value};

/// The most states of all patterns in an expression.
const MAX_PATTERN_STATES: usize = 500_000;
/// The functions that are computed once if their argument is constant, as in Kubernetes.
const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

type Arguments = (Vec<Node>, Vec<Type>);

impl Checker<'_> {
    pub(super) fn call(&mut self, expr: &Expr, name: &str) -> Checked {
        let is_method = matches!(expr.kind, Kind::Method(_));
        if !is_method {
            return match (name, &expr.children[..]) {
                ("has", [argument]) => self.presence(argument),
                ("_&&_" | "_||_", _) => self.logic(expr, name == "_||_"),
                _ => self.function(expr, name, false, &expr.children),
            };
        }
        if let Some(found) = macros::find(name, expr.children.len() - 1) {
            return self.expand(expr, found);
        }
        // `sets.contains(a, b)` has no receiver.
        let dotted = expr.children[0].dotted_name().map(|prefix| format!("{prefix}.{name}"));
        match dotted.and_then(|dotted| functions::find(&dotted, false)) {
            Some(found) => self.function(expr, found.function.name, false, &expr.children[1..]),
            None => self.function(expr, name, true, &expr.children),
        }
    }

    fn presence(&mut self, argument: &Expr) -> Checked {
        match argument.kind {
            Kind::Select(field) => self.select(argument, field, Mode::Presence),
            _ => fault(argument.at, "invalid argument to has() macro"),
        }
    }

    fn logic(&mut self, expr: &Expr, decisive: bool) -> Checked {
        let (terms, types) = self.check_all(&expr.children)?;
        for (term, found) in expr.children.iter().zip(&types) {
            expect(term, found, &Type::Bool)?;
        }
        Ok((Node::Logic { decisive, terms: terms.into() }, Type::Bool))
    }

    fn function(&mut self, expr: &Expr, name: &str, is_method: bool, of: &[Expr]) -> Checked {
        let outer = self.allows_mixed_items;
        self.allows_mixed_items |= name == "format";
        let arguments = self.check_all(of)?;
        self.allows_mixed_items = outer;
        self.apply(expr, name, is_method, arguments)
    }

    pub(super) fn apply(
        &mut self,
        expr: &Expr,
        name: &str,
        is_method: bool,
        (mut nodes, types): Arguments,
    ) -> Checked {
        let is_hidden = name.starts_with("jsonpatch.") && !self.declarations.has_mutations;
        let Some(declared) = functions::find(name, is_method).filter(|_| !is_hidden) else {
            return match functions::find(name, !is_method) {
                Some(_) => no_overload(expr, name, &types).and_then(|_| undeclared(expr.at, name)),
                None => undeclared(expr.at, name),
            };
        };
        let function = declared.function;
        let results = declared.results(&types);
        let result = match &results[..] {
            [] => no_overload(expr, name, &types)?,
            [first, others @ ..] if others.iter().all(|other| other == first) => first.clone(),
            _ => Type::Dyn,
        };
        let mut price = function.cost;
        match (name, &mut nodes[..]) {
            ("or" | "orValue", [_, _]) => {
                let node = Node::Fallback { operands: nodes.into(), unwraps: name == "orValue" };
                return Ok((node, result));
            }
            ("matches" | "find" | "findAll", [_, pattern, ..]) => self.pattern(expr, pattern)?,
            ("sum", _) => nodes.push(Node::Constant(zero(&result))),
            ("@in", [_, Node::Constant(Value::List(_))]) => price = cost::nothing,
            // Where the types leave the overload open, Kubernetes charges 1 for these.
            ("@in" | "_+_" | "_<_" | "_<=_" | "_>_" | "_>=_" | "string" | "bytes", _)
                if results.len() > 1 =>
            {
                price = cost::at_most_one;
            }
            _ => {}
        }
        Ok((call_node(expr, function, price, nodes)?, result))
    }

    /// Compiles the argument of a function for regular expressions, if it is constant.
    fn pattern(&mut self, expr: &Expr, argument: &mut Node) -> Result<(), Fault> {
        let Some(source) = argument.as_constant().and_then(Value::as_str) else { return Ok(()) };
        let invalid = |error| Fault { at: expr.at, message: format!("invalid pattern: {error}") };
        let translation = Translation::of(source).map_err(invalid)?;
        self.pattern_states += translation.states();
        if self.pattern_states > MAX_PATTERN_STATES {
            return fault(expr.at, "the patterns of this expression are too large");
        }
        let pattern = translation.compile().map_err(invalid)?;
        *argument = Node::Constant(Value::Opaque(Opaque::Pattern(pattern).into()));
        Ok(())
    }
}

/// The sum of no values of a type.
fn zero(item_type: &Type) -> Value<'static> {
    match item_type {
        Type::Uint => Value::Uint(0),
        Type::Double => Value::Double(0.0),
        Type::Duration => Value::Duration(0),
        _ => Value::Int(0),
    }
}

fn call_node(
    expr: &Expr,
    function: &'static Function,
    cost: Cost,
    arguments: Vec<Node>,
) -> Result<Node, Fault> {
    let name = function.name;
    if let [Node::Constant(argument)] = &arguments[..]
        && CONVERSIONS.contains(&name)
    {
        match fold(|meter| (function.call)(std::slice::from_ref(argument), meter)) {
            Ok(value) => return Ok(Node::Constant(value)),
            Err(error) => return fault(expr.at, format!("invalid {name} argument: {error}")),
        }
    }
    let call = Node::Call { function, cost, arguments: arguments.into() };
    Ok(if name == "check" { Node::Authorize(Box::new(call)) } else { call })
}
