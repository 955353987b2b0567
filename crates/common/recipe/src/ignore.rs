//! The files that stay out of an image. The last matching pattern wins, so ours come last.

use crate::project::{Project, RecipeResult};

const VARIABLE_FILES: [&str; 2] = ["**/.env*", "**/*.env"];
const LOCKFILES: [&str; 12] = [
    "Gemfile.lock",
    "Pipfile.lock",
    "bun.lock",
    "bun.lockb",
    "composer.lock",
    "pdm.lock",
    "go.sum",
    "package-lock.json",
    "pnpm-lock.yaml",
    "poetry.lock",
    "uv.lock",
    "yarn.lock",
];
/// What belongs to the user's computer, or to the build.
const LOCAL: [&str; 8] = [
    "**/node_modules",
    "**/.venv",
    "venv",
    "**/__pycache__",
    "**/.DS_Store",
    "Dockerfile",
    "Dockerfile.dockerignore",
    ".dockerignore",
];

/// The project's `.dockerignore`, or otherwise what Git ignores.
pub(crate) fn of_project(project: &Project<'_>) -> RecipeResult<String> {
    match project.has(".dockerignore") {
        true => project.text(".dockerignore"),
        false => Ok(from_gitignore(&project.text(".gitignore")?)),
    }
}

/// What a workspace's root ignores, and what its app in `directory` does.
pub(crate) fn of_workspace(
    root: &Project<'_>,
    app: &Project<'_>,
    directory: &str,
) -> RecipeResult<String> {
    let own = with(&of_project(app)?, &["Dockerfile", "Dockerfile.dockerignore"]);
    let lines =
        own.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let moved = lines.map(|line| {
        let (sign, pattern) = line.strip_prefix('!').map_or(("", line), |rest| ("!", rest));
        format!("{sign}{directory}/{}", pattern.trim_start_matches('/'))
    });
    Ok(with(&of_project(root)?, &Vec::from_iter(moved)))
}

/// The patterns of a `.gitignore` as those of a `.dockerignore`. A lockfile decides how packages
/// are installed, so it stays in.
fn from_gitignore(text: &str) -> String {
    let translate = |line: &str| {
        let (sign, pattern) = line.strip_prefix('!').map_or(("", line), |rest| ("!", rest));
        let pattern = pattern.trim_end_matches('/').replace("[!", "[^");
        let depth = if pattern.contains('/') { "" } else { "**/" };
        let is_valid = pattern.matches('[').count() == pattern.matches(']').count()
            && !pattern.ends_with('\\');
        (is_valid && !pattern.is_empty()).then(|| format!("{sign}{depth}{pattern}\n"))
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    with(&String::from_iter(lines.filter_map(translate)), &LOCKFILES.map(|name| format!("!{name}")))
}

pub(crate) fn with(list: &str, patterns: &[impl AsRef<str>]) -> String {
    let lines = list.lines().chain(patterns.iter().map(AsRef::as_ref));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// The project's own `.dockerignore`, and what no image needs.
#[must_use]
pub fn default_ignore_list(own: &str) -> String {
    with(own, &LOCAL)
}

/// An ignore list that also has Git's files, the usual files of variables, and these paths.
#[must_use]
pub fn without_private_files(list: &str, paths: &[String]) -> String {
    with(list, &["**/.git"]) + &private_patterns(paths)
}

/// The lines of an ignore list for the usual files of variables, and for these paths.
#[must_use]
pub fn private_patterns(paths: &[String]) -> String {
    // With the slash, a leading `!` or `#` is part of the name.
    let pattern = |path: &String| format!("/{}", path.replace(['[', '\\', '*', '\n'], "?"));
    with(&with("", &VARIABLE_FILES), &Vec::from_iter(paths.iter().map(pattern)))
}
