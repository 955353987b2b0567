//! Projects in memory, and what they get. Each Dockerfile is also planned as a builder would.

mod assets;
mod fuzz;
mod node;
pub(crate) mod php;
pub(crate) mod python;
pub(crate) mod ruby;
mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pontoon_dockerfile::{Dockerfile, ImageDocument, Patterns, PlanError, PlanOptions, plan};

use crate::version::allows;
use crate::{
    BuildInputs, ProjectDirectory, Recipe, RecipeId, generate, starter, takes_inputs,
    without_private_files,
};

pub(crate) type Files<'f> = &'f [(&'f str, &'f str)];

const PAGE: (&str, &str) = ("index.html", "hello");
const SERVER: (&str, &str) = ("package.json", r#"{"scripts": {"start": "node a.js"}}"#);
const MODULE: (&str, &str) = ("go.mod", "module a\n\ngo 1.22.1\n");
const MAIN: &str = "// A program.\npackage main\n";

impl ProjectDirectory for Files<'_> {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let (_, text) =
            self.iter().rfind(|(name, _)| *name == path).ok_or(io::ErrorKind::NotFound)?;
        Ok(match text.starts_with('\u{feff}') {
            true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            false => text.as_bytes().to_vec(),
        })
    }

    fn names(&self, directory: &str) -> io::Result<Vec<String>> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let inside = self.iter().filter_map(|(path, _)| path.strip_prefix(&prefix));
        let names = BTreeSet::from_iter(inside.filter_map(|path| path.split_inclusive('/').next()));
        Ok(names.into_iter().map(str::to_owned).collect())
    }
}

pub(crate) fn recipe(files: Files<'_>) -> Recipe {
    let recipe = generate(&files, &RecipeId::default()).unwrap();
    assert_valid(&recipe.dockerfile);
    recipe
}

fn assert_valid(dockerfile: &str) {
    assert!(takes_inputs(dockerfile));

    let (dockerfile, mut images) = (Dockerfile::parse(dockerfile).unwrap(), BTreeMap::new());
    let plan_with = |images: &_| plan(&dockerfile, &PlanOptions::default(), images);
    while let Err(PlanError::NeedsImage { name, .. }) = plan_with(&images) {
        images.insert(name, ImageDocument::default());
    }
    plan_with(&images).unwrap();
}

/// The warnings for a service that has only these variables.
fn warnings(recipe: &Recipe, variables: &[&str]) -> String {
    let needed = recipe.needed_variables.iter();
    let missing = needed.filter_map(|it| it.warning(|name| variables.contains(&name)));
    recipe.warnings.iter().chain(&recipe.migration_warning).cloned().chain(missing).collect()
}

/// Asserts that the Dockerfile has these parts in this order.
#[track_caller]
fn assert_builds(files: Files<'_>, parts: &[&str]) {
    let dockerfile = recipe(files).dockerfile;
    let rest = parts.iter().try_fold(&*dockerfile, |rest, part| Some(rest.split_once(part)?.1));
    assert!(rest.is_some(), "{parts:?} in {dockerfile}");
}

