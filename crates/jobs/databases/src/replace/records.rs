//! The steps that change a database's record, each with one deployment.

use http::StatusCode;
use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, copy_name, new_volume, peer_name, volume_name};
use pontoon_data_wire::database::ExistingPassword;
use pontoon_operations::StoredOperation;
use pontoon_stack_types::{CopyOrigin, DatabaseCopy, StackDatabase};
use pontoon_stacks::databases::delete_volume;
use pontoon_volumes::{LockOwner, LockedVolume, VolumeLocks};

use super::Replacement;
use crate::operation::{DataChange, DataSource, DatabaseOperation};
use crate::run::Attempt;
use crate::servers::tool_error;
use crate::state::new_record;
use crate::steps::{self, Outdated};
use crate::volumes;

/// The volume that nothing can return to after the next switch. The one in the stack's files stays.
pub(crate) fn superseded_volume<'r>(
    database: &DatabaseService,
    record: &'r StackDatabase,
) -> Option<&'r str> {
    let volume = record.previous.as_ref()?.data.as_ref()?.volume.as_str();
    let is_declared = database.declared.as_ref().is_some_and(|data| data.volume == volume);
    let services = [database.name.clone(), peer_name(&database.name)];
    let is_own = services.iter().any(|service| volume.starts_with(&format!("{service}-data-")));
    (is_own && !is_declared).then_some(volume)
}

impl Attempt<'_> {
    /// Keeps restores, moves and deletions away from the database's volumes until this has ended.
    pub(crate) async fn lock_volumes(
        &self,
        database: &DatabaseService,
        record: &StackDatabase,
    ) -> Result<(), RpcError> {
        let names = volumes::locked(&self.stack.name, database, record);
        let named = |name: &String| LockedVolume::named(&self.stack.namespace, name);
        let locked = Vec::from_iter(names.iter().map(named));
        let owner = LockOwner::operation::<DatabaseOperation>(&self.run.id);
        let title = self.operation.title(self.host);
        VolumeLocks::new(&self.host.stacks.objects).acquire(&owner, &title, &locked).await
    }

    /// A volume that can't be deleted only costs disk space, so that is no failure.
    pub(crate) async fn delete_volume(&self, volume: &str) {
        let name = volume_name(&self.stack.name, volume);
        let deletion = async {
            let owner = LockOwner::operation::<DatabaseOperation>(&self.run.id);
            let locked = LockedVolume::named(&self.stack.namespace, &name);
            VolumeLocks::new(&self.host.stacks.objects).release(&owner, &locked).await?;
            delete_volume(&self.host.stacks, &self.stack, volume).await
        };
        if let Err(error) = Box::pin(deletion).await {
            self.report(format!("kept the volume {name}: {}", error.message));
        }
    }
}

