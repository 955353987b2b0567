//! Python projects.

mod application;
mod dependencies;
mod django;

use self::dependencies::Dependencies;
use self::django::Django;
use crate::command;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::version::Language;

const PORT: u16 = 8000;
const PYTHON: Language = Language {
    name: "Python",
    series: &["3.13", "3.14", "3.12", "3.11", "3.10", "3.9"],
    files: &[".python-version", "runtime.txt"],
    tools: &["python"],
    aliases: &[("3", "")],
};
/// Debian's packages, and the Python packages that need them at run time.
const LIBRARIES: [(&str, &[&str]); 2] =
    [("libpq5", &["psycopg", "psycopg2"]), ("libmariadb3", &["mysqlclient"])];
/// Packages that install well, and then fail for lack of a program or a library.
const NEED_MORE: [&str; 7] = [
    "opencv-python",
    "pdf2image",
    "playwright",
    "pydub",
    "pytesseract",
    "python-magic",
    "weasyprint",
];

pub(crate) fn draft(
    project: &Project<'_>,
    remembered: &str,
    web: Option<String>,
    volumes: &[String],
) -> RecipeResult<Draft> {
    let django = Django::find(project)?;
    let dependencies = Dependencies::read(project, django.as_ref().and_then(Django::requirement))?;
    let version = PYTHON.choose(project, dependencies.python_range(), remembered)?;
    if let Some(package) = NEED_MORE.iter().find(|package| dependencies.has(package)) {
        return Err(format!("{package} needs programs or libraries that Python's image lacks"));
    }

    let mut draft = Draft::new(&version);
    let start = match (web, &django) {
        // The environment is active, and the image has neither tool.
        (Some(web), _) => web.replace("uv run ", "").replace("poetry run ", ""),
        (None, Some(django)) => application::gunicorn(&django.application(&dependencies)?),
        (None, None) => application::start(project, &dependencies, &mut draft)?,
    };
    command::check_for_production(&start)?;
    draft.summary = format!("Python {version} with {}; runs `{start}`", dependencies.tool_name());

    let mut added = vec!["gunicorn", "uvicorn"];
    added.retain(|server| command::runs(&start, server));
    added.extend(django.as_ref().map(|_| "whitenoise"));
    added.retain(|package| !dependencies.has(package));

    let sources = if project.has("src/") { " PYTHONPATH=/app/src" } else { "" };
    let environment = format!("ENV VIRTUAL_ENV=/opt/venv PATH=/opt/venv/bin:$PATH{sources}");
    draft.build_stage(&format!("python:{version}"));
    dependencies.set_up(&mut draft);
    draft.add("RUN python -m venv /opt/venv");
    draft.add(&environment);
    dependencies.install(&mut draft, &added);
    if let Some(django) = &django {
        django.build(&mut draft);
        django.warn(&mut draft, volumes);
    }

    let needed =
        LIBRARIES.iter().filter(|(_, users)| users.iter().any(|user| dependencies.has(user)));
    draft.stage(&format!("python:{version}-slim"));
    draft.install_packages(&Vec::from_iter(
        needed.map(|(library, _)| *library).chain([command::INIT]),
    ));
    draft.add_user();
    draft.add("COPY --from=build /opt/venv /opt/venv");
    draft.copy_application(command::port(&start).unwrap_or(PORT));
    draft.add(environment + " PYTHONUNBUFFERED=1");
    draft.add("# Lets the server believe the proxy that a request came by HTTPS.");
    draft.add("ENV FORWARDED_ALLOW_IPS=*");
    if let Some(django) = &django {
        django.select_settings(&mut draft);
    }
    command::start(&mut draft, &start);
    Ok(draft)
}
