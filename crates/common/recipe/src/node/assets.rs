//! The JavaScript and CSS build of a Python, Ruby, PHP or Go project. Node is copied into the
//! language's build stage, because such builds often call back into the app.

use super::manifest::Manifest;
use super::tool::Tool;
use super::workspace::Workspace;
use super::{allow_webpack_4, choose_version, framework, image};
use crate::command::{self, runs};
use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::request::Request;

/// Where a front end with its own `package.json` usually is. The last is django-tailwind's.
const DIRECTORIES: [&str; 7] =
    ["frontend", "client", "ui", "web", "webapp", "assets", "theme/static_src"];
/// The first script that a package has is run.
const SCRIPTS: [&str; 6] =
    ["build:production", "build:prod", "production", "prod", "build", "build:css"];

pub(crate) struct Assets {
    /// Empty for the top directory.
    directory: &'static str,
    version: String,
    tool: Tool,
    /// The shell commands that build the assets, in `directory`.
    commands: Vec<String>,
    needs_source: bool,
    has_webpack_4: bool,
    pub has_runtime_dependencies: bool,
}

impl Assets {
    /// The front end that has a build script, at the top or in a subdirectory.
    pub(crate) fn find(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Option<Self>> {
        if project.has("package.json") {
            let manifest = Manifest::read(project)?;
            let commands = commands(project, &manifest)?;
            let is_built = request.is_latest() || manifest.script("build").is_some();
            if is_built && !commands.is_empty() {
                return Self::read(project, project, "").map(Some);
            }
        }

        for directory in DIRECTORIES.into_iter().filter(|_| request.is_latest()) {
            let package = project.inside(directory)?;
            if package.has("package.json") && !package.has("Dockerfile*") {
                let manifest = Manifest::read(&package)?;
                if script(&manifest).is_some() && !framework::is_own_service(&manifest) {
                    return Self::read(project, &package, directory).map(Some);
                }
            }
        }
        Ok(None)
    }

    /// The packages in the top directory, for a framework that runs the build by itself.
    pub(crate) fn without_build(project: &Project<'_>) -> RecipeResult<Self> {
        Ok(Self { commands: Vec::new(), ..Self::read(project, project, "")? })
    }

    fn read(
        top: &Project<'_>,
        package: &Project<'_>,
        directory: &'static str,
    ) -> RecipeResult<Self> {
        let manifest = &Manifest::read(package)?;
        let mut tool = Tool::of(package, manifest)?;
        if runs(&manifest.build_commands(), "bun") {
            tool.add_bun();
        }
        let command = |(member, script): (String, &str)| match &*member {
            "" => format!("{} run {script}", tool.name),
            member => format!("cd {member} && {} run {script}", tool.name),
        };
        Ok(Self {
            directory,
            version: choose_version([(package, manifest), (top, manifest)], "")?,
            commands: commands(package, manifest)?.into_iter().map(command).collect(),
            needs_source: manifest.installs_from_source(package),
            has_webpack_4: manifest.has_webpack_4(),
            has_runtime_dependencies: manifest.has_runtime_dependencies(),
            tool,
        })
    }

    /// Adds the stage that has Node. It must come before the build stage.
    pub(crate) fn add_stage(&self, draft: &mut Draft) {
        draft.stage(&format!("{}-slim AS node", image(&self.version)));
        draft.has_node = true;
    }

    /// Adds Node and the package manager to the current stage. If it can, this also installs the
    /// packages, so that a code change doesn't repeat that.
    pub(crate) fn set_up(&self, draft: &mut Draft) {
        draft.add("COPY --from=node /usr/local/bin/node /usr/local/bin/");
        draft.add("COPY --from=node /usr/local/lib/node_modules /usr/local/lib/node_modules");
        draft.add("RUN ln -s ../lib/node_modules/npm/bin/npm-cli.js /usr/local/bin/npm \\");
        draft.add("    && ln -s ../lib/node_modules/npm/bin/npx-cli.js /usr/local/bin/npx");
        self.tool.set_up(draft);
        if self.has_webpack_4 {
            allow_webpack_4(draft, &self.version);
        }
        if !self.needs_source {
            let files = Vec::from_iter(self.tool.manifests().split(' ').map(|it| self.path(it)));
            draft.add(format!("COPY {} ./{}", files.join(" "), self.path("")));
            self.install(draft);
        }
    }

    /// Runs the build, in a stage that has the whole source.
    pub(crate) fn build(&self, draft: &mut Draft) {
        if self.needs_source {
            self.install(draft);
        }
        draft.depend_on_variables();
        self.commands.iter().for_each(|command| self.run(draft, command));
    }

    fn install(&self, draft: &mut Draft) {
        let command = self.tool.install_command(draft);
        self.run(draft, &command);
    }

    fn run(&self, draft: &mut Draft, command: &str) {
        match self.directory {
            "" => draft.run_with_variables(command),
            directory => draft.run_with_variables(&format!("cd {directory} && {command}")),
        }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory).trim_start_matches('/').to_owned()
    }

    /// Keeps registry tokens out of the image, and the packages too unless the app reads them.
    pub(crate) fn clean_up(&self, draft: &mut Draft, keeps_packages: bool) {
        let names = if keeps_packages { &[".npmrc"][..] } else { &[".npmrc", "node_modules"] };
        let paths = Vec::from_iter(names.iter().map(|name| self.path(name)));
        draft.add(format!("RUN rm -rf {}", paths.join(" ")));
    }

    /// The words that a recipe's summary gets.
    pub(crate) fn summary(assets: Option<&Self>) -> String {
        assets.map_or_else(String::new, |Self { version, tool, .. }| {
            format!(", and Node {version} with {} for the assets", tool.name)
        })
    }
}

fn script(manifest: &Manifest) -> Option<&'static str> {
    // A script such as `prod` may also start the app, or deploy it.
    let builds = |name: &str, text: &str| {
        let is_bundler = ["mix", "webpack", "encore", "npm", "npm-run-all", "yarn", "build"];
        (name.starts_with("build") || is_bundler.iter().any(|word| runs(text, word)))
            && !command::watches(text)
            && !runs(text, "docker")
    };
    SCRIPTS.into_iter().find(|name| manifest.script(name).is_some_and(|text| builds(name, text)))
}

/// The directories and scripts to run: the package's own, or else those of its workspace's members.
fn commands(
    package: &Project<'_>,
    manifest: &Manifest,
) -> RecipeResult<Vec<(String, &'static str)>> {
    if let Some(script) = script(manifest) {
        return Ok(vec![(String::new(), script)]);
    }
    let workspace = Workspace::read(package)?;
    let members = workspace.iter().flat_map(Workspace::members);
    Ok(members.filter_map(|it| Some((it.directory.clone(), script(&it.manifest)?))).collect())
}