impl Replacement<'_> {
    async fn edit(
        &self,
        edit: &(dyn Fn(&mut StackDatabase) -> Result<(), Outdated> + Sync),
    ) -> Result<(), RpcError> {
        let database = &self.database;
        self.attempt
            .deploy(&|controls| {
                let record = controls.databases.entry(database.name.clone());
                Ok(edit(record.or_insert_with(|| new_record(database)))?)
            })
            .await
    }

    pub(super) async fn create_copy(&self) -> Result<(), RpcError> {
        let current = self.database.data.image.clone();
        // The new volume belongs where the user's constraints have put the old one.
        let pair = self.attempt.host.pair_state(&self.attempt.stack, &self.database.name);
        let home = pair.filter(|it| it.is_home_alive).map(|it| it.pair.spec.home.node);
        let node = home.or_else(|| self.original().node()).unwrap_or_default();
        let (origin, image, node) = match self.source().ok_or(Outdated)? {
            DataSource::Upgrade { image } => (CopyOrigin::Upgrade, image.clone(), node),
            DataSource::Clone(source) => (CopyOrigin::Clone(source.to_string()), current, node),
            DataSource::Import => (CopyOrigin::Import, current, node),
            DataSource::Restore { time } => {
                let point = self.recovery_point(*time).await?;
                // Its server follows the volume, which may end up on another node.
                (CopyOrigin::Restore(point.time), point.image, String::new())
            }
        };
        let id = &self.attempt.run.id;
        let data = self.database.data_for(&image, &new_volume(&self.database.name, id));
        let copy = DatabaseCopy { data, origin, operation: id.clone(), is_complete: false, node };

        self.attempt.report(format!("creating {} with the image {image}", self.copy().service()));
        let created = self
            .edit(&|record| {
                let stored = record.copy.get_or_insert_with(|| copy.clone());
                if stored.operation == *id { Ok(()) } else { Err(Outdated) }
            })
            .await;
        if created.as_ref().is_err_and(|error| error.status != StatusCode::SERVICE_UNAVAILABLE) {
            self.attempt.delete_volume(&copy.data.volume).await;
        }
        created
    }

    pub(super) async fn complete(&self) -> Result<(), RpcError> {
        if matches!(self.source(), Some(DataSource::Restore { .. })) {
            self.attempt.report(format!("starting {}", self.copy().service()));
        }
        let id = self.progress().copy_id();
        self.edit(&|record| {
            let copy = record.copy.as_mut().filter(|copy| copy.operation == id);
            copy.map(|copy| copy.is_complete = true).ok_or(Outdated)
        })
        .await?;
        self.copy().responding().await.map(drop)
    }

    pub(super) async fn switch(&self) -> Result<(), RpcError> {
        let copy = self.progress().own_copy().ok_or(Outdated)?;
        match (&copy.origin, &self.record.added) {
            (CopyOrigin::Upgrade, _) => self.check_still_read_only().await?,
            (CopyOrigin::Import | CopyOrigin::Clone(_), Some(added)) => {
                let server = self.copy().responding().await?;
                let login = server.ensure_login(&added.login, ExistingPassword::Keep).await;
                login.map_err(tool_error)?;
            }
            _ => {}
        }
        if copy.origin != CopyOrigin::Upgrade {
            self.archive_now().await;
        }

        let name = &self.database.name;
        self.attempt.report(format!("switching {name} to the data of {}", copy_name(name)));
        let now = Timestamp::now();
        self.edit(&|record| {
            if record.copy.as_ref() == Some(copy) {
                steps::switch(record, self.database.data.clone(), now);
            }
            if record.data.as_ref() == Some(&copy.data) { Ok(()) } else { Err(Outdated) }
        })
        .await?;

        if let Some(volume) = superseded_volume(&self.database, &self.record) {
            self.attempt.delete_volume(volume).await;
        }
        Ok(())
    }

    pub(super) async fn undo(&self) -> Result<(), RpcError> {
        let DataChange::Undo { switched_at } = self.change else { return Err(Outdated.into()) };
        self.archive_now().await;
        self.attempt.report(format!("switching {} to its earlier data", self.database.name));
        self.edit(&|record| {
            if record.previous.as_ref().is_some_and(|it| it.switched_at != *switched_at) {
                return Err(Outdated);
            }
            steps::undo(record, self.database.declared.as_ref());
            Ok(())
        })
        .await?;

        if let Some(volume) = &self.database.volume {
            self.attempt.report(format!(
                "kept the volume {volume}, which has the only copy of the writes since the switch"
            ));
        }
        Ok(())
    }

    pub(super) async fn remove_copy(&self) -> Result<(), RpcError> {
        let Some(copy) = &self.record.copy else { return Ok(()) };
        // A restore to a time outside the window must not cost the existing copy.
        if let Some(DataSource::Restore { time }) = self.source()
            && self.progress().own_copy().is_none()
        {
            self.recovery_point(*time).await?;
        }
        self.attempt.report(format!("removing {}", self.copy().service()));
        self.edit(&|record| {
            record.copy.take_if(|stored| stored.operation == copy.operation);
            Ok(())
        })
        .await?;
        self.attempt.delete_volume(&copy.data.volume).await;
        Ok(())
    }
}
