//! Gives an app what its recipe needs from the stack: a database, a volume and a secret key. They
//! become ordinary variables and volumes of the version.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_compose::ImageBuild;
use pontoon_compose::databases::is_database_volume;
use pontoon_controllers::volumes::records_named;
use pontoon_docker_types::names::object_name;
use pontoon_model::docker::docker_name;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;
use pontoon_recipe::{
    BuildInputs, DATA_VOLUME, DatabaseMode, KeyFormat, Recipe, StorageRequest,
    UPLOAD_VOLUME_PREFIX, VARIABLE_DATABASE,
};
use pontoon_stack_types::{DatabaseEngine, Stack, StackVersion};
use ring::rand::{SecureRandom, SystemRandom};

use super::{Source, SourceBuilder};
use crate::read::databases::retained;
use crate::read::host::StackHost;

const DATABASE_URL: &str = "DATABASE_URL";

/// What a build adds to its version.
#[derive(Debug, Default)]
pub(super) struct Additions {
    variables: BTreeMap<String, String>,
    /// The names of volumes, by their paths.
    volumes: BTreeMap<String, String>,
}

impl Additions {
    pub(super) fn add_to_build(&self, inputs: &mut BuildInputs) {
        inputs.variables.extend(self.variables.clone());
        if !self.volumes.is_empty() {
            inputs.volumes.extend(self.volumes.keys().cloned());
            // The next build gets them in this order.
            inputs.volumes.sort();
        }
    }

    pub(super) fn add_to_version(self, version: &mut StackVersion) {
        if let Some(app) = &mut version.app {
            app.volumes.extend(self.volumes);
        }
        version.variables.extend(self.variables.clone());
        version.generated_variables.extend(self.variables);
    }
}

