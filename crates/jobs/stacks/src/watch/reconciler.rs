//! The leader's task for one stack: it starts a deployment for each change, keeps the history, and
//! removes the services when the stack is deleted.

mod drift;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_apiserver::DeleteOptions;
use pontoon_distribution::records::{ImageRecords, SharedImage};
use pontoon_model::names::FINALIZER_ORPHAN;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::{FINALIZER_SERVICES, build_prefix};
use pontoon_model::status::Status;
use pontoon_stack_types::{ServiceRecord, Stack, StackDeployment};
use pontoon_store::Read;
use serde_json::json;

use crate::apply::account::Account;
use crate::apply::handle::StackHandle;
use crate::apply::takeover::Handoff;
use crate::apply::{cleanup, databases, deployment, retained_variables, uploads};
use crate::read::apps::NextApp;
use crate::read::databases::{inherit, retained};
use crate::read::reader::StackReader;
use crate::read::retention::BUILD_LIFETIME;
use crate::read::store::{deployments, read_history};
use crate::read::{history, takeover};
use crate::shared::blocking::off_runtime;
use crate::shared::owner;
use crate::watch::sleep::{self, SleepState};
use crate::watch::strays::{remove_build, unneeded};
use crate::watch::{follow, logins, previews, restarts, updates};

pub(crate) struct Reconciler {
    pub handle: StackHandle,
    pub sleep: SleepState,
    /// The builds that nothing uses, and since when that is known.
    pub unused: Mutex<BTreeMap<String, Instant>>,
}

/// Frees a task's memory when it has nothing more to do. Never returns.
async fn then_wait(task: BoxFuture<'_, ()>) {
    task.await;
    std::future::pending().await
}

impl Reconciler {
    pub(crate) async fn run(self) {
        // The large futures are boxed, or an unoptimized build has 1 MB of their copies on the stack.
        // Each part also boxes its work, so that a stack only has memory for the features it uses.
        let deploying = async {
            loop {
                let (generation, records) = self.handle.retry(|| self.reconcile().boxed()).await;
                let changed = self.handle.wait_for(|stack| stack.metadata.generation > generation);
                tokio::select! {
                    biased;
                    _ = tokio::time::timeout(BUILD_LIFETIME, changed) => {}
                    () = self.report_drift(&records) => {}
                    () = sleep::run(&self.handle, &self.sleep) => {}
                    () = then_wait(logins::watch_logins(&self.handle).boxed()) => {}
                    () = then_wait(restarts::watch_restarts(&self.handle).boxed()) => {}
                }
            }
        };
        let following = futures::future::join3(
            follow::run(&self.handle).boxed(),
            previews::run(&self.handle).boxed(),
            updates::run(&self.handle).boxed(),
        );
        tokio::select! {
            biased;
            () = self.handle.wait_for(|stack| stack.metadata.deletion_timestamp.is_some()) => {}
            _ = futures::future::join(deploying, following) => {}
        }
        self.handle.retry(|| self.remove().boxed()).await;
    }

    /// Deploys until the newest version has had its deployment. Returns its generation, and the
    /// records of the services.
    async fn reconcile(&self) -> Result<(Option<i64>, Vec<ServiceRecord>), Status> {
        loop {
            let mut stack = self.handle.newest().await?;
            let finalizers = stack.metadata.finalizers.get_or_insert_default();
            if !finalizers.iter().any(|name| name == FINALIZER_SERVICES) {
                finalizers.push(FINALIZER_SERVICES.to_owned());
                stack = self.handle.objects().update_as(&stack).await?;
            }

            let history = self.history(&stack).await?;
            if let Some(status) = history::summary(&history) {
                self.handle.patch_status(status).await?;
            }
            if let Some((last, earlier)) =
                history.split_last().filter(|(last, _)| !last.status.phase.is_final())
            {
                sleep::wake_for(&self.handle, &self.sleep, &stack, last).await?;
                tokio::select! {
                    biased;
                    result = deployment::carry_out(&self.handle, &stack, last, earlier) => result?,
                    () = logins::lift_fences_during(&self.handle, last).boxed() => {}
                }
                self.sleep.note_use();
            } else if let Some(next) = history::next(&stack, &history) {
                let retained =
                    retained::read(self.handle.objects(), &self.handle.host.view, &stack, &history)
                        .await?;
                match inherit::corrected(&stack, &history, retained.as_ref()) {
                    Some(corrected) => drop(self.handle.objects().update_as(&corrected).await?),
                    None => self.create(&stack, next, &history).await?,
                }
            } else {
                self.prune(&stack, &history).await?;
                let records = history.last().and_then(|last| last.status.services.clone());
                return Ok((stack.metadata.generation, records.unwrap_or_default()));
            }
        }
    }

