//! Changes the databases of a stack, by deploying the running version with other controls.

use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::grant::{self, Grants};
use pontoon_model::stack::{ANNOTATION_CHANGED_BY, DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::{
    Adjustment, ImageRequest, Stack, StackControls, StackDeployment, StackVersion,
};
use tokio::time::sleep;
use uuid::Uuid;

use crate::read::databases::inherit::databases as inherit;
use crate::read::databases::state::{StackDatabases, load};
use crate::read::databases::{DatabaseError, retained};
use crate::read::history;
use crate::read::host::StackHost;
use crate::shared::workloads::workloads_of;

/// Between two reads of a stack whose deployment is awaited.
const POLL: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(1));

/// Changes the running controls. It may be called again, also on its own result.
pub type ControlsEdit<'e> = dyn Fn(&mut StackControls) -> Result<(), RpcError> + Sync + 'e;

/// A `db` command on one stack. The caller has checked that the user may change the stack.
pub struct DatabaseChange<'c> {
    pub host: &'c StackHost,
    pub stack: &'c StackName,
    /// Who has asked for it, for the history.
    pub user: &'c str,
    /// What follows `pontoon db`, such as `add postgres`.
    pub command: &'c str,
    pub report: &'c (dyn Fn(String) + Send + Sync),
}

/// What a change does without a stack. `stack rm` can come between any two steps of an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Fail,
}

/// How the wait for a requested deployment has ended.
enum Outcome {
    Succeeded,
    /// Another write replaced the request before the leader saw it.
    Replaced,
}

