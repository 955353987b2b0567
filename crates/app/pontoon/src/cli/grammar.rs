//! Checks that every command follows the grammar in docs/reference/client.md. A new command fails
//! these tests until it uses the shared argument types, or is listed here with a reason.

use std::any::TypeId;
use std::collections::BTreeSet;

use clap::{Arg, Command, CommandFactory};
use pontoon_client::cli::{BackupTime, Confirm, NameKind, PastTime, RestoreTime};
use pontoon_client::completion::kind_of;

use super::Cli;

/// Commands, or groups of commands, to which a rule doesn't apply, and why.
type Exceptions = &'static [(&'static str, &'static [&'static str])];

const NOT_ON_A_CLUSTER: Exceptions = &[
    (
        "They act on the server that runs them",
        &[
            "daemon",
            "doctor",
            "firewall",
            "init",
            "install",
            "join",
            "leave",
            "stop-pods",
            "uninstall",
            "up",
            "upgrade",
        ],
    ),
    (
        "They act on this computer",
        &["completion", "compose", "context", "demo", "licenses", "login", "machine"],
    ),
    ("It writes certificates for the etcd port, which is local by default", &["etcd-env"]),
    ("It connects the Docker sockets of two clusters", &["import"]),
    ("Like `consul`, they take the address of Consul's API", &["kv", "lock"]),
];

const NOT_ON_AN_APP: Exceptions = &[(
    "They act on the whole cluster, or on things that stacks share",
    &[
        "acl",
        "acme",
        "audit",
        "backup",
        "build",
        "ca",
        "cert",
        "image",
        "ingress",
        "join-token",
        "kubeconfig",
        "members",
        "node",
        "notify",
        "operations",
        "policy",
        "registry",
        "secrets-key",
        "settings",
        "status",
        "store",
        "template",
        "ui",
        "user",
    ],
)];

/// The last words of commands that remove or replace something.
const DESTRUCTIVE_VERBS: &[&str] = &[
    "clone",
    "delete",
    "detach",
    "disable",
    "drain",
    "erase",
    "import",
    "leave",
    "load",
    "logout",
    "off",
    "prune",
    "recover",
    "reset",
    "reset-password",
    "restore",
    "revoke",
    "rm",
    "rollback",
    "stop",
    "switch",
    "undo",
    "uninstall",
    "unset",
];

const NOT_DESTRUCTIVE: Exceptions = &[
    ("They only add images", &["image import", "image load"]),
    ("They behave like the commands of `consul kv`", &["kv import"]),
    (
        "One command undoes them, and nothing is lost",
        &["machine stop", "settings unset", "stack revoke"],
    ),
];

const OWN_CONFIRMATION: Exceptions = &[("It only adds services", &["import swarm"])];

const OTHER_STACK: Exceptions = &[("The argument is a second stack", &["db attach", "db clone"])];

const OTHER_WORDS: Exceptions = &[("A Compose project needn't be a stack", &["service rm"])];

/// Options whose names suggest a point in time.
const TIME_OPTIONS: &[&str] = &["since", "until", "time", "before", "backup"];

const NOT_A_TIME: Exceptions = &[("Its --backup is on or off", &["volume set"])];

/// Every command that can run, with its name, such as `stack rm`. Hidden ones are left out.
pub(super) fn commands() -> Vec<(String, Command)> {
    fn collect(parent: &Command, prefix: &str, all: &mut Vec<(String, Command)>) {
        for command in parent.get_subcommands() {
            if command.is_hide_set() || command.get_name() == "help" {
                continue;
            }
            let name = format!("{prefix}{}", command.get_name());
            collect(command, &format!("{name} "), all);
            if !command.has_subcommands() {
                all.push((name, command.clone()));
            }
        }
    }

    let mut parser = Cli::command();
    parser.build();
    let mut all = Vec::new();
    collect(&parser, "", &mut all);
    all
}

fn option<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|argument| argument.get_long() == Some(name))
}

