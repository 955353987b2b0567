//! Turns a Dockerfile and its arguments into the steps of the stages that the target needs.

mod copy;
mod run;

use std::collections::BTreeMap;

use crate::document::ImageDocument;
use crate::expand::Variables;
use crate::flags::Flags;
use crate::metadata::Settings;
use crate::statement::{Dockerfile, DockerfileError, Statement};
use crate::steps::{Action, Plan, Source, Stage, Step};
use crate::words::quoted_words;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const PROXY_ARGUMENTS: [&str; 5] =
    ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];
const STAGES_MAX: usize = 200;
/// The longest chain of stages that use each other, which are planned by recursion.
const DEPTH_MAX: usize = 40;

/// What a client says about a build.
#[derive(Clone, Debug, Default)]
pub struct PlanOptions {
    /// The stage whose image is wanted; by default the last one.
    pub target: Option<String>,
    pub arguments: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// What replaces the images and the stages of these names.
    pub contexts: BTreeMap<String, NamedContext>,
    /// That of the builder, such as `amd64`.
    pub architecture: String,
}

/// What a name in `FROM` or `--from` stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedContext {
    Image(String),
    /// A directory of the client, by the name under which the client serves it.
    Directory(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanError {
    Invalid(DockerfileError),
    /// The plan depends on the configuration of this image. Add that, and plan again.
    NeedsImage {
        name: String,
        line: usize,
    },
}

/// A [`PlanError`] before its line is known.
enum Fault {
    Invalid(String),
    NeedsImage(String),
    Located(PlanError),
}

impl<T: Into<String>> From<T> for Fault {
    fn from(message: T) -> Self {
        Self::Invalid(message.into())
    }
}

impl Fault {
    fn at(self, line: usize) -> PlanError {
        match self {
            Self::Invalid(message) => PlanError::Invalid(DockerfileError { line, message }),
            Self::NeedsImage(name) => PlanError::NeedsImage { name, line },
            Self::Located(error) => error,
        }
    }
}

/// Plans a build. `images` has the configurations of base images, by their names in the Dockerfile.
///
/// # Errors
/// If a stage that the target needs is invalid, or `images` lacks one.
pub fn plan(
    dockerfile: &Dockerfile,
    options: &PlanOptions,
    images: &BTreeMap<String, ImageDocument>,
) -> Result<Plan, PlanError> {
    let (head, written) = split_stages(&dockerfile.statements)?;
    let target = match &options.target {
        Some(name) => find_stage(&written, name).ok_or_else(|| {
            let names: Vec<&str> = written.iter().filter_map(|one| one.name.as_deref()).collect();
            format!("stage {name:?} not found; the stages are: {}", names.join(", "))
        }),
        None => written.len().checked_sub(1).ok_or_else(|| "the Dockerfile has no FROM".to_owned()),
    };
    let target = target.map_err(|message| Fault::from(message).at(1))?;

    let mut planner = Planner {
        options,
        images,
        escape: dockerfile.escape,
        globals: platform_arguments(options, written[target].name.as_deref()),
        written: &written,
        planned: BTreeMap::new(),
        stages: Vec::new(),
        depth: 0,
    };
    for statement in head {
        planner.declare_globals(statement).map_err(|fault| fault.at(statement.line))?;
    }
    let mut document = planner.stage(target)?.1.settings.document;
    document.config.labels.extend(options.labels.clone());

    Ok(Plan { stages: planner.stages, document, proxy_variables: proxy_variables(options) })
}

/// Whether a platform such as `linux/amd64` or `arm64` is Linux on this architecture.
#[must_use]
pub fn is_platform(platform: &str, architecture: &str) -> bool {
    let platform = platform.to_ascii_lowercase();
    let platform = platform.replace("x86_64", "amd64").replace("aarch64", "arm64");
    let rest = platform.strip_prefix("linux/").unwrap_or(&platform);
    platform == "linux" || matches!(rest.strip_prefix(architecture), Some("" | "/v1" | "/v8"))
}

/// A stage as it is written.
struct WrittenStage<'a> {
    from: &'a Statement,
    base: &'a str,
    /// In lower case.
    name: Option<String>,
    body: &'a [Statement],
}

