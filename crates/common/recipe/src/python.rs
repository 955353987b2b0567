//! Python projects.

mod application;
mod dependencies;
mod django;
mod runners;
mod sqlalchemy;

use self::dependencies::Dependencies;
use self::django::{Django, MIGRATE_AT_START};
pub(crate) use self::runners::without_runners;
use self::sqlalchemy::PythonData;
use crate::command;
use crate::draft::Draft;
use crate::node::Assets;
use crate::packages::{self, PackageTable};
use crate::project::{Project, RecipeResult};
use crate::request::{Request, Revision};
use crate::storage::Sqlite;
use crate::version::Language;

const PORT: u16 = 8000;
const PYTHON: Language = Language {
    name: "Python",
    series: &["3.13", "3.14", "3.12", "3.11", "3.10", "3.9"],
    files: &[".python-version", "runtime.txt"],
    tools: &["python"],
    aliases: &[("3", ""), ("latest", "")],
};
const RUNTIME_PACKAGES: &PackageTable = &[
    ("libpq5", &["psycopg", "psycopg2"]),
    ("libmariadb3", &["mysqlclient"]),
    ("libgl1 libglib2.0-0", &["opencv-python"]),
    ("poppler-utils", &["pdf2image"]),
    ("ffmpeg", &["pydub"]),
    ("tesseract-ocr", &["pytesseract"]),
    ("libmagic1", &["python-magic"]),
    ("libpango-1.0-0 libpangoft2-1.0-0 libharfbuzz-subset0 fonts-dejavu-core", &["weasyprint"]),
];
/// Projects with these dependencies built without the packages in revision 1.
const MORE_RUNTIME_PACKAGES: &PackageTable = &[
    ("libgl1 libglib2.0-0", &["opencv-contrib-python"]),
    ("ffmpeg", &["ffmpeg-python"]),
    ("libcairo2", &["cairosvg", "cairocffi", "pycairo"]),
    ("libvips42", &["pyvips"]),
    ("libzbar0", &["pyzbar"]),
    ("libodbc2", &["pyodbc"]),
    ("libgomp1", &["lightgbm"]),
    ("libxml2", &["uwsgi"]),
    ("libldap-dev libsasl2-2", &["python-ldap", "django-auth-ldap"]),
    ("git", &["gitpython"]),
    ("graphviz", &["graphviz"]),
];
/// Python's full image already has the headers for PostgreSQL, MySQL, Cairo and image formats.
const BUILD_PACKAGES: &PackageTable =
    &[("libldap-dev libsasl2-dev", &["python-ldap", "django-auth-ldap"])];
/// `collectstatic` imports the app, and these packages load their libraries on import.
const LOADED_ON_IMPORT: [&str; 5] =
    ["opencv-python", "python-magic", "weasyprint", "pyvips", "pyzbar"];

/// Whether Python serves the app, in a project that also has a Node server.
pub(crate) fn has_app(project: &Project<'_>, web: Option<&str>) -> bool {
    let finds_app = |dependencies: Dependencies| application::start(project, &dependencies).is_ok();
    web.is_none()
        && (project.has("manage.py")
            || Dependencies::read(project, Revision::Second, None).is_ok_and(finds_app))
}

