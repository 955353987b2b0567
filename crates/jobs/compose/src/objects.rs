//! The networks, volumes, secrets and configs of a Compose file, to which services refer by name.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_docker_types::CreateRequests;
use pontoon_docker_types::spec::DRIVER_DEFAULT_CLASS;
use pontoon_model::names::{LABEL_EXACT_DEVICE, NAMESPACE_DEFAULT};
use pontoon_model::registry_logins;
use serde_json::{Map, Value, json};

use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::files::FileLoader;
use crate::names::{content_name, dns_name};
use crate::{limits, refusals};

/// The label by which Docker's clients find the objects of a stack.
pub(crate) const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The prefix of options for the driver `bridge`. Overlay networks, which replace it, do not have
/// them.
const BRIDGE_OPTIONS: &str = "com.docker.network.bridge.";
const EMPTY: &str = "is empty, and Swarm has no empty secrets or configs; write a line end into it";
const DRIVER_OVERLAY: &str = "overlay";

/// The members of a JSON object.
pub(crate) type JsonMembers = Map<String, Value>;

/// Sets a member, unless the value is empty. Docker's clients also omit empty members.
pub(crate) fn put(members: &mut JsonMembers, name: &str, value: impl Into<Value>) {
    let value = value.into();
    let is_empty = match &value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    };
    if !is_empty {
        members.insert(name.to_owned(), value);
    }
}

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
    pub(crate) fn labels(&self, mut labels: BTreeMap<String, String>) -> Value {
        let kept = self.loader.kept.as_ref();
        let stack = kept.map_or_else(|| self.name.to_owned(), |kept| kept.name.label());
        labels.insert(STACK_LABEL.to_owned(), stack);
        json!(labels)
    }

    /// Whether the values of variables are left out of the specifications.
    pub(crate) fn hides_variables(&self) -> bool {
        self.loader.kept.as_ref().is_some_and(|kept| kept.hides_variables)
    }

    /// Whether the project's volumes are claims: Docker's named volumes belong to `default`.
    fn has_claims(&self) -> bool {
        let kept = self.loader.kept.as_ref();
        kept.is_some_and(|kept| kept.is_preview || kept.name.namespace != NAMESPACE_DEFAULT)
    }

    /// The names and subnets that the files of a preview choose are those of its parent.
    fn is_preview(&self) -> bool {
        self.loader.kept.as_ref().is_some_and(|kept| kept.is_preview)
    }
}

/// An object that a file declares.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeclaredObject {
    /// Its name in the cluster.
    pub name: String,
    /// The request that creates it; `None` if it exists already.
    pub request: Option<Value>,
    /// Its name under Compose, which allows more.
    pub wanted: String,
    /// Its file, line and path.
    pub place: String,
    /// Why it cannot be created. That is an error only if a service uses it.
    pub problem: Option<ComposeError>,
    /// Whether its content has the value of a variable.
    pub has_variable: bool,
}

impl DeclaredObject {
    /// Whether a config is kept as a secret, because it has the value of a variable. Others may use
    /// one with a name of its own, so that stays a config.
    pub(crate) fn is_hidden(&self, scope: &ProjectScope<'_>) -> bool {
        self.has_variable && scope.hides_variables() && self.name.starts_with(&scope.scoped(""))
    }

    /// An object that exists already.
    fn external(field: &ComposeField<'_>, name: String, wanted: String) -> Self {
        Self {
            name,
            request: None,
            wanted,
            place: field.place(),
            problem: None,
            has_variable: false,
        }
    }
}

/// The kinds of objects that a request creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Network,
    Secret,
    Config,
}

/// Reads a network, secret or config, and checks its request.
pub(crate) fn read_object(
    kind: ObjectKind,
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject> {
    let read = |field: &ComposeField<'_>, notices: &mut Vec<String>| match kind {
        ObjectKind::Network => read_network(scope, name, field, notices),
        ObjectKind::Secret | ObjectKind::Config => read_content(scope, name, field, notices),
    };
    let requests = |object: &DeclaredObject| {
        let mut requests = CreateRequests::default();
        let list = match kind {
            ObjectKind::Network => &mut requests.networks,
            ObjectKind::Secret => &mut requests.secrets,
            ObjectKind::Config => &mut requests.configs,
        };
        list.extend(object.request.clone());
        requests
    };
    let mut object = read(field, notices)?;
    let again = |field: &ComposeField<'_>| read(field, &mut Vec::new()).map(|read| requests(&read));
    if let Err(problem) = refusals::check(field, &requests(&object), again) {
        (object.request, object.problem) = (None, Some(problem));
    }

    if kind == ObjectKind::Config && object.has_variable && scope.hides_variables() {
        hide_config(&mut object, scope, field, notices);
    }
    Ok(object)
}

