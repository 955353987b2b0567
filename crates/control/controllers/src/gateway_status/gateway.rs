//! The status of a Gateway and of its listeners.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use pontoon_cache::{Cache, GatewayObject, Key};
use pontoon_model::conditions::ConditionStatus::{False, True, Unknown};
use pontoon_routes::certificate::inspect;
use pontoon_routes::gateway::objects::{GROUP, Kind, Listener, Reference};
use serde_json::{Value, json};

use super::address::{addresses, port_problem};
use super::conditions::{Condition, Writer, items, joined};
use super::owners::Owners;
use super::route::accept;
use crate::gateway_routes::{
    OwnGateway, Placement, Refusal, check_certificate, controller_of, parents, routes_on,
};

/// The message of a Gateway that is programmed, by which this controller knows its own status.
const PROGRAMMED: &str = "the built-in proxy serves it";

/// The status of a Gateway; `None` if it is another controller's.
pub(super) fn status(cache: &Cache, key: &Key, old: &Value, writer: Writer) -> Option<Value> {
    let Some(gateway) = OwnGateway::of(cache, key) else {
        return without_class(cache, key, old, writer);
    };
    let (mut owners, addresses) = (Owners::new(cache), addresses(cache, &gateway));
    let counts = attached_routes(cache, key, &mut owners);
    let (mut listeners, mut refused, mut is_programmed) = (Vec::new(), Vec::new(), false);
    for listener in &gateway.spec.listeners {
        let conditions =
            of_listener(cache, &gateway, listener, addresses.as_ref().err(), &mut owners);
        let [accepted, programmed, ..] = &conditions;
        refused.extend((accepted.status != True).then(|| {
            let message = format!("the listener {}: {}", listener.name, accepted.message);
            Refusal::new("ListenersNotValid", message)
        }));
        is_programmed |= programmed.status == True;
        let before = items(&old["listeners"]).find(|one| one["name"] == *listener.name);
        let kinds =
            OwnGateway::kinds(listener).map(|it| json!({"group": GROUP, "kind": it.name()}));
        listeners.push(json!({
            "name": listener.name,
            "supportedKinds": Vec::from_iter(kinds),
            "attachedRoutes": counts.get(listener.name.as_str()).unwrap_or(&0),
            "conditions": writer.list(before.map_or(&Value::Null, |it| &it["conditions"]), conditions),
        }));
    }
    let has_listener = refused.len() < listeners.len();
    let accepted = match (gateway.refusal.clone(), joined(refused.into_iter())) {
        (None, Some(refused)) if has_listener => Condition::because("Accepted", refused),
        (whole, refused) => Condition::unless("Accepted", whole.or(refused), "it is valid"),
    };
    let unserved = match &addresses {
        Err(refusal) if accepted.status == True => Some(refusal.clone()),
        _ => (!is_programmed).then(|| Refusal::new("Invalid", "no listener is programmed")),
    };
    let conditions = [accepted, Condition::unless("Programmed", unserved, PROGRAMMED)];
    let addresses = addresses.into_iter().flatten();
    let addresses = Vec::from_iter(addresses.map(|it| json!({"type": "IPAddress", "value": it})));
    Some(json!({
        "conditions": writer.list(&old["conditions"], conditions),
        "addresses": (!addresses.is_empty()).then_some(addresses),
        "listeners": listeners,
    }))
}

/// Takes back the status of a Gateway that was served, and whose class is gone.
fn without_class(cache: &Cache, key: &Key, old: &Value, writer: Writer) -> Option<Value> {
    let GatewayObject::Gateway(spec) = cache.entry(key)?.gateway()? else { return None };
    let was_served = items(&old["conditions"]).any(|one| one["message"] == PROGRAMMED);
    let pending = ["Accepted", "Programmed"].map(|kind| {
        let message = format!("the GatewayClass {} does not exist", spec.gateway_class_name);
        Condition { kind, status: Unknown, reason: "Pending", message }
    });
    (was_served && controller_of(cache, spec).is_none()).then(|| {
        let conditions = writer.list(&old["conditions"], pending);
        json!({"conditions": conditions, "addresses": null, "listeners": null})
    })
}

