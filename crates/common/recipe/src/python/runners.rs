//! Removes `uv run` and its equivalents from a command. Python images have an active virtual
//! environment, but none of these tools.

use crate::procfile::ProcfileError;

const RUNNERS: [&str; 4] = ["uv run ", "poetry run ", "pipenv run ", "pdm run "];
/// Options that make no difference once the environment is installed.
const FLAGS: [&str; 18] = [
    "--active",
    "--compile-bytecode",
    "--exact",
    "--frozen",
    "--locked",
    "--no-ansi",
    "--no-cache",
    "--no-default-groups",
    "--no-dev",
    "--no-editable",
    "--no-interaction",
    "--no-progress",
    "--no-sync",
    "--offline",
    "--quiet",
    "--verbose",
    "-q",
    "-v",
];
/// Like [`FLAGS`], but followed by a value.
const OPTIONS_WITH_VALUE: [&str; 4] = ["--cache-dir", "--no-extra", "--no-group", "--python"];

/// Fails for an option that the command may depend on, such as `--with` or `--directory`.
pub(crate) fn without_runners(command: &str) -> Result<String, ProcfileError> {
    let mut command = command.to_owned();
    for runner in RUNNERS {
        let mut parts = command.split(runner);
        let mut plain = parts.next().unwrap_or_default().to_owned();
        for arguments in parts {
            plain.push_str(&without_options(runner, arguments)?);
        }
        command = plain;
    }
    Ok(command)
}

fn without_options(runner: &str, arguments: &str) -> Result<String, ProcfileError> {
    let mut rest = arguments.trim_start();
    while rest.starts_with('-') {
        let (word, after) = first_word(rest);
        let name = word.split_once('=').map_or(word, |(name, _)| name);
        rest = match name {
            "--" => return Ok(after.to_owned()),
            "-m" | "--module" => return Ok(format!("python -m {after}")),
            _ if OPTIONS_WITH_VALUE.contains(&word) => first_word(after).1,
            _ if OPTIONS_WITH_VALUE.contains(&name) || FLAGS.contains(&name) => after,
            _ => return Err(ProcfileError::RunnerOption(format!("{runner}{name}"))),
        };
    }
    Ok(rest.to_owned())
}

/// The first word of a text, and what follows it.
fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runner_is_removed_with_its_options() {
        for (command, expected) in [
            ("uv run --frozen python manage.py migrate -v 2", "python manage.py migrate -v 2"),
            ("uv run --python 3.13  --no-group=dev a --frozen", "a --frozen"),
            ("uv run -q -- a && uv run --no-sync b && poetry run c", "a && b && c"),
            ("uv run --locked -m shop.worker", "python -m shop.worker"),
        ] {
            assert_eq!(without_runners(command).unwrap(), expected);
        }
    }

    #[test]
    fn an_option_that_matters_is_refused() {
        let error = without_runners("uv run --frozen --directory=api a").unwrap_err();
        assert_eq!(error, ProcfileError::RunnerOption("uv run --directory".to_owned()));
    }
}
