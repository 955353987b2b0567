//! The source files of a Python or Node app, and the names that they define.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::command::runs;
use crate::project::Project;

/// Each file may cross a network, so only those nearest to the top are read.
const FILES_MAX: usize = 200;
const DIRECTORIES_MAX: usize = 150;
/// A larger file is generated.
const FILE_BYTES_MAX: usize = 256 << 10;
const SCRIPT_EXTENSIONS: [&str; 8] =
    [".js", ".mjs", ".cjs", ".jsx", ".ts", ".mts", ".tsx", ".prisma"];
/// Directories and parts of file names, whose code doesn't run on the server.
const NOT_SEARCHED: &str = "__pycache__ __tests__ assets build components conftest coverage \
    cypress d dist docs e2e examples generated migrations min node_modules out public scripts \
    spec static templates test tests vendor venv";
/// After these, a start command may run in another directory.
const DIRECTORY_CHANGES: [&str; 6] = ["cd", "--chdir", "--cwd", "npm", "pnpm", "yarn"];

pub(super) struct SourceFile {
    /// From the app's directory.
    pub path: String,
    /// Without comments.
    pub text: String,
    /// Whether environment variables replace the fields of its classes, as in Pydantic.
    pub has_settings_class: bool,
    /// The positions of the values that are assigned to each name.
    definitions: BTreeMap<String, Vec<usize>>,
}

/// How an app runs in its image.
#[derive(Clone, Copy)]
pub(crate) struct Layout<'l> {
    pub directory: &'l str,
    pub start: &'l str,
    pub is_python: bool,
    /// Whether the files that run aren't the source files.
    pub is_compiled: bool,
    /// Flask-SQLAlchemy has its own base for relative paths.
    pub has_flask_sqlalchemy: bool,
}

pub(crate) struct Code<'c> {
    pub(super) project: &'c Project<'c>,
    pub(super) layout: Layout<'c>,
    pub(super) files: Vec<SourceFile>,
    /// Whether relative paths start at the app's directory.
    pub(super) stays_in_directory: bool,
    /// The directory of the module that creates the Flask app, if its instance folder is at the top.
    pub(super) flask_root: Option<String>,
}

impl<'c> Code<'c> {
    /// Skips what can't be read, since the build may not need it.
    pub(crate) fn read(project: &'c Project<'c>, layout: Layout<'c>) -> Self {
        let extensions: &[&str] = if layout.is_python { &[".py"] } else { &SCRIPT_EXTENSIONS };
        let mut files = Vec::new();
        let mut pending = VecDeque::from([String::new()]);
        for _ in 0..DIRECTORIES_MAX {
            let Some(directory) = pending.pop_front() else { break };
            let mut names = project.names_in(directory.trim_end_matches('/')).unwrap_or_default();
            if names.iter().any(|name| name == "pyvenv.cfg") {
                continue;
            }
            names.sort();
            for name in names.iter().filter(|name| is_searched(name)) {
                let path = format!("{directory}{name}");
                if name.ends_with('/') {
                    pending.push_back(path);
                } else if files.len() < FILES_MAX && extensions.iter().any(|it| name.ends_with(it))
                {
                    let text = project.text(&path).ok().filter(|it| it.len() <= FILE_BYTES_MAX);
                    files.push(SourceFile::new(path, &text.unwrap_or_default()));
                }
            }
        }

        let moves = DIRECTORY_CHANGES.iter().any(|word| runs(layout.start, word))
            || [".sh", "standalone/"].iter().any(|word| layout.start.contains(word))
            || files.iter().any(|file| file.mentions(&["chdir("]));
        let flask = files.iter().find(|file| file.mentions(&["Flask("])).filter(|file| {
            !moves && !file.path.starts_with("src/") && !file.mentions(&["instance_path="])
        });
        let flask_root = flask.map(|file| format!("{}/{}/..", layout.directory, file.path));
        Self { project, layout, files, stays_in_directory: !moves, flask_root }
    }

    pub(crate) fn mentions(&self, words: &[&str]) -> bool {
        self.files.iter().any(|file| file.mentions(words))
    }

    /// Whether the first line of a call of this function has that text.
    pub(crate) fn calls_with(&self, function: &str, text: &str) -> bool {
        let mut lines = self.files.iter().flat_map(|file| file.text.lines());
        lines.any(|line| line.split_once(function).is_some_and(|(_, rest)| rest.contains(text)))
    }
}

fn is_searched(name: &str) -> bool {
    let is_skipped = |part: &str| NOT_SEARCHED.split(' ').any(|skipped| skipped == part);
    !name.starts_with('.')
        && !name.starts_with("test_")
        && !name.trim_end_matches('/').split('.').any(is_skipped)
}

pub(super) fn is_name_part(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$'
}

impl SourceFile {
    fn new(path: String, source: &str) -> Self {
        let has_settings_class = source.contains("BaseSettings)");
        let comment = if path.ends_with(".py") { "  # " } else { " // " };
        let mut file =
            Self { path, text: String::new(), has_settings_class, definitions: BTreeMap::new() };
        let is_comment =
            |line: &str| ["#", "//", "/*", "*"].iter().any(|it| line.trim_start().starts_with(it));
        for line in source.lines().filter(|line| !is_comment(line)) {
            let line = line.split(comment).next().unwrap_or(line);
            if let Some((name, value)) = definition(line) {
                let position = file.text.len() + line.len() - value.len();
                file.definitions.entry(name.to_owned()).or_default().push(position);
            }
            file.text.extend([line, "\n"]);
        }
        file
    }

    pub(super) fn mentions(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.text.contains(word))
    }

    /// The code from each value on that is assigned to this name.
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.definitions.get(name).into_iter().flatten().map(|position| &self.text[*position..])
    }

    /// The environment variables that it reads.
    pub(super) fn variables(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::from_iter(variables_in(&self.text).map(str::to_owned));
        if self.has_settings_class {
            let fields = self.text.lines().filter_map(|line| line.trim().split_once(':'));
            let fields = fields.map(|(name, _)| name).filter(|it| it.chars().all(is_name_part));
            names.extend(fields.map(str::to_uppercase));
        }
        names
    }
}

/// The names in code such as `os.environ.get("NAME")` or `process.env.NAME`.
pub(super) fn variables_in(code: &str) -> impl Iterator<Item = &str> {
    let rests = code.split("env").skip(1).chain(code.split("config(").skip(1));
    rests.filter_map(|rest| {
        let rest = rest.trim_start_matches("iron").trim_start_matches(".get");
        let rest = rest.trim_start_matches(".str");
        let rest = rest.trim_start_matches(['.', '(', '[', '"', '\'', ' ', '\n']);
        let name = rest.split(|c| !is_name_part(c)).next()?;
        (!name.is_empty() && !name.contains(char::is_lowercase)).then_some(name)
    })
}

/// The name and the value in a line such as `const a: string = b` or `app.config["A"] = b`.
pub(super) fn definition(line: &str) -> Option<(&str, &str)> {
    let (target, value) = line.split_once('=')?;
    let target = target.split(':').next()?.trim_end().trim_end_matches([']', '"', '\'']);
    let name = target.rsplit(|c| !is_name_part(c)).next()?;
    // `config["A"] = A` says nothing new.
    let repeats = value.trim().trim_end_matches([',', ';']) == name;
    (!name.is_empty() && !value.starts_with(['=', '>']) && !repeats).then_some((name, value))
}