/// The statements before the first stage, and the stages.
fn split_stages(all: &[Statement]) -> Result<(&[Statement], Vec<WrittenStage<'_>>), PlanError> {
    let start = all.iter().position(|one| one.keyword == "FROM").unwrap_or(all.len());
    let mut stages = Vec::new();
    for statements in all[start..].chunk_by(|_, next| next.keyword != "FROM") {
        let (from, body) = (&statements[0], &statements[1..]);
        let invalid = |message: &str| Err(Fault::from(message).at(from.line));
        let (base, name) = match from.arguments.split_whitespace().collect::<Vec<_>>()[..] {
            [base] => (base, None),
            [base, word, name] if word.eq_ignore_ascii_case("as") => (base, Some(name)),
            _ => return invalid("FROM takes an image, and then AS and a name or nothing"),
        };

        let is_name = |name: &str| {
            name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if !name.is_none_or(is_name) {
            return invalid("the name of a stage is a letter, and then letters, digits and -_.");
        }
        if stages.len() == STAGES_MAX {
            return invalid("the Dockerfile has more than 200 stages");
        }
        stages.push(WrittenStage { from, base, name: name.map(str::to_ascii_lowercase), body });
    }
    Ok((&all[..start], stages))
}

fn find_stage(stages: &[WrittenStage<'_>], name: &str) -> Option<usize> {
    stages.iter().rposition(|one| one.name.as_ref().is_some_and(|n| n.eq_ignore_ascii_case(name)))
}

/// The arguments that need no declaration before the first stage.
fn platform_arguments(options: &PlanOptions, target: Option<&str>) -> Variables {
    let architecture = options.architecture.as_str();
    let platform = format!("linux/{architecture}");
    let parts = [("PLATFORM", &*platform), ("OS", "linux"), ("ARCH", architecture)];
    let parts = parts.into_iter().chain([("OSVERSION", ""), ("VARIANT", "")]);
    let named =
        parts.flat_map(|(part, value)| ["BUILD", "TARGET"].map(|of| (of.to_owned() + part, value)));

    let mut variables = Variables::default();
    for (name, value) in named.chain([("TARGETSTAGE".to_owned(), target.unwrap_or("default"))]) {
        variables.set(&name, options.arguments.get(&name).map_or(value, String::as_str));
    }
    variables
}

fn proxy_variables(options: &PlanOptions) -> Vec<String> {
    let mut variables = Variables::default();
    for (name, value) in &options.arguments {
        if PROXY_ARGUMENTS.contains(&name.to_ascii_lowercase().as_str()) {
            variables.set(&name.to_ascii_lowercase(), value);
            variables.set(&name.to_ascii_uppercase(), value);
        }
    }
    variables.assignments()
}

/// A stage while it is planned. A stage that begins with it inherits this.
#[derive(Clone)]
struct StageState {
    /// Its position in the Dockerfile.
    index: usize,
    settings: Settings,
    /// The names that `ARG` has declared.
    arguments: Vec<String>,
}

struct Planner<'a> {
    options: &'a PlanOptions,
    images: &'a BTreeMap<String, ImageDocument>,
    escape: char,
    /// The arguments before the first stage.
    globals: Variables,
    written: &'a [WrittenStage<'a>],
    /// By their position in the Dockerfile: that in `stages`, and the state at their end.
    planned: BTreeMap<usize, (usize, StageState)>,
    stages: Vec<Stage>,
    /// How many stages are being planned.
    depth: usize,
}

