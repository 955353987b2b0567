//! The script that adds a user on a manager, in one login. It uses only commands that released
//! versions have.

use std::io::{self, IsTerminal, Write};
use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use pontoon_admin_types::services::users::{AddedUser, UserList};
use tokio::io::AsyncReadExt;

use crate::client::ssh::{self, SshHost};

/// Separates the answer from what the shell's profile prints.
const MARKER: &str = "--pontoon-login--";
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// Where the service's definition is, which names the program wherever `--prefix` has put it.
const SERVICE_FILES: &str = "/etc/systemd/system/pontoon.service /etc/init.d/pontoon";
/// The exit codes of the script, and that of ssh itself.
const NOT_INSTALLED: i32 = 71;
const NEEDS_ROOT: i32 = 72;
const REFUSED: i32 = 73;
const SSH_FAILED: i32 = 255;

/// A user to add. No value may need quotes.
pub(super) struct NewUser {
    pub name: String,
    /// The options of `pontoon user add` if the user is new, and if the user exists.
    pub options_if_new: String,
    pub options_if_known: String,
}

pub(super) struct Answer {
    pub is_root: bool,
    /// The JSON of `pontoon user add`, and of `pontoon user ls` after it.
    pub added: AddedUser,
    pub users: UserList,
    /// The absolute path of `pontoon`.
    pub program: Option<String>,
    /// Whether it has the command `dial-stdio`, and runs without sudo.
    pub dials: bool,
}

pub(super) async fn run(host: &SshHost, user: &NewUser) -> anyhow::Result<Answer> {
    let (mut code, mut printed) = execute(host, user, false).await?;
    if code == Some(NEEDS_ROOT) && io::stdin().is_terminal() {
        (code, printed) = execute(host, user, true).await?;
    }

    let destination = &host.destination;
    match code {
        Some(NOT_INSTALLED) => {
            bail!("Pontoon is not installed on {destination}; run `pontoon install` there first")
        }
        Some(NEEDS_ROOT) => bail!(
            "could not run pontoon with sudo on {destination}. If sudo needs a password, try again \
             in an interactive terminal. If you can't use sudo, log in as root or use an \
             invitation link"
        ),
        Some(REFUSED) => {
            bail!("could not add the user on {destination}; see the error above")
        }
        Some(SSH_FAILED) | None => bail!("ssh could not log in to {destination}"),
        Some(_) => parse(&printed).with_context(|| {
            // What follows the marker has a key.
            let before = printed.split(MARKER).next().unwrap_or_default();
            let last_line = before.trim().lines().last().unwrap_or("it printed nothing");
            format!("{destination} did not run the command: {last_line}")
        }),
    }
}

/// Returns the exit code and the output. With a terminal, sudo can ask for a password.
async fn execute(
    host: &SshHost,
    user: &NewUser,
    has_terminal: bool,
) -> anyhow::Result<(Option<i32>, String)> {
    let (option, sudo, input) = match has_terminal {
        true => ("-t", "sudo", Stdio::inherit()),
        false => ("-T", "sudo -n", Stdio::null()),
    };
    let mut command = host.shared_command(&[option]).await;
    let mut process = ssh::spawn(command.arg(script(user, sudo)).stdin(input))?;
    let mut output = process.stdout.take().expect("the output is a pipe");

    let (mut printed, mut shown) = (Vec::new(), 0);
    while output.read_buf(&mut printed).await.context("read from ssh")? > 0 {
        ensure!(
            printed.len() <= OUTPUT_BYTES_MAX,
            "the server printed more than 4 MiB during login"
        );
        if has_terminal {
            let prompt = before_marker(&printed[shown..]);
            drop(io::stderr().write_all(prompt));
            shown += prompt.len();
        }
    }

    let status = process.wait().await.context("wait for ssh")?;
    Ok((status.code(), String::from_utf8_lossy(&printed).into_owned()))
}

/// One line without backslashes or inner single quotes, which fish and csh pass on unchanged, too.
fn script(user: &NewUser, sudo: &str) -> String {
    let NewUser { name, options_if_new, options_if_known } = user;
    let steps = [
        format!("words=$(cat {SERVICE_FILES} 2>/dev/null | tr -c A-Za-z0-9/._+@- \" \")"),
        "for word in $words; do case $word in /*/bin/pontoon) PATH=$PATH:${word%/*};; esac; done"
            .to_owned(),
        "PATH=$PATH:/usr/local/bin:/opt/pontoon/bin".to_owned(),
        format!("found=$(command -v pontoon) || exit {NOT_INSTALLED}"),
        "program=$found; dials=false".to_owned(),
        "$found dial-stdio --help >/dev/null 2>&1 && dials=true".to_owned(),
        format!("[ $(id -u) = 0 ] || program=\"{sudo} $program\""),
        format!("$program --version >/dev/null || exit {NEEDS_ROOT}"),
        format!("users=$($program user ls) || exit {REFUSED}"),
        format!("options=\"{options_if_new}\""),
        format!(
            "for word in $users; do [ \"$word\" = {name} ] && options=\"{options_if_known}\"; done"
        ),
        format!("added=$($program user add {name} $options -o json) || exit {REFUSED}"),
        format!("users=$($program user ls -o json) || exit {REFUSED}"),
        format!("printf %s \"{MARKER}[$(id -u),$added,$users,$dials]$found;\""),
    ];
    format!("sh -fc '{}'", steps.join("; "))
}

/// The bytes before the marker, which may not have arrived whole.
fn before_marker(printed: &[u8]) -> &[u8] {
    let may_begin = |start: &usize| {
        printed[*start..].iter().zip(MARKER.as_bytes()).all(|(byte, expected)| byte == expected)
    };
    &printed[..(0..printed.len()).find(may_begin).unwrap_or(printed.len())]
}

fn parse(printed: &str) -> Option<Answer> {
    let answer = printed.rsplit_once(MARKER)?.1;
    let mut documents =
        serde_json::Deserializer::from_str(answer).into_iter::<(u32, AddedUser, UserList, bool)>();
    let (user_id, added, users, dials) = documents.next()?.ok()?;
    let path = answer[documents.byte_offset()..].split_once(';')?.0;
    let program =
        (path.starts_with('/') && pontoon_text::shell::is_plain(path)).then(|| path.to_owned());
    Some(Answer { is_root: user_id == 0, added, users, program, dials })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_found_in_noise_and_never_shown() {
        let printed =
            format!("{{hello}} -- Password: {MARKER}[1000,{{\r\n}},{{}},true]/opt/pontoon;bye\r\n");
        let answer = parse(&printed).unwrap();
        assert!(!answer.is_root && answer.dials);
        assert_eq!(answer.program.as_deref(), Some("/opt/pontoon"));
        assert!(parse("Please login as the user \"ubuntu\"").is_none());

        let prompt = printed.split(MARKER).next().unwrap().as_bytes();
        for end in prompt.len()..=printed.len() {
            assert_eq!(before_marker(&printed.as_bytes()[..end]), prompt);
        }
    }
}
