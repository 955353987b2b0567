//! What validating and mutating policies have in common, and their bindings.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1 as api;
use pontoon_cel::Environment;
use pontoon_model::validate::{ErrorList, FieldPath, name};

use crate::conditions::MatchConditions;
use crate::expression::{Compiler, Expression};
use crate::matcher::Matcher;
use crate::parameters::{ParamKind, ParamQuery};
use crate::webhook::FAILURE_POLICIES;

pub(crate) static SPEC: FieldPath<'static> = FieldPath::root("spec");
const MAX_VARIABLES: usize = 256;
const RESERVED_WORDS: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

/// A policy whose own part is `A`: its validations or its mutations.
#[derive(Debug)]
pub struct Policy<A> {
    pub name: String,
    pub matcher: Matcher,
    pub conditions: MatchConditions,
    pub param_kind: Option<ParamKind>,
    /// `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    /// Whether an expression reads `namespaceObject`.
    pub uses_namespace: bool,
    /// Whether an expression asks the roles.
    pub uses_authorizer: bool,
    pub(crate) variables: Vec<(String, Expression)>,
    pub(crate) actions: A,
}

/// The fields that both kinds of policy have.
pub(crate) struct CommonSpec {
    pub(crate) failure_policy: Option<String>,
    pub(crate) param_kind: Option<api::ParamKind>,
    pub(crate) match_constraints: Option<api::MatchResources>,
    pub(crate) match_conditions: Option<Vec<api::MatchCondition>>,
    pub(crate) variables: Option<Vec<api::Variable>>,
}

/// The own part of a kind of policy.
pub(crate) trait Actions {
    const IS_MUTATING: bool;

    fn expressions(&self) -> impl Iterator<Item = &Expression>;
}

/// Reads a policy. `read_actions` gets a compiler with its variables, without `authorizer`.
pub(crate) fn read<A: Actions>(
    name: String,
    spec: CommonSpec,
    errors: &mut ErrorList,
    read_actions: impl FnOnce(Compiler, &mut ErrorList) -> A,
) -> Policy<A> {
    let failure_policy = spec.failure_policy.as_deref().unwrap_or("Fail");
    errors.one_of(&SPEC.child("failurePolicy"), failure_policy, FAILURE_POLICIES);
    let param_kind =
        spec.param_kind.map(|kind| ParamKind::read(&SPEC.child("paramKind"), kind, errors));
    let matcher = read_constraints(spec.match_constraints, A::IS_MUTATING, errors);
    let (at, compiler) = (SPEC.child("matchConditions"), Compiler::new(param_kind.is_some()));
    let conditions = MatchConditions::read(&at, spec.match_conditions, &compiler, errors);
    let (variables, compiler) =
        read_variables(spec.variables.unwrap_or_default(), compiler, errors);
    let actions = read_actions(compiler, errors);
    let uses = |variable: &str| {
        let expressions = variables.iter().map(|(_, expression)| expression);
        expressions.chain(actions.expressions()).any(|expression| expression.uses(variable))
    };
    Policy {
        name,
        matcher,
        param_kind,
        ignores_failures: failure_policy == "Ignore",
        uses_namespace: uses("namespaceObject"),
        uses_authorizer: uses("authorizer") || conditions.uses_authorizer(),
        conditions,
        variables,
        actions,
    }
}

fn read_constraints(
    given: Option<api::MatchResources>,
    is_mutating: bool,
    errors: &mut ErrorList,
) -> Matcher {
    let at = SPEC.child("matchConstraints");
    let Some(given) = given else {
        errors.required(&at, "");
        return Matcher::default();
    };
    let matcher = Matcher::read(&at, given, errors);
    if matcher.rules.is_none() {
        errors.required(&at.child("resourceRules"), "");
    }
    if is_mutating {
        matcher.check_mutating(&at, errors);
    }
    matcher
}

/// Compiles the variables, each of which sees the earlier ones, and declares them.
fn read_variables(
    given: Vec<api::Variable>,
    mut compiler: Compiler,
    errors: &mut ErrorList,
) -> (Vec<(String, Expression)>, Compiler) {
    let list = SPEC.child("variables");
    if given.len() > MAX_VARIABLES {
        errors.too_many(&list, given.len(), MAX_VARIABLES);
    }
    let mut variables: Vec<(String, Expression)> = Vec::new();
    for (i, api::Variable { name, expression }) in given.into_iter().take(MAX_VARIABLES).enumerate()
    {
        let at = list.index(i);
        if name.trim().is_empty() {
            errors.required(&at.child("name"), "name is not specified");
        } else if !is_identifier(&name) {
            errors.invalid(&at.child("name"), &name, "must be a valid CEL identifier");
        } else if variables.iter().any(|(earlier, _)| *earlier == name) {
            errors.duplicate(&at.child("name"), &name);
        }
        let expression =
            Expression::compile(&compiler.with(Environment::authorizer), expression, &[]);
        expression.check(&at.child("expression"), "expression is not specified", errors);
        compiler = compiler.with(|known| known.lazy_variable(&name, expression.result_type()));
        variables.push((name, expression));
    }
    (variables, compiler)
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !RESERVED_WORDS.contains(&text)
}

/// Puts a policy into effect, for some of its requests and with some parameters.
#[derive(Debug)]
pub struct Binding {
    pub name: String,
    pub policy: String,
    pub matcher: Matcher,
    pub parameters: Option<ParamQuery>,
    /// `validationActions`; a mutating policy's binding has none.
    pub(crate) actions: Vec<String>,
}

impl Binding {
    pub(crate) fn read_mutating(
        name: String,
        spec: api::MutatingAdmissionPolicyBindingSpec,
        errors: &mut ErrorList,
    ) -> Self {
        let policy = spec.policy_name.unwrap_or_default();
        let binding = Self::read(name, policy, spec.param_ref, spec.match_resources, errors);
        binding.matcher.check_mutating(&SPEC.child("matchResources"), errors);
        binding
    }

    pub(crate) fn read_validating(
        name: String,
        spec: api::ValidatingAdmissionPolicyBindingSpec,
        errors: &mut ErrorList,
    ) -> Self {
        let binding =
            Self::read(name, spec.policy_name, spec.param_ref, spec.match_resources, errors);
        let (at, actions) = (SPEC.child("validationActions"), spec.validation_actions);
        let mut seen = BTreeSet::new();
        for (i, action) in actions.iter().enumerate() {
            errors.one_of(&at.index(i), action, &["Audit", "Deny", "Warn"]);
            if !seen.insert(action.as_str()) {
                errors.duplicate(&at.index(i), action);
            }
        }
        if seen.contains("Deny") && seen.contains("Warn") {
            let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
            errors.invalid(&at, &actions, why);
        } else if seen.is_empty() {
            errors.required(&at, "at least one validation action is required");
        }
        Self { actions, ..binding }
    }

    fn read(
        name: String,
        policy: String,
        parameters: Option<api::ParamRef>,
        matching: Option<api::MatchResources>,
        errors: &mut ErrorList,
    ) -> Self {
        errors.required_name(&SPEC.child("policyName"), &policy, name::dns_subdomain);
        let parameters =
            parameters.map(|given| ParamQuery::read(&SPEC.child("paramRef"), given, errors));
        let matcher =
            matching.map(|given| Matcher::read(&SPEC.child("matchResources"), given, errors));
        Self { name, policy, matcher: matcher.unwrap_or_default(), parameters, actions: Vec::new() }
    }
}
