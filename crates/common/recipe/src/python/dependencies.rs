//! The packages of a Python project, and the tool that installs them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};
use crate::request::Revision;

const REQUIREMENT_FILES_MAX: usize = 8;
const PIP_INSTALL: &str = "pip install --no-cache-dir";
/// Without `--inexact`, it would remove the server that was added.
const UV_SYNC: &str = "uv sync --no-dev --inexact";

/// Where projects without `requirements.txt` keep the requirements for production.
const OTHER_REQUIREMENTS: [&str; 6] = [
    "requirements/production.txt",
    "requirements/prod.txt",
    "requirements-prod.txt",
    "requirements/base.txt",
    "requirements/common.txt",
    "requirements/requirements.txt",
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Pipfile {
    packages: BTreeMap<String, IgnoredAny>,
    requires: PipfileRequires,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PipfileRequires {
    python_version: String,
}

enum Tool {
    Uv {
        has_lockfile: bool,
    },
    Poetry,
    Pdm,
    Pipenv {
        has_lockfile: bool,
    },
    /// With the path of its requirements file.
    Pip(&'static str),
    /// No file lists the packages, and this requirement is known otherwise.
    Implied(String),
}

pub(super) struct Dependencies {
    tool: Tool,
    pyproject: Value,
    names: BTreeSet<String>,
    /// Whether the installation reads other files of the project.
    needs_source: bool,
    /// The Python version in a `Pipfile`, or empty.
    pipfile_python: String,
    has_two_lockfiles: bool,
}

impl Dependencies {
    pub(super) fn read(
        project: &Project<'_>,
        revision: Revision,
        implied: Option<String>,
    ) -> RecipeResult<Self> {
        let pyproject: Value = toml::from_str(&project.text("pyproject.toml")?)
            .map_err(|error| format!("pyproject.toml: {}", error.message()))?;
        let tool = tool_of(project, &pyproject, revision, implied)?;

        let mut found = Self {
            tool,
            pyproject,
            names: BTreeSet::new(),
            needs_source: false,
            pipfile_python: String::new(),
            has_two_lockfiles: project.has("uv.lock") && project.has("poetry.lock"),
        };
        match found.tool {
            Tool::Pip(file) => found.read_requirements(project, file)?,
            Tool::Pipenv { .. } => found.read_pipfile(project)?,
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

    fn read_pipfile(&mut self, project: &Project<'_>) -> RecipeResult<()> {
        let text = project.text("Pipfile")?;
        let pipfile: Pipfile =
            toml::from_str(&text).map_err(|error| format!("Pipfile: {}", error.message()))?;
        self.names.extend(pipfile.packages.keys().map(|name| package_name(name)));
        self.pipfile_python = pipfile.requires.python_version;
        self.needs_source = text.contains("path") || text.contains("file");
        Ok(())
    }

    fn read_requirements(&mut self, project: &Project<'_>, file: &str) -> RecipeResult<()> {
        self.needs_source = file.contains('/');
        let mut pending = vec![file.to_owned()];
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
        pointers.iter().find_map(|pointer| self.setting(pointer)).unwrap_or(&self.pipfile_python)
    }

    pub(super) fn tool_name(&self) -> &'static str {
        match self.tool {
            Tool::Uv { .. } => "uv",
            Tool::Poetry => "Poetry",
            Tool::Pdm => "PDM",
            Tool::Pipenv { .. } => "Pipenv",
            Tool::Pip(_) | Tool::Implied(_) => "pip",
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
            Tool::Pdm => draft.add(format!("RUN {PIP_INSTALL} 'pdm>=2,<3'")),
            Tool::Pipenv { .. } => draft.add(format!("RUN {PIP_INSTALL} pipenv")),
            Tool::Pip(_) | Tool::Implied(_) => {}
        }
    }

    /// Installs the packages. The `added` ones come first, so that the project's versions win.
    pub(super) fn install(&self, draft: &mut Draft, added: &[&str]) {
        if self.has_two_lockfiles {
            draft.warn(format!(
                "there are two lockfiles, uv.lock and poetry.lock, and the build uses {}; remove \
                 the other one",
                self.tool_name()
            ));
        }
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
            Tool::Pdm => {
                let export = "pdm export --prod --no-hashes -o /tmp/requirements.txt";
                let command = format!("{export} && {PIP_INSTALL} -r /tmp/requirements.txt");
                draft.install(manifests("pyproject.toml pdm.lock"), &command);
            }
            Tool::Pipenv { has_lockfile } => {
                let command = if *has_lockfile { "pipenv sync" } else { "pipenv install" };
                draft.install(manifests("Pipfile Pipfile.lock*"), command);
            }
            Tool::Pip(file) => draft.install(manifests(file), &format!("{PIP_INSTALL} -r {file}")),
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
    revision: Revision,
    implied: Option<String>,
) -> RecipeResult<Tool> {
    let is_poetry = pyproject.pointer("/tool/poetry").is_some_and(Value::is_object);
    // Next to a lockfile, requirements.txt is usually an outdated export.
    let files: &[&str] = match revision {
        Revision::First => &["uv.lock", "poetry.lock", "requirements.txt"],
        Revision::Second if project.has("Pipfile") && project.has("Pipfile.lock") => {
            &["uv.lock", "poetry.lock", "Pipfile"]
        }
        // PDM can't export an older lockfile.
        Revision::Second if project.beginning("pdm.lock")?.contains("inherit_metadata") => {
            &["uv.lock", "poetry.lock", "pdm.lock"]
        }
        Revision::Second => &["uv.lock", "poetry.lock", "requirements.txt", "Pipfile"],
    };
    match project.find(files) {
        Some("uv.lock") if !(is_poetry && project.has("poetry.lock")) => {
            return Ok(Tool::Uv { has_lockfile: true });
        }
        Some("uv.lock" | "poetry.lock") => return Ok(Tool::Poetry),
        Some("requirements.txt") => return Ok(Tool::Pip("requirements.txt")),
        Some("Pipfile") => return Ok(Tool::Pipenv { has_lockfile: project.has("Pipfile.lock") }),
        Some(_) => return Ok(Tool::Pdm),
        None => {}
    }

    for file in OTHER_REQUIREMENTS {
        if !project.text(file)?.is_empty() {
            return Ok(Tool::Pip(file));
        }
    }
    if is_poetry {
        return Ok(Tool::Poetry);
    }
    if pyproject.pointer("/project").is_some_and(Value::is_object) {
        return Ok(Tool::Uv { has_lockfile: false });
    }
    implied.map(Tool::Implied).ok_or_else(|| {
        "no file lists the project's packages; run `pip freeze > requirements.txt`".into()
    })
}

fn package_name(requirement: &str) -> String {
    let name = requirement.chars().take_while(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
    String::from_iter(name).to_lowercase().replace(['_', '.'], "-")
}
