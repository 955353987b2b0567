//! Plans the writes of a workload's Service and Ingresses. Others may add annotations to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::ingress_problem;
use pontoon_model::names::{
    ANNOTATION_ADDED_HOSTS, ANNOTATION_INGRESS_PROBLEMS, INGRESS_CLASS, LABEL_FROM_LABELS,
};
use pontoon_model::resource::{INGRESSES, Resource, SERVICES};
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_routes::ingress::own::{self, names};
use serde_json::{Value, json};

use super::site::{Link, Site, SiteOptions, Sites, restrictions, restricts};
use super::{Labels, wildcards};
use crate::edit;
use crate::generated_name::{SUFFIX_LENGTH, hash_text, join};
use crate::plan::{EventType, PatchedPart, Plan, PlanAction};

/// The names of the annotations that come from labels, with commas. Only these are ever removed.
const ANNOTATION_WRITTEN: &str = "pontoon.io/annotations-from-labels";
/// The same for Pontoon's own options, which stored Ingresses list separately.
const ANNOTATION_OPTIONS_WRITTEN: &str = "pontoon.io/options-from-labels";
/// The most problems that are reported for a workload.
const PROBLEMS_MAX: usize = 10;

/// The objects of one workload.
pub(super) struct RouteObjects<'a> {
    pub key: &'a Key,
    pub uid: &'a str,
    pub selector: Labels,
    pub preview_of: Option<String>,
    pub cache: &'a Cache,
}

