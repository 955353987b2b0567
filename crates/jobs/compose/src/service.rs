//! Translates a service of a Compose file to Docker's specification of a service. The result is
//! that of `docker stack deploy`, which ignores some of the fields that are supported here.

mod build;
mod copies;
mod deploy;
mod environment;
mod hardware;
mod hidden;
mod mounts;
mod ports;
mod program;
mod reach;
mod security;
mod x_ports;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_docker_types::CreateRequests;
use pontoon_model::ingress_label::{self, LABEL_ROUTES, LabelRoute};
use serde_json::{Value, json};

use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader, FieldsWithoutEffect};
use crate::lifetime::Lifetime;
use crate::names::{SERVICE_LABEL, dns_name};
use crate::objects::{DeclaredObject, DeclaredVolume, JsonMembers, ProjectScope, put};
use crate::refusals::{self, refusal};
pub use build::{BuildSource, ServiceBuild};
use copies::CopiedDirectory;
pub(crate) use reach::{DEFAULT_NETWORK, NO_NETWORK, lone_network};

/// The label with the image's name in the file. If it has not changed, Docker's clients keep the
/// digest of the running service.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
pub(crate) const NO_SOURCE: &str =
    "a pasted file has no source to build; run `pontoon compose up --build` in its directory";
const NO_TUNING: &str = "use `deploy.resources`";
const OWN_NAMESPACE: &str = "each task has namespaces of its own";

/// Fields without which a service could not do its work, each with what to use instead.
const REFUSED: [(&str, &str); 6] = [
    ("credential_spec", "only Windows has it"),
    ("models", "run the model as a service, and name its address in `environment`"),
    ("pre_start", "run it as a service, and wait for that in `depends_on`"),
    ("provider", "create what it provides yourself, and name its address in `environment`"),
    ("use_api_socket", "mount /run/pontoon/docker.sock in `volumes`"),
    ("volumes_from", "mount the same named volumes"),
];

/// Fields of services that have no effect here.
const WITHOUT_EFFECT: FieldsWithoutEffect = &[
    ("annotations", "use `labels`"),
    ("attach", ""),
    ("blkio_config", NO_TUNING),
    ("cgroup", OWN_NAMESPACE),
    ("cgroup_parent", NO_TUNING),
    ("cpu_count", NO_TUNING),
    ("cpu_percent", NO_TUNING),
    ("cpu_period", NO_TUNING),
    ("cpu_quota", NO_TUNING),
    ("cpu_rt_period", NO_TUNING),
    ("cpu_rt_runtime", NO_TUNING),
    ("cpu_shares", NO_TUNING),
    ("cpuset", NO_TUNING),
    ("develop", ""),
    ("device_cgroup_rules", "name the devices in `devices`"),
    ("domainname", "write the whole name in `hostname`"),
    ("external_links", "put both services into one network"),
    ("ipc", OWN_NAMESPACE),
    ("isolation", "only Windows has it"),
    ("mac_address", "the cluster chooses addresses"),
    ("mem_swappiness", "use `memswap_limit`"),
    ("oom_kill_disable", "use `oom_score_adj`"),
    ("pid", OWN_NAMESPACE),
    ("post_start", "run the command in the image's entrypoint"),
    ("pre_stop", "handle the stop signal"),
    ("pull_policy", "nodes pull the images that they lack"),
    ("pull_refresh_after", "nodes pull the images that they lack"),
    ("runtime", "the cluster has one runtime; ask for a GPU with `gpus`"),
    ("storage_opt", "use a volume"),
    ("userns_mode", OWN_NAMESPACE),
    ("uts", OWN_NAMESPACE),
];

/// Values of those fields that ask for what happens anyway, and so need no notice.
const FULFILLED: [(&str, &str); 6] = [
    ("ipc", "private"),
    ("isolation", "default"),
    ("oom_kill_disable", "false"),
    ("pull_policy", "always"),
    ("runtime", "runc"),
    ("userns_mode", "host"),
];

/// The objects that services can use.
pub(crate) struct DeclaredObjects {
    pub networks: BTreeMap<String, DeclaredObject>,
    pub volumes: BTreeMap<String, DeclaredVolume>,
    pub secrets: BTreeMap<String, DeclaredObject>,
    pub configs: BTreeMap<String, DeclaredObject>,
    /// Further names of services in their networks.
    pub aliases: BTreeMap<String, BTreeSet<String>>,
}

/// What a service waits for before it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyCondition {
    /// The other service exists.
    Started,
    /// All its tasks run, and are healthy if they have a health check.
    Healthy,
    /// All its tasks have ended without an error.
    Completed,
}

