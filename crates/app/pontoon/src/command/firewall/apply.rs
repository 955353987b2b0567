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
    let mut is_saved = false;
    let mut is_temporary = false;
    for rule in rules {
        rule.add().iter().try_for_each(|command| run(command).map(drop))?;
        match file.zip(rule.saved_line()) {
            Some((file, line)) if saved::add(file, &line)? => is_saved = true,
            _ => is_temporary |= !is_kept_by_its_tool(rule),
        }
    }

    Ok(match file {
        _ if is_temporary => {
            " To keep them after a reboot, add the rules with the comment \"pontoon\" to your \
             firewall's configuration."
                .to_owned()
        }
        Some(file) if is_saved => format!(" They are also saved in {}.", file.display()),
        _ => String::new(),
    })
}

/// Whether the rule's commands change the firewall's permanent configuration.
fn is_kept_by_its_tool(rule: &FirewallRule) -> bool {
    matches!(rule.tool, FirewallTool::Ufw | FirewallTool::Firewalld)
}

/// Removes the rules that were added, and returns their number.
///
/// # Errors
/// When rules remain. They stay in the record, for the next attempt.
pub(in crate::command) fn remove_added(data_dir: &Path) -> anyhow::Result<usize> {
    let rules = added_rules(data_dir)?;
    if rules.is_empty() {
        return Ok(0);
    }
    let mut remaining = Vec::new();
    for rule in &rules {
        if let Err(error) = remove(rule) {
            note(&format!("warning: {error:#}"));
            remaining.push(rule.clone());
        }
    }
    record(data_dir, &remaining)?;
    if !remaining.is_empty() {
        bail!(
            "{} could not be removed. Start the firewall if it is stopped, and run the failed \
             commands again",
            super::count(remaining.len())
        );
    }
    Ok(rules.len())
}

fn remove(rule: &FirewallRule) -> anyhow::Result<()> {
    if let Some((file, line)) = saved::find_file().zip(rule.saved_line()) {
        saved::remove(file, &line)?;
    }
    let delete = || {
        let mut commands = match rule.list_chain() {
            Some(list) => rule.remove_listed(&run(&list)?),
            None => rule.remove(),
        };
        // A node that leaves takes its devices out of firewalld's running configuration, and
        // firewall-cmd fails to remove them a second time.
        if rule.tool == FirewallTool::Firewalld
            && let Some(device) = rule.allowance.device()
            && Zones::default().of(device).is_none()
        {
            commands.retain(|command| command.arguments.iter().any(|word| word == "--permanent"));
        }
        commands.iter().try_for_each(|command| run(command).map(drop))
    };
    match delete() {
        // iptables and nft fail if the rule or its chain is gone, as after a reboot.
        Err(error) if !is_kept_by_its_tool(rule) => {
            note(&format!("A rule seems to be gone already: {error:#}"));
            Ok(())
        }
        result => result,
    }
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
