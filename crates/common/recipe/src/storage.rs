//! Where an app keeps its data, and what its stack must provide so that none of it is lost.
//!
//! An app's first deploy chooses its database, and records that in [`VARIABLE_DATABASE`]. The image
//! follows that variable, so a database that is added later never replaces one that has data.
//! Without the variable, its recipe gives an app neither a connection nor a volume.

mod sqlite_file;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use self::sqlite_file::SqliteFile;
use crate::app_data::{self, AppData};
use crate::inputs::BuildInputs;
use crate::php;

/// The environment variable that has an app's [`DatabaseMode`].
pub const VARIABLE_DATABASE: &str = "PONTOON_DATABASE";
/// The name of the volume that recipes add.
pub const DATA_VOLUME: &str = "app-data";
/// Variables with which apps usually find a database server, besides `DATABASE_URL`.
pub(crate) const SERVER_VARIABLES: [&str; 6] =
    ["DATABASE_HOST", "DB_HOST", "MYSQL_HOST", "PGHOST", "POSTGRES_HOST", "SQL_HOST"];

pub(crate) type Variables = BTreeMap<String, String>;

/// The value of a variable, unless it is empty.
pub(crate) fn value<'v>(variables: &'v Variables, name: &str) -> Option<&'v str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseMode {
    /// The app has no SQLite files, so its replicas may overlap.
    Server,
    Sqlite,
    /// The app's files may be lost.
    Temporary,
}

impl DatabaseMode {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Sqlite => "sqlite",
            Self::Temporary => "temporary",
        }
    }

    /// `None` if the variable is unset or invalid.
    #[must_use]
    pub fn of(variables: &Variables) -> Option<Self> {
        let name = value(variables, VARIABLE_DATABASE)?;
        [Self::Server, Self::Sqlite, Self::Temporary].into_iter().find(|mode| mode.name() == name)
    }
}

/// The kind of server in `DATABASE_URL`, if a recipe can connect to it.
pub(crate) fn driver(variables: &Variables) -> Option<&'static str> {
    match value(variables, "DATABASE_URL")?.split_once("://")?.0 {
        "postgres" | "postgresql" => Some("postgres"),
        "mysql" => Some("mysql"),
        _ => None,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framework {
    Django,
    Laravel,
    Rails,
}

impl Framework {
    /// Where the image keeps SQLite files and uploads.
    fn directory(self) -> &'static str {
        match self {
            Self::Django => "/data",
            Self::Laravel => "/app/storage/app",
            Self::Rails => "/app/storage",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sqlite {
    #[default]
    Unused,
    /// The framework's default, which the image can replace with a server.
    Default,
    /// The user's own choice, in the framework's directory.
    Configured,
    /// At a path that the recipe doesn't know.
    Elsewhere,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Uploads {
    #[default]
    None,
    /// The project doesn't show whether the app takes any.
    Possible,
    /// On disk, unless a variable names a bucket.
    WithoutBucket,
    OnDisk,
}

/// What a project's files say about its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    pub(crate) framework: Option<Framework>,
    pub(crate) sqlite: Sqlite,
    pub(crate) uploads: Uploads,
    /// Whether the app may use `DATABASE_URL` without the image's help.
    pub(crate) reads_url: bool,
    /// Whether a variable replaces the settings through which the image places Django's data.
    pub(crate) has_own_settings: bool,
    /// Whether the image is built from the Dockerfile of `rails new`, which has its own paths.
    pub(crate) has_rails_dockerfile: bool,
    /// Where the app's relative paths start.
    pub(crate) working_directory: String,
    /// The variables with which the project itself chooses a server instead of SQLite.
    pub(crate) server_variables: Vec<&'static str>,
    /// What the code of an app without a [`Framework`] says. It replaces the other fields.
    pub(crate) app_data: Option<AppData>,
}

impl From<AppData> for Storage {
    fn from(data: AppData) -> Self {
        Self { app_data: (!data.is_empty()).then_some(data), ..Self::default() }
    }
}

/// The service that is about to be built.
#[derive(Clone, Copy)]
pub struct StorageRequest<'r> {
    pub inputs: &'r BuildInputs,
    /// Whether the stack has never had an app.
    pub is_first_deploy: bool,
    /// Such a stack gets nothing that its file doesn't say.
    pub has_compose_file: bool,
    /// A preview's data isn't meant to last.
    pub is_preview: bool,
    /// Whether the volume at [`Storage::directory`] may start with a SQLite database.
    pub may_have_data: bool,
}

impl StorageRequest<'_> {
    /// Whether it's an existing app that has its data in its container. The deployment that
    /// replaces that container moves the data to a volume.
    pub(crate) fn gets_its_files_moved(&self, mode: Option<DatabaseMode>) -> bool {
        mode.is_none() && !self.is_first_deploy && !self.is_preview
    }
}

/// What to add to a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoragePlan {
    /// The value for [`VARIABLE_DATABASE`].
    pub mode: Option<DatabaseMode>,
    /// The path for [`DATA_VOLUME`].
    pub volume: Option<&'static str>,
    /// The names of further volumes, by their paths.
    pub upload_volumes: BTreeMap<String, String>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    #[error("{VARIABLE_DATABASE} must be server, sqlite or temporary")]
    InvalidMode,
    #[error(
        "{VARIABLE_DATABASE} is server, but DATABASE_URL has no PostgreSQL or MySQL database; run \
         `pontoon db add postgres:17`, or set {VARIABLE_DATABASE}=sqlite"
    )]
    NoServer,
    #[error(
        "{VARIABLE_DATABASE} is server, but the app's own configuration selects SQLite; change \
         that, or set {VARIABLE_DATABASE}=sqlite"
    )]
    ConfiguredSqlite,
    #[error(
        "the app would ignore DATABASE_URL and use SQLite; add {VARIABLE_DATABASE}=server to the \
         service's `environment`, or {VARIABLE_DATABASE}=sqlite to keep SQLite"
    )]
    IgnoredUrl,
    #[error(
        "a removed stack has left this app's volume, so its data is either in SQLite or in \
         DATABASE_URL; add --env {VARIABLE_DATABASE}=sqlite or --env {VARIABLE_DATABASE}=server"
    )]
    TwoDatabases,
    #[error("{0}. If you don't need that data, set the variable {VARIABLE_DATABASE}=temporary")]
    DataLoss(String),
}

