//! npm, pnpm, Yarn and Bun workspaces.

use std::io;

use super::{Files, SERVER, assert_builds, assert_refused, assert_valid, ignores};
use crate::{Ancestor, ProjectDirectory, RecipeId, context_levels, generate};

const WORKSPACE: Files<'_> = &[
    ("package.json", r#"{"workspaces": ["apps/*", "./packages/**"]}"#),
    ("package-lock.json", ""),
    (
        "apps/web/package.json",
        r#"{"scripts": {"build": "tsc", "start": "node a.js"}, "dependencies": {"ui": "*"}}"#,
    ),
    ("apps/web/.gitignore", "/local\n"),
    (
        "packages/a/package.json",
        r#"{"name": "ui", "scripts": {"build": "tsc"}, "dependencies": {"core": "*"}}"#,
    ),
    (
        "packages/b/core/package.json",
        r#"{"name": "core", "scripts": {"build": "tsc"}, "devDependencies": {"ui": "*"}}"#,
    ),
    ("packages/unused/package.json", r#"{"scripts": {"build": "tsc", "start": "tsc --watch"}}"#),
];

/// The directory `apps/web` of some files.
struct Web<'f>(Files<'f>);

impl ProjectDirectory for Web<'_> {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        self.0.read(&format!("apps/web/{path}"))
    }

    fn names(&self, directory: &str) -> io::Result<Vec<String>> {
        self.0.names(format!("apps/web/{directory}").trim_end_matches('/'))
    }

    fn ancestor(&self, levels: usize) -> Option<Ancestor<'_>> {
        let (files, path) = *[(&[][..], "web"), (self.0, "apps/web")].get(levels - 1)?;
        Some(Ancestor { files: Box::new(files), path: path.to_owned() })
    }
}

#[test]
fn the_only_app_is_built_after_the_packages_that_it_needs() {
    let builds = ["cd packages/b/core &&", "cd packages/a &&", "cd apps/web && npm run build"];
    assert_builds(WORKSPACE, &[&["npm ci"][..], &builds, &["WORKDIR /app/apps/web"]].concat());
    assert!(!super::recipe(WORKSPACE).dockerfile.contains("unused"));
}

#[test]
fn several_apps_need_a_choice() {
    let mut files = [WORKSPACE, &[("apps/api/package.json", SERVER.1)]].concat();
    assert_refused(&files, "several apps (apps/api, apps/web)");

    files.push(("apps/api/package.json", r#"{"name": "api", "scripts": {"start": "node a.js"}}"#));
    files.push(("Procfile", "web: turbo run start --filter=api"));
    assert_builds(&files, &["WORKDIR /app/apps/api"]);
}

#[test]
fn a_root_script_does_not_run_a_development_server() {
    let root = r#"{"workspaces": ["web"], "scripts": {"start": "yarn --cwd ./web start"}}"#;
    let web = r#"{"scripts": {"build": "vite build", "start": "vite"}}"#;
    let files = [("package.json", root), ("web/package.json", web), ("web/index.html", "")];
    assert_builds(&files, &["cd web && npm run build", "/app/web/dist /site"]);
}

#[test]
fn pnpm_lists_its_packages_in_either_style() {
    for list in ["packages:\n  # a\n  - 'apps/*'\n  - '!apps/old'\nb: [c]", "packages: [apps/web]"]
    {
        let apps = [("apps/web/package.json", SERVER.1), ("apps/old/package.json", SERVER.1)];
        let files = [&[("package.json", "{}"), ("pnpm-workspace.yaml", list)][..], &apps].concat();
        assert_builds(&files, &["pnpm install", "WORKDIR /app/apps/web"]);
    }
}

#[test]
fn an_app_is_built_from_the_root_of_its_own_workspace_only() {
    let recipe = generate(&Web(WORKSPACE), &RecipeId::default()).unwrap();
    assert_valid(&recipe.dockerfile);
    assert_eq!(context_levels(&recipe.dockerfile), 2);
    assert!(ignores(&recipe.ignored, "apps/web/local") && !ignores(&recipe.ignored, "local"));

    let levels = |file, earlier| {
        let files = [WORKSPACE, &[file]].concat();
        context_levels(&generate(&Web(&files), &RecipeId::named(earlier)).unwrap().dockerfile)
    };
    assert_eq!(levels(("package.json", r#"{"workspaces": ["packages/*"]}"#), ""), 0);
    assert_eq!(levels(("package.json", "broken"), ""), 0);
    assert_eq!(levels(("apps/web/yarn.lock", ""), ""), 0);
    assert_eq!(levels(("apps/web/.git/HEAD", ""), ""), 0);
    assert_eq!(levels(("README.md", ""), "node 24"), 0);
}
