//! Checks the names and types of a parsed expression, and compiles it.

mod calls;
mod literals;
mod macros;

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Fault, excerpt, fault};
use crate::node::{Mode, Node, Place};
use crate::parser::{Expr, Kind};
use crate::types::{JSON_PATCH, Type, unescape};
use crate::value::{Value, names};

/// The variable whose fields are the lazy variables.
pub(crate) const LAZY: &str = "variables";
/// A type of more parts counts as `dyn`. Each `{x: x}` could double them.
const MAX_TYPE_SIZE: usize = 64;
/// The types that expressions can name.
const TYPE_NAMES: [&str; 15] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
    names::CIDR,
    names::DURATION,
    names::IP,
    names::TIMESTAMP,
];

#[derive(Clone, Debug, Default)]
pub(crate) struct Declarations {
    /// A name may have dots.
    pub variables: BTreeMap<String, Type>,
    pub has_mutations: bool,
}

type Typed = (Node, Type);
type Checked = Result<Typed, Fault>;

pub(crate) struct Checker<'c> {
    declarations: &'c Declarations,
    /// The variables of the macros around the current expression, the outermost first.
    locals: Vec<(String, Type)>,
    /// The declared variables that occur, up to their first dot.
    pub used: BTreeSet<String>,
    /// The states of all patterns so far.
    pub pattern_states: usize,
    /// Whether the items of a literal may differ in type, as in the arguments of `format`.
    allows_mixed_items: bool,
}

/// Refuses an expression for its types.
fn mismatch(at: usize, message: String) -> Result<Type, Fault> {
    fault(at, message)
}

fn undeclared<T>(at: usize, name: &str) -> Result<T, Fault> {
    fault(at, format!("undeclared reference to '{}' (in container '')", excerpt(name)))
}

/// Refuses the operands of a function or an operator.
fn no_overload(expr: &Expr, name: &str, types: &[Type]) -> Result<Type, Fault> {
    let mut types = types.iter().map(Type::to_string);
    let receiver = matches!(expr.kind, Kind::Method(_)).then(|| types.next()).flatten();
    let receiver = receiver.map_or_else(String::new, |receiver| receiver + ".");
    let list = types.collect::<Vec<_>>().join(", ");
    let applied = excerpt(&list);
    mismatch(
        expr.at,
        format!("found no matching overload for '{name}' applied to '{receiver}({applied})'"),
    )
}

fn expect(expr: &Expr, found: &Type, expected: &Type) -> Result<Type, Fault> {
    match found.join(expected) {
        Some(joined) => Ok(joined),
        None => mismatch(expr.at, format!("expected type '{expected}' but found '{found}'")),
    }
}

/// The type in an optional.
fn expect_optional(expr: &Expr, found: &Type) -> Result<Type, Fault> {
    Ok(match expect(expr, found, &Type::optional(Type::Free))? {
        Type::Optional(value) => Type::clone(&value),
        _ => Type::Dyn,
    })
}

