//! Projects with a `package.json`, which run on Node or Bun.

mod assets;
mod data;
mod framework;
mod manifest;
mod nx;
mod start;
mod tool;
mod workspace;

pub(crate) use self::assets::Assets;
use self::framework::Output;
use self::manifest::Manifest;
use self::tool::Tool;
use self::workspace::Workspace;
use crate::draft::Draft;
use crate::packages::{self, PackageTable};
use crate::project::{Project, RecipeResult};
use crate::request::Request;
use crate::version::Language;
use crate::{command, ignore, site};

const PORT: u16 = 3000;
const NODE: Language = Language {
    name: "Node",
    series: &["24", "26", "22", "20", "18", "16"],
    files: &[".nvmrc", ".node-version"],
    tools: &["node", "nodejs"],
    aliases: &[
        ("lts/gallium", "16"),
        ("lts/hydrogen", "18"),
        ("lts/iron", "20"),
        ("lts/jod", "22"),
        ("lts/krypton", "24"),
        ("lts/*", ""),
        ("lts", ""),
        ("latest", ""),
        ("node", ""),
    ],
};
/// What frameworks and Yarn leave on the user's computer.
const CACHES: [&str; 7] =
    [".angular", ".astro", ".next", ".nuxt", ".output", ".pnp.*", ".svelte-kit"];
/// How many directories above an app its workspace's root may be.
pub(crate) const WORKSPACE_DEPTH_MAX: usize = 3;
const PROGRAMS: &PackageTable = &[
    ("ffmpeg", &["fluent-ffmpeg"]),
    ("graphicsmagick", &["gm"]),
    ("git", &["simple-git"]),
    ("fontconfig fonts-dejavu-core", &["canvas"]),
];

/// The package to build and serve.
struct App<'p> {
    project: Project<'p>,
    manifest: Manifest,
    /// Its path from the workspace's root. Empty for the root, and without a workspace.
    directory: String,
    output: Output,
}

/// Whether the project names a command that runs on Node in production.
pub(crate) fn is_server(project: &Project<'_>, web: Option<&str>) -> bool {
    let Ok(manifest) = Manifest::read(project) else { return false };
    let command = web.map(|web| manifest.expand(web)).or_else(|| manifest.start());
    command.is_some_and(|command| {
        start::check(&command).is_ok()
            && ["node", "bun", "tsx", "next start"].iter().any(|name| command::runs(&command, name))
    })
}

/// Whether this is a static site whose `package.json` only has tools, such as a formatter.
pub(crate) fn is_only_tools(project: &Project<'_>, web: Option<&str>) -> bool {
    web.is_none()
        && project.has("index.html")
        && !project.has("server.js")
        && Manifest::read(project).is_ok_and(|manifest| manifest.is_only_tools())
}

pub(crate) fn draft(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
    // A package with its own lockfile is installed by itself.
    let may_be_member =
        request.is_latest() && !Tool::has_lockfile(project) && !project.is_repository();
    for levels in (1..=WORKSPACE_DEPTH_MAX).take_while(|_| may_be_member) {
        let Some(ancestor) = project.ancestor(levels) else { break };
        let Ok(root) = Project::open(&*ancestor.files) else { break };
        if let Some(workspace) = Workspace::containing(&root, &ancestor.path)? {
            let app = App::read(root.inside(&ancestor.path)?, &ancestor.path, request.web)?;
            let mut draft = build(&root, Some(&workspace), &app, request)?;
            draft.context_levels = levels;
            return Ok(draft);
        }
        if root.is_repository() {
            break;
        }
    }

    match App::read(project.clone(), "", request.web) {
        Ok(app) => match static_site_behind(project, &app, request) {
            Some((workspace, site)) => build(project, Some(&workspace), &site, request),
            None => build(project, None, &app, request),
        },
        Err(error) => {
            let Some(workspace) = Workspace::read(project)? else { return Err(error) };
            let app = workspace.only_app(project, request.web)?.ok_or(error)?;
            build(project, Some(&workspace), &app, request)
        }
    }
}

/// A root script such as `yarn workspace web start` may only run a site's development server.
fn static_site_behind<'p>(
    root: &Project<'p>,
    app: &App<'_>,
    request: &Request<'_>,
) -> Option<(Workspace, App<'p>)> {
    let Output::Server(start) = &app.output else { return None };
    let delegates = ["npm", "pnpm", "yarn"].iter().any(|tool| command::runs(start, tool));
    if !request.is_latest() || !delegates {
        return None;
    }

    let workspace = Workspace::read(root).ok()??;
    let site = workspace.only_app(root, request.web).ok()??;
    let is_site = matches!(site.output, Output::Files { .. })
        && workspace::names(start, &site.directory, &site.manifest);
    is_site.then_some((workspace, site))
}

impl<'p> App<'p> {
    fn read(project: Project<'p>, directory: &str, web: Option<&str>) -> RecipeResult<Self> {
        let manifest = Manifest::read(&project)?;
        let output = start::output(&project, &manifest, web)?;
        Ok(Self { project, manifest, directory: directory.to_owned(), output })
    }

    /// The path of one of its files from the workspace's root.
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory).trim_start_matches('/').to_owned()
    }
}

/// The tag `16` is a Debian release whose packages can no longer be installed.
fn image(version: &str) -> String {
    format!("node:{version}{}", if version == "16" { "-bookworm" } else { "" })
}

fn allow_webpack_4(draft: &mut Draft, version: &str) {
    if version != "16" {
        draft.add("# webpack 4 uses a hash function that Node 17 turned off.");
        draft.add("ENV NODE_OPTIONS=--openssl-legacy-provider");
    }
}

