//! Decides how a package is served in production.

use super::framework::{self, Output};
use super::manifest::Manifest;
use super::nx;
use super::workspace::Workspace;
use crate::command::{self, runs};
use crate::project::{Project, RecipeResult, plain};

/// Where projects keep the production command if `start` is for development.
const PRODUCTION_SCRIPTS: [&str; 4] = ["start:prod", "start:production", "prod", "production"];
const WORKSPACE_RUNNERS: [&str; 5] = ["turbo", "nx", "lerna", "--workspaces", "pnpm -r"];
const ENV_FILE_OPTIONS: [&str; 2] = [" --env-file=.env ", " --env-file .env "];

pub(super) fn output(
    project: &Project<'_>,
    manifest: &Manifest,
    web: Option<&str>,
) -> RecipeResult<Output> {
    if let Some(web) = web {
        return server(&manifest.expand(web));
    }

    if let Some(start) = nx::start(project, manifest)? {
        return server(&start);
    }

    let start = manifest.start();
    // Templates keep these scripts when the project is set to make only files.
    let leaves_it_open = |start: &str| {
        command::is_for_development(start)
            || ["next start", "react-router-serve"].iter().any(|name| runs(start, name))
    };
    if start.as_deref().is_none_or(leaves_it_open)
        && let Some(output) = framework::output(project, manifest)?
    {
        return Ok(output);
    }

    match start {
        Some(start) if command::is_for_development(&start) => {
            server(&production_command(manifest).or(without_watcher(&start)).unwrap_or(start))
        }
        Some(start) => server(&start),
        None if Workspace::read(project)?.is_some() => Err(no_app_in_workspace()),
        // That is npm's default for `start`.
        None if project.has("server.js") => server("node server.js"),
        None => match production_command(manifest) {
            Some(command) => server(&command),
            None => server(&implied_command(project, manifest)?),
        },
    }
}

fn production_command(manifest: &Manifest) -> Option<String> {
    let scripts = PRODUCTION_SCRIPTS.iter().filter(|name| manifest.script(name).is_some());
    let mut commands = scripts.map(|name| manifest.expand(&format!("npm run {name}")));
    // Elsewhere, a script with such a name builds the project.
    let is_server = |command: &String| {
        check(command).is_ok() && ["node", "bun", "tsx"].iter().any(|name| runs(command, name))
    };
    let next = runs(&manifest.build_commands(), "next build").then(|| "next start".to_owned());
    commands.find(is_server).or(next)
}

/// The command that runs the same file once, for a command such as `nodemon app.js`.
fn without_watcher(command: &str) -> Option<String> {
    let words = command.split_whitespace();
    let is_watch = |word: &&str| ["--watch", "--hot", "watch", "run"].contains(word);
    let words = Vec::from_iter(words.filter(|word| !is_watch(word)));
    let (program, file) = match words[..] {
        ["nodemon" | "node", file] if !file.ends_with(".ts") => ("node", file),
        [program @ ("bun" | "tsx"), file] => (program, file),
        _ => return None,
    };
    let is_file = file.contains(['.', '/']) || program == "node";
    plain(file).ok().filter(|_| is_file).map(|file| format!("{program} {file}"))
}

/// The command of a package without a `start` script, from its `dev` script or its main file.
fn implied_command(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<String> {
    let has_server = framework::has_server(manifest);
    let has_build = manifest.script("build").is_some();
    let development = manifest.script("dev").and_then(without_watcher);
    // A server that has a build may serve its result, so the development command could be wrong.
    let is_complete = |command: &String| match runs(command, "bun") {
        true => has_server || !has_build,
        false => has_server && !has_build,
    };
    if let Some(command) = development.filter(is_complete) {
        return Ok(command);
    }

    let is_bun = project.has("bun.lock*") || manifest.depends_on("@types/bun");
    let mains =
        [manifest.text("/module"), manifest.text("/main"), "index.ts", "index.js", "app.js"];
    for main in mains.into_iter().filter_map(|main| plain(main.trim_start_matches("./")).ok()) {
        let source = project.beginning(main)?;
        if is_bun && (source.contains("serve(") || has_server && !source.is_empty()) {
            return Ok(format!("bun {main}"));
        }
        if !has_build && source.contains(".listen(") && !main.ends_with(".ts") {
            return Ok(format!("node {main}"));
        }
    }

    if has_build {
        return Err(
            "package.json has no script `start`, and it is unknown what `build` makes; add \
                    a script that serves the result"
                .into(),
        );
    }
    let main = plain(manifest.text("/main")).unwrap_or("server.js");
    Err(format!("package.json has no script `start`; add one, such as `node {main}`"))
}

fn server(start: &str) -> RecipeResult<Output> {
    // No image gets the file, and the service's variables take its place.
    let start =
        ENV_FILE_OPTIONS.iter().fold(start.to_owned(), |start, option| start.replace(option, " "));
    check(&start)?;
    Ok(Output::Server(start))
}

/// Refuses a command that wouldn't serve the app from Node's image.
pub(super) fn check(start: &str) -> RecipeResult<()> {
    command::check_for_production(start)?;
    let runs_any = |names: &[&str]| names.iter().any(|name| runs(start, name));
    if runs_any(&WORKSPACE_RUNNERS) {
        return Err(no_app_in_workspace());
    }
    if runs_any(&["deno", "python", "python3"]) {
        return Err(format!("`{start}` needs a program that Node's image lacks"));
    }
    if runs_any(&["--env-file .env"]) {
        return Err(format!("`{start}` needs .env, which no image gets; use --env-file-if-exists"));
    }
    Ok(())
}

fn no_app_in_workspace() -> String {
    "no app was found in the workspace; give your app's package.json a `start` script".into()
}