impl<'c> Checker<'c> {
    pub(crate) fn new(declarations: &'c Declarations) -> Checker<'c> {
        Checker {
            declarations,
            locals: Vec::new(),
            used: BTreeSet::new(),
            pattern_states: 0,
            allows_mixed_items: false,
        }
    }

    pub(crate) fn check(&mut self, expr: &Expr) -> Checked {
        let mut checked = match expr.kind {
            Kind::Literal(ref value) => Ok(literals::constant(value)),
            Kind::Name(name) | Kind::GlobalName(name) => self.name(expr, name),
            Kind::Select(field) => self.select(expr, field, Mode::Value),
            Kind::OptionalSelect(field) => self.select(expr, field, Mode::Optional),
            Kind::Index | Kind::OptionalIndex | Kind::Conditional => self.operator(expr),
            Kind::Call(name) | Kind::Method(name) => self.call(expr, name),
            Kind::List => self.list(expr),
            Kind::Map => self.map(expr),
            Kind::Message => self.message(expr),
        };
        if let Ok((_, found)) = &mut checked
            && found.size() > MAX_TYPE_SIZE
        {
            *found = Type::Dyn;
        }
        checked
    }

    fn check_all(&mut self, exprs: &[Expr]) -> Result<(Vec<Node>, Vec<Type>), Fault> {
        let mut all = (Vec::with_capacity(exprs.len()), Vec::with_capacity(exprs.len()));
        for expr in exprs {
            let (node, found) = self.check(expr)?;
            all.0.push(node);
            all.1.push(found);
        }
        Ok(all)
    }

    fn name(&mut self, expr: &Expr, name: &str) -> Checked {
        if let Some(slot) = self.local(expr) {
            let node = Node::Variable { place: Place::Local(slot), cost: 1 };
            return Ok((node, self.locals[slot].1.clone()));
        }
        self.global(name).map_or_else(|| undeclared(expr.at, name), Ok)
    }

    /// The variable of a macro with which a name such as `a.b.c` begins.
    fn local(&self, mut expr: &Expr) -> Option<usize> {
        while let Kind::Select(_) = expr.kind {
            expr = &expr.children[0];
        }
        let Kind::Name(name) = expr.kind else { return None };
        self.locals.iter().rposition(|(local, _)| local == name)
    }

    fn global(&mut self, name: &str) -> Option<Typed> {
        let Some(declared) = self.declarations.variables.get(name) else {
            let name = TYPE_NAMES.into_iter().find(|known| *known == name)?;
            return Some((Node::Constant(Value::Type(name)), Type::Type));
        };
        let place = match name.split_once('.') {
            Some((LAZY, lazy)) => Place::Lazy(lazy.into()),
            _ => Place::Global(name.into()),
        };
        self.used.extend(name.split('.').next().map(str::to_owned));
        Some((Node::Variable { place, cost: 1 }, declared.clone()))
    }

    fn select(&mut self, expr: &Expr, field: &str, mode: Mode) -> Checked {
        match self.dotted_global(&expr.children[0], field, mode) {
            Some(checked) => checked,
            None => self.check(&expr.children[0]).and_then(|it| select_in(expr, it, field, mode)),
        }
    }

    /// A variable or type whose name has a dot.
    fn dotted_global(&mut self, prefix: &Expr, last: &str, mode: Mode) -> Option<Checked> {
        let dotted = prefix.dotted_name().filter(|_| self.local(prefix).is_none())?;
        let (node, found) = self.global(&format!("{dotted}.{last}"))?;
        Some(match mode {
            Mode::Value => Ok((node, found)),
            Mode::Optional => self.apply(prefix, "optional.of", false, (vec![node], vec![found])),
            Mode::Presence => Ok(literals::constant(&Value::Bool(true))),
        })
    }

    /// An index or a conditional.
    fn operator(&mut self, expr: &Expr) -> Checked {
        let (nodes, types) = self.check_all(&expr.children)?;
        match expr.kind {
            Kind::Conditional => conditional(expr, nodes, &types),
            Kind::OptionalIndex => index(expr, nodes, &types, Mode::Optional),
            _ => index(expr, nodes, &types, Mode::Value),
        }
    }
}

/// The type in which a lookup looks, and whether an optional holds it.
fn container(found: &Type) -> (&Type, bool) {
    match found {
        Type::Optional(value) => (value, true),
        _ => (found, false),
    }
}

/// The type of a lookup that finds a `value`.
fn looked_up(value: Type, mode: Mode, is_in_optional: bool) -> Type {
    match mode {
        Mode::Presence => Type::Bool,
        Mode::Value if !is_in_optional => value,
        _ => Type::optional(value),
    }
}

fn select_in(expr: &Expr, (operand, found): Typed, field: &str, mode: Mode) -> Checked {
    let (container, is_in_optional) = container(&found);
    let value = match container {
        Type::Dyn | Type::Free => Type::Dyn,
        Type::Map(map) => map.value.clone(),
        Type::Object(object) => match object.fields.get(&*unescape(field)) {
            Some(value) => value.clone(),
            None => undefined_field(expr, field)?,
        },
        Type::Message(name) => message_field(expr, name, field)?,
        _ => mismatch(expr.at, format!("type '{container}' does not support field selection"))?,
    };
    let operands = [operand, Node::Constant(Value::string(field))].into();
    Ok((Node::Lookup { operands, mode }, looked_up(value, mode, is_in_optional)))
}

fn undefined_field(expr: &Expr, field: &str) -> Result<Type, Fault> {
    fault(expr.at, format!("undefined field '{}'", excerpt(field)))
}

fn message_field(expr: &Expr, message: &str, field: &str) -> Result<Type, Fault> {
    match (message, field) {
        (JSON_PATCH, "op" | "path" | "from") => Ok(Type::String),
        (JSON_PATCH, _) if field != "value" => undefined_field(expr, field),
        _ => Ok(Type::Dyn),
    }
}

fn index(expr: &Expr, mut nodes: Vec<Node>, types: &[Type], mode: Mode) -> Checked {
    let (container, is_in_optional) = container(&types[0]);
    let value = match container {
        Type::Dyn | Type::Free => Type::Dyn,
        Type::List(list) if types[1].fits(&Type::Int) => list.item.clone(),
        Type::Map(map) if types[1].fits(&map.key) => map.value.clone(),
        _ => no_overload(expr, if mode == Mode::Value { "_[_]" } else { "_[?_]" }, types)?,
    };
    nodes[1].waive_variable();
    Ok((Node::Lookup { operands: nodes.into(), mode }, looked_up(value, mode, is_in_optional)))
}

fn conditional(expr: &Expr, mut nodes: Vec<Node>, types: &[Type]) -> Checked {
    let joined = types[1].join(&types[2]).filter(|_| types[0].fits(&Type::Bool));
    let result = joined.map_or_else(|| no_overload(expr, "_?_:_", types), Ok)?;
    nodes[1..].iter_mut().for_each(Node::waive_variable);
    Ok((Node::Conditional(nodes.into()), result))
}
