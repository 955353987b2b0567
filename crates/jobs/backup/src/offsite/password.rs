//! `pontoon backup password`. At each step, the password in the cluster's Secret opens everything.

use std::sync::Arc;

use pontoon_admin_types::data::backups::{self, PasswordResult};
use pontoon_admin_types::data::volumes::Preview;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, client};
use pontoon_restic::{Repository, Secret};
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::{
    read_former_password, read_repository, write_password, write_repository, write_settings,
};

use super::coordinator::BackupCoordinator;

const PASSWORD_BYTES_MAX: usize = 1024;

pub type PasswordRequest = backups::PasswordRequest<Secret>;

fn check_length(password: &Secret) -> Result<(), RpcError> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.expose().len()) {
        return Err(RpcError::bad_request("the new password is empty, or over 1,024 bytes"));
    }
    Ok(())
}

impl BackupCoordinator {
    /// What [`Self::change_password`] would do.
    ///
    /// # Errors
    /// When backups are not set up, or the password is invalid.
    pub async fn preview_password(&self, request: PasswordRequest) -> Result<Preview, RpcError> {
        check_length(&request.password)?;
        self.begin(Arc::new(drop::<String>)).await?;
        let Repository { target, password, .. } = read_repository(&self.volumes.objects).await?;
        let action = match password == request.password {
            true => format!("keeps the password of the backups in {target}, which is the same"),
            false => format!(
                "changes the password of all backups in {target}. The old password stops working"
            ),
        };
        Ok(Preview { action, ..Preview::default() })
    }

    /// Replaces the password of all backups. A second call finishes an interrupted one.
    ///
    /// # Errors
    /// When backups are not set up, or the target does not work.
    pub async fn change_password(
        &self,
        PasswordRequest { password }: PasswordRequest,
        report: Arc<ReportStep>,
    ) -> Result<PasswordResult, RpcError> {
        check_length(&password)?;
        self.begin(Arc::clone(&report)).await?;
        let objects = &self.volumes.objects;
        let mut has_changed = self.remove_former_password(&report).await?;

        let present = read_repository(objects).await?;
        if present.password != password {
            let added = client(&present, true, &report).add_password(&password).await;
            added.map_err(JobError::from)?;
            // Read again, because a setup may have come in between.
            if read_repository(objects).await? != present {
                return Err(RpcError::conflict(
                    "the backup target was changed while this command was running; try again",
                ));
            }
            let changed = Repository { password, ..present.clone() };
            write_password(objects, &changed, &present.password).await?;
            has_changed = self.remove_former_password(&report).await?;
        }
        Ok(PasswordResult { changed: has_changed, exposure: self.settings().await?.exposure() })
    }

    /// Returns whether there was a former password.
    async fn remove_former_password(&self, report: &Arc<ReportStep>) -> Result<bool, RpcError> {
        let objects = &self.volumes.objects;
        let Some(former) = read_former_password(objects).await? else { return Ok(false) };
        let repository = read_repository(objects).await?;
        client(&repository, true, report).remove_password(&former).await.map_err(|error| {
            RpcError::conflict(format!(
                "the new password works, but the old password may still work too: {error}; run \
                 the command again"
            ))
        })?;

        let mut settings = self.settings().await?;
        if let Some(isolation) = &mut settings.isolation
            && std::mem::take(&mut isolation.is_password_exposed)
        {
            write_settings(objects, &settings).await?;
        }
        write_repository(objects, &read_repository(objects).await?).await?;
        Ok(true)
    }
}
