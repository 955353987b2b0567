//! Reads projects as a guest's input: off the runtime's threads, and a few at a time.

use std::sync::Arc;

use pontoon_compose::{App, DeploymentInputs, DesiredStack};
use pontoon_manager::view::View;
use pontoon_model::grant::Grants;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};

use crate::read::apps::{NextApp, deployed_app};
use crate::read::history;
use crate::read::isolation::{check_needs, isolate};
use crate::read::needs::attachments::attachment_grant;
use crate::read::needs::{self, ImageNames, Scope};
use crate::read::version::stop;
use crate::shared::blocking::off_runtime;

/// Finds the objects of versions, and the grants that they need. Cheap to clone.
#[derive(Clone)]
pub struct StackReader {
    pub view: Arc<View>,
    pub names: ImageNames,
}

impl StackReader {
    /// False in a rehearsal that does not allow Git.
    #[must_use]
    pub fn may_fetch(&self) -> bool {
        !Outlet::Git.is_closed(self.view.read().setting_annotations())
    }

    /// The objects of a version that has no deployment.
    pub(crate) async fn desired(
        name: &StackName,
        version: &StackVersion,
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        let next = NextApp::new(name, version, None, &[]);
        Self::render(name, version, move || next.resolve(), inputs).await
    }

    /// The objects of a deployment.
    pub(crate) async fn deployed(
        name: &StackName,
        deployment: &StackDeployment,
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        let own = deployment.clone();
        Self::render(name, &deployment.spec.version, move || deployed_app(&own), inputs).await
    }

    /// The objects of the deployment that a stack asks for after these.
    pub(crate) async fn next(
        stack: &Stack,
        history: &[StackDeployment],
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        let name = stack.full_name();
        let version = &stack.spec.version;
        let origin = history::origin(stack.spec.rollback_to, version, history);
        let next = NextApp::new(&name, version, origin, history);
        Self::render(&name, version, move || next.resolve(), inputs).await
    }

    async fn render(
        name: &StackName,
        version: &StackVersion,
        app: impl FnOnce() -> Result<App, String> + Send + 'static,
        inputs: DeploymentInputs,
    ) -> Result<DesiredStack, String> {
        let (name, version) = (name.clone(), version.clone());
        off_runtime(move || {
            let desired = DesiredStack::render(app()?, &name, &version, &inputs);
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
        let desired = Self::desired(name, version, DeploymentInputs::default()).await?;
        self.needs_with_attachments(desired, version).await
    }

    /// The grants for the deployment that a stack asks for after these.
    ///
    /// # Errors
    /// As for [`Self::needs`].
    pub async fn needs_of_next(
        &self,
        stack: &Stack,
        history: &[StackDeployment],
    ) -> Result<Grants, String> {
        let desired = Self::next(stack, history, DeploymentInputs::default()).await?;
        self.needs_with_attachments(desired, &stack.spec.version).await
    }

    async fn needs_with_attachments(
        &self,
        desired: DesiredStack,
        version: &StackVersion,
    ) -> Result<Grants, String> {
        let mut needs = self.needs_of(Arc::new(desired)).await?;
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
