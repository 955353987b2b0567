//! The leader's task for one stack: it starts a deployment for each change, keeps the history, and
//! removes the services when the stack is deleted.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use pontoon_apiserver::{DeleteOptions, ListOptions, Objects, Patch, WriteOptions, WrittenPart};
use pontoon_backoff::Schedule;
use pontoon_compose::DockerEngine;
use pontoon_distribution::changes;
use pontoon_distribution::records::ImageRecords;
use pontoon_model::names::{FINALIZER_ORPHAN, NAMESPACE_DEFAULT};
use pontoon_model::resource::{Resource, STACK_DEPLOYMENTS, STACKS};
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::{FINALIZER_SERVICES, LABEL_STACK, Stack, StackDeployment};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use crate::source::repository_prefix;
use crate::{StackHost, deployment, follow, history};

pub(crate) const NAMESPACE: Option<&str> = Some(NAMESPACE_DEFAULT);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(30));

pub(crate) struct Keeper {
    pub host: Arc<StackHost>,
    pub name: String,
    /// The newest state that the watch has delivered.
    pub stack: watch::Receiver<Stack>,
    /// Shared by all keepers.
    pub polls: Arc<Semaphore>,
    pub builds: Arc<Semaphore>,
}

pub(crate) async fn patch_status(
    objects: &Objects,
    resource: &'static Resource,
    name: &str,
    status: Value,
) -> Result<(), Status> {
    let (patch, options) = (Patch::Merge(json!({ "status": status })), WriteOptions::default());
    objects.patch(resource, NAMESPACE, name, &patch, WrittenPart::Status, &options).await.map(drop)
}

impl Keeper {
    pub(crate) async fn run(self) {
        let deploying = async {
            loop {
                let generation = self.retry(|| self.reconcile()).await;
                self.wait_for(|stack| stack.metadata.generation > generation).await;
            }
        };
        tokio::select! {
            biased;
            () = self.wait_for(|stack| stack.metadata.deletion_timestamp.is_some()) => {}
            _ = futures::future::join(deploying, follow::run(&self)) => {}
        }
        self.retry(|| self.remove()).await;
    }

    pub(crate) fn objects(&self) -> &Objects {
        &self.host.manager.objects
    }

    pub(crate) async fn newest(&self) -> Result<Stack, Status> {
        self.objects().get_as(NAMESPACE, &self.name).await
    }

    pub(crate) async fn wait_for(&self, condition: impl FnMut(&Stack) -> bool) {
        if self.stack.clone().wait_for(condition).await.is_err() {
            // This task is being aborted.
            std::future::pending().await
        }
    }

