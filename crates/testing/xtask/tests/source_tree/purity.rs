//! Checks that the pure crates use no clock, randomness, I/O or runtime, and that the jobs and
//! the parts of Docker's API that run no containers do not depend on the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::tree::{crate_dirs, direct_dependencies, non_test_code, non_test_sources, root};

/// Crates that must not use a clock, randomness, I/O or a runtime, not even through a dependency.
const PURE_CRATES: [&str; 21] = [
    "route-stats",
    "codec",
    "dockerfile",
    "recipe",
    "model",
    "stack-types",
    "stack-edits",
    "backup-types",
    "database-engines",
    "rbac",
    "replication",
    "failover",
    "cel",
    "crd",
    "admission",
    "scheduler",
    "routes",
    "cache",
    "controllers",
    "diagnosis",
    "paths",
];
/// Packages that no pure crate may depend on. The list has those that are likely to get in.
const IMPURE_PACKAGES: [&str; 8] =
    ["tokio", "rand", "hyper", "reqwest", "rustix", "nix", "openraft", "mio"];
/// Items of the standard library, jiff and `backoff` that a pure crate must not use.
const IMPURE_WORDS: [&str; 9] = [
    "SystemTime",
    "Instant::now",
    "Timestamp::now",
    "Zoned::now",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::env",
    "next_delay",
];

#[test]
fn pure_crates_depend_on_no_impure_package() {
    let mut graph = locked_dependencies();
    // For our own packages, the lock file also lists what only their tests use.
    graph.extend(direct_dependencies());
    let impure_packages = |name: &str| {
        let used = reachable(&graph, &format!("pontoon-{name}"));
        Vec::from_iter(IMPURE_PACKAGES.into_iter().filter(|package| used.contains(*package)))
    };
    // The daemon has `mio` only through other packages.
    assert!(impure_packages("daemon").contains(&"mio"), "this test no longer finds the packages");
    for pure_crate in PURE_CRATES {
        let impure = impure_packages(pure_crate);
        assert!(impure.is_empty(), "{pure_crate} depends on {impure:?}");
    }
}

#[test]
fn pure_crates_use_no_impure_item() {
    for pure_crate in PURE_CRATES {
        let dir = crate_dirs().into_iter().find(|dir| dir.ends_with(pure_crate)).unwrap();
        for file in non_test_sources(&dir.join("src")) {
            // These are fixed when the crate is compiled.
            let code = non_test_code(&file).replace("std::env::consts", "");
            for word in IMPURE_WORDS {
                assert!(!code.contains(word), "{}: a pure crate uses {word}", file.display());
            }
        }
    }
}

/// Otherwise each change of the agent would recompile them.
#[test]
fn of_dockers_crates_only_the_engine_depends_on_the_agent() {
    let mut graph = locked_dependencies();
    graph.extend(direct_dependencies());
    let has_agent = |package: &str| reachable(&graph, package).contains("pontoon-agent");
    assert!(has_agent("pontoon-api-docker"), "this test no longer finds the agent");
    for package in ["pontoon-compose", "pontoon-docker-swarm", "pontoon-docker-types"] {
        assert!(!has_agent(package), "{package} depends on the agent");
    }
}

/// They reach nodes with the requests in `data-wire`, or through a trait that the daemon implements.
#[test]
fn no_job_depends_on_the_agent() {
    let mut graph = locked_dependencies();
    graph.extend(direct_dependencies());
    let has_agent = |package: &str| reachable(&graph, package).contains("pontoon-agent");
    assert!(has_agent("pontoon-local-volumes"), "this test no longer finds the agent");

    let plane = root().join("crates/jobs");
    for directory in crate_dirs().iter().filter(|directory| directory.starts_with(&plane)) {
        let package = format!("pontoon-{}", directory.file_name().unwrap().display());
        assert!(graph.contains_key(&package), "{package} is no package");
        assert!(!has_agent(&package), "{package} depends on the agent");
    }
}

/// The packages in Cargo.lock, each with what any of its versions depends on, on any platform.
fn locked_dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let lock = fs::read_to_string(root().join("Cargo.lock")).unwrap();
    let mut graph: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in lock.split("[[package]]\nname = \"").skip(1) {
        let (name, fields) = package.split_once('"').unwrap();
        // Each dependency has a line: ` "NAME",` or ` "NAME VERSION",`.
        let dependencies = fields.lines().filter_map(|line| line.strip_prefix(" \""));
        let names = dependencies.map(|line| line.split([' ', '"']).next().unwrap().to_owned());
        graph.entry(name.to_owned()).or_default().extend(names);
    }
    // It only exists on WebAssembly, where it can use tokio.
    graph.entry("js-sys".to_owned()).or_default().clear();
    graph
}

/// A package and all that it depends on, directly or not.
fn reachable(graph: &BTreeMap<String, BTreeSet<String>>, package: &str) -> BTreeSet<String> {
    let mut visited = BTreeSet::new();
    let mut queue = vec![package];
    while let Some(name) = queue.pop() {
        if visited.insert(name.to_owned()) {
            queue.extend(graph[name].iter().map(String::as_str));
        }
    }
    visited
}
