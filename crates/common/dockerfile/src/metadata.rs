//! The instructions that change only the configuration of an image.

use pontoon_go_compat::duration::parse_nanos;
use serde_json::{Map, Value, json};

use crate::budget::Budget;
use crate::document::ImageDocument;
use crate::expand::Variables;
use crate::flags::Flags;
use crate::patterns::absolute;
use crate::statement::{Dockerfile, Statement};
use crate::words::{json_list, list, pairs, split_first};

/// The instructions that `docker commit` and `docker import` take.
const CHANGES: [&str; 11] = [
    "CMD",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "HEALTHCHECK",
    "LABEL",
    "ONBUILD",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];
/// The options of `HEALTHCHECK` that are durations, and their fields.
const DURATIONS: [(&str, &str); 4] = [
    ("interval", "Interval"),
    ("timeout", "Timeout"),
    ("start-period", "StartPeriod"),
    ("start-interval", "StartInterval"),
];
/// What an exposed port takes in memory.
const PORT_BYTES: usize = 80;
const MILLISECOND: u64 = 1_000_000;

/// Applies the instructions of `--change`.
///
/// # Errors
/// If one is malformed, or would change files.
pub fn change(document: &mut ImageDocument, instructions: &str) -> Result<(), String> {
    let is_allowed = |word: &str| CHANGES.iter().any(|name| name.eq_ignore_ascii_case(word));
    let refusal = |word: &str| format!("{} is not a valid change command", word.to_lowercase());
    let parsed = Dockerfile::parse(instructions).map_err(|error| {
        let word = split_first(instructions.lines().nth(error.line - 1).unwrap_or_default()).0;
        if is_allowed(word) { error.message } else { refusal(word) }
    })?;

    let mut settings = Settings::new(std::mem::take(document), parsed.escape, Budget::default());
    for statement in &parsed.statements {
        if !is_allowed(&statement.keyword) {
            return Err(refusal(&statement.keyword));
        }
        settings.apply(statement)?;
    }
    *document = settings.document;
    Ok(())
}

/// The configuration of a stage so far, and its variables.
#[derive(Clone)]
pub(crate) struct Settings {
    pub document: ImageDocument,
    /// Those of `ENV` and of `ARG`.
    pub variables: Variables,
    pub escape: char,
    /// Whether this stage has set the command. `ENTRYPOINT` clears an inherited one.
    pub has_command: bool,
}

impl Settings {
    pub(crate) fn new(document: ImageDocument, escape: char, budget: Budget) -> Self {
        let mut variables = Variables::new(budget);
        variables.set_all(&document.config.env);
        Self { document, variables, escape, has_command: false }
    }

    /// Roughly, the size of a clone.
    pub(crate) fn bytes(&self) -> usize {
        let config = &self.document.config;
        let members = config.exposed_ports.len() + config.volumes.len() + config.labels.len();
        let text = serde_json::to_vec(&self.document).map_or(0, |json| json.len());
        self.variables.bytes() + members * PORT_BYTES + text
    }

    pub(crate) fn expand(&self, word: &str) -> Result<String, String> {
        self.variables.expand(word, self.escape)
    }

    /// Applies an instruction. Returns its arguments as the history shows them.
    pub(crate) fn apply(&mut self, statement: &Statement) -> Result<String, String> {
        let arguments = statement.arguments.as_str();
        if statement.keyword == "HEALTHCHECK" {
            self.document.config.healthcheck = health_check(statement)?;
            return Ok(Value::from(self.document.config.healthcheck.clone()).to_string());
        }

        statement.refuse_flags()?;
        match statement.keyword.as_str() {
            "ENV" | "LABEL" => self.set_pairs(statement),
            "CMD" | "ENTRYPOINT" | "SHELL" => self.set_program(statement),
            "EXPOSE" | "VOLUME" => self.add_members(statement),
            "ONBUILD" => self.add_trigger(statement),
            "MAINTAINER" => {
                arguments.clone_into(&mut self.document.author);
                Ok(arguments.to_owned())
            }
            keyword => {
                let value = self.expand(arguments)?;
                let config = &mut self.document.config;
                let (field, value) = match keyword {
                    "USER" => (&mut config.user, value),
                    "STOPSIGNAL" => (&mut config.stop_signal, value),
                    _ => {
                        let directory = working_directory(&config.working_dir, &value);
                        (&mut config.working_dir, directory)
                    }
                };
                field.clone_from(&value);
                Ok(value)
            }
        }
    }

    /// All values of one instruction see the variables from before it.
    fn set_pairs(&mut self, statement: &Statement) -> Result<String, String> {
        let mut expanded = Vec::new();
        let mut bytes = 0;
        for (name, value) in pairs(&statement.arguments, self.escape)? {
            let (name, value) = (self.expand(name)?, self.expand(value)?);
            bytes += name.len() + value.len();
            if name.is_empty() || bytes > 1 << 20 {
                return Err("each value needs a name, and all must fit into 1 MiB".to_owned());
            }
            expanded.push((name, value));
        }

        let shown: Vec<_> =
            expanded.iter().map(|(name, value)| format!("{name}={value}")).collect();
        for (name, value) in expanded {
            if statement.keyword == "ENV" {
                self.variables.fetch(&name)?;
                self.variables.set(&name, &value);
                self.document.config.set_variable(&name, &value);
            } else {
                self.document.config.labels.insert(name, value);
            }
        }
        Ok(shown.join(" "))
    }