impl Planner<'_> {
    fn declare_globals(&mut self, statement: &Statement) -> Result<(), Fault> {
        if statement.keyword != "ARG" {
            return Err(format!("{} must follow a FROM", statement.keyword).into());
        }

        let mut globals = self.globals.clone();
        self.declare(statement, &mut globals)?;
        self.globals = globals;
        Ok(())
    }

    /// Applies an `ARG`. Returns the names.
    fn declare(&self, statement: &Statement, known: &mut Variables) -> Result<Vec<String>, Fault> {
        statement.refuse_flags()?;
        let mut names = Vec::new();
        for word in quoted_words(&statement.arguments, self.escape) {
            let (name, default) = word.split_once('=').map_or((word, None), |(n, d)| (n, Some(d)));
            let value = match (self.options.arguments.get(name), default) {
                _ if name.is_empty() => return Err(format!("{word:?} has no name").into()),
                (Some(given), _) => Some(given.clone()),
                (None, Some(default)) => Some(known.expand(default, self.escape)?),
                (None, None) => self.globals.fetch(name)?.map(str::to_owned),
            };

            if let Some(value) = value {
                self.charge(value.len())?;
                known.fetch(name)?;
                known.set(name, &value);
            }
            self.charge(names.len())?;
            names.push(name.to_owned());
        }
        Ok(names)
    }

    fn charge(&self, bytes: usize) -> Result<(), Fault> {
        Ok(self.globals.budget.charge(bytes)?)
    }

    /// Plans a stage after those that it uses, unless it is planned.
    fn stage(&mut self, index: usize) -> Result<(usize, StageState), PlanError> {
        if let Some(planned) = self.planned.get(&index) {
            return Ok(planned.clone());
        }

        let WrittenStage { from, name, body, .. } = &self.written[index];
        if self.depth == DEPTH_MAX {
            return Err(Fault::from("stages use each other more than 40 deep").at(from.line));
        }
        self.depth += 1;

        let replacement = name.as_ref().and_then(|name| self.context(name));
        let body = if replacement.is_some() { &[] } else { *body };
        let begun = self.begin(index, replacement);
        let (base, mut state, triggers) = begun.map_err(|fault| fault.at(from.line))?;

        let text = from.text.clone();
        let mut steps = vec![Step { line: from.line, text, history: None, action: None }];
        for statement in triggers.iter().chain(body) {
            steps.push(self.step(statement, &mut state).map_err(|f| f.at(statement.line))?);
        }

        let name = name.clone().unwrap_or_else(|| format!("stage-{index}"));
        self.stages.push(Stage { name, base, steps });
        self.charge(state.settings.bytes()).map_err(|fault| fault.at(from.line))?;
        let planned = (self.stages.len() - 1, state);
        self.planned.insert(index, planned.clone());
        self.depth -= 1;
        Ok(planned)
    }

    /// Applies a `FROM`. Returns the base, the first state, and the instructions of `ONBUILD`.
    fn begin(
        &mut self,
        index: usize,
        replacement: Option<Source>,
    ) -> Result<(Source, StageState, Vec<Statement>), Fault> {
        let WrittenStage { from, base, .. } = self.written[index];
        self.check_platform(from)?;
        let name = self.globals.expand(base, self.escape)?;
        if name.is_empty() {
            return Err(format!("the image {base} is empty; give its ARG a value").into());
        }

        let earlier = find_stage(&self.written[..index], &name).filter(|_| replacement.is_none());
        let (base, mut state) = match earlier {
            Some(earlier) => {
                let (position, state) = self.stage(earlier).map_err(Fault::Located)?;
                (Source::Stage(position), StageState { index, ..state })
            }
            None => {
                let base = replacement.unwrap_or_else(|| self.outside(&name));
                let settings =
                    Settings::new(self.document(&base)?, self.escape, self.globals.budget.clone());
                (base, StageState { index, settings, arguments: Vec::new() })
            }
        };

        let Settings { document, variables, has_command, .. } = &mut state.settings;
        if !document.config.env.iter().any(|variable| variable.starts_with("PATH=")) {
            document.config.set_variable("PATH", DEFAULT_PATH);
        }
        variables.set_all(&document.config.env);
        *has_command = false;

        let mut triggers = Vec::new();
        for trigger in std::mem::take(&mut document.config.on_build) {
            let parsed = Dockerfile::parse(&trigger);
            let parsed = parsed.map_err(|error| format!("ONBUILD of {name}: {}", error.message))?;
            triggers.extend(parsed.statements.into_iter().map(|trigger| Statement {
                line: from.line,
                text: format!("ONBUILD {}", trigger.text),
                ..trigger
            }));
        }
        Ok((base, state, triggers))
    }

    fn check_platform(&self, from: &Statement) -> Result<(), Fault> {
        let mut flags = Flags::of(from);
        let platform = flags.text(&["platform"])?.unwrap_or_else(|| "linux".to_owned());
        flags.finish()?;

        let (platform, own) =
            (self.globals.expand(&platform, self.escape)?, &self.options.architecture);
        if is_platform(&platform, own) {
            return Ok(());
        }
        Err(format!(
            "the platform {platform:?} is not supported: this node builds for linux/{own}; `docker \
             buildx create` makes a builder for others"
        )
        .into())
    }

    /// What the client has put in the place of a name.
    fn context(&self, name: &str) -> Option<Source> {
        let short = name.strip_suffix(":latest").unwrap_or(name);
        let short = short.strip_prefix("docker.io/").unwrap_or(short);
        let spellings = [name, short, short.strip_prefix("library/").unwrap_or(short)];

        Some(match spellings.iter().find_map(|name| self.options.contexts.get(*name))? {
            NamedContext::Image(image) if image == "scratch" => Source::Scratch,
            NamedContext::Image(image) => Source::Image(image.clone()),
            NamedContext::Directory(directory) => Source::Context(directory.clone()),
        })
    }

    /// What a name stands for that is not one of a stage.
    fn outside(&self, name: &str) -> Source {
        let image = || if name == "scratch" { Source::Scratch } else { Source::Image(name.into()) };
        self.context(name).unwrap_or_else(image)
    }

    fn document(&self, source: &Source) -> Result<ImageDocument, Fault> {
        match source {
            Source::Image(name) => {
                self.images.get(name).cloned().ok_or_else(|| Fault::NeedsImage(name.clone()))
            }
            _ => Ok(ImageDocument::empty(&self.options.architecture)),
        }
    }

    /// What the value of `--from` stands for.
    fn source(&mut self, name: &str, state: &StageState) -> Result<Source, Fault> {
        if name.contains('$') {
            return Err(format!(
                "from={name} cannot have a variable; add `FROM {name} AS source`, and name that stage"
            )
            .into());
        }

        let earlier = find_stage(&self.written[..state.index], name);
        match name.parse().ok().or(earlier).or_else(|| find_stage(self.written, name)) {
            Some(index) if index < state.index => match self.planned.get(&index) {
                Some((position, _)) => Ok(Source::Stage(*position)),
                None => Ok(Source::Stage(self.stage(index).map_err(Fault::Located)?.0)),
            },
            Some(_) => Err(format!("the stage {name} must be above the one that uses it").into()),
            None => {
                let source = self.outside(name);
                self.document(&source).map(|_| source)
            }
        }
    }

    fn step(&mut self, statement: &Statement, state: &mut StageState) -> Result<Step, Fault> {
        let (shown, action) = match statement.keyword.as_str() {
            "FROM" => return Err("FROM cannot follow ONBUILD".into()),
            "RUN" => {
                self.run(statement, state).map(|(shown, run)| (shown, Some(Action::Run(run))))?
            }
            "ADD" | "COPY" => self
                .copy(statement, state)
                .map(|(shown, copy)| (shown, Some(Action::Copy(copy))))?,
            "ARG" => {
                let names = self.declare(statement, &mut state.settings.variables)?;
                let shown = assignments(&names, &state.settings.variables)?.join(" ");
                self.charge(names.len() * state.arguments.len())?;
                state.arguments.retain(|known| !names.contains(known));
                state.arguments.extend(names);
                (shown, None)
            }
            keyword => {
                let shown = state.settings.apply(statement)?;
                let (path, owner) = (shown.clone(), state.settings.document.config.user.clone());
                let creates = keyword == "WORKDIR" && path != "/";
                (shown, creates.then_some(Action::CreateDirectory { path, owner }))
            }
        };

        self.charge(shown.len() + action.as_ref().map_or(0, |_| state.settings.variables.bytes()))?;
        let history =
            (statement.keyword != "ONBUILD").then(|| format!("{} {shown}", statement.keyword));
        Ok(Step { line: statement.line, text: statement.text.clone(), history, action })
    }
}

/// `NAME=VALUE` for each name, or the name alone if it has no value.
fn assignments(names: &[String], variables: &Variables) -> Result<Vec<String>, String> {
    let assignment = |name: &String| {
        Ok(variables.fetch(name)?.map_or_else(|| name.clone(), |value| format!("{name}={value}")))
    };
    names.iter().map(assignment).collect()
}
