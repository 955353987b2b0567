//! What the builds of well-known frameworks make.

use serde_json::Value;

use super::manifest::Manifest;
use crate::command::runs;
use crate::project::{Project, RecipeResult, literal, plain};

const INDEX: Option<&str> = Some("index.html");
/// With one of these, the files of a build are only a part of the application.
const SERVERS: [&str; 12] = [
    "@angular/ssr",
    "@builder.io/qwik-city",
    "@remix-run/dev",
    "@solidjs/start",
    "@tanstack/react-start",
    "@tanstack/solid-start",
    "express",
    "fastify",
    "hono",
    "koa",
    "nitro",
    "vike",
];

pub(super) enum Output {
    /// The shell command that starts it.
    Server(String),
    /// See [`crate::site::serve`].
    Files { directory: String, fallback: Option<String> },
}

fn files(directory: &str, fallback: Option<&str>) -> RecipeResult<Output> {
    let directory = plain(directory.trim_start_matches("./").trim_end_matches(['/', '.']))?;
    let fallback = fallback.map(plain).transpose()?.map(str::to_owned);
    Ok(Output::Files { directory: directory.to_owned(), fallback })
}

/// Whether the package depends on a web server or a framework that has one.
pub(super) fn has_server(manifest: &Manifest) -> bool {
    let others = ["@nestjs/core", "elysia", "next", "nuxt"];
    SERVERS.iter().chain(&others).any(|name| manifest.depends_on(name))
}

/// Whether a front end in a subdirectory runs by itself, instead of making files for the app.
pub(super) fn is_own_service(manifest: &Manifest) -> bool {
    has_server(manifest)
        || ["expo", "react-native", "electron"].iter().any(|it| manifest.depends_on(it))
}

