//! Runs a compiled expression.

mod loops;

use std::cell::OnceCell;
use std::collections::BTreeMap;

use crate::access::{AccessCheck, AccessTarget, Authorizer, ResourceAttributes};
use crate::error::{Error, fail, no_overload};
use crate::functions::{Cost, Function};
use crate::meter::{Budget, Meter};
use crate::node::{Item, Mode, Node, Place};
use crate::parser::MAX_DEPTH;
use crate::types::Type;
use crate::value::{List, Map, Opaque, Outcome, Repeats, Value, names};

pub(crate) const AUTHORIZER: &str = "authorizer";
pub(crate) const REQUEST_RESOURCE: &str = "authorizer.requestResource";

/// The most levels of an evaluation, with those of the lazy variables that it waits for.
const MAX_LEVELS: usize = MAX_DEPTH + 32;
/// What Kubernetes charges for a literal that is not constant.
const LIST_COST: usize = 10;
const MAP_COST: usize = 30;

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub(crate) root: Node,
    pub(crate) result_type: Type,
    pub(crate) used: Box<[String]>,
    pub(crate) pattern_states: usize,
}

impl Program {
    pub fn result_type(&self) -> &Type {
        &self.result_type
    }

    /// The [states](crate::Pattern::states) of its constant patterns. They can take a million times
    /// the memory of their text, so an object with many expressions needs a limit on their sum.
    pub fn pattern_states(&self) -> usize {
        self.pattern_states
    }

    /// Whether a declared variable occurs in it. `a.b` counts as `a`.
    pub fn uses(&self, variable: &str) -> bool {
        self.used.iter().any(|used| used == variable)
    }

    /// Computes the value, and takes the cost from the budget.
    pub fn evaluate<'a>(
        &'a self,
        bindings: &Bindings<'a>,
        budget: &Budget,
    ) -> Result<Value<'a>, Error> {
        Evaluation::new(bindings, budget, 0).evaluate(&self.root)
    }
}

/// The values of the variables.
#[derive(Default)]
pub struct Bindings<'a> {
    variables: Vec<(&'a str, Value<'a>)>,
    lazy: BTreeMap<&'a str, (&'a Program, OnceCell<Outcome<'a>>)>,
    authorizer: Option<&'a dyn Authorizer>,
}

impl<'a> Bindings<'a> {
    pub fn new() -> Bindings<'a> {
        Bindings::default()
    }

    #[must_use]
    pub fn variable(mut self, name: &'a str, value: Value<'a>) -> Bindings<'a> {
        self.variables.push((name, value));
        self
    }

    /// Binds `variables.NAME`. Its first use runs the program, at the cost of that use's budget.
    #[must_use]
    pub fn lazy_variable(mut self, name: &'a str, program: &'a Program) -> Bindings<'a> {
        self.lazy.insert(name, (program, OnceCell::new()));
        self
    }

    /// Binds `authorizer`, and `authorizer.requestResource` to `request`.
    #[must_use]
    pub fn authorizer(
        mut self,
        authorizer: &'a dyn Authorizer,
        request: ResourceAttributes,
    ) -> Bindings<'a> {
        self.authorizer = Some(authorizer);
        let target = AccessTarget::Resource(request);
        let check = AccessCheck { service_account: None, verb: String::new(), target };
        let check = Opaque::Check(names::RESOURCE_CHECK, Box::new(check));
        self.variable(AUTHORIZER, Value::Opaque(Opaque::Authorizer(None).into()))
            .variable(REQUEST_RESOURCE, Value::Opaque(check.into()))
    }
}

struct Evaluation<'a, 'e> {
    bindings: &'e Bindings<'a>,
    meter: Meter<'e>,
    /// The variables of the running macros, the outermost first.
    locals: Vec<Value<'a>>,
    levels: usize,
}

/// What `&&`, `||`, `all` and `exists` know after some terms. A decisive term outweighs errors.
struct Verdict {
    decisive: bool,
    first_error: Option<Error>,
}

