//! The databases of a stack as they run now.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Namespace;
use pontoon_cache::{Cache, Key};
use pontoon_compose::databases::DatabaseService;
use pontoon_diagnosis::stack::{
    read_only_databases, rejected_logins, restarted_databases, stale_indexes,
};
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::{LoginState, Stack, StackDeployment, StackVersion};

use super::DatabaseError;
use crate::read::apps::deployed_databases;
use crate::read::history;
use crate::read::host::StackHost;
use crate::read::store::read_history;
use crate::shared::blocking::off_runtime;
use crate::shared::workloads::{own_name, workloads_of};

pub struct StackDatabases {
    pub stack: Stack,
    /// That of the last deployment that has succeeded, or of a first deploy that has started
    /// databases without succeeding. Empty if there is neither.
    pub version: StackVersion,
    /// Whether the version is that of such a first deploy.
    pub(crate) is_unproven: bool,
    /// The number of the last deployment that has succeeded.
    pub number: Option<u32>,
    /// Whether a deployment is running or about to.
    pub is_pending: bool,
    current: Option<StackDeployment>,
}

/// `None` if the stack doesn't exist.
///
/// # Errors
/// When the store cannot be read.
pub async fn read(host: &StackHost, name: &StackName) -> Result<Option<StackDatabases>, Status> {
    let Some((stack, history)) = load(host, name).await? else { return Ok(None) };
    Ok(Some(StackDatabases::running(host, stack, &history).await))
}

/// The newest deploy, if no app has run yet and no `db` command has succeeded since.
fn unproven_deploy(history: &[StackDeployment]) -> Option<&StackDeployment> {
    if history::current_app(history).is_some() {
        return None;
    }
    let mut newest =
        history.iter().rev().take_while(|it| it.status.phase != DeploymentPhase::Succeeded);
    let deploy = newest.find(|it| !it.is_adjustment())?;
    let version = &deploy.spec.version;
    (version.has_source() && version.preview.is_none()).then_some(deploy)
}

pub(crate) async fn load(
    host: &StackHost,
    name: &StackName,
) -> Result<Option<(Stack, Vec<StackDeployment>)>, Status> {
    let stack = match host.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
        Err(status) if status.is_not_found() => return Ok(None),
        stack => stack?,
    };
    let history = read_history(&host.objects, &stack).await?;
    Ok(Some((stack, history)))
}

/// Checks that no other stack needs the databases of a stack that is about to be removed.
///
/// # Errors
/// If one is attached, or if the next deploy wouldn't know which volume has its data.
pub fn check_removal(owner: &Stack, cache: &Cache) -> Result<(), DatabaseError> {
    let name = owner.full_name();
    // Otherwise two stacks that are attached to each other would block their namespace's deletion.
    let namespace = cache.get::<Namespace>(None, &name.namespace);
    if namespace.is_some_and(|it| it.metadata.deletion_timestamp.is_some()) {
        return Ok(());
    }
    // A stack's specification also has an attachment that has failed, but its login is disabled.
    for login in owner.status.logins.values().filter(|it| it.state != LoginState::Disabled) {
        let key = Key::new(STACKS, Some(&name.namespace), &login.created_for);
        let Some(client) = cache.entry(&key) else { continue };
        // A stack that can't be decoded may still be attached.
        let is_attached = client.get::<Stack>().is_none_or(|client| {
            let mut attached = client.spec.version.controls.attached.values();
            attached.any(|it| it.stack == name.name && it.service == login.database)
        });
        if is_attached && !client.meta().is_terminating() {
            let (database, stack) = (login.database.clone(), login.created_for.clone());
            return Err(DatabaseError::InUse { database, stack });
        }
    }
    check_pairs(owner, cache)
}

/// The next deploy gets the volume of the recorded primary, which a restored store may not know.
fn check_pairs(owner: &Stack, cache: &Cache) -> Result<(), DatabaseError> {
    // Nobody can choose a copy in these states, so a refusal would be for good.
    if owner.spec.version.stopped || owner.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let name = owner.full_name();
    for pair in cache.list::<PostgresPair>(Some(name.namespace.as_str())) {
        let can_be_chosen = pair.seats().iter().any(|seat| pair.can_be_forced(&seat.node));
        if pair.spec.stack == name.name && pair.status.recovery.is_some() && can_be_chosen {
            let database = pair.spec.database.clone();
            return Err(DatabaseError::NoChosenCopy { stack: name.argument(), database });
        }
    }
    Ok(())
}

pub(crate) async fn list(deployment: &StackDeployment) -> Result<Vec<DatabaseService>, String> {
    let deployment = deployment.clone();
    off_runtime(move || deployed_databases(&deployment)).await
}

impl StackDatabases {
    pub(crate) fn new(stack: Stack, history: &[StackDeployment]) -> Self {
        let current = history::current(history).map(|current| &current.spec);
        Self {
            version: current.map(|current| current.version.clone()).unwrap_or_default(),
            is_unproven: false,
            number: current.map(|current| current.number),
            is_pending: Self::is_pending(&stack, history),
            current: history::current(history).cloned(),
            stack,
        }
    }