pub(crate) fn draft(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
    let mut django = Django::find(project, "")?;
    let dependencies = &Dependencies::read(
        project,
        request.revision,
        django.as_ref().and_then(Django::requirement),
    )?;
    let version = PYTHON.choose(project, dependencies.python_range(), request.remembered)?;
    let assets = Assets::find(project, request)?;

    let mut draft = Draft::new(&version);
    let start = match (request.web, &django) {
        (Some(web), _) => without_runners(web).map_err(|error| error.to_string())?,
        (None, Some(django)) => django.start(dependencies)?,
        (None, None) => application::start(project, dependencies).or_else(|error| {
            django = Django::find_in_subdirectory(project)?;
            django.as_ref().ok_or(error)?.start(dependencies)
        })?,
    };
    command::check_for_production(&start)?;
    let (tool, with_assets) = (dependencies.tool_name(), Assets::summary(assets.as_ref()));
    draft.summary = format!("Python {version} with {tool}{with_assets}; runs `{start}`");

    let data =
        django.is_none().then(|| PythonData::find(project, dependencies, &start, &mut draft));
    let mut added = servers(request, &start, django.is_some());
    added.retain(|package| !dependencies.has(package));

    let sources = if project.has("src/") { " PYTHONPATH=/app/src" } else { "" };
    let environment = format!("ENV VIRTUAL_ENV=/opt/venv PATH=/opt/venv/bin:$PATH{sources}");
    let mut needed =
        packages::needed(BUILD_PACKAGES, |it| request.is_latest() && dependencies.has(it));
    if django.is_some() {
        needed.extend(libraries(request, |it| {
            LOADED_ON_IMPORT.contains(&it) && dependencies.has(it)
        }));
    }
    assets.iter().for_each(|assets| assets.add_stage(&mut draft));
    draft.build_stage(&format!("python:{version}"));
    draft.install_packages(&request.packages_with(&needed));
    assets.iter().for_each(|assets| assets.set_up(&mut draft));
    dependencies.set_up(&mut draft);
    draft.add("RUN python -m venv /opt/venv");
    draft.add(&environment);
    django.iter().for_each(|django| django.install_driver(&mut draft, dependencies));
    dependencies.install(&mut draft, &added);
    data.iter().for_each(|data| data.connect(&mut draft));
    assets.iter().for_each(|assets| assets.build(&mut draft));
    if let Some(django) = &django {
        django.build(&mut draft);
        django.describe(&mut draft);
    }
    let keeps_packages = django.as_ref().is_some_and(Django::reads_node_modules);
    assets.iter().for_each(|assets| assets.clean_up(&mut draft, keeps_packages));

    add_runtime(&mut draft, request, dependencies, &environment, &start);
    if let Some(django) = &django {
        django.configure_runtime(&mut draft);
    }
    data.iter().for_each(|data| data.configure_runtime(&mut draft));
    let start = match django.filter(Django::has_database) {
        Some(_) if request.web.is_none() => format!("{MIGRATE_AT_START} && {start}"),
        Some(_) => {
            draft.warn_about_migrations(project, "python manage.py migrate");
            start
        }
        None => start,
    };
    command::start(&mut draft, &start);
    Ok(draft)
}

/// The packages that serve the app and its static files.
fn servers(request: &Request<'_>, start: &str, is_django: bool) -> Vec<&'static str> {
    let mut servers = vec!["gunicorn", "uvicorn"];
    servers.retain(|server| command::runs(start, server));
    if request.web.is_none() && servers == ["uvicorn"] && is_django {
        servers.push("websockets");
    }
    servers.extend(is_django.then_some("whitenoise"));
    servers
}

fn libraries(request: &Request<'_>, has: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let mut needed = packages::needed(RUNTIME_PACKAGES, &has);
    if request.is_latest() {
        needed.extend(packages::needed(MORE_RUNTIME_PACKAGES, &has));
    }
    needed
}

fn add_runtime(
    draft: &mut Draft,
    request: &Request<'_>,
    dependencies: &Dependencies,
    environment: &str,
    start: &str,
) {
    let mut needed = libraries(request, |package| dependencies.has(package));
    needed.push(command::INIT);
    draft.stage(&format!("python:{}-slim", draft.version));
    draft.install_packages(&request.packages_with(&needed));
    let gets_driver = draft.storage.sqlite == Sqlite::Default
        || draft.storage.app_data.as_ref().is_some_and(|data| data.needs_driver);
    if gets_driver && !dependencies.has("mysqlclient") {
        draft.install_driver_package(&[("mysql", "libmariadb3")]);
    }
    draft.add_user();
    draft.add("COPY --from=build /opt/venv /opt/venv");
    draft.copy_application(command::port(start).unwrap_or(PORT));
    draft.add(format!("{environment} PYTHONUNBUFFERED=1"));
    if dependencies.has("playwright") {
        draft.install_playwright_browser();
    }
    draft.add("# Lets the server believe the proxy that a request came by HTTPS.");
    draft.add("ENV FORWARDED_ALLOW_IPS=*");
}
