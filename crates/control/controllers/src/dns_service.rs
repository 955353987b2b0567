//! Keeps the Service `kube-dns` in `kube-system`, unless a user has one or the setting is off.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::dns_service;
use pontoon_model::names::{DNS_SERVICE, NAMESPACE_SYSTEM};
use pontoon_model::resource::{NAMESPACES, SERVICES};
use pontoon_model::settings::KUBE_DNS;

use crate::plan::{Plan, PlanAction};

/// The Service, whenever it or the settings change.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    let service = Key::new(SERVICES, Some(NAMESPACE_SYSTEM), DNS_SERVICE);
    let has_settings = change.key.is(NAMESPACES) && change.key.name == NAMESPACE_SYSTEM;
    Vec::from_iter((has_settings || change.key == service).then_some(service))
}

/// Creates or deletes the Service. An existing one is never changed.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(settings) = cache.setting_annotations() else { return plan };
    let is_wanted = KUBE_DNS.is_on(Some(settings));

    match cache.get::<Service>(Some(NAMESPACE_SYSTEM), DNS_SERVICE) {
        None if is_wanted => {
            let usual = dns_service::usual_address(cache.settings.service_cidr);
            let body = dns_service::new(usual.filter(|address| is_free(*address, cache)));
            let namespace = key.namespace.clone();
            plan.push(PlanAction::Create { resource: SERVICES, namespace, body });
        }
        Some(service) if !is_wanted && dns_service::is_built_in(service) => {
            let meta = &service.metadata;
            let uid = meta.uid.clone().filter(|_| meta.deletion_timestamp.is_none());
            plan.actions.extend(uid.map(|uid| PlanAction::delete(key.clone(), uid)));
        }
        _ => {}
    }
    plan
}

fn is_free(address: Ipv4Addr, cache: &Cache) -> bool {
    let mut specs = cache.list::<Service>(None).filter_map(|service| service.spec.as_ref());
    let address = Some(address.to_string());
    specs.all(|spec| spec.cluster_ip != address)
}