/// How many routes each listener has accepted.
fn attached_routes<'c>(
    cache: &'c Cache,
    gateway: &Key,
    owners: &mut Owners<'_>,
) -> BTreeMap<&'c str, usize> {
    let mut counts = BTreeMap::new();
    for key in routes_on(cache, gateway) {
        let object = cache.entry(&key).and_then(|entry| entry.gateway());
        let Some(GatewayObject::Route(_, _, analysis)) = object else { continue };
        let here = parents(cache, &key).into_iter().filter(|parent| parent.gateway == *gateway);
        let accepted = here.flat_map(|parent| accept(&parent, key.namespace(), analysis, owners));
        for listener in BTreeSet::from_iter(accepted.flat_map(|one| one.listeners)) {
            *counts.entry(listener).or_default() += 1;
        }
    }
    counts
}

/// The conditions `Accepted`, `Programmed`, `ResolvedRefs` and `Conflicted` of a listener.
fn of_listener(
    cache: &Cache,
    gateway: &OwnGateway<'_>,
    listener: &Listener,
    without_address: Option<&Refusal>,
    owners: &mut Owners<'_>,
) -> [Condition; 4] {
    let refusal = gateway.check_listener(listener).err();
    let point = gateway.point(listener, &listener.hostname, Some(gateway.meta));
    let is_placed = gateway.placement != Placement::Waiting;
    let conflict = refusal.clone().filter(|refusal| refusal.reason == "ProtocolConflict");
    let conflict =
        conflict.or_else(|| is_placed.then(|| owners.conflict(gateway.namespace(), &point))?);
    let named = listener.tls.certificate_refs.iter().filter(|_| point.is_tls);
    let mut faults =
        Vec::from_iter(named.filter_map(|one| read_certificate(cache, gateway, one).err()));
    if point.is_tls && listener.tls.certificate_refs.is_empty() {
        faults.push(Refusal::new("InvalidCertificateRef", "the listener names no certificate"));
    }
    let is_served = |one: &&Reference| Kind::ROUTES.iter().any(|kind| one.is(GROUP, kind.name()));
    let kinds = listener.allowed_routes.kinds.iter().filter(|one| !is_served(one)).map(|one| {
        let kind = one.kind.as_deref().unwrap_or_default();
        Refusal::new("InvalidRouteKinds", format!("the kind {kind} is not supported"))
    });
    let invalid = gateway.refusal.iter().chain(&refusal).chain(&conflict).chain(&faults).next();
    let invalid = invalid.map(|one| Refusal::new("Invalid", &one.message));
    let pending = || {
        let why = port_problem(cache, listener.port);
        why.or_else(|| Some(without_address?.message.clone()))
            .map(|why| Refusal::new("Pending", why))
    };
    let no_conflict = || {
        let message = "nothing conflicts with it".to_owned();
        Condition { kind: "Conflicted", status: False, reason: "NoConflicts", message }
    };
    [
        Condition::unless("Accepted", refusal, "it is valid"),
        Condition::unless("Programmed", invalid.or_else(pending), PROGRAMMED),
        Condition::unless("ResolvedRefs", joined(faults.into_iter().chain(kinds)), "all are valid"),
        conflict.map_or_else(no_conflict, |conflict| Condition::because("Conflicted", conflict)),
    ]
}

/// Checks that a listener may use a Secret, and that a server can.
fn read_certificate(
    cache: &Cache,
    gateway: &OwnGateway<'_>,
    reference: &Reference,
) -> Result<(), Refusal> {
    let key = check_certificate(cache, gateway.namespace(), reference)?;
    let secret = cache.entry(&key).and_then(|entry| entry.object.typed::<Secret>().ok());
    let inspected = secret.map_or(Err("it does not exist".to_owned()), |secret| inspect(&secret));
    inspected.map(drop).map_err(|why| {
        let message = format!("the Secret {}/{} is unusable: {why}", key.namespace(), key.name);
        Refusal::new("InvalidCertificateRef", message)
    })
}
