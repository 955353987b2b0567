//! The typed app, and how the merged files of a project become one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;

use pontoon_docker_types::error::DockerError;
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_docker_types::{content_manifest, network_manifest, service_manifests};
use pontoon_stack_types::FileAccess;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::contents::{AppContent, read_content};
use crate::databases::{DatabaseOverride, DatabaseService};
use crate::env_usage::EnvFileUse;
use crate::error::{ComposeError, ComposeResult, collect_all, plain_message};
use crate::fields::{ComposeField, EXTENSION};
use crate::files::FileLoader;
use crate::names::dns_name;
use crate::networks::{AppNetwork, read_network};
use crate::objects::{DeclaredObject, ProjectScope, read_section, read_volume};
use crate::project::is_active;
use crate::reading::KeptCopy;
use crate::semantics::{self, ProjectPath};
use crate::service::{
    self, DEFAULT_NETWORK, DeclaredObjects, NO_NETWORK, StackService, lone_network,
};
use crate::subnets::NetworkDemand;
use crate::yaml::{YamlNode, YamlValue};
use crate::{lifetime, limits, sidecars};

/// The sections of a file that other modules read, or that have no effect.
const OTHER_SECTIONS: [&str; 3] = ["models", "name", "version"];

/// A project that is ready to be deployed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct App {
    pub name: String,
    /// The options in the files that have no effect, or another one. Each notice has the position
    /// in the file.
    pub notices: Vec<String>,
    /// The paths of the project that are volumes.
    pub project_paths: Vec<ProjectPath>,
    /// The files that services get copies of.
    #[serde(skip)]
    pub(crate) copied_files: BTreeMap<String, FileAccess>,
    #[serde(skip)]
    pub(crate) kept_copies: BTreeSet<KeptCopy>,
    /// Whether its services are plain Swarm services, with read-only copies of all relative paths.
    /// Earlier releases deployed stacks that way. Such a deployment keeps that form in rollbacks
    /// and adjustments, so that those restart nothing else and open no port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_swarm_form: bool,
    pub(crate) networks: Vec<AppNetwork>,
    /// The names of the networks that have to exist already.
    pub(crate) external_networks: Vec<String>,
    pub(crate) secrets: Vec<AppContent>,
    pub(crate) configs: Vec<AppContent>,
    /// Each service comes after those that it depends on.
    pub(crate) services: Vec<StackService>,
    /// The services that run in the tasks of others.
    pub(crate) sidecars: Vec<StackService>,
    /// The names of all services in the files, also of those whose profiles are off.
    pub(crate) declared: BTreeSet<String>,
    /// The file, line and path of each object, by its kind and its name in the cluster.
    pub(crate) places: BTreeMap<String, String>,
    /// The missing env files for which the variables of a kept stack stand in.
    pub(crate) replaced_files: BTreeSet<PathBuf>,
    /// The files from which a kept stack has variables or secrets.
    pub(crate) private_files: BTreeSet<PathBuf>,
    /// The env files that a kept stack has read, relative to its working directory.
    #[serde(skip)]
    pub(crate) env_files: BTreeMap<PathBuf, EnvFileUse>,
    /// What the files change in the added databases, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) database_overrides: BTreeMap<String, DatabaseOverride>,
    /// Empty until [`Self::add_databases`] has applied the stack's controls.
    #[serde(skip)]
    pub(crate) databases: Vec<DatabaseService>,
}

impl App {
    /// The paths of the env files that were read, relative to the working directory.
    #[must_use]
    pub fn env_files(&self) -> Vec<String> {
        self.env_files.keys().map(|path| path.display().to_string()).collect()
    }

    /// The name of a service in the cluster.
    pub(crate) fn full_name(&self, service: &str) -> String {
        dns_name(&format!("{}_{service}", self.name))
    }

    pub(crate) fn is_sidecar(&self, service: &str) -> bool {
        self.sidecars.iter().any(|sidecar| sidecar.name == service)
    }

    /// The services and their sidecars.
    pub(crate) fn containers(&self) -> impl Iterator<Item = &StackService> {
        self.services.iter().chain(&self.sidecars)
    }

