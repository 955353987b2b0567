//! `MutatingAdmissionPolicy`: expressions that return a JSON patch or an apply configuration.

use k8s_openapi::api::admissionregistration::v1 as api;
use pontoon_cel::{OBJECT_COST, Type};
use pontoon_model::managed_fields::{MergeRules, merge_configuration};
use pontoon_model::patch::{self, PatchError};
use pontoon_model::status::Status;
use pontoon_model::validate::{self, ErrorList, FieldPath};
use serde_json::Value;

use crate::expression::{Compiler, Context, Expression, Failure, Input, Meter};
use crate::patching::{changed, has_same_kind, with_go_members};
use crate::policy::{self, Actions, Binding, CommonSpec, Policy, SPEC};
use crate::request::{Attributes, Request};
use crate::webhook::REINVOCATION_POLICIES;

const APPLY: &str = "ApplyConfiguration";
const JSON_PATCH: &str = "JSONPatch";

/// The own part of a mutating policy.
#[derive(Debug)]
pub struct Mutations {
    mutations: Vec<Mutation>,
    is_reinvoked: bool,
}

#[derive(Debug)]
struct Mutation {
    expression: Expression,
    is_json_patch: bool,
}

impl Actions for Mutations {
    const IS_MUTATING: bool = true;

    fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.mutations.iter().map(|mutation| &mutation.expression)
    }
}

pub(crate) fn read(
    name: &str,
    spec: api::MutatingAdmissionPolicySpec,
    errors: &mut ErrorList,
) -> Policy<Mutations> {
    let common = CommonSpec {
        failure_policy: spec.failure_policy,
        param_kind: spec.param_kind,
        match_constraints: spec.match_constraints,
        match_conditions: spec.match_conditions,
        variables: spec.variables,
    };
    let given = spec.mutations.unwrap_or_default();
    let reinvocation = spec.reinvocation_policy.unwrap_or_default();
    policy::read(name.to_owned(), common, errors, |compiler, errors| {
        let (list, compiler) =
            (SPEC.child("mutations"), compiler.with(|known| known.authorizer().mutations()));
        if given.is_empty() {
            errors.required(&list, "mutations must contain at least one item");
        }
        let read_one = |(i, given)| read_mutation(&list.index(i), given, &compiler, errors);
        let mutations = given.into_iter().enumerate().filter_map(read_one).collect();
        match reinvocation.as_str() {
            "" => errors.required(&SPEC.child("reinvocationPolicy"), ""),
            text => errors.one_of(&SPEC.child("reinvocationPolicy"), text, REINVOCATION_POLICIES),
        }
        Mutations { mutations, is_reinvoked: reinvocation == "IfNeeded" }
    })
}

