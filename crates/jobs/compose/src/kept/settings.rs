//! The Compose file of a project that has none: a directory to build, or an image.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pontoon_recipe::{DATA_VOLUME, DatabaseMode, UPLOAD_VOLUME_PREFIX, VARIABLE_DATABASE};
use pontoon_stack_types::{AppSettings, StackVersion};
use serde_json::{Value, json};

use super::limits::Limits;
use super::processes::services;
use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::files::{ENV_FILE, ProjectFiles};
use crate::project::ProjectOptions;
use crate::service::DEFAULT_NETWORK;

/// The service that runs the image's own command. The build is stored under this name.
pub const APP_SERVICE: &str = "web";
/// The name of the file in messages.
const FILE: &str = "settings";

/// The files of a project, and its generated Compose file.
pub(super) struct AppFiles<'a> {
    files: &'a dyn ProjectFiles,
    path: PathBuf,
    text: String,
    /// `.env` is for Compose files, so it is not read unless it is named.
    hidden: Option<PathBuf>,
}

impl<'a> AppFiles<'a> {
    /// `None` for a version that has a Compose file. Otherwise the options get the generated one.
    pub(super) fn of(
        version: &StackVersion,
        variables: &BTreeMap<String, String>,
        options: &mut ProjectOptions,
        files: &'a dyn ProjectFiles,
    ) -> ComposeResult<Option<Self>> {
        let Some(app) = &version.app else { return Ok(None) };
        let env_files = std::mem::take(&mut options.env_files);
        let mut service = service(app, version)?;
        service["environment"] = json!(variables);
        service["env_file"] = env_files.iter().map(|path| path.to_string_lossy()).collect();

        let path = options.directory.join(FILE);
        (options.files, options.environment) = (vec![path.clone()], [].into());
        let hidden = env_files.is_empty().then(|| options.directory.join(ENV_FILE));
        let volumes: Value = app.volumes.values().map(|name| (name, json!({}))).collect();
        let processes = version.processes().cloned().unwrap_or_default();
        let mut file = json!({"services": services(service, app, &processes), "volumes": volumes});
        for (key, name) in external_networks(app) {
            file["networks"][key] = json!({"external": true, "name": name});
        }
        // The values are literal.
        let text = file.to_string().replace('$', "$$");
        Ok(Some(Self { files, path, text, hidden }))
    }
}

impl ProjectFiles for AppFiles<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if path == self.path {
            return Ok(self.text.clone().into_bytes());
        }
        match self.hidden.as_deref() == Some(path) {
            true => Err(ErrorKind::NotFound.into()),
            false => self.files.read(path),
        }
    }
}

/// The names of the networks that an app joins, by their keys in the file.
fn external_networks(app: &AppSettings) -> impl Iterator<Item = (String, &String)> {
    app.networks.iter().enumerate().map(|(index, name)| (format!("network-{}", index + 1), name))
}

/// A service with only its image and arguments, or its build.
fn source(app: &AppSettings) -> Value {
    if !app.image.is_empty() {
        let mut service = json!({"image": app.image});
        if !app.args.is_empty() {
            service["command"] = json!(app.args);
        }
        return service;
    }

    let fields = [("context", "."), ("dockerfile", &app.dockerfile), ("target", &app.target)];
    json!({"build": Value::from_iter(fields.into_iter().filter(|(_, value)| !value.is_empty()))})
}

impl App {
    /// What to tell whoever gives a database to an app that stays on SQLite.
    #[must_use]
    pub fn sqlite_advice(version: &StackVersion) -> Option<String> {
        (DatabaseMode::of(&version.variables) == Some(DatabaseMode::Sqlite)).then(|| {
            format!(
                "The app keeps using SQLite. To switch without your SQLite data, run `pontoon \
                 deploy --env {VARIABLE_DATABASE}=server`."
            )
        })
    }

