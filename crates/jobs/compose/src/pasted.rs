//! Loads a project that is only a text, for a server. Such a project gets no file and no variable
//! of the machine that loads it, and what asks for one is refused.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::app::{App, translate};
use crate::budget::Budget;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::error::{ComposeError, ComposeResult};
use crate::fields::ComposeField;
use crate::files::{FileLoader, IS_ALONE, ProjectFiles};
use crate::include;
use crate::project::{VARIABLE_NAME, checked};
use crate::variables::{ComposeVariables, Expander};
use crate::yaml::YamlNode;

/// The name of the text in messages.
const FILE: &str = "compose.yaml";
const TEXT_BYTES_MAX: usize = 256 << 10;
const VARIABLES_BYTES_MAX: usize = 64 << 10;
/// What the project may grow to by anchors and `extends`.
const BUDGET_MIB: usize = 8;
/// The fields that name a file or a variable, and what to do instead. `*` is any name.
const REFUSED: [(&str, &str); 8] = [
    ("include", "paste the services from the included files into this file"),
    ("services.*.extends.file", "paste that service, too"),
    ("services.*.env_file", "write the variables below `environment`"),
    ("services.*.label_file", "write the labels below `labels`"),
    ("secrets.*.file", "write the text in `content`"),
    ("secrets.*.environment", "write the text in `content`"),
    ("configs.*.file", "write the text in `content`"),
    ("configs.*.environment", "write the text in `content`"),
];

struct OneText<'t>(&'t str);

impl ProjectFiles for OneText<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let text = (path == Path::new(FILE)).then(|| self.0.as_bytes().to_vec());
        text.ok_or_else(|| io::Error::new(ErrorKind::PermissionDenied, IS_ALONE))
    }
}

/// Translates the text of a Compose file. Without a `name`, the project has that in the text.
/// `variables` has the format of `.env`.
///
/// # Errors
/// As those of [`crate::load`], and if the text refers to a file or to a variable without a value.
pub fn load_pasted(text: &str, variables: &str, name: Option<&str>) -> Result<App, ComposeError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(ComposeError::new(format!(
            "a pasted Compose file can be at most {TEXT_BYTES_MAX} bytes; use `pontoon deploy`"
        )));
    }
    let files = OneText(text);
    let mut loader = FileLoader::new(&files, ComposeVariables::default());
    (loader.is_pasted, loader.budget) = (true, Budget::of_mib(BUDGET_MIB));
    loader.variables = read_variables(variables, &loader.budget)?;
    let mut roots = loader.raw(Path::new(FILE), Path::new("/"))?;
    let in_text = roots.iter().rev().find_map(|root| root.map()?.get("name")?.text());
    let name = checked(name.or(in_text).ok_or_else(|| {
        ComposeError::new("the project has no name; give it one, or add `name:` to the file")
    })?)?;
    loader.variables.set(VARIABLE_NAME, &name);
    for root in &mut roots {
        refuse_references(root, &loader.variables)?;
    }
    let root = include::combine(roots, &mut loader)?;
    for environment in fields_at(&root, "services.*.environment") {
        for (name, value) in &environment.pairs()? {
            if value.is_none() && loader.variables.get(name).is_none() {
                return Err(environment.error(format!("{IS_ALONE}; give {name} a value")));
            }
        }
    }
    translate(&root, &name, &loader, &BTreeSet::new())
}

fn read_variables(text: &str, budget: &Budget) -> ComposeResult<ComposeVariables> {
    if text.len() > VARIABLES_BYTES_MAX {
        let message = format!("the variables have more than {VARIABLES_BYTES_MAX} bytes");
        return Err(ComposeError::new(message));
    }
    let mut file = VariableFile::default();
    file.parse(text, VariableFormat::Usual, &|_| None, budget)
        .map_err(|(line, why)| ComposeError::new(format!("the variables, line {line}: {why}")))?;
    match file.unset.first() {
        None => Ok(ComposeVariables::new(file.variables)),
        Some(name) => Err(ComposeError::new(format!(
            "the variables use ${name}, which is not set; for a literal dollar sign, put the \
             value in single quotes"
        ))),
    }
}

fn refuse_references(root: &mut YamlNode, variables: &ComposeVariables) -> ComposeResult<()> {
    for (path, advice) in REFUSED {
        if let Some(field) = fields_at(root, path).first() {
            return Err(field.error(format!("{IS_ALONE}; {advice}")));
        }
    }
    // This pass has no budget, and only needs to know whether a value is empty.
    let find =
        |name: &str| variables.get(name).map(|value| String::from_iter(value.chars().next()));
    root.map_texts("", &mut |text| {
        let mut expander = Expander::new(&find);
        expander.expand(text)?;
        match expander.unset.first() {
            None => Ok((text.to_owned(), false)),
            Some(name) => Err(format!(
                "{IS_ALONE}; add the value of {name} to the variables, or write a default as in \
                 ${{{name}:-VALUE}}, or `$$` for a dollar sign"
            )),
        }
    })
}

/// The fields at a path such as `services.*.image`.
fn fields_at<'n>(root: &'n YamlNode, path: &str) -> Vec<ComposeField<'n>> {
    let mut fields = vec![ComposeField::new("", root)];
    for step in path.split('.') {
        let mut below = Vec::new();
        for field in &fields {
            let children = field.node.map().into_iter().flatten();
            for (name, node) in children.filter(|(name, _)| step == "*" || *name == step) {
                let path = format!("{}.{name}", field.path);
                below.push(ComposeField::new(path.trim_start_matches('.'), node));
            }
        }
        fields = below;
    }
    fields
}
