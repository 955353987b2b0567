//! Django. A new project refuses every host name and serves no static files, so the image gets
//! settings that extend the project's own. They fill in only what those leave open.

use super::application;
use super::dependencies::Dependencies;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, literal, plain};
use crate::variables::NeededVariables;
use crate::version::numbers;

const VARIABLE: &str = "DJANGO_SETTINGS_MODULE";
const MODULE: &str = "pontoon_settings";
/// How many subdirectories are searched for `manage.py` or `wsgi.py`.
const DIRECTORIES_MAX: usize = 32;
const ANY_HOST: &str = r#"
# The proxy forwards only the host names of this service.
ALLOWED_HOSTS = globals().get("ALLOWED_HOSTS") or ["*"]
"#;
const ADDED_SETTINGS: &str = r#"
STATIC_ROOT = globals().get("STATIC_ROOT") or "/app/staticfiles"
MIDDLEWARE = list(globals().get("MIDDLEWARE", []))
if globals().get("STATIC_URL") and "whitenoise" not in str(MIDDLEWARE).lower():
    position = 1 if "SecurityMiddleware" in str(MIDDLEWARE[:1]) else 0
    MIDDLEWARE.insert(position, "whitenoise.middleware.WhiteNoiseMiddleware")

# Only a volume outlasts the container.
for database in globals().get("DATABASES", {}).values():
    path = os.path.abspath(database.get("NAME") or "")
    if path == "/app/db.sqlite3" and os.path.ismount("/data") and not os.path.exists(path):
        database["NAME"] = "/data/db.sqlite3"
"#;

pub(super) struct Django {
    /// The directory of `manage.py`. It is empty, or ends with `/`.
    directory: String,
    /// The package that has the settings and `wsgi.py`, with a final dot. Empty if there is none.
    package: String,
    has_wsgi: bool,
    has_asgi: bool,
    /// Empty if the project leaves it to an environment variable.
    settings_module: String,
    /// The source of the settings without comment lines, as far as it was found.
    settings: String,
}

impl Django {
    /// The project whose `manage.py` is one level down, such as in `src` or `backend`.
    pub(super) fn find_in_subdirectory(project: &Project<'_>) -> RecipeResult<Option<Self>> {
        let mut found = Vec::new();
        for directory in subdirectories(project) {
            found.extend(Self::find(project, directory)?);
        }
        Ok(found.pop().filter(|_| found.is_empty()))
    }

    pub(super) fn find(top: &Project<'_>, directory: &str) -> RecipeResult<Option<Self>> {
        let project = &top.inside(directory)?;
        let manage = project.text("manage.py")?;
        if !manage.contains("django") {
            return Ok(None);
        }
        let package = match settings_module(&manage) {
            Some(module) => package_of(project, plain(module)?),
            None => only_package_with_wsgi(project)?,
        };
        let package = package.ok_or_else(|| {
            format!("manage.py does not set {VARIABLE} to a module of a package here")
        })?;

        // Where the two differ, manage.py has the settings for development.
        let wsgi = project.text(&format!("{package}wsgi.py"))?;
        let module = settings_module(&wsgi).or(settings_module(&manage));
        let module = module.map(plain).transpose()?.unwrap_or_default();
        let path = module.replace('.', "/");
        let mut source = String::new();
        for file in [format!("{package}settings/base"), format!("{path}/__init__"), path] {
            source += &project.text(&format!("{file}.py"))?;
            source.push('\n');
        }

        let code = source.lines().filter(|line| !line.trim_start().starts_with('#'));
        Ok(Some(Self {
            directory: format!("{directory}/").trim_start_matches('/').to_owned(),
            package: package.replace('/', "."),
            has_asgi: project.inside(package.trim_end_matches('/'))?.has("asgi.py"),
            has_wsgi: !wsgi.is_empty(),
            settings_module: module.to_owned(),
            settings: Vec::from_iter(code).join("\n"),
        }))
    }

    /// The series of Django that has generated the project.
    pub(super) fn requirement(&self) -> Option<String> {
        let (_, rest) = self.settings.split_once("startproject' using Django ")?;
        let [major, minor, ..] = numbers(rest.lines().next()?)[..] else { return None };
        Some(format!("Django=={major}.{minor}.*"))
    }

    pub(super) fn start(&self, dependencies: &Dependencies) -> RecipeResult<String> {
        let package = &self.package;
        if self.has_wsgi && !dependencies.has("channels") {
            Ok(application::gunicorn(&format!("{package}wsgi")))
        } else if self.has_asgi {
            Ok(application::uvicorn(&format!("{package}asgi:application")))
        } else {
            Err("Django's asgi.py or wsgi.py was not found; name the server in a Procfile, as \
                 `web: COMMAND`"
                .into())
        }
    }

    pub(super) fn reads_node_modules(&self) -> bool {
        self.settings.contains("node_modules")
    }

