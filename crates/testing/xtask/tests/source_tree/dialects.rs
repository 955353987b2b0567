//! Checks that dialects do not know each other, and that the daemon uses them only through their
//! trait, so that a new one changes only the list of them.

use crate::tree::{direct_dependencies, non_test_code, non_test_sources, product_sources, root};

const DIALECTS: [&str; 5] = [
    "pontoon-api-consul",
    "pontoon-api-docker",
    "pontoon-api-etcd",
    "pontoon-api-kube",
    "pontoon-dashboard",
];
/// The packages that all dialects may use.
const SHARED: [&str; 2] = ["pontoon-audit", "pontoon-dialect"];
/// The types that implement `Dialect`, by their crates. Docker's API is also served without a
/// cluster, so the daemon knows more of it.
const TYPES: [(&str, &str); 5] = [
    ("consul", "ConsulDialect"),
    ("docker", "DockerDialect"),
    ("etcd", "EtcdDialect"),
    ("kube", "KubeDialect"),
    ("dashboard", "DashboardDialect"),
];
const LIST: &str = "crates/app/daemon/src/dialects.rs";

#[test]
fn dialects_and_what_they_share_depend_on_no_dialect() {
    let dependencies = direct_dependencies();
    for package in DIALECTS.into_iter().chain(SHARED) {
        for dialect in DIALECTS {
            assert!(!dependencies[package].contains(dialect), "{package} depends on {dialect}");
        }
    }
}

#[test]
fn only_the_list_of_dialects_names_them() {
    let sources = product_sources();
    for (name, type_name) in TYPES {
        let own = root().join("crates/api").join(name);
        let mut files = Vec::from_iter(sources.iter().filter(|file| !file.starts_with(&own)));
        files.retain(|file| non_test_code(file).contains(type_name));
        assert_eq!(files, [&root().join(LIST)], "these files name {type_name}");
    }
}

/// The Kubernetes API is also the daemon's own, and commands on users end sessions of the
/// dashboard.
#[test]
fn only_the_list_of_dialects_uses_consul_and_etcd() {
    for name in ["pontoon_api_consul", "pontoon_api_etcd"] {
        let mut files = non_test_sources(&root().join("crates/app/daemon/src"));
        files.retain(|file| non_test_code(file).contains(name));
        assert_eq!(files, [root().join(LIST)], "these files of the daemon use {name}");
    }
}
