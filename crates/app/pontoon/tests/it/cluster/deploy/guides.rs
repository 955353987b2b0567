//! Follows the five main guides as a deployer on a laptop. Every `sh` block must succeed, and print
//! the lines of the `text` block after it. Piped output has more lines than the guides show.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Cluster;
use super::directory::load_python;
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::harness::require;
use crate::world::{binary, run};

const GUIDES: [&str; 5] = ["deploy", "environment-variables", "rollback", "scale", "staging"];

pub(super) fn their_commands_print_what_they_show(cluster: &Cluster) {
    load_python(cluster);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let directory = cluster.write("greeter", &[]);
    for file in ["Dockerfile", "app.py"] {
        fs::copy(root.join("examples/greeter").join(file), directory.join(file)).unwrap();
    }

    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let mut printed = String::new();
    for guide in GUIDES {
        let page = fs::read_to_string(root.join(format!("docs/guides/{guide}.md"))).unwrap();
        for block in page.split("```").skip(1).step_by(2) {
            match block.split_once('\n').unwrap() {
                ("sh", commands) => printed = run_block(cluster, &directory, commands),
                ("text", shown) => {
                    let missing =
                        shown.lines().find(|line| !words(&printed).contains(&words(line)));
                    assert_eq!(missing, None, "in the guide {guide}, after:\n{printed}");
                }
                (language, _) => assert_eq!(language, "yaml", "in the guide {guide}"),
            }
        }
    }

    // Production has the code of staging, even without that stack, and its own variables.
    cluster.dev(&directory, "domain add new.test").expect_ok();
    let shown = cluster.dev(&directory, "domain rm greeter.test").expect_ok().out;
    assert!(shown.contains("runs at https://new.test ("), "{shown}");
    cluster.dev(&directory, "restart").expect_ok();
    let page = cluster.get("a", "https://new.test/", &[]);
    assert!(page.contains("Ahoy, everyone") && page.contains("Brought to you by"), "{page}");
}

fn run_block(cluster: &Cluster, directory: &Path, commands: &str) -> String {
    let script = format!("exec 2>&1; set -e; pontoon() {{ \"$BINARY\" \"$@\"; }}\n{commands}");
    let mut bash = Command::new(require("bash"));
    bash.args(["-c", &script]).env("BINARY", binary()).env("HOME", cluster.path("home"));
    bash.env("PONTOON_RUN_DIR", cluster.path("none")).env("KUBECONFIG", cluster.path("dev.yaml"));
    let mut bash = with_deadline(&bash, 3 * DEADLINE);
    bash.current_dir(directory);

    let result = run(bash);
    assert!(result.ok, "{commands}\nprinted:\n{}", result.out);
    result.out
}
