//! The `ssh` line for a command that runs only on a server.

use anyhow::anyhow;

use super::choice::ClusterSources;
use super::ssh::{SshHost, local_line};
use crate::cli::ClusterChoice;

/// The error for a command that runs only on a server, with this process's arguments.
pub fn ssh_advice(choice: &ClusterChoice) -> anyhow::Error {
    let arguments = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let mut choice = choice.clone();
    let arguments = take_choice(arguments, &mut choice);

    let context = ClusterSources::of_process().choose(&choice).ok().flatten();
    let any_manager = || SshHost { destination: "root@MANAGER".to_owned(), ..SshHost::default() };
    let host = context.and_then(|context| context.login?.ssh).unwrap_or_else(any_manager);
    anyhow!("this command runs only on a server:\n  {}", ssh_line(&host, &arguments))
}

/// Whether commands without options go to a cluster of `pontoon login`.
pub(super) fn is_logged_in() -> bool {
    let chosen = ClusterSources::of_process().choose(&ClusterChoice::default());
    chosen.ok().flatten().is_some_and(|context| context.login.is_some())
}

/// Moves the options that choose a cluster into `choice`, and returns the other arguments.
fn take_choice(mut words: impl Iterator<Item = String>, choice: &mut ClusterChoice) -> Vec<String> {
    let mut others = Vec::new();
    while let Some(word) = words.next() {
        let (option, value) = match word.split_once('=') {
            Some((option, value)) => (option, Some(value.to_owned())),
            None => (word.as_str(), None),
        };
        match option {
            "--context" => choice.context = value.or_else(|| words.next()),
            "--kubeconfig" => choice.kubeconfig = value.or_else(|| words.next()).map(Into::into),
            "--" => others.extend([word].into_iter().chain(words.by_ref())),
            _ => others.push(word),
        }
    }
    others
}

fn ssh_line(host: &SshHost, arguments: &[String]) -> String {
    let mut words = host.options();
    // sudo may ask for a password.
    words.extend(host.uses_sudo.then(|| "-t".to_owned()));
    words.push(host.destination.clone());
    words.extend(host.uses_sudo.then(|| "sudo".to_owned()));
    // sudo may not have the program on its path.
    words.push(host.program.clone().unwrap_or_else(|| "pontoon".to_owned()));

    // The server's shell reads the arguments once more.
    words.extend(arguments.chunks(1).map(pontoon_text::shell::join));
    format!("ssh {}", local_line(&words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_lacks_the_context_and_passes_two_shells() {
        let words = ["lock", "--context", "prod", "--kubeconfig=a", "a b", "--", "--context"];
        let mut choice = ClusterChoice::default();
        let arguments = take_choice(words.into_iter().map(str::to_owned), &mut choice);
        assert_eq!(choice.context.as_deref(), Some("prod"));

        let destination = "eve@a".to_owned();
        let host = SshHost { destination, port: Some(2), uses_sudo: true, ..SshHost::default() };
        let expected = r#"ssh -p 2 -t eve@a sudo pontoon lock "'a b'" -- --context"#;
        assert_eq!(ssh_line(&host, &arguments), expected);
    }
}
