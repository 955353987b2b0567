//! Decides what kind of project a directory has.

use crate::draft::Draft;
use crate::project::{self, Project, ProjectDirectory, RecipeResult};
use crate::request::{RecipeId, Request, Revision, SECOND_REVISION};
use crate::secret_key::SecretKey;
use crate::storage::Storage;
use crate::variables::NeededVariables;
use crate::{command, go, ignore, node, packages, php, procfile, python, ruby, site};

/// Such projects often have a `package.json` or an `index.html` too, so they are looked for first.
const OTHER_LANGUAGES: [(&str, &[&str]); 5] = [
    ("Elixir", &["mix.exs"]),
    ("Rust", &["Cargo.toml"]),
    ("Java", &["pom.xml", "build.gradle*"]),
    (".NET", &["*.csproj", "*.fsproj", "*.sln", "*.slnx"]),
    ("Deno", &["deno.json*"]),
];
/// The files that frameworks would read in production.
const ENV_FILES: [&str; 4] = [".env", ".env.local", ".env.production", ".env.production.local"];
const OTHER_BUILDERS: [&str; 3] = ["nixpacks.*", "railpack.json", "Staticfile"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Php,
    Ruby,
    Go,
    Python,
    Node,
    Static,
}

impl Kind {
    /// The first match wins.
    const ALL: [Self; 6] =
        [Self::Php, Self::Ruby, Self::Go, Self::Python, Self::Node, Self::Static];

    /// Stacks store this name.
    fn name(self) -> &'static str {
        match self {
            Self::Php => "php",
            Self::Ruby => "ruby",
            Self::Go => "go",
            Self::Python => "python",
            Self::Node => "node",
            Self::Static => "static",
        }
    }

    fn sign(self, names: &[String]) -> Option<&str> {
        let signs: &[&str] = match self {
            Self::Php => &["composer.json", "index.php"],
            Self::Ruby => &["Gemfile"],
            Self::Go => &["go.mod", "go.work"],
            Self::Python => &["requirements.txt", "pyproject.toml", "Pipfile", "manage.py"],
            Self::Node => &["package.json"],
            Self::Static => &["index.html", "public/"],
        };
        project::find(names, signs)
    }

    pub(crate) fn all_in(names: &[String]) -> Vec<Self> {
        Self::ALL.into_iter().filter(|kind| kind.sign(names).is_some()).collect()
    }

    fn draft(self, project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
        if self != Self::Node && request.is_latest() {
            request.web.map_or(Ok(()), command::check_without_node)?;
        }
        match self {
            Self::Php => php::draft(project, request),
            Self::Ruby => ruby::draft(project, request),
            Self::Go => go::draft(project, request),
            Self::Python => python::draft(project, request),
            Self::Node => node::draft(project, request),
            Self::Static => site::draft(project),
        }
    }
}

/// How a project is built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipe {
    /// Pass this to the next call of [`generate`].
    pub id: RecipeId,
    pub dockerfile: String,
    /// What replaces the project's `.dockerignore`.
    pub ignored: String,
    /// One line that says what was found.
    pub summary: String,
    pub warnings: Vec<String>,
    /// Says that nothing in the project runs its migrations, which a pre-deploy command may do.
    pub migration_warning: Option<String>,
    /// The files with variables that the program will not find in its image.
    pub env_files: Vec<String>,
    pub needed_variables: Vec<NeededVariables>,
    pub storage: Storage,
    /// `None` if the app needs no key, or has a source for it in its files.
    pub secret_key: Option<SecretKey>,
}

/// The parts of the name of the last build's recipe.
struct Earlier<'e> {
    kind: &'e str,
    version: &'e str,
    revision: Revision,
}

impl<'e> Earlier<'e> {
    fn parse(id: &'e RecipeId) -> Self {
        let revision = if id.revision.is_some() { Revision::Second } else { Revision::First };
        let (kind, version) = id.name.split_once(' ').unwrap_or((&id.name, ""));
        Self { kind, version, revision }
    }
}

/// Whether a directory with these names has a project, even one that [`generate`] refuses.
#[must_use]
pub fn is_project(names: &[String]) -> bool {
    !Kind::all_in(names).is_empty() || other_language(names).is_some()
}

/// A language without a recipe, and the file that shows it.
pub(crate) fn other_language(names: &[String]) -> Option<(&'static str, &str)> {
    let mut languages = OTHER_LANGUAGES.iter();
    languages.find_map(|(language, signs)| Some((*language, project::find(names, signs)?)))
}

