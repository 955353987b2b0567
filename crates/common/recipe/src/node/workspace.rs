//! npm, pnpm, Yarn and Bun workspaces. Packages are installed at the root, and then the app is
//! built after the workspace's packages that it depends on.

use std::collections::BTreeSet;

use super::manifest::Manifest;
use super::{App, framework};
use crate::command::runs;
use crate::project::{self, Project, RecipeResult, plain};

const MEMBERS_MAX: usize = 200;
/// Packages in these directories are neither deployed from the root, nor a reason to refuse it.
const SAMPLE_DIRECTORIES: [&str; 5] = ["e2e", "example", "examples", "playground", "tests"];

pub(super) struct Workspace {
    members: Vec<Member>,
}

pub(super) struct Member {
    /// Its path from the root.
    pub directory: String,
    pub manifest: Manifest,
}

impl Workspace {
    /// `None` if the directory isn't the root of a workspace.
    pub(super) fn read(root: &Project<'_>) -> RecipeResult<Option<Self>> {
        let patterns = patterns(root)?;
        let mut directories = BTreeSet::new();
        for pattern in patterns.iter().filter(|pattern| !pattern.starts_with('!')) {
            directories.extend(expand(root, pattern)?);
        }
        directories.retain(|directory| is_listed(&patterns, directory) && plain(directory).is_ok());
        check_count(directories.len())?;

        // Without stopping at an error, a remote client is asked for all the files at once.
        let texts = Vec::from_iter(
            directories.iter().map(|directory| root.text(&format!("{directory}/package.json"))),
        );
        let mut members = Vec::new();
        for (directory, text) in directories.into_iter().zip(texts) {
            let text = text?;
            if !text.is_empty() {
                let manifest =
                    Manifest::parse(&text).map_err(|why| format!("{directory}/{why}"))?;
                members.push(Member { directory, manifest });
            }
        }
        Ok((!members.is_empty()).then_some(Self { members }))
    }

    /// The workspace at `root`, if `directory` is one of its packages.
    pub(super) fn containing(root: &Project<'_>, directory: &str) -> RecipeResult<Option<Self>> {
        // A broken file in an unrelated parent directory must not stop the build.
        match patterns(root).is_ok_and(|patterns| is_listed(&patterns, directory)) {
            true => plain(directory).and_then(|_| Self::read(root)),
            false => Ok(None),
        }
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// The only app, or the one that the root's start command names.
    pub(super) fn only_app<'p>(
        &self,
        root: &Project<'p>,
        web: Option<&str>,
    ) -> RecipeResult<Option<App<'p>>> {
        let start = web.map(str::to_owned).or(Manifest::read(root)?.start()).unwrap_or_default();
        let mut apps = Vec::new();
        for Member { directory, manifest } in &self.members {
            let is_sample = directory.split('/').any(|part| SAMPLE_DIRECTORIES.contains(&part));
            let has_script = |names: &[&str]| names.iter().any(|it| manifest.script(it).is_some());
            if is_sample || !has_script(&["start", "dev", "build"]) {
                continue;
            }

            let app = App::read(root.inside(directory)?, directory, None);
            // Serving only the front end of a server that can't be started would be a wrong guess.
            if app.is_ok() || framework::has_server(manifest) && has_script(&["start", "dev"]) {
                apps.push((directory.as_str(), names(&start, directory, manifest), app));
            }
        }

        if apps.iter().any(|(_, is_named, _)| *is_named) {
            apps.retain(|(_, is_named, _)| *is_named);
        }
        if let [(first, ..), _, ..] = apps[..] {
            let all = Vec::from_iter(apps.iter().map(|(directory, ..)| *directory)).join(", ");
            return Err(format!(
                "the workspace has several apps ({all}); deploy each from its own directory, such \
                 as {first}"
            ));
        }
        let only = apps.pop();
        only.map(|(directory, _, app)| app.map_err(|why| format!("{directory}: {why}"))).transpose()
    }

    /// The shell commands that build the app, from the root.
    pub(super) fn build_commands(
        &self,
        root: &Project<'_>,
        app: &App<'_>,
        tool: &str,
    ) -> RecipeResult<Vec<String>> {
        // Turborepo may run other tasks first, such as generating a database client.
        if root.text("turbo.json")?.contains("\"tasks\"")
            && Manifest::read(root)?.depends_on("turbo")
            && app.manifest.script("build").is_some()
        {
            let options = format!("--filter=./{} --env-mode=loose", app.directory);
            return Ok(vec![format!("node_modules/.bin/turbo run build {options}")]);
        }

        let mut order = Vec::new();
        self.add_dependencies(&app.manifest, &mut BTreeSet::from([&*app.directory]), &mut order);
        let packages = order.iter().map(|member| (&member.directory, &member.manifest));
        let packages = packages.chain([(&app.directory, &app.manifest)]);
        let built = packages.filter(|(_, manifest)| manifest.script("build").is_some());
        Ok(built.map(|(directory, _)| format!("cd {directory} && {tool} run build")).collect())
    }

    /// Adds the members that a package needs, each after those that it needs itself.
    fn add_dependencies<'w>(
        &'w self,
        package: &Manifest,
        seen: &mut BTreeSet<&'w str>,
        order: &mut Vec<&'w Member>,
    ) {
        for member in &self.members {
            if package.depends_on(member.manifest.text("/name")) && seen.insert(&member.directory) {
                self.add_dependencies(&member.manifest, seen, order);
                order.push(member);
            }
        }
    }
}

