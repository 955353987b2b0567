//! Finds the code that opens a SQLite database or saves an upload.

use super::Place;
use super::code::{Code, SourceFile, definition, variables_in};
use super::expression::{UNKNOWN, Value, evaluate, without_scheme};
use crate::project::plain;

/// How many uses of each pattern are evaluated in a file.
const USES_MAX: usize = 8;
const PYTHON_OPENERS: [&str; 3] = ["sqlite3.connect(", "aiosqlite.connect(", "SqliteDatabase("];
const SCRIPT_OPENERS: [&str; 3] = ["new Database(", "sqlite3.Database(", "new DatabaseSync("];
/// These have other uses too, so their values must look like a database.
const SCRIPT_OPTIONS: [&str; 8] =
    ["database:", "filename:", "path:", "storage:", "url:", " url ", "drizzle(", "Sequelize("];
const READ_ONLY: [&str; 4] = ["mode=ro", "readonly: true", "readOnly: true", "OPEN_READONLY"];
const RECEIVERS: [&str; 7] =
    ["request.files", "UploadFile", "FileField(", "req.file", "formData", "FormData", "parseBody("];
const SCRIPT_WRITERS: [&str; 5] =
    ["writeFile(", "writeFileSync(", "createWriteStream(", ".mv(", "Bun.write("];
/// The build fills these, although the project lacks them.
const BUILT: [&str; 6] = [".next", ".output", "build", "dist", "node_modules", "out"];

/// A place in a source file.
#[derive(Clone, Copy)]
struct Use<'u> {
    before: &'u str,
    after: &'u str,
}

impl<'u> Use<'u> {
    /// The positions after each of these patterns.
    fn all(file: &'u SourceFile, patterns: &[&str]) -> Vec<Self> {
        let found = patterns.iter().flat_map(|it| file.text.match_indices(*it).take(USES_MAX));
        found.map(|(position, pattern)| Self::at(file, position + pattern.len())).collect()
    }

    fn at(file: &'u SourceFile, position: usize) -> Self {
        let (before, after) = file.text.split_at(position);
        Self { before, after }
    }

    fn line_start(self) -> &'u str {
        self.before.rsplit('\n').next().unwrap_or_default()
    }

    fn line_has(self, words: &[&str]) -> bool {
        let end = self.after.lines().next().unwrap_or_default();
        words.iter().any(|word| end.contains(word))
    }
}

/// `None` if no code opens SQLite. A database that is in memory or read-only has no place.
pub(super) fn databases(code: &Code<'_>) -> Option<Vec<Place>> {
    let mut found = Vec::new();
    for file in code.files.iter().filter(|it| it.mentions(&["sqlite", "Sqlite", "libsql"])) {
        let openers = if code.layout.is_python { PYTHON_OPENERS } else { SCRIPT_OPENERS };
        for it in Use::all(file, &openers) {
            let is_unused = it.after.starts_with(')') || it.line_has(&READ_ONLY);
            found.push(database(code, file, evaluate(code, file, it.after)).filter(|_| !is_unused));
        }

        if code.layout.is_python {
            let urls = Use::all(file, &["\"sqlite:", "'sqlite:", "\"sqlite+", "'sqlite+"]);
            found.extend(urls.into_iter().map(|it| python_url(code, file, it)));
        } else {
            let options = Use::all(file, &SCRIPT_OPTIONS).into_iter();
            let values =
                options.map(|it| evaluate(code, file, it.after.trim_start_matches([' ', '='])));
            found.extend(values.filter(is_database).map(|value| database(code, file, value)));
        }
    }
    (!found.is_empty()).then(|| found.into_iter().flatten().collect())
}

fn is_database(value: &Value) -> bool {
    let has_word = |name: &String| ["DB", "DATABASE", "SQLITE"].iter().any(|it| name.contains(it));
    [".db", ".sqlite", ".sqlite3", ":memory:"].iter().any(|end| value.text.ends_with(end))
        || ["file:", "sqlite:"].iter().any(|scheme| value.text.starts_with(scheme))
        || value.variable.as_ref().is_some_and(has_word)
}

/// `url` is just after the scheme of a string such as `f"sqlite:///{name}"`.
fn python_url(code: &Code<'_>, file: &SourceFile, url: Use<'_>) -> Option<Place> {
    let before = url.before.get(..url.before.len() - "'sqlite:".len())?;
    let start = Use::at(file, before.strip_suffix('f').unwrap_or(before).len());
    let mut value = evaluate(code, file, start.after);

    // The statement may begin in the line above.
    let statement = start.before.trim_end().rsplit('\n').next().unwrap_or_default();
    let field = definition(statement).filter(|_| file.has_settings_class);
    let variable = variables_in(statement).last().map(str::to_owned);
    value.variable = value.variable.or(variable).or(field.map(|(name, _)| name.to_uppercase()));

    let place = database(code, file, value).filter(|_| !start.line_has(&READ_ONLY))?;
    Some(Place { is_url: true, ..place })
}