impl Verdict {
    /// Whether a term decides. Nothing outweighs the meter.
    fn is_decided_by(&mut self, term: Result<bool, Error>) -> Result<bool, Error> {
        match term {
            Ok(term) => Ok(term == self.decisive),
            Err(error @ Error::Failed(_)) => {
                self.first_error.get_or_insert(error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn undecided<'a>(self) -> Outcome<'a> {
        self.first_error.map_or(Ok(Value::Bool(!self.decisive)), Err)
    }
}

impl<'a, 'e> Evaluation<'a, 'e> {
    fn new(bindings: &'e Bindings<'a>, budget: &'e Budget, levels: usize) -> Evaluation<'a, 'e> {
        Evaluation { bindings, meter: Meter::new(budget), locals: Vec::new(), levels }
    }

    fn evaluate(&mut self, node: &'a Node) -> Outcome<'a> {
        self.meter.step(1)?;
        if self.levels >= MAX_LEVELS {
            return fail("variables depend on each other too deeply");
        }
        self.levels += 1;
        let outcome = match node {
            Node::Constant(Value::String(text)) => Ok(Value::borrowed(text)),
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable { place, cost } => self.variable(place, *cost),
            Node::Lookup { operands, mode } => self.lookup(operands, *mode),
            Node::Call { function, cost, arguments } => self.call(function, *cost, arguments),
            Node::Logic { decisive, terms } => self.logic(*decisive, terms),
            Node::Conditional(parts) => self
                .test(&parts[0])
                .and_then(|holds| self.evaluate(&parts[if holds { 1 } else { 2 }])),
            Node::Fallback { operands, unwraps } => self.fallback(operands, *unwraps),
            Node::List(items) => self.list(items),
            Node::Map { name, entries } => self.map(name.as_deref(), entries),
            Node::Loop(expanded) => self.run(expanded),
            Node::Authorize(question) => self.authorize(question),
        };
        self.levels -= 1;
        outcome
    }

    fn test(&mut self, node: &'a Node) -> Result<bool, Error> {
        self.evaluate(node)?.as_bool().map_or_else(no_overload, Ok)
    }

    fn variable(&mut self, place: &Place, cost: usize) -> Outcome<'a> {
        self.meter.charge(cost)?;
        let name = match place {
            Place::Local(slot) => return Ok(self.locals[*slot].clone()),
            Place::Lazy(name) => return self.lazy(name),
            Place::Global(name) => &**name,
        };
        match self.bindings.variables.iter().rfind(|(bound, _)| *bound == name) {
            Some((_, Value::Invalid(error))) => Err(error.clone()),
            Some((_, value)) => Ok(value.clone()),
            None => fail(format!("no such attribute(s): {name}")),
        }
    }

    fn lazy(&mut self, name: &str) -> Outcome<'a> {
        self.meter.read(name.len())?;
        let Some((program, known)) = self.bindings.lazy.get(name) else {
            return fail(format!("no such key: {name}"));
        };
        if let Some(outcome) = known.get() {
            return outcome.clone();
        }
        let mut inner = Evaluation::new(self.bindings, self.meter.shared, self.levels);
        let outcome = match inner.evaluate(&program.root) {
            // The next use may have another budget.
            Err(Error::Budget) => return Err(Error::Budget),
            Err(error) => fail(format!("composited variable {name:?} fails to evaluate: {error}")),
            value => value,
        };
        known.get_or_init(|| outcome).clone()
    }

    fn lookup(&mut self, operands: &'a [Node], mode: Mode) -> Outcome<'a> {
        let container = self.evaluate(&operands[0])?;
        let (container, mode) = match (&container, mode) {
            (Value::Optional(None), Mode::Presence) => return Ok(Value::Bool(false)),
            (Value::Optional(None), _) => return Ok(Value::Optional(None)),
            (Value::Optional(Some(value)), Mode::Value) => (&**value, Mode::Optional),
            (Value::Optional(Some(value)), _) => (&**value, mode),
            _ => (&container, mode),
        };
        look_up(container, &self.evaluate(&operands[1])?, mode, &self.meter)
    }

    fn call(&mut self, function: &Function, cost: Cost, arguments: &'a [Node]) -> Outcome<'a> {
        // No function has more than a receiver and three arguments.
        let mut values = [const { Value::Null }; 4];
        for (value, argument) in values.iter_mut().zip(arguments) {
            *value = self.evaluate(argument)?;
        }
        function.apply(&values[..arguments.len().min(4)], cost, &self.meter)
    }

    fn logic(&mut self, decisive: bool, terms: &'a [Node]) -> Outcome<'a> {
        let mut verdict = Verdict { decisive, first_error: None };
        for term in terms {
            if verdict.is_decided_by(self.test(term))? {
                return Ok(Value::Bool(decisive));
            }
        }
        verdict.undecided()
    }

    fn fallback(&mut self, operands: &'a [Node], unwraps: bool) -> Outcome<'a> {
        match self.evaluate(&operands[0])? {
            Value::Optional(Some(value)) if unwraps => Ok(Value::clone(&value)),
            Value::Optional(None) => self.evaluate(&operands[1]),
            first @ Value::Optional(_) => Ok(first),
            _ => no_overload(),
        }
    }

    fn item(&mut self, item: &'a Item) -> Result<Option<Value<'a>>, Error> {
        match self.evaluate(&item.node)? {
            value if !item.is_optional => Ok(Some(value)),
            Value::Optional(value) => Ok(value.as_deref().cloned()),
            _ => fail("cannot initialize an optional entry from a value that is not optional"),
        }
    }

    fn list(&mut self, items: &'a [Item]) -> Outcome<'a> {
        self.meter.allocate_items(items.len())?;
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.item(item)?);
        }
        self.meter.charge(LIST_COST).and_then(|()| List::build(values, &self.meter))
    }

    fn map(&mut self, name: Option<&'a str>, entries: &'a [(Node, Item)]) -> Outcome<'a> {
        self.meter.allocate_items(2 * entries.len())?;
        let mut values = Vec::with_capacity(entries.len());
        for (key, item) in entries {
            let key = self.evaluate(key)?;
            values.extend(self.item(item)?.map(|value| (key, value)));
        }
        let build = |()| Map::build(name, values, Repeats::LastWins, &self.meter);
        self.meter.charge(MAP_COST).and_then(build)
    }

    fn authorize(&mut self, question: &'a Node) -> Outcome<'a> {
        match (self.evaluate(question)?.as_opaque(), self.bindings.authorizer) {
            (Some(Opaque::Check(_, check)), Some(authorizer)) => {
                Opaque::Decision(authorizer.authorize(check)).into_value(&self.meter)
            }
            _ => no_overload(),
        }
    }
}

fn look_up<'a>(container: &Value<'a>, key: &Value<'a>, mode: Mode, meter: &Meter) -> Outcome<'a> {
    let found = match container {
        Value::Map(map) => map.get(key, meter)?,
        Value::List(list) => {
            let index = match key {
                Value::Int(index) => usize::try_from(*index).ok(),
                Value::Uint(index) => usize::try_from(*index).ok(),
                Value::Double(index) if index.fract() == 0.0 => {
                    (*index >= 0.0).then_some(*index as usize)
                }
                _ => return fail(format!("unsupported index type '{}' in list", key.type_name())),
            };
            index.and_then(|index| list.get(index, meter)).transpose()?
        }
        _ => None,
    };
    match (mode, found) {
        (Mode::Presence, found) => Ok(Value::Bool(found.is_some())),
        (Mode::Optional, None) => Ok(Value::Optional(None)),
        (Mode::Optional, Some(value)) => meter.charge(1).and_then(|()| Value::some(value, meter)),
        (Mode::Value, Some(value)) => meter.charge(1).map(|()| value),
        (Mode::Value, None) => {
            let is_list = matches!(container, Value::List(_));
            let (what, key) =
                (if is_list { "index out of bounds" } else { "no such key" }, Map::show(key));
            meter.allocate(key.len()).and_then(|()| fail(format!("{what}: {key}")))
        }
    }
}
