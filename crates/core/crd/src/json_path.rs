//! Kubernetes' dialect of JSONPath, as far as a column needs it: a cell is the first match.

use std::cell::Cell;
use std::cmp::Ordering;

use serde_json::Value;

use crate::json::{list, members};

const MAX_BYTES: usize = 1024;
/// The most steps of a path.
const MAX_STEPS: usize = 64;
/// The most values that are looked at for a cell. Unions and `..` multiply them.
const MAX_VISITS: usize = 100_000;

#[derive(Debug)]
pub(crate) struct JsonPath(Vec<Step>);

#[derive(Debug)]
enum Step {
    /// `.name`.
    Field(String),
    /// `.*`.
    All,
    /// `..`: the value and all below it.
    Descend,
    /// `[1]`, `[-1]`, `[1:5:2]` or `[*]`.
    Slice { start: i64, end: Option<i64>, stride: usize },
    /// `['a','b']` or `[0,2]`.
    Union(Vec<Vec<Step>>),
    /// `[?(@.a)]` or `[?(@.a=="b")]`.
    Filter(Operand, Option<(&'static [Ordering], Operand)>),
}

#[derive(Debug)]
enum Operand {
    Path(Vec<Step>),
    Literal(Value),
}

/// The operators, with the orders of their operands for which they hold.
const OPERATORS: [(&str, &[Ordering]); 6] = [
    ("==", &[Ordering::Equal]),
    ("!=", &[Ordering::Less, Ordering::Greater]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<", &[Ordering::Less]),
    (">", &[Ordering::Greater]),
];

impl JsonPath {
    /// `None` if the path is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(text).filter(|text| text.len() <= MAX_BYTES).and_then(parse_steps).map(Self)
    }

    pub(crate) fn first<'v>(&self, object: &'v Value) -> Option<&'v Value> {
        Search { visits: Cell::new(0) }.first(&self.0, object)
    }
}

fn parse_steps(mut rest: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    loop {
        rest = rest.trim_start_matches([' ', '@', '$']);
        let step;
        (step, rest) = if rest.is_empty() {
            return Some(steps);
        } else if let Some(after) = rest.strip_prefix("..") {
            let has_name = after.starts_with(|c: char| c.is_alphanumeric() || c == '_');
            (Step::Descend, if has_name { &rest[1..] } else { after })
        } else if let Some(after) = rest.strip_prefix('.') {
            parse_field(after)
        } else if let Some(after) = rest.strip_prefix("[?(") {
            // It ends at the first parenthesis, so filters are never nested.
            let (filter, after) = after.split_at(find_unquoted(after, |c| c == ')')?);
            (parse_filter(filter)?, after.strip_prefix(")]")?)
        } else {
            let (inside, after) = rest.strip_prefix('[')?.split_once(']')?;
            let choices = inside.split(',').map(|choice| parse_choice(choice.trim()));
            (Step::Union(choices.collect::<Option<_>>()?), after)
        };
        steps.push(step);
        if steps.len() > MAX_STEPS {
            return None;
        }
    }
}

fn parse_field(text: &str) -> (Step, &str) {
    let (mut name, mut characters) = (String::new(), text.chars());
    let mut rest = text;
    while let Some(c) = characters.next().filter(|c| !" \t\r\n.,[]$@{}".contains(*c)) {
        name.extend(if c == '\\' { characters.next() } else { Some(c) });
        rest = characters.as_str();
    }
    (if name == "*" { Step::All } else { Step::Field(name) }, rest)
}

/// Parses one of the choices in brackets. As in Kubernetes, a quoted name is itself a path.
fn parse_choice(text: &str) -> Option<Vec<Step>> {
    if let Some(name) = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        return parse_steps(&format!(".{name}")).filter(|steps| steps.len() <= MAX_STEPS / 8);
    }
    let number =
        |part: &str| if part.is_empty() { Some(None) } else { part.parse().ok().map(Some) };
    let text = if text == "*" { ":" } else { text };
    let numbers: Vec<Option<i64>> = text.split(':').map(number).collect::<Option<_>>()?;
    let (start, end, stride) = match numbers[..] {
        [Some(-1)] => (Some(-1), None, None),
        [Some(index)] => (Some(index), index.checked_add(1), None),
        [start, end] => (start, end, None),
        [start, end, stride] => (start, end, stride),
        _ => return None,
    };
    let stride = usize::try_from(stride.unwrap_or(1)).ok().filter(|stride| *stride > 0)?;
    Some(vec![Step::Slice { start: start.unwrap_or(0), end, stride }])
}

