//! Django. A new project is set up for development, so the image gets [settings] that extend the
//! project's own.

mod settings;

use self::settings::KEY_VARIABLE;
use super::application;
use super::dependencies::Dependencies;
use crate::draft::{Draft, by_driver};
use crate::project::{Project, RecipeResult, literal, plain};
use crate::secret_key::{KeyFormat, SecretKey};
use crate::storage::{Framework, SERVER_VARIABLES, Sqlite, Storage, Uploads};
use crate::variables::NeededVariables;
use crate::version::numbers;

const VARIABLE: &str = "DJANGO_SETTINGS_MODULE";
const MODULE: &str = "pontoon_settings";
/// How many subdirectories are searched for `manage.py` or `wsgi.py`.
const DIRECTORIES_MAX: usize = 32;
/// An app without the variable runs its migrations in its own way.
pub(super) const MIGRATE_AT_START: &str =
    r#"([ -z "$PONTOON_DATABASE" ] || python manage.py migrate --noinput)"#;
/// How Django's manual publishes uploads, without whitespace.
const MEDIA_ROUTE: &str = "static(settings.MEDIA_URL,document_root=settings.MEDIA_ROOT";
/// Signs that the settings read `DATABASE_URL`.
const URL_READERS: [&str; 4] = ["DATABASE_URL", "dj_database_url", ".db(", ".db_url("];
const OBJECT_STORAGES: [&str; 2] = ["storages.backends", "cloudinary_storage"];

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
    /// The code of the root URLconf, without whitespace.
    urls: String,
    has_file_fields: bool,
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

        let mut django = Self {
            directory: format!("{directory}/").trim_start_matches('/').to_owned(),
            package: package.replace('/', "."),
            has_asgi: project.inside(package.trim_end_matches('/'))?.has("asgi.py"),
            has_wsgi: !wsgi.is_empty(),
            settings_module: module.to_owned(),
            settings: without_comments(&source),
            urls: String::new(),
            has_file_fields: has_file_fields(project)?,
        };
        if let Some(Ok(urls)) = django.value("ROOT_URLCONF").and_then(literal).map(plain) {
            let source = project.text(&format!("{}.py", urls.replace('.', "/")))?;
            django.urls = without_comments(&source).split_whitespace().collect();
        }
        Ok(Some(django))
    }

    /// The series of Django that has generated the project.
    fn series(&self) -> Option<[u32; 2]> {
        let (_, rest) = self.settings.split_once("startproject' using Django ")?;
        numbers(rest.lines().next()?).first_chunk().copied()
    }

    pub(super) fn requirement(&self) -> Option<String> {
        self.series().map(|[major, minor]| format!("Django=={major}.{minor}.*"))
    }

    pub(super) fn has_database(&self) -> bool {
        self.value("DATABASES").is_some_and(|code| code != "{}")
    }

    /// Only a project with the default database may lack the driver for a server.
    pub(super) fn install_driver(&self, draft: &mut Draft, dependencies: &Dependencies) {
        let has_any = |names: &[&str]| names.iter().any(|name| dependencies.has(name));
        let mut drivers = Vec::new();
        if !has_any(&["psycopg", "psycopg2", "psycopg2-binary"]) {
            let is_recent = self.series().is_some_and(|series| series >= [4, 2]);
            let package = if is_recent { "'psycopg[binary]'" } else { "psycopg2-binary" };
            drivers.push(("postgres", format!("pip install --no-cache-dir {package}")));
        }
        if !has_any(&["mysqlclient"]) {
            drivers.push(("mysql", "pip install --no-cache-dir mysqlclient".to_owned()));
        }
        if self.sqlite() == Sqlite::Default && !drivers.is_empty() {
            draft.ask_for_driver();
            draft.run_with_variables(&by_driver(drivers));
        }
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

        let path = format!("{directory}{}", package.replace('.', "/"));
        let source = settings::settings(settings_module, directory, self.lacks_hosts());
        draft.add(format!("COPY <<'END' {path}{MODULE}.py\n{source}END"));
        let source = settings::urls(self.publishes_media());
        draft.add(format!("COPY <<'END' {path}pontoon_urls.py\n{source}END"));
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

    /// Records what the app needs from its stack, and warns about the rest.
    pub(super) fn describe(&self, draft: &mut Draft) {
        let module = &self.settings_module;
        if module.is_empty() {
            let advice = format!("Django has no settings; add --env {VARIABLE}=MODULE");
            draft.needed_variables.push(NeededVariables::any_of(&[VARIABLE], &advice));
            return;
        }
        draft.storage = self.storage();
        draft.secret_key = self.secret_key();
        if draft.secret_key.as_ref().is_some_and(|key| key.variable == KEY_VARIABLE) {
            let advice = format!(
                "{module} has the SECRET_KEY for development; read a new key from a variable"
            );
            draft.needed_variables.push(NeededVariables::any_of(&[KEY_VARIABLE], &advice));
        }
        if self.value("DEBUG") == Some("True") && !self.is_conditional("DEBUG") {
            let advice = format!(
                "{VARIABLE} replaces Pontoon's settings, and {module} has DEBUG = True; unless \
                 your module turns it off, error pages show your code and settings to every visitor"
            );
            draft.needed_variables.push(NeededVariables::Unset { name: VARIABLE, advice });
        }
        let has_media_route = self.urls.contains("static(") && self.urls.contains("MEDIA_");
        if has_media_route && !self.publishes_media() && self.value("DEBUG") != Some("False") {
            draft.warn("static() serves no uploads, because DEBUG is off; add a view for them");
        }
        if self.lacks_hosts() && !self.is_conditional("ALLOWED_HOSTS") {
            draft.warn(format!(
                "{module} has no ALLOWED_HOSTS, so the image accepts any name that reaches it"
            ));
        }
    }

    fn publishes_media(&self) -> bool {
        [")", ",)"].iter().any(|end| self.urls.contains(&format!("{MEDIA_ROUTE}{end}")))
    }

    fn mentions(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.settings.contains(word))
    }

    fn sqlite(&self) -> Sqlite {
        match self.mentions(&["'db.sqlite3'", "\"db.sqlite3\"", "/db.sqlite3"]) {
            true if self.mentions(&["spatialite"]) => Sqlite::Configured,
            true => Sqlite::Default,
            false if self.mentions(&["sqlite"]) => Sqlite::Elsewhere,
            false => Sqlite::Unused,
        }
    }

    fn storage(&self) -> Storage {
        let uploads = match (self.mentions(&["MEDIA_ROOT"]), self.mentions(&OBJECT_STORAGES)) {
            (true, true) => Uploads::WithoutBucket,
            (true, false) => Uploads::OnDisk,
            (false, false) if self.has_file_fields => Uploads::OnDisk,
            (false, _) => Uploads::None,
        };
        Storage {
            framework: Some(Framework::Django),
            sqlite: self.sqlite(),
            uploads,
            reads_url: self.mentions(&URL_READERS),
            server_variables: SERVER_VARIABLES
                .into_iter()
                .filter(|it| self.mentions(&[it]))
                .collect(),
            ..Storage::default()
        }
    }

    /// The variable that the settings read, or else the one that replaces the key for development.
    fn secret_key(&self) -> Option<SecretKey> {
        let code = self.value("SECRET_KEY")?;
        if code.trim_start_matches(['"', '\'']).starts_with("django-insecure") {
            let key = SecretKey::new(KEY_VARIABLE, KeyFormat::Hex, &[VARIABLE]);
            return Some(SecretKey { replaces_own_key: true, ..key });
        }

        // The arguments may be on the next line.
        let settings = format!("\n{}", self.settings);
        let (_, rest) = settings.rsplit_once("\nSECRET_KEY =")?;
        let (function, arguments) = rest.split_once(['(', '['])?;
        let name = literal(arguments)?;
        let is_variable = ["env", "config"].iter().any(|word| function.contains(word))
            && !function.contains('\n')
            && name.contains("KEY")
            && name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        (is_variable && !self.is_conditional("SECRET_KEY"))
            .then(|| SecretKey::new(name, KeyFormat::Hex, &[&format!("{name}_FILE")]))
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

fn without_comments(source: &str) -> String {
    Vec::from_iter(source.lines().filter(|line| !line.trim_start().starts_with('#'))).join("\n")
}

/// Whether the models of a top-level app take uploads.
fn has_file_fields(project: &Project<'_>) -> RecipeResult<bool> {
    for directory in subdirectories(project) {
        let models = project.inside(directory)?.text("models.py")?;
        if models.contains("FileField(") || models.contains("ImageField(") {
            return Ok(true);
        }
    }
    Ok(false)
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
