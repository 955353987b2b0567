//! Evaluates the CEL rules of a schema, within one budget for the object.

use std::cell::OnceCell;
use std::ops::ControlFlow;

use pontoon_cel::{Bindings, Budget, Error, Program, Type, Value as CelValue};
use pontoon_model::validate::FieldPath;
use serde_json::Value;

use super::field_path;
use super::pairs::{OldItems, is_unchanged, member};
use crate::causes::{Causes, Shown, shorten};
use crate::json::{list, members};
use crate::rule::{OLD_SELF, Programs, Rule, SELF};
use crate::schema::{Kind, Schema};

/// The longest result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 << 10;
/// The steps of getting a rule ready for a value, even if it is skipped then.
const RULE_STEPS: usize = 2;

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) errors: Causes,
    /// The rules that fail for values which the update has not changed.
    pub(super) ratcheted: Causes,
    pub(super) is_over_budget: bool,
}

/// Unless it `may_compile`, a rule that is not compiled yet is over the budget.
pub(super) fn check(
    schema: &Schema,
    new: &Value,
    old: Option<&Value>,
    at: &FieldPath<'_>,
    budget: &Budget,
    may_compile: bool,
) -> Outcome {
    let mut evaluator = Evaluator { budget, may_compile, outcome: Outcome::default() };
    let is_over_budget = evaluator.value(&Subject::new(schema, new, old, None), at).is_break();
    Outcome { is_over_budget, ..evaluator.outcome }
}

/// No further rule is evaluated.
struct OverBudget;

/// A value with its old version.
struct Subject<'a> {
    schema: &'a Schema,
    new: &'a Value,
    old: Option<&'a Value>,
    parent: Option<&'a Subject<'a>>,
    is_unchanged: OnceCell<bool>,
}

impl<'a> Subject<'a> {
    fn new(
        schema: &'a Schema,
        new: &'a Value,
        old: Option<&'a Value>,
        parent: Option<&'a Self>,
    ) -> Self {
        Self { schema, new, old, parent, is_unchanged: OnceCell::new() }
    }

    /// A value without an old version is unchanged if the list or object around it is.
    fn is_unchanged(&self) -> bool {
        *self.is_unchanged.get_or_init(|| match self.old {
            Some(old) => is_unchanged(self.schema, self.new, old),
            None => self.parent.is_some_and(Self::is_unchanged),
        })
    }

    /// What causes show instead of the value.
    fn type_name(&self) -> &'static str {
        if self.schema.kind == Kind::IntOrString { "" } else { self.schema.kind.name() }
    }
}

/// `self` and `oldSelf`, converted once for all rules of a value.
struct Operands<'a> {
    own_type: &'a Type,
    new: CelValue<'a>,
    old: Option<CelValue<'a>>,
}

struct Evaluator<'b> {
    budget: &'b Budget,
    may_compile: bool,
    outcome: Outcome,
}