impl Storage {
    /// For a project that has a SQLite driver, and whose code isn't read.
    pub(crate) fn unknown_sqlite() -> Self {
        Self { sqlite: Sqlite::Elsewhere, reads_url: true, ..Self::default() }
    }

    /// Where the image keeps SQLite files and uploads. `None` if it has no such place.
    #[must_use]
    pub fn directory(&self) -> Option<&'static str> {
        if self.has_rails_dockerfile {
            return Some("/rails/storage");
        }
        let of_code = self.app_data.as_ref().map(|_| app_data::DIRECTORY);
        self.framework.map(Framework::directory).or(of_code)
    }

    /// Decides what the service gets.
    ///
    /// # Errors
    /// If the variables contradict the project, or a first deploy would start to lose data.
    pub fn plan(&self, request: &StorageRequest<'_>) -> Result<StoragePlan, StorageError> {
        let variables = &request.inputs.variables;
        let mode = DatabaseMode::of(variables);
        if mode.is_none() && value(variables, VARIABLE_DATABASE).is_some() {
            return Err(StorageError::InvalidMode);
        }
        if let Some(data) = &self.app_data {
            return data.plan(request, mode);
        }
        let storage = self.with_variables(variables);
        let mut planner = Planner { storage, request, mode, plan: StoragePlan::default() };
        if mode != Some(DatabaseMode::Temporary) {
            planner.choose_database()?;
            planner.add_volume();
            planner.check_losses()?;
        }
        Ok(planner.plan)
    }

    fn with_variables(&self, variables: &Variables) -> Self {
        let mut storage = self.clone();
        let is_set = |name: &&str| value(variables, name).is_some();
        if self.framework == Some(Framework::Laravel) {
            php::apply_laravel_variables(&mut storage, variables);
        }
        let module = value(variables, "DJANGO_SETTINGS_MODULE");
        if self.framework == Some(Framework::Django)
            && module.is_some_and(|module| !module.ends_with("pontoon_settings"))
        {
            storage.has_own_settings = true;
            // The recipe hasn't read that module.
            storage.reads_url = true;
            if self.sqlite != Sqlite::Unused {
                storage.sqlite = Sqlite::Elsewhere;
            }
        }
        let url = value(variables, "DATABASE_URL").unwrap_or_default();
        if (storage.reads_url || self.framework.is_none()) && url.starts_with("sqlite") {
            storage.sqlite = Sqlite::Elsewhere;
        }
        if self.server_variables.iter().any(is_set) {
            storage.sqlite = Sqlite::Unused;
        }
        let names_bucket = |name: &str| name.contains("BUCKET") || name == "CLOUDINARY_URL";
        let has_bucket = variables.keys().map(String::as_str).filter(is_set).any(names_bucket);
        if self.uploads == Uploads::WithoutBucket && has_bucket {
            storage.uploads = Uploads::None;
        }
        storage
    }
}