    /// A message about the `service`, `network`, `secret` or `config` with this name in the
    /// cluster. It begins with the place in the files.
    pub(crate) fn message(&self, kind: &'static str, name: &str, why: impl Display) -> String {
        format!("{}: {}", self.place(kind, name), plain_message(&why.to_string()))
    }

    /// The place in the files, or else the kind and the name.
    pub(crate) fn place(&self, kind: &'static str, name: &str) -> String {
        let key = format!("{kind} {name}");
        self.places.get(&key).cloned().unwrap_or(key)
    }

    /// An error with such a message.
    pub(crate) fn error(&self, kind: &'static str, name: &str, why: impl Display) -> ComposeError {
        ComposeError::new(self.message(kind, name, why))
    }

    /// The networks, each with enough addresses for a single node.
    pub(crate) fn sized_networks(&self) -> impl Iterator<Item = AppNetwork> {
        self.networks
            .iter()
            .map(|network| NetworkDemand::of(&self.services, network, 1).sized(network))
    }

    /// The secrets, and then the configs.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (ReferenceKind, &AppContent)> {
        let secrets = self.secrets.iter().map(|secret| (ReferenceKind::Secret, secret));
        secrets.chain(self.configs.iter().map(|config| (ReferenceKind::Config, config)))
    }

    /// The Kubernetes objects of the project, as `pontoon compose convert` prints them.
    ///
    /// # Errors
    /// The error of Docker's API, for a request that is invalid or not supported.
    pub fn manifests(&self) -> Result<Vec<Value>, DockerError> {
        let mut objects = Vec::new();
        for network in self.sized_networks() {
            objects.push(network_manifest(&network)?);
        }
        for (kind, content) in self.contents() {
            objects.push(content_manifest(kind, &content.request())?);
        }
        for service in &self.services {
            objects.extend(service_manifests(&sidecars::spec_with(service, &self.sidecars))?);
        }
        Ok(objects)
    }
}

/// Translates the merged files of a project.
pub(crate) fn translate(
    root: &YamlNode,
    name: &str,
    loader: &FileLoader<'_>,
    profiles: &BTreeSet<String>,
) -> ComposeResult<App> {
    let scope = ProjectScope { name, loader };
    let mut notices = Vec::new();
    let mut sections = BTreeMap::new();
    for (name, field) in ComposeField::new("", root).entries()? {
        sections.insert(name, ComposeField::new(name, field.node));
    }
    let services = sections.remove("services");
    let mut objects = declared(&mut sections, root, &scope, &mut notices)?;
    check_sections(&sections)?;
    let Some(services) = services else {
        let why = "the section `services` is missing";
        return Err(ComposeError::new(format!("{}: {why}", root.place)));
    };
    limits::SERVICES.check(loader, &services, services.entries()?.len())?;
    let active = active_services(&services, profiles)?;
    let names = services.entries()?.into_iter().map(|(name, _)| name.to_owned()).collect();
    objects.aliases = aliases(&active)?;
    objects.containers = container_names(&active, name)?;
    add_lone_networks(&active, &scope, &mut objects.networks)?;
    let mut services = translate_services(&active, &scope, &objects, &mut notices)?;
    let placed = semantics::place_binds(&mut services, &scope, &objects, &mut notices)?;
    semantics::reserve_addresses(&mut services, &mut objects.networks)?;
    let bound_files = Vec::from_iter(services.iter().flat_map(|one| one.bound_files.clone()));
    let hidden = objects.configs.extract_if(.., |_, config| config.is_hidden(&scope));
    let hidden = BTreeMap::from_iter(hidden);
    let mut sidecars = sidecars::separate(&mut services, &mut notices)?;
    lifetime::mark_ending(&mut services);
    sidecars::set_restart_policies(&services, &mut sidecars, &mut notices);
    if loader.kept.is_none() {
        services.iter_mut().for_each(|service| lifetime::allow_end(service, &["none"]));
    }
    let used: BTreeSet<&String> = services.iter().flat_map(|service| &service.networks).collect();
    objects.networks.retain(|name, _| used.contains(name));
    let mut places = BTreeMap::new();
    notices.extend(add_places("network", &objects.networks, &mut places));
    let unused_secrets = add_places("secret", &objects.secrets, &mut places);
    // A kept stack lacks the secrets of its builds.
    if loader.kept.is_none() {
        notices.extend(unused_secrets);
    }
    notices.extend(add_places("config", &objects.configs, &mut places));
    for (name, field) in &active {
        places.insert(format!("service {}", dns_name(&scope.scoped(name))), field.place());
    }
    let external = objects.networks.values().filter(|network| network.request.is_none());
    let external_networks = external.map(|network| network.name.clone()).collect();
    Ok(App {
        name: name.to_owned(),
        notices,
        networks: requests(objects.networks),
        external_networks,
        secrets: [requests(objects.secrets), requests(hidden), bound_files].concat(),
        configs: requests(objects.configs),
        services: in_order(services)?,
        sidecars,
        declared: names,
        project_paths: placed.volumes,
        copied_files: placed.copies,
        kept_copies: placed.kept_copies,
        places,
        ..App::default()
    })
}

