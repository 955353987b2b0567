//! Projects with a `package.json`.

mod framework;
mod manifest;
mod tool;

use self::framework::Output;
use self::manifest::Manifest;
use self::tool::Tool;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};
use crate::version::Language;
use crate::{command, site};

const PORT: u16 = 3000;
const NODE: Language = Language {
    name: "Node",
    series: &["24", "26", "22", "20", "18"],
    files: &[".nvmrc", ".node-version"],
    tools: &["node", "nodejs"],
    aliases: &[
        ("lts/hydrogen", "18"),
        ("lts/iron", "20"),
        ("lts/jod", "22"),
        ("lts/krypton", "24"),
        ("lts/*", ""),
        ("lts", ""),
    ],
};
/// What frameworks and Yarn leave on the user's computer.
const CACHES: [&str; 7] =
    [".angular", ".astro", ".next", ".nuxt", ".output", ".pnp.*", ".svelte-kit"];

pub(crate) fn builds_or_starts(project: &Project<'_>) -> RecipeResult<bool> {
    if !project.has("package.json") {
        return Ok(false);
    }
    let manifest = Manifest::read(project)?;
    Ok(manifest.script("build").or(manifest.script("start")).is_some())
}

pub(crate) fn draft(
    project: &Project<'_>,
    remembered: &str,
    web: Option<String>,
) -> RecipeResult<Draft> {
    let manifest = &Manifest::read(project)?;
    let version = NODE.choose(project, manifest.text("/engines/node"), remembered)?;
    let tool = Tool::of(project, manifest)?;
    let output = output(project, manifest, web)?;
    if let Some(package) = manifest.runtime_dependency(&["puppeteer", "playwright"]) {
        return Err(format!("{package} needs a browser, which Node's image lacks"));
    }

    let mut draft = Draft::new(&version);
    draft.ignored.extend(CACHES.map(str::to_owned));
    draft.build_stage(&format!("node:{version}"));
    tool.set_up(&mut draft);
    tool.install(&mut draft, manifest.installs_from_source(project));
    if manifest.script("build").is_some() {
        draft.depend_on_variables();
        draft.run_with_variables(&format!("{} run build", tool.name));
    }

    let found = format!("Node {version} with {}", tool.name);
    match output {
        Output::Files { directory, fallback } => {
            draft.summary = format!("{found}; nginx serves what the build puts into {directory}/");
            let page = fallback.as_deref().unwrap_or("index.html");
            draft.add(format!("RUN ls {directory}/{page}"));
            site::serve(&mut draft, &format!("--from=build /app/{directory}"), fallback.as_deref());
            draft.ignored.push("dist".to_owned());
        }
        Output::Server(start) => {
            draft.summary = format!("{found}; runs `{start}`");
            draft.uses_sqlite =
                manifest.runtime_dependency(&["sqlite3", "better-sqlite3"]).is_some()
                    || project.text("prisma/schema.prisma")?.contains("\"sqlite\"");
            if project.has(".npmrc") {
                // It may have the token of a registry.
                draft.add("RUN rm -f .npmrc");
            }
            add_server(&mut draft, &tool, &start);
        }
    }
    Ok(draft)
}

/// The development dependencies stay, since scripts that migrate or seed a database use them.
fn add_server(draft: &mut Draft, tool: &Tool, start: &str) {
    draft.stage(&format!("node:{}-slim", draft.version));
    // Prisma needs OpenSSL.
    draft.install_packages(&["ca-certificates", "openssl", command::INIT]);
    tool.set_up(draft);
    draft.copy_application(command::port(start).unwrap_or(PORT));
    draft.add("ENV NODE_ENV=production PATH=/app/node_modules/.bin:$PATH");
    command::start(draft, start);
}

fn output(project: &Project<'_>, manifest: &Manifest, web: Option<String>) -> RecipeResult<Output> {
    if let Some(web) = web {
        return server(manifest.expand(&web));
    }

    let start = manifest.start();
    // Templates keep these scripts when the project is set to make only files.
    let leaves_it_open = |start: &str| {
        command::is_for_development(start)
            || ["next start", "react-router-serve"].iter().any(|name| command::runs(start, name))
    };
    if start.as_deref().is_none_or(leaves_it_open)
        && let Some(output) = framework::output(project, manifest)?
    {
        return Ok(output);
    }

    match start {
        Some(start) => server(start),
        None if manifest.has_workspaces => Err(several_applications()),
        // That is npm's default for `start`.
        None if project.has("server.js") => server("node server.js".to_owned()),
        None if manifest.script("build").is_some() => Err(
            "package.json has no script `start`, and it is unknown what `build` makes; add a script \
             that serves the result".into(),
        ),
        None => {
            let main = plain(manifest.text("/main")).unwrap_or("server.js");
            Err(format!("package.json has no script `start`; add one, such as `node {main}`"))
        }
    }
}

fn server(start: String) -> RecipeResult<Output> {
    command::check_for_production(&start)?;
    let runs_any = |names: &[&str]| names.iter().any(|name| command::runs(&start, name));
    if runs_any(&["turbo", "nx", "lerna", "--workspaces", "pnpm -r"]) {
        return Err(several_applications());
    }
    if runs_any(&["bun", "deno", "python", "python3"]) {
        return Err(format!("`{start}` needs a program that Node's image lacks"));
    }
    if runs_any(&["--env-file .env"]) {
        return Err(format!("`{start}` needs .env, which no image gets; use --env-file-if-exists"));
    }
    Ok(Output::Server(start))
}

fn several_applications() -> String {
    "the workspace may have several applications; let the script `start` run one of them".into()
}
