//! `ValidatingAdmissionPolicy`: its validations and audit annotations, and what follows from them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::admissionregistration::v1 as api;
use pontoon_cel::{Budget, Environment, OBJECT_COST, Type};
use pontoon_model::status::Status;
use pontoon_model::validate::{ErrorList, FieldPath, name};
use serde_json::{Value, json};

use crate::expression::{Compiler, Context, Expression, Failure, Input, Meter, Scope};
use crate::policy::{self, Actions, Binding, CommonSpec, Policy, SPEC};
use crate::request::{Attributes, Notes, annotation_value};

const MAX_ANNOTATIONS: usize = 20;
/// The most bytes of an annotation's expression, and of the result of a message's.
const MAX_TEXT_BYTES: usize = 5 << 10;
/// The most failures in the audit log for one request.
const MAX_AUDITED: usize = 50;
const AUDITED_FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";
const INVALID: &str = "Invalid";
const REASONS: &[&str] = &["Forbidden", INVALID, "RequestEntityTooLarge"];

/// The own part of a validating policy.
#[derive(Debug)]
pub struct Validations {
    validations: Vec<Validation>,
    /// With their keys.
    annotations: Vec<(String, Expression)>,
}

#[derive(Debug)]
struct Validation {
    expression: Expression,
    message_expression: Option<Expression>,
    /// For when `message_expression` gives none.
    message: String,
    reason: &'static str,
}

impl Actions for Validations {
    const IS_MUTATING: bool = false;

    fn expressions(&self) -> impl Iterator<Item = &Expression> {
        let validations = self.validations.iter();
        validations
            .flat_map(|one| std::iter::once(&one.expression).chain(&one.message_expression))
            .chain(self.annotations.iter().map(|(_, expression)| expression))
    }
}

pub(crate) fn read(
    name: &str,
    spec: api::ValidatingAdmissionPolicySpec,
    errors: &mut ErrorList,
) -> Policy<Validations> {
    let common = CommonSpec {
        failure_policy: spec.failure_policy,
        param_kind: spec.param_kind,
        match_constraints: spec.match_constraints,
        match_conditions: spec.match_conditions,
        variables: spec.variables,
    };
    let validations = spec.validations.unwrap_or_default();
    let annotations = spec.audit_annotations.unwrap_or_default();
    policy::read(name.to_owned(), common, errors, |compiler, errors| {
        let list = SPEC.child("validations");
        if validations.is_empty() && annotations.is_empty() {
            let why = "validations or auditAnnotations must contain at least one item";
            errors.required(&list, why);
            errors.required(&SPEC.child("auditAnnotations"), why);
        }
        let read_one = |(i, given)| read_validation(&list.index(i), given, &compiler, errors);
        let validations = validations.into_iter().enumerate().map(read_one).collect();
        let annotations =
            read_annotations(name, &annotations, &compiler.with(Environment::authorizer), errors);
        Validations { validations, annotations }
    })
}

