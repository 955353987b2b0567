//! The client's binary on a computer that knows no cluster.

use std::process::Command;

/// The exit code and the standard error of a command.
fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let home = tempfile::tempdir().expect("a temporary directory");
    let test = std::env::current_exe().expect("the path of this test");
    let mut candidates = test.ancestors().map(|dir| dir.join("pontoon-client"));
    let client = candidates.find(|path| path.is_file()).expect("cargo has built the client");
    let mut command = Command::new(client);
    command.env_clear().env("HOME", home.path()).env("PONTOON_RUN_DIR", home.path().join("run"));

    let output = command.current_dir(&home).args(arguments).output().expect("the client starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_command_of_the_server_prints_its_ssh_line() {
    let (code, error) = run(&["firewall", "open", "81"]);

    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("ssh ") && error.contains("pontoon firewall open 81"), "{error}");
}

#[test]
fn a_misspelled_command_is_wrong_usage() {
    let (code, error) = run(&["deplyo"]);

    assert_eq!(code, Some(2), "{error}");
    assert!(error.contains("'deploy'"), "{error}");
}

#[test]
fn a_command_without_a_cluster_advises_a_login() {
    let (code, error) = run(&["stack", "ls"]);

    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("pontoon login"), "{error}");
}
