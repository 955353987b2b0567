//! Hints for commands and options that users are likely to guess, mostly from Docker.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use super::Cli;

/// A command, its unknown subcommand or option, and the hint. The empty command is `pontoon`
/// itself.
const HINTS: &[(&str, &str, &str)] = &[
    ("service", "create", "to deploy an app, run `pontoon deploy --image nginx --name blog`"),
    ("service", "ps", "to list replicas, run `pontoon ps SERVICE`"),
    ("service", "logs", "to see logs from all replicas, run `pontoon logs SERVICE`"),
    ("service", "scale", SCALE),
    (
        "service",
        "inspect",
        "use `pontoon stack show NAME` for a stack, or `kubectl describe deployment NAME` for other apps",
    ),
    (
        "service",
        "update",
        "use `pontoon deploy` to update a stack, or `kubectl edit` for other apps",
    ),
    (
        "service",
        "rollback",
        "use `pontoon rollback STACK` for a stack, or `kubectl rollout undo` for other apps",
    ),
    (
        "node",
        "update",
        "use `pontoon node drain`, `activate`, `promote` or `demote`. For labels, use `kubectl label node`",
    ),
    ("compose", "up", "to deploy your Compose file, run `pontoon deploy`"),
    (
        "compose",
        "down",
        "use `pontoon stack rm NAME` for a stack, or `pontoon service rm --project NAME` for other projects. Volumes are kept",
    ),
    ("compose", "ps", "`pontoon ps NAME` lists the replicas of a stack or service"),
    ("compose", "logs", "`pontoon logs NAME` shows the logs of a stack or service"),
    ("compose", "config", "to see the generated objects, run `pontoon compose convert`"),
    (
        "compose",
        "restart",
        "use `pontoon restart SERVICE` for a stack, or `kubectl rollout restart deployment NAME` for other apps",
    ),
    (
        "compose",
        "build",
        "`pontoon deploy` builds your images, and `pontoon build` builds one image",
    ),
    (
        "compose",
        "pull",
        "you don't need to pull first; `pontoon deploy` uses the latest image from the registry",
    ),
    ("compose", "exec", "`pontoon exec -it PROJECT_SERVICE -- sh` runs a command"),
    (
        "compose",
        "run",
        "use `pontoon exec --new -it SERVICE -- sh` for a stack, or `kubectl run once -it --rm --image IMAGE` for other apps",
    ),
    ("compose", "scale", SCALE),
    ("compose", "start", START),
    ("compose", "stop", STOP),
    (
        "compose",
        "ls",
        "use `pontoon stack ls` to list stacks, or `pontoon service ls` to list services",
    ),
    ("stack", "set", "to set a variable, run `pontoon env set NAME=VALUE --stack STACK`"),
    ("stack", "unset", "to remove a variable, run `pontoon env unset NAME --stack STACK`"),
    ("stack", "domain", "to add a domain, run `pontoon domain add example.com --stack STACK`"),
    ("stack", "previews", "to list previews, run `pontoon preview list --stack STACK`"),
    ("node", "ps", "`pontoon ps -A -o wide` lists all pods with their nodes"),
    (
        "volume",
        "create",
        "declare the volume in your Compose file or as a PersistentVolumeClaim, or run `pontoon deploy --volume data:/data`",
    ),
    ("volume", "inspect", "to see volume details, run `pontoon volume ls -o yaml`"),
    ("machine", "status", "`pontoon machine ls` shows the status of each machine"),
    ("machine", "url", "`pontoon machine env NAME` prints the address as DOCKER_HOST"),
    ("machine", "restart", "run `pontoon machine stop NAME`, then `pontoon machine start NAME`"),
    ("machine", "active", "`echo $DOCKER_HOST` shows which machine `docker` uses"),
    ("machine", "config", "`pontoon machine env NAME` prints the settings for `docker`"),
    ("machine", "-y", "`pontoon machine rm` doesn't ask for confirmation"),
    (
        "",
        "run",
        "to deploy an app, run `pontoon deploy --image nginx --name blog --volume data:/data`",
    ),
    ("", "swarm", "use `pontoon init`, `join`, `leave` or `join-token` instead"),
    ("", "images", "`pontoon image ls` lists the images"),
    ("", "rmi", "`pontoon image rm NAME` removes an image"),
    ("", "pull", "`pontoon image pull NAME` pulls an image"),
    ("", "load", "`pontoon image load FILE` loads an archive"),
    ("", "save", "`pontoon image save NAME` writes an archive"),
    ("", "tag", "`pontoon image tag SOURCE TARGET` gives an image another name"),
    (
        "",
        "rm",
        "use `pontoon stack rm NAME` for a stack, or `pontoon service rm NAME` for a service",
    ),
    ("", "stop", STOP),
    ("", "start", START),
];

/// The hint for `docker service scale`.
const SCALE: &str = "to scale a service in a stack, run `pontoon scale web=3`";

const STOP: &str = "`pontoon stack stop NAME` stops a stack";
const START: &str = "`pontoon stack start NAME` starts a stopped stack";

/// Replaces clap's suggestions in an error with our hint, if there is one.
pub(super) fn explain(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let unknown_word = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg]
        .into_iter()
        .find_map(|kind| match error.get(kind) {
            Some(ContextValue::String(word)) => Some(word.clone()),
            _ => None,
        });
    let Some(unknown_word) = unknown_word else { return error };
    let preceding_words = || words.iter().skip(1).take_while(|word| **word != *unknown_word);
    let parser = Cli::command();
    let is_after = |command: &str| match command {
        "" => preceding_words().all(|word| parser.find_subcommand(word).is_none()),
        command => preceding_words().any(|word| word == command),
    };
    let hint = HINTS.iter().find(|(command, word, _)| *word == unknown_word && is_after(command));
    if let Some((_, _, hint)) = hint {
        for suggestion in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
            error.remove(suggestion);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*hint).into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn error_text(words: &str) -> String {
        let words: Vec<OsString> = words.split_whitespace().map(OsString::from).collect();
        match Cli::try_parse_from(&words) {
            Ok(_) => String::new(),
            Err(error) => explain(error, &words).to_string(),
        }
    }

    #[test]
    fn docker_commands_and_options_have_hints() {
        for (command, word, hint) in HINTS {
            let error = error_text(&format!("pontoon {command} {word} 80:80"));
            assert!(error.contains(hint), "{command} {word}: {error}");
            assert_eq!(error.matches("tip:").count(), 1, "{error}");
            // The commands in a hint must exist.
            for example in hint.split('`').filter(|part| part.starts_with("pontoon ")) {
                let error = error_text(example);
                assert!(
                    !error.contains("unrecognized") && !error.contains("unexpected"),
                    "{error}"
                );
            }
        }
        assert!(error_text("pontoon --run-dir /a run web").contains("pontoon deploy --image"));
        assert!(!error_text("pontoon acl rm").contains("service rm"));
    }
}