/// A service that another one needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceDependency {
    pub service: String,
    pub condition: DependencyCondition,
    /// Whether it is an error if the file does not have the other service.
    pub is_required: bool,
    /// Its file, line and path.
    pub place: String,
}

/// A service as a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StackService {
    /// Its name in the file.
    pub name: String,
    pub spec: Value,
    pub dependencies: Vec<ServiceDependency>,
    /// The networks of the file that it uses.
    pub networks: BTreeSet<String>,
    /// How its image is built. What is wrong there matters only to a build.
    pub build: Option<ComposeResult<ServiceBuild>>,
    /// Whether it has `build` and no `image` in a pasted file.
    pub lacks_source: bool,
    /// The relative paths that it binds in the short form, which Compose creates.
    pub directories: Vec<String>,
    /// The requests for the secrets that stand for the project's files that it binds.
    pub bound_files: Vec<Value>,
    /// The project's directories that it binds, by their paths in the container.
    pub copies: BTreeMap<String, CopiedDirectory>,
    /// The port in `expose`, if that has only one.
    pub exposed_port: Option<u16>,
    pub lifetime: Lifetime,
    /// The service whose network it shares.
    pub host: Option<ServiceDependency>,
    /// What `x-pre_deploy` changes in the container.
    pub pre_deploy: Option<JsonMembers>,
    /// The values that the specification leaves out, by the names of their variables.
    pub variables: BTreeMap<String, String>,
}

impl StackService {
    pub(crate) fn routes(&self) -> Vec<LabelRoute> {
        let label = self.spec["Labels"][LABEL_ROUTES].as_str();
        label.and_then(|label| ingress_label::parse(label).ok()).unwrap_or_default()
    }

    pub(crate) fn set_image(&mut self, image: &str) {
        self.spec["Labels"][IMAGE_LABEL] = json!(image);
        self.spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image);
    }
}

/// The specification while it is built.
#[derive(Default)]
struct ServiceDraft {
    /// Labels of the service.
    labels: BTreeMap<String, String>,
    container: JsonMembers,
    mounts: Vec<Value>,
    directories: Vec<String>,
    bound_files: Vec<Value>,
    copies: BTreeMap<String, CopiedDirectory>,
    host: Option<ServiceDependency>,
    task: JsonMembers,
    endpoint: JsonMembers,
    service: JsonMembers,
    networks: BTreeSet<String>,
}

/// The parts of the project that the translation of a service needs.
struct ServiceContext<'c> {
    name: &'c str,
    scope: &'c ProjectScope<'c>,
    objects: &'c DeclaredObjects,
    notices: &'c mut Vec<String>,
    hidden: hidden::HiddenValues,
}

/// Translates a service, and checks that the API takes it.
pub(crate) fn translate(
    field: &ComposeField<'_>,
    name: &str,
    scope: &ProjectScope<'_>,
    objects: &DeclaredObjects,
    notices: &mut Vec<String>,
) -> ComposeResult<StackService> {
    let service = read(field, name, scope, objects, notices)?;
    refusals::check(field, &request(service.spec.clone()), |field| {
        read(field, name, scope, objects, &mut Vec::new()).map(|service| request(service.spec))
    })?;
    Ok(service)
}

fn request(spec: Value) -> CreateRequests {
    CreateRequests { services: vec![spec], ..CreateRequests::default() }
}

/// Reads the name of an image.
fn read_image(field: &ComposeField<'_>) -> ComposeResult<String> {
    let image = field.text()?;
    let spec = json!({"Name": "a", "TaskTemplate": {"ContainerSpec": {"Image": image}}});
    if refusal(&request(spec)).is_none() {
        return Ok(image);
    }
    let why = "is not NAME[:TAG] with a name in lower case; check the variables in it";
    Err(field.error(format!("{image:?} {why}")))
}

/// Refuses the fields that must not be ignored, and drops those whose values hold anyway.
fn take_unsupported(fields: &mut FieldReader<'_>) -> ComposeResult<()> {
    for (name, advice) in REFUSED {
        if let Some(field) = fields.take(name) {
            return Err(field.error(format!("is not supported: {advice}")));
        }
    }
    FULFILLED.iter().for_each(|(name, value)| fields.skip_value(name, value));
    Ok(())
}

