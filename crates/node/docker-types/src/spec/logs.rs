//! A container's log, from the options of Docker's drivers `json-file`, `local` and `none`.

mod details;

use std::collections::BTreeMap;

use pontoon_go_compat::size::{format_decimal, parse_binary, parse_decimal};

use super::bare::without_prefix;
use super::draft::{TemplateDraft, TemplateSource};
use super::service::LogDriver;
use crate::error::{DockerError, DockerResult, invalid};

const NONE: &str = "none";
const COMPRESS: &str = "compress";
const SIZE: &str = "max-size";
const FILES: &str = "max-file";
/// Both modes are the same here: the shim drops the lines that it cannot write, and buffers no more
/// than one line.
const MODE: &str = "mode";
const NON_BLOCKING: &str = "non-blocking";
/// A limit on what waits to be written, which holds for the same reason.
const BUFFER: &str = "max-buffer-size";

impl LogDriver {
    /// Checks the driver of a container, and its options.
    ///
    /// # Errors
    /// 400 for a wrong value, and 501 for an option that is not supported.
    pub fn check(&self) -> DockerResult<()> {
        write(self, &mut TemplateDraft::default()).map_err(without_prefix)
    }

    /// Whether the output is discarded.
    pub fn is_none(&self) -> bool {
        self.name == NONE
    }
}

/// Writes the options of the log driver. Docker's other drivers are refused beforehand.
pub(super) fn write(driver: &LogDriver, draft: &mut TemplateDraft) -> DockerResult<()> {
    let settings = &mut draft.settings;
    match driver.name.as_str() {
        "" | "json-file" | "local" => {}
        // As in Docker, it takes any options: Compose files often share them among services.
        NONE => {
            settings.no_log = true;
            return Ok(());
        }
        name => {
            return Err(DockerError::bad_request(format!(
                "error looking up logging plugin {name}: plugin {name:?} not found"
            )));
        }
    }
    for (name, value) in &driver.options {
        let wrong = || invalid(format!("LogDriver: invalid {name} {value:?}"));
        match name.as_str() {
            SIZE => settings.log_size = Some(parse_decimal(value).ok_or_else(wrong)?),
            FILES => {
                let files = value.parse().ok().filter(|files| *files > 0);
                settings.log_files = Some(files.ok_or_else(wrong)?);
            }
            COMPRESS => settings.log_compress = truth(value).ok_or_else(wrong)?,
            MODE => {
                if !["", "blocking", NON_BLOCKING].contains(&value.as_str()) {
                    return Err(wrong());
                }
                settings.log_details.insert(name.clone(), value.clone());
            }
            BUFFER => {
                parse_binary(value).ok_or_else(wrong)?;
                settings.log_details.insert(name.clone(), value.clone());
            }
            name if details::OPTIONS.contains(&name) => {
                details::check(name, value)?;
                settings.log_details.insert(name.to_owned(), value.clone());
            }
            _ => {
                return Err(DockerError::unsupported(format!(
                    "LogDriver: the option {name} is not supported; use {SIZE}, {FILES}, {COMPRESS}, {MODE}, {BUFFER}, {}",
                    details::OPTIONS.join(", ")
                )));
            }
        }
    }
    Ok(())
}

/// Reads the options; `None` if there are none.
pub(super) fn read(source: &TemplateSource<'_>) -> Option<LogDriver> {
    let settings = &source.settings;
    if settings.no_log {
        return Some(LogDriver { name: NONE.to_owned(), options: BTreeMap::new() });
    }
    let size = settings.log_size.map(|size| (SIZE.to_owned(), format_decimal(size)));
    let files = settings.log_files.map(|files| (FILES.to_owned(), files.to_string()));
    let compress = settings.log_compress.then(|| (COMPRESS.to_owned(), "true".to_owned()));
    let mut options = settings.log_details.clone();
    options.extend([size, files, compress].into_iter().flatten());
    (!options.is_empty()).then(|| LogDriver { name: "json-file".to_owned(), options })
}

/// A boolean in one of the spellings that Go reads.
fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drivers_and_options_are_checked() {
        for (name, option, value, error) in [
            ("none", "anything", "x", None),
            ("", "compress", "True", None),
            ("local", "tag", "{{.Name}}/{{ .ID }}", None),
            ("json-file", "compress", "yes", Some("invalid compress")),
            ("json-file", "tag", "{{.Nonsense}}", Some("{{.Nonsense}} is not supported")),
            ("json-file", "env-regex", "(", Some("invalid env-regex")),
            ("json-file", "mode", "non-blocking", None),
            ("json-file", "mode", "fast", Some("invalid mode")),
            ("json-file", "max-buffer-size", "4m", None),
            ("json-file", "max-buffer-size", "much", Some("invalid max-buffer-size")),
            (
                "json-file",
                "syslog-address",
                "x",
                Some("the option syslog-address is not supported"),
            ),
            ("asdf", "tag", "x", Some("plugin \"asdf\" not found")),
        ] {
            let options = BTreeMap::from([(option.to_owned(), value.to_owned())]);
            let checked = LogDriver { name: name.to_owned(), options }.check();
            let message = checked.err().map(|error| error.message);
            assert_eq!(message.is_some(), error.is_some(), "{option}: {message:?}");
            assert!(message.zip(error).is_none_or(|(all, part)| all.contains(part)), "{option}");
        }
    }
}
