//! The shell command with which a project says how it starts.

use crate::draft::Draft;
use crate::project::RecipeResult;

/// The package of the init process. As process 1, a program without a handler ignores SIGTERM.
pub(crate) const INIT: &str = "tini";

/// A program or an option, with the argument that has to follow it.
const DEVELOPMENT_SERVERS: [&str; 31] = [
    "--reload",
    "--watch",
    "astro dev",
    "astro preview",
    "craco start",
    "docusaurus start",
    "electron",
    "expo start",
    "fastapi dev",
    "flask run",
    "gatsby develop",
    "live-server",
    "next dev",
    "ng serve",
    "nodemon",
    "nuxi dev",
    "nuxt dev",
    "react-app-rewired start",
    "react-native start",
    "react-router dev",
    "react-scripts start",
    "remix dev",
    "rsbuild dev",
    "runserver",
    "ts-node-dev",
    "tsx watch",
    "vinxi dev",
    "vue-cli-service serve",
    "webpack serve",
    "webpack-dev-server",
    "wrangler dev",
];
/// Programs that are development servers unless they are told to build or start.
const DEVELOPMENT_BY_DEFAULT: [&str; 3] = ["next", "parcel", "vite"];

fn words(command: &str) -> Vec<&str> {
    let words = command.split(|c: char| c.is_whitespace() || "\"';=".contains(c));
    let programs = words.filter_map(|word| word.rsplit(".bin/").next());
    programs.filter(|word| !word.is_empty()).collect()
}

/// Whether a command has these words in a row.
pub(crate) fn runs(command: &str, phrase: &str) -> bool {
    let phrase = words(phrase);
    !phrase.is_empty() && words(command).windows(phrase.len()).any(|window| window == phrase)
}

pub(crate) fn is_for_development(command: &str) -> bool {
    let words = words(command);
    let serves_by_default = |(position, word): (usize, &&str)| {
        DEVELOPMENT_BY_DEFAULT.contains(word)
            && !matches!(words.get(position + 1), Some(&("build" | "start")))
    };
    DEVELOPMENT_SERVERS.iter().any(|server| runs(command, server))
        || words.iter().enumerate().any(serves_by_default)
}

/// Whether a build command would wait for changes instead of ending.
pub(crate) fn watches(command: &str) -> bool {
    ["--watch", "watch"].iter().any(|option| runs(command, option))
}

pub(crate) fn check_for_production(command: &str) -> RecipeResult<()> {
    if is_for_development(command) {
        return Err(format!(
            "`{command}` starts a development server; name the command for production in a \
             Procfile, as `web: COMMAND`"
        ));
    }
    Ok(())
}

/// Removes the programs that only Heroku's buildpacks provide. Each runs the rest of its line.
pub(crate) fn without_buildpack_wrappers(command: &str) -> String {
    let wrappers = ["jemalloc.sh ", "bin/start-pgbouncer-stunnel ", "bin/start-pgbouncer "];
    wrappers.iter().fold(command, |rest, it| rest.strip_prefix(it).unwrap_or(rest)).to_owned()
}

/// Other languages only have Node during the build.
pub(crate) fn check_without_node(command: &str) -> RecipeResult<()> {
    let mut programs = command.split(['&', ';']).filter_map(|part| part.split_whitespace().next());
    match programs.find(|it| ["node", "npm", "npx", "pnpm", "yarn", "bun"].contains(it)) {
        Some(program) => Err(format!(
            "the Procfile runs {program}, which is only available during the build; move that \
             step to the `build` script in package.json"
        )),
        None => Ok(()),
    }
}

/// The port that a command gives to its last program.
pub(crate) fn port(command: &str) -> Option<u16> {
    words(command.rsplit("&&").next()?).windows(2).find_map(|pair| {
        let is_port = ["-p", "--port", "-b", "--bind", "--listen", "PORT"].contains(&pair[0]);
        pair[1].rsplit(':').next().filter(|_| is_port)?.parse().ok()
    })
}

/// Lets the image run a command so that SIGTERM reaches the program. It needs [`INIT`].
pub(crate) fn start(draft: &mut Draft, command: &str) {
    let (init, command): (&[&str], _) = match replacing_shell(command) {
        Some(command) => (&[INIT, "--"], command),
        // A shell passes no signal on, so its whole group gets it. The trap makes the shell wait.
        None => (&[INIT, "-g", "--"], format!("trap exit TERM; {command}")),
    };
    draft.add_list("ENTRYPOINT", init);
    draft.add_list("CMD", &["sh", "-c", &command]);
}

/// The command with `exec` before its last program, if it is simple enough to find that.
pub(crate) fn replacing_shell(command: &str) -> Option<String> {
    let last = command.rsplit("&&").next()?.trim_start();
    let before = &command[..command.len() - last.len()];
    let program = last.split_whitespace().next()?;

    let is_balanced = ['"', '\''].iter().all(|quote| last.matches(*quote).count() % 2 == 0);
    let is_wrapper = ["npm", "npx", "pnpm", "yarn", "sh", "bash", "exec"].contains(&program)
        || program.ends_with(".sh");
    if !is_balanced || is_wrapper || last.starts_with('(') || last.contains([';', '|', '&', '\n']) {
        return None;
    }
    let exec = if program.contains('=') { "exec env" } else { "exec" };
    Some(format!("{before}{exec} {last}"))
}
