//! Who fills the Secret `shop/tls` as cert-manager comes and goes.

use jiff::Timestamp;
use pontoon_model::names::{ANNOTATION_INGRESS_PROBLEMS, ANNOTATION_SERVES_TRAFFIC};
use pontoon_model::object::Object;
use pontoon_model::resource::{CustomNames, CustomResources, Resource, ResourceRegistry};
use serde_json::{Value, json};

use super::*;
use crate::ingress::{keys, reconcile};
use crate::plan::PlanAction;

const DEFINITION: &str = "certificates.cert-manager.io";
const ISSUER: &str = "cert-manager.io/cluster-issuer";
const TLS_ACME: &str = "kubernetes.io/tls-acme";

struct Cluster {
    cache: Cache,
    certificates: &'static Resource,
    revision: u32,
}

fn secret() -> Key {
    Key::new(resource::SECRETS, Some("shop"), "tls")
}

fn ingress() -> Key {
    Key::new(resource::INGRESSES, Some("shop"), "site")
}

impl Cluster {
    /// Has a node, and an Ingress with this annotation that leads to a solver.
    fn new(annotation: &str, secret: Option<&str>) -> Self {
        let names = CustomNames::new("cert-manager.io", "Certificate", "certificates", &["v1"]);
        let names = CustomNames { namespaced: true, ..names };
        let kind = CustomResources::default().intern(&names).unwrap();
        let mut cluster = Self { cache: Cache::default(), certificates: kind.stored, revision: 0 };
        cluster.cache.set_registry(ResourceRegistry::with_custom([&kind]));

        let node = json!({"metadata": {"annotations": {ANNOTATION_SERVES_TRAFFIC: "true"}}});
        cluster.write(Key::new(resource::NODES, None, "a"), Some(node));
        let backend = json!({"service": {"name": "cm-acme-http-solver-x", "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let spec = json!({
            "rules": [{"host": "a.test", "http": {"paths": paths}}],
            "tls": [{"hosts": ["a.test"], "secretName": secret}],
        });
        let metadata = json!({"annotations": {annotation: "true"}});
        cluster.write(ingress(), Some(json!({"metadata": metadata, "spec": spec})));
        cluster
    }

    fn write(&mut self, key: Key, object: Option<Value>) -> CacheChange {
        self.revision += 1;
        let object = object.map(|mut object| {
            let metadata = &mut object["metadata"];
            (metadata["namespace"], metadata["name"]) = (json!(key.namespace), json!(key.name));
            metadata["uid"] = json!(key.to_string());
            metadata["creationTimestamp"] = json!(Timestamp::UNIX_EPOCH);
            Object::from_value(key.resource, object, self.revision.into()).unwrap()
        });
        let change = self.cache.apply(key.resource, key.namespace.as_deref(), &key.name, object);
        change.unwrap().unwrap()
    }

    fn set_installed(&mut self, is_installed: bool) -> CacheChange {
        let spec = json!({
            "group": "cert-manager.io",
            "scope": "Namespaced",
            "names": {"plural": "certificates", "kind": "Certificate"},
            "versions": [{"name": "v1", "served": true, "storage": true}],
        });
        let key = Key::new(resource::CUSTOM_RESOURCE_DEFINITIONS, None, DEFINITION);
        self.write(key, is_installed.then(|| json!({ "spec": spec })))
    }

    fn set_certificate(&mut self, namespace: &str, secret: &str) -> CacheChange {
        let certificate = json!({
            "apiVersion": "cert-manager.io/v1",
            "kind": "Certificate",
            "spec": {"secretName": secret},
        });
        self.write(Key::new(self.certificates, Some(namespace), "site"), Some(certificate))
    }

    fn wanted(&self) -> Option<WantedCertificate> {
        wanted_certificate(&self.cache, &secret())
    }

    /// The problems of the Ingress at this age.
    fn problems(&self, seconds: i64) -> String {
        let plan = reconcile(Timestamp::from_second(seconds).unwrap(), &ingress(), &self.cache);
        let Some(PlanAction::Patch { patch, .. }) = plan.actions.first() else {
            return String::new();
        };
        let problems = &patch["metadata"]["annotations"][ANNOTATION_INGRESS_PROBLEMS];
        problems.as_str().unwrap_or_default().to_owned()
    }
}

#[test]
fn an_issuer_means_cert_manager_while_it_is_installed() {
    for annotation in [ISSUER, "cert-manager.io/issuer"] {
        let mut cluster = Cluster::new(annotation, Some("tls"));
        assert!(!cluster.wanted().unwrap().is_contested);
        assert_eq!(cluster.wanted().unwrap().issuers, [("a.test".to_owned(), "true".to_owned())]);

        for is_installed in [true, false] {
            let change = cluster.set_installed(is_installed);
            assert_eq!(cluster.wanted().is_none(), is_installed);
            assert_eq!(keys(&change, &cluster.cache), [ingress()]);
        }
    }
}

#[test]
fn a_setting_ignores_definitions_that_are_left_over() {
    let mut cluster = Cluster::new(ISSUER, Some("tls"));
    cluster.set_installed(true);
    cluster.set_certificate("shop", "tls");

    let system = json!({"metadata": {"annotations": {CERT_MANAGER.setting.annotation(): "false"}}});
    let change = cluster.write(Key::new(resource::NAMESPACES, None, "kube-system"), Some(system));
    assert!(CERT_MANAGER.is_changed_by(&change));
    assert!(!cluster.wanted().unwrap().is_contested);
}

#[test]
fn tls_acme_means_cert_manager_only_with_a_certificate() {
    let mut cluster = Cluster::new(TLS_ACME, Some("tls"));
    cluster.set_installed(true);
    cluster.set_certificate("other", "tls");
    assert!(cluster.wanted().unwrap().is_contested);

    for (name, is_wanted) in [("tls", false), ("renamed", true)] {
        let change = cluster.set_certificate("shop", name);
        assert_eq!(cluster.wanted().is_some(), is_wanted);
        assert!(certificate_keys(&change, &cluster.cache).contains(&secret()));
        assert_eq!(keys(&change, &cluster.cache), [ingress()]);
    }
}

#[test]
fn a_host_without_a_secret_name_is_the_clusters() {
    let mut cluster = Cluster::new(ISSUER, None);
    cluster.set_installed(true);
    let own = Key::new(resource::SECRETS, Some("shop"), "pontoon-tls-a.test");
    assert!(!wanted_certificate(&cluster.cache, &own).unwrap().is_contested);
    assert!(wanted_certificate(&cluster.cache, &own).unwrap().issuers.is_empty());

    cluster.set_certificate("shop", &own.name);
    assert_eq!(wanted_certificate(&cluster.cache, &own), None);
}

#[test]
fn cert_manager_has_time_to_issue_before_that_is_a_problem() {
    let mut annotated = Cluster::new(ISSUER, Some("tls"));
    annotated.set_installed(true);
    let mut plain = Cluster::new("example.com/note", Some("tls"));
    plain.set_installed(true);
    assert!(plain.problems(10).contains("create the Secret"));
    plain.set_certificate("shop", "tls");

    for cluster in [annotated, plain] {
        assert_eq!(cluster.problems(10), "");
        assert!(cluster.problems(600).contains("kubectl describe certificates"));
    }
}
