//! Finds the application of a project that uses FastAPI, Flask or a similar framework.

use super::dependencies::Dependencies;
use crate::project::{Project, RecipeResult, plain};

const DIRECTORIES: [&str; 3] = ["", "app/", "src/"];
const MODULES: [&str; 7] = ["__init__", "api", "app", "asgi", "main", "server", "wsgi"];
/// How many other files and packages are searched if the usual places have no application.
const OTHERS_MAX: usize = 16;
const NOT_SEARCHED: [&str; 6] = ["docs", "examples", "migrations", "node_modules", "test", "venv"];
const STREAMLIT_FILES: [&str; 4] = ["streamlit_app.py", "app.py", "main.py", "Home.py"];
const ADVICE: &str = "name the command in a Procfile, as `web: COMMAND`";

pub(super) fn gunicorn(application: &str) -> String {
    format!("gunicorn {application} --bind 0.0.0.0:$PORT --threads 4")
}

pub(super) fn uvicorn(application: &str) -> String {
    format!("uvicorn {application} --host 0.0.0.0 --port $PORT")
}

/// The command that starts the project's only application.
pub(super) fn start(project: &Project<'_>, dependencies: &Dependencies) -> RecipeResult<String> {
    if let Some(entrypoint) = dependencies.setting("/tool/fastapi/entrypoint") {
        return plain(entrypoint).map(uvicorn);
    }

    let usual = modules(project, &DIRECTORIES.map(str::to_owned))?;
    let mut found = applications(&usual, dependencies, false);
    if found.is_empty() {
        let all = [usual, other_modules(project)?].concat();
        found = applications(&all, dependencies, true);
    }
    if found.is_empty()
        && let Some(file) = project.find(&STREAMLIT_FILES).filter(|_| dependencies.has("streamlit"))
    {
        return Ok(format!("streamlit run {file} --server.port $PORT --server.headless true"));
    }

    // These files exist to name the application for production.
    let is_entry = |(name, _): &Found| name.starts_with("wsgi:") || name.starts_with("asgi:");
    if found.iter().any(is_entry) {
        found.retain(is_entry);
    }
    match &found[..] {
        [(_, command)] => Ok(command.clone()),
        [] => Err(format!("no application of Django, FastAPI or Flask was found; {ADVICE}")),
        [(first, _), (second, _), ..] => {
            Err(format!("there are several applications, {first} and {second}; {ADVICE}"))
        }
    }
}

/// The name and the source of a module.
type Module = (String, String);
/// The name of an application, and the command that starts it.
type Found = (String, String);

/// Less common frameworks only count if `any_framework` is set, since an app may embed them.
fn applications(
    modules: &[Module],
    dependencies: &Dependencies,
    any_framework: bool,
) -> Vec<Found> {
    let (has_fastapi, has_flask) = (dependencies.has("fastapi"), dependencies.has("flask"));
    let (mut found, mut factories) = (Vec::new(), Vec::new());
    for (module, source) in modules {
        for (name, function) in source.lines().filter_map(assigned_call) {
            let application = format!("{module}:{name}");
            let command = match (function, has_fastapi, has_flask) {
                ("FastAPI", ..) | ("create_app", true, false) => uvicorn(&application),
                ("Flask", ..) | ("create_app", false, true) => gunicorn(&application),
                _ if !any_framework => continue,
                ("Litestar" | "Quart" | "Starlette", ..) => uvicorn(&application),
                ("get_application" | "create_application", true, false) => uvicorn(&application),
                ("Bottle" | "Dash", ..) => gunicorn(&application),
                _ => continue,
            };
            found.push((application, command));
        }
        if source.contains("\ndef create_app(") && source.contains("Flask(") {
            let application = format!("'{module}:create_app()'");
            factories.push((module.clone(), gunicorn(&application)));
        }
    }
    if found.is_empty() { factories } else { found }
}

/// The modules with the usual names in these directories, which are empty or end with `/`.
fn modules(project: &Project<'_>, directories: &[String]) -> RecipeResult<Vec<Module>> {
    let mut modules = Vec::new();
    for directory in directories {
        let names = project.names_in(directory.trim_end_matches('/'))?;
        for stem in MODULES.iter().filter(|stem| names.contains(&format!("{stem}.py"))) {
            let path = format!("{directory}{stem}");
            let module = path.trim_end_matches("/__init__").replace('/', ".");
            modules.push((module, project.text(&format!("{path}.py"))?));
        }
    }
    Ok(modules)
}

/// The other files at the top, and the usual modules of the packages at the top and in `src`.
fn other_modules(project: &Project<'_>) -> RecipeResult<Vec<Module>> {
    let is_searched = |name: &&str| {
        name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !NOT_SEARCHED.iter().any(|start| name.starts_with(start))
    };
    let packages = |names: &[String]| -> Vec<String> {
        let names = names.iter().filter_map(|name| name.strip_suffix('/')).filter(is_searched);
        names.take(OTHERS_MAX).map(|name| format!("{name}/")).collect()
    };

    let mut at_top = packages(&project.names);
    at_top.retain(|name| !DIRECTORIES.contains(&name.as_str()));
    let source = project.inside("src")?;
    // The image has `src` in PYTHONPATH.
    let mut found =
        [modules(project, &at_top)?, modules(&source, &packages(&source.names))?].concat();

    let stems =
        project.names.iter().filter_map(|name| name.strip_suffix(".py")).filter(is_searched);
    for stem in stems.filter(|stem| !MODULES.contains(stem)).take(OTHERS_MAX) {
        found.push((stem.to_owned(), project.text(&format!("{stem}.py"))?));
    }
    Ok(found)
}

/// The variable and the function of a line such as `app: Flask = flask.Flask(__name__)`, unless it
/// is indented.
fn assigned_call(line: &str) -> Option<(&str, &str)> {
    let (target, value) = line.split_once('=')?;
    let name = plain(target.split(':').next()?.trim_end()).ok()?;
    Some((name, value.split_once('(')?.0.trim().rsplit('.').next()?))
}