impl Evaluator<'_> {
    fn value(&mut self, subject: &Subject<'_>, at: &FieldPath<'_>) -> ControlFlow<OverBudget> {
        let &Subject { schema, new, old, .. } = subject;
        if !schema.contains.rules || new.is_null() || self.outcome.errors.is_full() {
            return ControlFlow::Continue(());
        }
        if let Some(own_type) = schema.cel_type.as_ref().filter(|_| !schema.rules.is_empty()) {
            let typed = |json| CelValue::typed(json, own_type);
            let old = old.filter(|old| !old.is_null()).map(typed);
            let operands = Operands { own_type, new: typed(new), old };
            for rule in &schema.rules {
                self.rule(rule, &operands, subject, at)?;
            }
        }
        for (name, value) in members(new) {
            if let Some((schema, at)) = member(schema, name, at) {
                let old = old.and_then(|old| old.get(name));
                self.value(&Subject::new(schema, value, old, Some(subject)), &at)?;
            }
        }
        if let Some(items) = schema.items.as_deref().filter(|items| items.contains.rules) {
            let old_items = OldItems::new(schema, old);
            for (index, item) in list(new).iter().enumerate() {
                let item = Subject::new(items, item, old_items.get(item), Some(subject));
                self.value(&item, &at.index(index))?;
            }
        }
        ControlFlow::Continue(())
    }

    fn rule(
        &mut self,
        rule: &Rule,
        operands: &Operands<'_>,
        subject: &Subject<'_>,
        at: &FieldPath<'_>,
    ) -> ControlFlow<OverBudget> {
        if self.budget.step(RULE_STEPS).is_err() || !(self.may_compile || rule.is_compiled()) {
            self.outcome.errors.invalid(at, subject.type_name(), &Error::Budget.to_string());
            return ControlFlow::Break(OverBudget);
        }
        let programs = match rule.programs(operands.own_type) {
            Ok(programs) => programs,
            Err(bad) => {
                let why = format!("rule compile error: {}", bad.why);
                self.outcome.errors.invalid(at, subject.type_name(), &why);
                return ControlFlow::Continue(());
            }
        };
        let old = operands.old.clone();
        let old = if rule.has_optional_old_self { Some(CelValue::optional(old)) } else { old };
        let bindings = Bindings::new().variable(SELF, operands.new.clone());
        let bindings = match old {
            Some(old) => bindings.variable(OLD_SELF, old),
            None if programs.reads_old_self => return ControlFlow::Continue(()),
            None => bindings,
        };
        match programs.rule.evaluate(&bindings, self.budget) {
            Ok(result) if result.as_bool() == Some(true) => return ControlFlow::Continue(()),
            Ok(_) => {}
            Err(error) => {
                self.outcome.errors.invalid(at, subject.type_name(), &explain(&error, rule));
                return match error {
                    Error::Failed(_) => ControlFlow::Continue(()),
                    Error::CostLimit | Error::Budget => ControlFlow::Break(OverBudget),
                };
            }
        }
        self.failed(rule, programs, &bindings, subject, at)
    }

    /// Reports a rule that is false.
    fn failed<'a>(
        &mut self,
        rule: &Rule,
        programs: &'a Programs,
        bindings: &Bindings<'a>,
        subject: &Subject<'_>,
        at: &FieldPath<'_>,
    ) -> ControlFlow<OverBudget> {
        // A transition rule is never ratcheted.
        let is_ratcheted = !programs.reads_old_self && subject.is_unchanged();
        if is_ratcheted && self.outcome.ratcheted.is_full() {
            return ControlFlow::Continue(());
        }
        let at = reported_path(rule, subject.schema, at);
        let message = match programs.message.as_ref() {
            Some(program) => message(program, bindings, self.budget, rule),
            None => Ok(rule.plain_message()),
        };
        // Nor is a rule that keeps the others from running.
        let Outcome { errors, ratcheted, .. } = &mut self.outcome;
        let causes = if is_ratcheted && message.is_ok() { ratcheted } else { errors };
        match (message, rule.reason.as_str()) {
            (Err(why), _) => {
                causes.invalid(at, subject.type_name(), &why);
                return ControlFlow::Break(OverBudget);
            }
            (Ok(message), "FieldValueForbidden") => causes.forbidden(at, &message),
            (Ok(message), "FieldValueRequired") => causes.required(at, &message),
            (Ok(_), "FieldValueDuplicate") => causes.duplicate(at, subject.type_name()),
            (Ok(message), _) => causes.invalid(at, subject.type_name(), &message),
        }
        ControlFlow::Continue(())
    }
}

fn explain(error: &Error, rule: &Rule) -> String {
    let label = rule.label();
    match error {
        Error::Budget => error.to_string(),
        Error::CostLimit => format!(
            "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {label}"
        ),
        Error::Failed(why) if why.starts_with("no such overload") => format!(
            "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {label}"
        ),
        Error::Failed(why) => format!("{why} evaluating rule: {label}"),
    }
}

/// The path of the value, followed by the rule's `fieldPath`.
fn reported_path(rule: &Rule, schema: &Schema, at: &FieldPath<'_>) -> String {
    match field_path::resolve(schema, &rule.field_path, true) {
        Ok((below, _)) if !below.is_empty() => shorten(at.child(&below)),
        _ => shorten(at),
    }
}

/// The result of a `messageExpression`, or the plain message if that is unfit. It fails only for
/// its cost.
fn message<'a>(
    program: &'a Program,
    bindings: &Bindings<'a>,
    budget: &Budget,
    rule: &Rule,
) -> Result<String, String> {
    let is_fit =
        |text: &&str| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
    match program.evaluate(bindings, budget) {
        Ok(result) => {
            let text = result.as_str().map(str::trim).filter(is_fit);
            Ok(text.map_or_else(|| rule.plain_message(), str::to_owned))
        }
        Err(Error::Failed(_)) => Ok(rule.plain_message()),
        Err(Error::Budget) => Err("messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run".to_owned()),
        Err(Error::CostLimit) => Err(format!(
            "no further validation rules will be run due to call cost exceeds limit for messageExpression: {}",
            rule.message_expression().show()
        )),
    }
}
