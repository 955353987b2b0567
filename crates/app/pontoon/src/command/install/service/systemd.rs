//! The service under systemd.

use std::path::Path;

use anyhow::Context;
use pontoon_client::service_manager::ServiceManager;

use super::{Service, run, start_failed};
use crate::command::install::{Layout, units};

pub(super) struct Systemd;

impl Service for Systemd {
    fn enable(&self) -> anyhow::Result<()> {
        systemctl(&["enable", "--quiet", units::DAEMON])
    }

    fn restart(&self, _: &Path) -> anyhow::Result<()> {
        systemctl(&["daemon-reload"])?;
        // The daemon notifies systemd when it is ready, and `systemctl` waits for that.
        systemctl(&["restart", units::DAEMON])
            .with_context(|| start_failed(ServiceManager::Systemd))
    }

    fn disable(&self) -> anyhow::Result<()> {
        systemctl(&["disable", "--quiet", "--now", units::DAEMON])
    }

    fn clean_up(&self, layout: &Layout) -> anyhow::Result<()> {
        systemctl(&["daemon-reload"])?;
        if layout.is_packaged() { Ok(()) } else { systemctl(&["stop", units::PODS]) }
    }
}

fn systemctl(words: &[&str]) -> anyhow::Result<()> {
    run("systemctl", words)
}
