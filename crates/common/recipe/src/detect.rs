//! Decides what kind of project a directory has.

use crate::project::{self, Project, ProjectDirectory, RecipeResult};
use crate::{go, ignore, node, procfile, python, site};

/// Such projects often have a `package.json` or an `index.html` too, so they are looked for first.
const OTHER_LANGUAGES: [(&str, &[&str]); 7] = [
    ("PHP", &["composer.json", "index.php"]),
    ("Ruby", &["Gemfile"]),
    ("Elixir", &["mix.exs"]),
    ("Rust", &["Cargo.toml"]),
    ("Java", &["pom.xml", "build.gradle*"]),
    (".NET", &["*.csproj", "*.fsproj"]),
    ("Deno", &["deno.json*"]),
];
/// The files that frameworks would read in production.
const ENV_FILES: [&str; 4] = [".env", ".env.local", ".env.production", ".env.production.local"];
const OTHER_BUILDERS: [&str; 4] = ["nixpacks.*", "railpack.json", "Aptfile", "Staticfile"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Go,
    Python,
    Node,
    Static,
}

impl Kind {
    /// The first match wins.
    const ALL: [Self; 4] = [Self::Go, Self::Python, Self::Node, Self::Static];

    /// Stacks store this name.
    fn name(self) -> &'static str {
        match self {
            Self::Go => "go",
            Self::Python => "python",
            Self::Node => "node",
            Self::Static => "static",
        }
    }

    fn is_in(self, names: &[String]) -> bool {
        let signs: &[&str] = match self {
            Self::Go => &["go.mod", "go.work"],
            Self::Python => &["requirements.txt", "pyproject.toml", "Pipfile", "manage.py"],
            Self::Node => &["package.json"],
            Self::Static => &["index.html", "public/"],
        };
        project::find(names, signs).is_some()
    }
}

/// How a project is built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipe {
    /// The kind and its version, such as `node 24`, for the next call of [`generate`].
    pub name: String,
    pub dockerfile: String,
    /// What replaces the project's `.dockerignore`.
    pub ignored: String,
    /// One line that says what was found.
    pub summary: String,
    pub warnings: Vec<String>,
    /// The files with variables that the program will not find in its image.
    pub env_files: Vec<String>,
}

/// Whether a directory with these names has a project, even one that [`generate`] refuses.
#[must_use]
pub fn is_project(names: &[String]) -> bool {
    Kind::ALL.iter().any(|kind| kind.is_in(names))
        || OTHER_LANGUAGES.iter().any(|(_, signs)| project::find(names, signs).is_some())
}

/// Generates a Dockerfile. `earlier` is the [name](Recipe::name) of the last build's recipe, or
/// empty. The paths of the service's `volumes` affect only the warnings.
///
/// # Errors
/// Why the project needs a change, or a Dockerfile of its own.
pub fn generate(
    files: &dyn ProjectDirectory,
    earlier: &str,
    volumes: &[String],
) -> Result<Recipe, String> {
    let project = &Project::open(files)?;
    let (earlier_kind, earlier_version) = earlier.split_once(' ').unwrap_or((earlier, ""));
    let kind = kind_of(project, earlier_kind)?;
    let remembered = if kind.name() == earlier_kind { earlier_version } else { "" };

    let web = procfile::web_command(project)?;
    let mut warnings = Vec::new();
    let draft = match kind {
        Kind::Go => go::draft(project, remembered, web.as_deref())?,
        Kind::Python => python::draft(project, remembered, web, volumes)?,
        Kind::Node => node::draft(project, remembered, web)?,
        Kind::Static => site::draft(project)?,
    };

    let name = format!("{} {}", kind.name(), draft.version).trim_end().to_owned();
    if !earlier.is_empty() && name != earlier {
        warnings.push(format!("the project's files change its build from {earlier} to {name}"));
    }
    if kind != Kind::Node && project.has("package.json") {
        warnings.push("package.json is not used: its scripts do not run".to_owned());
    }
    if let Some(file) = project.find(&OTHER_BUILDERS) {
        warnings.push(format!("{file} is not used; `pontoon dockerfile` shows how this is built"));
    }
    if draft.uses_sqlite && volumes.is_empty() {
        let warning = "the project uses SQLite without a volume, so each deployment or restart \
                       loses its data; add --volume data:/data, and keep the database there";
        warnings.push(warning.to_owned());
    }

    // Git often ignores a static site as a whole, as the output of a generator.
    let own = match kind == Kind::Static || project.has(".dockerignore") {
        true => project.text(".dockerignore")?,
        false => ignore::from_gitignore(&project.text(".gitignore")?),
    };
    let own = ignore::default_ignore_list(&own);
    let env_files = ENV_FILES.into_iter().filter(|file| kind != Kind::Static && project.has(file));
    Ok(Recipe {
        name,
        dockerfile: draft.dockerfile(),
        ignored: ignore::without_private_files(&ignore::with(&own, &draft.ignored), &[]),
        summary: draft.summary,
        warnings: [warnings, draft.warnings].concat(),
        env_files: env_files.map(str::to_owned).collect(),
    })
}

fn kind_of(project: &Project<'_>, earlier: &str) -> RecipeResult<Kind> {
    let mut found = Kind::ALL.into_iter().filter(|kind| kind.is_in(&project.names));
    // A static site that has become a program must not publish its source.
    if let Some(kind) = found.clone().find(|kind| kind.name() == earlier && *kind != Kind::Static) {
        return Ok(kind);
    }

    for (language, signs) in OTHER_LANGUAGES {
        if let Some(file) = project.find(signs) {
            return Err(format!(
                "{file} belongs to {language}, and only Node, Python, Go and static sites are \
                 supported"
            ));
        }
    }

    let kind = found.next().ok_or(
        "there is no package.json, requirements.txt, pyproject.toml, go.mod or index.html",
    )?;
    if kind != Kind::Node && node::builds_or_starts(project)? {
        return Err(format!(
            "the project needs both {} and node, for the scripts in package.json",
            kind.name()
        ));
    }
    Ok(kind)
}
