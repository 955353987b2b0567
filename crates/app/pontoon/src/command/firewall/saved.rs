//! Edits the file from which the host restores its iptables rules at boot. `iptables-save` would
//! also store the temporary rules of Docker and fail2ban, and drop the administrator's comments.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;

use crate::command::install::replace_file;

/// The files of Debian and Ubuntu, Alpine, Arch, and Red Hat.
const FILES: [&str; 4] = [
    "/etc/iptables/rules.v4",
    "/etc/iptables/rules-save",
    "/etc/iptables/iptables.rules",
    "/etc/sysconfig/iptables",
];

/// The host's file, if it has one with a filter table.
pub(super) fn find_file() -> Option<&'static Path> {
    let has_filter = |text: String| text.lines().any(|line| line.trim() == "*filter");
    FILES.into_iter().map(Path::new).find(|path| fs::read_to_string(path).is_ok_and(has_filter))
}

/// Returns whether the file has the rule now.
pub(super) fn add(file: &Path, rule: &str) -> anyhow::Result<bool> {
    let text = edit(file, |text| with_rule(text, rule))?;
    Ok(text.lines().any(|line| is_rule(line, rule)))
}

pub(super) fn remove(file: &Path, rule: &str) -> anyhow::Result<()> {
    edit(file, |text| without_rule(text, rule)).map(drop)
}

/// Returns the new text.
fn edit(file: &Path, change: impl FnOnce(&str) -> String) -> anyhow::Result<String> {
    let context = || format!("read {}", file.display());
    // A symbolic link must stay one.
    let file = fs::canonicalize(file).with_context(context)?;
    let text = fs::read_to_string(&file).with_context(context)?;
    let mode = fs::metadata(&file).with_context(context)?.permissions().mode() & 0o777;
    let changed = change(&text);
    if changed != text {
        replace_file(&file, mode, &mut changed.as_bytes())?;
    }
    Ok(changed)
}

/// Adds a rule before the other rules of the filter table. A rule for a chain that the file doesn't
/// declare is left out, because the whole file would fail to load.
fn with_rule(text: &str, rule: &str) -> String {
    let mut lines = Vec::from_iter(text.lines());
    let table = lines.iter().enumerate().skip_while(|(_, line)| line.trim() != "*filter").skip(1);
    let chain = rule.split_whitespace().nth(1).unwrap_or_default();
    let mut has_chain = ["INPUT", "FORWARD"].contains(&chain);
    let mut first_rule = None;
    for (index, line) in table {
        has_chain |= line.starts_with(&format!(":{chain} "));
        // A rule may begin with its counters.
        if line.trim_start().starts_with(['-', '[']) || line.trim() == "COMMIT" {
            first_rule = Some(index);
            break;
        }
    }
    match first_rule {
        Some(index) if has_chain && !lines.iter().any(|line| is_rule(line, rule)) => {
            lines.insert(index, rule);
            lines.join("\n") + "\n"
        }
        _ => text.to_owned(),
    }
}

fn without_rule(text: &str, rule: &str) -> String {
    text.split_inclusive('\n').filter(|line| !is_rule(line, rule)).collect()
}

/// `iptables-save` may have written the line again, with counters.
fn is_rule(line: &str, rule: &str) -> bool {
    let line = line.trim();
    let after_counters = line.strip_prefix('[').and_then(|rest| rest.split_once("] "));
    after_counters.map_or(line, |(_, rest)| rest) == rule
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# Don't edit.\n*nat\n-A POSTROUTING -j MASQUERADE\nCOMMIT\n*filter\n\
                        :INPUT ACCEPT [0:0]\n[5:300] -A INPUT -j REJECT\nCOMMIT\n";
    const RULE: &str = "-A INPUT -i br0 -j ACCEPT";

    #[test]
    fn a_rule_is_added_once_before_the_other_filter_rules() {
        let added = with_rule(FILE, RULE);
        assert!(added.contains(&format!("[0:0]\n{RULE}\n[5:300] -A INPUT -j REJECT")), "{added}");
        assert_eq!(with_rule(&added, RULE), added);
        assert_eq!(without_rule(&added, RULE), FILE);
    }

    #[test]
    fn a_rule_is_removed_after_it_was_saved_with_counters() {
        let saved = with_rule(FILE, RULE).replace(RULE, &format!("[7:420] {RULE}"));
        assert_eq!(without_rule(&saved, RULE), FILE);
    }

    #[test]
    fn a_rule_for_an_undeclared_chain_is_left_out() {
        assert_eq!(with_rule(FILE, "-A DOCKER-USER -i br0 -j ACCEPT"), FILE);
    }
}
