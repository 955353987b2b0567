//! What `install` does to make the first deploy work: it offers the missing firewall rules, and
//! prints the result of the self-test.

use std::path::Path;

use anyhow::bail;
use pontoon_admin_types::cluster::self_test::CheckResult;
use pontoon_client::cli::Confirm;
use pontoon_config::DaemonConfig;
use pontoon_join::doctor::JoinTarget;
use pontoon_join::host;

use super::files::Layout;
use super::remove::config;
use super::settings::EnvironmentFile;
use crate::cli::{self, FirewallMode, Global, JoinOptions};
use crate::client::DaemonClient;
use crate::command::doctor::self_test;
use crate::command::firewall::{self, Plan};
use crate::output::{self, note};

/// The configuration of the installed service, if there is one.
pub(in crate::command) fn installed_config() -> Option<DaemonConfig> {
    let layout = Layout::installed(Path::new("/")).ok()??;
    config(&EnvironmentFile::read(&layout).ok()?).ok()
}

/// The global options with the installed service's directories, unless the user has chosen others.
pub(in crate::command) fn installed_directories(global: &Global) -> Global {
    let mut global = global.clone();
    let Some(config) = installed_config() else { return global };
    if global.data_dir == Path::new(cli::DATA_DIR) {
        global.data_dir = config.data_dir;
    }
    if global.run_dir == Path::new(cli::RUN_DIR) {
        global.run_dir = config.run_dir;
    }
    global
}

/// The checks of one run of `install`.
pub(super) struct Checks {
    config: DaemonConfig,
    client: DaemonClient,
    is_joining: bool,
    /// Whether the firewall keeps new nodes out.
    blocks_new_nodes: bool,
}

impl Checks {
    /// Offers the missing firewall rules. Call it before the service starts.
    ///
    /// # Errors
    /// When the user has accepted the rules, and they cannot be added.
    pub(super) async fn begin(
        settings: &EnvironmentFile,
        mode: FirewallMode,
        join: Option<&JoinOptions>,
    ) -> anyhow::Result<Self> {
        let config = config(settings)?;
        let client = DaemonClient::new(&config.run_dir);
        let mut checks =
            Self { config, client, is_joining: join.is_some(), blocks_new_nodes: false };
        if mode == FirewallMode::Skip {
            return Ok(checks);
        }

        let mut needs = firewall::needs(Some(&checks.config), &checks.client).await;
        checks.blocks_new_nodes = needs.blocks_new_nodes().await;
        if let Some(join) = join.filter(|_| checks.blocks_new_nodes) {
            let token = join.token.clone().unwrap_or_default();
            needs.add_cluster(&JoinTarget { token, manager: join.manager.clone() }).await;
        }
        match Plan::new(needs, &checks.config.data_dir).await {
            Ok(plan) if plan.is_required => offer(&plan, mode, &checks.config.data_dir).await?,
            Ok(_) => {}
            Err(error) if mode == FirewallMode::Allow => return Err(error),
            Err(error) => note(&format!("warning: {error:#}")),
        }
        Ok(checks)
    }

    /// Prints the result of the self-test, if the installation has succeeded so far.
    ///
    /// # Errors
    /// That of `installed`, or when the server cannot run a pod.
    pub(super) async fn finish(self, installed: anyhow::Result<()>) -> anyhow::Result<()> {
        if installed.is_err()
            && self.is_joining
            && let Some(address) = self.own_address().await
        {
            note(&format!(
                "If the existing nodes have a firewall, first run this on each of them: pontoon \
                 firewall allow --node {address}"
            ));
        }
        installed?;

        if self.blocks_new_nodes {
            note("");
            note(
                "This server's firewall keeps new nodes out. Before you add a server, run this \
                 here: pontoon firewall allow --node ITS_ADDRESS",
            );
        }
        self.print_self_test().await
    }

    async fn own_address(&self) -> Option<std::net::IpAddr> {
        let configured = self.config.public_address.or(self.config.listen).map(Into::into);
        match self.config.advertise.or(configured) {
            None => host::default_address().await.ok()?.map(|(address, _)| address),
            address => address,
        }
    }

    async fn print_self_test(&self) -> anyhow::Result<()> {
        let spinner = output::spinner("testing this server …");
        let result = self_test(&self.client, &self.config.data_dir).await;
        drop(spinner);
        if let Some(failure) = result.pod.failure() {
            bail!(
                "Pontoon is installed, but {failure}. The node takes no new pods until you fix \
                 that. To test it again, run `pontoon doctor`"
            );
        }

        let mut passed = Vec::new();
        for (name, check) in result.checks() {
            match check.result {
                CheckResult::Ok => passed.push(name),
                CheckResult::Failed => {
                    note(&format!("warning: self-test: {name}: {}", check.detail))
                }
                CheckResult::Skipped => {}
            }
        }
        let has_failed = result.checks().iter().any(|(_, check)| check.failure().is_some());
        let verdict = if has_failed { "Self-test passed only for" } else { "Self-test passed" };
        note(&format!("{verdict}: {}.", passed.join(", ")));
        Ok(())
    }
}

async fn offer(plan: &Plan, mode: FirewallMode, data_dir: &Path) -> anyhow::Result<()> {
    note(&format!(
        "The host's firewall ({}) blocks traffic that Pontoon needs. These commands allow it:",
        plan.tools()
    ));
    note("");
    for command in plan.commands() {
        note(&format!("    {command}"));
    }
    note("");
    if mode == FirewallMode::Allow || Confirm::offer("Run them now?")? {
        note(&plan.apply(data_dir).await?);
    } else {
        note("To run them, use: pontoon firewall allow");
    }
    Ok(())
}
