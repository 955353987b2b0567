//! Hides tokens in this process's arguments, which all users can read with `ps` or in
//! `/proc/PID/cmdline`.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// The prefixes of join tokens, which can also be part of another option, as in `up --join`. The
/// second is that of Docker's form.
const JOIN_TOKEN_PREFIXES: [&[u8]; 2] = [b"PNTN-", b"SWMTKN-"];
/// The option whose value is a token of any kind.
const TOKEN_OPTION: &[u8] = b"--token";
/// The index of the field `arg_start` in `/proc/self/stat`, counted after the process name: the
/// address of the arguments in the memory of this process.
const ARG_START: usize = 45;

/// Overwrites tokens in the arguments. The kernel reads `cmdline` from the process's own memory.
///
/// # Errors
/// When that memory cannot be written.
pub(crate) fn hide_tokens() -> io::Result<()> {
    let mut arguments = fs::read("/proc/self/cmdline")?;
    if !hide(&mut arguments) {
        return Ok(());
    }
    // Such as `71 (pontoon) S 1 …`. The name in parentheses may contain spaces.
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields: Vec<&str> =
        stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let start = fields.get(ARG_START).and_then(|field| field.parse().ok());
    let start = start.ok_or_else(|| {
        io::Error::other(
            "could not find the memory address of the command-line arguments in /proc/self/stat",
        )
    })?;
    OpenOptions::new().write(true).open("/proc/self/mem")?.write_all_at(&arguments, start)
}

/// Overwrites the tokens in NUL-terminated arguments. Returns whether there were any.
fn hide(arguments: &mut [u8]) -> bool {
    let (mut found_token, mut follows_token_option) = (false, false);
    for word in arguments.split_mut(|byte| *byte == 0) {
        let has_value = word.strip_prefix(TOKEN_OPTION).is_some_and(|rest| rest.starts_with(b"="));
        let start = if follows_token_option {
            // The value in `--token VALUE`.
            Some(0)
        } else if has_value {
            // `--token=VALUE`.
            Some(TOKEN_OPTION.len() + 1)
        } else {
            JOIN_TOKEN_PREFIXES
                .iter()
                .find_map(|prefix| word.windows(prefix.len()).position(|part| part == *prefix))
        };
        follows_token_option = *word == *TOKEN_OPTION;
        let Some(token) = start.and_then(|start| word.get_mut(start..)) else { continue };
        // The manager's address follows the @.
        let end = token.iter().position(|byte| *byte == b'@').unwrap_or(token.len());
        token[..end].fill(b'*');
        found_token = true;
    }
    found_token
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hides the tokens in arguments that are separated by spaces instead of NUL bytes.
    fn hidden(words: &str) -> String {
        let mut arguments = words.replace(' ', "\0").into_bytes();
        hide(&mut arguments);
        String::from_utf8(arguments).unwrap().replace('\0', " ")
    }

    #[test]
    fn only_tokens_are_hidden() {
        for (arguments, expected) in [
            (
                "pontoon up --join PNTN-1-a-b@192.0.2.1:2377 ",
                "pontoon up --join **********@192.0.2.1:2377 ",
            ),
            (
                "pontoon up --join=PNTN-1-a-b@b --max-pods 9 ",
                "pontoon up --join=**********@b --max-pods 9 ",
            ),
            ("pontoon up --join SWMTKN-1-a@b ", "pontoon up --join **********@b "),
            (
                "pontoon join --token PNTN-1-a-b 192.0.2.1 ",
                "pontoon join --token ********** 192.0.2.1 ",
            ),
            ("pontoon lock --token=secret k sleep 9 ", "pontoon lock --token=****** k sleep 9 "),
            ("pontoon lock --token secret k sleep 9 ", "pontoon lock --token ****** k sleep 9 "),
            ("pontoon join --token-file f b --token", "pontoon join --token-file f b --token"),
        ] {
            assert_eq!(hidden(arguments), expected);
        }
    }
}