    fn set_program(&mut self, statement: &Statement) -> Result<String, String> {
        let config = &mut self.document.config;
        let program = match (json_list(&statement.arguments)?, statement.keyword == "SHELL") {
            (None, false) => config.in_shell(statement.arguments.clone()),
            (Some(list), is_shell) if !(is_shell && list.is_empty()) => list,
            _ => return Err(r#"SHELL takes a list, such as ["/bin/bash", "-c"]"#.to_owned()),
        };

        let shown = json!(program).to_string();
        match statement.keyword.as_str() {
            "SHELL" => config.shell = program,
            "CMD" => (config.cmd, config.args_escaped, self.has_command) = (program, true, true),
            _ => {
                config.entrypoint = program;
                config.cmd.retain(|_| self.has_command);
            }
        }
        Ok(shown)
    }

    fn add_members(&mut self, statement: &Statement) -> Result<String, String> {
        let mut shown = Vec::new();
        for word in list(&statement.arguments)? {
            let word = self.expand(word.trim())?;
            let config = &mut self.document.config;
            if statement.keyword == "EXPOSE" {
                for range in word.split_whitespace() {
                    for port in ports(range)? {
                        self.variables.budget.charge(PORT_BYTES)?;
                        config.exposed_ports.insert(port, Map::new());
                    }
                }
            } else if word.is_empty() {
                return Err("the path of a volume is empty".to_owned());
            } else {
                config.volumes.insert(word.clone(), Map::new());
            }
            shown.push(word);
        }
        Ok(shown.join(" "))
    }

    fn add_trigger(&mut self, statement: &Statement) -> Result<String, String> {
        let trigger = statement.with_heredocs();
        let keyword = split_first(&trigger).0.to_ascii_uppercase();
        if ["FROM", "MAINTAINER", "ONBUILD"].contains(&keyword.as_str()) {
            return Err(format!("{keyword} cannot follow ONBUILD"));
        }
        Dockerfile::parse(&trigger).map_err(|error| error.message)?;

        self.document.config.on_build.push(trigger.clone());
        Ok(trigger)
    }
}

/// An absolute path keeps its last slash, as in the images of BuildKit.
fn working_directory(present: &str, path: &str) -> String {
    let directory = absolute(present, path);
    let has_slash = path.starts_with('/') && path.ends_with('/') && directory != "/";
    if has_slash { directory + "/" } else { directory }
}

/// The ports of `80`, `8000-8010/udp` or `8080:80`, each with its protocol.
fn ports(text: &str) -> Result<impl Iterator<Item = String> + use<>, String> {
    let own = text.rsplit(':').next().unwrap_or(text);
    let (range, protocol) = own.split_once('/').unwrap_or((own, ""));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_lowercase() };
    let (first, last) = range.split_once('-').unwrap_or((range, range));

    match (first.parse::<u16>(), last.parse::<u16>(), protocol.as_str()) {
        (Ok(first), Ok(last), "tcp" | "udp" | "sctp") if first <= last => {
            Ok((first..=last).map(move |port| format!("{port}/{protocol}")))
        }
        _ => Err(format!("{text:?} is not a port; write 80, 53/udp or 8000-8010")),
    }
}

fn health_check(statement: &Statement) -> Result<Map<String, Value>, String> {
    let (kind, command) = split_first(&statement.arguments);
    let test = match (kind.to_ascii_uppercase().as_str(), json_list(command)?) {
        ("NONE", _) if command.is_empty() => vec!["NONE".to_owned()],
        ("CMD", Some(list)) if !list.is_empty() => [vec!["CMD".to_owned()], list].concat(),
        ("CMD", None) if !command.is_empty() => vec!["CMD-SHELL".to_owned(), command.to_owned()],
        _ => return Err("HEALTHCHECK takes NONE, or CMD and a command".to_owned()),
    };
    let mut check = Map::from_iter([("Test".to_owned(), json!(test))]);

    let mut flags = Flags::of(statement);
    for (option, field) in DURATIONS {
        let Some(text) = flags.text(&[option])? else { continue };
        match parse_nanos(&text, &[]).and_then(|nanos| i64::try_from(nanos).ok()) {
            Some(0) => {}
            Some(nanos) if nanos.unsigned_abs() >= MILLISECOND => {
                check.insert(field.to_owned(), json!(nanos));
            }
            _ => return Err(format!("--{option}={text} is not a duration of 1ms or more")),
        }
    }
    if let Some(text) = flags.text(&["retries"])? {
        let retries: u32 = text.parse().map_err(|_| format!("--retries={text} is not a count"))?;
        check.extend((retries > 0).then(|| ("Retries".to_owned(), json!(retries))));
    }
    flags.finish().map(|()| check)
}
