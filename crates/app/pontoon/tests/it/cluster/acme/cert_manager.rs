//! cert-manager comes and goes beside the cluster's own ACME. The test writes what it would write.

use serde_json::{Value, json};

use super::Sites;
use super::servers::curl;
use crate::world::wait_until;

const DEFINITION: &str = "certificates.cert-manager.io";
const ISSUER: &str = "--annotation=cert-manager.io/cluster-issuer=letsencrypt";
const LABEL: &str = "pontoon.io/managed-certificate";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

pub(super) fn an_installed_cert_manager_keeps_its_secrets_and_challenges(sites: &Sites) {
    let world = &sites.world;
    for name in ["ordered", "later"] {
        sites.servers.set_address(&format!("{name}.example.com"), world.address("a"));
    }
    create_ingress(sites, "ordered", "ordered.example.com");
    create_ingress(sites, "placeholder", "placeholder.internal");
    sites.wait_for_site("ordered.example.com", &["a"], "root.pem", "web");
    sites.wait_for_problem("placeholder", "private name");
    let (counts, ordered) = (sites.counts(), sites.chain("ordered"));

    // Of the cluster's Secrets, only that with a CA's certificate stays until it is replaced.
    install(sites);
    wait_until("the placeholder is gone", || sites.secret("placeholder").is_none().then_some(()));
    sites.wait_for_problem("ordered", "cert-manager has not replaced it");
    assert_eq!(sites.chain("ordered"), ordered);

    create_ingress(sites, "later", "later.example.com");
    a_solver_gets_its_challenge(sites, "later.example.com");
    assert_eq!(sites.secret("later"), None);
    // It is self-signed, and for another host: the cluster would replace one of its own.
    world.api_create("a", SECRETS, &issued("later"));
    let written = sites.secret("later").unwrap();
    world.kubectl("a", &["delete", "ingress", "later", "solver"]).expect_ok();

    let patch = issued("ordered").to_string();
    world.kubectl("a", &["patch", "secret", "ordered", "--type=merge", "-p", &patch]).expect_ok();
    let released = wait_until("the label is gone", || {
        sites.secret("ordered").filter(|secret| secret["metadata"]["labels"][LABEL].is_null())
    });
    assert_eq!(released["metadata"]["annotations"], issued("ordered")["metadata"]["annotations"]);
    assert_eq!(sites.secret("later").unwrap(), written);
    assert_eq!(sites.counts(), counts);

    let private = "--annotation=cert-manager.io/cluster-issuer=company";
    let rule = "--rule=payroll.example.com/*=web:8080,tls=payroll";
    world.kubectl("a", &["create", "ingress", "payroll", rule, private]).expect_ok();

    // Without cert-manager, the annotation asks the cluster again, unless its issuer may be private.
    world.kubectl("a", &["delete", "crd", DEFINITION]).expect_ok();
    sites.wait_for_problem("placeholder", "private name");
    sites.wait_for_problem("payroll", "needs the issuer \"company\"");
    wait_until("the cluster has ordered anew", || (sites.counts().1 > counts.1).then_some(()));
    sites.wait_for_site("ordered.example.com", &["a"], "root.pem", "web");
    assert_eq!(sites.counts(), (counts.0 + 1, counts.1 + 1));
}

/// The host redirects to HTTPS, and the cluster has an answer of its own to every token.
fn a_solver_gets_its_challenge(sites: &Sites, host: &str) {
    let path = format!("/.well-known/acme-challenge/{}", "s".repeat(43));
    let rule = format!("--rule={host}{path}=web:8080");
    sites.world.kubectl("a", &["create", "ingress", "solver", &rule]).expect_ok();

    let url = format!("http://{}{path}", sites.world.address("b"));
    wait_until("the solver answers", || {
        let body = curl(&["--header", &format!("Host: {host}"), &url]).ok()?;
        body.contains("\"pod\":\"web").then_some(())
    });
}

fn create_ingress(sites: &Sites, name: &str, host: &str) {
    let rule = format!("--rule={host}/*=web:8080,tls={name}");
    sites.world.kubectl("a", &["create", "ingress", name, &rule, ISSUER]).expect_ok();
}

fn install(sites: &Sites) {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let spec = json!({
        "group": "cert-manager.io",
        "scope": "Namespaced",
        "names": {"plural": "certificates", "kind": "Certificate"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    let definition = json!({"metadata": {"name": DEFINITION}, "spec": spec});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    sites.world.api_create("a", path, &definition);
}

/// A Secret as a `selfSigned` issuer fills it.
fn issued(name: &str) -> Value {
    let made = rcgen::generate_simple_self_signed(["other.example.com".to_owned()]).unwrap();
    json!({
        "metadata": {"name": name, "annotations": {"cert-manager.io/certificate-name": name}},
        "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem()},
    })
}