/// Whether a command mentions a member, by its name or its directory.
pub(super) fn names(command: &str, directory: &str, member: &Manifest) -> bool {
    let relative = format!("./{directory}");
    [member.text("/name"), directory, &relative].iter().any(|name| runs(command, name))
}

fn check_count(count: usize) -> RecipeResult<()> {
    match count > MEMBERS_MAX {
        true => Err(format!("the workspace has more than {MEMBERS_MAX} packages")),
        false => Ok(()),
    }
}

/// The patterns of the members' directories. Those that start with `!` exclude directories.
fn patterns(root: &Project<'_>) -> RecipeResult<Vec<String>> {
    if !root.has("package.json") {
        return Ok(Vec::new());
    }
    let mut patterns = Manifest::read(root)?.workspaces();
    patterns.extend(pnpm_patterns(&root.text("pnpm-workspace.yaml")?));
    check_count(patterns.len())?;

    let clean = |pattern: &String| {
        let (sign, rest) = pattern.strip_prefix('!').map_or(("", &**pattern), |rest| ("!", rest));
        format!("{sign}{}", rest.trim_start_matches("./").trim_end_matches('/'))
    };
    Ok(patterns.iter().map(clean).filter(|pattern| !["", "."].contains(&&**pattern)).collect())
}

/// The list `packages` of `pnpm-workspace.yaml`, in block or flow style.
fn pnpm_patterns(text: &str) -> Vec<String> {
    let mut lines = text.lines().filter_map(|line| line.split('#').next());
    let Some(first) = lines.find_map(|line| line.strip_prefix("packages:")) else {
        return Vec::new();
    };
    let rest = lines.take_while(|line| !line.starts_with(char::is_alphabetic));
    let items = [first].into_iter().chain(rest).flat_map(|line| line.split(','));
    let items = items.map(|item| item.trim().trim_start_matches('-'));
    items.map(|item| item.trim_matches([' ', '[', ']', '"', '\'']).to_owned()).collect()
}

fn is_listed(patterns: &[String], directory: &str) -> bool {
    let mut excluded = patterns.iter().filter_map(|pattern| pattern.strip_prefix('!'));
    patterns.iter().any(|pattern| matches(pattern, directory))
        && !excluded.any(|pattern| matches(pattern, directory))
}

fn matches(pattern: &str, directory: &str) -> bool {
    if let Some(name) = pattern.strip_prefix("**/") {
        let name = name.trim_end_matches("/**");
        return directory.split('/').any(|part| project::matches(name, part));
    }

    let mut names = directory.split('/');
    for part in pattern.split('/') {
        match names.next() {
            Some(_) if part == "**" => return true,
            Some(name) if project::matches(part, name) => {}
            _ => return false,
        }
    }
    names.next().is_none()
}

/// The directories that a pattern may match. `**` stands for up to two levels.
fn expand(root: &Project<'_>, pattern: &str) -> RecipeResult<Vec<String>> {
    let mut found = vec![String::new()];
    for part in pattern.split('/').take(super::WORKSPACE_DEPTH_MAX) {
        found = children(root, &found, part)?;
        if part == "**" {
            let mut groups = Vec::new();
            for directory in &found {
                if root.beginning(&format!("{directory}/package.json"))?.is_empty() {
                    groups.push(directory.clone());
                }
            }
            found.extend(children(root, &groups, "*")?);
            break;
        }
    }
    Ok(found)
}

fn children(root: &Project<'_>, parents: &[String], pattern: &str) -> RecipeResult<Vec<String>> {
    let pattern = pattern.replace("**", "*");
    let mut found = Vec::new();
    for parent in parents {
        let names = root.names_in(parent)?;
        let names = names.iter().filter_map(|name| name.strip_suffix('/'));
        let names = names.filter(|name| !name.starts_with('.') && *name != "node_modules");
        for name in names.filter(|name| project::matches(&pattern, name)) {
            found.push(format!("{parent}/{name}").trim_start_matches('/').to_owned());
        }
        check_count(found.len())?;
    }
    Ok(found)
}
