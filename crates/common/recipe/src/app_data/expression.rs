//! Evaluates the Python and JavaScript expressions with which apps build paths. The code is never
//! run, so whatever isn't understood becomes [`UNKNOWN`].

use std::cell::Cell;

use super::code::{Code, SourceFile, is_name_part};

/// Stands for any text.
pub(super) const UNKNOWN: &str = "*";
const EXPRESSION_BYTES_MAX: usize = 500;
/// Bounds the time and the stack, since definitions can refer to each other.
const TERMS_MAX: usize = 100;
/// Functions whose result is the same path as their argument.
const CONVERSIONS: [&str; 8] =
    ["absolute", "abspath", "as_posix", "fileURLToPath", "normpath", "realpath", "resolve", "str"];
/// The built-in modules of Node.js whose functions are understood.
const NODE_MODULES: [&str; 3] = ["path", "process", "url"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Value {
    pub text: String,
    /// The environment variable that replaces the path, or its first directories.
    pub variable: Option<String>,
}

impl Value {
    fn of(text: &str) -> Self {
        Self { text: text.to_owned(), variable: None }
    }

    fn of_variable(name: &str, default: Option<&Self>) -> Self {
        let text = default.map_or(UNKNOWN, |default| default.text.as_str()).to_owned();
        Self { text, variable: Some(name.to_owned()) }
    }

    fn append(self, other: Self) -> Self {
        let is_first = without_scheme(&self.text).is_empty();
        match other.variable {
            // Its value may be an absolute path, which replaces the start.
            Some(_) if !is_first => Self::of(UNKNOWN),
            variable => {
                Self { text: self.text + other.text.as_str(), variable: self.variable.or(variable) }
            }
        }
    }

    /// `restarts` says that an absolute path replaces what comes before it.
    fn join(self, other: Self, restarts: bool) -> Self {
        match restarts && other.text.starts_with('/') {
            true => other,
            false => self.append(Self::of("/")).append(other),
        }
    }

    fn parent(self) -> Self {
        self.append(Self::of("/.."))
    }
}

/// The path in a SQLite URL. It is empty for a database in memory.
pub(super) fn without_scheme(url: &str) -> &str {
    let path = match url.split_once(':') {
        Some(("file", path)) => path.strip_prefix("//").unwrap_or(path),
        Some((scheme, path)) if scheme == "sqlite" || scheme.starts_with("sqlite+") => {
            path.strip_prefix("///").or(path.strip_prefix("//")).unwrap_or(path)
        }
        _ => url,
    };
    match path.contains(":memory:") || path.contains("mode=memory") {
        true => "",
        false => path.split('?').next().unwrap_or(path),
    }
}

/// The value of the expression with which `source`, a part of `file`, begins.
pub(super) fn evaluate(code: &Code<'_>, file: &SourceFile, source: &str) -> Value {
    Parser { code, file, rest: source, terms: &Cell::new(0) }.nested(file, source)
}

struct Parser<'p> {
    code: &'p Code<'p>,
    file: &'p SourceFile,
    rest: &'p str,
    terms: &'p Cell<usize>,
}

impl<'p> Parser<'p> {
    fn nested(&self, file: &'p SourceFile, source: &'p str) -> Value {
        let rest = &source[..source.floor_char_boundary(EXPRESSION_BYTES_MAX)];
        Self { file, rest, ..*self }.expression()
    }

    /// Consumes one of these tokens, if it comes next in the same line.
    fn eat(&mut self, tokens: &[&str]) -> bool {
        let rest = self.rest.trim_start_matches([' ', '\t']);
        let found = tokens.iter().find_map(|token| rest.strip_prefix(token));
        self.rest = found.unwrap_or(self.rest);
        found.is_some()
    }

    fn name(&mut self, has_dots: bool) -> &'p str {
        let end = self.rest.find(|c| !(is_name_part(c) || has_dots && c == '.'));
        let (name, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        name
    }

    /// A name with dots, in which `require('path').join` is the same as `path.join`.
    fn qualified_name(&mut self) -> String {
        let name = self.name(true);
        let call = self.rest.strip_prefix('(').filter(|_| name == "require");
        let Some((argument, rest)) = call.and_then(|it| it.split_once(").")) else {
            return name.to_owned();
        };
        let module = argument.trim().trim_matches(['"', '\'', '`']).trim_start_matches("node:");
        if !NODE_MODULES.contains(&module) {
            return name.to_owned();
        }
        self.rest = rest;
        format!("{module}.{}", self.name(true))
    }

    fn expression(&mut self) -> Value {
        let mut value = self.sum();
        while self.eat(&["||", "??", "or "]) {
            let default = self.sum();
            if value.text == UNKNOWN && value.variable.is_some() {
                value.text = default.text;
            }
        }
        if self.eat(&["if ", "?", "%", "&&", "=", "!="]) { Value::of(UNKNOWN) } else { value }
    }

    fn sum(&mut self) -> Value {
        let mut value = self.term();
        loop {
            if self.eat(&["+"]) {
                value = value.append(self.term());
            } else if self.code.layout.is_python && self.eat(&["/"]) {
                value = value.join(self.term(), true);
            } else {
                return value;
            }
        }
    }

