//! The top-level help: the everyday commands by task, and all commands with `pontoon help --all`.

use std::ffi::OsString;

use clap::{Command, Parser};

use super::hints;

struct Group {
    title: &'static str,
    everyday: &'static [&'static str],
    others: &'static [&'static str],
}

const GROUPS: &[Group] = &[
    Group {
        title: "Get started",
        everyday: &["install", "login"],
        others: &["demo", "up", "doctor", "context"],
    },
    Group {
        title: "Deploy",
        everyday: &["deploy", "rollback"],
        others: &[
            "promote",
            "preview",
            "template",
            "build",
            "dockerfile",
            "registry",
            "image",
            "import",
        ],
    },
    Group {
        title: "Manage your app",
        everyday: &["env", "db", "domain", "scale", "restart", "stack"],
        others: &["maintenance", "updates", "service"],
    },
    Group {
        title: "Monitor and debug",
        everyday: &["status", "ps", "logs", "exec", "cp", "ui"],
        others: &["port-forward", "top", "traffic", "requests", "problems", "changes", "notify"],
    },
    Group {
        title: "Protect your data",
        everyday: &["backup", "volume"],
        others: &["operations", "store"],
    },
    Group {
        title: "Manage servers",
        everyday: &["node"],
        others: &[
            "join-token",
            "join",
            "init",
            "leave",
            "members",
            "firewall",
            "upgrade",
            "settings",
            "machine",
            "daemon",
            "stop-pods",
            "uninstall",
        ],
    },
    Group {
        title: "Users and security",
        everyday: &["user"],
        others: &["cert", "ca", "secrets-key", "audit"],
    },
    Group { title: "Networking and HTTPS", everyday: &[], others: &["acme", "ingress", "policy"] },
    Group {
        title: "Kubernetes, Consul and etcd",
        everyday: &[],
        others: &["kubeconfig", "compose", "kv", "lock", "acl", "etcd-env"],
    },
    Group { title: "Other", everyday: &[], others: &["completion", "licenses"] },
];

/// Parses a command line, with the grouped help and hints for wrong guesses.
///
/// # Errors
/// A usage error, or the help text.
pub fn parse<P: Parser>(arguments: &[OsString]) -> Result<P, clap::Error> {
    let wants_all = matches!(arguments, [_, help, all] if (help == "help" || help == "--help") && all == "--all");
    let mut parser = grouped(P::command(), wants_all);
    let arguments = if wants_all { &arguments[..2] } else { arguments };
    let mut matches = parser
        .try_get_matches_from_mut(arguments)
        .map_err(|error| hints::explain(error, &parser, arguments))?;
    P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut parser))
}

/// clap lists subcommands under a single heading, so the list becomes a part of the template.
fn grouped(parser: Command, shows_all: bool) -> Command {
    let header = parser.get_styles().get_header();
    let literal = parser.get_styles().get_literal();
    let mut sections = vec!["{about}".to_owned(), "{usage-heading} {usage}".to_owned()];
    for group in GROUPS {
        let names = group.everyday.iter().chain(group.others.iter().filter(|_| shows_all));
        // The small client has no server commands.
        let lines = String::from_iter(names.filter_map(|name| {
            let about = parser.find_subcommand(name)?.get_about()?;
            Some(format!("\n  {literal}{name:<13}{literal:#} {about}"))
        }));
        if !lines.is_empty() {
            let others = group.others.iter().copied();
            let others = others.filter(|name| !shows_all && parser.find_subcommand(name).is_some());
            let others = match Vec::from_iter(others).join(", ") {
                others if others.is_empty() => others,
                others => format!("\n  Also: {others}"),
            };
            sections.push(format!("{header}{}:{header:#}{lines}{others}", group.title));
        }
    }

    sections.push(if shows_all {
        format!("{header}Options:{header:#}\n{{options}}")
    } else {
        "Run `pontoon help --all` for all commands, or `pontoon COMMAND --help` for details."
            .to_owned()
    });
    parser.help_template(sections.join("\n\n") + "{after-help}")
}
