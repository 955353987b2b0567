//! Reads a service of a Compose file.

mod build;
mod copies;
mod deploy;
mod environment;
mod hardware;
mod hidden;
mod mounts;
mod places;
mod ports;
mod program;
mod pull_policy;
mod reach;
mod security;
mod x_ports;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use pontoon_docker_types::app::AppService;
use pontoon_docker_types::service_manifests;
use pontoon_image_name::ImageReference;
use serde::{Deserialize, Serialize};

use crate::contents::AppContent;
use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader, FieldsWithoutEffect};
use crate::lifetime::Lifetime;
use crate::names::{SERVICE_LABEL, dns_name};
use crate::networks::AppNetwork;
use crate::objects::{DeclaredObject, DeclaredVolume, ProjectScope};
use crate::semantics::{self, RelativeBind};
pub use build::{BuildSource, ServiceBuild};
pub(crate) use copies::{BOUND_FILE_MODE, CopiedDirectory, CopiedFile};
pub(crate) use deploy::MONITOR;
pub use places::ServicePlaces;
pub(crate) use program::PreDeploy;
pub use pull_policy::PullPolicy;
pub(crate) use reach::{DEFAULT_NETWORK, NO_NETWORK, lone_network};

const NO_SOURCE: &str =
    "a pasted file has no source to build; run `pontoon deploy` in its directory";
const ONLY_FOR_STACKS: &str = "it only applies to stacks, which `pontoon deploy` creates";
const ONLY_WITH_COMPOSE: &str = "Swarm services don't support it";
const NO_TUNING: &str = "use `deploy.resources`";
const OWN_NAMESPACE: &str = "each replica always gets Linux namespaces of its own";

/// Fields without which a service could not do its work, each with what to use instead.
const REFUSED: [(&str, &str); 5] = [
    ("credential_spec", "only Windows has it"),
    ("models", "run the model as a service, and set its address in `environment`"),
    ("provider", "create the provider's resource yourself, and set its address in `environment`"),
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
    ("cpu_shares", ONLY_WITH_COMPOSE),
    ("cpuset", NO_TUNING),
    ("develop", ""),
    ("device_cgroup_rules", "name the devices in `devices`"),
    ("domainname", "put the fully qualified name in `hostname`"),
    ("external_links", ONLY_WITH_COMPOSE),
    ("ipc", OWN_NAMESPACE),
    ("isolation", "only Windows has it"),
    ("mac_address", "the cluster chooses addresses"),
    ("mem_swappiness", "use `memswap_limit`"),
    ("oom_kill_disable", "use `oom_score_adj`"),
    ("pid", OWN_NAMESPACE),
    ("post_start", "run the command in the image's entrypoint"),
    ("pre_stop", "handle the stop signal"),
    ("pull_policy", ONLY_FOR_STACKS),
    ("pull_refresh_after", ONLY_FOR_STACKS),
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
    pub networks: BTreeMap<String, DeclaredObject<AppNetwork>>,
    pub volumes: BTreeMap<String, DeclaredVolume>,
    pub secrets: BTreeMap<String, DeclaredObject<AppContent>>,
    pub configs: BTreeMap<String, DeclaredObject<AppContent>>,
    /// Further names of services in their networks.
    pub aliases: BTreeMap<String, BTreeSet<String>>,
    /// The services by the names of their first containers.
    pub containers: BTreeMap<String, String>,
}

/// What a service waits for before it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DependencyCondition {
    /// The other service exists.
    Started,
    /// All its tasks run, and are healthy if they have a health check.
    Healthy,
    /// All its tasks have ended without an error.
    Completed,
}

/// A service that another one needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceDependency {
    pub service: String,
    pub condition: DependencyCondition,
    /// Whether it is an error if the file does not have the other service.
    pub is_required: bool,
    /// Whether a restart or update of the other service restarts this one.
    #[serde(default)]
    pub restarts: bool,
    /// Its file, line and path.
    pub place: String,
}

/// A service of the file, with what only a stack needs to know about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StackService {
    /// Its name in the file.
    pub name: String,
    pub spec: AppService,
    pub place: ServicePlaces,
    pub dependencies: Vec<ServiceDependency>,
    /// The networks of the file that it uses.
    pub networks: BTreeSet<String>,
    /// How its image is built. What is wrong there matters only to a build.
    #[serde(skip)]
    pub build: Option<ComposeResult<ServiceBuild>>,
    /// The Dockerfile of that build.
    pub dockerfile: Option<PathBuf>,
    /// The secrets that stand for the project's files that it binds.
    #[serde(skip)]
    pub bound_files: Vec<AppContent>,
    /// The project's directories that it binds, by their paths in the container.
    pub copies: BTreeMap<String, CopiedDirectory>,
    /// The port in `expose`, if that has only one.
    pub exposed_port: Option<u16>,
    pub lifetime: Lifetime,
    pub pull_policy: PullPolicy,
    /// Its relative paths, until they have become copies or volumes.
    #[serde(skip)]
    pub binds: Vec<RelativeBind>,
    /// Whether the file has `devices` or a limit of replicas per node, even an empty one.
    pub is_exclusive: bool,
    /// The service whose network it shares.
    pub host: Option<ServiceDependency>,
    /// What each command of `pre_start` changes in the container.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pre_start: Vec<PreDeploy>,
    /// What `x-pre_deploy` changes in the container.
    pub pre_deploy: Option<PreDeploy>,
    /// The values that the specification leaves out, by the names of their variables.
    pub variables: BTreeMap<String, String>,
    /// Whether `pontoon db` has created it, as a database or as a copy of one.
    #[serde(skip)]
    pub is_generated: bool,
}

