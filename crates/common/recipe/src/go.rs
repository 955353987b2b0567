//! Go modules. The image runs one program, and has the others for workers and migrations.

use crate::command;
use crate::draft::Draft;
use crate::node::Assets;
use crate::project::{Project, RecipeResult, plain};
use crate::request::Request;
use crate::storage::Storage;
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
/// The usual names of a module's web server, in the order of preference.
const SERVER_NAMES: [&str; 6] = ["web", "server", "serve", "api", "app", "http"];

struct Program {
    /// Such as `./cmd/web/`.
    package: String,
    /// The name that `go install` gives it.
    name: String,
}

pub(crate) fn draft(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
    if !project.has("go.mod") {
        return Err("go.work has several modules; deploy the directory of one".into());
    }
    let module = project.text("go.mod")?;
    let version = version(&module, request.remembered);
    let programs = programs(project, &module)?;
    let main = main_program(&programs, &module, request.web)?;
    let start =
        request.web.and_then(|web| start_command(web, &programs).transpose()).transpose()?;
    let assets = Assets::find(project, request)?;

    let mut draft = Draft::new(&version);
    let package = &main.package;
    draft.summary =
        format!("Go {version}{}; runs the package {package}", Assets::summary(assets.as_ref()));
    if module.lines().any(|line| line.contains("sqlite") && !line.contains("// indirect")) {
        draft.storage = Storage::unknown_sqlite();
    }

    assets.iter().for_each(|assets| assets.add_stage(&mut draft));
    draft.build_stage(&format!("golang:{version}"));
    draft.install_packages(&request.packages_with(&[]));
    assets.iter().for_each(|assets| assets.set_up(&mut draft));
    if project.has("vendor/") {
        draft.add("COPY . ./");
    } else {
        let needs_source = module.contains("=> .") || project.has("go.work");
        draft.install((!needs_source).then_some("go.mod go.sum*"), "go mod download");
    }
    if let Some(assets) = &assets {
        assets.build(&mut draft);
        assets.clean_up(&mut draft, false);
    }
    draft.add("RUN --mount=type=cache,target=/root/.cache/go-build \\");
    draft.add(format!("    go build {FLAGS} -o /out/app {package}"));

    // As on Heroku, a Procfile finds each program as `bin/NAME` and as `NAME`.
    let processes = project.text("Procfile")?.lines().filter(|line| line.contains(':')).count();
    // The link also replaces a copy of the program that was built on the user's machine.
    let has_local_build = request.web.is_some() && project.names_in("bin")?.contains(&main.name);
    let needs_link = request.is_latest() && (processes > 1 || has_local_build);
    let has_names = programs.len() > 1 || start.is_some() || needs_link;
    if has_names {
        for Program { package, name } in programs.iter().filter(|it| it.package != *package) {
            draft.add("RUN --mount=type=cache,target=/root/.cache/go-build \\");
            draft.add(format!("    go build {FLAGS} -o bin/{name} {package}"));
        }
        draft.add(format!("RUN mkdir -p bin && ln -sf /usr/local/bin/app bin/{}", main.name));
    }

    draft.stage(RUNTIME_IMAGE);
    let init = Vec::from_iter(start.as_ref().map(|_| command::INIT));
    draft.install_packages(&request.packages_with(&init));
    draft.add_user();
    draft.add("COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/");
    draft.add("COPY --from=build /out/app /usr/local/bin/app");
    draft.copy_application(start.as_deref().and_then(command::port).unwrap_or(PORT));
    if has_names {
        draft.add("ENV PATH=$PATH:/app/bin");
    }
    match start {
        Some(start) => command::start(&mut draft, &start),
        None => draft.add_list("CMD", &["app"]),
    }
    Ok(draft)
}

/// The program that the last command of a Procfile line starts.
fn program_of<'p>(web: &str, programs: &'p [Program]) -> Option<&'p Program> {
    let mut words = web.rsplit("&&").next()?.split_whitespace();
    let name = words.find(|word| !word.contains('='))?.rsplit('/').next()?;
    programs.iter().find(|program| program.name == name)
}

/// `None` if the Procfile only names the program.
fn start_command(web: &str, programs: &[Program]) -> RecipeResult<Option<String>> {
    let Some((first, arguments)) = web.split_once(' ') else { return Ok(None) };
    if program_of(web, programs).is_some() {
        return Ok(Some(web.to_owned()));
    }
    if programs.len() == 1 && first.trim_start_matches("./").starts_with("bin/") {
        return Ok(Some(format!("app {arguments}")));
    }
    let name = programs.first().map_or("NAME", |program| &program.name);
    Err(format!(
        "the Procfile runs `{web}`; start one of the module's programs, such as bin/{name}"
    ))
}

fn main_program<'p>(
    programs: &'p [Program],
    module: &str,
    web: Option<&str>,
) -> RecipeResult<&'p Program> {
    let named = |name: &str| programs.iter().find(|program| program.name == name);
    let servers = Vec::from_iter(SERVER_NAMES.into_iter().filter_map(named));
    let chosen = web.and_then(|web| program_of(web, programs));
    let at_top = programs.iter().find(|program| program.package == "./");
    match (programs, chosen, &servers[..]) {
        ([], ..) => Err("the module has no package main at its top or in cmd".into()),
        ([only], ..) | (_, Some(only), _) => Ok(only),
        (_, None, [server]) if at_top.is_none() => Ok(server),
        _ => {
            at_top.or(named(module_name(module))).filter(|_| servers.is_empty()).ok_or_else(|| {
                let names =
                    Vec::from_iter(programs.iter().map(|program| &*program.name)).join(", ");
                format!(
                    "the module has several programs ({names}); name the server in a Procfile, as \
                 `web: bin/NAME`"
                )
            })
        }
    }
}

/// The last part of the module's path, without a major version.
fn module_name(module: &str) -> &str {
    let path = module.lines().find_map(|line| line.strip_prefix("module ")).unwrap_or_default();
    let is_version =
        |part: &str| part.strip_prefix('v').is_some_and(|it| it.parse::<u32>().is_ok());
    let name = path.trim().rsplit('/').find(|part| !is_version(part));
    name.and_then(|name| plain(name).ok()).unwrap_or("app")
}

/// A module names the oldest Go that builds it.
fn version(module: &str, remembered: &str) -> String {
    let minor = |version: &str| numbers(version).get(1).copied();
    let required = module.lines().map(str::trim).filter_map(|line| {
        minor(line.strip_prefix("go ").or_else(|| line.strip_prefix("toolchain go"))?)
    });
    format!("1.{}", required.fold(minor(remembered).unwrap_or(DEFAULT_MINOR), u32::max))
}

fn programs(project: &Project<'_>, module: &str) -> RecipeResult<Vec<Program>> {
    let names = project.names_in("cmd")?;
    let commands = Vec::from_iter(names.iter().filter(|name| name.ends_with('/')));
    if commands.len() > COMMANDS_MAX {
        return Err(format!("cmd has more than {COMMANDS_MAX} directories"));
    }

    let mut found = Vec::new();
    let commands = commands.iter().map(|name| format!("cmd/{name}"));
    for directory in [String::new(), "cmd/".to_owned()].into_iter().chain(commands) {
        if is_main(project, &directory)? {
            let package = plain(&format!("./{directory}"))?.to_owned();
            let name =
                directory.trim_end_matches('/').rsplit('/').next().filter(|it| !it.is_empty());
            found.push(Program { package, name: name.unwrap_or(module_name(module)).to_owned() });
        }
    }
    Ok(found)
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