    pub(crate) async fn retry<T, F: Future<Output = Result<T, Status>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> T {
        let mut backoff = BACKOFF.start();
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(status) if status.is_conflict() => {}
                Err(status) => {
                    tracing::warn!(stack = self.name, error = status.message, "cannot keep a stack")
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    pub(crate) async fn engine(&self) -> Result<DockerEngine, Status> {
        let engine = DockerEngine::connect(&self.host.docker_socket).await;
        engine
            .map(DockerEngine::in_default_namespace)
            .map_err(|why| Status::internal(why.to_string()))
    }

    /// Deploys until the newest version has had its deployment. Returns its generation.
    async fn reconcile(&self) -> Result<Option<i64>, Status> {
        loop {
            let mut stack = self.newest().await?;
            let finalizers = stack.metadata.finalizers.get_or_insert_default();
            if !finalizers.iter().any(|name| name == FINALIZER_SERVICES) {
                finalizers.push(FINALIZER_SERVICES.to_owned());
                stack = self.objects().update_as(&stack).await?;
            }

            let history = self.history(&stack).await?;
            if let Some(status) = history::summary(&history) {
                patch_status(self.objects(), STACKS, &self.name, status).await?;
            }
            if let Some((last, earlier)) =
                history.split_last().filter(|(last, _)| !last.status.phase.is_final())
            {
                deployment::carry_out(self, &stack, last, earlier).await?;
            } else if let Some(next) = history::next(&stack, &history) {
                self.create(&stack, next).await?;
            } else {
                self.prune(&stack, &history).await?;
                return Ok(stack.metadata.generation);
            }
        }
    }

    /// The deployments, the oldest first. Those of an earlier stack with this name are deleted.
    async fn history(&self, stack: &Stack) -> Result<Vec<StackDeployment>, Status> {
        let labels = ParsedLabelSelector::parse(&format!("{LABEL_STACK}={}", self.name)).ok();
        let options = ListOptions { labels, ..ListOptions::default() };
        let mut all: Vec<StackDeployment> = self.objects().list_as(NAMESPACE, &options).await?;

        let is_own = |one: &StackDeployment| {
            let mut owners = one.metadata.owner_references.iter().flatten();
            owners.any(|owner| Some(&owner.uid) == stack.metadata.uid.as_ref())
        };
        for other in Vec::from_iter(all.extract_if(.., |one| !is_own(one))) {
            self.delete(&other).await?;
        }
        all.sort_by_key(|one| one.spec.number);
        Ok(all)
    }

    async fn create(&self, stack: &Stack, mut next: StackDeployment) -> Result<(), Status> {
        next.metadata.owner_references = Some(vec![OwnerReference {
            api_version: STACKS.api_version(),
            kind: STACKS.kind.to_owned(),
            name: self.name.clone(),
            uid: stack.metadata.uid.clone().unwrap_or_default(),
            ..OwnerReference::default()
        }]);
        let Err(status) = self.objects().create_as(&next).await else { return Ok(()) };

        // A quota or a policy may refuse it for good, which the user must learn.
        let cause = format!("record the deployment: {}", status.message);
        patch_status(self.objects(), STACKS, &self.name, json!({ "cause": cause })).await?;
        Err(status)
    }

    async fn delete(&self, deployment: &StackDeployment) -> Result<(), Status> {
        let name = deployment.metadata.name.as_deref().unwrap_or_default();
        match self
            .objects()
            .delete(STACK_DEPLOYMENTS, NAMESPACE, name, &DeleteOptions::default())
            .await
        {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    /// Deletes old deployments, and the builds that only they have.
    async fn prune(&self, stack: &Stack, history: &[StackDeployment]) -> Result<(), Status> {
        let (expired, images) = history::expired(stack, history);
        let prefix = repository_prefix(&self.name);
        for name in images.iter().filter(|name| name.starts_with(&prefix)) {
            self.remove_image(name).await;
        }
        for deployment in expired {
            self.delete(deployment).await?;
        }
        Ok(())
    }

    async fn remove_image(&self, name: &str) {
        let Ok(reference) = name.parse() else { return };
        if let Err(error) = changes::remove(&*self.host.images, &reference).await {
            tracing::debug!(%error, "cannot remove the build {name}");
        }
    }

    /// Removes the services and builds of a deleted stack, and lets it go. Volumes stay.
    async fn remove(&self) -> Result<(), Status> {
        let mut stack = match self.newest().await {
            Err(status) if status.is_not_found() => return Ok(()),
            stack => stack?,
        };
        let finalizers = stack.metadata.finalizers.take().unwrap_or_default();
        let has = |wanted: &str| finalizers.iter().any(|name| name == wanted);
        if !has(FINALIZER_SERVICES) {
            return Ok(());
        }

        if !has(FINALIZER_ORPHAN) {
            let notice = std::sync::Mutex::new(String::new());
            let note = |event| {
                if let (pontoon_compose::StackEvent::Notice(text), Ok(mut last)) =
                    (event, notice.lock())
                {
                    *last = text;
                }
            };
            if let Err(error) =
                pontoon_compose::remove(&self.engine().await?, &self.name, &note).await
            {
                let cause = format!("{error}: {}", notice.into_inner().unwrap_or_default());
                patch_status(self.objects(), STACKS, &self.name, json!({ "cause": cause })).await?;
                return Err(Status::internal(cause));
            }

            let records = ImageRecords(self.host.manager.store.clone());
            let builds = records.with_prefix(&repository_prefix(&self.name), Read::Local).await;
            for build in builds.map_err(|error| Status::internal(error.message))? {
                self.remove_image(&build.reference.to_string()).await;
            }
        }

        stack.metadata.finalizers =
            Some(finalizers.into_iter().filter(|name| name != FINALIZER_SERVICES).collect());
        self.objects().update_as(&stack).await.map(drop)
    }
}
