//! Generates the manual page from clap's help.

use std::fmt::Write;

use clap::{Arg, Command};

use super::units;

/// The text of `pontoon(1)` in troff.
pub(super) fn page(mut command: Command) -> String {
    command.build();
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut page = format!(
        ".TH PONTOON 1 \"\" \"pontoon {version}\"\n.SH NAME\npontoon \\- {about}\n.SH SYNOPSIS\n\
         .B pontoon\n.I COMMAND\n[\\fIOPTIONS\\fR]\n.SH COMMANDS\n",
        version = env!("CARGO_PKG_VERSION"),
        about = escape(about.trim_end_matches('.')),
    );
    describe(&command, "pontoon", &mut page);
    page.push_str(".SH OPTIONS OF EVERY COMMAND\n");
    command
        .get_arguments()
        .filter(|arg| arg.is_global_set())
        .for_each(|arg| option(arg, &mut page));
    page.push_str(".SH FILES\n");
    for (path, description) in [
        (units::SETTINGS, "options of the daemon when it runs as a service"),
        ("/var/lib/pontoon", "state, images, volumes of pods"),
        ("/run/pontoon/pontoon.sock", "socket that the CLI uses to connect to the daemon"),
    ] {
        append(&mut page, format_args!(".TP\n.I {path}\n{description}\n"));
    }
    page
}

/// Describes all subcommands with their options and examples.
fn describe(command: &Command, path: &str, page: &mut String) {
    let is_shown = |command: &&Command| command.get_name() != "help" && !command.is_hide_set();
    for subcommand in command.get_subcommands().filter(is_shown) {
        let path = format!("{path} {}", subcommand.get_name());
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        let operands: String = subcommand
            .get_positionals()
            .map(|arg| format!(" \\fI{}\\fR", escape(&arg.to_string())))
            .collect();
        append(page, format_args!(".SS {}{operands}\n{}\n", escape(&path), escape(&about)));
        // Global options have their own section, and positional arguments are in the heading.
        let is_own_option = |arg: &&Arg| {
            !arg.is_global_set()
                && !arg.is_positional()
                && !arg.is_hide_set()
                && !matches!(arg.get_id().as_str(), "help" | "version")
        };
        subcommand.get_arguments().filter(is_own_option).for_each(|arg| option(arg, page));
        if let Some(examples) =
            subcommand.get_after_help().filter(|_| !subcommand.has_subcommands())
        {
            append(page, format_args!(".PP\n.nf\n{}\n.fi\n", escape(&examples.to_string())));
        }
        describe(subcommand, &path, page);
    }
}

/// Describes an option.
fn option(arg: &Arg, page: &mut String) {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    append(page, format_args!(".TP\n\\fB{}\\fR\n{}\n", escape(&arg.to_string()), escape(&help)));
}

/// Appends formatted text.
fn append(page: &mut String, text: std::fmt::Arguments<'_>) {
    page.write_fmt(text).expect("writing to a String cannot fail");
}

/// Escapes text for troff: backslashes, hyphens, and dots and quotes at the start of a line.
fn escape(text: &str) -> String {
    let plain = text.replace('\\', "\\e").replace('-', "\\-");
    let lines = plain.lines().map(|line| match line.starts_with(['.', '\'']) {
        true => format!("\\&{line}"),
        false => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}