fn database(code: &Code<'_>, file: &SourceFile, value: Value) -> Option<Place> {
    let path = Some(without_scheme(&value.text)).filter(|path| !path.is_empty())?;
    let mut paths = vec![path.to_owned()];
    if !path.starts_with(['/', '*']) {
        // What a relative path starts at depends on the library's version.
        if code.layout.has_flask_sqlalchemy && value.text.starts_with("sqlite") {
            let root = code.flask_root.as_deref().unwrap_or(UNKNOWN);
            paths.extend([format!("instance/{path}"), format!("{root}/{path}")]);
        } else if file.path.ends_with(".prisma") {
            paths.push(format!("{}/../{path}", file.path));
        }
    }

    let is_exact = paths.iter().all(|it| absolute(code, it).is_some() && !it.contains(UNKNOWN));
    let mut alternatives = file.variables();
    alternatives.extend(value.variable.clone());
    Some(Place {
        paths: paths.iter().filter_map(|path| absolute(code, path)).collect(),
        is_exact,
        variable: value.variable,
        alternatives,
        ..Place::default()
    })
}

/// The path in the image, or its directories up to the first unknown part.
fn absolute(code: &Code<'_>, path: &str) -> Option<String> {
    let known = match path.split_once(UNKNOWN) {
        Some((start, _)) => start.rsplit_once('/')?.0,
        None => path,
    };
    let base = match path.starts_with('/') {
        true => "",
        false => code.stays_in_directory.then_some(code.layout.directory)?,
    };

    let mut parts = Vec::new();
    for part in base.split('/').chain(known.split('/')) {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            part => parts.push(part),
        }
    }
    let path = parts.join("/");
    (plain(&path).is_ok() && !path.contains(':')).then(|| format!("/{path}"))
}

pub(super) fn uploads(code: &Code<'_>) -> Vec<Place> {
    let mut found = Vec::new();
    for file in &code.files {
        let mut values = Vec::new();
        if file.mentions(&["multer", "Multer", "formidable"]) {
            for source in directory_options(file) {
                let value = evaluate(code, file, source);
                values.push(Value { text: format!("{}/{UNKNOWN}", value.text), ..value });
            }
        }
        if file.mentions(&RECEIVERS) {
            values.extend(written_files(code, file).into_iter().map(|it| evaluate(code, file, it)));
        }
        // An upload's name is never in the code.
        values.retain(|value| value.text.contains(UNKNOWN));
        found.extend(values.into_iter().filter_map(|value| upload(code, file, value)));
    }
    found
}

/// The code of the directories that Multer and Formidable are given.
fn directory_options(file: &SourceFile) -> Vec<&str> {
    let options = Use::all(file, &["dest:", "uploadDir:", "destination:", "destination("]);
    let values = options.into_iter().map(|it| {
        let is_function = it.before.ends_with('(') || it.line_has(&["=>", "function"]);
        it.after.split_once("(null,").filter(|_| is_function).map_or(it.after, |(_, path)| path)
    });
    values.collect()
}

/// The code of the paths that a file writes to.
fn written_files<'f>(code: &Code<'_>, file: &'f SourceFile) -> Vec<&'f str> {
    let writers: &[&str] = if code.layout.is_python { &[".save("] } else { &SCRIPT_WRITERS };
    let mut paths = Vec::from_iter(Use::all(file, writers).iter().map(|it| it.after));
    // Models are saved too.
    paths.retain(|path| !path.starts_with(')'));

    let opens = Use::all(file, &["open(", ".write_bytes("]).into_iter();
    for it in opens.filter(|it| it.line_has(&["\"wb", "'wb"]) || it.before.ends_with("bytes(")) {
        let is_method = it.before.ends_with("bytes(") || it.after.find("wb") == Some(1);
        let receiver = it.line_start().trim().trim_start_matches("with ").rsplit_once('.');
        paths.push(receiver.filter(|_| is_method).map_or(it.after, |(path, _)| path));
    }
    paths
}

fn upload(code: &Code<'_>, file: &SourceFile, value: Value) -> Option<Place> {
    let directory = absolute(code, &value.text);
    let is_temporary = match &directory {
        Some(directory) => directory.split('/').any(|part| part == "tmp" || part == "temp"),
        None => file.mentions(&["tmpdir", "tempfile", "BytesIO"]),
    };
    let has_directory = value.text.contains('/');
    (!is_temporary).then(|| Place {
        is_exact: directory.as_ref().is_some_and(|it| is_only_for_uploads(code, it)),
        paths: Vec::from_iter(directory),
        variable: value.variable,
        is_doubtful: !has_directory || file.mentions(&["unlink", "os.remove("]),
        ..Place::default()
    })
}

/// A volume would hide later versions of the project's own files.
fn is_only_for_uploads(code: &Code<'_>, directory: &str) -> bool {
    let top = code.layout.directory;
    let Some(inside) = directory.strip_prefix(&format!("{top}/")) else {
        return !top.starts_with(directory);
    };
    let names = code.project.names_in(inside).unwrap_or_default();
    let name = inside.rsplit('/').next().unwrap_or(inside).to_lowercase();
    let has_code = code.files.iter().any(|it| it.path.starts_with(&format!("{inside}/")));
    let is_built = BUILT.contains(&inside) || inside.starts_with("node_modules/");
    !has_code
        && !is_built
        && (name.contains("upload")
            || name == "media"
            || names.iter().all(|it| it.starts_with('.')))
}
