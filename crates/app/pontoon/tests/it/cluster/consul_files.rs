//! Services and script checks from Consul definition files: the `.hcl` and `.json` files in the
//! directory of `--consul-config-dir`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::consul::{get, put};
use super::consul_worker::Cluster;
use crate::world::{World, text, wait_until};

/// A directory with definition files, which all machines use.
pub(super) struct DefinitionFiles(TempDir);

impl DefinitionFiles {
    /// An empty directory.
    pub(super) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// The path of the directory.
    pub(super) fn dir(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

/// The files register services on the manager a and the worker w.
pub(super) fn services_are_registered(Cluster { world, files }: &Cluster) {
    // The check of the service `db` passes while the file `ready` exists.
    let command = format!(r#"["test", "-e", "{}"]"#, files.path("ready").display());
    let check = format!(r#"check {{ args = {command} interval = "1s" }}"#);
    fs::write(files.path("db.hcl"), format!(r#"service {{ name = "db" {check} }}"#)).unwrap();
    // The directory of a Consul agent often contains its settings, too, which are ignored.
    let settings = "datacenter = \"dc1\"\nlog_level = \"INFO\"\n";
    fs::write(files.path("agent.hcl"), settings).unwrap();
    // `test` exits with 1, which is a warning in Consul.
    wait_for_checks(world, &[("a", "warning"), ("w", "warning")]);
    fs::write(files.path("ready"), "").unwrap();
    wait_for_checks(world, &[("a", "passing"), ("w", "passing")]);
}

/// A service that is removed from the files is deregistered: on a while its daemon runs, and on w
/// when its daemon starts again.
pub(super) fn removed_services_are_deregistered(Cluster { world, files }: &Cluster) {
    world.keep_daemon_down("w");
    fs::remove_file(files.path("db.hcl")).unwrap();
    wait_for_checks(world, &[("w", "passing")]);
    world.let_daemon_restart("w");
    wait_for_checks(world, &[]);
}

pub(super) fn an_invalid_file_is_a_warning(Cluster { world, files }: &Cluster) {
    reload_applies_the_files(world, files);
    fs::write(files.path("bad.json"), "{").unwrap();
    for node in ["a", "w"] {
        let error = put(world, node, "agent/reload", "");
        assert!(error.contains("bad.json"), "{node}: {error}");
    }
    wait_until("the problem is reported", || {
        let status = world.json_or_null("a", &["status"]);
        status["warning"].as_str()?.contains("bad.json").then_some(())
    });
}

/// When a reload returns, new definitions are registered and removed ones are deregistered.
fn reload_applies_the_files(world: &World, files: &DefinitionFiles) {
    let is_registered_after_reload = |node| {
        assert_eq!(put(world, node, "agent/reload", ""), "", "{node}");
        get(world, node, "agent/services")["cache"].is_object()
    };
    for node in ["a", "w"] {
        fs::write(files.path("cache.hcl"), r#"service { name = "cache" }"#).unwrap();
        assert!(is_registered_after_reload(node), "{node}");
        fs::remove_file(files.path("cache.hcl")).unwrap();
        assert!(!is_registered_after_reload(node), "{node}");
    }
}

/// Waits until the service `db` is registered on exactly these nodes, with these states of its
/// check.
fn wait_for_checks(world: &World, expected: &[(&str, &str)]) {
    let expected: BTreeMap<_, _> =
        expected.iter().map(|(node, status)| (node.to_string(), status.to_string())).collect();
    wait_until(&format!("the checks are {expected:?}"), || {
        let checks = get(world, "a", "health/checks/db");
        let checks = checks.as_array()?.iter();
        let statuses = checks.map(|check| (text(&check["Node"]), text(&check["Status"])));
        (statuses.collect::<BTreeMap<_, _>>() == expected).then_some(())
    });
}

/// A check that a client deregisters is registered again within a minute. That does not end the
/// maintenance of the service, which is a second check, and was enabled by a client.
pub(super) fn a_deregistered_check_returns(world: &World) {
    put(world, "a", "agent/service/maintenance/db?enable=true", "");
    let error = put(world, "a", "agent/check/deregister/service:db", "");
    assert_eq!(error, "", "the check is deregistered");
    wait_until("the check is registered again", || {
        let checks = get(world, "a", "agent/checks");
        (checks["service:db"]["Status"] == "passing").then_some(())
    });
    let checks = get(world, "a", "agent/checks");
    assert_eq!(checks.as_object().map(serde_json::Map::len), Some(2), "{checks}");
    put(world, "a", "agent/service/maintenance/db?enable=false", "");
}