fn hide_config(
    config: &mut DeclaredObject,
    scope: &ProjectScope<'_>,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) {
    if !config.is_hidden(scope) {
        let why = "the role `view` can read the variables in a config with a `name`; use a secret";
        return notices.push(field.message(why));
    }

    // A secret can have the same key in the file.
    config.name = content_name(&format!("{} config", config.name));
    if let Some(request) = &mut config.request {
        request["Name"] = json!(config.name);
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
fn read_common(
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

/// Reads a network. All are overlay networks, since tasks can be on any node.
fn read_network(
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject> {
    let mut fields = field.reader()?;
    let (wanted, labels, is_external) = read_common(scope, name, &mut fields)?;
    let object = DeclaredObject::external(field, dns_name(&wanted), wanted);
    if is_external {
        return Ok(object);
    }
    let mut request = JsonMembers::new();
    request.insert("Name".to_owned(), json!(object.name));
    request.insert("Labels".to_owned(), scope.labels(labels));
    let mut options = fields.read("driver_opts", ComposeField::labels)?.unwrap_or_default();
    let all = options.len();
    options.retain(|option, _| !option.starts_with(BRIDGE_OPTIONS));
    if options.len() < all {
        notices.push(field.message("has options for a bridge, which have no effect"));
    }
    let driver = fields.take("driver");
    let driver_name = driver.as_ref().map(ComposeField::text).transpose()?;
    let driver_name = match driver_name.as_deref() {
        None | Some("" | "default") => DRIVER_OVERLAY.to_owned(),
        Some("bridge") => {
            let why = "has no effect: the network connects the tasks of all nodes";
            notices.extend(driver.map(|driver| driver.message(why)));
            DRIVER_OVERLAY.to_owned()
        }
        Some(other) => other.to_owned(),
    };
    put(&mut request, "Driver", driver_name);
    put(&mut request, "Options", json!(options));
    for (name, member) in [("internal", "Internal"), ("attachable", "Attachable")] {
        put(&mut request, member, fields.read(name, ComposeField::flag)?);
    }
    if let Some(field) = fields.take("enable_ipv6")
        && field.flag()?
    {
        notices.push(field.message("has no effect: overlay networks have only IPv4 addresses"));
    }
    if fields.read("enable_ipv4", ComposeField::flag)? == Some(false) {
        request.insert("EnableIPv4".to_owned(), json!(false));
    }
    if let Some(field) = fields.take("ipam").filter(|_| !scope.is_preview()) {
        put(&mut request, "IPAM", read_addresses(&field)?);
    }
    fields.finish(&[], notices)?;
    Ok(DeclaredObject { request: Some(Value::Object(request)), ..object })
}

/// Reads `ipam`, without its IPv6 subnets.
fn read_addresses(field: &ComposeField<'_>) -> ComposeResult<JsonMembers> {
    let mut fields = field.reader()?;
    let mut ipam = JsonMembers::new();
    put(&mut ipam, "Driver", fields.read("driver", ComposeField::text)?);
    put(&mut ipam, "Options", json!(fields.read("options", ComposeField::labels)?));
    let mut ranges = Vec::new();
    for item in fields.read("config", ComposeField::items)?.unwrap_or_default() {
        let mut fields = item.reader()?;
        let mut range = JsonMembers::new();
        for (name, member) in
            [("subnet", "Subnet"), ("ip_range", "IPRange"), ("gateway", "Gateway")]
        {
            put(&mut range, member, fields.read(name, ComposeField::text)?);
        }
        let reserved = fields.read("aux_addresses", ComposeField::labels)?;
        put(&mut range, "AuxiliaryAddresses", json!(reserved));
        fields.finish(&[], &mut Vec::new())?;
        let subnet = range.get("Subnet").and_then(Value::as_str);
        if !range.is_empty() && !subnet.is_some_and(|subnet| subnet.contains(':')) {
            ranges.push(Value::Object(range));
        }
    }
    put(&mut ipam, "Config", ranges);
    fields.finish(&[], &mut Vec::new())?;
    Ok(ipam)
}

/// A volume that a file declares.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeclaredVolume {
    pub name: String,
    /// The `VolumeOptions` of its mounts. They create the volume when a container starts: no
    /// request creates volumes.
    pub options: JsonMembers,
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
    let mut options = JsonMembers::new();
    if !is_external {
        // The label restarts the tasks, so it comes with the move of their variables.
        if scope.hides_variables() && !scope.has_claims() {
            labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
        }
        options.insert("Labels".to_owned(), scope.labels(labels));
        let mut driver = JsonMembers::new();
        put(&mut driver, "Name", fields.read("driver", ComposeField::text)?);
        if let Some(field) = fields.take("driver_opts") {
            put(&mut driver, "Options", json!(read_driver_options(scope, &field, notices)?));
        }
        put(&mut options, "DriverConfig", driver);
    }
    fields.finish(&[], notices)?;

    let volume = DeclaredVolume { name, options };
    Ok(if scope.has_claims() { in_namespace(volume) } else { volume })
}

/// A volume of the driver `local` as a claim. One that only mounts a share, a path or memory has no
/// data of its own, and needs no name.
fn in_namespace(mut volume: DeclaredVolume) -> DeclaredVolume {
    let driver = volume.options.entry("DriverConfig").or_insert_with(|| json!({}));
    if matches!(driver["Name"].as_str(), None | Some("local")) {
        match driver["Options"]["type"].is_null() {
            true => driver["Name"] = json!(DRIVER_DEFAULT_CLASS),
            false => volume.name.clear(),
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
    format!("each node has a {path} of its own: copy it to all nodes, or use a config or a volume")
}

/// Reads a secret or a config with its content.
fn read_content(
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject> {
    let mut fields = field.reader()?;
    let (wanted, labels, is_external) = read_common(scope, name, &mut fields)?;
    let object = DeclaredObject::external(field, content_name(&wanted), wanted);
    if is_external {
        return Ok(object);
    }
    if object.name == registry_logins::SECRET {
        return Err(field.error("has the name of the namespace's logins; choose another"));
    }
    let mut request = JsonMembers::new();
    request.insert("Name".to_owned(), json!(object.name));
    request.insert("Labels".to_owned(), scope.labels(labels));
    for (name, member) in [("driver", "Driver"), ("template_driver", "Templating")] {
        if let Some(driver) = fields.read(name, ComposeField::text)? {
            request.insert(member.to_owned(), json!({"Name": driver}));
        }
    }
    let mut has_variable = false;
    let content = if let Some(file) = fields.take("file") {
        let path = scope.loader.host_path(file.node.place.directory(), &file.text()?);
        if field.path.starts_with("secrets.") {
            scope.loader.private_files.borrow_mut().insert(path.clone().into());
        }
        scope.loader.bytes(Path::new(&path)).map_err(|error| file.error(error))
    } else if let Some(variable) = fields.take("environment") {
        let name = variable.text()?;
        has_variable = true;
        let value = scope.loader.variables.get(&name).map(|value| value.as_bytes().to_vec());
        let spent = scope.loader.budget.spend(value.as_ref().map_or(0, Vec::len));
        spent.map_err(|why| variable.error(why))?;
        value.ok_or_else(|| variable.error(format!("the variable {name} is not set")))
    } else if let Some(content) = fields.take("content") {
        has_variable = content.node.place.template().is_some();
        Ok(content.text()?.into_bytes())
    } else {
        fields.finish(&[], notices)?;
        return Err(field.error("needs one of the fields `file`, `environment` and `external`"));
    };
    fields.finish(&[("driver_opts", "there are no drivers")], notices)?;
    let problem = match &content {
        Ok(content) if content.is_empty() => Some(field.error(EMPTY)),
        Ok(_) => None,
        Err(problem) => Some(problem.clone()),
    };
    if problem.is_some() {
        return Ok(DeclaredObject { problem, ..object });
    }
    request.insert("Data".to_owned(), json!(STANDARD.encode(content?)));
    Ok(DeclaredObject { request: Some(Value::Object(request)), has_variable, ..object })
}