fn read_mutation(
    at: &FieldPath<'_>,
    given: api::Mutation,
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> Option<Mutation> {
    let apply = ("applyConfiguration", given.apply_configuration.map(|one| one.expression));
    let json_patch = ("jsonPatch", given.json_patch.map(|one| one.expression));
    let patch_type = given.patch_type.as_str();
    let ((field, text), (other_field, other), result) = match patch_type {
        APPLY => (apply, json_patch, Type::patch_object()),
        JSON_PATCH => (json_patch, apply, Type::list(Type::json_patch())),
        "" => {
            errors.required(&at.child("patchType"), "");
            return None;
        }
        _ => {
            errors.not_supported(&at.child("patchType"), patch_type, &[APPLY, JSON_PATCH]);
            return None;
        }
    };
    let expression = text.map(|text| {
        Expression::compile(compiler, text.unwrap_or_default().trim().to_owned(), &[result])
    });
    let (own, when) = (at.child(field), format!("be specified when patchType is {patch_type}"));
    match &expression {
        Some(expression) => expression.check(&own.child("expression"), "", errors),
        None => errors.required(&own, &format!("must {when}")),
    }
    if other.is_some() {
        let shown = format!("{{{other_field}}}");
        errors.invalid(&at.child(other_field), shown, &format!("must not {when}"));
    }
    Some(Mutation { expression: expression?, is_json_patch: patch_type == JSON_PATCH })
}

impl Policy<Mutations> {
    /// `reinvocationPolicy: IfNeeded`.
    pub fn is_reinvoked(&self) -> bool {
        self.actions.is_reinvoked
    }

    pub fn mutation_count(&self) -> usize {
        self.actions.mutations.len()
    }

    /// The object after the mutation with this index; `None` if there is nothing to change.
    ///
    /// # Errors
    /// If the expression fails, or its result does not apply.
    pub fn mutate(
        &self,
        index: usize,
        input: &Input,
        rules: MergeRules<'_>,
        meter: &Meter,
    ) -> Result<Option<Value>, String> {
        let request = &input.request;
        let (Some(mutation), Some(object)) = (self.actions.mutations.get(index), &request.object)
        else {
            return Ok(None);
        };
        let complete = Input { request: with_go_members(request), ..input.clone() };
        let context = Context::new(&complete, meter);
        let (scope, budget) = (context.scope(&self.variables), context.budget(OBJECT_COST));
        let value = scope.evaluate(&mutation.expression, &budget).map_err(Failure::message)?;
        let new = if mutation.is_json_patch {
            let patch = value.to_json_patch().map_err(|error| error.to_string())?;
            changed(request, object, |object| apply_unless_test_fails(object, &patch))
                .map_err(|error| format!("JSON Patch: {error}"))?
        } else {
            let configuration =
                value.to_apply_configuration().map_err(|error| error.to_string())?;
            merge_configuration(rules, object, &configuration)
                .map_err(|why| format!("error applying patch: invalid ApplyConfiguration: {why}"))?
        };
        if new == **object {
            return Ok(None);
        }
        check_result(request, &new, object)?;
        Ok(Some(new))
    }
}

/// Applies a JSON patch. An operation `test` is its condition: if it fails, nothing happens.
fn apply_unless_test_fails(object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    let result = patch::json(object, patch);
    let (Err(PatchError::Apply(_)), Some(operations)) = (&result, patch.as_array()) else {
        return result;
    };
    let applies = |count: &usize| {
        patch::json(&mut object.clone(), &Value::Array(operations[..*count].to_vec())).is_ok()
    };
    let failed = Vec::from_iter(1..=operations.len()).partition_point(applies);
    if operations.get(failed).is_some_and(|operation| operation["op"] == "test") {
        Ok(())
    } else {
        result
    }
}

/// Refuses another kind, wrong types and misspelt fields, which a built-in kind would keep.
fn check_result(request: &Request, new: &Value, old: &Value) -> Result<(), String> {
    if !has_same_kind(new, old) {
        return Err("a mutation may not change the kind of the object".to_owned());
    }
    if request.resource.is_custom || !request.attributes.has_own_kind() {
        return Ok(());
    }
    let mut unknown = validate::unknown_fields(request.resource, new).map_err(|e| e.to_string())?;
    if !unknown.is_empty() {
        // The client's own may have moved in their lists.
        let without_indexes = |path: &str| path.replace(|c: char| c.is_ascii_digit(), "");
        let sent = validate::unknown_fields(request.resource, old).unwrap_or_default();
        let sent =
            std::collections::BTreeSet::from_iter(sent.iter().map(|path| without_indexes(path)));
        unknown.retain(|path| !sent.contains(&without_indexes(path)));
    }
    unknown.first().map_or(Ok(()), |path| Err(format!("unknown field {path:?}")))
}

/// The error of a request for which a mutating policy cannot be evaluated.
pub fn mutation_misconfigured(
    request: &Attributes,
    policy: &str,
    binding: Option<&Binding>,
    why: &str,
) -> Status {
    let message = match binding {
        Some(Binding { name, .. }) => {
            format!("policy '{policy}' with binding '{name}' denied request: {why}")
        }
        None => format!("policy {policy:?} denied request: {why}"),
    };
    Status { message: message.clone(), ..request.forbidden_by_policy(message) }
}

/// The error of a request for which an expression of a mutating policy has failed.
pub fn mutation_failed(request: &Attributes, binding: &Binding, why: &str) -> Status {
    let status = mutation_misconfigured(request, &binding.policy, Some(binding), why);
    Status { reason: "Invalid".to_owned(), ..status }
}
