//! Lists what the nodes hold: in the kernel, on disk and in the daemon.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::harness::require;
use crate::world::{World, run};

/// The items of all nodes by their kind. The daemon only counts its own, so those have no names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inventory(pub(super) BTreeMap<String, Vec<String>>);

impl Inventory {
    /// `None` if something was removed while it was listed.
    pub(super) fn of_kernel(world: &World, nodes: &[&str]) -> Option<Self> {
        let mut inventory = Self::default();
        for node in nodes {
            let daemon = world.daemon_pid(node);
            inventory.add_network(node, &format!("/proc/{daemon}/ns/net"))?;

            for line in fs::read_to_string(format!("/proc/{daemon}/mounts")).ok()?.lines() {
                let [_, path, kind, ..] = Vec::from_iter(line.split(' '))[..] else { continue };
                // A machine also inherits the host's mounts, among them those of other tests.
                if !Path::new(path).starts_with(world.machine_dir(node)) {
                    continue;
                }
                inventory.add("mounts", node, [path.to_owned()]);
                if Path::new(path).starts_with(world.run_dir(node).join("networks")) {
                    inventory.add("networks", node, [path.to_owned()]);
                }
                if kind == "nsfs" {
                    inventory.add_network(path, &format!("/proc/{daemon}/root{path}"))?;
                }
            }
            inventory.add("cgroups", node, cgroups(&world.cgroup_parent(node)));
        }
        Some(inventory)
    }

    pub(super) fn of_everything(world: &World, nodes: &[&str]) -> Option<Self> {
        let mut inventory = Self::of_kernel(world, nodes)?;
        for node in nodes {
            inventory.add_files(world, node);
            inventory.add_daemon(world, node)?;
        }
        Some(inventory)
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.0.get(kind).map_or(0, Vec::len)
    }

    /// The items of a kind that the other inventory does not have.
    pub(super) fn missing_in(&self, other: &Self, kind: &str) -> Vec<&String> {
        let is_in_other = |item| other.0.get(kind).is_some_and(|items| items.contains(item));
        self.0.get(kind).into_iter().flatten().filter(|item| !is_in_other(*item)).collect()
    }

    fn add(&mut self, kind: &str, place: &str, items: impl IntoIterator<Item = String>) {
        let all = self.0.entry(kind.to_owned()).or_default();
        all.extend(items.into_iter().map(|item| format!("{place}: {item}")));
        all.sort();
    }

    fn add_network(&mut self, place: &str, namespace: &str) -> Option<()> {
        let read = |program: &str, args: &str| {
            let mut command = Command::new(require("nsenter"));
            command.arg(format!("--net={namespace}")).arg(require(program)).args(args.split(' '));
            Some(run(command)).filter(|result| result.ok).map(|result| result.out)
        };

        for (kind, args) in [
            ("routes", "-oneline route show table all"),
            ("routing rules", "rule"),
            ("links", "-brief address"),
            ("neighbors", "neigh show nud permanent"),
        ] {
            self.add(kind, place, read("ip", args)?.lines().map(without_link_identity));
        }

        self.add_nftables(place, &read("nft", "--stateless list ruleset")?);
        Some(())
    }

    fn add_nftables(&mut self, place: &str, ruleset: &str) {
        let ruleset = ruleset.replace(",\n", ", ");
        let (mut block, mut has_timeout) = ("", false);
        for line in ruleset.lines().map(str::trim).filter(|line| !["", "}"].contains(line)) {
            let line = line.split(" # ").next().unwrap_or(line);
            if let Some(title) = line.strip_suffix(" {") {
                (block, has_timeout) = (title, false);
            }
            has_timeout |= line.starts_with("flags") && line.contains("timeout");

            let in_block = |text: &str| format!("{block}: {}", text.trim_matches([' ', '\t', '}']));
            match line.strip_prefix("elements = {") {
                // Traffic fills these sets, and the kernel empties them.
                Some(_) if has_timeout => {}
                Some(list) => self.add("nftables elements", place, list.split(',').map(in_block)),
                None => self.add("nftables definitions", place, [in_block(line)]),
            }
        }
    }

    fn add_files(&mut self, world: &World, node: &str) {
        for (name, root) in [("data", world.data_dir(node)), ("run", world.run_dir(node))] {
            let top_level = entries(&root);
            self.add(&format!("files in {name}"), node, top_level.iter().map(|path| shown(path)));
            for directory in top_level {
                let kind = format!("files in {name}/{}", directory.file_name().unwrap().display());
                self.add(&kind, node, descendants(&directory).iter().map(|path| shown(path)));
            }
        }
    }

    fn add_daemon(&mut self, world: &World, node: &str) -> Option<()> {
        let process = PathBuf::from(format!("/proc/{}", world.daemon_pid(node)));
        for target in entries(&process.join("fd")).iter().flat_map(fs::read_link) {
            // Connections come and go, which must not hide a file that stays open.
            let is_socket = shown(&target).starts_with("socket:");
            self.add(if is_socket { "sockets" } else { "descriptors" }, node, [shown(&target)]);
        }
        let processes = entries(&process.join("root/proc")).into_iter();
        let commands = processes.flat_map(|path| fs::read_to_string(path.join("comm")));
        self.add("processes", node, commands);

        let counts = world.api_get(node, "/pontoon/v1/debug/counts")?;
        let unnamed = |count: &Value| (0..count.as_u64().unwrap()).map(|_| String::new());
        self.add("tasks", node, unnamed(&counts["tasks"]));
        for (field, kind) in [("maps", "entries in"), ("storeKeys", "store keys in")] {
            for (name, count) in counts[field].as_object().unwrap() {
                self.add(&format!("{kind} {name}"), node, unnamed(count));
            }
        }
        Some(())
    }
}

/// Drops the peer's index and the random IPv6 address of a link. Each daemon replaces the link of
/// its probe endpoint with an equal one, for which the kernel chooses these anew.
fn without_link_identity(line: &str) -> String {
    let words = line.split_whitespace().filter(|word| !word.starts_with("fe80::"));
    Vec::from_iter(words.filter_map(|word| word.split('@').next())).join(" ")
}

/// The cgroups below a parent, in the unified hierarchy or in each of version 1.
fn cgroups(parent: &str) -> Vec<String> {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = entries(root).into_iter().chain([root.to_owned()]);
    let all = hierarchies.flat_map(|path| descendants(&path.join(parent.trim_start_matches('/'))));
    all.filter(|path| path.is_dir()).map(|path| shown(&path)).collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn descendants(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        paths.push(entry.path());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            paths.extend(descendants(&entry.path()));
        }
    }
    paths
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}