struct Planner<'p> {
    storage: Storage,
    request: &'p StorageRequest<'p>,
    mode: Option<DatabaseMode>,
    plan: StoragePlan,
}

impl Planner<'_> {
    fn has_url(&self) -> bool {
        driver(&self.request.inputs.variables).is_some()
    }

    /// Whether the app reads a URL or host that leads to a server, as far as the recipe can tell.
    fn finds_server(&self) -> bool {
        let variables = &self.request.inputs.variables;
        let url = value(variables, "DATABASE_URL").filter(|url| url.contains("://"));
        let is_remote =
            url.is_some_and(|url| !url.starts_with("sqlite") && !url.starts_with("file"));
        let has_host = SERVER_VARIABLES.iter().any(|name| value(variables, name).is_some());
        let is_unknown = self.storage.framework.is_none() || self.storage.has_own_settings;
        self.storage.reads_url && (is_remote || (has_host && is_unknown))
    }

    fn uses_sqlite(&self) -> bool {
        match (self.storage.sqlite, self.mode) {
            (Sqlite::Unused, _) | (_, Some(DatabaseMode::Server)) => false,
            (Sqlite::Configured, _) | (Sqlite::Default, Some(_)) => true,
            (Sqlite::Default | Sqlite::Elsewhere, _) => !self.finds_server(),
        }
    }

    fn choose_database(&mut self) -> Result<(), StorageError> {
        let StorageRequest { is_first_deploy, has_compose_file, may_have_data, .. } = *self.request;
        let is_default = self.storage.sqlite == Sqlite::Default;
        if self.mode.is_none() && is_first_deploy && self.storage.framework.is_some() {
            let connects = is_default && self.has_url() && self.uses_sqlite();
            if has_compose_file && connects && !self.request.is_preview {
                return Err(StorageError::IgnoredUrl);
            }
            if !has_compose_file {
                let keeps_sqlite = match is_default && self.has_url() {
                    // The volume may only have uploads.
                    true if may_have_data && !self.request.is_preview => {
                        return Err(StorageError::TwoDatabases);
                    }
                    true => may_have_data,
                    false => self.uses_sqlite(),
                };
                let mode = if keeps_sqlite { DatabaseMode::Sqlite } else { DatabaseMode::Server };
                self.mode = Some(mode);
                self.plan.mode = Some(mode);
            }
        }

        match (self.mode, self.storage.sqlite) {
            (Some(DatabaseMode::Server), Sqlite::Configured) => {
                return Err(StorageError::ConfiguredSqlite);
            }
            (Some(DatabaseMode::Server), Sqlite::Default)
                if !self.has_url() && !self.finds_server() =>
            {
                return Err(StorageError::NoServer);
            }
            (_, Sqlite::Default) if self.has_url() && self.uses_sqlite() => {
                self.plan.warnings.push(format!(
                    "the app keeps using SQLite, and not the database in DATABASE_URL; to switch \
                     to that database without your SQLite data, deploy with the variable \
                     {VARIABLE_DATABASE}=server"
                ));
            }
            (_, Sqlite::Configured) if self.has_url() && !self.storage.reads_url => {
                let warning = "the app's own configuration selects SQLite, so it doesn't use the \
                               database in DATABASE_URL";
                self.plan.warnings.push(warning.to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    fn is_mounted(&self, directory: &str) -> bool {
        let mounts = self.request.inputs.mounts.iter().map(String::as_str);
        mounts.chain(self.plan.volume).any(|mount| Path::new(directory).starts_with(mount))
    }

    /// Whether SQLite files are in the framework's directory, and that isn't mounted.
    fn lacks_sqlite_volume(&self) -> bool {
        self.uses_sqlite()
            && self.storage.sqlite != Sqlite::Elsewhere
            && self.storage.directory().is_some_and(|directory| !self.is_mounted(directory))
    }

    fn lacks_upload_volume(&self) -> bool {
        let Some(directory) = self.storage.directory() else { return false };
        let mut mounts = self.request.inputs.mounts.iter();
        // Django's uploads can be anywhere, so any mount of the user's may be for them.
        let has_own = match self.storage.framework {
            Some(Framework::Django) => mounts.next().is_some(),
            _ => mounts.any(|mount| Path::new(mount).starts_with(directory)),
        };
        self.storage.uploads != Uploads::None && !has_own && !self.is_mounted(directory)
    }

    fn add_volume(&mut self) {
        if self.mode.is_none() || self.request.has_compose_file || self.storage.has_own_settings {
            return;
        }
        let note = if self.lacks_sqlite_volume() {
            "the SQLite database and any uploads. The app stays on one node, and each deploy stops \
             it briefly; a database from `pontoon db add` avoids that downtime"
        } else if self.lacks_upload_volume() {
            "uploads, so the app stays on one node; to avoid that, keep them in object storage"
        } else {
            return;
        };
        self.plan.volume = self.storage.directory();
        self.plan.notes.push(format!("the volume {DATA_VOLUME} keeps {note}"));
    }

    fn describe_lost_file(&self, file: Option<&SqliteFile>) -> String {
        if let Some(file) = file.filter(|_| !self.request.inputs.mounts.is_empty()) {
            return format!(
                "the SQLite database, because {} is outside the app's volumes; set {} to an \
                 absolute path in a volume, or mount a volume at the file's directory",
                file.paths[0], file.variable
            );
        }
        let mount = match self.request.has_compose_file {
            true => "mount a volume",
            false => "add --volume db:/db",
        };
        format!("the SQLite database; {mount}, and keep the database there")
    }

    fn check_losses(&mut self) -> Result<(), StorageError> {
        let request = self.request;
        if request.gets_its_files_moved(self.mode) {
            return Ok(());
        }
        let directory = self.storage.directory().unwrap_or("/data");
        let advice = |mode: DatabaseMode| match request.has_compose_file {
            true => format!("mount a volume at {directory}"),
            false => format!("add --env {VARIABLE_DATABASE}={}", mode.name()),
        };
        let is_elsewhere =
            self.storage.sqlite == Sqlite::Elsewhere && self.mode != Some(DatabaseMode::Server);
        let file =
            SqliteFile::of(&self.storage, &request.inputs.variables).filter(|_| is_elsewhere);
        let is_kept = match &file {
            Some(file) => file.paths.iter().any(|path| self.is_mounted(path)),
            // Any mount may be for a file whose path is unknown.
            None => !request.inputs.mounts.is_empty(),
        };
        let is_lost = is_elsewhere && !is_kept;

        let (loss, is_certain) = if self.lacks_sqlite_volume() {
            let advice = advice(DatabaseMode::Sqlite);
            (format!("the SQLite database and any uploads; to keep future data, {advice}"), true)
        } else if is_lost && (self.uses_sqlite() || self.storage.framework.is_none()) {
            (self.describe_lost_file(file.as_ref()), self.uses_sqlite())
        } else if self.lacks_upload_volume() && self.storage.uploads != Uploads::Possible {
            let advice = match self.storage.framework {
                Some(Framework::Django)
                    if request.has_compose_file || self.storage.has_own_settings =>
                {
                    "mount a volume at MEDIA_ROOT".to_owned()
                }
                _ => advice(DatabaseMode::Server),
            };
            (format!("the uploads; to keep future uploads, {advice}"), true)
        } else {
            return Ok(());
        };

        let message = format!("each deploy or restart loses {loss}");
        if is_certain && request.is_first_deploy && !request.is_preview {
            return Err(StorageError::DataLoss(message));
        }
        self.plan.warnings.push(message);
        Ok(())
    }
}
