//! Hints for Docker users: the equivalents of commands and options that exist only in Docker.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

/// A command, its unknown subcommand or option, and the hint. The empty command is `pontoon`
/// itself.
const HINTS: &[(&str, &str, &str)] = &[
    ("service", "create", "`pontoon deploy --image nginx --name blog` runs an application"),
    ("service", "ps", "`pontoon ps SERVICE` lists its pods"),
    ("service", "logs", "`pontoon logs SERVICE` prints the logs of all its pods"),
    ("service", "scale", SCALE),
    ("service", "inspect", "`kubectl describe deployment NAME` shows an application"),
    (
        "service",
        "update",
        "`pontoon deploy` changes a stack, and `kubectl edit` other applications",
    ),
    (
        "service",
        "rollback",
        "`pontoon rollback STACK` or `kubectl rollout undo` undoes the last change",
    ),
    (
        "node",
        "update",
        "`pontoon node` has drain, activate, promote and demote; for labels: `kubectl label node`",
    ),
    ("compose", "config", "`pontoon compose convert` prints what the cluster gets"),
    ("compose", "restart", "`kubectl rollout restart deployment NAME` restarts a service"),
    ("compose", "build", BUILD),
    ("compose", "--build", BUILD),
    ("compose", "pull", "`pontoon compose up` uses the newest image that the registry has"),
    ("compose", "exec", "`pontoon exec -it PROJECT_SERVICE -- sh` runs a command"),
    ("compose", "run", "`kubectl run once -it --rm --image IMAGE` runs a container once"),
    ("compose", "scale", SCALE),
    ("compose", "start", "`pontoon compose up` starts the services"),
    ("compose", "stop", "`pontoon compose down` stops the services, and keeps their volumes"),
    ("compose", "ls", "`docker stack ls` lists the projects"),
    ("compose", "-v", VOLUMES_STAY),
    ("compose", "--volumes", VOLUMES_STAY),
    ("node", "ps", "`pontoon ps -A -o wide` lists all pods with their nodes"),
    ("volume", "create", "a PersistentVolumeClaim in a manifest creates a volume"),
    ("volume", "inspect", "`kubectl describe pvc NAME` shows a claim"),
    ("machine", "status", "`pontoon machine ls` shows the states of machines"),
    ("machine", "url", "`pontoon machine env NAME` prints the address as DOCKER_HOST"),
    ("machine", "restart", "`pontoon machine stop NAME` and `pontoon machine start NAME` do this"),
    ("machine", "active", "`echo $DOCKER_HOST` shows which machine `docker` uses"),
    ("machine", "config", "`pontoon machine env NAME` prints what `docker` needs"),
    ("machine", "-y", "`pontoon machine rm` asks no question"),
    ("run", "-d", RUN),
    ("run", "--name", RUN),
    ("run", "-v", RUN),
    ("", "swarm", "`pontoon init`, `join`, `leave` and `join-token` do this"),
    ("", "images", "`pontoon image ls` lists the images"),
    ("", "rmi", "`pontoon image rm NAME` removes an image"),
    ("", "pull", "`pontoon image pull NAME` pulls an image"),
    ("", "load", "`pontoon image load FILE` loads an archive"),
    ("", "save", "`pontoon image save NAME` writes an archive"),
    ("", "tag", "`pontoon image tag SOURCE TARGET` gives an image another name"),
    ("", "rm", "`pontoon stack rm NAME` removes a stack, and `pontoon service rm NAME` a service"),
    ("", "stop", "`pontoon stack stop NAME` stops a stack"),
    ("", "start", "`pontoon stack start NAME` starts a stopped stack"),
];

/// The hint for `docker service scale`.
const SCALE: &str = "`pontoon scale web=3` scales a service of a stack";

/// The hint for options of `docker run`.
const RUN: &str =
    "`pontoon deploy --image nginx --name blog --volume data:/data` runs an application";

/// The hint for `docker compose build`.
const BUILD: &str = "`docker build` makes an image, and `pontoon image load FILE` loads it";

/// The hint for `docker compose down --volumes`.
const VOLUMES_STAY: &str = "volumes stay; `docker volume rm NAME` removes one from its node";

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
    // Only options may precede a command of `pontoon` itself.
    let is_after = |command: &str| match command {
        "" => preceding_words().all(|word| word.to_string_lossy().starts_with('-')),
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
    use crate::cli::Cli;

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
        assert!(!error_text("pontoon acl rm").contains("service rm"));
    }
}
