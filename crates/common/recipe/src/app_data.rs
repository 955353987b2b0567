//! The SQLite files and uploads of an app whose framework has no fixed place for them, such as
//! Flask, FastAPI, Express or Next.js.
//!
//! Their paths are read from the app's code. A directory of uploads gets a volume of its own. A
//! SQLite file often sits between source files, so the image replaces it with a symlink into
//! [`DIRECTORY`]. SQLite keeps its journal next to the symlink's target.

mod code;
mod expression;
mod plan;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub(crate) use self::code::{Code, Layout};
use crate::draft::{Draft, OWNER};
use crate::inputs::ARGUMENT_VOLUMES;
use crate::storage::{SERVER_VARIABLES, VARIABLE_DATABASE};

/// Where the volume with the SQLite files is mounted.
pub(crate) const DIRECTORY: &str = "/app-data";
/// How the names of volumes for uploads begin.
pub const UPLOAD_VOLUME_PREFIX: &str = "app-files-";
const DATABASE_URL: &str = "DATABASE_URL";
const OBJECT_STORAGES: [&str; 7] =
    ["boto3", "client-s3", "aws-sdk", "cloudinary", "minio", "storage-blob", "google-cloud"];

/// Where some code keeps a database or uploads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Place {
    /// The absolute paths that the code may mean. Empty if they are computed.
    paths: Vec<String>,
    /// Whether Pontoon can put a volume there.
    is_exact: bool,
    /// The environment variable that replaces the path.
    variable: Option<String>,
    /// The environment variables that its source file reads, which may select a server instead.
    alternatives: BTreeSet<String>,
    /// Whether it's a database URL, so that a server's URL leaves the file unused.
    is_url: bool,
    /// Whether the files may only be temporary.
    is_doubtful: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppData {
    databases: Vec<Place>,
    uploads: Vec<Place>,
    /// The environment variables that the code reads.
    variables: BTreeSet<String>,
    has_object_storage: bool,
    /// Whether the app has a driver for a database server, or its image can get one.
    pub(crate) can_connect: bool,
    /// Whether the image has to install that driver.
    pub(crate) needs_driver: bool,
}

impl AppData {
    /// `has_sqlite` says that the project's dependencies are enough to expect a database.
    pub(crate) fn find(code: &Code<'_>, has_sqlite: bool) -> Self {
        let mut variables = BTreeSet::from_iter(code.files.iter().flat_map(|it| it.variables()));
        let databases = search::databases(code).unwrap_or_else(|| {
            if has_sqlite {
                // The code that opens it wasn't found, and may read anything.
                variables.extend(SERVER_VARIABLES.map(str::to_owned));
                variables.insert(DATABASE_URL.to_owned());
            }
            Vec::from_iter(has_sqlite.then(Place::default))
        });
        Self {
            databases,
            uploads: search::uploads(code),
            variables,
            has_object_storage: code.mentions(&OBJECT_STORAGES),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.databases.is_empty() && self.uploads.is_empty() && !self.needs_driver
    }

    pub(crate) fn reads(&self, variable: &str) -> bool {
        self.variables.contains(variable)
    }

    /// Whether the app only uses its SQLite file while `DATABASE_URL` is unset.
    pub(crate) fn has_fallback(&self) -> bool {
        self.databases.iter().any(|it| it.is_exact && it.alternatives.contains(DATABASE_URL))
    }

    /// Adds the symlinks to the last stage. An image without the volume stays as it is.
    pub(crate) fn link_databases(&self, draft: &mut Draft) {
        let exact = self.databases.iter().filter(|place| place.is_exact);
        let paths = BTreeSet::from_iter(exact.flat_map(|place| &place.paths).map(String::as_str));
        if paths.is_empty() {
            return;
        }

        let paths = Vec::from_iter(paths).join(" ");
        draft.add(format!(
            r#"# Keeps SQLite in the volume {DIRECTORY}, which {VARIABLE_DATABASE} turns on.
USER 0:0
RUN case :${ARGUMENT_VOLUMES}: in *:{DIRECTORY}:*) \
    for file in {paths}; do \
        kept={DIRECTORY}/$(echo "${{file#/}}" | tr / -); \
        [ -d "${{file%/*}}/" ] || install -d -o {OWNER} -g {OWNER} "${{file%/*}}"; \
        for end in "" -wal; do [ ! -f "$file$end" ] || mv "$file$end" "$kept$end"; done; \
        [ -e "$file" ] || ln -sf "$kept" "$file" || exit 1; \
    done ;; esac
USER {OWNER}:{OWNER}"#
        ));
    }
}
