//! Runs the commands of the host's firewall, and records the rules that were added so that they can
//! be removed later.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use pontoon_files::write_private;
use pontoon_network::{FirewallCommand, FirewallRule, FirewallTool};

use super::saved;
use crate::output::note;

/// In the data directory: the rules that were added.
const RECORD: &str = "firewall-rules.json";
/// `su` and cron often leave these out of `PATH`.
const SYSTEM_DIRECTORIES: &str = "/usr/local/sbin:/usr/sbin:/sbin";

/// The rules that were added and not removed.
pub(super) fn added_rules(data_dir: &Path) -> anyhow::Result<Vec<FirewallRule>> {
    let path = data_dir.join(RECORD);
    let rules = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    rules.with_context(|| format!("read {}; if the file is damaged, delete it", path.display()))
}

fn record(data_dir: &Path, rules: &[FirewallRule]) -> anyhow::Result<()> {
    let path = data_dir.join(RECORD);
    let write = || {
        if rules.is_empty() {
            return fs::remove_file(&path);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(data_dir)?;
        write_private(&path, &serde_json::to_vec_pretty(rules)?)
    };
    write().with_context(|| format!("write {}", path.display()))
}

/// Adds the rules. Returns what the user should know about reboots, as the end of a message.
pub(super) fn add(rules: &[FirewallRule], data_dir: &Path) -> anyhow::Result<String> {
    // Recorded first, so that no rule is forgotten if this process is interrupted.
    let mut added = added_rules(data_dir)?;
    added.extend(Vec::from_iter(rules.iter().filter(|rule| !added.contains(rule)).cloned()));
    record(data_dir, &added)?;

    let file = saved::find_file();
    for rule in rules {
        rule.add().iter().try_for_each(|command| run(command).map(drop))?;
        if let Some((file, line)) = file.zip(rule.saved_line()) {
            saved::add(file, &line)?;
        }
    }

    let uses_iptables = rules.iter().any(|rule| rule.saved_line().is_some());
    let uses_nftables = rules.iter().any(|rule| rule.tool == FirewallTool::Nftables);
    Ok(match file {
        Some(file) if uses_iptables && !uses_nftables => {
            format!(" They are also saved in {}.", file.display())
        }
        _ if uses_iptables || uses_nftables => {
            " They won't survive a reboot unless you add them to your firewall's configuration. \
             They have the comment \"pontoon\"."
                .to_owned()
        }
        _ => String::new(),
    })
}

/// Removes the rules that were added, and returns their number.
///
/// # Errors
/// When the record cannot be used. A command that fails only causes a warning: the administrator
/// may have removed the rule, or the whole firewall.
pub(in crate::command) fn remove_added(data_dir: &Path) -> anyhow::Result<usize> {
    let rules = added_rules(data_dir)?;
    if rules.is_empty() {
        return Ok(0);
    }
    let mut removed = 0;
    for rule in &rules {
        match remove(rule) {
            Ok(()) => removed += 1,
            Err(error) => note(&format!("warning: {error:#}")),
        }
    }
    record(data_dir, &[])?;
    Ok(removed)
}

fn remove(rule: &FirewallRule) -> anyhow::Result<()> {
    let unsaved = match saved::find_file().zip(rule.saved_line()) {
        Some((file, line)) => saved::remove(file, &line),
        None => Ok(()),
    };
    let commands = match rule.list_chain() {
        Some(list) => rule.remove_listed(&run(&list)?),
        None => rule.remove(),
    };
    commands.iter().try_for_each(|command| run(command).map(drop))?;
    unsaved
}

/// Finds the firewalld zones of network devices.
#[derive(Default)]
pub(super) struct Zones(BTreeMap<String, Option<String>>);

impl Zones {
    /// `None` for a device without a zone, to which the default zone applies.
    pub(super) fn of(&mut self, device: &str) -> Option<String> {
        let ask = || {
            let arguments = vec![format!("--get-zone-of-interface={device}")];
            let zone = run(&FirewallCommand { program: "firewall-cmd", arguments }).ok()?;
            Some(zone.trim().to_owned())
        };
        self.0.entry(device.to_owned()).or_insert_with(ask).clone()
    }
}

/// Runs a command, and returns its output.
fn run(command: &FirewallCommand) -> anyhow::Result<String> {
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".to_owned());
    let output = Command::new(command.program)
        .args(&command.arguments)
        .env("PATH", format!("{path}:{SYSTEM_DIRECTORIES}"))
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("run `{command}`"))?;
    if !output.status.success() {
        bail!("`{command}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