/// The version that a package asks for, or otherwise the one that the top directory asks for.
fn choose_version(
    packages: [(&Project<'_>, &Manifest); 2],
    remembered: &str,
) -> RecipeResult<String> {
    let [own, top] = packages;
    let is_own = NODE.pin(own.0)?.is_some()
        || !own.1.text("/engines/node").is_empty() && NODE.pin(top.0)?.is_none();
    let (project, manifest) = if is_own { own } else { top };
    NODE.choose(project, manifest.text("/engines/node"), remembered)
}

fn build(
    root: &Project<'_>,
    workspace: Option<&Workspace>,
    app: &App<'_>,
    request: &Request<'_>,
) -> RecipeResult<Draft> {
    let manifest = &Manifest::read(root)?;
    let version =
        choose_version([(&app.project, &app.manifest), (root, manifest)], request.remembered)?;
    let mut tool = Tool::of(root, manifest)?;
    let runs_bun = matches!(&app.output, Output::Server(start) if command::runs(start, "bun"));
    if runs_bun || request.is_latest() && command::runs(&app.manifest.build_commands(), "bun") {
        tool.add_bun();
    }

    let mut draft = Draft::new(&version);
    draft.ignored.extend(CACHES.map(|name| app.path(name)));
    draft.build_stage(&image(&version));
    draft.install_packages(&request.packages_with(&[]));
    tool.set_up(&mut draft);
    if app.manifest.runtime_dependency(&["puppeteer"]).is_some() {
        draft.add("ENV PUPPETEER_SKIP_DOWNLOAD=true");
    }
    // Installing Prisma generates its client, but only if it finds the schema.
    let has_schema = request.is_latest() && !manifest.text("/prisma/schema").is_empty();
    tool.install(&mut draft, has_schema || manifest.installs_from_source(root));

    if request.is_latest() && app.manifest.has_webpack_4() {
        allow_webpack_4(&mut draft, &version);
    }
    if request.is_latest() && framework::has_auto_adapter(&app.project, &app.manifest)? {
        draft.add("# Makes SvelteKit's adapter-auto choose its adapter for Node.");
        draft.add("ENV GCP_BUILDPACKS=true");
    }

    let mut found = format!("Node {version} with {}", tool.name);
    let commands = match workspace {
        Some(workspace) => {
            found += &format!(" for the workspace's app {}", app.directory);
            draft.workspace_ignored =
                Some(ignore::of_workspace(root, &app.project, &app.directory)?);
            workspace.build_commands(root, app, tool.name)?
        }
        None => {
            Vec::from_iter(manifest.script("build").map(|_| format!("{} run build", tool.name)))
        }
    };
    if !commands.is_empty() {
        draft.depend_on_variables();
        commands.iter().for_each(|command| draft.run_with_variables(command));
    }

    add_runtime(&mut draft, root, &tool, app, request, &found);
    Ok(draft)
}

/// Adds the last stage. `found` begins the summary.
fn add_runtime(
    draft: &mut Draft,
    root: &Project<'_>,
    tool: &Tool,
    app: &App<'_>,
    request: &Request<'_>,
    found: &str,
) {
    match &app.output {
        Output::Files { directory, fallback } => {
            let directory = app.path(directory);
            draft.summary = format!("{found}; nginx serves what the build puts into {directory}/");
            let page = fallback.as_deref().unwrap_or("index.html");
            draft.add(format!("RUN ls {directory}/{page}"));
            site::serve(draft, &format!("--from=build /app/{directory}"), fallback.as_deref());
            draft.ignored.push(app.path("dist"));
        }
        Output::Server(start) => {
            draft.summary = format!("{found}; runs `{start}`");
            // It may have the token of a registry.
            if root.has(".npmrc") {
                draft.add("RUN rm -f .npmrc");
            }
            if !app.directory.is_empty() && app.project.has(".npmrc") {
                draft.add(format!("RUN rm -f {}", app.path(".npmrc")));
            }
            add_server(draft, tool, app, request, start);
        }
    }
}

/// The development dependencies stay, since scripts that migrate or seed a database use them.
fn add_server(draft: &mut Draft, tool: &Tool, app: &App<'_>, request: &Request<'_>, start: &str) {
    let has = |package: &str| app.manifest.runtime_dependency(&[package]).is_some();
    // Prisma needs OpenSSL.
    let mut needed = vec!["ca-certificates", "openssl", command::INIT];
    if request.is_latest() {
        needed.extend(packages::needed(PROGRAMS, has));
    }
    if has("puppeteer") {
        needed.extend(["chromium", "fonts-liberation"]);
    }

    draft.stage(&format!("{}-slim", image(&draft.version)));
    draft.install_packages(&request.packages_with(&needed));
    tool.set_up(draft);
    draft.copy_application(command::port(start).unwrap_or(PORT));
    let mut path = "/app/node_modules/.bin:$PATH".to_owned();
    if !app.directory.is_empty() {
        draft.add(format!("WORKDIR /app/{}", app.directory));
        path = format!("/app/{}:{path}", app.path("node_modules/.bin"));
    }
    draft.add(format!("ENV NODE_ENV=production PATH={path}"));

    if has("puppeteer") {
        draft.add("ENV PUPPETEER_EXECUTABLE_PATH=/usr/bin/chromium");
    }
    if has("playwright") {
        draft.install_playwright_browser();
    }
    let start = data::provide(draft, app, start);
    command::start(draft, &start);
}
