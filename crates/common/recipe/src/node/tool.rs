//! The package manager of a Node project. npm installs it, since Node 25 and later lack Corepack,
//! and Bun has no Docker Official Image.

use super::manifest::Manifest;
use crate::command::runs;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};
use crate::version::allows;

const LOCKFILES: [(&str, &[&str]); 4] = [
    ("npm", &["npm-shrinkwrap.json", "package-lock.json"]),
    ("pnpm", &["pnpm-lock.yaml"]),
    ("yarn", &["yarn.lock"]),
    ("bun", &["bun.lock*"]),
];
const FROZEN: &str = "install --frozen-lockfile";
/// How many dependencies are looked up in each of several lockfiles.
const DEPENDENCIES_MAX: usize = 200;
const BUN_VERSION: &str = "1";

#[derive(Default)]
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
    /// Another tool's lockfile, which makes it unclear whether this one is up to date.
    rival: Option<String>,
    /// Whether the scripts run Bun, although another tool installs the packages.
    adds_bun: bool,
}

impl Tool {
    pub(super) fn has_lockfile(project: &Project<'_>) -> bool {
        LOCKFILES.iter().any(|(_, files)| project.find(files).is_some())
    }

    pub(super) fn of(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<Self> {
        let found =
            LOCKFILES.iter().filter_map(|(tool, files)| Some((*tool, project.find(files)?)));
        let found = Vec::from_iter(found);
        let declared = manifest.text("/packageManager").split('+').next().unwrap_or_default();
        let (name, version) = match (declared.split_once('@'), found.as_slice()) {
            (Some((name, version)), _) => (name, Some(plain(version)?)),
            (None, []) if project.has("pnpm-workspace.yaml") => ("pnpm", None),
            (None, []) if !manifest.text("/engines/pnpm").is_empty() => ("pnpm", None),
            (None, []) if manifest.start().is_some_and(|start| runs(&start, "bun")) => {
                ("bun", None)
            }
            (None, []) => ("npm", None),
            (None, [(name, _)]) => (*name, None),
            (None, several) => (most_complete(project, manifest, several)?, None),
        };

        let mut tool = match name {
            "npm" => Self {
                package: version.map(|version| format!("npm@{version}")),
                ..Self::new("npm", "package-lock.json* npm-shrinkwrap.json*", "ci")
            },
            "pnpm" => {
                let version = version.map_or_else(|| pnpm_version(project, manifest), Ok)?;
                let package = Some(format!("pnpm@{version}"));
                Self { package, ..Self::new("pnpm", "pnpm-*.yaml", FROZEN) }
            }
            "bun" => {
                let pinned = project.text(".bun-version")?;
                let version = version.or(plain(pinned.trim()).ok()).unwrap_or(BUN_VERSION);
                let package = Some(format!("bun@{version}"));
                Self { package, ..Self::new("bun", "bun.lock* bunfig.toml*", FROZEN) }
            }
            "yarn" => Self::yarn(project, version)?,
            _ => {
                return Err(format!(
                    "the project uses {name}, and only npm, pnpm, Yarn and Bun are supported"
                ));
            }
        };
        tool.has_lockfile = found.iter().any(|(tool, _)| *tool == name);
        let rival = found.iter().find(|(tool, _)| *tool != name && !declared.contains('@'));
        tool.rival = rival.map(|(_, file)| (*file).to_owned());
        Ok(tool)
    }

    fn new(name: &'static str, files: &'static str, locked_install: &'static str) -> Self {
        Self { name, files, locked_install, ..Self::default() }
    }

    pub(super) fn add_bun(&mut self) {
        self.adds_bun = self.name != "bun";
    }

    fn yarn(project: &Project<'_>, version: Option<&str>) -> RecipeResult<Self> {
        let is_classic = match version {
            Some(version) => version.starts_with("1."),
            None => !project.beginning("yarn.lock")?.contains("__metadata:"),
        };
        let package = match version {
            _ if is_classic => format!("yarn@{}", version.unwrap_or("1")),
            // Yarn 1 hands over to the release in the project.
            _ if project.text(".yarnrc.yml")?.contains("yarnPath:") => "yarn@1".to_owned(),
            Some(version) => format!("@yarnpkg/cli-dist@{version}"),
            // Yarn 4 was the first to write version 8 of the lockfile.
            None if project.beginning("yarn.lock")?.contains("\n  version: 8") => {
                "@yarnpkg/cli-dist@4".to_owned()
            }
            None => {
                return Err(
                    "Yarn's version is unknown; set `packageManager` in package.json".into()
                );
            }
        };

        let (environment, locked_install) = match is_classic {
            // The image has the newest release of its series, whichever `engines` names.
            true => ("YARN_IGNORE_ENGINES=true", FROZEN),
            // With Plug'n'Play, only Yarn could start the program.
            false => ("YARN_NODE_LINKER=node-modules", "install --immutable"),
        };
        Ok(Self {
            package: Some(package),
            environment: Some(environment),
            ..Self::new("yarn", "yarn.lock* .yarnrc*", locked_install)
        })
    }

    pub(super) fn set_up(&self, draft: &mut Draft) {
        if let Some(package) = &self.package {
            // Some of Node's images have a Yarn of their own.
            let force = if self.name == "yarn" { " --force" } else { "" };
            draft.add(format!("RUN npm install --global{force} {package}"));
        }
        if self.adds_bun {
            draft.add(format!("RUN npm install --global bun@{BUN_VERSION}"));
        }
        if let Some(environment) = self.environment {
            draft.add(format!("ENV {environment}"));
        }
    }

    /// The files that are enough to install the packages, separated by spaces.
    pub(super) fn manifests(&self) -> String {
        format!("package.json {} .npmrc*", self.files)
    }

    pub(super) fn install(&self, draft: &mut Draft, needs_source: bool) {
        let manifests = self.manifests();
        let command = self.install_command(draft);
        draft.install((!needs_source).then_some(&manifests), &command);
    }

    /// Also warns if the lockfile is missing or in doubt.
    pub(super) fn install_command(&self, draft: &mut Draft) -> String {
        let name = self.name;
        match &self.rival {
            None if self.has_lockfile => return format!("{name} {}", self.locked_install),
            None => draft.warn(format!(
                "without a lockfile, builds may get different packages; `{name} install` makes one"
            )),
            Some(file) => draft.warn(format!(
                "there are two lockfiles, so the build uses {name} and ignores {file}; remove \
                 one, or set `packageManager` in package.json"
            )),
        }
        format!("{name} install")
    }
}

/// The tool whose lockfile lacks the fewest dependencies. The others are probably left over.
fn most_complete(
    project: &Project<'_>,
    manifest: &Manifest,
    lockfiles: &[(&'static str, &str)],
) -> RecipeResult<&'static str> {
    let mut ranks = Vec::new();
    for (tool, file) in lockfiles {
        let text = project.beginning(file)?;
        let names = manifest.dependencies().take(DEPENDENCIES_MAX);
        let missing = names.filter(|name| !text.contains(name.as_str())).count();
        // People run npm by accident more often than the other tools.
        ranks.push((missing, file.ends_with(".lockb"), *tool == "npm", *tool));
    }
    Ok(ranks.into_iter().min().map_or("npm", |(.., tool)| tool))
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