impl Source<'_> {
    /// `version` is the one that is being made.
    pub(super) async fn provide_for(
        &self,
        recipe: &Recipe,
        wanted: &mut ImageBuild,
        version: &StackVersion,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<Additions, String> {
        let mut is_first_deploy = !self.earlier.has_source() && self.earlier.origin.is_none();
        let mut may_have_data = false;
        let mut has_former_database = false;
        let mut left_volume = None;
        if let Some(directory) = recipe.storage.directory().filter(|_| is_first_deploy) {
            let host = builder.data_options().host;
            let stack = self.present_stack(&host.view.read());
            // A client that resets the builds sends an earlier version without a source.
            is_first_deploy = !stack.spec.version.has_source();
            may_have_data = self.may_have_data(directory, version, &host.view.read());
            left_volume = self.left_volume(version, &host.view.read());
            if let Some(url) = former_database_url(&host, &stack).await? {
                has_former_database = true;
                wanted.inputs.variables.insert(DATABASE_URL.to_owned(), url.to_owned());
            }
        }

        let request = StorageRequest {
            inputs: &wanted.inputs,
            is_first_deploy,
            has_compose_file: version.app.is_none(),
            is_preview: version.preview.is_some(),
            // On a server, the app may need no volume, so the check below wouldn't stop it.
            may_have_data: may_have_data || left_volume.is_some(),
        };
        let plan = recipe.storage.plan(&request).map_err(|error| error.to_string())?;
        if let Some((path, name)) = plan.volume.zip(left_volume)
            && is_first_deploy
            && !may_have_data
        {
            return Err(format!(
                "a removed stack has left the volume {name}, which may have this app's data; to use \
                 it, add --volume {name}:{path}. To start on a new volume, add --volume \
                 {DATA_VOLUME}:{path}"
            ));
        }
        plan.notes.iter().for_each(|note| builder.note(note));
        wanted.build.notices.extend(plan.warnings);

        let mut variables = BTreeMap::new();
        if let Some(mode) = plan.mode {
            variables.insert(VARIABLE_DATABASE.to_owned(), mode.name().to_owned());
        }
        // A new key would end an existing app's sessions, and lock its encrypted data.
        let is_returning = version.preview.is_none() && (may_have_data || has_former_database);
        let key = recipe.secret_key.as_ref().filter(|key| {
            is_first_deploy && version.app.is_some() && !(is_returning && key.replaces_own_key)
        });
        if let Some(key) = key.filter(|key| key.is_missing(&wanted.inputs.variables)) {
            builder.note(&format!("generated a secret key in the variable {}", key.variable));
            variables.insert(key.variable.clone(), new_key(key.format)?);
        }
        let mut volumes = plan.upload_volumes;
        volumes.extend(plan.volume.map(|path| (path.to_owned(), DATA_VOLUME.to_owned())));
        Ok(Additions { variables, volumes })
    }

    /// An empty stack with this name if none exists.
    fn present_stack(&self, cache: &Cache) -> Stack {
        let StackName { namespace, name } = self.stack;
        let found = cache.get::<Stack>(Some(namespace), name);
        let mut stack = found.map(|stack| Stack::clone(stack)).unwrap_or_default();
        stack.metadata.namespace = Some(namespace.clone());
        stack.metadata.name = Some(name.clone());
        stack
    }

    /// A volume with this stack's prefix that a new app wouldn't mount, without that prefix.
    fn left_volume(&self, version: &StackVersion, cache: &Cache) -> Option<String> {
        let StackName { namespace, name } = self.stack;
        let mounted = &version.app.as_ref().filter(|_| version.preview.is_none())?.volumes;
        let records =
            cache.list::<PersistentVolume>(None).filter(|_| namespace == NAMESPACE_DEFAULT);
        let claims = cache.list::<PersistentVolumeClaim>(Some(namespace)).map(|claim| {
            let meta = &claim.metadata;
            docker_name(meta.name.as_deref().unwrap_or_default(), meta.annotations.as_ref())
        });

        let all = records.filter_map(|volume| recorded_name(volume)).chain(claims);
        let own = all.filter_map(|volume| volume.strip_prefix(name.as_str())?.strip_prefix('_'));
        let is_used = |volume: &str| mounted.values().any(|mounted| mounted == volume);
        own.filter(|volume| !is_used(volume) && !is_database_volume(volume))
            .filter(|volume| !volume.starts_with(UPLOAD_VOLUME_PREFIX))
            .min()
            .map(str::to_owned)
    }

    /// Whether a new app would start on a volume that a removed stack has left, or on a copy of
    /// its parent's SQLite database.
    fn may_have_data(&self, directory: &str, version: &StackVersion, cache: &Cache) -> bool {
        let namespace = &self.stack.namespace;
        if let Some(preview) = &version.preview {
            let parent = cache.get::<Stack>(Some(namespace), &preview.parent);
            return parent.map(|parent| &parent.spec.version).is_some_and(|parent| {
                DatabaseMode::of(&parent.variables) == Some(DatabaseMode::Sqlite)
            });
        }

        let mut volumes = version.app.iter().flat_map(|app| &app.volumes);
        let own = volumes.find(|(path, _)| Path::new(directory).starts_with(path));
        let name = format!("{}_{}", self.stack.name, own.map_or(DATA_VOLUME, |(_, name)| name));
        match namespace == NAMESPACE_DEFAULT {
            true => !records_named(cache, &name).is_empty(),
            false => {
                cache.get::<PersistentVolumeClaim>(Some(namespace), &object_name(&name)).is_some()
            }
        }
    }
}

/// A URL without a login for the database that a removed stack has left. The stack only gets that
/// database back when it is written, which is after its build.
async fn former_database_url(
    host: &StackHost,
    stack: &Stack,
) -> Result<Option<&'static str>, String> {
    if stack.status.current > 0 {
        return Ok(None);
    }
    let retained = retained::read(&host.objects, &host.view, stack, &[]).await;
    let retained = retained.map_err(|status| status.message)?.unwrap_or_default();
    let mut records = retained.controls.databases.values();
    let record = records.find(|it| it.added.as_ref().is_some_and(|it| it.variable == DATABASE_URL));
    Ok(match record.map(|record| record.engine) {
        Some(DatabaseEngine::Postgres) => Some("postgresql://localhost/app"),
        Some(DatabaseEngine::Mariadb | DatabaseEngine::Mysql) => Some("mysql://localhost/app"),
        Some(DatabaseEngine::Redis | DatabaseEngine::Valkey) | None => None,
    })
}

fn new_key(format: KeyFormat) -> Result<String, String> {
    let mut bytes = [0_u8; 64];
    SystemRandom::new().fill(&mut bytes).map_err(|_| "the system has no random numbers")?;
    Ok(match format {
        KeyFormat::Hex => bytes.map(|byte| format!("{byte:02x}")).concat(),
        KeyFormat::Laravel => format!("base64:{}", STANDARD.encode(&bytes[..32])),
    })
}
