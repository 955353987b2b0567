//! Reads a Procfile, and tells its workers from the lines that are meant to be run by hand.

mod launch;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::launch::{command_in_image, has_runtime, worker_entrypoint};
use crate::command;
use crate::project::{Project, ProjectDirectory, RecipeResult};

pub const PROCFILE: &str = "Procfile";
const PROCESSES_MAX: usize = 20;
const NAME_BYTES_MAX: usize = 32;
const COMMAND_BYTES_MAX: usize = 4096;
/// How many invalid lines are remembered.
const INVALID_LINES_MAX: usize = 5;

/// These are also understood without their colon.
const USUAL_NAMES: [&str; 4] = ["web", "worker", "release", "clock"];
/// The name of a worker ends with one of these, as in `mail-worker` or `celerybeat`.
const WORKER_SUFFIXES: [&str; 14] = [
    "beat",
    "bot",
    "celery",
    "clock",
    "consumer",
    "daemon",
    "horizon",
    "job",
    "listener",
    "queue",
    "resque",
    "scheduler",
    "sidekiq",
    "worker",
];
/// A line with one of these words in its name is for development, or is a one-off task.
const MANUAL_WORDS: [&str; 9] =
    ["clean", "clear", "dev", "flush", "local", "purge", "reset", "restart", "test"];
/// Programs and tasks that keep running, whatever their line is called.
const WORKER_COMMANDS: [&str; 18] = [
    "bin/jobs",
    "clockwork",
    "db_worker",
    "dramatiq",
    "good_job start",
    "huey_consumer",
    "jobs:work",
    "messenger:consume",
    "process_tasks",
    "qcluster",
    "queue:work",
    "resque:work",
    "rq worker",
    "rqworker",
    "run_huey",
    "schedule:work",
    "sidekiq",
    "solid_queue:start",
];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProcfileError {
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "the Procfile has more than {PROCESSES_MAX} processes besides `web` and `release`; remove \
         some, or use a Compose file"
    )]
    TooManyProcesses,
    #[error(
        "the Procfile's `{0}` command is longer than {COMMAND_BYTES_MAX} bytes; move it into a \
         script"
    )]
    LongCommand(String),
    #[error(
        "the Procfile's `{0}` can't run, because the image has the project's dependencies but not \
         that tool; remove the option"
    )]
    RunnerOption(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Procfile {
    pub web: Option<String>,
    pub release: Option<String>,
    /// The other commands, by names that are valid for services.
    pub others: BTreeMap<String, String>,
    /// The numbers of the first few lines that aren't `NAME: COMMAND`.
    pub invalid_lines: Vec<usize>,
    /// The names in the project's `bin` directory, if a command refers to it.
    pub bin_names: Vec<String>,
}

impl Procfile {
    /// A project without a Procfile gets an empty one.
    ///
    /// # Errors
    /// If the file can't be read.
    pub fn read(files: &dyn ProjectDirectory) -> Result<Self, ProcfileError> {
        let project = Project::open(files).map_err(ProcfileError::Unreadable)?;
        let mut procfile =
            Self::parse(&project.commands(PROCFILE).map_err(ProcfileError::Unreadable)?);
        if procfile.commands().any(|(_, command)| command.contains("bin/")) {
            procfile.bin_names = project.names_in("bin").map_err(ProcfileError::Unreadable)?;
        }
        Ok(procfile)
    }

    /// If a name is repeated, its last line counts.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut procfile = Self::default();
        for (number, line) in logical_lines(text) {
            match split_line(&line) {
                Some((_, "")) => {}
                Some((name, command)) => procfile.add(name, command.to_owned()),
                None if procfile.invalid_lines.len() < INVALID_LINES_MAX => {
                    procfile.invalid_lines.push(number);
                }
                None => {}
            }
        }
        procfile
    }

    fn add(&mut self, name: String, command: String) {
        match name.as_str() {
            "web" => self.web = Some(command),
            "release" => self.release = Some(command),
            _ => drop(self.others.insert(name, command)),
        }
    }

    /// The names and commands of all lines except `web`.
    pub fn commands(&self) -> impl Iterator<Item = (&str, &str)> {
        let release = self.release.as_deref().map(|command| ("release", command));
        release.into_iter().chain(self.others.iter().map(|(name, command)| (&**name, &**command)))
    }

    /// # Errors
    /// If a stack can't store these processes.
    pub fn check_limits(&self) -> Result<(), ProcfileError> {
        if self.others.len() > PROCESSES_MAX {
            return Err(ProcfileError::TooManyProcesses);
        }
        match self.commands().find(|(_, command)| command.len() > COMMAND_BYTES_MAX) {
            Some((name, _)) => Err(ProcfileError::LongCommand(name.to_owned())),
            None => Ok(()),
        }
    }
}

pub(crate) fn web_command(project: &Project<'_>) -> RecipeResult<Option<String>> {
    Ok(Procfile::parse(&project.commands(PROCFILE)?).web)
}

/// Whether a line is known to keep running. Heroku starts no line until it is scaled, so Procfiles
/// also have shortcuts such as `reset: rails db:reset`. Those must never start by themselves.
#[must_use]
pub fn is_worker(name: &str, command: &str) -> bool {
    let mut words = name.split(['-', '_']);
    if words.any(|word| MANUAL_WORDS.contains(&word)) {
        return false;
    }

    let stem = name.trim_end_matches(|c: char| !c.is_ascii_alphabetic());
    let singular = stem.strip_suffix('s').unwrap_or(stem);
    let runs = |phrase: &str| command::runs(command, phrase);
    name.starts_with("worker")
        || WORKER_SUFFIXES.iter().any(|suffix| singular.ends_with(suffix))
        || WORKER_COMMANDS.into_iter().any(runs)
        || (runs("celery") && (runs("worker") || runs("beat")))
}

/// The lines with their numbers, without comments and blank lines. A backslash continues a line.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    let mut is_continued = false;
    for (index, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') || line.starts_with("//") {
            is_continued = false;
            continue;
        }

        let start = line.strip_suffix('\\');
        let part = start.unwrap_or(line);
        match lines.last_mut().filter(|_| is_continued) {
            Some((_, previous)) => previous.push_str(part),
            None => lines.push((index + 1, part.to_owned())),
        }
        is_continued = start.is_some();
    }
    lines
}

/// The service name and the command of a line.
fn split_line(line: &str) -> Option<(String, &str)> {
    let end = line.find(|c: char| !(c.is_ascii_alphanumeric() || "-_.".contains(c)))?;
    let (name, rest) = line.split_at(end);
    let name = name.to_ascii_lowercase().replace('.', "-").trim_matches(['-', '_']).to_owned();

    let lacks_colon = USUAL_NAMES.contains(&name.as_str()) && rest.starts_with([' ', '\t']);
    let command = rest.trim_start().strip_prefix(':').or(lacks_colon.then_some(rest))?.trim();
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !command.contains('\0');
    is_valid.then_some((name, command))
}
