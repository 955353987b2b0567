//! `matchConditions`: expressions that narrow down the requests of a webhook or a policy.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::MatchCondition;
use pontoon_cel::{Environment, MATCH_CONDITIONS_COST, Type};
use pontoon_model::validate::{ErrorList, FieldPath, name};

use crate::expression::{Compiler, Context, Expression, Failure, Input, Meter};

const MAX_CONDITIONS: usize = 64;

#[derive(Debug)]
pub struct MatchConditions(Vec<Expression>);

impl MatchConditions {
    pub(crate) fn read(
        at: &FieldPath<'_>,
        given: Option<Vec<MatchCondition>>,
        compiler: &Compiler,
        errors: &mut ErrorList,
    ) -> Self {
        let given = given.unwrap_or_default();
        if given.len() > MAX_CONDITIONS {
            errors.too_many(at, given.len(), MAX_CONDITIONS);
        }
        let compiler = compiler.with(Environment::authorizer);
        let (mut expressions, mut names) = (Vec::new(), BTreeSet::new());
        for (i, condition) in given.iter().enumerate() {
            let at = at.index(i);
            let text = condition.expression.trim().to_owned();
            let expression = Expression::compile(&compiler, text, &[Type::Bool]);
            expression.check(&at.child("expression"), "", errors);
            expressions.push(expression);
            let (at, text) = (at.child("name"), &condition.name);
            if text.is_empty() {
                errors.required(&at, "");
                continue;
            }
            errors.all_invalid(&at, text, name::qualified_name(text));
            if !names.insert(text) {
                errors.duplicate(&at, text);
            }
        }
        Self(expressions)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a condition asks the roles.
    pub fn uses_authorizer(&self) -> bool {
        self.0.iter().any(|condition| condition.uses("authorizer"))
    }

    /// Whether all are true.
    ///
    /// # Errors
    /// If one fails, and none is false.
    pub fn hold(&self, input: &Input, meter: &Meter) -> Result<bool, String> {
        if self.is_empty() {
            return Ok(true);
        }
        // As in Kubernetes, `namespaceObject` is null here.
        let input = Input { namespace: None, ..input.clone() };
        let context = Context::new(&input, meter);
        let (scope, budget) = (context.scope(&[]), context.budget(MATCH_CONDITIONS_COST));
        let mut failures = Vec::new();
        for condition in &self.0 {
            match scope.evaluate(condition, &budget).map(|value| value.as_bool()) {
                Ok(Some(true)) => {}
                Ok(Some(false)) => return Ok(false),
                Ok(None) => {
                    failures.push(format!("expression '{}' must evaluate to bool", condition.text));
                }
                Err(Failure::Expression(message)) => failures.push(message),
                Err(budget) => return Err(budget.message()),
            }
        }
        match failures.as_slice() {
            [] => Ok(true),
            [one] => Err(one.clone()),
            all => Err(format!("[{}]", all.join(", "))),
        }
    }
}