    pub(super) fn build(&self, draft: &mut Draft) {
        let Self { directory, package, settings_module, .. } = self;
        draft.ignored.push(format!("{directory}db.sqlite3*"));
        let collect = format!("python {directory}manage.py collectstatic --noinput");
        if settings_module.is_empty() {
            draft.depend_on_variables();
            draft.run_with_variables(&format!("if [ -n \"${VARIABLE}\" ]; then {collect}; fi"));
            return;
        }

        draft.add(format!("COPY <<'END' {directory}{}{MODULE}.py", package.replace('.', "/")));
        let hosts = if self.lacks_hosts() { ANY_HOST } else { "" };
        let added = ADDED_SETTINGS.replace("/app/db", &format!("/app/{directory}db"));
        draft.add(format!("import os\n\nfrom {settings_module} import *\n{hosts}{added}END"));
        self.select_settings(draft);

        if self.settings.contains("contrib.staticfiles") || self.value("INSTALLED_APPS").is_none() {
            draft.depend_on_variables();
            draft.run_with_variables(&collect);
        }
    }

    pub(super) fn configure_runtime(&self, draft: &mut Draft) {
        if !self.directory.is_empty() {
            draft.add(format!("WORKDIR /app/{}", self.directory));
        }
        self.select_settings(draft);
    }

    fn select_settings(&self, draft: &mut Draft) {
        if !self.settings_module.is_empty() {
            draft.add(format!("ENV {VARIABLE}={}{MODULE}", self.package));
        }
    }

    pub(super) fn warn(&self, draft: &mut Draft, volumes: &[String]) {
        let module = &self.settings_module;
        if module.is_empty() {
            let advice = format!("Django has no settings; add --env {VARIABLE}=MODULE");
            draft.needed_variables.push(NeededVariables::any_of(&[VARIABLE], &advice));
            return;
        }
        if self.value("DEBUG") == Some("True") && !self.is_conditional("DEBUG") {
            draft.warn(format!(
                "{module} has DEBUG = True, so error pages show your code and settings to every \
                 visitor; set it to False"
            ));
        }
        if self
            .value("SECRET_KEY")
            .is_some_and(|code| code.trim_start_matches(['"', '\'']).starts_with("django-insecure"))
        {
            draft.warn(format!(
                "{module} has the SECRET_KEY for development; read a new key from a variable"
            ));
        }
        if self.lacks_hosts() && !self.is_conditional("ALLOWED_HOSTS") {
            draft.warn(format!(
                "{module} has no ALLOWED_HOSTS, so the image accepts any name that reaches it"
            ));
        }

        let is_default =
            ["'db.sqlite3'", "\"db.sqlite3\""].iter().any(|name| self.settings.contains(name));
        draft.uses_sqlite = !is_default && self.settings.contains("sqlite");
        if is_default && !volumes.iter().any(|path| path.trim_end_matches('/') == "/data") {
            draft.warn(
                "db.sqlite3 starts empty, and each deployment or restart loses its data; to keep it, \
                 add --volume data:/data --pre-deploy 'python manage.py migrate'",
            );
        }
        if self.value("MEDIA_ROOT").is_some() && volumes.is_empty() {
            draft.warn("each deployment loses the uploads in MEDIA_ROOT; mount a --volume there");
        }
    }

    fn lacks_hosts(&self) -> bool {
        self.value("ALLOWED_HOSTS").is_none_or(|code| code == "[]")
    }

    /// Whether a block such as `if` assigns the setting, so that its value is unknown.
    fn is_conditional(&self, name: &str) -> bool {
        let indented = self.settings.lines().filter(|line| line.starts_with([' ', '\t']));
        let mut rests = indented.filter_map(|line| line.trim_start().strip_prefix(name));
        rests.any(|rest| rest.trim_start().starts_with(['=', '+', '.']))
    }

    /// The code that is last assigned to a setting, up to the end of the line or a comment.
    fn value(&self, name: &str) -> Option<&str> {
        self.settings.lines().rev().find_map(|line| {
            let code = line.strip_prefix(name)?.trim_start().strip_prefix('=')?;
            code.split('#').next().map(str::trim)
        })
    }
}

/// The directory that has a settings module and `wsgi.py`. It is empty, or ends with `/`.
fn package_of(project: &Project<'_>, module: &str) -> Option<String> {
    let first = module.split('.').next().unwrap_or(module);
    if project.has(&format!("{first}/")) && !(first == "settings" && project.has("wsgi.py")) {
        return Some(format!("{first}/"));
    }
    project.find(&[&format!("{first}.py"), &format!("{first}/")]).map(|_| String::new())
}

fn only_package_with_wsgi(project: &Project<'_>) -> RecipeResult<Option<String>> {
    let mut found = Vec::new();
    for directory in subdirectories(project) {
        if project.inside(directory)?.has("wsgi.py") {
            found.push(format!("{directory}/"));
        }
    }
    Ok(found.pop().filter(|_| found.is_empty()))
}

fn subdirectories<'p>(project: &'p Project<'_>) -> impl Iterator<Item = &'p str> {
    let names = project.names.iter().filter_map(|name| plain(name.strip_suffix('/')?).ok());
    names.filter(|name| !name.starts_with('.')).take(DIRECTORIES_MAX)
}

/// The module in `os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site.settings")`.
fn settings_module(source: &str) -> Option<&str> {
    let mut uses = source.split(VARIABLE).skip(1);
    uses.find_map(|rest| literal(rest.strip_prefix(['"', '\''])?.trim_start().strip_prefix(',')?))
}
