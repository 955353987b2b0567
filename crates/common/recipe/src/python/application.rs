//! Finds the application of a FastAPI or Flask project, in the files where those look for it.

use super::dependencies::Dependencies;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};

const DIRECTORIES: [&str; 3] = ["", "app/", "src/"];
const MODULES: [&str; 7] = ["__init__", "api", "app", "asgi", "main", "server", "wsgi"];
const ADVICE: &str = "name the command in a Procfile, as `web: COMMAND`";

pub(super) fn gunicorn(application: &str) -> String {
    format!("gunicorn {application} --bind 0.0.0.0:$PORT --threads 4")
}

fn uvicorn(application: &str) -> String {
    format!("uvicorn {application} --host 0.0.0.0 --port $PORT")
}

/// The command that starts the project's only application.
pub(super) fn start(
    project: &Project<'_>,
    dependencies: &Dependencies,
    draft: &mut Draft,
) -> RecipeResult<String> {
    if let Some(entrypoint) = dependencies.setting("/tool/fastapi/entrypoint") {
        return plain(entrypoint).map(uvicorn);
    }

    let (has_fastapi, has_flask) = (dependencies.has("fastapi"), dependencies.has("flask"));
    let (mut found, mut factories) = (Vec::new(), Vec::new());
    for (module, source) in modules(project)? {
        draft.uses_sqlite |= source.contains("sqlite");
        for (name, function) in source.lines().filter_map(assigned_call) {
            let application = format!("{module}:{name}");
            let command = match (function, has_fastapi, has_flask) {
                ("FastAPI", ..) | ("create_app", true, false) => uvicorn(&application),
                ("Flask", ..) | ("create_app", false, true) => gunicorn(&application),
                _ => continue,
            };
            found.push((application, command));
        }
        if source.contains("\ndef create_app(") && source.contains("Flask(") {
            let application = format!("'{module}:create_app()'");
            factories.push((module, gunicorn(&application)));
        }
    }

    match if found.is_empty() { &factories[..] } else { &found[..] } {
        [(_, command)] => Ok(command.clone()),
        [] => Err(format!("no application of Django, FastAPI or Flask was found; {ADVICE}")),
        [(first, _), (second, _), ..] => {
            Err(format!("there are several applications, {first} and {second}; {ADVICE}"))
        }
    }
}

/// The names and sources of the modules that may have the application.
fn modules(project: &Project<'_>) -> RecipeResult<Vec<(String, String)>> {
    let mut modules = Vec::new();
    for directory in DIRECTORIES {
        let names = project.names_in(directory.trim_end_matches('/'))?;
        for stem in MODULES.iter().filter(|stem| names.contains(&format!("{stem}.py"))) {
            let path = format!("{directory}{stem}");
            let module = path.trim_end_matches("/__init__").replace('/', ".");
            modules.push((module, project.text(&format!("{path}.py"))?));
        }
    }
    Ok(modules)
}

/// The variable and the function of a line such as `app: Flask = flask.Flask(__name__)`, unless it
/// is indented.
fn assigned_call(line: &str) -> Option<(&str, &str)> {
    let (target, value) = line.split_once('=')?;
    let name = plain(target.split(':').next()?.trim_end()).ok()?;
    Some((name, value.split_once('(')?.0.trim().rsplit('.').next()?))
}