fn read_validation(
    at: &FieldPath<'_>,
    given: api::Validation,
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> Validation {
    let with_authorizer = compiler.with(Environment::authorizer);
    let expression = Expression::compile(&with_authorizer, given.expression, &[Type::Bool]);
    expression.check(&at.child("expression"), "expression is not specified", errors);
    let message_expression = given.message_expression.filter(|text| !text.is_empty()).map(|text| {
        let (at, compiled) =
            (at.child("messageExpression"), Expression::compile(compiler, text, &[Type::String]));
        match compiled.text.trim() {
            "" => errors.invalid(&at, &compiled.text, "must be non-empty if specified"),
            _ => compiled.check(&at, "", errors),
        }
        compiled
    });
    let text = given.message.unwrap_or_default();
    if !text.is_empty() && text.trim().is_empty() {
        errors.invalid(&at.child("message"), &text, "must be non-empty if specified");
    } else if text.trim().contains(['\n', '\r']) {
        errors.invalid(&at.child("message"), &text, "must not contain line breaks");
    }
    let message = match text.trim() {
        "" => format!("failed expression: {}", expression.text.trim()),
        text => text.to_owned(),
    };
    let reason = given.reason.as_deref().unwrap_or(INVALID);
    errors.one_of(&at.child("reason"), reason, REASONS);
    let reason = REASONS.iter().copied().find(|known| *known == reason).unwrap_or(INVALID);
    Validation { expression, message_expression, message, reason }
}

fn read_annotations(
    policy: &str,
    given: &[api::AuditAnnotation],
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> Vec<(String, Expression)> {
    let (list, mut keys) = (SPEC.child("auditAnnotations"), BTreeSet::new());
    if given.len() > MAX_ANNOTATIONS {
        let why = format!("must not have more than {MAX_ANNOTATIONS} auditAnnotations");
        errors.invalid(&list, given, &why);
    }
    let mut annotations = Vec::new();
    for (i, annotation) in given.iter().enumerate() {
        let at = list.index(i);
        let key = format!("{policy}/{}", annotation.key);
        errors.all_invalid(&at.child("key"), &key, name::qualified_name(&key));
        let text = annotation.value_expression.trim().to_owned();
        let expression = Expression::compile(compiler, text, &[Type::String, Type::Null]);
        if expression.text.len() > MAX_TEXT_BYTES {
            let why = format!("must not exceed {MAX_TEXT_BYTES} bytes in length");
            errors.required(&at.child("valueExpression"), &why);
        } else {
            expression.check(
                &at.child("valueExpression"),
                "valueExpression is not specified",
                errors,
            );
        }
        if !keys.insert(&annotation.key) {
            errors.duplicate(&at.child("key"), &annotation.key);
        }
        annotations.push((key, expression));
    }
    annotations
}

/// What a policy says about a request, with one parameter.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The binding's actions apply to these.
    violations: Vec<Violation>,
    annotations: Vec<(String, String)>,
    /// The first failure of an annotation, which denies whatever the actions are.
    annotation_error: Option<String>,
}

#[derive(Debug)]
struct Violation {
    index: usize,
    message: String,
    reason: &'static str,
}

impl Policy<Validations> {
    pub fn evaluate(&self, input: &Input, meter: &Meter) -> Verdict {
        let verdict = match self.conditions.hold(input, meter) {
            Ok(true) => self.evaluate_all(&Context::new(input, meter)).map_err(Failure::message),
            Ok(false) => Ok(Verdict::default()),
            Err(message) => Err(message),
        };
        verdict.unwrap_or_else(|message| {
            let violations = Vec::from_iter(self.failed(0, message));
            Verdict { violations, ..Verdict::default() }
        })
    }

    /// What follows from an error.
    fn failed(&self, index: usize, message: String) -> Option<Violation> {
        (!self.ignores_failures).then_some(Violation { index, message, reason: INVALID })
    }

    /// Fails if a budget is used up.
    fn evaluate_all(&self, context: &Context<'_>) -> Result<Verdict, Failure> {
        let (scope, budget) = (context.scope(&self.variables), context.budget(OBJECT_COST));
        let mut verdict = Verdict::default();
        for (index, validation) in self.actions.validations.iter().enumerate() {
            match scope.evaluate(&validation.expression, &budget) {
                Ok(value) if value.as_bool() == Some(true) => {}
                Ok(_) => {
                    let message = validation.message(&scope, &budget);
                    verdict.violations.push(Violation {
                        index,
                        message,
                        reason: validation.reason,
                    });
                }
                Err(Failure::Expression(why)) => verdict.violations.extend(self.failed(index, why)),
                Err(Failure::Budget) => return Err(Failure::Budget),
            }
        }
        let budget = context.budget(OBJECT_COST);
        for (key, expression) in &self.actions.annotations {
            let error = match scope.evaluate(expression, &budget) {
                Ok(value) if value.is_null() || value.as_str().is_some() => {
                    let text = annotation_value(value.as_str().unwrap_or_default().trim());
                    if !text.is_empty() {
                        verdict.annotations.push((key.clone(), text.to_owned()));
                    }
                    None
                }
                Ok(value) => Some(format!(
                    "valueExpression '{}' resulted in unsupported return type: {}. Return type must be either string or null.",
                    expression.text,
                    value.type_name()
                )),
                Err(Failure::Expression(why)) => (!self.ignores_failures).then_some(why),
                Err(Failure::Budget) => return Err(Failure::Budget),
            };
            verdict.annotation_error = verdict.annotation_error.take().or(error);
        }
        Ok(verdict)
    }
}

impl Validation {
    fn message<'s>(&'s self, scope: &Scope<'s>, budget: &Budget) -> String {
        let value =
            self.message_expression.as_ref().and_then(|one| scope.evaluate(one, budget).ok());
        let text = value.as_ref().and_then(|value| value.as_str()).unwrap_or_default().trim();
        let is_usable = !text.is_empty() && text.len() <= MAX_TEXT_BYTES && !text.contains('\n');
        if is_usable { text.to_owned() } else { self.message.clone() }
    }
}