    /// Like [`Self::new`], but also finds the databases that a first deploy has started. An app
    /// often can't start until its data has been imported into one of those.
    pub(crate) async fn running(
        host: &StackHost,
        stack: Stack,
        history: &[StackDeployment],
    ) -> Self {
        let found = Self::new(stack, history);
        let Some(deploy) = unproven_deploy(history) else { return found };
        let mut databases = list(deploy).await.unwrap_or_default();
        {
            let cache = host.view.read();
            let name = found.stack.full_name();
            let present = BTreeSet::from_iter(workloads_of(&name, &cache).map(|it| own_name(it)));
            databases.retain(|database| present.contains(database.full_name.as_str()));
        }
        let is_known = |database: &DatabaseService| {
            database.is_added() && found.version.controls.databases.contains_key(&database.name)
        };
        if databases.iter().all(is_known) {
            return found;
        }

        let mut deploy = deploy.clone();
        let names = databases.into_iter().map(|database| database.name);
        deploy.spec.version.controls.databases_without_app = names.collect();
        deploy.status.cause.clear();
        let version = deploy.spec.version.clone();
        Self { version, is_unproven: true, current: Some(deploy), ..found }
    }

    /// What has failed in the last deployment, if that was a switch that stays in effect anyway.
    #[must_use]
    pub fn switch_failure(&self) -> Option<&str> {
        Some(self.current.as_ref()?.status.cause.as_str()).filter(|cause| !cause.is_empty())
    }

    /// The databases that the version runs.
    ///
    /// # Errors
    /// If its deployment can't be read.
    pub async fn services(&self) -> Result<Vec<DatabaseService>, String> {
        match &self.current {
            Some(current) => list(current).await,
            None => Ok(Vec::new()),
        }
    }

    pub(crate) fn is_pending(stack: &Stack, history: &[StackDeployment]) -> bool {
        history.last().is_some_and(|last| !last.status.phase.is_final())
            || history::next(stack, history).is_some()
    }

    /// What is wrong with a database, each with what to do.
    #[must_use]
    pub fn problems(&self, database: &str) -> Vec<String> {
        let read_only = read_only_databases(&self.stack).filter(|(name, _)| *name == database);
        let rejected = rejected_logins(&self.stack).filter(|it| it.database == database);
        let restarted = restarted_databases(&self.stack).filter(|it| it.database == database);
        let stale = stale_indexes(&self.stack).filter(|(name, _)| *name == database);
        let problems = read_only.chain(stale).map(|(_, text)| text);
        let problems = problems.chain(rejected.map(|it| it.to_string()));
        problems.chain(restarted.map(|it| it.to_string())).collect()
    }

    /// The other stacks that have a login to a database.
    #[must_use]
    pub fn attached_stacks(&self, database: &str) -> Vec<String> {
        let own = self.stack.full_name().name;
        let logins = self.stack.status.logins.values();
        let logins =
            logins.filter(|it| it.database == database && it.state != LoginState::Disabled);
        let stacks = BTreeSet::from_iter(logins.map(|login| &login.created_for));
        stacks.into_iter().filter(|stack| !stack.is_empty() && **stack != own).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{Adjustment, LoginStatus};
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, insert};

    #[test]
    fn a_deploy_is_unproven_until_an_app_or_a_later_command_succeeds() {
        // A deploy, a `db` command before it, or one after it. A capital letter has failed.
        for (letters, expected) in [
            ("D", Some(0)),
            ("bDD", Some(2)),
            ("DA", Some(0)),
            ("Da", None),
            ("DaD", Some(2)),
            ("dD", None),
            ("bB", None),
        ] {
            let deployment = |(number, letter): (u32, char)| {
                let mut one = StackDeployment::default();
                one.spec.number = number;
                let version = &mut one.spec.version;
                let kind = letter.to_ascii_lowercase();
                version.files.extend((kind != 'b').then(|| ("compose.yaml".into(), String::new())));
                version.controls.databases_without_app.extend((kind == 'a').then(|| "db".into()));
                version.controls.adjustment =
                    (kind != 'd').then(|| Adjustment::Database("import".to_owned()));
                one.status.phase = match letter.is_lowercase() {
                    true => DeploymentPhase::Succeeded,
                    false => DeploymentPhase::Failed,
                };
                one
            };
            let history = Vec::from_iter((0..).zip(letters.chars()).map(deployment));
            assert_eq!(unproven_deploy(&history).map(|it| it.spec.number), expected, "{letters}");
        }
    }

    #[test]
    fn only_an_attached_stack_blocks_a_removal() {
        let mut cache = cache_with(&[]);
        let attached = json!({"DATABASE_URL": {"stack": "shop", "service": "db"}});
        for (name, attached) in [("blog", attached), ("detached", json!({})), ("invalid", json!(7))]
        {
            let metadata = json!({"namespace": "default", "name": name});
            let spec = json!({"version": {"controls": {"attached": attached}}});
            insert(&mut cache, STACKS, json!({"metadata": metadata, "spec": spec}));
        }

        for (client, state, is_allowed) in [
            ("blog", LoginState::Working, false),
            ("blog", LoginState::Disabled, true),
            ("detached", LoginState::Working, true),
            ("invalid", LoginState::Working, false),
            ("removed", LoginState::Working, true),
        ] {
            let mut owner = Stack::default();
            owner.metadata.namespace = Some("default".to_owned());
            owner.metadata.name = Some("shop".to_owned());
            let (database, created_for) = ("db".to_owned(), client.to_owned());
            let login = LoginStatus { database, created_for, state, ..LoginStatus::default() };
            owner.status.logins.insert("db/user".to_owned(), login);

            assert_eq!(check_removal(&owner, &cache).is_ok(), is_allowed, "{client} {state:?}");
        }
    }
}
