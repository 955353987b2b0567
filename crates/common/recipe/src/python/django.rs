//! Django. A new project refuses every host name and serves no static files, so the image gets
//! settings that extend the project's own. They fill in only what those leave open.

use super::dependencies::Dependencies;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, literal, plain};
use crate::version::numbers;

const VARIABLE: &str = "DJANGO_SETTINGS_MODULE";
const MODULE: &str = "pontoon_settings";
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
    /// The package that has the settings and `wsgi.py`.
    package: String,
    has_wsgi: bool,
    settings_module: String,
    /// The source of the settings without comment lines, as far as it was found.
    settings: String,
}

impl Django {
    pub(super) fn find(project: &Project<'_>) -> RecipeResult<Option<Self>> {
        let manage = project.text("manage.py")?;
        if !manage.contains("django") {
            return Ok(None);
        }
        let unknown = || format!("manage.py does not set {VARIABLE} to a module of a package here");
        let module = plain(settings_module(&manage).ok_or_else(unknown)?)?;
        let package = module.split_once('.').map(|(package, _)| package);
        let package =
            package.filter(|name| project.has(&format!("{name}/"))).ok_or_else(unknown)?;

        // Where the two differ, manage.py has the settings for development.
        let wsgi = project.text(&format!("{package}/wsgi.py"))?;
        let module = plain(settings_module(&wsgi).unwrap_or(module))?;
        let path = module.replace('.', "/");
        let mut source = String::new();
        for file in [format!("{package}/settings/base"), format!("{path}/__init__"), path] {
            source += &project.text(&format!("{file}.py"))?;
            source.push('\n');
        }

        let code = source.lines().filter(|line| !line.trim_start().starts_with('#'));
        Ok(Some(Self {
            package: package.to_owned(),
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

    pub(super) fn application(&self, dependencies: &Dependencies) -> RecipeResult<String> {
        if !self.has_wsgi || dependencies.has("channels") {
            return Err(format!(
                "the project uses Channels, or lacks {}/wsgi.py; name its server in a Procfile, as \
                 `web: COMMAND`",
                self.package
            ));
        }
        Ok(format!("{}.wsgi", self.package))
    }

    pub(super) fn build(&self, draft: &mut Draft) {
        let Self { package, settings_module, .. } = self;
        draft.ignored.push("db.sqlite3*".to_owned());
        draft.add(format!("COPY <<'END' {package}/{MODULE}.py"));
        let hosts = if self.lacks_hosts() { ANY_HOST } else { "" };
        draft.add(format!(
            "import os\n\nfrom {settings_module} import *\n{hosts}{ADDED_SETTINGS}END"
        ));
        self.select_settings(draft);

        if self.settings.contains("contrib.staticfiles") || self.value("INSTALLED_APPS").is_none() {
            draft.depend_on_variables();
            draft.run_with_variables("python manage.py collectstatic --noinput");
        }
    }

    pub(super) fn select_settings(&self, draft: &mut Draft) {
        draft.add(format!("ENV {VARIABLE}={}.{MODULE}", self.package));
    }

    pub(super) fn warn(&self, draft: &mut Draft, volumes: &[String]) {
        let module = &self.settings_module;
        if self.value("DEBUG") == Some("True") {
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
        if self.lacks_hosts() {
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

    /// The code that is last assigned to a setting, up to the end of the line or a comment.
    fn value(&self, name: &str) -> Option<&str> {
        self.settings.lines().rev().find_map(|line| {
            let code = line.strip_prefix(name)?.trim_start().strip_prefix('=')?;
            code.split('#').next().map(str::trim)
        })
    }
}

/// The module in `os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site.settings")`.
fn settings_module(source: &str) -> Option<&str> {
    let mut uses = source.split(VARIABLE).skip(1);
    uses.find_map(|rest| literal(rest.strip_prefix(['"', '\''])?.trim_start().strip_prefix(',')?))
}
