//! A compiled expression: a tree whose names are resolved, and whose macros are loops.

use crate::functions::{Cost, Function};
use crate::value::Value;

#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    Variable {
        place: Place,
        cost: usize,
    },
    /// A field or an index. The operands are the container and the key.
    Lookup {
        operands: Box<[Node]>,
        mode: Mode,
    },
    Call {
        function: &'static Function,
        cost: Cost,
        arguments: Box<[Node]>,
    },
    /// `||` if one `true` decides, `&&` if one `false` does.
    Logic {
        decisive: bool,
        terms: Box<[Node]>,
    },
    /// The condition and both branches.
    Conditional(Box<[Node]>),
    /// `or` and `orValue`, which skip the second operand if the first has a value.
    Fallback {
        operands: Box<[Node]>,
        unwraps: bool,
    },
    List(Box<[Item]>),
    /// A map, or a message of a type.
    Map {
        name: Option<Box<str>>,
        entries: Box<[(Node, Item)]>,
    },
    Loop(Box<Loop>),
    /// Puts the question that its operand builds to the authorizer.
    Authorize(Box<Node>),
}

/// Where the value of a variable is.
#[derive(Debug)]
pub(crate) enum Place {
    /// In the bindings.
    Global(Box<str>),
    /// In the bindings, as a program. The name is that after `variables.`.
    Lazy(Box<str>),
    /// Among the variables of the running macros, counted from the outermost.
    Local(usize),
}

/// What a lookup yields.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    /// The value, or an error. In an optional, it is as `Optional`.
    Value,
    Optional,
    /// Whether there is a value.
    Presence,
}

/// An item of a list, or a value of a map.
#[derive(Debug)]
pub(crate) struct Item {
    pub node: Node,
    /// Whether it is an optional, which is left out if it is empty.
    pub is_optional: bool,
}

/// A macro that binds variables.
#[derive(Debug)]
pub(crate) struct Loop {
    pub kind: LoopKind,
    pub range: Node,
    /// Whether it binds the index or key, and the value. Otherwise it binds the item or key.
    pub has_two_variables: bool,
    /// Says which items count.
    pub filter: Option<Node>,
    pub body: Node,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LoopKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    ToList,
    /// Keeps the keys, and replaces the values.
    ToMap,
    /// Joins the maps that the body yields.
    ToEntries,
    SortBy,
    OptMap,
    OptFlatMap,
}

impl Node {
    pub(crate) fn as_constant(&self) -> Option<&Value<'static>> {
        match self {
            Node::Constant(value) => Some(value),
            _ => None,
        }
    }

    /// Makes the variable free with which a path such as `a.b.c` begins. Kubernetes doesn't charge
    /// for it in an index, or in a branch of a conditional.
    pub(crate) fn waive_variable(&mut self) {
        match self {
            Node::Variable { cost, .. } => *cost = 0,
            Node::Lookup { operands, .. } => operands[0].waive_variable(),
            _ => {}
        }
    }
}