/// `None` if the build is unknown, or the script `start` runs its result.
pub(super) fn output(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<Option<Output>> {
    let build = manifest.build_commands();
    let builds = |commands: &[&str]| commands.iter().any(|command| runs(&build, command));
    let config = |tool| Config::read(project, tool);

    let output = if builds(&["--outDir", "--base", "--config", "--ssr", "--output-path", "cd"]) {
        return Ok(None);
    } else if builds(&["next build"]) {
        let config = config("next")?;
        if config.code_of("output").and_then(literal) != Some("export") {
            return Ok(None);
        }
        config.check_at_top("basePath")?;
        files(config.text_of("distDir")?.unwrap_or("out"), None)?
    } else if builds(&["react-router build"]) {
        let config = config("react-router")?;
        if !config.code_of("ssr").is_some_and(|code| code.starts_with("false")) {
            return Ok(None);
        }
        files(&format!("{}/client", config.text_of("buildDirectory")?.unwrap_or("build")), INDEX)?
    } else if builds(&["nuxt build", "nuxi build"]) {
        Output::Server("node .output/server/index.mjs".to_owned())
    } else if builds(&["nuxt generate", "nuxi generate"]) {
        files(".output/public", None)?
    } else if builds(&["astro build"]) {
        astro(&config("astro")?)?
    } else if builds(&["vite build"]) && manifest.depends_on("@sveltejs/kit") {
        svelte_kit(project, manifest)?
    } else if builds(&["vite build"]) && is_tanstack_with_nitro(manifest) {
        Output::Server("node .output/server/index.mjs".to_owned())
    } else if project.has("server.js") || SERVERS.iter().any(|name| manifest.depends_on(name)) {
        return Ok(None);
    } else if builds(&["vite build"]) && project.has("index.html") {
        vite(&config("vite")?)?
    } else if builds(&["react-scripts build", "craco build", "react-app-rewired build"]) {
        check_homepage(manifest.text("/homepage"))?;
        files("build", INDEX)?
    } else if builds(&["ng build"]) {
        angular(project)?
    } else if builds(&["gatsby build"]) && !builds(&["--prefix-paths"]) {
        files("public", None)?
    } else if builds(&["docusaurus build"]) && !builds(&["--out-dir"]) {
        config("docusaurus")?.check_at_top("baseUrl")?;
        files("build", None)?
    } else if builds(&["vue-cli-service build"]) && !builds(&["--dest", "--target"]) {
        let config = config("vue")?;
        config.check_at_top("publicPath")?;
        files(config.text_of("outputDir")?.unwrap_or("dist"), INDEX)?
    } else {
        return Ok(None);
    };
    Ok(Some(output))
}

fn is_tanstack_with_nitro(manifest: &Manifest) -> bool {
    manifest.depends_on("@tanstack/react-start") && manifest.depends_on("nitro")
}

fn vite(config: &Config) -> RecipeResult<Output> {
    config.check_at_top("base")?;
    if config.code_of("lib").is_some_and(|code| code.starts_with('{')) {
        return Err(format!("{} builds a library", config.name));
    }
    let has_pages = config.code_of("appType").and_then(literal) == Some("mpa");
    files(config.text_of("outDir")?.unwrap_or("dist"), INDEX.filter(|_| !has_pages))
}

fn astro(config: &Config) -> RecipeResult<Output> {
    let directory = config.text_of("outDir")?.unwrap_or("dist");
    if config.code_of("adapter").is_none() {
        config.check_at_top("base")?;
        return files(directory, None);
    }
    if !(config.code.contains("@astrojs/node") && config.code.contains("standalone")) {
        return Err("Astro's adapter makes no server of its own; run `npx astro add node`".into());
    }
    Ok(Output::Server(format!("node {}/server/entry.mjs", plain(directory)?)))
}

fn svelte_config(project: &Project<'_>) -> RecipeResult<Config> {
    Config::read(project, if project.has("svelte.config.*") { "svelte" } else { "vite" })
}

/// Whether SvelteKit chooses its adapter during the build. Before version 3, it had none for Node.
pub(super) fn has_auto_adapter(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<bool> {
    if manifest.major_version("@sveltejs/adapter-auto").is_none_or(|major| major < 3) {
        return Ok(false);
    }
    let code = svelte_config(project)?.code;
    Ok(code.contains("@sveltejs/adapter-auto") && code.matches("@sveltejs/adapter-").count() == 1)
}

fn svelte_kit(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<Output> {
    let config = svelte_config(project)?;
    if config.code.contains("@sveltejs/adapter-node") || has_auto_adapter(project, manifest)? {
        Ok(Output::Server(format!("node {}", plain(config.text_of("out")?.unwrap_or("build"))?)))
    } else if config.code.contains("@sveltejs/adapter-static") {
        config.check_at_top("base")?;
        let fallback = config.code_of("fallback").and_then(literal);
        files(config.text_of("pages")?.unwrap_or("build"), fallback)
    } else {
        Err("SvelteKit needs adapter-node or adapter-static; run `npx sv add sveltekit-adapter`"
            .into())
    }
}

/// Create React App builds for the path of this URL.
fn check_homepage(homepage: &str) -> RecipeResult<()> {
    let place = homepage.rsplit("://").next().unwrap_or_default();
    if place.trim_end_matches('/').contains('/') {
        return Err("`homepage` in package.json has a path, but the site is served at /".into());
    }
    Ok(())
}

fn angular(project: &Project<'_>) -> RecipeResult<Output> {
    let workspace: Value = serde_json::from_str(&project.text("angular.json")?)
        .map_err(|error| format!("angular.json: {error}"))?;
    let projects = Vec::from_iter(workspace["projects"].as_object().into_iter().flatten());
    let [(name, application)] = projects[..] else {
        return Err("angular.json does not have exactly one project".into());
    };

    let build = &application["architect"]["build"];
    let directory = match &build["options"]["outputPath"] {
        Value::Null => format!("dist/{name}"),
        Value::String(path) => path.clone(),
        _ => return Err("`outputPath` in angular.json is not a plain string".into()),
    };
    let is_split = build["builder"].as_str().is_some_and(|name| name.ends_with(":application"));
    files(&(directory + if is_split { "/browser" } else { "" }), INDEX)
}

/// A configuration in JavaScript. It is never run, so only literal values are understood.
struct Config {
    name: String,
    code: String,
}

impl Config {
    fn read(project: &Project<'_>, tool: &str) -> RecipeResult<Self> {
        let name = project.find(&[&format!("{tool}.config.*s")]).unwrap_or_default();
        let text = project.text(name)?;
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['/', '*']));
        let code = lines.filter_map(|line| line.split(" //").next());
        Ok(Self { name: name.to_owned(), code: Vec::from_iter(code).join("\n") })
    }

    /// The code from a property's value on.
    fn code_of(&self, property: &str) -> Option<&str> {
        self.code.match_indices(property).find_map(|(position, _)| {
            let is_word =
                !self.code[..position].ends_with(|c: char| c.is_alphanumeric() || c == '_');
            let rest = self.code[position + property.len()..].trim_start_matches(['"', '\'', ' ']);
            rest.strip_prefix(':').filter(|_| is_word).map(str::trim_start)
        })
    }

    fn text_of(&self, property: &str) -> RecipeResult<Option<&str>> {
        let computed = || format!("`{property}` in {} is not a plain string", self.name);
        self.code_of(property).map(|code| literal(code).ok_or_else(computed)).transpose()
    }

    /// A site that is built for another path would be a blank page.
    fn check_at_top(&self, property: &str) -> RecipeResult<()> {
        match self.text_of(property)? {
            Some(path) if path.starts_with('/') && path != "/" => {
                Err(format!("`{property}` in {} is {path}, but the site is served at /", self.name))
            }
            _ => Ok(()),
        }
    }
}