    /// Whether an app only has the volumes that its recipe has added for uploads. Unlike a
    /// database file, those can be shared by replicas.
    #[must_use]
    pub fn has_only_uploads(version: &StackVersion) -> bool {
        let volumes = Vec::from_iter(version.app.iter().flat_map(|app| app.volumes.values()));
        let has_server = DatabaseMode::of(&version.variables) == Some(DatabaseMode::Server);
        let is_added =
            |name: &&String| *name == DATA_VOLUME || name.starts_with(UPLOAD_VOLUME_PREFIX);
        has_server && !volumes.is_empty() && volumes.iter().all(is_added)
    }
}

fn service(app: &AppSettings, version: &StackVersion) -> ComposeResult<Value> {
    let mut service = source(app);
    if !app.volumes.is_empty() {
        let mount = |(path, name)| json!({"type": "volume", "source": name, "target": path});
        service["volumes"] = app.volumes.iter().map(mount).collect();
    }
    if !app.networks.is_empty() {
        let keys = external_networks(app).map(|(key, _)| key);
        service["networks"] = keys.chain([DEFAULT_NETWORK.to_owned()]).collect();
    }
    if let Some(replicas) = app.replicas {
        service["deploy"] = json!({"replicas": replicas});
    }
    let limits = Limits::parse(&app.limits).map_err(|why| ComposeError::new(why.to_string()))?;
    if let Some(bytes) = limits.memory_bytes {
        service["mem_limit"] = json!(bytes.to_string());
    }
    if let Some(cpus) = &app.limits.cpus {
        service["cpus"] = json!(cpus);
    }
    if App::has_only_uploads(version) {
        for config in ["update_config", "rollback_config"] {
            service["deploy"][config] = json!({"order": "start-first", "parallelism": 0});
        }
    }

    let exposed = version.builds.get(APP_SERVICE).map(|built| &built.ports);
    let plain = exposed.into_iter().flatten().copied().filter(|port| *port != 443).min();
    let Some(port) = app.port.or(plain) else {
        let is_site = !app.hosts.is_empty() || app.published_port.is_some();
        if is_site && !app.image.is_empty() {
            return Err(ComposeError::new(
                "can't detect which port your app listens on; set it with --port",
            ));
        }
        if is_site && exposed.is_some() {
            return Err(ComposeError::new(
                "can't detect which port your app listens on; set it with --port, or with EXPOSE \
                 in the Dockerfile",
            ));
        }
        return Ok(service);
    };

    service["x-ports"] = app.hosts.iter().map(|host| format!("{host}:{port}/https")).collect();
    service["ports"] = match app.published_port {
        Some(published) => json!([format!("{published}:{port}")]),
        None if app.hosts.is_empty() => json!([port.to_string()]),
        None => json!([]),
    };
    Ok(service)
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::StackName;

    use super::*;
    use crate::kept::{DeploymentInputs, DesiredStack};
    use crate::load_kept;

    #[test]
    fn replicas_only_overlap_on_a_volume_of_uploads() {
        for (volume, mode, order) in [
            (DATA_VOLUME, "server", "start-first"),
            (DATA_VOLUME, "sqlite", "stop-first"),
            ("app-files-uploads", "server", "start-first"),
            ("index", "server", "stop-first"),
        ] {
            let volumes = [("/data".to_owned(), volume.to_owned())].into();
            let version = StackVersion {
                app: Some(AppSettings { image: "a".to_owned(), volumes, ..AppSettings::default() }),
                variables: [("PONTOON_DATABASE".to_owned(), mode.to_owned())].into(),
                ..StackVersion::default()
            };
            let name = StackName::new("default", "shop");
            let stack = DesiredStack::of(&name, &version, &DeploymentInputs::default()).unwrap();
            assert_eq!(stack.services[0].spec.update_config.as_ref().unwrap().order, order);
        }
    }

    #[test]
    fn arguments_replace_the_images_command_and_stay_literal() {
        let args = vec!["serve".to_owned(), "$HOME and more".to_owned()];
        let app =
            AppSettings { image: "a".to_owned(), args: args.clone(), ..AppSettings::default() };
        let version = StackVersion { app: Some(app), ..StackVersion::default() };

        let app = load_kept(&StackName::new("default", "shop"), &version).unwrap();
        let config = &app.services[0].spec.container.config;
        assert_eq!(config.args, args);
        assert!(config.command.is_empty(), "the entrypoint stays");
    }
}
