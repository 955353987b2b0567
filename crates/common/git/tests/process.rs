//! The process of a request, and the `ssh` below it. This program is also that process. Its `PATH`
//! has only a script in place of `ssh`, so nothing is connected to.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use libtest_mimic::{Arguments, Failed, Trial};
use pontoon_git::GitRequest;

const INNER: &str = "--with-own-path";
/// It hangs, and ignores the end of its input.
const SCRIPT: &str = "#!/bin/sh\necho $$ > \"$0.pid\"\nexec /bin/sleep 120\n";
const DEADLINE: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(10);

fn main() -> Result<(), Failed> {
    pontoon_git::run_if_git();
    if env::args().any(|argument| argument == INNER) {
        let directory = PathBuf::from(env::var("PATH")?);
        return tokio::runtime::Runtime::new()?.block_on(check(&directory));
    }

    let trial = Trial::test("ssh_is_named_if_missing_and_ends_with_its_request", || {
        let (directory, mut inner) = (tempfile::tempdir()?, Command::new(env::current_exe()?));
        let status = inner.arg(INNER).env("PATH", directory.path()).status()?;
        if status.success() { Ok(()) } else { Err(status.into()) }
    });
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit()
}

async fn check(directory: &Path) -> Result<(), Failed> {
    let request = GitRequest {
        url: "git@192.0.2.1:site".to_owned(),
        ssh_key: "-----BEGIN EC PRIVATE KEY-----".to_owned(),
        directory: directory.to_owned(),
        ..GitRequest::default()
    };
    let error = pontoon_git::run(&request).await.err().ok_or("it needs no ssh")?;
    assert!(error.message.contains("install OpenSSH") && error.retry_in.is_none(), "{error}");

    fs::write(directory.join("ssh"), SCRIPT)?;
    fs::set_permissions(directory.join("ssh"), fs::Permissions::from_mode(0o755))?;
    let pid = || fs::read_to_string(directory.join("ssh.pid")).unwrap_or_default();
    tokio::select! {
        result = pontoon_git::run(&request) => return Err(format!("{result:?}").into()),
        started = wait_until("ssh starts", || pid().ends_with('\n')) => started?,
    }

    let status = format!("/proc/{}/status", pid().trim());
    let has_ended = || fs::read_to_string(&status).ok().is_none_or(|text| text.contains("zombie"));
    wait_until("ssh ends", has_ended).await
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) -> Result<(), Failed> {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > DEADLINE {
            return Err(format!("waited in vain until {what}").into());
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    Ok(())
}