/// The objects to create.
fn requests<T>(objects: BTreeMap<String, DeclaredObject<T>>) -> Vec<T> {
    objects.into_values().filter_map(|object| object.request).collect()
}

/// Adds the place of each object, and returns a notice for each one that has a problem.
fn add_places<T>(
    kind: &'static str,
    objects: &BTreeMap<String, DeclaredObject<T>>,
    places: &mut BTreeMap<String, String>,
) -> Vec<String> {
    places.extend(objects.values().map(|it| (format!("{kind} {}", it.name), it.place.clone())));
    let problems = objects.values().filter_map(|object| object.problem.as_ref());
    problems.map(|why| format!("{why}; skipping it because no service uses it")).collect()
}

fn translate_services(
    active: &[(&str, ComposeField<'_>)],
    scope: &ProjectScope<'_>,
    objects: &DeclaredObjects,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<StackService>> {
    let mut ports = 0;
    collect_all(active.iter().map(|(name, field)| {
        let service = service::translate(field, name, scope, objects, notices)?;
        ports += service.spec.endpoint.ports.len();
        limits::PORTS.check(scope.loader, field, ports)?;
        Ok(service)
    }))
}

/// Reads the sections with the objects to which services refer.
fn declared(
    sections: &mut BTreeMap<&str, ComposeField<'_>>,
    root: &YamlNode,
    scope: &ProjectScope<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObjects> {
    let mut take = |name: &str| sections.remove(name);
    let mut networks = read_section(scope, take("networks").as_ref(), |name, field| {
        read_network(scope, name, field, notices)
    })?;
    if !networks.contains_key(DEFAULT_NETWORK) {
        let nothing = root.instead(YamlValue::Null);
        let field = ComposeField::new(format!("networks.{DEFAULT_NETWORK}"), &nothing);
        let network = read_network(scope, DEFAULT_NETWORK, &field, notices)?;
        networks.insert(DEFAULT_NETWORK.to_owned(), network);
    }
    let volumes = read_section(scope, take("volumes").as_ref(), |name, field| {
        read_volume(scope, name, field, notices)
    })?;
    let mut contents = |section: &str, kind: ReferenceKind| {
        read_section(scope, take(section).as_ref(), |name, field| {
            read_content(kind, scope, name, field, notices)
        })
    };
    let secrets = contents("secrets", ReferenceKind::Secret)?;
    let configs = contents("configs", ReferenceKind::Config)?;
    Ok(DeclaredObjects {
        networks,
        volumes,
        secrets,
        configs,
        aliases: BTreeMap::new(),
        containers: BTreeMap::new(),
    })
}

/// Declares a network for each service with `network_mode: none`, which Swarm does not have.
fn add_lone_networks(
    services: &[(&str, ComposeField<'_>)],
    scope: &ProjectScope<'_>,
    networks: &mut BTreeMap<String, DeclaredObject<AppNetwork>>,
) -> ComposeResult<()> {
    for (name, field) in services {
        let mode = field.reader()?.take("network_mode");
        let Some(mode) = mode.filter(|mode| mode.node.text() == Some(NO_NETWORK)) else { continue };
        let internal = ("internal".to_owned(), mode.node.instead(YamlValue::Text("true".into())));
        let node = mode.node.instead(YamlValue::Map([internal].into()));
        let (name, field) = (lone_network(name), ComposeField::new(mode.path.as_str(), &node));
        let network = read_network(scope, &name, &field, &mut Vec::new())?;
        if networks.insert(name.clone(), network).is_some() {
            return Err(mode.error(format!(
                "reserves the network name {name}, which your file also uses; rename your network"
            )));
        }
    }
    Ok(())
}

/// Refuses unsupported sections.
fn check_sections(sections: &BTreeMap<&str, ComposeField<'_>>) -> ComposeResult<()> {
    let is_known = |name: &str| OTHER_SECTIONS.contains(&name) || name.starts_with(EXTENSION);
    match sections.iter().find(|(name, _)| !is_known(name)) {
        Some((_, field)) => Err(field.error("is unknown to Compose, or not supported")),
        None => Ok(()),
    }
}

/// The services whose profiles are on.
fn active_services<'n>(
    services: &ComposeField<'n>,
    profiles: &BTreeSet<String>,
) -> ComposeResult<Vec<(&'n str, ComposeField<'n>)>> {
    let mut active = Vec::new();
    for (name, field) in services.entries()? {
        let own = field.reader()?.read("profiles", ComposeField::texts)?.unwrap_or_default();
        if is_active(&own, profiles) {
            active.push((name, field));
        }
    }
    if active.is_empty() {
        return Err(services.error(
            "every service belongs to a disabled profile; enable a profile with --profile",
        ));
    }
    Ok(active)
}

/// Further names of services: the names of their containers, and those that `links` gives them.
fn aliases(
    services: &[(&str, ComposeField<'_>)],
) -> ComposeResult<BTreeMap<String, BTreeSet<String>>> {
    let mut aliases: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, field) in services {
        let mut fields = field.reader()?;
        if let Some(container) = fields.take_filled("container_name") {
            aliases.entry((*name).to_owned()).or_default().insert(container.text()?);
        }
        for link in fields.read("links", ComposeField::texts)?.unwrap_or_default() {
            if let Some((service, alias)) = link.split_once(':') {
                aliases.entry(service.to_owned()).or_default().insert(alias.to_owned());
            }
        }
    }
    Ok(aliases)
}

/// The services by the names that Compose gives to their first containers.
fn container_names(
    services: &[(&str, ComposeField<'_>)],
    project: &str,
) -> ComposeResult<BTreeMap<String, String>> {
    let mut names = BTreeMap::new();
    for (name, field) in services {
        let container = match field.reader()?.take_filled("container_name") {
            Some(chosen) => chosen.text()?,
            None => format!("{project}-{name}-1"),
        };
        names.insert(container, (*name).to_owned());
    }
    Ok(names)
}

/// Sorts the services, so that each comes after those that it depends on.
fn in_order(mut services: Vec<StackService>) -> ComposeResult<Vec<StackService>> {
    let names: BTreeSet<String> = services.iter().map(|service| service.name.clone()).collect();
    for service in &mut services {
        let missing = service.dependencies.iter().find(|needed| !names.contains(&needed.service));
        if let Some(missing) = missing.filter(|missing| missing.is_required) {
            let (place, needed) = (&missing.place, &missing.service);
            return Err(ComposeError::new(format!(
                "{place}: depends on {needed}, which is not declared or belongs to a disabled \
                 profile"
            )));
        }
        service.dependencies.retain(|needed| names.contains(&needed.service));
    }
    let mut ordered: Vec<StackService> = Vec::new();
    let mut done: BTreeSet<String> = BTreeSet::new();
    while !services.is_empty() {
        let is_ready = |service: &StackService| {
            service.dependencies.iter().all(|needed| done.contains(&needed.service))
        };
        let (ready, waiting): (Vec<_>, Vec<_>) = services.into_iter().partition(is_ready);
        if ready.is_empty() {
            let mut unmet = waiting.iter().flat_map(|service| &service.dependencies);
            let unmet = unmet.find(|needed| !done.contains(&needed.service));
            let place = unmet.map_or("", |needed| needed.place.as_str());
            let names: Vec<&str> = waiting.iter().map(|service| service.name.as_str()).collect();
            let why = format!("services depend on each other: {}", names.join(", "));
            return Err(ComposeError::new(format!("{place}: {why}")));
        }
        done.extend(ready.iter().map(|service| service.name.clone()));
        ordered.extend(ready);
        services = waiting;
    }
    Ok(ordered)
}