impl DatabaseChange<'_> {
    /// Waits until no deployment is pending. `None` if the stack doesn't exist.
    ///
    /// # Errors
    /// If the stack is being deleted, or its next deployment is refused.
    pub async fn settled(&self) -> Result<Option<StackDatabases>, DatabaseError> {
        let mut backoff = POLL.start();
        let mut has_reported = false;
        loop {
            let Some((stack, history)) = self.load().await? else { return Ok(None) };
            if !StackDatabases::is_pending(&stack, &history) {
                return Ok(Some(StackDatabases::running(self.host, stack, &history).await));
            }
            if !std::mem::replace(&mut has_reported, true) {
                (self.report)(format!("waiting for the deploy of {} to finish", self.stack.name));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Deploys the running version with edited controls, unless that changes nothing. The change is
    /// durable and in effect when this returns.
    ///
    /// # Errors
    /// That of the edit, why the deployment was rolled back, or that the stack was removed.
    pub async fn apply(&self, edit: &ControlsEdit<'_>) -> Result<(), DatabaseError> {
        self.deploy(edit, &Grants::new(), IfMissing::Fail).await
    }

    /// Like [`Self::apply`], for a command that may be a stack's first. The stack gets the grants.
    ///
    /// # Errors
    /// That of the edit, or why the deployment was rolled back.
    pub async fn apply_or_create(
        &self,
        edit: &ControlsEdit<'_>,
        grants: &Grants,
    ) -> Result<(), DatabaseError> {
        self.deploy(edit, grants, IfMissing::Create).await
    }

    async fn deploy(
        &self,
        edit: &ControlsEdit<'_>,
        grants: &Grants,
        if_missing: IfMissing,
    ) -> Result<(), DatabaseError> {
        self.host.view.wait_until_synced().await;

        let mut backoff = POLL.start();
        loop {
            let found = self.settled().await?;
            let is_new = found.is_none();
            if is_new && if_missing == IfMissing::Fail {
                return Err(DatabaseError::Deleted(self.stack.name.clone()));
            }
            let found = found.unwrap_or_else(|| self.new_stack());
            let is_unproven = found.is_unproven;
            let is_first = found.number.is_none() && !is_unproven;
            let Some(mut stack) = self.edited(found, edit)? else { return Ok(()) };
            if is_first {
                self.add_retained(&mut stack).await?;
            }
            let missing = grant::missing(grants, &stack.spec.granted());
            stack.spec.grants.get_or_insert_default().extend(grant::texts(&missing));

            let written = match is_new {
                true if workloads_of(self.stack, &self.host.view.read()).next().is_some() => {
                    return Err(DatabaseError::NotKept(self.stack.name.clone()));
                }
                true => self.host.objects.create_as(&stack).await,
                false => self.host.objects.update_as(&stack).await,
            };
            match written {
                Err(status) if status.is_conflict() || status.is_already_exists() => {}
                Err(status) if !is_transient(&status) => return Err(status.into()),
                // A write without a response may have been stored.
                _ => match self.await_request(&stack.spec.request).await? {
                    Outcome::Succeeded if !is_unproven => return Ok(()),
                    Outcome::Succeeded | Outcome::Replaced => {}
                },
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// A stack's first deployment brings back the databases of a removed stack with its name.
    async fn add_retained(&self, stack: &mut Stack) -> Result<(), DatabaseError> {
        let version = retained::read(&self.host.objects, &self.host.view, stack, &[]).await?;
        let records = version.unwrap_or_default().controls.databases;
        retained::merge(&mut stack.spec.version.controls, &records, self.stack)
            .map_err(DatabaseError::Invalid)?;
        for name in records.keys() {
            (self.report)(format!("reusing the data of {name} from before the stack was removed"));
        }
        Ok(())
    }

    fn new_stack(&self) -> StackDatabases {
        let mut stack = Stack::default();
        stack.metadata.namespace = Some(self.stack.namespace.clone());
        stack.metadata.name = Some(self.stack.name.clone());
        StackDatabases::new(stack, &[])
    }

    /// The stack that asks for the change. `None` if there is nothing to change. The databases of a
    /// failed first deploy are first deployed unchanged, so that the change can be rolled back.
    fn edited(
        &self,
        found: StackDatabases,
        edit: &ControlsEdit<'_>,
    ) -> Result<Option<Stack>, DatabaseError> {
        let mut version = base_version(&found);
        if version.preview.is_some() && !version.has_source() {
            let why = "this preview has no successful deploy yet; deploy it first";
            return Err(DatabaseError::Invalid(why.to_owned()));
        }
        let before = version.controls.clone();
        edit(&mut version.controls).map_err(DatabaseError::Refused)?;
        if version.controls == before {
            return Ok(None);
        }
        let remaining = &version.controls.databases;
        for database in before.databases.keys().filter(|name| !remaining.contains_key(*name)) {
            if let Some(stack) = found.attached_stacks(database).pop() {
                return Err(DatabaseError::InUse { database: database.clone(), stack });
            }
        }
        if found.is_unproven {
            version.controls = before;
        }
        version.controls.adjustment = Some(Adjustment::Database(self.command.to_owned()));

        let StackDatabases { mut stack, number, .. } = found;
        let spec = &mut stack.spec;
        spec.request = format!("db-{}", Uuid::new_v4().simple());
        spec.rollback_to =
            number.filter(|_| version.has_source() && !version.controls.leaves_out_app());
        spec.restore_data = None;
        spec.images = Some(ImageRequest::keep(&spec.request));
        spec.version = version;
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_CHANGED_BY.to_owned(), self.user.to_owned());
        Ok(Some(stack))
    }

    async fn await_request(&self, request: &str) -> Result<Outcome, DatabaseError> {
        let mut backoff = POLL.start();
        let mut reported = String::new();
        loop {
            let deleted = || DatabaseError::Deleted(self.stack.name.clone());
            let (stack, history) = self.load().await?.ok_or_else(deleted)?;
            // A later `env set` keeps the request, but not the adjustment.
            let own =
                history.iter().find(|it| it.spec.request == request && it.is_database_change());
            match own.map(|own| (&own.status, own.spec.number)) {
                None if StackDatabases::is_pending(&stack, &history) => {}
                None => return Ok(Outcome::Replaced),
                Some((status, _)) if status.phase == DeploymentPhase::Succeeded => {
                    return Ok(Outcome::Succeeded);
                }
                Some((status, number)) if status.phase.is_final() => {
                    return Err(DatabaseError::Failed { number, cause: status.cause.clone() });
                }
                Some((status, _)) if status.progress.is_empty() || status.progress == reported => {}
                Some((status, _)) => {
                    reported.clone_from(&status.progress);
                    (self.report)(format!("waiting for {reported}"));
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Waits out an outage of the store, because the deployment goes on after it.
    async fn load(&self) -> Result<Option<(Stack, Vec<StackDeployment>)>, DatabaseError> {
        let mut backoff = POLL.start();
        let found = loop {
            match load(self.host, self.stack).await {
                Err(status) if is_transient(&status) => sleep(backoff.next_delay()).await,
                result => break result?,
            }
        };
        match &found {
            Some((stack, _)) if stack.metadata.deletion_timestamp.is_some() => {
                Err(DatabaseError::Deleted(self.stack.name.clone()))
            }
            Some((stack, history))
                if !stack.status.refusal.is_empty() && history::next(stack, history).is_some() =>
            {
                Err(DatabaseError::NotDeployable(stack.status.refusal.clone()))
            }
            _ => Ok(found),
        }
    }
}

fn is_transient(status: &Status) -> bool {
    (502..=504).contains(&status.code)
}

/// The version that a change starts from. Until anything from its files has run, that is the stack's
/// settings without the app, so that the next deploy still inherits them.
fn base_version(found: &StackDatabases) -> StackVersion {
    let asked = &found.stack.spec.version;
    if found.version.has_source() {
        return StackVersion { preview: asked.preview.clone(), ..found.version.clone() };
    }

    let mut version = StackVersion {
        format: asked.format,
        compose_files: asked.compose_files.clone(),
        env_files: asked.env_files.clone(),
        profiles: asked.profiles.clone(),
        build_args: asked.build_args.clone(),
        app: asked.app.clone(),
        stopped: asked.stopped,
        ..StackVersion::default()
    }
    .inheriting(asked);
    if let Some(app) = &mut version.app {
        app.image.clear();
    }
    inherit(&mut version, found.number.map(|_| &found.version));
    version
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(file: &str) -> StackVersion {
        let mut version = StackVersion::default();
        version.files.insert(file.to_owned(), String::new());
        version
    }

    fn deployment(version: &StackVersion, phase: DeploymentPhase) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        deployment.spec.version = version.clone();
        deployment.status.phase = phase;
        deployment
    }

    #[test]
    fn a_change_never_deploys_an_app_that_has_failed() {
        let mut stack = Stack::default();
        stack.spec.version = app("broken");
        stack.spec.version.variables.insert("KEY".to_owned(), "value".to_owned());
        let failed = deployment(&stack.spec.version, DeploymentPhase::Failed);

        let first =
            base_version(&StackDatabases::new(stack.clone(), std::slice::from_ref(&failed)));
        assert!(!first.has_source());
        assert_eq!(first.variables, stack.spec.version.variables);

        let history = [deployment(&app("good"), DeploymentPhase::Succeeded), failed];
        assert_eq!(base_version(&StackDatabases::new(stack, &history)), app("good"));
    }

    #[test]
    fn a_database_that_failed_to_be_added_is_forgotten() {
        let mut stack = Stack::default();
        let controls = &mut stack.spec.version.controls;
        controls.databases.entry("postgres".to_owned()).or_default();
        controls.adjustment = Some(Adjustment::Database("add postgres:typo".to_owned()));
        let history = [deployment(&stack.spec.version, DeploymentPhase::Failed)];

        let base = base_version(&StackDatabases::new(stack, &history));

        assert!(base.controls.databases.is_empty());
    }
}