    /// The deployments, the oldest first. Those of an earlier stack with this name are deleted.
    async fn history(&self, stack: &Stack) -> Result<Vec<StackDeployment>, Status> {
        let (own, others) = deployments(self.handle.objects(), stack).await?;
        for other in &others {
            self.delete(other).await?;
        }
        Ok(own)
    }

    async fn create(
        &self,
        stack: &Stack,
        mut next: StackDeployment,
        history: &[StackDeployment],
    ) -> Result<(), Status> {
        next.metadata.owner_references = Some(vec![owner::owner_reference(stack)]);
        let origin = history::reused(&next, history);
        let app = NextApp::new(&self.handle.name, &next.spec.version, origin, history);
        // The deployment reports files that are invalid.
        next.spec.resolved_app = off_runtime(move || app.store()).await.unwrap_or_default();
        let created = self.handle.objects().create_as(&next).await.map(drop);

        // A quota or a policy may refuse it for good, which the user must learn.
        let refusal =
            created.as_ref().err().filter(|status| status.code < 500).map(|status| &status.message);
        if refusal.is_some() || !stack.status.refusal.is_empty() {
            self.handle.patch_status(json!({ "refusal": refusal })).await?;
        }
        created
    }

    async fn delete(&self, deployment: &StackDeployment) -> Result<(), Status> {
        let name = deployment.metadata.name.as_deref().unwrap_or_default();
        match self
            .handle
            .objects()
            .delete(STACK_DEPLOYMENTS, self.handle.namespace(), name, &DeleteOptions::default())
            .await
        {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    /// Deletes old deployments with their builds, and builds that have never been deployed.
    async fn prune(&self, stack: &Stack, history: &[StackDeployment]) -> Result<(), Status> {
        let (kept, expired) = history::partition(history, jiff::Timestamp::now());
        let versions = kept.iter().map(|one| &one.spec.version).chain([&stack.spec.version]);
        let own = BTreeSet::from_iter(
            versions.flat_map(|version| version.builds.values()).map(|built| &built.image),
        );
        // Usually no build is left, which saves reading what the rest of the cluster needs.
        let mut builds = self.builds().await?;
        builds.retain(|build| !own.contains(&build.reference.to_string()));
        let unneeded = unneeded(&self.handle.host, builds).await?;

        let earlier = std::mem::take(&mut *self.unused.lock());
        for name in unneeded {
            let since = earlier.get(&name).copied().unwrap_or_else(Instant::now);
            let has_it = |one: &&StackDeployment| {
                one.spec.version.builds.values().any(|built| built.image == name)
            };
            if since.elapsed() >= BUILD_LIFETIME || expired.iter().any(has_it) {
                remove_build(&self.handle.host, &name).await;
            } else {
                self.unused.lock().insert(name, since);
            }
        }

        for deployment in expired {
            self.delete(deployment).await?;
        }
        Ok(())
    }

    /// All builds for this stack.
    async fn builds(&self) -> Result<Vec<SharedImage>, Status> {
        let records = ImageRecords(self.handle.host.objects.store().clone());
        let prefix = build_prefix(&self.handle.name.namespace, &self.handle.name.name);
        let builds = records.with_prefix(&prefix, Read::Local).await;
        builds.map_err(|error| Status::internal(error.message))
    }

    /// Removes the services and builds of a deleted stack, and lets it go. Its volumes, databases
    /// and variables stay, unless it is a preview.
    async fn remove(&self) -> Result<(), Status> {
        let mut stack = match self.handle.newest().await {
            Err(status) if status.is_not_found() => return Ok(()),
            stack => stack?,
        };
        let finalizers = stack.metadata.finalizers.take().unwrap_or_default();
        let has = |wanted: &str| finalizers.iter().any(|name| name == wanted);
        if !has(FINALIZER_SERVICES) {
            return Ok(());
        }

        let own = read_history(self.handle.objects(), &stack).await?;
        if let Err(status) = retained_variables::save(&self.handle.host, &stack, &own).await {
            let cause = format!("cannot keep its environment variables: {}", status.message);
            self.handle.patch_status(json!({ "cause": cause })).await?;
            return Err(status);
        }
        let ends_pairs = !has(FINALIZER_ORPHAN);
        if ends_pairs {
            let person = self.handle.name.account();
            let account = Account::new(&self.handle.host, &self.handle.name, &person);
            let removed = Box::pin(cleanup::remove_standbys(&account)).await;
            removed.map_err(|error| Status::internal(error.to_string()))?;
        }
        match databases::retained::save(&self.handle.host, &stack, &own, ends_pairs).await {
            // A namespace that is being deleted accepts no new objects, and loses its volumes too.
            Err(status) if status.code == 403 => {
                let (stack, error) = (self.handle.name.label(), status.message);
                tracing::warn!(stack, error, "cannot keep the databases of a removed stack");
            }
            result => result?,
        }

        // Services of this name that it has never deployed are not its own.
        if !has(FINALIZER_ORPHAN) && stack.status.latest > 0 {
            let history = self.history(&stack).await?;
            if let Err(cause) = self.remove_objects(&stack, &history).await {
                self.handle.patch_status(json!({ "cause": cause })).await?;
                return Err(Status::internal(cause));
            }
            databases::copies::delete_unfinished(&self.handle.host, &stack, &history).await;
        }
        if !has(FINALIZER_ORPHAN) {
            previews::remove(&self.handle, &stack).await?;
            for name in unneeded(&self.handle.host, self.builds().await?).await? {
                remove_build(&self.handle.host, &name).await;
            }
        }

        stack.metadata.finalizers =
            Some(finalizers.into_iter().filter(|name| name != FINALIZER_SERVICES).collect());
        self.handle.objects().update_as(&stack).await.map(drop)
    }

    async fn remove_objects(
        &self,
        stack: &Stack,
        history: &[StackDeployment],
    ) -> Result<(), String> {
        // A deployment that has failed has no records.
        let desired = StackReader::next(stack, history, Default::default()).await;
        let mut services = history::services(history);
        services.extend(desired.iter().flat_map(|desired| &desired.declared).map(String::as_str));

        // The audit log has the person beside the deletion of the stack.
        let person = self.handle.name.account();
        let account = Account::new(&self.handle.host, &self.handle.name, &person);
        cleanup::remove_leftovers(&account, &services).await?;
        if let Ok(desired) = &desired {
            uploads::discard(&self.handle.host, desired).await;
        }
        let unfinished = history.last().filter(|last| !last.status.phase.is_final());
        if let Some(last) = unfinished
            && let Some(takeover) = takeover::pending(&last.spec.version, history)
        {
            let id = last.metadata.uid.as_deref().unwrap_or_default();
            let handoff = Handoff { account: &account, takeover, id, report: &drop };
            if let Err(error) = handoff.undo(Duration::ZERO).await {
                tracing::warn!(stack = self.handle.name.label(), error, "cannot undo a takeover");
            }
        }
        cleanup::remove_all(&account).await
    }
}
