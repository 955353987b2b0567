//! What all objects that a Compose file declares have in common, and its volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, VolumeMountSettings};
use pontoon_model::names::{LABEL_EXACT_DEVICE, NAMESPACE_DEFAULT};

use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::files::FileLoader;
use crate::limits;
use crate::reading::VariableValues;

/// The label by which Docker's clients find the objects of a stack.
pub(crate) const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The project to which a file belongs.
pub(crate) struct ProjectScope<'p> {
    pub name: &'p str,
    pub loader: &'p FileLoader<'p>,
}

impl ProjectScope<'_> {
    /// The name in the cluster of an object that is called `name` in the file.
    pub(crate) fn scoped(&self, name: &str) -> String {
        format!("{}_{name}", self.name)
    }

    /// Labels, with that of the stack.
    pub(crate) fn labels(&self, mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let kept = self.loader.kept.as_ref();
        let stack = kept.map_or_else(|| self.name.to_owned(), |kept| kept.name.label());
        labels.insert(STACK_LABEL.to_owned(), stack);
        labels
    }

    /// Whether the values of variables are left out of the specifications.
    pub(crate) fn has_values_in_secrets(&self) -> bool {
        let kept = self.loader.kept.as_ref();
        kept.is_some_and(|kept| kept.reading.values == VariableValues::InSecrets)
    }

    /// Whether the project's volumes are claims: Docker's named volumes belong to `default`.
    pub(crate) fn has_claims(&self) -> bool {
        let kept = self.loader.kept.as_ref();
        kept.is_some_and(|kept| kept.is_preview || kept.name.namespace != NAMESPACE_DEFAULT)
    }

    /// The names and subnets that the files of a preview choose are those of its parent.
    pub(crate) fn is_preview(&self) -> bool {
        self.loader.kept.as_ref().is_some_and(|kept| kept.is_preview)
    }
}

/// An object that a file declares.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeclaredObject<T> {
    /// Its name in the cluster.
    pub name: String,
    /// The request that creates it; `None` if it exists already.
    pub request: Option<T>,
    /// Its name under Compose, which allows more.
    pub wanted: String,
    /// Its file, line and path.
    pub place: String,
    /// Why it cannot be created. That is an error only if a service uses it.
    pub problem: Option<ComposeError>,
    /// Whether its content has the value of a variable.
    pub has_variable: bool,
    /// The file that its content comes from.
    pub file: Option<PathBuf>,
}

impl<T> DeclaredObject<T> {
    /// Whether a config is kept as a secret, because it has the value of a variable. Others may use
    /// one with a name of its own, so that stays a config.
    pub(crate) fn is_hidden(&self, scope: &ProjectScope<'_>) -> bool {
        self.has_variable
            && scope.has_values_in_secrets()
            && self.name.starts_with(&scope.scoped(""))
    }

    /// An object that exists already.
    pub(crate) fn external(field: &ComposeField<'_>, name: String, wanted: String) -> Self {
        Self {
            name,
            request: None,
            wanted,
            place: field.place(),
            problem: None,
            has_variable: false,
            file: None,
        }
    }
}

/// Reads a section of the file.
pub(crate) fn read_section<T>(
    scope: &ProjectScope<'_>,
    section: Option<&ComposeField<'_>>,
    mut read: impl FnMut(&str, &ComposeField<'_>) -> ComposeResult<T>,
) -> ComposeResult<BTreeMap<String, T>> {
    let mut objects = BTreeMap::new();
    for (name, field) in section.map(ComposeField::entries).transpose()?.unwrap_or_default() {
        limits::OBJECTS.check(scope.loader, &field, objects.len() + 1)?;
        objects.insert(name.to_owned(), read(name, &field)?);
    }
    Ok(objects)
}

/// Reads the fields that all objects have: name, labels and `external`.
pub(crate) fn read_common(
    scope: &ProjectScope<'_>,
    name: &str,
    fields: &mut FieldReader<'_>,
) -> ComposeResult<(String, BTreeMap<String, String>, bool)> {
    let mut own_name = fields.take_filled("name").map(|name| name.text()).transpose()?;
    let is_external = match fields.take("external") {
        // The form of version 2: `external: {name: …}`.
        Some(field) if field.node.map().is_some() => {
            let mut external = field.reader()?;
            own_name = external.read("name", ComposeField::text)?.or(own_name);
            external.finish(&[], &mut Vec::new())?;
            true
        }
        Some(field) => field.flag()?,
        None => false,
    };
    if is_external {
        fields.refuse_others("cannot be combined with `external`")?;
    } else if scope.is_preview() {
        own_name = None;
    }
    let labels = fields.read("labels", ComposeField::labels)?.unwrap_or_default();
    let default = || if is_external { name.to_owned() } else { scope.scoped(name) };
    Ok((own_name.unwrap_or_else(default), labels, is_external))
}

/// A volume that a file declares.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeclaredVolume {
    pub name: String,
    /// The `VolumeOptions` of its mounts. They create the volume when a container starts: no
    /// request creates volumes.
    pub options: VolumeMountSettings,
}

/// Reads a volume.
pub(crate) fn read_volume(
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredVolume> {
    let mut fields = field.reader()?;
    let (name, mut labels, is_external) = read_common(scope, name, &mut fields)?;
    let mut options = VolumeMountSettings::default();
    if !is_external {
        if scope.loader.kept.is_some() && !scope.has_claims() {
            labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
        }
        options.labels = scope.labels(labels);
        let driver = &mut options.driver_config;
        driver.name = fields.value("driver", ComposeField::text)?;
        driver.options =
            fields.value("driver_opts", |field| read_driver_options(scope, field, notices))?;
    }
    fields.finish(&[], notices)?;

    let volume = DeclaredVolume { name, options };
    Ok(if scope.has_claims() { in_namespace(volume) } else { volume })
}

/// A volume of the driver `local` as a claim. One that only mounts a share, a path or memory has no
/// data of its own, and needs no name.
fn in_namespace(mut volume: DeclaredVolume) -> DeclaredVolume {
    let driver = &mut volume.options.driver_config;
    if ["", "local"].contains(&driver.name.as_str()) {
        match driver.options.contains_key("type") {
            true => volume.name.clear(),
            false => DRIVER_DEFAULT_CLASS.clone_into(&mut driver.name),
        }
    }
    volume
}

/// Reads the options of a volume's driver. With `o: bind`, the device is a path of the host.
fn read_driver_options(
    scope: &ProjectScope<'_>,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<BTreeMap<String, String>> {
    let mut options = field.labels()?;
    let is_bind = options.get("o").is_some_and(|text| text.split(',').any(|one| one == "bind"));
    let written = field.node.map().and_then(|map| map.get("device")).filter(|_| is_bind);
    if let (Some(written), Some(device)) = (written, options.get_mut("device")) {
        scope.loader.check_node_path(device).map_err(|why| field.error(why))?;
        let path = scope.loader.host_path(written.place.directory(), device);
        if !device.starts_with('/') {
            notices.push(field.message(own_path(&path)));
        }
        *device = path;
    }
    Ok(options)
}

/// What to say about a path that is relative to a file, which the nodes do not have.
pub(crate) fn own_path(path: &str) -> String {
    format!(
        "{path} is read from each node's own disk, so its contents may differ between nodes; copy \
         the files to all nodes, or use a config or a volume"
    )
}