/// Generates a Dockerfile. `earlier` is the last build's recipe, or the default if there was
/// none.
///
/// # Errors
/// Why the project needs a change, or a Dockerfile of its own.
pub fn generate(files: &dyn ProjectDirectory, earlier: &RecipeId) -> Result<Recipe, String> {
    let project = &Project::open(files)?;
    let earlier = Earlier::parse(earlier);
    let web = procfile::web_command(project)?;
    let web = web.as_deref();
    let kind = kind_of(project, earlier.kind, web)?;
    let is_same_kind = kind.name() == earlier.kind;

    let remembered = if is_same_kind { earlier.version } else { "" };
    let first = Request { remembered, web, packages: &[], revision: Revision::First };
    let plain_web = web.map(command::without_buildpack_wrappers);
    let latest = packages::read_aptfile(project).and_then(|packages| {
        let web = plain_web.as_deref();
        kind.draft(
            project,
            &Request { web, packages: &packages, revision: Revision::Second, ..first },
        )
    });
    let kept = (is_same_kind && earlier.revision == Revision::First)
        .then(|| kind.draft(project, &first).ok())
        .flatten()
        .filter(|kept| kept.version == remembered)
        .filter(|kept| !latest.as_ref().is_ok_and(|new| new.dockerfile() == kept.dockerfile()));

    let mut warnings = Vec::new();
    let (draft, revision) = match kept {
        Some(kept) => {
            let warning = "this stack keeps the build steps of an older Pontoon version; to get \
                           newer ones, such as installing an Aptfile, change the language version \
                           or add --reset dockerfile";
            warnings.push(warning.to_owned());
            (kept, None)
        }
        None => (latest?, Some(SECOND_REVISION)),
    };

    let name = format!("{} {}", kind.name(), draft.version).trim_end().to_owned();
    let earlier_name = format!("{} {}", earlier.kind, earlier.version).trim_end().to_owned();
    if !earlier_name.is_empty() && name != earlier_name {
        warnings
            .push(format!("the project's files change its build from {earlier_name} to {name}"));
    }
    warnings.extend(general_warnings(project, kind, &draft));

    let env_files = ENV_FILES.into_iter().filter(|file| kind != Kind::Static && project.has(file));
    let own = match &draft.workspace_ignored {
        Some(list) => list.clone(),
        // Git often ignores a static site as a whole, as the output of a generator.
        None if kind == Kind::Static => project.text(".dockerignore")?,
        None => ignore::of_project(project)?,
    };
    let own = ignore::default_ignore_list(&own);
    let working_directory = draft.working_directory();
    Ok(Recipe {
        id: RecipeId { name, revision },
        dockerfile: draft.dockerfile(),
        ignored: ignore::without_private_files(&ignore::with(&own, &draft.ignored), &[]),
        summary: draft.summary,
        warnings: [warnings, draft.warnings].concat(),
        migration_warning: draft.migration_warning,
        env_files: env_files.map(str::to_owned).collect(),
        needed_variables: draft.needed_variables,
        storage: Storage { working_directory, ..draft.storage },
        secret_key: draft.secret_key,
    })
}

fn general_warnings(project: &Project<'_>, kind: Kind, draft: &Draft) -> Vec<String> {
    let mut warnings = Vec::new();
    for other in Kind::all_in(&project.names) {
        let is_used =
            [kind, Kind::Static].contains(&other) || other == Kind::Node && draft.has_node;
        if let Some(file) = other.sign(&project.names).filter(|_| !is_used) {
            warnings.push(format!("{file} is not used by this {} build", kind.name()));
        }
    }

    let aptfile = project.find(&["Aptfile"]).filter(|_| kind == Kind::Static);
    if let Some(file) = project.find(&OTHER_BUILDERS).or(aptfile) {
        warnings.push(format!("{file} is not used; `pontoon dockerfile` shows how this is built"));
    }
    warnings
}

fn kind_of(project: &Project<'_>, earlier: &str, web: Option<&str>) -> RecipeResult<Kind> {
    let found = Kind::all_in(&project.names);
    // A static site that has become a program must not publish its source.
    if let Some(kind) = found.iter().find(|kind| kind.name() == earlier && **kind != Kind::Static) {
        return Ok(*kind);
    }

    // A solution file alone may only be for an editor.
    let other = other_language(&project.names)
        .filter(|(_, file)| !file.contains(".sln") || found.is_empty());
    if let Some((language, file)) = other {
        return Err(format!(
            "{file} belongs to {language}, and only Node, Bun, Python, Ruby, PHP, Go and static \
             sites are supported"
        ));
    }

    // A project may have the files of a second language only for its tools. The first language
    // with an app wins, and otherwise the first language explains what is missing.
    let has_node_server = found.contains(&Kind::Node) && node::is_server(project, web);
    let may_be_php = found.iter().all(|kind| matches!(kind, Kind::Node | Kind::Static));
    if may_be_php && !has_node_server && php::is_only_in_public(project)? {
        return Ok(Kind::Php);
    }
    for kind in &found {
        let has_app = match kind {
            Kind::Php => php::has_app(project)?,
            Kind::Ruby => ruby::has_app(project, web)?,
            Kind::Python => !has_node_server || python::has_app(project, web),
            Kind::Node => !node::is_only_tools(project, web),
            Kind::Go => true,
            Kind::Static => !found.iter().any(|kind| matches!(kind, Kind::Php | Kind::Ruby)),
        };
        if has_app {
            return Ok(*kind);
        }
    }
    found.first().copied().ok_or_else(|| {
        "there is no package.json, requirements.txt, pyproject.toml, Gemfile, composer.json, \
         go.mod or index.html"
            .into()
    })
}
