//! The Ingresses, Gateways and routes in a node's stream. Every node gets those that are served,
//! since its NetworkPolicies admit the proxies by them. Only a node that serves gets their Secrets.
//!
//! Nothing is kept about what a node has, since there may be thousands of both: a removal is also
//! sent for what it never had.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, gateway_kind};
use pontoon_controllers::gateway_routes;
use pontoon_controllers::ingress::{
    changes_classes, changes_node_labels, has_same_routes, is_secret_used, is_served, may_serve,
    secrets_of,
};
use pontoon_controllers::traefik_routes::{changes_defaults, closed_until_translated};
use pontoon_model::resource;
use pontoon_routes::gateway::Served;

use crate::encode::{put_event, trimmed_ingress_json};
use crate::{AssignedKind, AssignmentEvent};

/// The part of one stream.
pub(crate) struct IngressFeed {
    node: String,
    /// Whether the node was told that it serves.
    is_serving: bool,
}

impl IngressFeed {
    pub(crate) fn new(node: &str) -> Self {
        Self { node: node.to_owned(), is_serving: false }
    }

    /// The events of a full list.
    pub(crate) fn list(&mut self, cache: &Cache) -> Vec<AssignmentEvent> {
        self.is_serving = false;
        let mut events = self.all(cache);
        events.retain(|event| !matches!(event, AssignmentEvent::Gone { .. }));
        events
    }

    /// The events for a change.
    pub(crate) fn change(&mut self, change: &CacheChange, cache: &Cache) -> Vec<AssignmentEvent> {
        let key = &change.key;
        let may_change_serving =
            key.is(resource::NODES) && (key.name == self.node || changes_node_labels(change));
        if changes_classes(change)
            || changes_defaults(change)
            || (may_change_serving && may_serve(cache, &self.node) != self.is_serving)
        {
            return self.all(cache);
        }
        if key.is(resource::SECRETS) && self.is_serving && is_secret_used(cache, key) {
            return Vec::from_iter(self.secret(cache, key));
        }
        let keys = match key.is(resource::INGRESSES) {
            true => Vec::from_iter((!has_same_routes(change)).then(|| key.clone())),
            false => gateway_routes::dependents(change, cache),
        };
        match keys.is_empty() {
            true => Vec::new(),
            false => self.with_secrets(cache, change.states(), &Vec::from_iter(&keys)),
        }
    }

    /// The state of all Ingresses and their Secrets.
    fn all(&mut self, cache: &Cache) -> Vec<AssignmentEvent> {
        let serves = may_serve(cache, &self.node);
        let is_new = std::mem::replace(&mut self.is_serving, serves) != serves;
        let ingresses = cache.entries(resource::INGRESSES, None).map(|(key, _)| key);
        let keys = Vec::from_iter(ingresses.chain(gateway_routes::all_keys(cache)));
        let mut events = self.with_secrets(cache, std::iter::empty(), &keys);
        events.extend(is_new.then_some(AssignmentEvent::ServesIngress(serves)));
        events
    }

    /// The present state of these objects, and of the Secrets that they or `earlier` states name.
    /// Those that are needed come first, so that no route is ever without them.
    fn with_secrets<'a>(
        &self,
        cache: &'a Cache,
        earlier: impl Iterator<Item = &'a Arc<CachedObject>>,
        keys: &[&Key],
    ) -> Vec<AssignmentEvent> {
        let states = earlier.chain(keys.iter().filter_map(|key| cache.entry(key)));
        let named = |state: &Arc<CachedObject>| match state.get::<Ingress>() {
            Some(ingress) => secrets_of(ingress),
            None => gateway_routes::secrets_of(state),
        };
        let secrets: BTreeSet<Key> = states.filter(|_| self.is_serving).flat_map(named).collect();
        let secrets = secrets.iter().filter_map(|key| self.secret(cache, key));
        let (removed, mut events): (Vec<_>, Vec<_>) =
            secrets.partition(|event| matches!(event, AssignmentEvent::Gone { .. }));
        for key in keys {
            events.extend(match key.is(resource::INGRESSES) {
                true => self.ingress(cache, key),
                false => gateway_event(cache, key),
            });
        }
        events.extend(removed);
        events
    }

    fn ingress(&self, cache: &Cache, key: &Key) -> Option<AssignmentEvent> {
        let (kind, entry) = (AssignedKind::Ingress, cache.entry(key));
        let served = entry.and_then(|entry| entry.get::<Ingress>());
        let served = served.filter(|ingress| is_served(cache, ingress));
        match served.and_then(|ingress| closed_until_translated(cache, ingress)) {
            Some(closed) => {
                Some(AssignmentEvent::Put { kind, object: trimmed_ingress_json(closed) })
            }
            None => self.event(kind, key, served.and(entry)),
        }
    }

    fn secret(&self, cache: &Cache, key: &Key) -> Option<AssignmentEvent> {
        self.event(
            AssignedKind::IngressSecret,
            key,
            cache.entry(key).filter(|_| is_secret_used(cache, key)),
        )
    }

    fn event(
        &self,
        kind: AssignedKind,
        key: &Key,
        entry: Option<&Arc<CachedObject>>,
    ) -> Option<AssignmentEvent> {
        match entry {
            Some(entry) => put_event(kind, entry, &self.node),
            None => Some(AssignmentEvent::Gone {
                kind,
                namespace: key.namespace.clone(),
                name: key.name.clone(),
            }),
        }
    }
}

