//! The images that are built for services.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use pontoon_model::docker::DockerPlatform;
use pontoon_recipe::BuildInputs;
use pontoon_stack_types::{StackVersion, VARIABLE_COMMIT};

use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::service::{BuildSource, ServiceBuild, StackService};

/// An image to build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageBuild {
    pub service: String,
    pub image: String,
    /// It has no [`BuildSource::Service`].
    pub build: ServiceBuild,
    pub inputs: BuildInputs,
    /// The files that have variables or secrets of any service.
    pub private_files: BTreeSet<PathBuf>,
    /// For an app with only workers, what a generated Dockerfile runs instead of a web server.
    pub worker_command: Option<String>,
    /// Whether a command runs before one of the project's services starts, as migrations do.
    pub has_pre_deploy: bool,
}

impl ImageBuild {
    /// The paths of the private files that are in the build's context.
    #[must_use]
    pub fn private_paths(&self) -> Vec<String> {
        let context = &self.build.context;
        let inside = self.private_files.iter().flat_map(|path| path.strip_prefix(context));
        inside.map(|path| path.display().to_string()).collect()
    }
}

fn inputs_of(service: &StackService) -> BuildInputs {
    let config = &service.spec.container.config;
    let variables = config.env.iter().filter_map(|line| line.split_once('='));
    let volumes = config.mounts.iter().filter(|mount| mount.is_volume());
    let kept = config.mounts.iter().filter(|it| !it.read_only && (it.is_volume() || it.is_bind()));
    let published = match &service.spec.endpoint.ports[..] {
        [only] => Some(only.target_port),
        _ => None,
    };
    let routed = service.spec.routes.first().map(|route| route.port);
    BuildInputs {
        port: routed.or(published).or(service.exposed_port),
        volumes: volumes.map(|mount| mount.target.clone()).collect(),
        mounts: kept.map(|mount| mount.target.clone()).collect(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }
}

/// Tells the program its commit, unless the file sets that variable.
fn set_commit(service: &mut StackService, commit: &str) {
    let is_id = !commit.is_empty() && commit.chars().all(|digit| digit.is_ascii_hexdigit());
    let lines = &mut service.spec.container.config.env;
    let mut names = lines.iter().filter_map(|line| line.split('=').next());
    let is_set = names.any(|name| name == VARIABLE_COMMIT)
        || service.variables.contains_key(VARIABLE_COMMIT);

    if is_id && !is_set {
        lines.push(format!("{VARIABLE_COMMIT}={commit}"));
    }
}

impl App {
    /// All images to build, each after those that it uses.
    ///
    /// # Errors
    /// If the field `build` of one of them is invalid.
    pub fn all_builds(&self) -> Result<Vec<ImageBuild>, ComposeError> {
        let mut builds = Vec::new();
        for service in self.containers() {
            self.add_build(service, &mut builds, self.declared.len())?;
        }
        Ok(builds)
    }

    /// The images of the services that are not built.
    #[must_use]
    pub fn pulled_images(&self) -> Vec<String> {
        let pulled = self.containers().filter(|service| service.build.is_none());
        pulled.map(|service| service.image().to_owned()).collect()
    }

    /// Lets the services of a kept stack run their builds, on nodes of that architecture.
    pub(crate) fn use_builds(&mut self, version: &StackVersion) -> ComposeResult<()> {
        let all = self.services.iter_mut().chain(&mut self.sidecars);
        for service in all.filter(|service| service.build.is_some()) {
            let (_, built) = version.build_of(&service.name).ok_or_else(|| {
                let name = &service.name;
                ComposeError::new(format!(
                    "the service {name} has no image yet; `pontoon deploy` builds it"
                ))
            })?;
            service.set_image(&built.image);
            set_commit(service, &built.commit);

            let platforms = &mut service.spec.placement.platforms;
            if platforms.is_empty() {
                let architecture = built.architecture.clone();
                platforms.push(DockerPlatform { architecture, os: "linux".to_owned() });
            }
        }
        Ok(())
    }

    /// Lets services run the images that they have run before, whatever their tags name now.
    pub(crate) fn use_images(&mut self, images: &BTreeMap<String, String>) {
        for service in self.services.iter_mut().chain(&mut self.sidecars) {
            if let Some(image) = images.get(&service.name) {
                // The label keeps the name that the file has.
                service.spec.container.config.image.clone_from(image);
            }
        }
    }

    fn add_build(
        &self,
        service: &StackService,
        builds: &mut Vec<ImageBuild>,
        depth_left: usize,
    ) -> ComposeResult<()> {
        let error = |why: String| self.error("service", &self.full_name(&service.name), why);
        let is_added = builds.iter().any(|known| known.service == service.name);
        let Some(mut build) = service.build.clone().filter(|_| !is_added).transpose()? else {
            return Ok(());
        };
        let depth_left = depth_left
            .checked_sub(1)
            .ok_or_else(|| error("builds use each other's images".to_owned()))?;

        for source in build.contexts.values_mut() {
            let BuildSource::Service(name) = source else { continue };
            let other = self.containers().find(|other| other.name == *name);
            let other = other.ok_or_else(|| {
                error(format!("its build uses the service {name}, which is not active"))
            })?;

            self.add_build(other, builds, depth_left)?;
            *source = BuildSource::Image(other.image().to_owned());
        }

        let private_files = self.private_files.clone();
        let has_pre_deploy = self.containers().any(|other| {
            (other.dockerfile == service.dockerfile || other.image() == service.image())
                && (other.pre_deploy.is_some() || !other.pre_start.is_empty())
        });
        builds.push(ImageBuild {
            service: service.name.clone(),
            image: service.image().to_owned(),
            build,
            inputs: inputs_of(service),
            worker_command: None,
            has_pre_deploy,
            private_files,
        });
        Ok(())
    }
}
