//! Reads projects as a guest's input: off the runtime's threads, and a few at a time.

use std::sync::Arc;

use pontoon_compose::{App, DeploymentInputs, DesiredStack};
use pontoon_manager::view::View;
use pontoon_model::grant::Grants;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::stack::{Semantics, Stack, StackName, StackVersion};

use crate::blocking::off_runtime;
use crate::databases::attachment_grant;
use crate::isolation::{check_needs, isolate};
use crate::needs::{self, ImageNames, Scope};
use crate::version::stop;

/// Why a new stack cannot have Compose semantics.
#[derive(Debug, thiserror::Error)]
pub enum NeedsSwarm {
    /// They may be writing to the paths that would be copied to volumes.
    #[error(
        "the stack has running Swarm services, which can't switch to Compose semantics; remove \
         those services first"
    )]
    RunningServices,
}

/// Finds the objects of versions, and the grants that they need. Cheap to clone.
#[derive(Clone)]
pub struct StackReader {
    pub view: Arc<View>,
    pub names: ImageNames,
}

impl StackReader {
    /// Checks that a new stack can have Compose semantics.
    ///
    /// # Errors
    /// Why it gets Swarm semantics instead.
    pub fn check_compose(&self, name: &StackName) -> Result<(), NeedsSwarm> {
        let cache = self.view.read();
        // The databases that were added before the first deploy have these semantics already.
        let has_them = cache.get::<Stack>(Some(&name.namespace), &name.name).is_some_and(|stack| {
            let version = &stack.spec.version;
            version.has_only_databases() && version.semantics == Semantics::Compose
        });
        if !has_them && needs::workloads_of(name, &cache).next().is_some() {
            return Err(NeedsSwarm::RunningServices);
        }
        Ok(())
    }

    /// False in a rehearsal that does not allow Git.
    #[must_use]
    pub fn may_fetch(&self) -> bool {
        !Outlet::Git.is_closed(self.view.read().setting_annotations())
    }

    /// The app to store with a deployment. It is empty for invalid files, which that one reports.
    pub(crate) async fn store(name: &StackName, version: &StackVersion) -> String {
        let (name, version) = (name.clone(), version.clone());
        let store = move || App::store(&name, &version).map_err(|why| why.to_string());
        off_runtime(store).await.unwrap_or_default()
    }

    pub(crate) async fn desired(
        name: &StackName,
        version: &StackVersion,
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        Self::render(name, version, "", inputs).await
    }

    /// Renders a stored app, or reads the files of the version if that is empty.
    pub(crate) async fn render(
        name: &StackName,
        version: &StackVersion,
        stored_app: &str,
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        let (name, version, stored_app) = (name.clone(), version.clone(), stored_app.to_owned());
        off_runtime(move || {
            let desired = match App::from_stored(&stored_app, &version) {
                Some(app) if inputs.hides_variables => {
                    DesiredStack::render(app, &name, &version, &inputs)
                }
                _ => DesiredStack::of(&name, &version, &inputs),
            };
            let mut desired = desired.map_err(|why| why.to_string())?;
            desired.change_forms(|form| {
                if let Some(preview) = &version.preview {
                    isolate(form, preview)?;
                }
                if version.stopped {
                    stop(form);
                }
                Ok::<(), String>(())
            })?;
            Ok(desired)
        })
        .await
    }

    /// The grants that a version needs.
    ///
    /// # Errors
    /// If its files are invalid, or it is a preview that needs more than its sites.
    pub async fn needs(&self, name: &StackName, version: &StackVersion) -> Result<Grants, String> {
        let inputs = DeploymentInputs { hides_variables: true, ..DeploymentInputs::default() };
        let mut needs =
            self.needs_of(Arc::new(Self::desired(name, version, inputs).await?)).await?;
        let attached = version.controls.attached.values().filter(|_| version.preview.is_none());
        needs.extend(attached.map(|it| attachment_grant(&it.stack, &it.service)));
        Ok(needs)
    }

    pub(crate) async fn needs_of(&self, desired: Arc<DesiredStack>) -> Result<Grants, String> {
        let Self { view, names } = self.clone();
        off_runtime(move || {
            let scope = Scope::new(&desired, names, &view.read());
            // The view is locked for one service at a time.
            let services = desired.services.iter().chain(&desired.steps);
            let needs: Grants =
                services.flat_map(|service| scope.of_service(service, &view.read())).collect();
            if desired.is_preview {
                check_needs(&needs)?;
            }
            Ok(needs)
        })
        .await
    }

    /// The grants that a new stack needs to take over the services that have its name.
    #[must_use]
    pub fn takeover_needs(&self, name: &StackName) -> Grants {
        needs::of_takeover(name, &self.view.read())
    }

    /// The grants that the services of a stack need as they are now.
    pub async fn needs_of_existing(&self, name: &StackName) -> Grants {
        let (Self { view, names }, name) = (self.clone(), name.clone());
        let needs = off_runtime(move || Ok(needs::of_existing(&name, names, &view.read()))).await;
        needs.unwrap_or_default()
    }
}
