//! Checks the commands that we tell users to run: in examples, hints, messages, the dashboard and
//! the manual.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Command, CommandFactory};
use pontoon_client::cli::help;
use pontoon_client::cli::hints::HINTS;

use super::Cli;
use super::grammar::commands;

/// Tests and these pages name removed, mistyped and internal commands on purpose.
const SKIPPED: &[&str] =
    &["tests", "tests.rs", "testing", "target", "node_modules", "daemon/README.md", "decisions"];

fn parse_error(line: &str) -> Option<clap::Error> {
    let words = Vec::from_iter(line.split_whitespace().map(OsString::from));
    help::parse::<Cli>(&words).err()
}

#[test]
fn every_hint_is_shown() {
    for hint in HINTS {
        for word in hint.words {
            let line = format!("pontoon {} {word} 80:80", hint.command);
            let error = parse_error(&line).map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains(hint.advice), "{line}: {error}");
            assert_eq!(error.matches("tip:").count(), 1, "{error}");
        }
    }

    let error = |line| parse_error(line).unwrap().to_string();
    assert!(error("pontoon --run-dir /a config:set A=1").contains("pontoon env set"));
    assert!(error("pontoon logs --app shop").contains("use --stack"));
    assert!(!error("pontoon acl rm").contains("service rm"));
}

#[test]
fn examples_parse() {
    let mut problems = Vec::new();
    for (_, command) in commands() {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples = help.lines().filter_map(|line| line.strip_prefix("  "));
        // An explanation follows after several spaces.
        let examples = Vec::from_iter(examples.filter_map(|line| line.trim().split("  ").next()));

        // The other examples need a shell, or leave something out.
        let is_plain = |line: &&str| {
            line.starts_with("pontoon ") && !line.contains(['|', '&', '<', '>', '$', '…', '\\'])
        };
        for line in examples.into_iter().filter(is_plain) {
            let words = pontoon_client::cli::environment::split_words(line);
            let words = Vec::from_iter(words.into_iter().map(OsString::from));
            // A value may name a file or a variable that only the user has.
            let error = help::parse::<Cli>(&words).err();
            let error = error.filter(|error| error.kind() != ErrorKind::ValueValidation);
            problems.extend(error.map(|error| format!("{line}: {error}")));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn advice_names_only_commands_and_options_that_exist() {
    let mut parser = Cli::command();
    parser.build();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
    let mut files = vec![root.join("README.md")];
    for directory in ["crates", "docs", "examples"] {
        collect_files(&root.join(directory), &mut files);
    }

    let mut problems = Vec::new();
    let mut count = 0;
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let is_page = file.extension().is_some_and(|extension| extension == "md");
        for line in command_lines(&text, is_page) {
            count += 1;
            let file = file.strip_prefix(root).unwrap().display();
            let problem = unknown_word(&parser, &line);
            problems.extend(problem.map(|word| format!("{file}: {word} in `pontoon {line}`")));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(count > 1000, "found only {count} commands");
}

#[test]
fn wrong_advice_is_found() {
    let mut parser = Cli::command();
    parser.build();
    let text = "run `pontoon stack \\\n    delete {name}` or `pontoon logs --app {name}`, then \
                `pontoon exec web --stack={name} -- ls --all`";

    let lines = command_lines(text, false);
    let unknown = Vec::from_iter(lines.iter().map(|line| unknown_word(&parser, line)));
    assert_eq!(unknown, [Some("delete"), Some("--app"), None]);
}

fn collect_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if SKIPPED.iter().any(|name| path.ends_with(name)) || path.ends_with(file!()) {
            continue;
        }
        if path.is_dir() {
            collect_files(&path, files);
        } else if ["rs", "js", "md"].iter().any(|end| path.extension() == Some(end.as_ref())) {
            files.push(path);
        }
    }
}

/// The arguments of each `pontoon` command in backquotes and, on a page, in code blocks.
fn command_lines(text: &str, is_page: bool) -> Vec<String> {
    let text = text.split("mod tests {").next().unwrap_or_default().replace("\\\n", " ");
    let quoted = text.split("`pontoon ").skip(1).filter_map(|rest| Some(rest.split_once('`')?.0));
    let blocks = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let in_blocks = blocks
        .filter(|_| is_page)
        .flat_map(str::lines)
        .filter_map(|line| line.trim_start().trim_start_matches("sudo ").strip_prefix("pontoon "));
    let one_line = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
    quoted.chain(in_blocks).map(one_line).collect()
}

/// The first word that is neither a subcommand nor an option of the command.
fn unknown_word<'l>(parser: &Command, line: &'l str) -> Option<&'l str> {
    let is_end = |word: &str| ["--", "|", "&&", "||", "#", ";"].contains(&word);
    let mut words = line.split(' ').take_while(|word| !is_end(word) && !word.contains("$("));
    let is_name = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
    };

    let mut command = parser;
    while let Some(word) = words.next() {
        if let Some(option) = word.strip_prefix("--") {
            let name = option.split(['=', '{', '$', '\\', '"', ',', ']']).next()?;
            let known = command.get_arguments().find(|known| {
                known.get_long() == Some(name)
                    || known.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
            });
            match known {
                None if is_name(name) => return Some(word),
                Some(known) if known.get_action().takes_values() && name == option => {
                    words.next();
                }
                _ => {}
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            if word == "help" {
                return None;
            }
            command = subcommand;
        } else if command.has_subcommands() && command.get_positionals().next().is_none() {
            // After a placeholder or a short option, the command isn't known anymore.
            return is_name(word).then_some(word).filter(|word| !word.starts_with('-'));
        } else if command.get_positionals().any(clap::Arg::is_trailing_var_arg_set) {
            return None;
        }
    }
    None
}
