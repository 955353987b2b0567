//! The list `services`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service, ServicePort, ServiceSpec};
use pontoon_cache::{CachedObject, Key};
use pontoon_controllers::service_backends;
use pontoon_diagnosis::Finding;
use pontoon_diagnosis::service::{Selectable, without_address, without_endpoints};
use pontoon_diagnosis::words::{Labels, cut, text};
use pontoon_model::load_balancer;

use super::context::Context;
use crate::fields::{AppFields, Fields, Ref, ServiceFields};
use crate::row::{List, Row, docker_title, id_of};
use crate::words::{ITEMS_MAX, selects};

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let service = entry.get::<Service>()?;
    let spec = service.spec.as_ref()?;
    let selector = service_backends::selector(service).cloned();
    let endpoints = context.cache.get::<Endpoints>(key.namespace.as_deref(), &key.name);
    let subsets = endpoints.into_iter().flat_map(|all| all.subsets.iter().flatten());
    let ready = subsets.map(|subset| subset.addresses.as_ref().map_or(0, Vec::len)).sum::<usize>();
    let apps = selector.as_ref().map(|all| selected_apps(context, key, all)).unwrap_or_default();
    let mut findings = Vec::from_iter(without_address(service));
    if selector.is_some() && ready == 0 {
        findings.extend(of_idle(context, service, &apps));
    }
    let kind = spec.type_.as_deref().unwrap_or("ClusterIP");
    let reference = |(key, app): &(&Key, &AppFields)| Ref((*key).clone(), app.title().cloned());
    let fields = ServiceFields {
        kind: kind.to_owned(),
        addresses: addresses(service, spec),
        ports: spec.ports.iter().flatten().take(ITEMS_MAX).map(port).collect(),
        ready,
        apps: apps.iter().take(ITEMS_MAX).map(reference).collect(),
        selector,
    };
    let row = Row::new(List::Services, key, kind, Fields::Service(Box::new(fields)));
    // A label or an annotation of a workload has asked for a site.
    let row = row.internal_if(entry.meta().controller().is_some() && key.name.contains("-ingress"));
    Some(row.titled(docker_title(entry.meta())).created(entry.meta()).finish(findings))
}

/// As in `kubectl get services`: `80:30080/TCP`.
fn port(port: &ServicePort) -> String {
    let node_port = port.node_port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}{node_port}/{}", port.port, port.protocol.as_deref().unwrap_or("TCP"))
}

fn addresses(service: &Service, spec: &ServiceSpec) -> Vec<String> {
    let own = spec.cluster_ip.iter().filter(|ip| *ip != "None").chain(&spec.external_name);
    let own = own.chain(spec.external_ips.iter().flatten()).map(|address| cut(address));
    let balanced = load_balancer::status_addresses(service).map(|address| address.to_string());
    own.chain(balanced).filter(|address| !address.is_empty()).take(ITEMS_MAX).collect()
}

/// The apps whose pods a selector matches.
fn selected_apps<'c>(
    context: &'c Context,
    service: &Key,
    selector: &Labels,
) -> Vec<(&'c Key, &'c AppFields)> {
    let labelled = &context.relations.labelled;
    let labels =
        selector.iter().map(|(k, v)| (service.namespace().to_owned(), k.clone(), v.clone()));
    let Some(rarest) = labels.min_by_key(|label| labelled.len_of(label)) else { return Vec::new() };
    let apps = labelled.get(&rarest).filter_map(|key| {
        match &context.tables.row(List::Apps, &id_of(key))?.fields {
            Fields::App(app) => Some((key, &**app)),
            _ => None,
        }
    });
    apps.filter(|(_, app)| selects(selector, &app.labels)).collect()
}

/// The findings of a Service without a ready endpoint, whose selector matches these apps.
fn of_idle(context: &Context, service: &Service, apps: &[(&Key, &AppFields)]) -> Vec<Finding> {
    fn selectable<'c>(kind: &'c str, name: &'c str, app: &'c AppFields) -> Selectable<'c> {
        Selectable { kind, name, labels: &app.labels, may_be_off: app.may_be_off }
    }
    let selected = apps.iter().map(|(key, app)| selectable(key.resource.kind, &key.name, app));
    let selected = Vec::from_iter(selected);

    let prefix = format!("{},", text(&service.metadata.namespace));
    let rows = context.tables.rows(List::Apps, &prefix);
    let mut neighbours = rows.filter_map(|row| match &row.fields {
        Fields::App(app) => Some(selectable(&row.kind, &row.name, app)),
        _ => None,
    });
    without_endpoints(context.cache, service, &selected, &mut neighbours, &context.clock)
}