fn read(
    field: &ComposeField<'_>,
    name: &str,
    scope: &ProjectScope<'_>,
    objects: &DeclaredObjects,
    notices: &mut Vec<String>,
) -> ComposeResult<StackService> {
    let mut fields = field.reader()?;
    take_unsupported(&mut fields)?;
    let image = fields.take_filled("image").as_ref().map(read_image).transpose()?;
    let build = fields.take("build");
    let lacks_source = scope.loader.is_pasted && image.is_none();
    // Compose gives this name to what it builds.
    let built = || build.as_ref().map(|_| format!("{}-{name}", scope.name).to_lowercase());
    let image = image.or_else(built);
    if let Some((build, image)) =
        build.as_ref().zip(image.as_ref()).filter(|_| scope.loader.is_pasted)
    {
        notices.push(build.message(format!("the service runs the image {image}; {NO_SOURCE}")));
    }

    let hidden = hidden::HiddenValues::new(scope.hides_variables());
    let mut context = ServiceContext { name, scope, objects, notices, hidden };
    let build =
        build.filter(|_| !scope.loader.is_pasted).map(|field| build::read(&field, &context));
    let mut draft = ServiceDraft::default();
    program::read(&mut fields, &mut context, &mut draft)?;
    security::read(&mut fields, &mut draft)?;
    hardware::read_gpus(&mut fields, &mut draft)?;
    mounts::read(&mut fields, &mut context, &mut draft)?;
    reach::read(&mut fields, &mut context, &mut draft)?;
    deploy::read(&mut fields, &mut context, &mut draft)?;
    x_ports::read(&mut fields, &mut context, &mut draft)?;
    let exposed_port = fields.take("expose").as_ref().and_then(ports::only_exposed);
    let pre_deploy = program::read_pre_deploy(&mut fields, &mut context)?;
    let dependencies = read_dependencies(&mut fields, context.notices)?;
    // These fields were read before.
    for known in ["container_name", "links", "profiles"] {
        fields.take(known);
    }
    fields.finish(WITHOUT_EFFECT, context.notices)?;
    let variables = context.hidden.values;
    let image = image.ok_or_else(|| field.error("needs the field `image`"))?;
    put(&mut draft.container, "Image", image.as_str());
    let spec = draft.finish(scope, name, image);
    let ServiceDraft { networks, directories, bound_files, copies, host, .. } = draft;
    Ok(StackService {
        name: name.to_owned(),
        spec,
        dependencies,
        networks,
        build,
        lacks_source,
        directories,
        bound_files,
        copies,
        exposed_port,
        lifetime: Lifetime::Lasting,
        host,
        pre_deploy,
        variables,
    })
}

impl ServiceDraft {
    /// The specification.
    fn finish(&mut self, scope: &ProjectScope<'_>, name: &str, image: String) -> Value {
        let mut spec = std::mem::take(&mut self.service);
        let mut task = std::mem::take(&mut self.task);
        let mut container = std::mem::take(&mut self.container);
        let mut labels = std::mem::take(&mut self.labels);
        labels.insert(IMAGE_LABEL.to_owned(), image);
        put(&mut container, "Mounts", std::mem::take(&mut self.mounts));
        task.insert("ContainerSpec".to_owned(), Value::Object(container));
        put(&mut spec, "EndpointSpec", std::mem::take(&mut self.endpoint));
        let full_name = dns_name(&scope.scoped(name));
        if full_name != scope.scoped(name) {
            labels.insert(SERVICE_LABEL.to_owned(), name.to_owned());
        }
        spec.insert("Name".to_owned(), json!(full_name));
        spec.insert("Labels".to_owned(), scope.labels(labels));
        spec.insert("TaskTemplate".to_owned(), Value::Object(task));
        Value::Object(spec)
    }
}

/// Reads `depends_on`.
fn read_dependencies(
    fields: &mut FieldReader<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<ServiceDependency>> {
    let Some(field) = fields.take("depends_on") else { return Ok(Vec::new()) };
    if field.node.map().is_none() {
        let names = field.texts()?.into_iter();
        let condition = DependencyCondition::Started;
        let started = |service| ServiceDependency {
            service,
            condition,
            is_required: true,
            place: field.place(),
        };
        return Ok(names.map(started).collect());
    }
    let mut dependencies = Vec::new();
    for (service, field) in field.entries()? {
        let mut fields = field.reader()?;
        let condition = match fields.take("condition") {
            None => DependencyCondition::Started,
            Some(condition) => match condition.text()?.as_str() {
                "service_started" => DependencyCondition::Started,
                "service_healthy" => DependencyCondition::Healthy,
                "service_completed_successfully" => DependencyCondition::Completed,
                _ => {
                    let known = "service_started, service_healthy, service_completed_successfully";
                    return Err(condition.error(format!("must be one of {known}")));
                }
            },
        };
        let is_required = fields.read("required", ComposeField::flag)?.unwrap_or(true);
        if let Some(restart) = fields.take("restart")
            && restart.flag()?
        {
            let why = "has no effect: `docker service update --force` restarts a service";
            notices.push(restart.message(why));
        }
        fields.finish(&[], notices)?;
        dependencies.push(ServiceDependency {
            service: service.to_owned(),
            condition,
            is_required,
            place: field.place(),
        });
    }
    Ok(dependencies)
}
