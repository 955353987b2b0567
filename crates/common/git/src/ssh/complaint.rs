//! What a failure of `ssh` means; pure. It has one exit code for all of its own, so only their
//! texts tell them apart. These are never translated.

use std::io;

use crate::error::GitError;
use crate::location::SshUrl;

/// Any other exit code is that of the server's command.
const OWN_FAILURE: i32 = 255;

pub(super) fn of_start(error: &io::Error) -> GitError {
    if error.kind() != io::ErrorKind::NotFound {
        return GitError::passing(format!("start ssh: {error}"));
    }
    let message = "an SSH URL needs the program ssh; install OpenSSH's client on each manager";
    GitError::lasting(message.to_owned())
}

pub(super) fn of_exit(url: &SshUrl, code: Option<i32>, complaint: &str) -> GitError {
    let (host, text) = (url.known_as(), complaint.split_whitespace().collect::<Vec<_>>().join(" "));
    let has = |part| text.contains(part);
    let message = match code {
        None => return GitError::passing("ssh was stopped".to_owned()),
        Some(OWN_FAILURE) if has("HOST IDENTIFICATION HAS CHANGED") => {
            let fingerprint = text.split(' ').find(|word| word.starts_with("SHA256:"));
            format!(
                "the host key of {host} differs from the known one: it is {} now; if the server's \
                 owner confirms that, give the new key with --git-known-hosts",
                fingerprint.unwrap_or("another").trim_end_matches('.')
            )
        }
        Some(OWN_FAILURE) if has("Host key verification failed") => {
            format!("the known hosts have no valid host key of {host}; add it to them")
        }
        Some(OWN_FAILURE) if has("Load key") => {
            "ssh cannot read the SSH key; check that it is complete".to_owned()
        }
        Some(OWN_FAILURE) if has("Permission denied (") => format!(
            "{host} refuses the SSH key for the user {}; add its public half to the repository's \
             deploy keys",
            url.user
        ),
        Some(OWN_FAILURE) if has("Unable to negotiate") || has("command-line") => {
            format!("ssh says: {text}")
        }
        Some(OWN_FAILURE) => {
            return GitError::passing(format!("the SSH connection to {host} has failed: {text}"));
        }
        Some(code) if text.is_empty() => format!("the server's command has ended with code {code}"),
        Some(_) => format!("the server says: {text}"),
    };
    GitError::lasting(message)
}