impl StackService {
    /// The image as the file names it.
    pub(crate) fn image(&self) -> &str {
        self.spec.marks.image.as_deref().unwrap_or_default()
    }

    pub(crate) fn set_image(&mut self, image: &str) {
        self.spec.marks.image = Some(image.to_owned());
        image.clone_into(&mut self.spec.container.config.image);
    }
}

/// The parts of the project that the translation of a service needs.
pub(crate) struct ServiceContext<'c> {
    pub name: &'c str,
    pub scope: &'c ProjectScope<'c>,
    pub objects: &'c DeclaredObjects,
    pub notices: &'c mut Vec<String>,
    pub hidden: hidden::HiddenValues,
}

/// Translates a service, and checks that the API takes it.
pub(crate) fn translate(
    field: &ComposeField<'_>,
    name: &str,
    scope: &ProjectScope<'_>,
    objects: &DeclaredObjects,
    notices: &mut Vec<String>,
) -> ComposeResult<StackService> {
    let mut service = read(field, name, scope, objects, notices)?;
    let rendered = service.spec.validate().and_then(|()| service_manifests(&service.spec));
    rendered.map_err(|error| ComposeError::new(service.place.explain(&error)))?;
    Ok(service)
}

/// Reads the name of an image.
fn read_image(field: &ComposeField<'_>) -> ComposeResult<String> {
    let image = field.text()?;
    if image.parse::<ImageReference>().is_ok() {
        return Ok(image);
    }
    let why = "is not a valid image name (NAME[:TAG], with NAME in lowercase); if the image name \
        uses variables, check their values";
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
    // Compose gives this name to what it builds.
    let built = || build.as_ref().map(|_| format!("{}-{name}", scope.name).to_lowercase());
    let image = image.or_else(built);
    if let Some((build, image)) =
        build.as_ref().zip(image.as_ref()).filter(|_| scope.loader.is_pasted)
    {
        notices.push(build.message(format!("the service runs the image {image}; {NO_SOURCE}")));
    }

    let hidden = hidden::HiddenValues::new(scope.has_values_in_secrets());
    let mut context = ServiceContext { name, scope, objects, notices, hidden };
    let build =
        build.filter(|_| !scope.loader.is_pasted).map(|field| build::read(&field, &context));
    let mut draft = StackService {
        name: name.to_owned(),
        place: ServicePlaces::of(field),
        dockerfile: build.as_ref().and_then(|build| Some(build.as_ref().ok()?.dockerfile.clone())),
        build,
        ..StackService::default()
    };
    draft.spec.container.compose = semantics::read_fields(&mut fields, &mut context)?;
    program::read(&mut fields, &mut context, &mut draft)?;
    security::read(&mut fields, &mut draft)?;
    hardware::read_gpus(&mut fields, &mut draft)?;
    mounts::read(&mut fields, &mut context, &mut draft)?;
    reach::read(&mut fields, &mut context, &mut draft)?;
    deploy::read(&mut fields, &mut context, &mut draft)?;
    x_ports::read(&mut fields, &mut context, &mut draft)?;
    reach::check_guest(field, &mut draft)?;
    draft.exposed_port = fields.take("expose").as_ref().and_then(ports::only_exposed);
    if let Some(compose) = &mut draft.spec.container.compose {
        compose.default_port = draft.exposed_port;
    }
    draft.pre_start = program::read_pre_start(&mut fields, &mut context)?;
    draft.pre_deploy = program::read_pre_deploy(&mut fields, &mut context)?;
    if scope.loader.kept.is_some() {
        draft.pull_policy = pull_policy::read(&mut fields, context.notices);
    }
    draft.dependencies = read_dependencies(&mut fields, &mut context)?;
    // These fields were read before.
    for known in ["container_name", "links", "profiles"] {
        fields.take(known);
    }
    fields.finish(WITHOUT_EFFECT, context.notices)?;
    draft.variables = context.hidden.values;
    draft.set_image(&image.ok_or_else(|| field.error("needs the field `image`"))?);
    draft.spec.name = dns_name(&scope.scoped(name));
    if draft.spec.name != scope.scoped(name) {
        draft.spec.labels.insert(SERVICE_LABEL.to_owned(), name.to_owned());
    }
    draft.spec.labels = scope.labels(draft.spec.labels);
    Ok(draft)
}

/// Reads `depends_on`.
fn read_dependencies(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Vec<ServiceDependency>> {
    let Some(field) = fields.take("depends_on") else { return Ok(Vec::new()) };
    if field.node.map().is_none() {
        let names = field.texts()?.into_iter();
        let condition = DependencyCondition::Started;
        let started = |service| ServiceDependency {
            service,
            condition,
            is_required: true,
            restarts: false,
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
        let mut restarts = false;
        if let Some(restart) = fields.take("restart")
            && restart.flag()?
        {
            restarts = context.scope.loader.has_compose_semantics();
            if !restarts {
                context
                    .notices
                    .push(restart.message(format!("has no effect: {ONLY_WITH_COMPOSE}")));
            }
        }
        fields.finish(&[], context.notices)?;
        dependencies.push(ServiceDependency {
            service: service.to_owned(),
            condition,
            is_required,
            restarts,
            place: field.place(),
        });
    }
    Ok(dependencies)
}