fn covers(exception: &str, name: &str) -> bool {
    name.strip_prefix(exception).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn is_listed(exceptions: Exceptions, name: &str) -> bool {
    exceptions.iter().flat_map(|(_, names)| *names).any(|exception| covers(exception, name))
}

/// Fails if a command breaks the rule without an exception, or if an exception isn't needed.
#[track_caller]
fn assert_rule(exceptions: Exceptions, holds: impl Fn(&str, &Command) -> bool) {
    let breaking = commands().into_iter().filter(|(name, command)| !holds(name, command));
    let breaking = Vec::from_iter(breaking.map(|(name, _)| name));

    let unexplained = Vec::from_iter(breaking.iter().filter(|name| !is_listed(exceptions, name)));
    let listed = exceptions.iter().flat_map(|(_, names)| *names);
    let unneeded =
        Vec::from_iter(listed.filter(|listed| !breaking.iter().any(|name| covers(listed, name))));
    assert!(
        unexplained.is_empty() && unneeded.is_empty(),
        "these break the rule: {unexplained:?}\nthese exceptions aren't needed: {unneeded:?}"
    );
}

fn has_confirm(command: &Command) -> bool {
    command.get_groups().any(|group| group.get_id() == Confirm::GROUP)
}

#[test]
fn every_command_on_a_cluster_works_from_another_computer() {
    assert_rule(NOT_ON_A_CLUSTER, |_, command| {
        option(command, "context").is_some() && option(command, "kubeconfig").is_some()
    });
}

#[test]
fn every_command_on_an_app_takes_an_optional_stack() {
    assert_rule(NOT_ON_AN_APP, |name, command| {
        let stack = option(command, "stack").filter(|stack| !stack.is_required_set());
        is_listed(NOT_ON_A_CLUSTER, name)
            || stack.is_some_and(|stack| kind_of(stack) == Some(NameKind::Stack))
    });
}

#[test]
fn a_command_that_names_a_part_of_a_stack_takes_a_stack() {
    assert_rule(&[], |_, command| {
        let kinds = Vec::from_iter(command.get_arguments().filter_map(kind_of));
        let names_part = kinds.iter().any(|k| matches!(k, NameKind::Service | NameKind::Volume));
        !names_part || option(command, "stack").is_some()
    });
}

#[test]
fn no_command_requires_the_name_of_its_own_stack() {
    assert_rule(OTHER_STACK, |_, command| {
        let mut required = command.get_positionals().filter(|name| name.is_required_set());
        required.all(|name| kind_of(name) != Some(NameKind::Stack))
    });
}

#[test]
fn every_point_in_time_has_a_shared_type() {
    let shared =
        [TypeId::of::<PastTime>(), TypeId::of::<BackupTime>(), TypeId::of::<RestoreTime>()];
    assert_rule(NOT_A_TIME, |_, command| {
        command.get_arguments().all(|argument| {
            let parser = argument.get_value_parser().type_id();
            let is_time = argument.get_long().is_some_and(|name| TIME_OPTIONS.contains(&name))
                || parser == TypeId::of::<jiff::Timestamp>();
            !is_time || shared.iter().any(|shared| parser == *shared)
        })
    });
}

#[test]
fn every_destructive_command_has_the_shared_confirmation() {
    assert_rule(NOT_DESTRUCTIVE, |_, command| {
        !DESTRUCTIVE_VERBS.contains(&command.get_name()) || has_confirm(command)
    });
}

#[test]
fn yes_and_dry_run_only_come_together() {
    assert_rule(OWN_CONFIRMATION, |_, command| {
        has_confirm(command)
            || ["yes", "dry-run"].iter().all(|name| option(command, name).is_none())
    });
}

#[test]
fn lists_have_one_name_and_print_json() {
    assert_rule(&[], |_, command| {
        let is_list = command.get_name() == "ls";
        let accepts_list = command.get_all_aliases().any(|alias| alias == "list");
        let output = option(command, "output").map(Arg::get_possible_values).unwrap_or_default();
        command.get_name() != "list"
            && is_list == accepts_list
            && output.iter().any(|format| format.get_name() == "json")
    });
}

#[test]
fn arguments_use_one_word_for_each_thing() {
    assert_rule(OTHER_WORDS, |_, command| {
        let placeholders = command.get_arguments().flat_map(Arg::get_value_names).flatten();
        let options = command.get_arguments().filter_map(Arg::get_long);
        let words = placeholders.map(|name| name.as_str()).chain(options);
        let words = BTreeSet::from_iter(words.map(str::to_ascii_lowercase));
        ["app", "claim", "copy", "copies", "project"].iter().all(|word| !words.contains(*word))
    });
}
