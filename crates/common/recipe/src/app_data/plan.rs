//! Decides which volumes an app gets for the places in its code, and stops if that isn't enough.

use std::collections::BTreeSet;
use std::path::Path;

use super::expression::without_scheme;
use super::{AppData, DATABASE_URL, DIRECTORY, Place, UPLOAD_VOLUME_PREFIX};
use crate::storage::{
    DATA_VOLUME, DatabaseMode, SERVER_VARIABLES, StorageError, StoragePlan, StorageRequest,
    VARIABLE_DATABASE, Variables, driver, value,
};

const SERVER_SCHEMES: [&str; 6] = ["postgres", "mysql", "mariadb", "mssql", "oracle", "cockroach"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// A mount keeps the files.
    Nothing,
    /// The app uses a server instead.
    Unused,
    /// A volume at the path in the code.
    Volume,
    /// Only the user can tell where the volume goes.
    Advice,
}

struct Planner<'p> {
    data: &'p AppData,
    request: &'p StorageRequest<'p>,
    mode: Option<DatabaseMode>,
    plan: StoragePlan,
}

impl AppData {
    /// `mode` is the one that the app already has.
    pub(crate) fn plan(
        &self,
        request: &StorageRequest<'_>,
        mode: Option<DatabaseMode>,
    ) -> Result<StoragePlan, StorageError> {
        let data = &self.with_variables(&request.inputs.variables);
        let mut planner = Planner { data, request, mode, plan: StoragePlan::default() };
        if mode == Some(DatabaseMode::Temporary) {
            return Ok(planner.plan);
        }
        if request.is_first_deploy && !request.has_compose_file {
            planner.add_upload_volumes();
            if mode.is_none() {
                planner.mode = planner.first_mode()?;
                planner.plan.mode = planner.mode;
            }
        }
        planner.add_database_volume();
        planner.warn_about_unused_url();
        planner.check_databases()?;
        planner.check_uploads()?;
        Ok(planner.plan)
    }

    /// A variable that the app reads may name a SQLite file of which its code says nothing.
    fn with_variables(&self, variables: &Variables) -> Self {
        let mut data = self.clone();
        let is_sqlite = |url: &str| url.starts_with("sqlite") && url.contains(':');
        for name in self.variables.iter().filter(|it| value(variables, it).is_some_and(is_sqlite)) {
            let variable = Some(name.clone());
            let is_replaced = |place: &&mut Place| {
                place.variable == variable
                    || place.variable.is_none() && place.is_url && place.alternatives.contains(name)
            };
            match data.databases.iter_mut().find(is_replaced) {
                Some(place) => place.variable = variable,
                None => data.databases.push(Place { variable, ..Place::default() }),
            }
        }
        data
    }
}

