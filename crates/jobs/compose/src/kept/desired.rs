//! The objects of a version, as types. Pure: the same version gives the same objects on any manager.

mod written;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::{new_metadata, object_name};
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_docker_types::{content_manifest, network_manifest};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use serde_json::{Value, json};

use super::prepare::{salted_name, steps_of};
use super::{directories, former, notices};
use crate::app::App;
use crate::databases::DatabaseService;
use crate::error::{ComposeError, ComposeResult, plain_message};
use crate::lifetime::Lifetime;
use crate::objects::STACK_LABEL;
use crate::semantics::ProjectPath;
use crate::service::{PullPolicy, ServiceDependency, ServicePlaces, StackService};
use crate::sidecars;
use crate::subnets::NetworkDemand;

/// What the objects depend on besides the version.
#[derive(Clone, Debug, Default)]
pub struct DeploymentInputs {
    /// Keeps those who can read the name of a secret from guessing its content.
    pub salt: String,
    /// For the size of networks with global services.
    pub nodes: u64,
    /// The number of the deployment, in which each step and job runs once.
    pub number: u32,
    /// If the version has run before: the images that it had. It then runs no job.
    pub former_images: Option<BTreeMap<String, String>>,
}

/// What a version wants to exist.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredStack {
    pub name: StackName,
    /// The options in the files that have no effect, or another one.
    pub notices: Vec<String>,
    /// Its own networks, secrets and configs.
    pub objects: Vec<DesiredObject>,
    /// Each comes after those that it depends on.
    pub services: Vec<DesiredService>,
    /// The jobs that run before the services are replaced.
    pub steps: Vec<DesiredService>,
    /// The names in Docker of all services in the files, also of those whose profiles are off, and
    /// of the databases' second seats.
    pub declared: BTreeSet<String>,
    pub is_preview: bool,
    /// Whether the version has run before.
    pub is_rollback: bool,
    pub project_paths: Vec<ProjectPath>,
    /// By the name in the file of each service and sidecar, including jobs that are left out.
    pub pull_policies: BTreeMap<String, PullPolicy>,
    /// The services that are databases, without their copies.
    pub databases: Vec<DatabaseService>,
    /// The form that running services may keep. Whatever changes the services must change both
    /// forms, until a deployment has chosen between them.
    pub former: Option<Box<Self>>,
    /// What each service lacks in the former form, by its name in the file.
    pub deferred: BTreeMap<String, Vec<&'static str>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DesiredObject {
    pub kind: ReferenceKind,
    /// The name in Docker.
    pub name: String,
    pub manifest: Value,
    /// Its file, line and path.
    pub place: String,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DesiredService {
    /// The name in the file. A step has that of its service.
    pub name: String,
    pub spec: AppService,
    /// The names in the file of the sidecars, in the order of their containers.
    pub sidecars: Vec<String>,
    pub dependencies: Vec<ServiceDependency>,
    pub lifetime: Lifetime,
    pub place: ServicePlaces,
}

impl DesiredService {
    /// Whether it runs to its end once, as a migration does.
    #[must_use]
    pub fn runs_once(&self) -> bool {
        self.spec.marks.deployment.is_some()
    }

    /// The image of each container, by its name in the file.
    #[must_use]
    pub fn images(&self) -> Vec<(String, String)> {
        let names = std::iter::once(&self.name).chain(&self.sidecars).cloned();
        names.zip(self.spec.configs().map(|config| config.image.clone())).collect()
    }
}

impl DesiredStack {
    /// # Errors
    /// If the files are invalid, or a service lacks its build.
    pub fn of(
        name: &StackName,
        version: &StackVersion,
        inputs: &DeploymentInputs,
    ) -> Result<Self, ComposeError> {
        Self::render(App::resolve(name, version)?, name, version, inputs)
    }

    /// The objects of the app that this version resolves to.
    ///
    /// # Errors
    /// If a domain leads to no service, or a network has a reserved name.
    pub fn render(
        mut app: App,
        name: &StackName,
        version: &StackVersion,
        inputs: &DeploymentInputs,
    ) -> Result<Self, ComposeError> {
        let mut reverted = app.clone();
        let mut deferred = former::revert(&mut reverted);
        for service in former::changed_by(written::hide, &mut app) {
            deferred.entry(service).or_default().push("Secrets for its environment and configs");
        }
        let mut desired = Self::render_form(app, name, version, inputs)?;
        desired.former = Some(Box::new(Self::render_form(reverted, name, version, inputs)?));
        desired.deferred = deferred;
        for compose in desired.services.iter_mut().flat_map(|it| &mut it.spec.container.compose) {
            compose.revision = ComposeSettings::REVISION;
        }
        Ok(desired)
    }

