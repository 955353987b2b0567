//! Finds the packages whose comments have examples. rustdoc reads a whole crate to find out.

use std::fs;

use anyhow::{Context, Result};

use crate::packages::Package;
use crate::workspace::Workspace;

/// The languages of the code blocks that rustdoc leaves alone. It takes any other for Rust.
const OTHER_LANGUAGES: [&str; 2] = ["text", "json"];

/// Whether a comment in the package's `src` has a block of Rust.
pub(super) fn are_in(workspace: &Workspace, package: &Package) -> Result<bool> {
    let sources = package.directory.join("src");
    for file in workspace.files.iter().filter(|file| file.ends_with(".rs")) {
        let path = workspace.root.join(file);
        if path.starts_with(&sources)
            && has_example(
                &fs::read_to_string(path).with_context(|| format!("cannot read {file}"))?,
            )
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_example(source: &str) -> bool {
    let comments = source.lines().map(str::trim_start);
    let comments =
        comments.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = comments.filter_map(|comment| comment.trim_start().strip_prefix("```"));

    // Every second fence closes a block.
    fences.step_by(2).any(|language| !OTHER_LANGUAGES.contains(&language))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_of_rust_in_doc_comments_are_examples() {
        for (source, expected) in [
            ("//! ```\n//! run();\n//! ```", true),
            ("/// ```text\n/// a\n/// ```\n    /// ```no_run\n    /// run();\n    /// ```", true),
            ("/// ```text\n/// a\n/// ```\n/// ```json\n/// {}\n/// ```", false),
            ("// ```\nconst FENCE: &str = \"```\";", false),
        ] {
            assert_eq!(has_example(source), expected, "{source}");
        }
    }
}
