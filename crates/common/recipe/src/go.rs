//! Go modules with one `main` package.

use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};
use crate::version::numbers;

const DEFAULT_MINOR: u32 = 26;
const PORT: u16 = 8080;
/// It has a shell, for `pontoon exec` and `--pre-deploy`.
const RUNTIME_IMAGE: &str = "debian:13-slim";
/// Static also with cgo, without which drivers such as go-sqlite3 compile but do not work.
const FLAGS: &str = "-trimpath -tags netgo,osusergo -ldflags '-extldflags -static'";
const COMMANDS_MAX: usize = 16;
/// How many files of a directory are read to find its package's name.
const SOURCES_MAX: usize = 4;

pub(crate) fn draft(
    project: &Project<'_>,
    remembered: &str,
    web: Option<&str>,
) -> RecipeResult<Draft> {
    if project.has("go.work") {
        return Err("go.work has several modules; deploy the directory of one".into());
    }
    if let Some(web) = web.filter(|web| web.contains(' ')) {
        return Err(format!("the Procfile runs `{web}`, but a Go program gets no arguments"));
    }
    let module = project.text("go.mod")?;
    let (version, package) = (version(&module, remembered), main_package(project)?);

    let mut draft = Draft::new(&version);
    draft.summary = format!("Go {version}; runs the package {package}");
    draft.uses_sqlite = module.contains("sqlite");

    draft.build_stage(&format!("golang:{version}"));
    if project.has("vendor/") {
        draft.add("COPY . ./");
    } else {
        draft.install((!module.contains("=> .")).then_some("go.mod go.sum*"), "go mod download");
    }
    draft.add("RUN --mount=type=cache,target=/root/.cache/go-build \\");
    draft.add(format!("    go build {FLAGS} -o /out/app {package}"));

    draft.stage(RUNTIME_IMAGE);
    draft.add_user();
    draft.add("COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/");
    draft.add("COPY --from=build /out/app /usr/local/bin/app");
    draft.copy_application(PORT);
    draft.add_list("CMD", &["app"]);
    Ok(draft)
}

/// A module names the oldest Go that builds it.
fn version(module: &str, remembered: &str) -> String {
    let minor = |version: &str| numbers(version).get(1).copied();
    let required = module.lines().map(str::trim).filter_map(|line| {
        minor(line.strip_prefix("go ").or_else(|| line.strip_prefix("toolchain go"))?)
    });
    format!("1.{}", required.fold(minor(remembered).unwrap_or(DEFAULT_MINOR), u32::max))
}

fn main_package(project: &Project<'_>) -> RecipeResult<String> {
    let names = project.names_in("cmd")?;
    let commands = Vec::from_iter(names.iter().filter(|name| name.ends_with('/')));
    if commands.len() > COMMANDS_MAX {
        return Err(format!("cmd has more than {COMMANDS_MAX} directories"));
    }

    let mut found = Vec::new();
    let commands = commands.iter().map(|name| format!("cmd/{name}"));
    for directory in [String::new(), "cmd/".to_owned()].into_iter().chain(commands) {
        if is_main(project, &directory)? {
            found.push(format!("./{directory}"));
        }
    }
    match found.as_slice() {
        [package] => plain(package).map(str::to_owned),
        [] => Err("the module has no package main at its top or in cmd".into()),
        _ => Err(format!("the module has several programs: {}", found.join(", "))),
    }
}

fn is_main(project: &Project<'_>, directory: &str) -> RecipeResult<bool> {
    let mut names = project.names_in(directory.trim_end_matches('/'))?;
    names.retain(|name| name.strip_suffix(".go").is_some_and(|stem| !stem.ends_with("_test")));
    names.sort_by_key(|name| name != "main.go");

    for name in names.iter().take(SOURCES_MAX) {
        let source = project.beginning(&format!("{directory}{name}"))?;
        // Generators and lists of tools have a constraint that keeps them out of the package.
        if name == "main.go" || !source.contains("//go:build ") {
            let package = source.lines().find_map(|line| line.strip_prefix("package "));
            return Ok(package.and_then(|rest| rest.split_whitespace().next()) == Some("main"));
        }
    }
    Ok(false)
}
