//! Which Ingresses are served, by which nodes, and with which Secrets.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pontoon_cache::operators::TRAEFIK;
use pontoon_cache::relations::{Relation, ingress_label};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::ingress_problem;
use pontoon_model::names::{
    ANNOTATION_DEFAULT_INGRESS_CLASS, ANNOTATION_SERVES_TRAFFIC, CONDITION_GATEWAY_PORTS_IN_USE,
    CONDITION_INGRESS_UNAVAILABLE, INGRESS_CLASS, INGRESS_CONTROLLER, NAMESPACE_SYSTEM,
};
use pontoon_model::node_state::NodeExt;
use pontoon_model::object::newest_marked;
use pontoon_model::settings::INGRESS;
use pontoon_model::{resource, traefik};
use pontoon_routes::claim::Claim;
use pontoon_routes::ingress::{NGINX_CLASS, References, Site, claim_of, class_of};

use super::{handover, traefik_class};
use crate::gateway_routes::{oldest_claim, uses_secret};
use crate::{existing_sites, traefik_routes};

/// Whose class an Ingress has.
#[derive(PartialEq, Eq)]
enum ClassOwner {
    Pontoon,
    Traefik,
    Other,
}

/// A class is Pontoon's if it has its controller, or if it is `nginx` while no IngressClass has that
/// name. `traefik` is like `nginx`, except for Ingresses from before an upgrade.
fn class_owner(cache: &Cache, ingress: &Ingress) -> ClassOwner {
    let default = || {
        let classes = cache.entries(resource::INGRESS_CLASSES, None).map(|(_, class)| class.meta());
        newest_marked(classes, &[ANNOTATION_DEFAULT_INGRESS_CLASS]).unwrap_or(INGRESS_CLASS)
    };
    let name = class_of(ingress).unwrap_or_else(default);
    let class = cache.get::<IngressClass>(None, name);
    match class.map(|class| class.spec.as_ref().and_then(|spec| spec.controller.as_deref())) {
        Some(Some(INGRESS_CONTROLLER)) => ClassOwner::Pontoon,
        Some(Some(traefik::CONTROLLER)) => ClassOwner::Traefik,
        None if name == traefik::CLASS => match traefik_class::stands_in(cache, ingress) {
            true => ClassOwner::Pontoon,
            false => ClassOwner::Traefik,
        },
        None if [INGRESS_CLASS, NGINX_CLASS].contains(&name) => ClassOwner::Pontoon,
        _ => ClassOwner::Other,
    }
}

/// Whether nodes serve an Ingress: it has Pontoon's class, or waits for Traefik to take it over.
#[must_use]
pub fn is_served(cache: &Cache, ingress: &Ingress) -> bool {
    let is_ours = match class_owner(cache, ingress) {
        ClassOwner::Pontoon => true,
        ClassOwner::Traefik => handover::keeps_ingress(cache, ingress),
        ClassOwner::Other => false,
    };
    is_ours && INGRESS.is_on(cache.setting_annotations())
}

/// Whether an installed Traefik will serve the routes of an Ingress.
pub(crate) fn goes_to_traefik(cache: &Cache, ingress: &Ingress) -> bool {
    let labels = ingress.metadata.labels.as_ref();
    labels.is_some_and(|all| all.contains_key(traefik::LABEL_GENERATED))
        || class_owner(cache, ingress) == ClassOwner::Traefik
}

/// Whether an Ingress is translated to routers, as Traefik would read it.
pub(crate) fn reads_annotations(cache: &Cache, ingress: &Ingress) -> bool {
    let is_source = if traefik_class::is_for_traefik(ingress) {
        !traefik_class::predates_upgrade(cache, ingress)
    } else {
        class_of(ingress).is_none() && traefik_routes::has_defaults_for(cache, ingress)
    };
    let uid = ingress.metadata.uid.as_deref().unwrap_or_default();
    is_source
        && is_served(cache, ingress)
        && (!traefik_class::is_installed(cache)
            || goes_to_traefik(cache, ingress)
            || handover::keeps_routers(cache, uid))
}

/// Whether a change may alter whether or how any Ingress is served.
#[must_use]
pub fn changes_classes(change: &CacheChange) -> bool {
    let is_on = |state: &Option<Arc<CachedObject>>| {
        let annotations = state.as_ref().map(|entry| &entry.meta().annotations);
        INGRESS.is_on(annotations)
    };
    let is_system = change.key.is(resource::NAMESPACES) && change.key.name == NAMESPACE_SYSTEM;
    change.key.is(resource::INGRESS_CLASSES)
        || (is_system && is_on(&change.old) != is_on(&change.new))
        || TRAEFIK.iter().any(|traefik| traefik.is_changed_by(change))
        || handover::is_changed_by(change)
        || existing_sites::is_changed_by(change)
}

/// Whether the labels let a node serve: never with `false`, and only with `true` once any has that.
#[must_use]
pub fn may_serve(cache: &Cache, node: &str) -> bool {
    cache.entry(&Key::new(resource::NODES, None, node)).is_some_and(|node| {
        match ingress_label(node) {
            Some(value) => value == "true",
            None => cache.related::<Node>(&Relation::ChosenForIngress).next().is_none(),
        }
    })
}

