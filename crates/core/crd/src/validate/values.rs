//! Checks a value against the types and constraints of OpenAPI.

use std::cell::Cell;
use std::mem;

use pontoon_model::validate::FieldPath;
use serde_json::{Map, Value};

use super::numbers;
use super::pairs::{OldItems, is_unchanged};
use crate::causes::{Causes, Shown, go_json, shorten};
use crate::schema::{Constraints, Counts, Kind, LazyPattern, Schema};

/// How many bytes of a string or of an error, and how many steps of a search, count as a step.
const BYTES_PER_STEP: usize = 16;
const SEARCH_STEPS_PER_STEP: usize = 4;

/// The errors of a value, without those in parts that are as in `old`. `prefix` is its path. This
/// takes steps from `budget`, each for a value and a schema: junctors multiply them. It fails when
/// none are left and, unless it `may_compile`, at a pattern that is not compiled yet.
pub(super) fn check(
    schema: &Schema,
    new: &Value,
    old: Option<&Value>,
    prefix: &str,
    budget: &Cell<u64>,
    may_compile: bool,
) -> Result<Causes, Causes> {
    let cost = budget.get();
    let steps_left = usize::try_from(cost).unwrap_or(usize::MAX);
    let run = |old| {
        let mut checker =
            Checker { prefix, causes: Causes::default(), matches: 0, steps_left, may_compile };
        checker.value(schema, new, old, &FieldPath::WHOLE);
        budget.set(checker.steps_left as u64);
        if checker.steps_left > 0 {
            return Ok(checker.causes);
        }
        let mut causes = Causes::default();
        causes
            .forbidden(prefix, &format!("its schema needs {cost} or more checks for this object"));
        Err(causes)
    };
    // Most updates are valid, and need no comparison.
    match run(None) {
        Ok(causes) if causes.is_empty() => Ok(causes),
        result if old.is_none() => result,
        _ => run(old),
    }
}

struct Checker<'p> {
    prefix: &'p str,
    causes: Causes,
    /// How many checks have applied. Of alternatives that all fail, the errors of that with the
    /// most are reported. The weights are those with which kube-apiserver chooses.
    matches: usize,
    steps_left: usize,
    may_compile: bool,
}

/// The result of one schema of a junctor.
struct Attempt {
    causes: Causes,
    matches: usize,
}