impl RouteObjects<'_> {
    /// Plans the first of these steps that is not done: the Services, the Ingresses that restrict
    /// access, the other ones, and the deletions. So `/` is never open before `/admin` is closed.
    /// Each write makes the controller run again.
    pub(super) fn plan(&self, mut wanted: Sites) -> Plan {
        let regarding = edit::object_reference(self.cache, self.key);
        let mut plan = Plan { subject: Some(Box::new(regarding.clone())), ..Plan::none() };
        let mut kept = BTreeSet::new();
        let service = self.choose_key(SERVICES, "", &kept);
        if !wanted.sites.is_empty() || !wanted.problems.is_empty() {
            // The Service remembers which problems were reported.
            let problems = &wanted.problems[..wanted.problems.len().min(PROBLEMS_MAX)];
            let text = (!problems.is_empty()).then(|| problems.join("\n"));
            let annotations = text.map(|text| (ANNOTATION_INGRESS_PROBLEMS, text));
            let spec = self.service_spec(&wanted.sites);
            if let Some(write) = self.write(&service, spec, &annotations.into_iter().collect()) {
                plan.push(write);
                for problem in problems {
                    plan.event(&regarding, EventType::Warning, "LabelIgnored", problem.clone());
                }
                return plan;
            }
            kept.insert(service.clone());
        }
        for link in &wanted.links {
            let key = self.choose_key(SERVICES, &format!("{}:{}", link.name, link.port), &kept);
            let spec = headless_spec(&[link.port.into()].into(), &link.selector);
            if let Some(write) = self.write(&key, spec, &SiteOptions::new()) {
                plan.push(write);
                return plan;
            }
            wanted.sites.iter_mut().for_each(|site| rename_service(site, link, &key.name));
            kept.insert(key);
        }
        let mut open = Vec::new();
        for site in &wanted.sites {
            let key = self.choose_key(INGRESSES, &site.id, &kept);
            let step = if restricts(&site.options) { &mut plan.actions } else { &mut open };
            let spec = ingress_spec(site, &service.name, &|hosts| self.tls(&key, hosts));
            step.extend(self.write(&key, spec, &site.options));
            kept.insert(key);
        }
        if plan.is_empty() {
            plan.actions = open;
        }
        if plan.is_empty() {
            plan.actions = self.deletions(&kept);
        }
        plan
    }

    /// An Ingress gets the label of a preview only when it is created.
    fn tls(&self, ingress: &Key, hosts: &[&str]) -> Value {
        let has_label =
            |entry: &Arc<CachedObject>| entry.meta().labels.contains_key(LABEL_PREVIEW_OF);
        match self.cache.entry(ingress).map_or(self.preview_of.is_some(), has_label) {
            true => wildcards::tls(self.cache, ingress.namespace(), hosts),
            false => json!([{ "hosts": hosts }]),
        }
    }

    /// Deletes the other objects: first those that restrict nothing.
    fn deletions(&self, kept: &BTreeSet<Key>) -> Vec<PlanAction> {
        let (mut open, mut restricting) = (Vec::new(), Vec::new());
        for (key, entry) in self.owned().filter(|(key, _)| !kept.contains(*key)) {
            let meta = entry.meta();
            let restricts = restrictions().any(|name| meta.annotations.contains_key(name));
            let step = if restricts { &mut restricting } else { &mut open };
            if !meta.is_terminating() {
                step.push(PlanAction::delete(key.clone(), meta.uid.clone()));
            }
        }
        if open.is_empty() { restricting } else { open }
    }

    fn is_own(&self, entry: &CachedObject) -> bool {
        entry.controller() == Some(self.uid) && entry.meta().labels.contains_key(LABEL_FROM_LABELS)
    }

    fn owned(&self) -> impl Iterator<Item = (&Key, &Arc<CachedObject>)> {
        let dependents = self.cache.dependents(self.uid);
        dependents
            .filter(|(key, entry)| (key.is(SERVICES) || key.is(INGRESSES)) && self.is_own(entry))
    }

    /// The first name of a fixed sequence that no object of somebody else has.
    fn choose_key(&self, resource: &'static Resource, id: &str, taken: &BTreeSet<Key>) -> Key {
        // Names of Services begin with a letter, and have no dots.
        let name = self.key.name.replace('.', "-");
        let letter = if name.starts_with(|c: char| c.is_ascii_lowercase()) { "" } else { "d" };
        let base = format!("{letter}{name}{}", if resource == SERVICES { "-ingress" } else { "" });
        let key = |n: u64| {
            let name = join(&base, &hash_text(&(self.uid, id, n), SUFFIX_LENGTH));
            Key::new(resource, self.key.namespace.as_deref(), &name)
        };
        let is_usable = |key: &Key| {
            !taken.contains(key) && self.cache.entry(key).is_none_or(|entry| self.is_own(entry))
        };
        (0..u64::MAX).map(key).find(is_usable).expect("objects have only some of the names")
    }

    /// The Service keeps a port until no Ingress uses it.
    fn service_spec(&self, sites: &[Site]) -> Value {
        let ingresses = self.owned().filter_map(|(_, entry)| entry.get::<Ingress>());
        let rules = ingresses.filter_map(|ingress| ingress.spec.as_ref()?.rules.as_ref()).flatten();
        let paths = rules.filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
        let used = paths.filter_map(|path| path.backend.service.as_ref()?.port.as_ref()?.number);
        let wanted = sites.iter().flat_map(|site| &site.routes).map(|route| i32::from(route.port));
        headless_spec(&wanted.chain(used).collect(), &self.selector)
    }

    /// The annotations that others have added to the Ingresses from which this one takes routes.
    /// They may restrict access.
    fn inherited(&self, key: &Key, spec: &Value) -> Vec<(String, String)> {
        let of = |entry: &CachedObject| routes(&json!(entry.get::<Ingress>().map(|one| &one.spec)));
        let had = self.cache.entry(key).map(|entry| of(entry)).unwrap_or_default();
        let new = &routes(spec) - &had;
        let mut found = Vec::new();
        for (_, entry) in
            self.owned().filter(|(_, entry)| !new.is_empty() && !of(entry).is_disjoint(&new))
        {
            let written = written_part(entry);
            let is_added = |name: &str| {
                written["metadata"]["annotations"][name].is_null()
                    && name != ANNOTATION_ADDED_HOSTS
                    && !ingress_problem::ANNOTATIONS.contains(&name)
            };
            found.extend(
                entry.meta().annotations.clone().into_iter().filter(|(name, _)| is_added(name)),
            );
        }
        found
    }

    /// Creates or patches an object; `None` if it is as it should be.
    fn write(&self, key: &Key, spec: Value, options: &SiteOptions) -> Option<PlanAction> {
        let mut annotations = json!(options);
        let (own, others): (Vec<&str>, Vec<&str>) =
            options.keys().partition(|name| name.starts_with(names::PREFIX));
        for (list, names) in [(ANNOTATION_OPTIONS_WRITTEN, own), (ANNOTATION_WRITTEN, others)] {
            if !names.is_empty() {
                annotations[list] = json!(names.join(","));
            }
        }
        let mut body = json!({"metadata": {"annotations": annotations}, "spec": spec});
        for (name, value) in self.inherited(key, &body["spec"]) {
            body["metadata"]["annotations"][name] = json!(value);
        }
        if let Some(entry) = self.cache.entry(key) {
            let mut patch = edit::difference(&written_part(entry), &body)?;
            patch["metadata"]["resourceVersion"] = json!(entry.meta().resource_version.to_string());
            return Some(PlanAction::Patch { key: key.clone(), sub: PatchedPart::Whole, patch });
        }
        body["apiVersion"] = json!(key.resource.api_version());
        body["kind"] = json!(key.resource.kind);
        let metadata = &mut body["metadata"];
        metadata["name"] = json!(key.name);
        metadata["labels"] = json!({LABEL_FROM_LABELS: "true"});
        if let Some(stack) = &self.preview_of {
            metadata["labels"][LABEL_PREVIEW_OF] = json!(stack);
        }
        metadata["ownerReferences"] = json!([edit::controller_reference(self.key, self.uid)]);
        Some(PlanAction::Create { resource: key.resource, namespace: key.namespace.clone(), body })
    }
}

