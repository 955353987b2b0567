//! `pontoon template ls`: one list of template files and catalog apps, which words can narrow down.

use pontoon_stack_types::catalog::{CatalogEntry, TemplateList};
use serde_json::json;

use super::Template;
use crate::cli::OutputFormat;
use crate::output::{self, TextTable};

/// A catalog's descriptions are whole paragraphs, which only `--output wide` shows in full.
const DESCRIPTION_CHARS_MAX: usize = 80;

pub(super) fn print(
    list: TemplateList<Template>,
    words: &[String],
    output: OutputFormat,
) -> anyhow::Result<()> {
    let TemplateList { mut templates, mut catalog, .. } = list;
    templates.retain(|it| has_words(words, [&it.name, &it.title, &it.description]));
    catalog.retain(|it| {
        has_words(words, [&it.name, &it.title, &it.description].into_iter().chain(&it.tags))
    });
    // An app that is named after the words is more likely the one than an alternative to it.
    catalog.sort_by_key(|it| !has_words(words, [&it.name, &it.title]));
    if templates.is_empty() && catalog.is_empty() {
        output::note("no template matches; to add more templates, see `pontoon template add -h`");
    }

    let files = templates.iter().map(|template| json!(template));
    let all = Vec::from_iter(files.chain(catalog.iter().map(|app| json!(app))));
    output::print(output, &json!({ "templates": all }), |_| {
        let mut table = TextTable::new(&["NAME", "TITLE", "SOURCE", "DESCRIPTION"]);
        for Template { name, title, source, description, .. } in templates {
            table.row(vec![name, title, source, description]);
        }
        for CatalogEntry { name, title, source, description, .. } in catalog {
            let is_wide = output == OutputFormat::Wide;
            let description = if is_wide { description } else { shortened(description) };
            table.row(vec![name, title, source, description]);
        }
        table
    })
}

fn has_words<'t>(words: &[String], texts: impl IntoIterator<Item = &'t String>) -> bool {
    let texts = Vec::from_iter(texts.into_iter().map(|text| text.to_lowercase()));
    let mut words = words.iter().flat_map(|word| word.split_whitespace()).map(str::to_lowercase);
    words.all(|word| texts.iter().any(|text| text.contains(&word)))
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(DESCRIPTION_CHARS_MAX) {
        Some((end, _)) => format!("{}…", text[..end].trim_end()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_word_must_be_in_some_text() {
        let texts = ["Notes".to_owned(), "A team wiki".to_owned()];
        for (words, expected) in [("", true), ("WIKI note", true), ("wiki blog", false)] {
            assert_eq!(has_words(&[words.to_owned()], &texts), expected, "{words}");
        }
    }
}