/// What all validating policies say about a request.
#[derive(Debug, Default)]
pub struct Findings {
    /// The first denial, with its reason.
    denial: Option<(String, &'static str)>,
    warnings: Vec<String>,
    audited: Vec<Value>,
    annotations: BTreeMap<String, BTreeSet<String>>,
}

impl Findings {
    /// Carries out the binding's actions.
    pub fn add(&mut self, binding: &Binding, verdict: Verdict) {
        let Binding { name, policy, actions, .. } = binding;
        let has = |action: &str| actions.iter().any(|given| given == action);
        for Violation { index, message, reason } in verdict.violations {
            if has("Deny") {
                self.deny(policy, Some(binding), &message, reason);
            }
            if has("Warn") {
                self.warnings.push(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{name}': {message}"
                ));
            }
            if has("Audit") && self.audited.len() < MAX_AUDITED {
                self.audited.push(json!({
                    "message": annotation_value(&message),
                    "policy": policy,
                    "binding": name,
                    "expressionIndex": index,
                    "validationActions": actions,
                }));
            }
        }
        if let Some(message) = verdict.annotation_error {
            self.deny(policy, Some(binding), &message, INVALID);
        }
        for (key, value) in verdict.annotations {
            self.annotations.entry(key).or_default().insert(value);
        }
    }

    /// Denies the request because a policy that ignores no failures cannot be evaluated.
    pub fn add_failure(&mut self, policy: &str, binding: Option<&Binding>, message: &str) {
        self.deny(policy, binding, message, INVALID);
    }

    fn deny(&mut self, policy: &str, binding: Option<&Binding>, why: &str, reason: &'static str) {
        self.denial.get_or_insert_with(|| {
            let binding = binding.map_or(String::new(), |b| format!(" with binding '{}'", b.name));
            (format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {why}"), reason)
        });
    }

    /// The notes about the request, and whether it may pass.
    pub fn finish(self, request: &Attributes) -> (Notes, Result<(), Status>) {
        let joined = |(key, values): (String, BTreeSet<String>)| {
            (key, annotation_value(&Vec::from_iter(values).join(", ")).to_owned())
        };
        let mut audit: BTreeMap<String, String> =
            self.annotations.into_iter().map(joined).collect();
        if !self.audited.is_empty() {
            audit.insert(AUDITED_FAILURES.to_owned(), Value::Array(self.audited).to_string());
        }
        let result = self.denial.map_or(Ok(()), |(message, reason)| {
            let code = match reason {
                "Forbidden" => 403,
                "RequestEntityTooLarge" => 413,
                _ => 422,
            };
            Err(Status { code, reason: reason.to_owned(), ..request.forbidden_by_policy(message) })
        });
        (Notes { warnings: self.warnings, audit }, result)
    }
}
