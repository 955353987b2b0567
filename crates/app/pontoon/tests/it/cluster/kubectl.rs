//! Commands of the installed kubectl with a real cluster. The tests give them as one line, such as
//! `kubectl.run("get pods -l 'app in (web)'")`, and expect that they succeed without warnings.

pub(super) mod accidents;
mod backup_commands;
mod backup_proofs;
mod changes;
pub(super) mod clients;
mod csi;
mod firewall;
mod kubelet_files;
mod lifecycle;
mod metadata;
mod nodes;
mod pod_problems;
mod pods;
mod private_images;
mod reads;
mod recovery;
mod rollout;
mod state;
mod streams;
mod three_nodes;

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;

use crate::harness::require;
use crate::world::{CommandOutput, World, cluster_of_managers, run_with_input, wait_until};
use clients::{Background, DEADLINE, TIMED_OUT, with_deadline};

/// The programs of the image `box:1`, which has a shell unlike the built-in image.
const APPLETS: [&str; 12] =
    ["cat", "echo", "env", "id", "ls", "rm", "seq", "sh", "sleep", "tail", "tar", "touch"];

/// Runs kubectl, with machine a as the server unless a test names others.
///
/// A command line has its words separated by spaces, or quoted by `'…'`.
struct Kubectl {
    world: World,
    /// The managers that get the commands in turn.
    servers: &'static [&'static str],
    command_count: AtomicUsize,
}

impl Kubectl {
    fn new(world: World) -> Kubectl {
        Kubectl::with_servers(world, &["a"])
    }

