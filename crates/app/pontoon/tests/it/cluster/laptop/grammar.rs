//! Rules that hold for all commands, as far as they need a cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use pontoon_test_support::client_program;
use serde_json::Value;

use super::{Laptop, OWNER};
use crate::world::run;

const REFERENCE: &str = include_str!("../../../../../../../docs/reference/cli.md");

/// Commands that show something, but whose names don't say so.
const VIEWS: &[&str] = &["ps", "scale", "changes", "problems", "operations", "members", "node df"];

/// What the commands need that this cluster lacks: backups, a file, or a server to run on.
const UNAVAILABLE: &[&str] =
    &["backup ls", "backup rehearsal status", "store snapshot status", "kv ls", "machine ls"];

const COMPOSE_FILE: &str = "name: words
services:
  web: {image: 'box:1', command: [/bin/busybox, sleep, '999'], volumes: ['data:/data'], stop_grace_period: 1s, deploy: {update_config: {monitor: 1ms}}}
volumes: {data: {}}
";

fn in_project(laptop: &Laptop, line: &str) -> Command {
    let mut command = laptop.command(OWNER, line);
    command.current_dir(laptop.path("words"));
    command
}

pub(super) fn every_list_prints_json(laptop: &Laptop) {
    fs::create_dir_all(laptop.path("words")).unwrap();
    fs::write(laptop.path("words/compose.yaml"), COMPOSE_FILE).unwrap();
    run(in_project(laptop, "deploy")).expect_ok();

    let commands = REFERENCE.lines().filter(|line| line.starts_with("##"));
    let commands = commands.filter_map(|line| line.split_once("# pontoon ")?.1.split(" `").next());
    let is_view = |name: &&str| {
        let verb = name.rsplit(' ').next().unwrap_or_default();
        ["ls", "show", "status", "history"].contains(&verb) || VIEWS.contains(name)
    };
    let views = Vec::from_iter(commands.filter(is_view).filter(|name| !UNAVAILABLE.contains(name)));
    assert!(views.len() > 30, "{views:?}");

    let failures = Vec::from_iter(views.into_iter().filter_map(|name| {
        let argument = if name == "template show" { "postgres" } else { "" };
        let result = run(in_project(laptop, &format!("{name} {argument} --output json")));
        let is_json = serde_json::from_str::<Value>(&result.out).is_ok();
        (!is_json).then(|| format!("{name}: {}{}", result.out, result.err))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

pub(super) fn bash_completes_live_names(laptop: &Laptop) {
    symlink(client_program(), laptop.path("words/pontoon")).unwrap();
    let complete = |line: &str| {
        let script = r#"PATH=$PWD:$PATH; source <(pontoon completion bash)
            read -ra COMP_WORDS <<< "pontoon $0"; COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            _clap_complete_pontoon pontoon "${COMP_WORDS[-1]}"; echo -n "${COMPREPLY[*]}""#;
        let client = in_project(laptop, "");
        let mut bash = Command::new("bash");
        bash.args(["-c", script, line]).current_dir(laptop.path("words")).env_clear();
        bash.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let result = run(bash).expect_ok();
        assert_eq!(result.err, "", "{line}");
        result.out
    };

    assert_eq!(complete("roll"), "rollback");
    assert_eq!(complete("logs --stack wor"), "words");
    assert_eq!(complete("restart w"), "web");
    assert_eq!(complete("restart --stack missing w"), "");
    assert_eq!(complete("volume export d"), "data");
    assert_eq!(complete("node drain a"), "a");
    assert_eq!(complete("ps --context my"), "my-server");

    run(in_project(laptop, "stack rm words")).expect_ok();
}