impl Planner<'_> {
    fn has_url(&self) -> bool {
        driver(&self.request.inputs.variables).is_some()
    }

    /// The image hides a database that was added later, because it lacks the app's data.
    fn hides_url(&self) -> bool {
        self.has_url() && self.mode == Some(DatabaseMode::Sqlite) && self.data.has_fallback()
    }

    /// The value of a variable, if the app can use it.
    fn value(&self, name: &str) -> Option<&str> {
        let is_useless = self.hides_url() || self.has_url() && !self.data.can_connect;
        value(&self.request.inputs.variables, name).filter(|_| name != DATABASE_URL || !is_useless)
    }

    fn is_mounted(&self, path: &str) -> bool {
        let mounts = self.request.inputs.mounts.iter().chain(self.plan.upload_volumes.keys());
        mounts.map(String::as_str).chain(self.plan.volume).any(|it| Path::new(path).starts_with(it))
    }

    /// The mounts whose purpose is unknown.
    fn other_mounts(&self) -> impl Iterator<Item = &String> {
        let mounts = self.request.inputs.mounts.iter().filter(|mount| *mount != DIRECTORY);
        mounts.filter(|mount| !self.data.uploads.iter().any(|it| it.paths.contains(mount)))
    }

    fn need(&self, place: &Place) -> Need {
        let has_server = |name: &String| self.value(name).is_some_and(|it| is_server(name, it));
        if place.is_url && place.alternatives.iter().any(has_server) {
            return Need::Unused;
        }

        if let Some(value) = place.variable.as_ref().and_then(|name| self.value(name)) {
            let path = without_scheme(value).trim_start_matches("./");
            let is_kept = match path.starts_with('/') {
                true => self.is_mounted(path),
                // The libraries differ in what a relative path starts at.
                false => self.other_mounts().any(|mount| mount.starts_with("/app")),
            };
            if path.is_empty() || path.contains("://") {
                return Need::Unused;
            } else if is_kept {
                return Need::Nothing;
            } else if !place.paths.iter().any(|known| Path::new(known).ends_with(path)) {
                return Need::Advice;
            }
        }

        if place.paths.iter().any(|path| self.is_mounted(path)) {
            Need::Nothing
        } else if place.is_exact {
            Need::Volume
        } else if place.paths.is_empty() && self.other_mounts().next().is_some() {
            Need::Nothing
        } else {
            Need::Advice
        }
    }

    /// `None` for an app that needs nothing from its stack.
    fn first_mode(&self) -> Result<Option<DatabaseMode>, StorageError> {
        let data = self.data;
        let connects = self.has_url() && data.can_connect && data.reads(DATABASE_URL);
        let uses_file = |place: &Place| place.is_exact && self.need(place) != Need::Unused;

        if connects && data.has_fallback() && self.request.may_have_data {
            return match self.request.is_preview {
                true => Ok(Some(DatabaseMode::Sqlite)),
                false => Err(StorageError::TwoDatabases),
            };
        }
        Ok(if connects && (data.has_fallback() || data.needs_driver) {
            Some(DatabaseMode::Server)
        } else if data.databases.iter().any(uses_file) {
            Some(DatabaseMode::Sqlite)
        } else {
            (!self.plan.upload_volumes.is_empty()).then_some(DatabaseMode::Server)
        })
    }

    /// The places of uploads, unless those only pass through on their way to a bucket.
    fn uploads(&self) -> impl Iterator<Item = &Place> {
        let mut names = self.request.inputs.variables.keys();
        let has_bucket = names.any(|name| name.contains("BUCKET") || name.contains("CLOUDINARY"));
        let are_local = !(has_bucket && self.data.has_object_storage);
        self.data.uploads.iter().filter(move |_| are_local)
    }

    /// Only for a first deploy, since a new volume would hide the uploads that an app has.
    fn add_upload_volumes(&mut self) {
        let lacking = self.uploads().filter(|place| self.need(place) == Need::Volume);
        for path in BTreeSet::from_iter(lacking.flat_map(|place| place.paths.clone())) {
            if !self.is_mounted(&path) {
                let name = volume_name(&path);
                self.plan.notes.push(format!(
                    "the volume {name} keeps the uploads in {path}, so the app stays on one node; \
                     to avoid that, keep them in object storage"
                ));
                self.plan.upload_volumes.insert(path, name);
            }
        }
    }

    fn add_database_volume(&mut self) {
        let is_needed = self.data.databases.iter().any(|place| self.need(place) == Need::Volume);
        let may_add = self.mode.is_some() && !self.request.has_compose_file;
        if is_needed && may_add && !self.is_mounted(DIRECTORY) {
            self.plan.volume = Some(DIRECTORY);
            let downtime = match self.mode {
                Some(DatabaseMode::Sqlite) => ", and each deploy stops it briefly",
                _ => "",
            };
            self.plan.notes.push(format!(
                "the volume {DATA_VOLUME} keeps the SQLite database, so the app stays on one \
                 node{downtime}; to avoid that, use a database from `pontoon db add`"
            ));
        }
    }

    fn warn_about_unused_url(&mut self) {
        if self.hides_url() && self.data.can_connect {
            self.plan.warnings.push(format!(
                "the app keeps using SQLite, and not the database in DATABASE_URL; to switch to \
                 that database without your SQLite data, deploy with the variable \
                 {VARIABLE_DATABASE}=server"
            ));
        } else if self.has_url()
            && self.mode == Some(DatabaseMode::Sqlite)
            && !(self.data.reads(DATABASE_URL) && self.data.can_connect)
        {
            let warning = "the app's own code selects SQLite, so it doesn't use the database in \
                           DATABASE_URL";
            self.plan.warnings.push(warning.to_owned());
        }
    }

    fn check_databases(&mut self) -> Result<(), StorageError> {
        let is_linked = self.is_mounted(DIRECTORY);
        let lost = self.data.databases.iter().find_map(|place| match self.need(place) {
            Need::Volume if !is_linked => Some((place, Need::Volume)),
            Need::Advice => Some((place, Need::Advice)),
            _ => None,
        });
        let Some((place, need)) = lost else { return Ok(()) };

        let advice = match need {
            Need::Volume => format!("to keep future data, {}", self.mount(DATA_VOLUME, DIRECTORY)),
            _ => self.advice(place, "db", "the database"),
        };
        let variables = &self.request.inputs.variables;
        let has_server = self
            .data
            .variables
            .iter()
            .any(|name| value(variables, name).is_some_and(|value| is_server(name, value)));
        let is_certain = !has_server || place.variable.is_some();
        // After a change to the code, the symlink would be missing, and the database empty.
        let leaves_data = is_linked && self.mode == Some(DatabaseMode::Sqlite);
        let stops = is_certain && (self.request.is_first_deploy || leaves_data);
        self.report(&format!("the SQLite database; {advice}"), stops)
    }

    fn check_uploads(&mut self) -> Result<(), StorageError> {
        let is_lost = |place: &&Place| matches!(self.need(place), Need::Volume | Need::Advice);
        let Some(place) = self.uploads().filter(is_lost).min_by_key(|it| it.is_doubtful) else {
            return Ok(());
        };

        let advice = match (self.need(place), place.paths.first()) {
            (Need::Volume, Some(path)) => {
                format!("to keep future uploads, {}", self.mount(&volume_name(path), path))
            }
            _ => self.advice(place, "uploads", "them"),
        };
        let is_certain = !place.is_doubtful && !self.data.has_object_storage;
        self.report(&format!("the uploads; {advice}"), is_certain && self.request.is_first_deploy)
    }

    fn mount(&self, name: &str, path: &str) -> String {
        match self.request.has_compose_file {
            true => format!("mount a volume at {path}"),
            false => format!("add --volume {name}:{path}"),
        }
    }

    fn advice(&self, place: &Place, volume: &str, what: &str) -> String {
        let mount = self.mount(volume, &format!("/{volume}"));
        match &place.variable {
            Some(name) => format!("{mount}, and set {name} to a path in /{volume}"),
            None => format!("{mount}, and keep {what} there"),
        }
    }

    fn report(&mut self, loss: &str, stops: bool) -> Result<(), StorageError> {
        if self.request.gets_its_files_moved(self.mode) {
            return Ok(());
        }
        let message = format!("each deploy or restart loses {loss}");
        if stops && !self.request.is_preview {
            return Err(StorageError::DataLoss(message));
        }
        self.plan.warnings.push(message);
        Ok(())
    }
}

/// Whether a variable leads to a SQL server.
fn is_server(name: &str, value: &str) -> bool {
    SERVER_VARIABLES.contains(&name)
        || value.contains("://") && SERVER_SCHEMES.iter().any(|scheme| value.starts_with(scheme))
}

fn volume_name(path: &str) -> String {
    let path = path.strip_prefix("/app/").unwrap_or(path).trim_start_matches('/');
    let name = path.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{UPLOAD_VOLUME_PREFIX}{}", name.trim_matches('-'))
}