    /// Sends each command to the next of these managers.
    fn with_servers(world: World, servers: &'static [&'static str]) -> Kubectl {
        Kubectl { world, servers, command_count: AtomicUsize::new(0) }
    }

    /// The server of the next command.
    fn next_server(&self) -> &'static str {
        let count = self.command_count.fetch_add(1, Ordering::Relaxed);
        self.servers[count % self.servers.len()]
    }

    /// Creates a cluster with these machines as managers; `None` if the test is skipped.
    fn with_cluster(names: &[&str]) -> Option<Kubectl> {
        require("kubectl");
        Some(Kubectl::new(cluster_of_managers(names)?))
    }

    /// The same as [`Kubectl::with_cluster`], also with the image `box:1`, which has a shell.
    fn with_box_image(names: &[&str]) -> Option<Kubectl> {
        require("busybox");
        let kubectl = Kubectl::with_cluster(names)?;
        let archive = box_archive(&kubectl.world);
        kubectl.world.pontoon("a", &["image", "import", &archive, "box:1"]).expect_ok();
        Some(kubectl)
    }

    /// A command for the next server, with a deadline.
    fn command(&self, line: &str) -> Command {
        let command = self.world.kubectl_command(self.next_server(), &split_words(line));
        with_deadline(&command, DEADLINE)
    }

    /// Starts a command that runs beside the test.
    fn spawn(&self, line: &str) -> Background {
        Background::start(self.command(line))
    }

    /// Runs a command that may fail.
    fn try_run(&self, line: &str) -> CommandOutput {
        CommandOutput::from(self.command(line).output().unwrap())
    }

    /// Runs a command that must succeed, though with warnings, and returns its output.
    #[track_caller]
    fn run_with_warnings(&self, line: &str) -> String {
        self.try_run(line).expect_ok().out
    }

    /// Runs a command that must succeed with an empty standard error, and returns its output.
    #[track_caller]
    fn run(&self, line: &str) -> String {
        let result = self.try_run(line);
        assert!(result.ok, "{line}: {}{}", result.out, result.err);
        assert_eq!(result.err, "", "{line}");
        result.out
    }

    /// The error message of a command that must fail.
    #[track_caller]
    fn expect_error(&self, line: &str) -> String {
        let result = self.try_run(line);
        assert!(!result.ok, "{line} should have failed, but printed: {}", result.out);
        assert_ne!(result.code, TIMED_OUT, "{line}: {}", result.err);
        result.err
    }

    /// Runs a command with this standard input.
    fn run_with_input(&self, line: &str, input: &str) -> CommandOutput {
        run_with_input(self.command(line), input)
    }

    /// Applies a manifest without warnings.
    #[track_caller]
    fn apply(&self, manifest: &str) -> String {
        let result = self.run_with_input("apply -f -", manifest).expect_ok();
        assert_eq!(result.err, "");
        result.out
    }

    /// The error message for a manifest that must be refused.
    #[track_caller]
    fn expect_apply_error(&self, manifest: &str) -> String {
        self.run_with_input("apply -f -", manifest).expect_error()
    }

    /// An object as JSON, for example `object("deploy web")`.
    fn object(&self, object: &str) -> Value {
        self.world.kubectl_get(self.next_server(), &split_words(object))
    }

    /// One field of an object as text, for example `field("deploy web", ".spec.replicas")`. It is
    /// empty if the object does not have it.
    #[track_caller]
    fn field(&self, object: &str, path: &str) -> String {
        self.run(&format!("get {object} -o jsonpath={{{path}}}"))
    }

    /// Waits until a field has this value.
    #[track_caller]
    fn wait_for_field(&self, object: &str, path: &str, expected: &str) {
        wait_until(&format!("{path} of {object} is {expected}"), || {
            let line = format!("get {object} -o jsonpath={{{path}}}");
            let result = self.try_run(&line);
            (result.ok && result.out == expected).then_some(())
        });
    }

    /// Sends a request for a list to a `hello store`, through the API server. `backend` is the
    /// store in its path, such as `services/db:80`.
    #[track_caller]
    fn store(&self, method: &str, backend: &str, list: &str, value: &Value) -> Value {
        let path = format!("/api/v1/namespaces/default/{backend}/proxy/{list}");
        wait_until(&format!("{method} {path} succeeds"), || {
            let response = self.world.api_request(self.next_server(), method, &path, value);
            response.ok().filter(|(code, _)| (200..300).contains(code)).map(|(_, value)| value)
        })
    }

    /// Waits for an Event with this reason about the object with this name, and returns its
    /// message.
    #[track_caller]
    fn wait_for_event(&self, reason: &str, object_name: &str) -> String {
        self.wait_for_event_with(&format!("reason={reason},involvedObject.name={object_name}"))
    }

    /// Waits for an Event that matches a field selector, and returns its message.
    #[track_caller]
    fn wait_for_event_with(&self, fields: &str) -> String {
        let line =
            format!("get events --field-selector={fields} -o jsonpath={{.items[*].message}}");
        wait_until(&format!("there is an event with {fields}"), || {
            Some(self.try_run(&line).out).filter(|out| !out.is_empty())
        })
    }
}

/// Packs the files of the image `box:1`, busybox and its applets, into a tar file for
/// `pontoon image import` or `docker import`. Returns its path.
pub(super) fn box_archive(world: &World) -> String {
    let root = world.machine_dir("a").join("box");
    install_busybox(&root, &APPLETS);
    std::fs::create_dir_all(root.join("tmp")).unwrap();
    let archive = root.with_extension("tar");
    let packed =
        Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(&archive).arg(".").status();
    assert!(packed.unwrap().success());
    archive.to_str().unwrap().to_owned()
}

/// Adds busybox, which must be static, and these applets to a root file system.
pub(super) fn install_busybox(root: &Path, applets: &[&str]) {
    let programs = root.join("bin");
    std::fs::create_dir_all(&programs).unwrap();
    std::fs::copy(require("busybox"), programs.join("busybox")).unwrap();
    for applet in applets {
        std::os::unix::fs::symlink("busybox", programs.join(applet)).unwrap();
    }
}

/// Splits a command line at spaces outside of single quotes.
pub(super) fn split_words(line: &str) -> Vec<&str> {
    // Of the parts between quotes, every second one is quoted.
    let parts = line.split('\'').enumerate();
    let words = parts.flat_map(|(index, part)| {
        let is_quoted = index % 2 == 1;
        if is_quoted { vec![part] } else { part.split_whitespace().collect() }
    });
    words.collect()
}

/// Asserts that a text contains another.
#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in: {text}");
}
