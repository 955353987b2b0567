//! Builds the images of a commit on the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildGuest, BuildSummary, LocalBuild};
use pontoon_image::{ImageReference, Keychain};
use pontoon_model::grant::{self, Grants};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_services::logins;
use pontoon_stack_types::{GitStatus, StackVersion};
use tokio::sync::watch;

use crate::apply::handle::StackHandle;
use crate::read::checkout::build_checkout;
use crate::read::host::DataOptions;
use crate::read::isolation::check_needs;
use crate::read::needs::advice;
use crate::read::source::{SourceBuilder, repository};

/// Builds a repository on this node, with the same restrictions as a user's build.
pub(super) struct OwnBuilder<'o> {
    handle: &'o StackHandle,
    status: &'o watch::Sender<GitStatus>,
    /// What this commit may pull with, in addition to the namespace's logins.
    requester_logins: Keychain,
    /// The repositories of the builds that check for newer base images.
    pulling: BTreeSet<String>,
    /// By repository, the digests of the base images that the other builds keep.
    kept: BTreeMap<String, BTreeMap<String, String>>,
    /// Set if a registry or a volume's node is busy or down.
    pub retry_in: Option<Duration>,
}

impl<'o> OwnBuilder<'o> {
    pub(super) fn new(
        handle: &'o StackHandle,
        status: &'o watch::Sender<GitStatus>,
        requester_logins: Keychain,
    ) -> Self {
        let (pulling, kept) = (BTreeSet::new(), BTreeMap::new());
        Self { handle, status, requester_logins, pulling, kept, retry_in: None }
    }

    /// Builds the `updated` services on their newest base images, and the others on the base images
    /// of the running version.
    pub(super) fn choose_base_images(
        &mut self,
        running: &StackVersion,
        updated: &BTreeSet<String>,
    ) {
        for (service, build) in &running.builds {
            let name = repository(&self.handle.name, service);
            if !updated.contains(service) {
                self.kept.insert(name, build.base_images.clone());
            } else if !build.base_images.is_empty() {
                self.pulling.insert(name);
            }
        }
    }

    /// A commit reads the images of other stacks and namespaces only if the stack was granted them.
    fn guest(&self, kept_bases: BTreeMap<String, String>) -> BuildGuest {
        let (stack, reader) = (self.handle.name.clone(), self.handle.host.reader.clone());
        let granted = self.handle.stack.borrow().spec.granted();
        let is_preview = self.handle.stack.borrow().preview().is_some();
        let scope = match stack.namespace.as_str() {
            NAMESPACE_DEFAULT => format!("stack {}", stack.name),
            namespace => format!("stack {namespace}/{}", stack.name),
        };

        let check_image = move |image: &ImageReference| {
            let needs = Grants::from_iter(reader.names.need(&stack, image));
            if is_preview {
                return check_needs(&needs);
            }
            let missing = grant::missing(&needs, &granted);
            match missing.is_empty() {
                true => Ok(()),
                false => Err(advice(&stack, &missing)),
            }
        };
        BuildGuest {
            scope,
            check_names: Box::new(|_| Ok(())),
            check_image: Box::new(check_image),
            kept_bases,
        }
    }
}

impl SourceBuilder for OwnBuilder<'_> {
    fn data_options(&self) -> DataOptions {
        DataOptions {
            host: self.handle.host.clone(),
            overwrite: Vec::new(),
            may_upload: true,
            may_take_over: false,
        }
    }

    fn allow_retry(&mut self) {
        self.retry_in = Some(Duration::ZERO);
    }

    fn kept_bases(&self, repository: &str) -> BTreeMap<String, String> {
        self.kept.get(repository).cloned().unwrap_or_default()
    }

    fn note(&mut self, text: &str) {
        self.status.send_modify(|status| status.log.push(&format!("{text}\n")));
    }

    fn build(&mut self, mut build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        let order = &mut build.order;
        order.pulls |= order.repository.as_ref().is_some_and(|name| self.pulling.contains(name));
        let guest = self.guest(self.kept_bases(order.repository.as_deref().unwrap_or("")));
        let host = &self.handle.host;
        let mut logins = logins::keychain(&host.view.read(), &self.handle.name.namespace);
        logins.extend(self.requester_logins.clone());
        let serve = |stream| host.services.serve_build(stream, guest, logins);

        let status = self.status.clone();
        let building = build_checkout(build, serve, move |text| {
            status.send_if_modified(|status| {
                status.log.push(text);
                !text.is_empty()
            });
        });
        Box::pin(async move {
            let (built, served) = building.await;
            self.retry_in = served.as_ref().err().and_then(|error| error.retry_in);
            // The builder's own summary also has the base images.
            built.map(|built| served.unwrap_or(built))
        })
    }
}
