//! The registry logins of the user who has asked to deploy a commit.
//!
//! A client doesn't see the commit, so it can't offer its login for the commit's repositories. The
//! logins that were copied from that user serve this one commit instead, and are then stored for
//! the repositories that it uses. A later push, or another user, only gets those.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_compose::load_kept;
use pontoon_image::{ImageReference, Keychain, RegistryCredentials};
use pontoon_model::registry_logins::{RegistryLogin, RegistryLogins};
use pontoon_model::stack::ANNOTATION_CHANGED_BY;
use pontoon_model::status::Status;
use pontoon_services::logins::{LoginSecret, rules};
use pontoon_stack_types::{Stack, StackVersion};

use super::is_answered;
use crate::apply::handle::StackHandle;
use crate::shared::blocking::off_runtime;

/// By host.
#[derive(Default)]
pub(super) struct RequesterLogins(BTreeMap<String, RegistryLogin>);

impl RequesterLogins {
    /// Empty unless this is the first attempt for a request. After that, the stack's last writer
    /// may be someone else.
    pub(super) fn of(handle: &StackHandle, stack: &Stack) -> Self {
        let is_new = stack.spec.git.as_ref().is_some_and(|git| !is_answered(stack, git));
        let annotations = stack.metadata.annotations.as_ref();
        let user = annotations.and_then(|all| all.get(ANNOTATION_CHANGED_BY));
        let Some(user) = user.filter(|_| is_new && stack.preview().is_none()) else {
            return Self::default();
        };
        let secret = LoginSecret::for_copied(handle.objects());
        let secret = secret.cached(&handle.host.view.read(), &handle.name.namespace);
        Self(rules::copied_from(&RegistryLogins::of(&secret.unwrap_or_default()), user))
    }

    pub(super) fn keychain(&self) -> Keychain {
        let mut keychain = Keychain::default();
        for (host, RegistryLogin { username, password, .. }) in &self.0 {
            let (username, password) = (username.clone(), password.clone());
            keychain.add(host, RegistryCredentials { username, password });
        }
        keychain
    }

    /// Stores the logins for those of a version's repositories that have none.
    pub(super) async fn store_for(
        &self,
        handle: &StackHandle,
        version: &StackVersion,
    ) -> Result<(), Status> {
        if self.0.is_empty() {
            return Ok(());
        }
        let repositories = repositories(handle, version).await;
        let (objects, namespace) = (handle.objects(), handle.name.namespace.as_str());
        let chosen = LoginSecret::Chosen.read(objects, namespace).await?;

        let add = |logins: &mut RegistryLogins| {
            for repository in &repositories {
                if let Some(login) = self.0.get(rules::host_of(repository))
                    && !logins.auths.contains_key(repository)
                    && !rules::has_chosen_for(&chosen, repository)
                {
                    rules::store_copied(logins, repository, login)?;
                }
            }
            Ok(())
        };
        let written = LoginSecret::for_copied(objects).change(objects, namespace, add).await?;
        if let Some(written) = written {
            // The lookup of the images follows at once.
            handle.host.view.apply_written(written);
        }
        Ok(())
    }
}

/// The repositories of a version's images and base images.
async fn repositories(handle: &StackHandle, version: &StackVersion) -> BTreeSet<String> {
    let (name, kept) = (handle.name.clone(), version.clone());
    let load = move || Ok(load_kept(&name, &kept).map_err(|why| why.to_string())?.pulled_images());
    // The plan reports a version that can't be read.
    let pulled = off_runtime(load).await.unwrap_or_default();

    let bases = version.builds.values().flat_map(|build| build.base_images.keys());
    let images = pulled.iter().chain(bases).filter_map(|it| it.parse::<ImageReference>().ok());
    let default = &handle.host.reader.names.default_registry;
    images.map(|image| image.fully_qualified(default).name()).collect()
}
