//! Publishes the dashboard under a host name: an Ingress, which owns a Service whose Endpoints the
//! leader keeps at the managers that serve the dashboard.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_apiserver::DeleteOptions;
use pontoon_model::names::{DASHBOARD_INGRESS, INGRESS_CLASS, NAMESPACE_SYSTEM};
use pontoon_model::resource::{ENDPOINTS, INGRESSES, SERVICES};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::{Value, json};

use super::backend::ManagerBackend;
use crate::ledger::Ledger;
use crate::sessions::{self, Sessions};

const NAMESPACE: Option<&str> = Some(NAMESPACE_SYSTEM);
/// How often the leader compares the objects with the managers.
const INTERVAL: Duration = Duration::from_secs(2);

/// Creates the objects for this host, or moves them to it.
pub(super) async fn publish(backend: &ManagerBackend, host: &str) -> Result<(), Status> {
    if host.starts_with('*') {
        return Err(Status::bad_request("the dashboard needs an exact hostname, not a wildcard"));
    }
    if let Some(rival) = rival(backend, host) {
        return Err(Status::bad_request(format!(
            "the Ingress {rival} serves the host {host}, which the dashboard cannot share; choose \
             a hostname that no app has used, and that no wildcard matches"
        )));
    }
    // Sessions end before another site can have the former host.
    let give_up = |ledger: &mut Ledger| {
        if ledger.host.as_deref() != Some(host) {
            ledger.set_host(None);
        }
        Ok(())
    };
    sessions::change(&backend.manager.store, give_up).await?;
    let backend_port = json!({"service": {"name": DASHBOARD_INGRESS, "port": {"name": "https"}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend_port});
    let ingress = json!({
        "metadata": {"name": DASHBOARD_INGRESS, "namespace": NAMESPACE_SYSTEM},
        "spec": {
            "ingressClassName": INGRESS_CLASS,
            "tls": [{"hosts": [host]}],
            "rules": [{"host": host, "http": {"paths": [path]}}],
        },
    });
    let reconcile = |existing: &Value, wanted: &Value| with_field(existing, wanted, "spec");
    backend.manager.objects.ensure(&[(INGRESSES, ingress)], reconcile).await?;
    let set_host = |ledger: &mut Ledger| {
        ledger.set_host(Some(host));
        Ok(ledger.clone())
    };
    follow(backend, &sessions::change(&backend.manager.store, set_host).await?).await
}

/// Ends all sessions and then removes the objects. Returns the host, if there was one.
pub(super) async fn withdraw(backend: &ManagerBackend) -> Result<Option<String>, Status> {
    let take_host = |ledger: &mut Ledger| {
        let host = ledger.host.clone();
        ledger.set_host(None);
        Ok(host)
    };
    let host = sessions::change(&backend.manager.store, take_host).await?;
    let options = DeleteOptions::default();
    match backend.manager.objects.delete(INGRESSES, NAMESPACE, DASHBOARD_INGRESS, &options).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(host),
    }
}

/// Keeps the objects up to date, on the leader. Never returns.
pub(super) async fn run(sessions: &Sessions, backend: &ManagerBackend) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Ok(ledger) = sessions.ledger(Read::Local).await else { continue };
        if let Err(status) = follow(backend, &ledger).await {
            tracing::debug!(error = status.message, "failed to update the dashboard's endpoints");
        }
    }
}

/// Writes the Service and its Endpoints. If the Ingress has lost the host, gives that up.
async fn follow(backend: &ManagerBackend, ledger: &Ledger) -> Result<(), Status> {
    let (Some(host), objects) = (&ledger.host, &backend.manager.objects) else { return Ok(()) };
    let ingress = match objects.get(INGRESSES, NAMESPACE, DASHBOARD_INGRESS).await {
        Ok(ingress) => ingress.value().map_err(|error| Status::internal(error.to_string()))?,
        Err(status) if status.is_not_found() => Value::Null,
        Err(status) => return Err(status),
    };
    if ingress["spec"]["rules"][0]["host"] != **host {
        let give_up = |ledger: &mut Ledger| {
            if ledger.host.as_ref() == Some(host) {
                ledger.set_host(None);
            }
            Ok(())
        };
        return sessions::change(&backend.manager.store, give_up).await;
    }
    let owner = json!({
        "apiVersion": INGRESSES.api_version(), "kind": INGRESSES.kind,
        "name": DASHBOARD_INGRESS, "uid": ingress["metadata"]["uid"],
    });
    let metadata = json!({"name": DASHBOARD_INGRESS, "namespace": NAMESPACE_SYSTEM, "ownerReferences": [owner]});
    let port = |number: u16| json!([{"name": "https", "port": number, "protocol": "TCP", "appProtocol": "https"}]);
    let mut by_port: BTreeMap<u16, Vec<Value>> = BTreeMap::new();
    for address in backend.endpoints(ledger) {
        by_port.entry(address.port()).or_default().push(json!({"ip": address.ip()}));
    }
    let subset = |(number, addresses): (u16, Vec<Value>)| json!({"addresses": addresses, "ports": port(number)});
    let subsets: Vec<Value> = by_port.into_iter().map(subset).collect();
    let subsets = (!subsets.is_empty()).then_some(subsets);
    let wanted = [
        (
            SERVICES,
            json!({"metadata": metadata, "spec": {"clusterIP": "None", "ports": port(443)}}),
        ),
        (ENDPOINTS, json!({"metadata": metadata, "subsets": subsets})),
    ];
    objects.ensure(&wanted, |existing, wanted| with_field(existing, wanted, "subsets")).await
}

/// An existing object with this field of the wanted one; `None` if it has that.
fn with_field(existing: &Value, wanted: &Value, field: &str) -> Option<Value> {
    (existing[field] != wanted[field]).then(|| {
        let mut updated = existing.clone();
        updated[field] = wanted[field].clone();
        updated
    })
}

/// `NAMESPACE/NAME` of another Ingress that has rules for this host, or for its wildcard.
fn rival(backend: &ManagerBackend, host: &str) -> Option<String> {
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let serves_host = |name: &str| name == host || Some(name) == wildcard.as_deref();
    let cache = backend.manager.view.read();
    let mut ingresses = cache.list::<Ingress>(None);
    ingresses.find_map(|ingress| {
        let (namespace, name) =
            (ingress.metadata.namespace.as_ref()?, ingress.metadata.name.as_ref()?);
        let mut rules = ingress.spec.as_ref()?.rules.iter().flatten();
        let is_own = namespace == NAMESPACE_SYSTEM && name == DASHBOARD_INGRESS;
        let is_rival = !is_own && rules.any(|rule| rule.host.as_deref().is_some_and(serves_host));
        is_rival.then(|| format!("{namespace}/{name}"))
    })
}