    /// Changes the stack, and also its former form.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn change_forms<T, E>(
        &mut self,
        mut change: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = change(self)?;
        if let Some(former) = &mut self.former {
            change(former)?;
        }
        Ok(result)
    }

    fn render_form(
        app: App,
        name: &StackName,
        version: &StackVersion,
        inputs: &DeploymentInputs,
    ) -> Result<Self, ComposeError> {
        let mut stack = app.completed(name, version)?;
        stack.apply_controls(&version.controls);
        check_variables(&stack)?;
        let mut objects = name_variables(&mut stack, name, &inputs.salt);
        objects.extend(directories::name_all(&mut stack, name, &inputs.salt));
        let seats = stack.databases.iter().filter_map(|database| database.standby.as_ref());
        objects.extend(seats.map(|seat| seat.secret(name)));
        stack.name_by_content(&inputs.salt);
        let pull_policies =
            stack.containers().map(|it| (it.name.clone(), it.pull_policy)).collect();
        match &inputs.former_images {
            None => stack.mark_jobs(inputs.number),
            Some(images) => {
                stack.use_images(&stack.reusable_images(images, &version.controls));
                stack.leave_out_jobs();
            }
        }

        let mut notices = std::mem::take(&mut stack.notices);
        objects.extend(own_objects(&stack, inputs.nodes, &mut notices)?);
        for object in &mut objects {
            object.manifest["metadata"]["namespace"] = json!(name.namespace);
        }

        let services =
            Vec::from_iter(stack.services.iter().map(|service| with_sidecars(&stack, service)));
        let own_steps = |service: &StackService| {
            let named = |step: &StackService| DesiredService {
                name: service.name.clone(),
                ..with_sidecars(&stack, step)
            };
            Vec::from_iter(steps_of(&stack, service, inputs.number).iter().map(named))
        };
        let steps = stack.services.iter().filter(|_| inputs.former_images.is_none());
        let steps = steps.flat_map(own_steps).collect();
        notices.extend(notices::about(version, &services));
        let declared = stack.declared.iter().filter(|service| !stack.is_sidecar(service));
        let declared = declared.map(|service| stack.full_name(service)).collect();
        Ok(Self {
            name: name.clone(),
            notices,
            objects,
            services,
            steps,
            declared,
            is_preview: version.preview.is_some(),
            is_rollback: inputs.former_images.is_some(),
            project_paths: stack.project_paths,
            pull_policies,
            databases: stack.databases,
            former: None,
            deferred: BTreeMap::new(),
        })
    }

    /// Whether an object of this kind and name in Kubernetes is one of its own.
    #[must_use]
    pub fn has_object(&self, kind: ReferenceKind, name: &str) -> bool {
        self.objects.iter().any(|object| object.kind == kind && object.object_name() == name)
    }
}

impl DesiredObject {
    /// The name in Kubernetes.
    #[must_use]
    pub fn object_name(&self) -> &str {
        self.manifest["metadata"]["name"].as_str().unwrap_or_default()
    }
}

/// A variable that no container can start with must fail the plan, or the stack would keep it.
fn check_variables(stack: &App) -> ComposeResult<()> {
    /// The kernel's limit for `NAME=VALUE` with its final NUL.
    const BYTES_MAX: usize = 128 << 10;
    for service in stack.services.iter().chain(&stack.sidecars) {
        let mut variables = service.variables.iter();
        if let Some((name, _)) =
            variables.find(|(it, value)| it.len() + value.len() + 2 > BYTES_MAX)
        {
            return Err(ComposeError::new(format!(
                "the environment variable {name} of {} is longer than the kernel's limit of 128 \
                 KiB; put the value in a file or a secret instead",
                service.name
            )));
        }
    }
    Ok(())
}

/// Makes a Secret of each container's variables. Its name depends on its content, so that a new
/// value replaces only the tasks that have it.
fn name_variables(stack: &mut App, name: &StackName, salt: &str) -> Vec<DesiredObject> {
    let labels = [(STACK_LABEL.to_owned(), name.label())].into();
    let mut secrets = Vec::new();
    for service in stack.services.iter_mut().chain(&mut stack.sidecars) {
        if service.variables.is_empty() {
            continue;
        }
        let values = json!(service.variables);
        let name =
            salted_name(&format!("{}_{}-variables", stack.name, service.name), salt, &values);
        service.spec.container.variables_secret = Some(object_name(&name));

        let metadata = new_metadata(&name, &labels);
        let manifest = json!({"metadata": metadata, "immutable": true, "stringData": values});
        let place = format!("the variables of {}", service.name);
        secrets.push(DesiredObject { kind: ReferenceKind::Secret, name, manifest, place });
    }
    secrets
}

fn own_objects(
    stack: &App,
    nodes: u64,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<DesiredObject>> {
    let mut manifests = Vec::new();
    for request in &stack.networks {
        let name = &request.name;
        if builtin::is_reserved(name) {
            let why = format!(
                "the network {name} already exists; to use it, set `external: true` in the \
                 Compose file"
            );
            return Err(stack.error("network", name, why));
        }

        let demand = NetworkDemand::of(&stack.services, request, nodes);
        notices.extend(demand.shortage(request).map(|why| stack.message("network", name, why)));
        manifests.push((ReferenceKind::Network, name, network_manifest(&demand.sized(request))));
    }
    for (kind, content) in stack.contents() {
        manifests.push((kind, &content.name, content_manifest(kind, &content.request())));
    }

    let mut objects = Vec::new();
    for (kind, name, manifest) in manifests {
        let manifest = manifest.map_err(|why| ComposeError::new(plain_message(&why.message)))?;
        let place = stack.place(kind.name(), name);
        objects.push(DesiredObject { kind, name: name.clone(), manifest, place });
    }
    Ok(objects)
}

fn with_sidecars(stack: &App, service: &StackService) -> DesiredService {
    let sidecars = sidecars::of(service, &stack.sidecars);
    DesiredService {
        name: service.name.clone(),
        spec: sidecars::spec_with(service, &stack.sidecars),
        sidecars: sidecars.map(|sidecar| sidecar.name.clone()).collect(),
        dependencies: service.dependencies.clone(),
        lifetime: service.lifetime,
        place: service.place.clone(),
    }
}

#[cfg(test)]
mod tests;
