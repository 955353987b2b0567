//! Shell completion. The shell's script runs this program for each completion, so the candidates
//! always fit the installed version, and include the names that exist in the cluster.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use clap::{Arg, Command, ValueEnum};
use clap_complete::env::{self, EnvCompleter};
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};

use crate::cli::NameKind;
use crate::cli::environment::option_value;

/// The environment variable with which a script asks for completions.
const VARIABLE: &str = "PONTOON_COMPLETE";

/// How long a shell waits for a cluster. After that, it offers no names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(3);

/// The options that decide which names exist.
const SCOPE_OPTIONS: &[&str] =
    &["--stack", "--namespace", "-n", "--context", "--kubeconfig", "--run-dir", "--data-dir"];

/// zsh loads a file from its function path at the first completion, and expects the file to answer
/// it. clap's script only registers a function for later completions.
const ZSH_FIRST_COMPLETION: &str = r#"if [[ $funcstack[1] == _pontoon ]]; then
    _clap_dynamic_completer_pontoon "$@"
fi
"#;

/// The shells that have a completion script.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Shell {
    Bash,
    Elvish,
    Fish,
    Powershell,
    Zsh,
}

/// If a completion script started this process, prints the candidates and exits. Call this while no
/// other thread is at work, because it changes the environment.
pub fn run_if_completion(parser: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(parser())).var(VARIABLE).complete();
}

/// The script that sets up completion in a shell.
#[must_use]
pub fn script(shell: Shell) -> Vec<u8> {
    let (completer, ending): (&dyn EnvCompleter, _) = match shell {
        Shell::Bash => (&env::Bash, ""),
        Shell::Elvish => (&env::Elvish, ""),
        Shell::Fish => (&env::Fish, ""),
        Shell::Powershell => (&env::Powershell, ""),
        Shell::Zsh => (&env::Zsh, ZSH_FIRST_COMPLETION),
    };

    let mut script = Vec::new();
    // Writing to a vector can't fail.
    drop(completer.write_registration(VARIABLE, "pontoon", "pontoon", "pontoon", &mut script));
    script.extend(ending.as_bytes());
    script
}

/// The kind of name that an argument takes, which its placeholder in the help tells.
pub fn kind_of(argument: &Arg) -> Option<NameKind> {
    if argument.get_long() == Some("context") {
        return Some(NameKind::Context);
    }
    let placeholder = match argument.get_value_names() {
        Some([first, ..]) => first.as_str(),
        _ => argument.get_id().as_str(),
    };
    // For example, SERVICE=COUNT starts with a service.
    let first_word = placeholder.split(|c: char| !c.is_ascii_alphabetic() && c != '_').next()?;
    NameKind::from_str(first_word, true).ok()
}

/// Adds a source of candidates to each argument that takes a name.
fn with_names(command: Command) -> Command {
    command.mut_subcommands(with_names).mut_args(|argument| match kind_of(&argument) {
        Some(kind) if argument.get_action().takes_values() => {
            argument.add(ArgValueCandidates::new(move || candidates(kind)))
        }
        _ => argument,
    })
}

fn candidates(kind: NameKind) -> Vec<CompletionCandidate> {
    let names = list_names(kind).unwrap_or_default();
    names.lines().filter(|name| is_plain(name)).map(CompletionCandidate::new).collect()
}

/// Whether a shell can insert a name as it is. Other users of the cluster may have chosen it.
fn is_plain(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._@+:/".contains(&byte))
}

/// Runs `pontoon names`. As a separate process, it can't write notes or questions into the line
/// that the user is editing.
fn list_names(kind: NameKind) -> Option<String> {
    let mut command = tokio::process::Command::new(std::env::current_exe().ok()?);
    command
        .args(["names", kind.to_possible_value()?.get_name()])
        .args(scope(std::env::args_os()))
        // ssh would ask for a password on the terminal.
        .envs([("SSH_ASKPASS_REQUIRE", "force"), ("SSH_ASKPASS", "false")])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let output = runtime.block_on(async {
        let child = command.spawn().ok()?;
        tokio::time::timeout(NAMES_TIMEOUT, child.wait_with_output()).await.ok()?.ok()
    });
    runtime.shutdown_background();
    String::from_utf8(output?.stdout).ok()
}

/// The options in the typed line that choose a cluster, a namespace and a stack.
fn scope(words: impl Iterator<Item = OsString>) -> Vec<String> {
    // bash splits `--stack=shop` into three words.
    let words = words.filter_map(|word| word.into_string().ok()).filter(|word| word != "=");
    let words = Vec::from_iter(words);
    let given = SCOPE_OPTIONS.iter().filter_map(|option| {
        let value = option_value(&words, option).filter(|value| !value.is_empty())?;
        Some(format!("{option}={value}"))
    });
    given.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_the_cluster_and_stack_in_the_line() {
        let line = "pontoon -- pontoon logs --context prod -n=dev --stack = shop --tail 5 w";
        let words = line.split(' ').map(OsString::from);

        assert_eq!(scope(words), ["--stack=shop", "-n=dev", "--context=prod"]);
    }

    #[test]
    fn the_placeholder_tells_the_kind_of_name() {
        let kind = |placeholder| kind_of(&Arg::new("value").value_name(placeholder));

        assert_eq!(kind("STACK"), Some(NameKind::Stack));
        assert_eq!(kind("SERVICE=COUNT"), Some(NameKind::Service));
        assert_eq!(kind_of(&Arg::new("volume")), Some(NameKind::Volume));
        assert_eq!([kind("FILE"), kind_of(&Arg::new("node_name"))], [None, None]);
    }

    #[test]
    fn a_name_with_shell_syntax_is_not_offered() {
        assert!(["web", "shop_web.1", "eve@a"].into_iter().all(is_plain));
        assert!(!["", "-f", "a b", "$(id)", "a;b", "a\u{1b}"].into_iter().any(is_plain));
    }

    #[test]
    fn every_shell_has_a_script() {
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell)).unwrap();
            assert!(script.contains(VARIABLE), "{shell:?}: {script}");
        }
    }
}
