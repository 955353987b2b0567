//! Selects the files for each linter.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::tools::npm::BROWSER;
use crate::workspace::Workspace;

/// The linters' own files, which are not linted.
pub(super) const CONFIG_DIR: &str = ".ci/lint";
/// Other people's libraries, which are not linted.
const VENDOR_DIR: &str = "crates/api/dashboard/assets/vendor";
/// The list of the files that are older than the linters.
const EXEMPT_LIST: &str = ".ci/lint/exempt.txt";
/// The kernel reads no more of a shebang.
const SHEBANG_BYTES_MAX: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Language {
    /// TypeScript, too.
    JavaScript,
    Python,
    Rust,
    Shell,
}

/// The files to check, by their paths from the root of the workspace.
#[derive(Debug)]
pub(super) struct Files(BTreeMap<String, Language>);

impl Files {
    pub(super) fn find(workspace: &Workspace) -> Result<Self> {
        let mut files = Vec::new();
        for path in workspace.files.iter().map(String::as_str) {
            let file = workspace.root.join(path);
            if !file.is_symlink() {
                files
                    .push((path, beginning(&file).with_context(|| format!("cannot read {path}"))?));
            }
        }
        let exempt = fs::read_to_string(workspace.root.join(EXEMPT_LIST));
        Self::select(&files, &exempt.with_context(|| format!("cannot read {EXEMPT_LIST}"))?)
    }

    /// `files` has the path and the beginning of every file.
    fn select(files: &[(&str, String)], exempt_list: &str) -> Result<Self> {
        let is_entry = |line: &&str| !line.is_empty() && !line.starts_with('#');
        let mut exempt: BTreeSet<&str> = exempt_list.lines().filter(is_entry).collect();
        let mut selected = BTreeMap::new();
        for (path, beginning) in files {
            if !exempt.remove(path)
                && ![CONFIG_DIR, VENDOR_DIR].iter().any(|dir| Path::new(path).starts_with(dir))
                && let Some(language) = language(path, beginning)
            {
                selected.insert((*path).to_owned(), language);
            }
        }
        let gone = Vec::from_iter(exempt).join(", ");
        ensure!(
            gone.is_empty(),
            "remove the files that no longer exist from {EXEMPT_LIST}: {gone}"
        );
        Ok(Self(selected))
    }

    /// The files of a language, with tests.
    pub(super) fn all(&self, language: Language) -> Vec<&str> {
        self.0.iter().filter(|(_, its)| **its == language).map(|(path, _)| path.as_str()).collect()
    }

    /// The files of a language, without tests other than the journeys through the dashboard.
    pub(super) fn sources(&self, language: Language) -> Vec<&str> {
        let is_typed = |path: &&str| !is_test(path) || Path::new(path).starts_with(BROWSER.source);
        self.all(language).into_iter().filter(is_typed).collect()
    }

    /// The Rust files directly in a directory.
    pub(super) fn rust_files_in(&self, dir: &str) -> Vec<&str> {
        let is_in_dir = |path: &&str| Path::new(path).parent() == Some(Path::new(dir));
        self.all(Language::Rust).into_iter().filter(is_in_dir).collect()
    }
}

fn beginning(file: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(SHEBANG_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The language of a file by its extension, or else by its shebang.
fn language(path: &str, beginning: &str) -> Option<Language> {
    match Path::new(path).extension().and_then(|extension| extension.to_str()) {
        Some("js" | "mjs" | "cjs" | "ts" | "mts" | "cts") => Some(Language::JavaScript),
        Some("py" | "pyi") => Some(Language::Python),
        Some("rs") => Some(Language::Rust),
        Some("sh" | "bash") => Some(Language::Shell),
        _ => {
            let shebang = beginning.lines().next()?.strip_prefix("#!")?;
            // The interpreter can follow `env` or `busybox`.
            shebang.split_whitespace().find_map(interpreted_language)
        }
    }
}

fn interpreted_language(interpreter: &str) -> Option<Language> {
    let name = interpreter.rsplit('/').next()?;
    match name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') {
        "node" => Some(Language::JavaScript),
        "python" => Some(Language::Python),
        "sh" | "ash" | "bash" | "dash" => Some(Language::Shell),
        _ => None,
    }
}

/// `ruff.toml` has the same rule for Python.
fn is_test(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    path.split('/').any(|part| part == "tests")
        || name.starts_with("test_")
        || name.contains(".test.")
}

#[cfg(test)]
mod tests {
    use super::Language::{JavaScript, Python, Rust, Shell};
    use super::*;

    fn select(paths: &[&str], exempt_list: &str) -> Result<Files> {
        let files: Vec<_> = paths.iter().map(|path| (*path, String::new())).collect();
        Files::select(&files, exempt_list)
    }

    #[test]
    fn the_extension_or_the_shebang_gives_the_language() {
        for (path, beginning, expected) in [
            ("a.py", "", Some(Python)),
            ("a.sh", "", Some(Shell)),
            ("a.mjs", "", Some(JavaScript)),
            ("a.d.ts", "", Some(JavaScript)),
            ("a.rs", "#![no_std]", Some(Rust)),
            ("run", "#!/bin/sh\n", Some(Shell)),
            ("run", "#! /bin/bash -e\n", Some(Shell)),
            ("run", "#!/bin/busybox sh\n", Some(Shell)),
            ("v1.2", "#!/usr/bin/env bash\n", Some(Shell)),
            ("run", "#!/usr/bin/env -S python3.11 -u\n", Some(Python)),
            ("run", "#!/usr/bin/env node\n", Some(JavaScript)),
            ("run", "#!/usr/bin/perl\n# sh\n", None),
            ("a.md", "# Title\n#!/bin/sh\n", None),
            ("empty", "", None),
        ] {
            assert_eq!(language(path, beginning), expected, "{path}: {beginning}");
        }
    }

    #[test]
    fn tests_are_linted_but_not_type_checked() {
        let paths = ["a/contests/b.py", "a/test_b.py", "a/tests/b.py", "b.js", "b.test.js"];
        let files = select(&paths, "").unwrap();
        assert_eq!(files.all(Python), paths[..3]);
        assert_eq!(files.sources(Python), ["a/contests/b.py"]);
        assert_eq!(files.all(JavaScript), paths[3..]);
        assert_eq!(files.sources(JavaScript), ["b.js"]);
    }

    #[test]
    fn only_listed_files_and_the_configuration_are_exempt() {
        let paths = ["a/new.py", "a/old.py", "old.py", ".ci/lint/eslint.config.mjs"];
        let files = select(&paths, "# A comment.\n\na/old.py\n").unwrap();
        assert_eq!(files.all(Python), ["a/new.py", "old.py"]);
        assert!(files.all(JavaScript).is_empty());
    }

    #[test]
    fn vendored_files_are_exempt_and_journeys_are_typed() {
        let paths =
            ["crates/api/dashboard/assets/vendor/a.js", "crates/app/pontoon/tests/dashboard/a.js"];
        let files = select(&paths, "").unwrap();
        assert_eq!(files.all(JavaScript), paths[1..]);
        assert_eq!(files.sources(JavaScript), paths[1..]);
    }

    #[test]
    fn a_listed_file_must_exist() {
        let error = select(&["a.py"], "a.py\ngone.py\n").unwrap_err().to_string();
        assert!(error.ends_with("exempt.txt: gone.py"), "{error}");
    }
}
