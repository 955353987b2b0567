//! Hints for commands and options that users are likely to guess, because Docker, Heroku, Fly,
//! Kamal or Uncloud has them.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// Advice for words that a command doesn't know.
pub struct Hint {
    /// The top-level command. It's empty for `pontoon` itself.
    pub command: &'static str,
    /// Unknown subcommands or options.
    pub words: &'static [&'static str],
    pub advice: &'static str,
}

const fn hint(command: &'static str, words: &'static [&'static str], advice: &'static str) -> Hint {
    Hint { command, words, advice }
}

const SCALE: &str = "to scale a service, run `pontoon scale web=3`";
const STOP: &str = "`pontoon stack stop` stops a stack";
const START: &str = "`pontoon stack start` starts a stopped stack";
const ONE_OFF: &str =
    "to run a command in a new container, use `pontoon exec --new web -- COMMAND`";
const SHELL: &str = "to open a shell, run `pontoon exec -it web -- sh`";
const LOGS: &str = "`pontoon logs` shows the logs of a stack or service";
const PS: &str = "`pontoon ps` lists the replicas of a stack or service";
const REMOVE: &str = "use `pontoon stack rm STACK` for a stack, or `pontoon service rm SERVICE` for a \
                      service outside of stacks. Volumes are kept";

/// All hints. The first match counts.
pub const HINTS: &[Hint] = &[
    hint("", &["launch", "create", "setup"], "`pontoon deploy` creates the app and deploys it"),
    hint("", &["app", "apps", "ls", "list"], "an app is a stack; run `pontoon stack ls`"),
    hint(
        "",
        &["config", "secret", "secrets"],
        "use `pontoon env ls` and `pontoon env set NAME=VALUE`",
    ),
    hint("", &["releases", "history"], "`pontoon stack history` lists the deployments"),
    hint("", &["redeploy"], "`pontoon stack redeploy` deploys the same files again"),
    hint(
        "",
        &["info", "inspect", "details", "open"],
        "`pontoon stack show` shows a stack and its URLs",
    ),
    hint("", &["ssh", "shell", "console"], SHELL),
    hint("", &["sftp", "scp"], "to copy a file, run `pontoon cp web:/app/file .`"),
    hint("", &["proxy"], "to reach a service from here, run `pontoon port-forward db 5432`"),
    hint("", &["certs"], "`pontoon domain ls` shows your domains and their certificates"),
    hint(
        "",
        &["pg", "postgres", "redis", "addons", "accessory"],
        "use `pontoon db add postgres` and `pontoon db ls`",
    ),
    hint("", &["server", "servers", "machines"], "`pontoon node ls` lists your servers"),
    hint("", &["access", "team"], "use `pontoon user ls` and `pontoon user add NAME`"),
    hint("", &["dashboard"], "`pontoon ui` prints a link to the dashboard"),
    hint(
        "",
        &["run"],
        "to run a command in your app, use `pontoon exec --new web -- COMMAND`. To deploy an image, \
         use `pontoon deploy --image nginx --name blog`",
    ),
    hint("", &["swarm"], "use `pontoon init`, `join`, `leave` or `join-token` instead"),
    hint("", &["images"], "`pontoon image ls` lists the images"),
    hint("", &["rmi"], "`pontoon image rm NAME` removes an image"),
    hint("", &["pull"], "`pontoon image pull NAME` pulls an image"),
    hint("", &["load"], "`pontoon image load FILE` loads an archive"),
    hint("", &["save"], "`pontoon image save NAME` writes an archive"),
    hint("", &["tag"], "`pontoon image tag SOURCE TARGET` gives an image another name"),
    hint("", &["rm", "remove", "destroy"], REMOVE),
    hint("", &["stop"], STOP),
    hint("", &["start"], START),
    hint(
        "service",
        &["create"],
        "to deploy an app, run `pontoon deploy --image nginx --name blog`",
    ),
    hint("service", &["ps"], PS),
    hint("service", &["logs"], LOGS),
    hint("service", &["scale"], SCALE),
    hint(
        "service",
        &["inspect"],
        "use `pontoon stack show` for a stack, or `kubectl describe deployment NAME` for other apps",
    ),
    hint(
        "service",
        &["update"],
        "use `pontoon deploy` to update a stack, or `kubectl edit` for other apps",
    ),
    hint(
        "service",
        &["rollback"],
        "use `pontoon rollback` for a stack, or `kubectl rollout undo` for other apps",
    ),
    hint(
        "node",
        &["update"],
        "use `pontoon node drain`, `activate`, `label`, `promote` or `demote`",
    ),
    hint(
        "node",
        &["add", "create"],
        "`pontoon join-token worker` prints the command to run on the new server",
    ),
    hint("node", &["ps"], "`pontoon ps -A -o wide` lists all replicas with their nodes"),
    hint("compose", &["up"], "to deploy your Compose file, run `pontoon deploy`"),
    hint("compose", &["down"], REMOVE),
    hint("compose", &["ps"], PS),
    hint("compose", &["logs"], LOGS),
    hint("compose", &["config"], "to see the generated objects, run `pontoon compose convert`"),
    hint("compose", &["restart"], "`pontoon restart` restarts a stack or service"),
    hint(
        "compose",
        &["build"],
        "`pontoon deploy` builds your images, and `pontoon build` builds one image",
    ),
    hint("compose", &["pull"], "`pontoon updates apply` deploys newer images"),
    hint("compose", &["exec"], SHELL),
    hint("compose", &["run"], ONE_OFF),
    hint("compose", &["scale"], SCALE),
    hint("compose", &["start"], START),
    hint("compose", &["stop"], STOP),
    hint(
        "compose",
        &["ls"],
        "use `pontoon stack ls` for stacks, or `pontoon service ls` for services",
    ),
    hint("stack", &["deploy", "create"], "to create or update a stack, run `pontoon deploy`"),
    hint("stack", &["ps", "services"], PS),
    hint(
        "stack",
        &["set", "unset"],
        "use `pontoon env set NAME=VALUE` and `pontoon env unset NAME`",
    ),
    hint("stack", &["domain"], "to add a domain, run `pontoon domain add example.com`"),
    hint("stack", &["previews"], "to list previews, run `pontoon preview ls`"),
    hint(
        "stack",
        &["restore"],
        "`pontoon stack reset` undoes manual changes to a stack. To restore data, use `pontoon \
         volume restore` or `pontoon db restore`",
    ),
    hint("db", &["create"], "to add a database, run `pontoon db add postgres`"),
    hint("db", &["psql", "shell", "console"], "`pontoon db connect` opens the database's client"),
    hint("db", &["dump", "backup"], "`pontoon db export --file FILE` saves a dump"),
    hint(
        "volume",
        &["create"],
        "declare the volume in your Compose file, or run `pontoon deploy --volume data:/data`",
    ),
    hint("volume", &["inspect", "show"], "to see volume details, run `pontoon volume ls -o yaml`"),
    hint("volume", &["--copies"], "to list snapshots, run `pontoon volume ls --snapshots`"),
    hint("volume", &["--copy"], "to restore a snapshot, use --snapshot NAME"),
    hint("backup", &["create"], "to take a backup, run `pontoon backup now`"),
    hint("machine", &["status"], "`pontoon machine ls` shows the status of each machine"),
    hint("machine", &["url"], "`pontoon machine env NAME` prints the address as DOCKER_HOST"),
    hint(
        "machine",
        &["restart"],
        "run `pontoon machine stop NAME`, then `pontoon machine start NAME`",
    ),
    hint("machine", &["active"], "`echo $DOCKER_HOST` shows which machine `docker` uses"),
    hint("machine", &["config"], "`pontoon machine env NAME` prints the settings for `docker`"),
];

/// Replaces clap's suggestions in an error with our hint, if there is one.
pub(super) fn explain(mut error: clap::Error, parser: &Command, words: &[OsString]) -> clap::Error {
    let unknown_word = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg]
        .into_iter()
        .find_map(|kind| match error.get(kind) {
            Some(ContextValue::String(word)) => Some(word.clone()),
            _ => None,
        });
    let Some(unknown_word) = unknown_word else { return error };

    let mut preceding_words = words.iter().skip(1).take_while(|word| **word != *unknown_word);
    let command = preceding_words.find_map(|word| parser.find_subcommand(word));
    if let Some(advice) = advice(command, &unknown_word) {
        for suggestion in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
            error.remove(suggestion);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    }
    error
}

fn advice(command: Option<&Command>, word: &str) -> Option<&'static str> {
    if matches!(word, "--app" | "-a") {
        let takes_stack = command?.get_arguments().any(|option| option.get_long() == Some("stack"));
        return takes_stack.then_some("to choose an app, use --stack NAME");
    }
    let name = command.map_or("", Command::get_name);
    // Heroku writes a subcommand after a colon, as in `config:set`.
    let topic = word.split_once(':').map_or(word, |(topic, _)| topic);
    let hint = HINTS.iter().find(|hint| hint.command == name && hint.words.contains(&topic));
    hint.map(|hint| hint.advice)
}