fn headless_spec(ports: &BTreeSet<i32>, selector: &Labels) -> Value {
    let port = |number: &i32| {
        let name = format!("tcp-{number}");
        json!({"name": name, "port": number, "protocol": "TCP", "targetPort": number})
    };
    let mut spec = json!({"clusterIP": "None"});
    if !ports.is_empty() {
        spec["ports"] = ports.iter().map(port).collect();
        spec["selector"] = json!(selector);
    }
    spec
}

/// Makes the URLs with the name of a link lead to its Service.
fn rename_service(site: &mut Site, link: &Link, service: &str) {
    for (_, url) in site.options.iter_mut().filter(|(name, _)| names::WITH_SERVICES.contains(name))
    {
        if own::service_in(url) == Some((link.name.as_str(), link.port)) {
            *url = url.replacen(&format!("://{}", link.name), &format!("://{service}"), 1);
        }
    }
}

/// The hosts and paths in the spec of an Ingress.
fn routes(spec: &Value) -> BTreeSet<String> {
    let rules = spec["rules"].as_array().into_iter().flatten();
    let of_rule = |rule: &Value| {
        let paths = rule["http"]["paths"].as_array().into_iter().flatten();
        Vec::from_iter(paths.map(|path| format!("{}{}", rule["host"], path["path"])))
    };
    rules.flat_map(of_rule).collect()
}

/// The fields of an object that come from labels.
fn written_part(entry: &CachedObject) -> Value {
    let all = &entry.meta().annotations;
    let lists = [ANNOTATION_WRITTEN, ANNOTATION_OPTIONS_WRITTEN];
    let names = lists.iter().filter_map(|list| all.get(*list)).flat_map(|names| names.split(','));
    let annotations: BTreeMap<_, _> =
        names.chain(lists).filter_map(|name| all.get_key_value(name)).collect();
    let spec = match entry.get::<Service>() {
        Some(service) => {
            let mut spec = json!(service.spec);
            if let Some(fields) = spec.as_object_mut() {
                fields
                    .retain(|name, _| ["clusterIP", "ports", "selector"].contains(&name.as_str()));
            }
            spec
        }
        None => json!(entry.get::<Ingress>().map(|ingress| &ingress.spec)),
    };
    json!({"metadata": {"annotations": annotations}, "spec": spec})
}

fn ingress_spec(site: &Site, service: &str, tls: &dyn Fn(&[&str]) -> Value) -> Value {
    let mut hosts: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for route in &site.routes {
        let backend = json!({"service": {"name": service, "port": {"number": route.port}}});
        let path = json!({"path": route.path, "pathType": route.path_type, "backend": backend});
        hosts.entry(&route.host).or_default().push(path);
    }
    let rule = |(host, paths): (&&str, &Vec<Value>)| match *host {
        "" => json!({"http": {"paths": paths}}),
        host => json!({"host": host, "http": {"paths": paths}}),
    };
    let rules: Vec<Value> = hosts.iter().map(rule).collect();
    let mut spec = json!({"ingressClassName": INGRESS_CLASS, "rules": rules});
    let names: Vec<&str> = hosts.into_keys().filter(|host| !host.is_empty()).collect();
    if site.has_tls && !names.is_empty() {
        spec["tls"] = tls(&names);
    }
    spec
}
