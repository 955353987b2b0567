//! Plans a `COPY` or an `ADD`.

use super::{Fault, Planner, StageState};
use crate::flags::Flags;
use crate::metadata::Settings;
use crate::mode::ModeChange;
use crate::patterns::{Patterns, Wildcard, absolute, clean_path};
use crate::statement::Statement;
use crate::steps::{CopyFiles, CopySource, MAIN_CONTEXT, Source};
use crate::words::list;

/// The options that decide what a source means.
#[derive(Default)]
struct SourceOptions {
    is_add: bool,
    keeps_parents: bool,
    unpacks: Option<bool>,
    checksum: Option<String>,
}

impl Planner<'_> {
    /// Returns the arguments as the history shows them, too.
    pub(super) fn copy(
        &mut self,
        statement: &Statement,
        state: &StageState,
    ) -> Result<(String, CopyFiles), Fault> {
        let settings = &state.settings;
        let mut flags = Flags::of(statement);
        let expanded = |text: Option<String>| -> Result<_, String> {
            let text = text.map(|text| settings.expand(&text)).transpose()?;
            Ok(text.filter(|text| !text.is_empty()))
        };

        let mut copy = CopyFiles {
            from: Source::Context(MAIN_CONTEXT.to_owned()),
            owner: expanded(flags.text(&["chown"])?)?,
            mode: expanded(flags.text(&["chmod"])?)?.map(ModeChange::parse).transpose()?,
            excluded: flags.all(&["exclude"])?,
            ..CopyFiles::default()
        };
        Patterns::new(copy.excluded.iter().map(String::as_str))?;
        // It only lets BuildKit reuse the layer on another base.
        flags.switch(&["link"])?;

        let mut options =
            SourceOptions { is_add: statement.keyword == "ADD", ..Default::default() };
        if options.is_add {
            options.unpacks = flags.switch(&["unpack"])?;
            options.checksum = expanded(flags.text(&["checksum"])?)?;
            // It applies only to a repository, which is refused.
            flags.switch(&["keep-git-dir"])?;
        } else {
            options.keeps_parents = flags.switch(&["parents"])?.unwrap_or(false);
            if let Some(name) = flags.text(&["from"])? {
                copy.from = self.source(&name, state)?;
            }
        }
        flags.finish()?;

        let shown = self.add_paths(&mut copy, statement, settings, &options)?;
        Ok((shown.join(" "), copy))
    }

    /// Sets the sources and the destination, and returns them as words.
    fn add_paths(
        &self,
        copy: &mut CopyFiles,
        statement: &Statement,
        settings: &Settings,
        options: &SourceOptions,
    ) -> Result<Vec<String>, Fault> {
        let mut words = list(&statement.arguments)?;
        let Some(destination) =
            words.pop().filter(|last| !words.is_empty() && !last.starts_with("<<"))
        else {
            return Err(format!("{} requires a source and a destination", statement.keyword).into());
        };

        let mut heredocs = statement.heredocs.iter().peekable();
        for word in &mut words {
            let source = match heredocs.next_if(|heredoc| heredoc.marker == *word) {
                Some(heredoc) => {
                    let mut content = heredoc.text();
                    if heredoc.expands {
                        content = settings.variables.expand_text(&content)?;
                    }
                    self.charge(content.len())?;
                    CopySource::Text { name: file_name(&heredoc.name), content }
                }
                None => {
                    *word = settings.expand(word)?;
                    self.charge(word.len())?;
                    source(word, options)?
                }
            };
            copy.sources.push(source);
        }
        if options.checksum.is_some() && !matches!(copy.sources[..], [CopySource::Url { .. }]) {
            return Err("--checksum takes one source, which is a URL".into());
        }

        let destination = settings.expand(&destination)?;
        copy.destination = absolute(&settings.document.config.working_dir, &destination);
        copy.is_into_directory = matches!(destination.rsplit('/').next(), Some("" | "."));
        words.push(destination);
        Ok(words)
    }
}

fn source(word: &str, options: &SourceOptions) -> Result<CopySource, String> {
    let address = word.strip_prefix("http://").or_else(|| word.strip_prefix("https://"));
    let location = address.and_then(|address| address.split(['?', '#']).next());
    let is_git = ["git@", "git://", "ssh://"].iter().any(|scheme| word.starts_with(scheme))
        || location.is_some_and(|location| location.ends_with(".git"));
    if is_git {
        return Err("a Git repository as a source is not supported; use RUN git clone".to_owned());
    }

    if let Some(location) = location {
        if !options.is_add {
            return Err("COPY cannot download a URL; use ADD".to_owned());
        }
        let is_digest = |text: &str| {
            let digits = text.strip_prefix("sha256:").unwrap_or_default();
            digits.len() == 64 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        };
        if !options.checksum.as_deref().is_none_or(is_digest) {
            return Err("--checksum takes sha256: and 64 hex digits".to_owned());
        }

        let name = file_name(location.split_once('/').map_or("", |(_, path)| path));
        let (checksum, unpacks) = (options.checksum.clone(), options.unpacks.unwrap_or(false));
        return Ok(CopySource::Url { url: word.to_owned(), name, checksum, unpacks });
    }

    let (pattern, included) = match (options.keeps_parents, word.split_once("/./")) {
        (false, _) => (word, None),
        (true, Some((directory, below))) => (directory, Some(clean_path(below))),
        (true, None) => ("", Some(clean_path(word))),
    };
    let pattern = clean_path(pattern);
    for part in pattern.split('/').chain(included.as_deref()) {
        Wildcard::new(part)?;
    }
    let included = included.filter(|included| !included.is_empty());
    Ok(CopySource::Path { pattern, included, unpacks: options.unpacks.unwrap_or(options.is_add) })
}

/// The last part of a path, or a substitute if it has none.
fn file_name(path: &str) -> String {
    let path = clean_path(path);
    let name = path.rsplit('/').next().filter(|name| !name.is_empty());
    name.unwrap_or("__unnamed__").to_owned()
}
