//! Runs the tutorial as a reader does: its `sh` blocks, unchanged and in order, in one bash. Each
//! must succeed, and print what the `text` block after it shows.
//!
//! Two things are supplied from outside. `cargo build` does nothing, because the binary under test
//! is already where it would put one. And the stand-ins of `tests/images` replace Docker Hub.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{require, skip, tests};
use crate::world::{binary, run};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const PAGE: &str = "docs/getting-started/tutorial.md";
/// The script prints this after each block.
const END_OF_BLOCK: &str = "--- end of block\n";
/// In the page's output: any text within a line or, alone in a line, any number of lines.
const ELLIPSIS: &str = "…";

const PROLOGUE: &str = r#"
exec 2>&1
set -eo pipefail
cargo() { test "$*" = build; }
"#;
/// Runs before the block that deploys the application.
const LOAD_IMAGES: &str = r#"
loaded=$(pontoon image load "$PONTOON_IMAGES/nginx.tar" 2>&1) || { echo "$loaded"; exit 1; }
"#;

tests![its_commands_print_what_it_shows, other_output_is_noticed];

fn its_commands_print_what_it_shows() {
    let page = fs::read_to_string(Path::new(REPOSITORY).join(PAGE)).unwrap();
    let steps = steps(&page);
    let Some(computer) = Computer::new() else { return };
    let transcript = computer.run(&script(&steps));

    let mut rest = transcript.as_str();
    for Step { commands, output } in &steps {
        let Some((printed, later)) = rest.split_once(END_OF_BLOCK) else {
            panic!("this block of {PAGE} failed:\n{commands}\nIt printed:\n{rest}");
        };
        assert!(
            shows(output, printed),
            "this block of {PAGE}:\n{commands}\nprinted:\n{printed}\nbut the page shows:\n{output}"
        );
        rest = later;
    }
}

fn other_output_is_noticed() {
    let shown = "a runs at 10.213.0.2; …\n…\nNAME   AGE\n";
    assert!(shows(shown, "a runs at 10.213.7.2; next\n\none\ntwo\nNAME AGE\n"));
    assert!(shows(shown, "starting a …\na runs at 10.213.0.2; next\nNAME AGE\n"));
    assert!(!shows(shown, "a runs at 10.213.7.3; next\nNAME AGE\n"));
    assert!(!shows(shown, "a runs at 10.213.0.2; next\n"));
    assert!(!shows(shown, "a runs at 10.213.0.2; next\nNAME AGE\nerror\n"));
}

/// An `sh` block, and what the page shows as its output.
struct Step<'p> {
    commands: &'p str,
    output: &'p str,
}

/// All code blocks of the page. Fails on one that the test would neither run nor compare.
fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    // Every second part is within a fence.
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 0 {
            assert!(
                !part.contains("\n\n    ") && !part.contains("~~~"),
                "code without ```: {part}"
            );
            continue;
        }
        let (language, content) = part.split_once('\n').unwrap();
        match (language, steps.last_mut()) {
            ("sh", _) => steps.push(Step { commands: content, output: "" }),
            ("text", Some(step)) if step.output.is_empty() => step.output = content,
            _ => panic!("neither commands nor their output: {part}"),
        }
    }
    assert!(!steps.is_empty(), "{PAGE} has no commands");
    steps
}

fn script(steps: &[Step<'_>]) -> String {
    let mut script = PROLOGUE.to_owned();
    for step in steps {
        if step.commands.contains("FROM nginx") {
            script += LOAD_IMAGES;
        }
        script += &format!("{}printf %s '{END_OF_BLOCK}'\n", step.commands);
    }
    script
}

/// Whether the page's output stands for the printed one. These do not count: empty lines, the
/// widths of columns, the machines' subnet, and the progress that a slow command reports.
fn shows(shown: &str, printed: &str) -> bool {
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        lines.filter(|line| !line.is_empty()).collect()
    };
    let shown = lines(&shown.replace("10.213.0.", "10.213.…."));
    let same_line = |shown: &String, printed: &String| {
        let [shown, printed] = [shown, printed].map(|line| line.chars().collect::<Vec<_>>());
        matches(&shown, &printed, &|c| ELLIPSIS.contains(*c), &char::eq)
    };
    let mut printed = lines(printed);
    printed.retain(|line| !line.ends_with(ELLIPSIS));
    matches(&shown, &printed, &|line| line == ELLIPSIS, &same_line)
}

/// Whether the items match a pattern in which a wildcard stands for any number of them.
fn matches<T>(
    pattern: &[T],
    items: &[T],
    is_wildcard: &impl Fn(&T) -> bool,
    same: &impl Fn(&T, &T) -> bool,
) -> bool {
    let Some((first, pattern)) = pattern.split_first() else { return items.is_empty() };
    let matches_from = |start: usize| matches(pattern, &items[start..], is_wildcard, same);
    if is_wildcard(first) {
        return (0..=items.len()).any(matches_from);
    }
    items.first().is_some_and(|item| same(first, item)) && matches_from(1)
}

/// The reader's source directory, home and data directory.
struct Computer {
    dir: tempfile::TempDir,
    images: PathBuf,
}

impl Computer {
    /// `None` if the test is skipped.
    fn new() -> Option<Self> {
        if !pontoon_test_support::is_root() {
            return None;
        }
        let Some(images) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
            skip("the images are missing: `cargo xtask test` makes them")
        };
        require("curl");
        let dir = tempfile::Builder::new().prefix("pontoon-it-").tempdir_in("/tmp").unwrap();
        let build_dir = dir.path().join("target/host/debug");
        fs::create_dir_all(&build_dir).unwrap();
        symlink(binary(), build_dir.join("pontoon")).unwrap();
        Some(Self { dir, images })
    }

    /// Runs a script, and returns all that it has printed.
    fn run(&self, script: &str) -> String {
        let dir = self.dir.path();
        let bash = require("bash");
        let mut command = Command::new(&bash);
        command.args(["-c", script]).current_dir(dir).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap()).env("SHELL", bash).env("HOME", dir);
        command.env("PONTOON_DATA_DIR", dir).env("PONTOON_IMAGES", &self.images);
        // Nothing listens at this proxy, so that the nodes never contact Docker Hub.
        command.env("HTTPS_PROXY", "http://127.0.0.1:9").env("NO_PROXY", "10.0.0.0/8,site.test");
        run(command).out
    }
}

impl Drop for Computer {
    /// Removes the machines of a run that did not get to the last block.
    fn drop(&mut self) {
        let mut command = Command::new(binary());
        command.arg("--data-dir").arg(self.dir.path()).args(["machine", "rm", "--all"]);
        let result = run(command);
        if !result.ok {
            eprintln!("remove the machines: {}", result.err);
        }
    }
}
