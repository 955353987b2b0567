//! Reads `package.json`.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::project::{Project, RecipeResult};
use crate::version::numbers;

/// How many scripts that call each other are followed.
const CALLS_MAX: usize = 4;
const SECTIONS: [&str; 3] = ["dependencies", "devDependencies", "optionalDependencies"];
/// Build tools, and the major version from which they use webpack 5.
const FIRST_WITH_WEBPACK_5: [(&str, u32); 5] = [
    ("webpack", 5),
    ("laravel-mix", 6),
    ("react-scripts", 5),
    ("@rails/webpacker", 6),
    ("@vue/cli-service", 5),
];

pub(super) struct Manifest {
    json: Value,
    pub has_workspaces: bool,
}

impl Manifest {
    pub(super) fn read(project: &Project<'_>) -> RecipeResult<Self> {
        let mut manifest = Self::parse(&project.text("package.json")?)?;
        manifest.has_workspaces |= project.text("pnpm-workspace.yaml")?.contains("packages:");
        Ok(manifest)
    }

    pub(super) fn parse(text: &str) -> RecipeResult<Self> {
        let json: Value =
            serde_json::from_str(text).map_err(|error| format!("package.json: {error}"))?;
        Ok(Self {
            has_workspaces: json.pointer("/workspaces").is_some_and(|it| !it.is_null()),
            json,
        })
    }

    /// The patterns in `workspaces`. Yarn and Bun also allow an object there.
    pub(super) fn workspaces(&self) -> Vec<String> {
        let lists = ["/workspaces", "/workspaces/packages"].map(|at| self.json.pointer(at));
        let patterns = lists.into_iter().filter_map(|list| list?.as_array()).flatten();
        patterns.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// The names of all its dependencies.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = &String> {
        SECTIONS
            .iter()
            .filter_map(|section| self.json.get(section)?.as_object())
            .flat_map(Map::keys)
    }

    pub(super) fn has_runtime_dependencies(&self) -> bool {
        self.json.get(SECTIONS[0]).and_then(Value::as_object).is_some_and(|all| !all.is_empty())
    }

    /// The major version of a dependency, if its range starts with one.
    pub(super) fn major_version(&self, package: &str) -> Option<u32> {
        let range = SECTIONS.iter().find_map(|it| self.json.get(it)?.get(package)?.as_str())?;
        numbers(range.trim_start_matches(['^', '~'])).first().copied()
    }

    pub(super) fn has_webpack_4(&self) -> bool {
        let is_older = |(name, first)| self.major_version(name).is_some_and(|major| major < first);
        FIRST_WITH_WEBPACK_5.into_iter().any(is_older)
    }

    pub(super) fn is_only_tools(&self) -> bool {
        !self.has_workspaces
            && !self.has_runtime_dependencies()
            && ["build", "start", "dev"].iter().all(|name| self.script(name).is_none())
    }

    /// The string at a JSON pointer, or an empty one.
    pub(super) fn text(&self, pointer: &str) -> &str {
        self.json.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn script(&self, name: &str) -> Option<&str> {
        self.json["scripts"][name].as_str().map(str::trim).filter(|script| !script.is_empty())
    }

    pub(super) fn depends_on(&self, package: &str) -> bool {
        SECTIONS.iter().any(|section| self.json[section][package].is_string())
    }

    pub(super) fn runtime_dependency<'n>(&self, packages: &[&'n str]) -> Option<&'n str> {
        packages.iter().copied().find(|package| self.json["dependencies"][package].is_string())
    }

    /// Whether the installation needs more files than the manifest and the lockfile.
    pub(super) fn installs_from_source(&self, project: &Project<'_>) -> bool {
        let sections = SECTIONS.iter().filter_map(|section| self.json[section].as_object());
        let mut versions = sections.flatten().filter_map(|(_, version)| version.as_str());
        let is_local =
            |version: &str| ["file:", "link:", "."].iter().any(|start| version.starts_with(start));
        let hooks = ["preinstall", "install", "postinstall", "prepare"];
        let inputs = ["prisma/", "patches/", ".yarn/", ".pnpmfile.*", "binding.gyp"];

        self.has_workspaces
            || versions.any(is_local)
            || hooks.iter().any(|hook| self.script(hook).is_some())
            || project.find(&inputs).is_some()
    }

    /// The script `build`, and the scripts that it names.
    pub(super) fn build_commands(&self) -> String {
        let build = self.script("build").unwrap_or_default();
        let names = BTreeSet::from_iter(build.split([' ', '"', '\'']).chain(["build"]));
        Vec::from_iter(names.iter().filter_map(|name| self.script(name))).join(" ; ")
    }

    pub(super) fn start(&self) -> Option<String> {
        // Nest's `start` compiles the project again.
        let is_nest = self.script("start")? == "nest start" && self.script("start:prod").is_some();
        Some(self.expand(if is_nest { "npm run start:prod" } else { "npm start" }))
    }

    /// Replaces a final call of a script by its text. A package manager would cost memory, and
    /// keep SIGTERM from the program.
    pub(super) fn expand(&self, command: &str) -> String {
        let mut command = command.to_owned();
        for _ in 0..CALLS_MAX {
            let last = command.rsplit("&&").next().unwrap_or_default().trim_start();
            let before = &command[..command.len() - last.len()];
            let words = Vec::from_iter(last.split_whitespace().filter(|word| *word != "run"));
            let ["npm" | "pnpm" | "yarn" | "bun", name] = words[..] else { break };
            // Another directory has other scripts.
            let Some(script) = self.script(name).filter(|_| !before.contains("cd ")) else { break };

            command = match self.script(&format!("pre{name}")) {
                Some(hook) => format!("{before}({hook}) && {script}"),
                None => format!("{before}{script}"),
            };
        }
        command
    }
}
