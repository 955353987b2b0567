//! Node projects.

use serde_json::json;

use super::{PAGE, SERVER, assert_builds, assert_refused, recipe};

fn manifest(build: &str, start: &str, dependency: &str) -> String {
    let scripts = json!({"build": build, "start": start, "serve": "node b.js", "preserve": "a"});
    json!({"scripts": scripts, "dependencies": {dependency: "1"}}).to_string()
}

#[test]
fn only_the_build_depends_on_the_source_and_the_variables() {
    let next = manifest("next build", "next start -p 4000", "next");
    let files = [("package.json", &*next), ("package-lock.json", "")];
    assert_builds(&files, &["npm ci", "COPY . ./", "ARG PONTOON_VARIABLES_HASH", "npm run build"]);
    assert_builds(&files, &["node:24-slim", "USER 1000", "PORT=4000", "NODE_ENV=production"]);

    let prisma = [SERVER, ("prisma/schema.prisma", r#"provider = "sqlite""#)];
    assert_builds(&prisma, &["COPY . ./", "npm install"]);
    assert!(recipe(&prisma).storage.app_data.is_some());
}

#[test]
fn the_manifest_or_the_only_lockfile_names_the_tool() {
    let (pnpm, yarn) = (("pnpm-lock.yaml", "lockfileVersion: '6.0'"), ("yarn.lock", ""));
    let pinned = ("package.json", r#"{"packageManager": "yarn@4.1.0+sha1.a"}"#);
    assert_builds(&[SERVER, pnpm], &["pnpm@8", "--frozen-lockfile", "-slim", "pnpm@8"]);
    assert_builds(&[SERVER, yarn], &["yarn@1", "--frozen-lockfile"]);
    assert_builds(&[pinned, pnpm, yarn, ("server.js", "")], &["cli-dist@4.1.0\n", "--immutable"]);
    assert_builds(&[SERVER, ("bun.lockb", "")], &["bun@1\n", "bun install --frozen-lockfile"]);
}

#[test]
fn of_two_lockfiles_the_more_complete_one_wins() {
    let package = manifest("", "node a.js", "express");
    for (npm, yarn, command) in
        [("express", "", "npm install\n"), ("", "express", "yarn install\n")]
    {
        let files = [("package.json", &*package), ("package-lock.json", npm), ("yarn.lock", yarn)];
        assert_builds(&files, &[&format!("&& {command}")]);
        assert!(recipe(&files).warnings[0].contains("two lockfiles"));
    }
}

#[test]
fn a_production_command_is_derived_if_that_is_safe() {
    for (scripts, command) in [
        (json!({"start": "nodemon src/a.js"}), "node src/a.js"),
        (json!({"start": "nodemon", "start:prod": "node b.js"}), "node b.js"),
        (json!({"start": "next", "build": "next build"}), "next start"),
        (json!({"start": "node --env-file=.env a.js"}), "node a.js"),
        (json!({"dev": "bun run --hot src/index.ts"}), "bun src/index.ts"),
    ] {
        let package = json!({"scripts": scripts}).to_string();
        assert_builds(&[("package.json", &package)], &[&format!("\"exec {command}\"")]);
    }
    let bun = manifest("", "bun a.ts", "a");
    assert_builds(&[("package.json", &bun), ("yarn.lock", "")], &["-slim", "yarn@1", "bun@1"]);
}

#[test]
fn a_standalone_nx_server_runs_the_result_of_its_build() {
    let scripts = json!({"build": "nx build", "start": "nx serve"});
    let package = json!({"scripts": scripts, "prisma": {"schema": "src/a.prisma"}}).to_string();
    let project = |build: &str, serve: &str| {
        let options = json!({"outputPath": "dist/api", "main": "src/app.ts", "format": ["cjs"]});
        let build = json!({"executor": build, "options": options});
        json!({"targets": {"build": build, "serve": {"executor": serve}}}).to_string()
    };
    for (build, file) in [("@nx/esbuild:esbuild", "app.cjs"), ("@nx/webpack:webpack", "main.js")] {
        let files = [("package.json", &*package), ("project.json", &project(build, "@nx/js:node"))];
        assert_builds(&files, &["COPY . ./", "npm install", &format!("exec node dist/api/{file}")]);
    }
    let site = project("@nx/webpack:webpack", "@nx/webpack:dev-server");
    assert_refused(&[("package.json", &package), ("project.json", &site)], "no app was found");
}

#[test]
fn puppeteer_uses_the_chromium_of_debian() {
    let package = manifest("", "node a.js", "puppeteer");
    let parts = ["PUPPETEER_SKIP_DOWNLOAD", "npm install", " chromium ", "=/usr/bin/chromium"];
    assert_builds(&[("package.json", &package)], &parts);
}

#[test]
fn a_version_is_supported_and_unambiguous() {
    let newer = ("package.json", r#"{"engines": {"node": ">=30"}}"#);
    assert_builds(&[newer, ("server.js", "")], &["node:30 "]);
    assert_builds(&[SERVER, (".nvmrc", "lts/jod")], &["node:22 "]);
    assert_builds(&[SERVER, (".tool-versions", "ruby 3\nnodejs 20.1.0")], &["node:20 "]);
    assert_refused(&[newer, ("server.js", ""), (".nvmrc", "22")], "make them agree");
    assert_refused(&[SERVER, (".nvmrc", "14")], "from 16 on");
}

#[test]
fn sigterm_reaches_the_program() {
    for (start, init, command) in [
        ("migrate && A=1 node a.js", "--", "migrate && exec env A=1 node a.js"),
        ("npm run serve", "--", "(a) && exec node b.js"),
        ("cd api && npm start", "-g", "cd api && npm start"),
        ("node a.js | pino", "-g", "trap exit TERM; node a.js | pino"),
        ("node -e 'a && b'", "-g", "node -e 'a && b'"),
    ] {
        let parts = [&*format!(r#"["tini", "{init}""#), &format!(r#"{command}"]"#)];
        assert_builds(&[("package.json", &manifest("", start, "a"))], &parts);
    }
}

#[test]
fn a_framework_decides_between_files_and_a_server() {
    let adapter = "import node from '@astrojs/node'; {adapter: node({mode: 'standalone'})}";
    for (tool, start, config, parts) in [
        ("vite", "vite", "// base: '/a/'", ["/index.html;", "/app/dist /site"]),
        ("vite", "", "{outDir: './www'}", ["/index.html;", "/app/www /site"]),
        ("astro", "astro dev", "", ["=404;", "/app/dist /site"]),
        ("astro", "", adapter, ["-slim", "node dist/server/entry.mjs"]),
        ("next", "next start", "{output: 'export'}", ["=404;", "/app/out /site"]),
        ("nuxt", "", "", ["-slim", "node .output/server/index.mjs"]),
    ] {
        let manifest = manifest(&format!("tsc && {tool} build"), start, tool);
        let config = (&*format!("{tool}.config.ts"), config);
        assert_builds(&[PAGE, ("package.json", &manifest), config], &parts);
    }
}

#[test]
fn what_would_not_serve_the_application_is_refused() {
    for (build, start, dependency, config, reason) in [
        ("", "nodemon --exec babel-node a.js", "a", "", "development server"),
        ("", "turbo run start", "a", "", "no app was found"),
        ("vite build", "", "express", "", "no script `start`"),
        ("vite build", "", "@sveltejs/kit", "", "adapter-node"),
        ("vite build", "", "a", "base: '/shop/'", "served at /"),
        ("vite build", "", "a", "outDir: path()", "not a plain string"),
        ("vite build", "", "a", "outDir: '.'", "not a plain name"),
    ] {
        let manifest = manifest(build, start, dependency);
        assert_refused(&[PAGE, ("package.json", &manifest), ("vite.config.js", config)], reason);
    }
}