fn parse_filter(text: &str) -> Option<Step> {
    let Some(at) = find_unquoted(text, |c| "!<>=".contains(c)) else {
        return Some(Step::Filter(parse_operand(text)?, None));
    };
    let (left, rest) = text.split_at(at);
    let (operator, orders) = OPERATORS.iter().find(|(operator, _)| rest.starts_with(operator))?;
    let right = parse_operand(&rest[operator.len()..])?;
    Some(Step::Filter(parse_operand(left)?, Some((*orders, right))))
}

fn parse_operand(text: &str) -> Option<Operand> {
    let text = text.trim();
    if let Some(inside) = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        return Some(Operand::Literal(inside.replace("\\'", "'").into()));
    }
    match serde_json::from_str(text) {
        Ok(literal) => Some(Operand::Literal(literal)),
        Err(_) => parse_steps(text).map(Operand::Path),
    }
}

/// The position of the first such character outside of quotes.
fn find_unquoted(text: &str, is_wanted: impl Fn(char) -> bool) -> Option<usize> {
    let (mut quote, mut is_escaped) = (None, false);
    text.find(|c: char| {
        let is_found = quote.is_none() && is_wanted(c);
        if matches!(c, '"' | '\'') && !is_escaped && quote.is_none_or(|open| open == c) {
            quote = quote.xor(Some(c));
        }
        is_escaped = c == '\\' && !is_escaped;
        is_found
    })
}

struct Search {
    visits: Cell<usize>,
}

impl Search {
    fn first<'v>(&self, steps: &[Step], value: &'v Value) -> Option<&'v Value> {
        self.find(steps, value, &Some)
    }

    /// The first result of `then` for a value that the steps lead to.
    fn find<'v>(
        &self,
        steps: &[Step],
        value: &'v Value,
        then: &dyn Fn(&'v Value) -> Option<&'v Value>,
    ) -> Option<&'v Value> {
        self.visits.set(self.visits.get() + 1);
        if self.visits.get() > MAX_VISITS {
            return None;
        }
        let Some((step, rest)) = steps.split_first() else { return then(value) };
        let next = |value: &'v Value| self.find(rest, value, then);
        let has_visits = |_: &&'v Value| self.visits.get() <= MAX_VISITS;
        let mut parts =
            members(value).map(|(_, part)| part).chain(list(value)).take_while(has_visits);
        match step {
            Step::Field(name) => next(value.get(name)?),
            Step::All => parts.find_map(next),
            Step::Descend => next(value).or_else(|| parts.find_map(|p| self.find(steps, p, then))),
            Step::Slice { start, end, stride } => {
                let items = value.as_array()?;
                let position = |index: i64| match usize::try_from(index) {
                    Ok(index) => Some(index),
                    Err(_) => items.len().checked_sub(usize::try_from(index.unsigned_abs()).ok()?),
                };
                let range = position(*start)?..end.map_or(Some(items.len()), position)?;
                items.get(range)?.iter().step_by(*stride).take_while(has_visits).find_map(next)
            }
            Step::Union(choices) => choices.iter().find_map(|steps| self.find(steps, value, &next)),
            Step::Filter(left, comparison) => {
                let holds = |item: &&'v Value| match (self.operand(left, item), comparison) {
                    (Some(left), Some((orders, right))) => {
                        let right = self.operand(right, item);
                        let order = right.and_then(|right| compare(left, right));
                        order.is_some_and(|order| orders.contains(&order))
                    }
                    (left, _) => left.is_some(),
                };
                list(value).iter().take_while(has_visits).filter(holds).find_map(next)
            }
        }
    }

    fn operand<'v>(&self, operand: &'v Operand, item: &'v Value) -> Option<&'v Value> {
        match operand {
            Operand::Path(steps) => self.first(steps, item),
            Operand::Literal(value) => Some(value),
        }
    }
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
