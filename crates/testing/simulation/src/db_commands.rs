//! The `db` and `backup` commands that stories run, and what they observe of a database.

use std::sync::Arc;

use pontoon_admin_types::databases::{
    DatabaseAction, DatabaseOutcome, DatabaseRequest, RecoveryWindow,
};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::StackName;
use serde_json::json;

use crate::ledger::Rows;
use crate::postgres::{IMAGE, PASSWORD};
use crate::system::random;
use crate::user::{NAMESPACE, STACK, User, spec_of};

/// The service of the database that commands change.
pub(crate) const DATABASE: &str = "db";
pub(crate) const FIRST_VERSION: u32 = 16;

const APP_FILE: &str = "
services:
  uploads:
    image: pontoon.local/hello
    volumes: [uploads:/data]
volumes: {uploads: {}}
";

/// A running server and its data.
pub(crate) struct ObservedServer {
    pub node: &'static str,
    pub major: u32,
    pub rows: Rows,
}

/// A Compose file with a database for each name.
pub(crate) fn file_with_databases(names: &[&str]) -> String {
    let mut file = json!({});
    for name in names {
        file["services"][name] = json!({
            "image": format!("{IMAGE}:{FIRST_VERSION}"),
            "environment": {"POSTGRES_PASSWORD": PASSWORD},
            "labels": {"pontoon.io/backup-dump": "postgres", "pontoon.io/backup-pitr": "true"},
            "volumes": [format!("{name}:/var/lib/postgresql/data")],
        });
        file["volumes"][name] = json!({});
    }
    file.to_string()
}

impl User {
    /// Runs a confirmed `db` command on [`DATABASE`].
    pub(crate) async fn db(&self, action: DatabaseAction) -> Result<DatabaseOutcome, RpcError> {
        self.db_with(action, false).await
    }

    /// Like [`Self::db`], with or without `--node-is-off`.
    pub(crate) async fn db_with(
        &self,
        action: DatabaseAction,
        node_is_off: bool,
    ) -> Result<DatabaseOutcome, RpcError> {
        let database = Some(DATABASE.to_owned());
        let request = DatabaseRequest { database, action, is_confirmed: true, node_is_off };
        let host = &self.cluster.follower().databases;
        let plan = host.plan(&StackName::new(NAMESPACE, STACK), "user", &request).await?;
        if let Some(node) = &plan.off_node {
            host.declare_off(node).await?;
        }
        let outcome = host.perform(plan.operation, Arc::new(log_progress)).await?;
        tracing::info!(outcome.message);
        Ok(outcome)
    }

    /// Deploys a stack that declares the database, and has no other service.
    pub(crate) async fn declare_database(&self) {
        self.prepare(self.deploy(spec_of(&file_with_databases(&[DATABASE])))).await;
    }

    /// The seed decides whether the Compose file has the database, or `db add` adds it to an app.
    pub(crate) async fn create_database(&self) {
        if random().is_multiple_of(2) {
            return self.declare_database().await;
        }
        self.prepare(self.deploy(spec_of(APP_FILE))).await;
        let image = format!("{IMAGE}:{FIRST_VERSION}");
        self.prepare(self.db(DatabaseAction::Add { image, engine: None, variable: None })).await;
    }

    /// `backup setup`. The schedule and the archive start at once.
    pub(crate) async fn set_up_backups(&self) {
        let target = std::env::current_dir().unwrap().join("backups");
        let request = json!({"target": target, "password": PASSWORD, "verifySeconds": 0});
        let request = serde_json::from_value(request).unwrap();
        let backups = &self.cluster.follower().backups;
        let client = pontoon_backup::offsite::SetupClient::default();
        backups.set_up(request, client, Arc::new(log_progress)).await.unwrap();
    }

    /// The database's recovery windows, as `db ls` shows them.
    pub(crate) async fn recovery_windows(&self) -> Vec<RecoveryWindow> {
        let status = self.cluster.follower().backups.recovery_status(NAMESPACE, STACK, DATABASE);
        status.await.map(|status| status.windows).unwrap_or_default()
    }

    pub(crate) async fn wait_for_recovery_window(&self) {
        let has_window = async || self.recovery_windows().await.pop();
        self.wait_for("the database has a recovery window", has_window).await;
    }

    /// The only server of a service.
    pub(crate) fn server(&self, service: &str) -> ObservedServer {
        let mut found = Vec::new();
        for (&node, disk) in self.cluster.disks.lock().iter_mut() {
            let own = disk.servers().filter(|(_, server)| server.service == service);
            let uids = Vec::from_iter(own.map(|(uid, _)| uid.clone()));
            for pod_uid in uids {
                let instance = disk.instance(&pod_uid).unwrap();
                let major = instance.directory.major;
                found.push(ObservedServer { node, major, rows: instance.rows.clone() });
            }
        }
        assert_eq!(found.len(), 1, "{service} must have exactly one server");
        found.remove(0)
    }

    /// Lets the database go back once, to any data that starts with these rows.
    pub(crate) fn agree_to_keep_only(&self, rows: Rows) {
        self.cluster.seen.lock().ledger.agree_to_loss(DATABASE, rows);
    }

    /// How often the database has gone back to other data.
    pub(crate) fn database_losses(&self) -> u32 {
        self.cluster.seen.lock().ledger.losses(DATABASE)
    }
}

pub(crate) fn log_progress(progress: String) {
    tracing::info!(progress);
}