#[track_caller]
fn assert_refused(files: Files<'_>, reason: &str) {
    let error = generate(&files, &RecipeId::default()).unwrap_err();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn another_language_is_refused_despite_its_package_json() {
    assert_refused(&[SERVER, ("pom.xml", "")], "Java");
    assert_refused(&[PAGE, ("shop.csproj", "")], ".NET");
    assert_refused(&[("README.md", "")], "there is no package.json");
}

#[test]
fn a_second_language_for_tools_does_not_hide_the_app() {
    for file in ["Gemfile", "composer.json", "requirements.txt"] {
        let recipe = recipe(&[SERVER, (file, "")]);
        assert_eq!(recipe.id, RecipeId { name: "node 24".to_owned(), revision: Some(2) });
        assert!(warnings(&recipe, &[]).contains(&format!("{file} is not used")));
    }
    assert_builds(&[PAGE, ("package.json", r#"{"devDependencies": {"a": "1"}}"#)], &["nginx"]);
    assert_refused(&[PAGE, ("Gemfile", "")], "no config.ru");
}

#[test]
fn a_starter_fits_the_language_and_keeps_private_files_out() {
    for (file, image) in [
        ("pom.xml", "maven:"),
        ("build.gradle.kts", "gradle:"),
        ("Cargo.toml", "rust:"),
        ("mix.exs", "elixir:"),
        ("shop.sln", "dotnet/sdk:"),
        ("deno.json", "deno:"),
        ("composer.json", "php:"),
        ("Gemfile", "ruby:"),
        ("go.mod", "golang:"),
        ("Pipfile", "python:"),
        ("package.json", "node:"),
        ("main.c", "debian:"),
    ] {
        let files: Files<'_> = &[(file, ""), (".gitignore", "*.log")];
        let starter = starter(&files).unwrap();
        assert_valid(&starter.dockerfile);
        assert!(starter.dockerfile.contains(image), "{file}");
        assert!([".env", ".git", "a.log"].iter().all(|path| ignores(&starter.ignored, path)));
    }
}

#[test]
fn an_aptfile_has_only_package_names() {
    let aptfile = ("Aptfile", "# Video\r\nffmpeg libstdc++6 # both\ntini\n");
    let parts =
        ["ffmpeg libstdc++6 tini \\", "-slim", "ffmpeg libstdc++6 tini ca-certificates openssl \\"];
    assert_builds(&[SERVER, aptfile], &parts);
    for line in ["a;b", "$(id)", "-oa", "bash-", "https://a.example/a.deb", ":repo:deb a", "a=1"] {
        assert_refused(&[SERVER, ("Aptfile", line)], "isn't the name of a Debian package");
    }
    assert_refused(&[SERVER, ("Aptfile", &"git\n".repeat(101))], "more than 100");
}

#[test]
fn a_stack_of_revision_1_keeps_its_dockerfile() {
    let next = |files: Files<'_>, earlier: &RecipeId| generate(&files, earlier).unwrap();
    let first = RecipeId::named("node 24");
    for aptfile in ["ffmpeg", "https://a.example/a.deb"] {
        let kept = next(&[SERVER, ("Aptfile", aptfile)], &first);
        assert_eq!((&kept.id, &kept.dockerfile), (&first, &recipe(&[SERVER]).dockerfile));
        assert!(warnings(&kept, &[]).contains("--reset dockerfile"));
    }

    let files = [SERVER, ("Aptfile", "ffmpeg")];
    assert!(next(&files, &next(&[SERVER], &first).id).dockerfile.contains("ffmpeg"));
    assert!(next(&[SERVER, files[1], (".nvmrc", "26")], &first).dockerfile.contains("ffmpeg"));
}

#[test]
fn the_kind_and_the_version_stay_until_the_project_rules_them_out() {
    let name =
        |files: Files<'_>, earlier| generate(&files, &RecipeId::named(earlier)).unwrap().id.name;
    assert_eq!(name(&[SERVER], ""), "node 24");
    assert_eq!(name(&[SERVER, ("requirements.txt", ""), ("Gemfile", "")], "node 22"), "node 22");
    assert_eq!(name(&[SERVER, (".nvmrc", "v26.1.0\r\n")], "node 22"), "node 26");
    assert_eq!(name(&[SERVER, PAGE], "static"), "node 24");
    assert_eq!(name(&[SERVER], "node 22\nRUN evil"), "node 24");
    assert_eq!(name(&[MODULE, ("main.go", MAIN)], "go 1.23"), "go 1.23");
    assert_eq!(name(&[MODULE, ("main.go", MAIN)], "go 1.21"), "go 1.22");
}

#[test]
fn a_range_allows_a_series_that_has_one_of_its_versions() {
    for (range, inside, outside) in [
        (">=22.12.0", "22", "20"),
        ("^20.19 || >= 24", "20", "22"),
        ("20.x", "20", "22"),
        ("18 - 22", "22", "24"),
        (">20 <24.0.0", "22", "24"),
        (">=3.10,<3.13", "3.12", "3.13"),
        ("~=3.11", "3.13", "3.9"),
        ("~=3.11.2", "3.11", "3.12"),
        ("^3.10", "3.13", "3.9"),
        ("<4, !=3.13.*", "3.14", "3.13"),
    ] {
        assert!(allows(range, inside) && !allows(range, outside), "{range}");
    }
}

fn ignores(list: &str, path: &str) -> bool {
    Patterns::of_ignore_file(list).unwrap().matches(path.as_bytes())
}

#[test]
fn what_git_ignores_stays_out_unless_there_is_a_dockerignore() {
    let git = (".gitignore", "# a\r\n*.db\r\n!seed.db\n/out/\n\n*.lock\n[\n");
    let list = recipe(&[SERVER, git]).ignored;
    assert!(["a.db", "prisma/dev.db", "out/a"].iter().all(|path| ignores(&list, path)));
    assert!(!["a/seed.db", "src/out/a", "yarn.lock"].iter().any(|path| ignores(&list, path)));
    assert!(!ignores(&recipe(&[SERVER, git, (".dockerignore", "")]).ignored, "a.db"));
}

#[test]
fn no_exception_of_the_project_publishes_private_files() {
    let own = (".dockerignore", "!.env\n!**/.git/config\n!a/**\ndrafts");
    let generated = recipe(&[PAGE, own]).ignored;
    let kept = without_private_files(own.1, &["!vars[1]".to_owned()]);

    for list in [&generated, &kept] {
        for path in [".env", "a/b/.env.local", "prod.env", ".git/config", "a/.git", "drafts/a"] {
            assert!(ignores(list, path), "{path}");
        }
        assert!(!ignores(list, "a/index.html"));
    }
    assert!(ignores(&kept, "!vars[1]"));
}

#[test]
fn a_static_site_has_only_files_for_the_public() {
    assert_builds(&[PAGE], &["=404;", " . /site", "USER nginx"]);
    assert_builds(&[("public/index.html", ""), ("compose.yaml", "")], &[" public /site"]);
    assert_refused(&[PAGE, ("compose.yaml", "")], "would publish compose.yaml");
    assert!(ignores(&recipe(&[PAGE]).ignored, "api/config.php"));
    assert_refused(&[PAGE, ("mail.php", "")], "would publish mail.php");
    assert_refused(&[PAGE, ("public/index.html", "")], "both");
}

#[test]
fn a_go_module_runs_one_program() {
    let generator = ("gen.go", "//go:build ignore\npackage main");
    assert_builds(&[MODULE, generator, ("cmd/api/a.go", MAIN)], &["/out/app ./cmd/api/\n"]);
    assert_builds(&[MODULE, ("a.go", MAIN), ("cmd/root.go", "package cmd")], &["/out/app ./\n"]);
    let (web, seed) = (("cmd/web/a.go", MAIN), ("cmd/seed/a.go", MAIN));
    assert_builds(&[MODULE, web, seed], &["/out/app ./cmd/web/", "-o bin/seed ./cmd/seed/"]);
    let both = [MODULE, web, ("cmd/api/a.go", MAIN), ("Procfile", "web: bin/api -p 81")];
    assert_builds(&both, &["/out/app ./cmd/api/", "PORT=81", "exec bin/api -p 81"]);
    assert_refused(&both[..3], "several programs (api, web)");
    assert_refused(&[MODULE, ("a.go", "package a")], "no package main");
    assert_refused(&[MODULE, ("cmd/a;b/a.go", MAIN)], "not a plain name");
}

#[test]
fn variables_are_quoted_and_choose_the_port() {
    let variables = [("A", "it's $x\n"), ("NODE_ENV", "production"), ("a;b", ""), ("PORT", "81")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let mut inputs = BuildInputs { variables, ..BuildInputs::default() };
    assert_eq!(inputs.script().unwrap(), "export A='it'\\''s $x\n'\nexport PORT='81'\n");
    assert_eq!(inputs.arguments()["PONTOON_PORT"], "81");

    inputs.variables.insert("B".to_owned(), "x".repeat(128 << 10));
    assert!(inputs.script().unwrap_err().contains("120 KiB"));
    assert!(!takes_inputs("FROM a\nARG PONTOON_COMMIT\n"));
}
