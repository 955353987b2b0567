//! The packages of a Python project, and the tool that installs them.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};

const REQUIREMENT_FILES_MAX: usize = 8;
const PIP_INSTALL: &str = "pip install --no-cache-dir";
/// Without `--inexact`, it would remove the server that was added.
const UV_SYNC: &str = "uv sync --no-dev --inexact";

enum Tool {
    Uv {
        has_lockfile: bool,
    },
    Poetry,
    Pip,
    /// No file lists the packages, and this requirement is known otherwise.
    Implied(String),
}

pub(super) struct Dependencies {
    tool: Tool,
    pyproject: Value,
    names: BTreeSet<String>,
    /// Whether the installation reads other files of the project.
    needs_source: bool,
}

impl Dependencies {
    pub(super) fn read(project: &Project<'_>, implied: Option<String>) -> RecipeResult<Self> {
        let pyproject: Value = toml::from_str(&project.text("pyproject.toml")?)
            .map_err(|error| format!("pyproject.toml: {}", error.message()))?;
        let tool = tool_of(project, &pyproject, implied)?;

        let mut found = Self { tool, pyproject, names: BTreeSet::new(), needs_source: false };
        match found.tool {
            Tool::Pip => found.read_requirements(project)?,
            _ => found.read_pyproject(),
        }
        Ok(found)
    }

    fn read_pyproject(&mut self) {
        let (project, tools) = (&self.pyproject["project"], &self.pyproject["tool"]);
        let listed = project["dependencies"].as_array().into_iter().flatten();
        let of_poetry = tools["poetry"]["dependencies"].as_object().into_iter().flatten();
        self.names.extend(listed.filter_map(Value::as_str).map(package_name));
        self.names.extend(of_poetry.map(|(name, _)| package_name(name)));

        let sources = format!("{}{}{}", tools["uv"], tools["poetry"], project["dependencies"]);
        self.needs_source |=
            ["\"path\"", "\"workspace\"", "file:"].iter().any(|sign| sources.contains(sign));
    }

    fn read_requirements(&mut self, project: &Project<'_>) -> RecipeResult<()> {
        let mut pending = vec!["requirements.txt".to_owned()];
        for _ in 0..REQUIREMENT_FILES_MAX {
            let Some(path) = pending.pop() else { break };
            let directory = path.trim_end_matches(|c| c != '/');
            for line in project.text(&path)?.lines() {
                let line = line.split('#').next().unwrap_or_default().trim();
                if let Some(included) = line.strip_prefix("-r ") {
                    let included = plain(included.trim().trim_start_matches("./"))?;
                    pending.push(format!("{directory}{included}"));
                }
                let is_option = line.starts_with('-') && !line.starts_with("--hash");
                self.needs_source |= is_option || line.starts_with('.') || line.contains('/');
                self.names.insert(package_name(line));
            }
        }

        if !pending.is_empty() {
            return Err(format!("the requirements are in more than {REQUIREMENT_FILES_MAX} files"));
        }
        Ok(())
    }

    pub(super) fn has(&self, package: &str) -> bool {
        self.names.contains(package)
    }

    /// The string at a JSON pointer into `pyproject.toml`.
    pub(super) fn setting(&self, pointer: &str) -> Option<&str> {
        self.pyproject.pointer(pointer)?.as_str()
    }

    pub(super) fn python_range(&self) -> &str {
        let pointers = ["/project/requires-python", "/tool/poetry/dependencies/python"];
        pointers.iter().find_map(|pointer| self.setting(pointer)).unwrap_or_default()
    }

    pub(super) fn tool_name(&self) -> &'static str {
        match self.tool {
            Tool::Uv { .. } => "uv",
            Tool::Poetry => "Poetry",
            Tool::Pip | Tool::Implied(_) => "pip",
        }
    }

    /// Installs the tool outside of the project's environment.
    pub(super) fn set_up(&self, draft: &mut Draft) {
        match self.tool {
            Tool::Uv { .. } => {
                draft.add(format!("RUN {PIP_INSTALL} uv"));
                draft.add("ENV UV_PROJECT_ENVIRONMENT=/opt/venv UV_PYTHON=/opt/venv/bin/python \\");
                draft.add("    UV_COMPILE_BYTECODE=1 UV_NO_CACHE=1");
            }
            Tool::Poetry => draft.add(format!("RUN {PIP_INSTALL} 'poetry>=2,<3'")),
            Tool::Pip | Tool::Implied(_) => {}
        }
    }

    /// Installs the packages. The `added` ones come first, so that the project's versions win.
    pub(super) fn install(&self, draft: &mut Draft, added: &[&str]) {
        if !added.is_empty() {
            draft.run_with_variables(&format!("{PIP_INSTALL} {}", added.join(" ")));
        }

        let manifests = |files| (!self.needs_source).then_some(files);
        match &self.tool {
            Tool::Uv { has_lockfile: false } => draft.install(None, UV_SYNC),
            Tool::Uv { has_lockfile: true } => {
                let command = format!("{UV_SYNC} --frozen --no-install-project");
                draft.install(manifests("pyproject.toml uv.lock"), &command);
                draft.run_with_variables(&format!("{UV_SYNC} --locked"));
            }
            Tool::Poetry => {
                let command = "poetry install --only main --no-root --compile";
                draft.install(manifests("pyproject.toml poetry.lock*"), command);
            }
            Tool::Pip => {
                let command = format!("{PIP_INSTALL} -r requirements.txt");
                draft.install(manifests("requirements.txt"), &command);
            }
            Tool::Implied(requirement) => {
                draft.warn(format!(
                    "no file lists the project's packages, so it gets only {requirement}, which \
                     its settings name; run `pip freeze > requirements.txt`"
                ));
                draft.run_with_variables(&format!("{PIP_INSTALL} '{requirement}'"));
                draft.add("COPY . ./");
            }
        }
    }
}

fn tool_of(
    project: &Project<'_>,
    pyproject: &Value,
    implied: Option<String>,
) -> RecipeResult<Tool> {
    if project.has("uv.lock") && project.has("poetry.lock") {
        return Err("there are two lockfiles, uv.lock and poetry.lock; remove one".into());
    }

    let files =
        ["uv.lock", "poetry.lock", "requirements.txt", "Pipfile", "pdm.lock", "requirements*"];
    match project.find(&files) {
        Some("uv.lock") => Ok(Tool::Uv { has_lockfile: true }),
        Some("poetry.lock") => Ok(Tool::Poetry),
        Some("requirements.txt") => Ok(Tool::Pip),
        Some(file) => {
            Err(format!("{file} is not supported; list the packages in requirements.txt"))
        }
        None if pyproject["tool"]["poetry"].is_object() => Ok(Tool::Poetry),
        None if pyproject["project"].is_object() => Ok(Tool::Uv { has_lockfile: false }),
        None => implied.map(Tool::Implied).ok_or_else(|| {
            "no file lists the project's packages; run `pip freeze > requirements.txt`".into()
        }),
    }
}

fn package_name(requirement: &str) -> String {
    let name = requirement.chars().take_while(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
    String::from_iter(name).to_lowercase().replace(['_', '.'], "-")
}