impl Checker<'_> {
    fn spend(&mut self, steps: usize) {
        self.steps_left = self.steps_left.saturating_sub(steps);
    }

    fn field(&self, at: &FieldPath<'_>) -> String {
        let name = shorten(at);
        let dot = if self.prefix.is_empty() || name.is_empty() { "" } else { "." };
        format!("{}{dot}{name}", self.prefix)
    }

    fn invalid(&mut self, at: &FieldPath<'_>, value: impl Shown, fault: &str) {
        self.causes.invalid(self.field(at), value, &format!("{} in body {fault}", shorten(at)));
    }

    fn wrong_type(&mut self, at: &FieldPath<'_>, expected: &str, found: &str) {
        let why = format!("{} in body must be of type {expected}: {}", shorten(at), found.show());
        self.causes.wrong_type(self.field(at), found, &why);
    }

    fn value(&mut self, schema: &Schema, new: &Value, old: Option<&Value>, at: &FieldPath<'_>) {
        self.spend(1);
        let is_done = self.steps_left == 0 || self.causes.is_full();
        if is_done || old.is_some_and(|old| is_unchanged(schema, new, old)) {
            return;
        }
        let constraints = schema.constraints.as_deref();
        self.check_type(schema, new, at);
        if let Some(constraints) = constraints.filter(|_| !new.is_null()) {
            self.junctors(constraints, new, at);
            self.scalar(constraints, new, at);
        }
        self.matches += match new {
            Value::Null => 0,
            Value::Bool(_) => 4,
            Value::String(_) | Value::Object(_) => 5,
            Value::Number(_) | Value::Array(_) => 6,
        };
        if let (Value::Array(items), Some(item_schema)) = (new, &schema.items) {
            let old_items = OldItems::new(schema, old);
            for (index, item) in items.iter().enumerate() {
                self.value(item_schema, item, old_items.get(item), &at.index(index));
            }
        }
        if let Some(constraints) = constraints {
            match new {
                Value::Array(items) => self.count(constraints.items, items.len(), "items", at),
                Value::Object(all) => {
                    self.count(constraints.properties, all.len(), "properties", at)
                }
                _ => {}
            }
            self.allowed_values(&constraints.allowed_values, new, at);
        }
        if let Value::Object(members) = new {
            self.members(schema, members, old, at);
        }
    }

    fn check_type(&mut self, schema: &Schema, value: &Value, at: &FieldPath<'_>) {
        let found = match value {
            Value::Null if schema.is_nullable => schema.kind,
            Value::Null => Kind::Any,
            Value::Bool(_) => Kind::Boolean,
            Value::Number(number) if number.is_i64() => Kind::Integer,
            Value::Number(_) => Kind::Number,
            Value::String(_) => Kind::String,
            Value::Array(_) => Kind::Array,
            Value::Object(_) => Kind::Object,
        };
        let format = schema.constraints.as_ref().and_then(|all| all.format.as_ref());
        match (schema.kind, found, format) {
            (Kind::Any, ..) => {}
            (Kind::Number, Kind::Integer, _)
            | (Kind::IntOrString, Kind::Integer | Kind::String, _) => self.matches += 2,
            (expected, found, _) if expected == found => self.matches += 2,
            (expected, Kind::Any, _) => self.wrong_type(at, expected.name(), "null"),
            // With a format, kube-apiserver names the formats instead of the types.
            (_, Kind::Integer, Some(format)) => self.wrong_type(at, &format.name, "int64"),
            (_, Kind::Number, Some(format)) => self.wrong_type(at, &format.name, "float64"),
            (_, Kind::Boolean | Kind::Object, Some(format)) => {
                self.wrong_type(at, &format.name, "");
            }
            (expected, found, _) => self.wrong_type(at, expected.name(), found.name()),
        }
    }

    fn scalar(&mut self, constraints: &Constraints, value: &Value, at: &FieldPath<'_>) {
        if let Value::Number(number) = value {
            if let Some(format) = numbers::exceeded_format(constraints, number) {
                let why = format!("Checked value must be of type {format} in {}", shorten(at));
                self.causes.invalid(self.prefix, "", &why);
            }
            for fault in numbers::faults(constraints, number) {
                self.invalid(at, value, &fault);
            }
        }
        let Value::String(text) = value else { return };
        self.spend(text.len() / BYTES_PER_STEP);
        let length = text.chars().count();
        if let Some(max) = constraints.length.exceeded(length) {
            self.causes.too_long(self.field(at), max);
        } else if let Some(min) = constraints.length.missed(length) {
            self.invalid(at, value, &format!("should be at least {min} chars long"));
        } else if let Some(pattern) =
            constraints.pattern.as_ref().filter(|p| !self.is_match(p, text))
        {
            self.invalid(at, value, &format!("should match '{}'", pattern.text));
        }
        if let Some(format) = &constraints.format {
            self.matches += 1;
            if !(format.accepts)(text) {
                self.wrong_type(at, &format.name, text);
            }
        }
    }

    /// Pays first, for the worst case.
    fn is_match(&mut self, pattern: &LazyPattern, text: &str) -> bool {
        if !self.may_compile && !pattern.is_compiled() {
            self.steps_left = 0;
            return false;
        }
        pattern.compiled().is_some_and(|pattern| {
            self.spend(pattern.steps(text.len()) / SEARCH_STEPS_PER_STEP);
            self.steps_left > 0 && pattern.is_match(text)
        })
    }

    fn count(&mut self, counts: Counts, count: usize, of: &str, at: &FieldPath<'_>) {
        if let Some(min) = counts.missed(count) {
            self.invalid(at, &Value::from(count), &format!("should have at least {min} {of}"));
        }
        if let Some(max) = counts.exceeded(count) {
            self.causes.too_many(self.field(at), count, max);
        }
    }

    fn allowed_values(&mut self, allowed: &[Value], value: &Value, at: &FieldPath<'_>) {
        let is_equal =
            |other: &Value| other == value || (other.is_f64() && other.as_f64() == value.as_f64());
        self.spend(allowed.len());
        // Like kube-apiserver, this never allows null.
        if allowed.is_empty() || (!value.is_null() && allowed.iter().any(is_equal)) {
            return;
        }
        let name = |value: &Value| value.as_str().map_or_else(|| go_json(shorten(value)), shorten);
        self.causes.not_supported(self.field(at), value, allowed.iter().map(name));
    }

    fn members(
        &mut self,
        schema: &Schema,
        members: &Map<String, Value>,
        old: Option<&Value>,
        at: &FieldPath<'_>,
    ) {
        self.spend(members.len() + schema.required.len());
        for (name, value) in members {
            if let Some(schema) = schema.member(name) {
                self.value(schema, value, old.and_then(|old| old.get(name)), &at.child(name));
            } else if schema.allows_others == Some(false) {
                let why = format!("{}.{name} in body is a forbidden property", shorten(at));
                self.causes.invalid(self.field(at), name.as_str(), &why);
            }
        }
        for name in schema.required.iter().filter(|name| !members.contains_key(*name)) {
            self.causes.required(self.field(&at.child(name)), "");
        }
    }

    /// Checks a value against a schema of a junctor, in which nothing is ratcheted.
    fn attempt(&mut self, schema: &Schema, value: &Value, at: &FieldPath<'_>) -> Attempt {
        let (causes, matches) = (mem::take(&mut self.causes), mem::take(&mut self.matches));
        self.value(schema, value, None, at);
        // These errors may be dropped, so the limit on causes does not bound their work.
        self.spend(self.causes.bytes() / BYTES_PER_STEP);
        Attempt {
            causes: mem::replace(&mut self.causes, causes),
            matches: mem::replace(&mut self.matches, matches),
        }
    }

    fn adopt(&mut self, attempt: Attempt) {
        self.causes.append_new(attempt.causes);
        self.matches += attempt.matches;
    }

    fn junctor_failed(&mut self, at: &FieldPath<'_>, fault: &str) {
        let mut causes = Causes::default();
        causes.invalid(self.prefix, "", &format!("{} must {fault}", shorten(at).as_str().show()));
        self.causes.append_new(causes);
    }

    /// Tries alternatives until `enough` are valid. Returns how many are, and the first valid
    /// attempt, or else the best one.
    fn alternatives(
        &mut self,
        schemas: &[Schema],
        enough: usize,
        value: &Value,
        at: &FieldPath<'_>,
    ) -> (usize, Option<Attempt>) {
        let (mut valid, mut best) = (0, None::<Attempt>);
        for schema in schemas {
            if valid == enough || self.steps_left == 0 {
                break;
            }
            let attempt = self.attempt(schema, value, at);
            let is_valid = attempt.causes.is_empty();
            let is_closer = best.as_ref().is_none_or(|best| attempt.matches > best.matches);
            if valid == 0 && (is_valid || is_closer) {
                best = Some(attempt);
            }
            valid += usize::from(is_valid);
        }
        (valid, best)
    }

    fn junctors(&mut self, constraints: &Constraints, value: &Value, at: &FieldPath<'_>) {
        if let (valid, Some(best)) = self.alternatives(&constraints.any_of, 1, value, at) {
            if valid == 0 {
                self.junctor_failed(at, "validate at least one schema (anyOf)");
            }
            self.adopt(best);
        }
        if let (valid, Some(best)) = self.alternatives(&constraints.one_of, usize::MAX, value, at) {
            let rule = "validate one and only one schema (oneOf). Found";
            match valid {
                0 => self.junctor_failed(at, &format!("{rule} none valid")),
                1 => {}
                _ => self.junctor_failed(at, &format!("{rule} {valid} valid alternatives")),
            }
            self.adopt(best);
        }
        let mut invalid = 0;
        for schema in &constraints.all_of {
            let attempt = self.attempt(schema, value, at);
            invalid += usize::from(!attempt.causes.is_empty());
            self.adopt(attempt);
        }
        if invalid > 0 {
            let none = if invalid == constraints.all_of.len() { ". None validated" } else { "" };
            self.junctor_failed(at, &format!("validate all the schemas (allOf){none}"));
        }
        if let Some(schema) = &constraints.not
            && self.attempt(schema, value, at).causes.is_empty()
        {
            self.junctor_failed(at, "not validate the schema (not)");
        }
    }
}
