//! Builds questions for the authorizer, and reads its answers:
//! `authorizer.group('apps').resource('deployments').check('create').allowed()`.

use pontoon_model::validate::name;

use super::{Call, Function, copied, cost, method, parsed_text};
use crate::access::{AccessCheck, AccessTarget, Decision, ResourceAttributes};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{Opaque, Outcome, Value, names};

/// An expression can ask twice.
const CHECK_COST: usize = 350_000;

pub(super) const FUNCTIONS: &[Function] = &[
    method("serviceAccount", "authorizer string string > authorizer", cost::one, service_account),
    method("path", "authorizer string > path", cost::one, |it, meter| {
        begin(it, names::PATH_CHECK, AccessTarget::Path(required(it, "path", meter)?), meter)
    }),
    method("group", "authorizer string > group", cost::one, |it, meter| {
        let group = parsed_text(it, 1, meter)?.to_owned();
        let attributes = ResourceAttributes { group, ..ResourceAttributes::default() };
        begin(it, names::GROUP_CHECK, AccessTarget::Resource(attributes), meter)
    }),
    method("resource", "group string > resource", cost::one, |it, meter| {
        required(it, "resource", meter)?;
        set(it, names::GROUP_CHECK, meter, |target| &mut target.resource)
    }),
    attribute("subresource", |it, meter| narrow(it, meter, |target| &mut target.subresource)),
    attribute("namespace", |it, meter| narrow(it, meter, |target| &mut target.namespace)),
    attribute("name", |it, meter| narrow(it, meter, |target| &mut target.name)),
    attribute("fieldSelector", |it, meter| narrow(it, meter, |target| &mut target.field_selector)),
    attribute("labelSelector", |it, meter| narrow(it, meter, |target| &mut target.label_selector)),
    method("check", "path string > decision; resource string > decision", |_| CHECK_COST, finish),
    method("allowed", "decision > bool", cost::one, |it, _| Ok(Value::Bool(decision(it)?.allowed))),
    method("reason", "decision > string", cost::one, |it, meter| {
        copied(&decision(it)?.reason, meter)
    }),
    method("errored", "decision > bool", cost::one, |it, _| {
        Ok(Value::Bool(decision(it)?.error.is_some()))
    }),
    method("error", "decision > string", cost::one, |it, meter| {
        copied(decision(it)?.error.as_deref().unwrap_or_default(), meter)
    }),
];

const fn attribute(name: &'static str, call: Call) -> Function {
    method(name, "resource string > resource", cost::one, call)
}

fn required(arguments: &[Value<'_>], what: &str, meter: &Meter) -> Result<String, Error> {
    let text = parsed_text(arguments, 1, meter)?;
    if text.trim().is_empty() { fail(format!("{what} must not be empty")) } else { Ok(text.into()) }
}

fn service_account<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let Some(Opaque::Authorizer(_)) = arguments[0].as_opaque() else { return no_overload() };
    let (namespace, account) =
        (parsed_text(arguments, 1, meter)?, parsed_text(arguments, 2, meter)?);
    if !name::dns_subdomain(account).is_empty() {
        return fail("Invalid service account name");
    }
    if !name::dns_label(namespace).is_empty() {
        return fail("Invalid service account namespace");
    }
    Opaque::Authorizer(Some((namespace.to_owned(), account.to_owned()))).into_value(meter)
}

fn question<'a>(stage: &'static str, check: AccessCheck, meter: &Meter) -> Outcome<'a> {
    meter.allocate(size_of::<AccessCheck>())?;
    Opaque::Check(stage, Box::new(check)).into_value(meter)
}

fn begin<'a>(
    arguments: &[Value<'a>],
    stage: &'static str,
    target: AccessTarget,
    meter: &Meter,
) -> Outcome<'a> {
    let Some(Opaque::Authorizer(account)) = arguments[0].as_opaque() else { return no_overload() };
    let check = AccessCheck { service_account: account.clone(), verb: String::new(), target };
    question(stage, check, meter)
}

/// A copy of the receiver's question, which must be at one of these stages.
fn so_far(arguments: &[Value<'_>], stages: &[&str], meter: &Meter) -> Result<AccessCheck, Error> {
    match arguments[0].as_opaque() {
        Some(Opaque::Check(stage, check)) if stages.contains(stage) => {
            meter.allocate(arguments[0].byte_len()).map(|()| AccessCheck::clone(check))
        }
        _ => no_overload(),
    }
}

type Field = fn(&mut ResourceAttributes) -> &mut String;

fn set<'a>(arguments: &[Value<'a>], stage: &str, meter: &Meter, field: Field) -> Outcome<'a> {
    let mut check = so_far(arguments, &[stage], meter)?;
    if let AccessTarget::Resource(attributes) = &mut check.target {
        parsed_text(arguments, 1, meter)?.clone_into(field(attributes));
    }
    question(names::RESOURCE_CHECK, check, meter)
}

fn narrow<'a>(arguments: &[Value<'a>], meter: &Meter, field: Field) -> Outcome<'a> {
    set(arguments, names::RESOURCE_CHECK, meter, field)
}

/// Adds the verb. The evaluator, which has the authorizer, then asks.
fn finish<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let check = so_far(arguments, &[names::PATH_CHECK, names::RESOURCE_CHECK], meter)?;
    let verb = parsed_text(arguments, 1, meter)?.to_owned();
    question(names::DECISION, AccessCheck { verb, ..check }, meter)
}

fn decision<'v>(arguments: &'v [Value<'_>]) -> Result<&'v Decision, Error> {
    match arguments[0].as_opaque() {
        Some(Opaque::Decision(decision)) => Ok(decision),
        _ => no_overload(),
    }
}