/// The event with a Gateway or a route.
fn gateway_event(cache: &Cache, key: &Key) -> Option<AssignmentEvent> {
    let kind = AssignedKind::Gateway;
    let Some(served) = gateway_routes::served(cache, key) else {
        let name = Served::qualified_name(gateway_kind(key)?, &key.name);
        return Some(AssignmentEvent::Gone { kind, namespace: key.namespace.clone(), name });
    };
    Some(AssignmentEvent::Put {
        kind,
        object: serde_json::value::to_raw_value(&served).ok()?.into(),
    })
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;
    use pontoon_model::names::{ANNOTATION_CLOSED, ANNOTATION_UNSERVED_INGRESSES, LABEL_INGRESS};
    use pontoon_model::object::Object;
    use pontoon_model::resource::{
        CustomNames, CustomResources, INGRESS_CLASSES, INGRESSES, NODES, Resource,
        ResourceRegistry, SECRETS,
    };
    use pontoon_model::traefik::{GROUP, TLS_OPTIONS};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_ingress_is_sent_closed_while_the_default_tls_option_restricts_it() {
        let names = CustomNames::new(GROUP, "TLSOption", TLS_OPTIONS, &["v1alpha1"]);
        let options = CustomResources::default().intern(&names).unwrap();
        let mut cache = Cache::new(ClusterSettings::default());
        cache.set_registry(ResourceRegistry::with_custom([&options]));
        let mut feed = IngressFeed::new("here");
        let mut revision = 0;
        // Whether each Ingress that is sent is closed.
        let mut put = |resource: &'static Resource, name: &str, body: Option<Value>| {
            let namespace = (resource != INGRESS_CLASSES).then_some("n");
            revision += 1;
            let object = body.map(|mut body| {
                let meta = &mut body["metadata"];
                (meta["name"], meta["uid"]) = (json!(name), json!(name));
                meta["namespace"] = json!(namespace);
                Object::from_value(resource, body, revision).unwrap()
            });
            let change = cache.apply(resource, namespace, name, object).unwrap().unwrap();
            Vec::from_iter(feed.change(&change, &cache).iter().filter_map(|event| match event {
                AssignmentEvent::Put { object, .. } => {
                    Some(object.get().contains(ANNOTATION_CLOSED))
                }
                _ => None,
            }))
        };

        let meta = json!({"annotations": {ANNOTATION_UNSERVED_INGRESSES: ""}});
        let class = json!({"metadata": meta, "spec": {"controller": "pontoon.io/ingress"}});
        put(INGRESS_CLASSES, "pontoon", Some(class));
        let ingress = json!({"spec": {"ingressClassName": "traefik"}});
        assert_eq!(put(INGRESSES, "site", Some(ingress)), [false]);
        let spec = json!({"clientAuth": {"clientAuthType": "RequireAnyClientCert"}});
        let option =
            json!({"apiVersion": "traefik.io/v1alpha1", "kind": "TLSOption", "spec": spec});
        assert_eq!(put(options.stored, "default", Some(option)), [true]);
        assert_eq!(put(options.stored, "default", None), [false]);
    }

    #[test]
    fn only_a_node_that_serves_has_the_secrets_of_served_ingresses() {
        let mut cache = Cache::new(ClusterSettings::default());
        let mut feed = IngressFeed::new("here");
        let mut revision = 0;
        let mut put = |resource: &'static Resource, name: &str, mut body: Value| {
            let namespace = (resource != NODES).then_some("n");
            for (field, value) in
                [("name", Some(name)), ("uid", Some(name)), ("namespace", namespace)]
            {
                body["metadata"][field] = json!(value);
            }
            revision += 1;
            body["metadata"]["generation"] = json!(revision);
            let object = Object::from_value(resource, body, revision).unwrap();
            let change = cache.apply(resource, namespace, name, Some(object)).unwrap().unwrap();
            let describe = |event: &AssignmentEvent| match event {
                AssignmentEvent::Gone { kind, .. } => format!("no {kind:?}"),
                AssignmentEvent::ServesIngress(serves) => format!("serves {serves}"),
                _ if serde_json::to_string(event).unwrap().contains("ingresssecret") => {
                    "IngressSecret".to_owned()
                }
                _ => "Ingress".to_owned(),
            };
            Vec::from_iter(feed.change(&change, &cache).iter().map(describe)).join(", ")
        };
        let node = |value: &str| json!({"metadata": {"labels": {LABEL_INGRESS: value}}});
        let ingress = |class: &str| json!({"spec": {"ingressClassName": class, "tls": [{"hosts": ["a"], "secretName": "key"}]}});
        assert_eq!(put(NODES, "here", node("false")), "");
        assert_eq!(put(SECRETS, "key", json!({})), "");
        assert_eq!(put(INGRESSES, "site", ingress("pontoon")), "Ingress");
        assert_eq!(put(SECRETS, "key", json!({"type": "a"})), "");
        assert_eq!(put(NODES, "here", node("true")), "IngressSecret, Ingress, serves true");
        assert_eq!(put(SECRETS, "key", json!({"type": "b"})), "IngressSecret");
        assert_eq!(put(SECRETS, "unrelated", json!({})), "");
        assert_eq!(put(INGRESSES, "site", ingress("other")), "no Ingress, no IngressSecret");
        assert_eq!(put(SECRETS, "key", json!({"type": "c"})), "");
        assert_eq!(put(NODES, "here", node("false")), "no Ingress, serves false");
    }
}
