//! The package manager of a Node project. npm installs it, since Node 25 and later lack Corepack.

use super::manifest::Manifest;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};
use crate::version::allows;

const LOCKFILES: [(&str, &[&str]); 4] = [
    ("npm", &["npm-shrinkwrap.json", "package-lock.json"]),
    ("pnpm", &["pnpm-lock.yaml"]),
    ("yarn", &["yarn.lock"]),
    ("bun", &["bun.lock*"]),
];

pub(super) struct Tool {
    pub name: &'static str,
    /// The package that has it, unless the image does.
    package: Option<String>,
    environment: Option<&'static str>,
    /// The files that it reads besides `package.json`. As patterns, they may be missing.
    files: &'static str,
    /// The arguments that install what the lockfile has.
    locked_install: &'static str,
    has_lockfile: bool,
}

impl Tool {
    pub(super) fn of(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<Self> {
        let found =
            LOCKFILES.iter().filter_map(|(tool, files)| Some((*tool, project.find(files)?)));
        let found = Vec::from_iter(found);
        let declared = manifest.text("/packageManager").split('+').next().unwrap_or_default();
        let (name, version) = match (declared.split_once('@'), found.as_slice()) {
            (Some((name, version)), _) => (name, Some(plain(version)?)),
            (None, []) if project.has("pnpm-workspace.yaml") => ("pnpm", None),
            (None, []) if !manifest.text("/engines/pnpm").is_empty() => ("pnpm", None),
            (None, []) => ("npm", None),
            (None, [(name, _)]) => (*name, None),
            (None, [(_, first), (_, second), ..]) => {
                return Err(format!(
                    "there are two lockfiles, {first} and {second}; remove one, or set \
                     `packageManager` in package.json"
                ));
            }
        };

        let has_lockfile = found.iter().any(|(tool, _)| *tool == name);
        match name {
            "npm" => Ok(Self {
                name: "npm",
                package: version.map(|version| format!("npm@{version}")),
                environment: None,
                files: "package-lock.json* npm-shrinkwrap.json*",
                locked_install: "ci",
                has_lockfile,
            }),
            "pnpm" => {
                let version = version.map_or_else(|| pnpm_version(project, manifest), Ok)?;
                Ok(Self {
                    name: "pnpm",
                    package: Some(format!("pnpm@{version}")),
                    environment: None,
                    files: "pnpm-*.yaml",
                    locked_install: "install --frozen-lockfile",
                    has_lockfile,
                })
            }
            "yarn" => Self::yarn(project, version, has_lockfile),
            _ => Err(format!("the project uses {name}, and only npm, pnpm and Yarn are supported")),
        }
    }

    fn yarn(
        project: &Project<'_>,
        version: Option<&str>,
        has_lockfile: bool,
    ) -> RecipeResult<Self> {
        let is_classic = match version {
            Some(version) => version.starts_with("1."),
            None => !project.beginning("yarn.lock")?.contains("__metadata:"),
        };
        let package = match version {
            _ if is_classic => format!("yarn@{}", version.unwrap_or("1")),
            // Yarn 1 hands over to the release in the project.
            _ if project.text(".yarnrc.yml")?.contains("yarnPath:") => "yarn@1".to_owned(),
            Some(version) => format!("@yarnpkg/cli-dist@{version}"),
            None => {
                return Err(
                    "Yarn's version is unknown; set `packageManager` in package.json".into()
                );
            }
        };

        let (environment, locked_install) = match is_classic {
            // The image has the newest release of its series, whichever `engines` names.
            true => ("YARN_IGNORE_ENGINES=true", "install --frozen-lockfile"),
            // With Plug'n'Play, only Yarn could start the program.
            false => ("YARN_NODE_LINKER=node-modules", "install --immutable"),
        };
        Ok(Self {
            name: "yarn",
            package: Some(package),
            environment: Some(environment),
            files: "yarn.lock* .yarnrc*",
            locked_install,
            has_lockfile,
        })
    }

    pub(super) fn set_up(&self, draft: &mut Draft) {
        if let Some(package) = &self.package {
            // Some of Node's images have a Yarn of their own.
            let force = if self.name == "yarn" { " --force" } else { "" };
            draft.add(format!("RUN npm install --global{force} {package}"));
        }
        if let Some(environment) = self.environment {
            draft.add(format!("ENV {environment}"));
        }
    }

    pub(super) fn install(&self, draft: &mut Draft, needs_source: bool) {
        let name = self.name;
        if !self.has_lockfile {
            draft.warn(format!(
                "without a lockfile, builds may get different packages; `{name} install` makes one"
            ));
        }

        let arguments = if self.has_lockfile { self.locked_install } else { "install" };
        let manifests = format!("package.json {} .npmrc*", self.files);
        draft.install((!needs_source).then_some(&manifests), &format!("{name} {arguments}"));
    }
}

/// A major version that reads the lockfile.
fn pnpm_version<'v>(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<&'v str> {
    let lockfile = project.beginning("pnpm-lock.yaml")?;
    let format = lockfile.lines().find_map(|line| line.strip_prefix("lockfileVersion:"));
    let versions: &[&str] = match format.map(|format| format.trim_matches([' ', '\'', '"'])) {
        // A lockfile with several documents.
        Some("9.0") if lockfile.starts_with("---") => &["11"],
        None => &["10", "11", "9", "8"],
        Some("9.0") => &["10", "11", "9"],
        Some("6.0" | "6.1") => &["8"],
        Some("5.4") => &["7"],
        Some(_) => &[],
    };

    let range = manifest.text("/engines/pnpm");
    let version = versions.iter().copied().find(|version| allows(range, version));
    version.ok_or_else(|| "pnpm's version is unknown; set `packageManager` in package.json".into())
}