/// Whether a change of a node's label may alter [`may_serve`] for any node.
#[must_use]
pub fn changes_node_labels(change: &CacheChange) -> bool {
    change.old.as_deref().and_then(ingress_label) != change.new.as_deref().and_then(ingress_label)
}

/// Whether a node runs Pontoon, and its machine responds.
pub(super) fn is_up(node: &Node) -> bool {
    let annotations = node.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(ANNOTATION_SERVES_TRAFFIC))
        && !node.is_recorded_lost()
}

/// Why a node's proxy does not serve, as the node says.
pub(crate) fn proxy_problem(node: &Node) -> Option<&str> {
    problem(node, CONDITION_INGRESS_UNAVAILABLE)
}

fn problem<'n>(node: &'n Node, condition: &str) -> Option<&'n str> {
    node.condition(condition).filter(|condition| condition.is_true())?.message.as_deref()
}

/// That, and which other ports of Gateways it lacks.
pub(crate) fn port_problems(node: &Node) -> [Option<&str>; 2] {
    [proxy_problem(node), problem(node, CONDITION_GATEWAY_PORTS_IN_USE)]
}

/// Why a node's proxy lacks a port. A node names such ports as in `80/tcp`, and none if its proxy
/// does not run.
pub(crate) fn port_problem(node: &Node, port: u16) -> Option<&str> {
    port_problems(node).into_iter().flatten().find(|problem| {
        let words = problem.split([' ', ':', ',']);
        let mut ports = words.filter_map(|word| word.strip_suffix("/tcp")).peekable();
        ports.peek().is_none() || ports.any(|number| number.parse() == Ok(port))
    })
}

/// Whether the proxy of any node has this port.
#[must_use]
pub fn is_port_served(cache: &Cache, port: u16) -> bool {
    expected_nodes(cache).any(|node| port_problem(node, port).is_none())
}

/// The nodes that should serve now.
pub fn expected_nodes(cache: &Cache) -> impl Iterator<Item = &Arc<Node>> {
    let mut chosen = cache.related::<Node>(&Relation::ChosenForIngress).peekable();
    let others = chosen.peek().is_none().then(|| cache.entries(resource::NODES, None));
    let unlabelled = others.into_iter().flatten().filter(|(_, node)| ingress_label(node).is_none());
    chosen.chain(unlabelled.filter_map(|(_, node)| node.get::<Node>())).filter(|node| is_up(node))
}

/// Those of them that do.
pub fn serving_nodes(cache: &Cache) -> impl Iterator<Item = &Arc<Node>> {
    expected_nodes(cache).filter(|node| proxy_problem(node).is_none())
}

/// The Secrets that an Ingress names.
#[must_use]
pub fn secrets_of(ingress: &Ingress) -> Vec<Key> {
    let key =
        |name: String| Key::new(resource::SECRETS, ingress.metadata.namespace.as_deref(), &name);
    References::of(ingress).secrets.into_iter().map(key).collect()
}

/// The served Ingresses with a relation.
pub(super) fn served<'c>(
    cache: &'c Cache,
    relation: &Relation,
) -> impl Iterator<Item = &'c Arc<Ingress>> + use<'c> {
    cache.related::<Ingress>(relation).filter(|ingress| is_served(cache, ingress))
}

/// The claim that owns a host, at the addresses of Ingresses or at a Gateway's own.
pub(crate) fn owner_of(cache: &Cache, host: &str, address: Option<IpAddr>) -> Option<Claim> {
    let ingresses = served(cache, &Relation::Host(host.to_owned())).filter(|_| address.is_none());
    let claims = ingresses.map(|ingress| claim_of(ingress, &References::of(ingress), host));
    claims.chain(oldest_claim(cache, host, address)).min()
}

/// Whether an Ingress or a listener that is served names this Secret.
#[must_use]
pub fn is_secret_used(cache: &Cache, secret: &Key) -> bool {
    served(cache, &Relation::ServedWith(secret.namespace().to_owned(), secret.name.clone()))
        .next()
        .is_some()
        || uses_secret(cache, secret)
}

/// Whether an Ingress has changed only in what this controller writes, or in its labels.
#[must_use]
pub fn has_same_routes(change: &CacheChange) -> bool {
    fn annotations(entry: &CachedObject) -> impl Iterator<Item = (&String, &String)> {
        let all = entry.meta().annotations.iter();
        all.filter(|(name, _)| !ingress_problem::ANNOTATIONS.contains(&name.as_str()))
    }
    change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| {
        old.meta().uid == new.meta().uid
            && old.has_same_spec(new)
            && annotations(old).eq(annotations(new))
    })
}

/// A Secret, which the cache keeps as JSON.
pub(super) fn secret(cache: &Cache, namespace: &str, name: &str) -> Option<Arc<Secret>> {
    cache
        .entry(&Key::new(resource::SECRETS, Some(namespace), name))?
        .object
        .typed()
        .ok()
        .map(Arc::new)
}

/// An Ingress as nodes translate it.
pub(crate) fn site(cache: &Cache, ingress: &Arc<Ingress>) -> Site {
    Site::read(ingress, |name| {
        secret(cache, ingress.metadata.namespace.as_deref().unwrap_or_default(), name)
    })
}