    fn term(&mut self) -> Value {
        self.terms.set(self.terms.get() + 1);
        if self.terms.get() > TERMS_MAX {
            return Value::of(UNKNOWN);
        }

        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\\']);
        let name = &self.qualified_name();
        let mut value = match self.rest.chars().next() {
            Some(quote @ ('"' | '\'' | '`')) => self.string(quote, name == "f"),
            Some('(') => self.call(name),
            Some('[') => {
                let key = self.arguments().into_iter().next().map(|key| key.text);
                self.look_up(&format!("{name}.{}", key.unwrap_or_default()))
            }
            _ => self.look_up(name),
        };

        self.rest = self.rest.strip_prefix('!').unwrap_or(self.rest);
        while self.eat(&["."]) {
            let method = self.name(false);
            let has_arguments = self.rest.starts_with('(') && !self.arguments().is_empty();
            value = match method {
                "parent" => value.parent(),
                _ if CONVERSIONS.contains(&method) && !has_arguments => value,
                _ => Value { text: UNKNOWN.to_owned(), ..value },
            };
        }
        value
    }

    fn string(&mut self, quote: char, is_formatted: bool) -> Value {
        let Some((content, rest)) = self.rest[1..].split_once(quote) else {
            return Value::of(UNKNOWN);
        };
        self.rest = rest;
        if !is_formatted && quote != '`' {
            return Value::of(content);
        }

        let mut parts = content.split(if is_formatted { "{" } else { "${" });
        let mut value = Value::of(parts.next().unwrap_or_default());
        for part in parts {
            let (inner, text) = part.split_once('}').unwrap_or_default();
            value = value.append(self.nested(self.file, inner)).append(Value::of(text));
        }
        value
    }

    /// Consumes a list in brackets, and returns the code of its items.
    fn items(&mut self) -> Vec<&'p str> {
        let source = std::mem::take(&mut self.rest);
        let mut items = Vec::new();
        let mut start = 1;
        let mut depth = 0;
        for (position, c) in source.char_indices() {
            depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
            if depth == 0 || depth == 1 && c == ',' {
                items.extend(source.get(start..position).filter(|it| !it.trim().is_empty()));
                start = position + 1;
            }
            if depth == 0 {
                self.rest = source.get(start..).unwrap_or_default();
                return items;
            }
        }
        Vec::new()
    }

    fn arguments(&mut self) -> Vec<Value> {
        let items = self.items().into_iter().map(|it| it.trim().trim_start_matches("default="));
        items.map(|item| self.nested(self.file, item)).collect()
    }

    fn call(&mut self, function: &str) -> Value {
        let arguments = self.arguments();
        let name = function.rsplit('.').next().unwrap_or(function);
        let reads_variable = ["getenv", "env"].contains(&name)
            || ["config", "env.str"].contains(&function)
            || function.ends_with("environ.get");
        let joins = ["join", "resolve"].contains(&function.trim_start_matches("path."))
            || ["os.path.join", "Path", "pathlib.Path"].contains(&function);
        let restarts = self.code.layout.is_python || name == "resolve";

        match &arguments[..] {
            [] if ["cwd", "getcwd"].contains(&name) => Value::of("."),
            [key, rest @ ..] if reads_variable => Value::of_variable(&key.text, rest.first()),
            [key] if function.ends_with("config.get") => self.look_up(&key.text),
            [first, rest @ ..] if joins => {
                rest.iter().fold(first.clone(), |path, part| path.join(part.clone(), restarts))
            }
            [path] if name == "dirname" => path.clone().parent(),
            [path] if function.is_empty() || CONVERSIONS.contains(&name) => path.clone(),
            _ => Value::of(UNKNOWN),
        }
    }

    fn look_up(&self, path: &str) -> Value {
        let Code { layout, flask_root, .. } = self.code;
        let (owner, name) = path.rsplit_once('.').unwrap_or(("", path));
        let own = || match layout.is_compiled {
            true => Value::of(UNKNOWN),
            false => Value::of(&format!("{}/{}", layout.directory, self.file.path)),
        };
        let is_setting = ["settings", "config"].iter().any(|it| owner.ends_with(it));
        let is_constant = !name.contains(char::is_lowercase);

        match (owner, name) {
            ("", "__file__" | "__filename") | ("import.meta", "url" | "filename") => own(),
            ("", "__dirname") | ("import.meta", "dirname") => own().parent(),
            (_, "root_path") => Value::of(flask_root.as_deref().unwrap_or(UNKNOWN)),
            (_, "instance_path") if flask_root.is_some() => {
                Value::of(&format!("{}/instance", layout.directory))
            }
            _ if owner.ends_with("env") || owner.ends_with("environ") => {
                Value::of_variable(name, None)
            }
            _ if is_setting || is_constant => self.defined(name, &self.code.files),
            ("", _) => self.defined(name, &[]),
            _ => Value::of(UNKNOWN),
        }
    }

    /// The value of a name, if all its definitions agree. Those in this file hide the `others`.
    fn defined(&self, name: &str, others: &'p [SourceFile]) -> Value {
        let is_local = self.file.values(name).next().is_some();
        let files = if is_local { std::slice::from_ref(self.file) } else { others };
        let mut values = files.iter().flat_map(|file| {
            file.values(name).map(move |source| {
                let value = self.nested(file, source);
                let field = || file.has_settings_class.then(|| name.to_uppercase());
                Value { variable: value.variable.or_else(field), ..value }
            })
        });
        let first = values.next().filter(|first| values.all(|value| value == *first));
        // Unread definitions may differ.
        let first = first.filter(|_| self.terms.get() <= TERMS_MAX);
        first.unwrap_or_else(|| Value::of(UNKNOWN))
    }
}
