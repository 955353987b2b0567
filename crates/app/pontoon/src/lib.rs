//! The command line. [`main`] runs a command, or one of the helper processes that use the same
//! executable.

mod arguments;
mod binaries;
mod cli;
mod command;
mod hello;
mod logging;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use pontoon_client::command::git_head::{BUILT_IN_GIT, BuiltInGit, GitHead, LOG_COMMITS_MAX};
use pontoon_client::{client, output};
use pontoon_container::{collect_free_memory, release_free_memory};

/// How long a thread for blocking calls waits for the next one. When many pods start or end at
/// once, each needs such a thread, with a stack and a heap. With tokio's ten seconds, a few calls a
/// second would keep all of them, because each call wakes the thread that has waited longest.
const BLOCKING_THREAD_IDLE: Duration = Duration::from_secs(1);
/// Twice Tokio's default, which the large frames of an unoptimized build can exceed. Only the pages
/// that a thread touches use memory.
const THREAD_STACK_BYTES: usize = 4 << 20;

/// Dispatches on the binary's name and arguments.
pub fn main() -> ExitCode {
    // Container shims, the proxy, the init of local machines and the launcher of check scripts are
    // this same executable. They must run before any thread is started.
    pontoon_container::shim::run_if_shim();
    pontoon_api_consul::probe::run_if_check();
    pontoon_proxy::run_if_proxy();
    pontoon_tunnel::run_if_tunnel();
    pontoon_restic::run_if_restic();
    pontoon_builder::run_if_download();
    pontoon_agent::self_test::run_if_self_test();
    pontoon_git::run_if_git();
    pontoon_machine::run_if_machine(hide_tokens);
    BUILT_IN_GIT.get_or_init(|| BuiltInGit {
        head: git_head,
        log: git_log,
        is_committed: pontoon_git::is_committed,
    });
    pontoon_client::completion::run_if_completion(<cli::Cli as clap::CommandFactory>::command);
    // A daemon with invalid options is restarted again and again, and never sets up its log.
    logging::file::rotate_if_full();
    let cli = read_arguments();
    hide_tokens();
    if matches!(cli.command, cli::CliCommand::Daemon(_)) {
        release_free_memory();
    }
    // The built-in image's server has little load and is started often.
    let mut builder = match cli.command {
        cli::CliCommand::Hello(_) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    builder.thread_keep_alive(BLOCKING_THREAD_IDLE).on_thread_park(collect_free_memory);
    builder.thread_stack_size(THREAD_STACK_BYTES);
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return output::report_error(&anyhow::Error::new(error).context("start")),
    };
    let result = runtime.block_on(command::run(cli));
    // A blocked read of the terminal must not delay the exit.
    runtime.shutdown_background();
    match result {
        Ok(code) => code,
        Err(error) => output::report_error(&error),
    }
}

/// Parses the arguments on a thread that ends. The main thread would keep the parser's stack and
/// heap for as long as a daemon runs.
fn read_arguments() -> cli::Cli {
    match std::thread::Builder::new().stack_size(THREAD_STACK_BYTES).spawn(cli::Cli::read) {
        Ok(parser) => parser.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_no_thread_left) => cli::Cli::read(),
    }
}

/// Hides the tokens in this process's arguments, or says that they stay visible.
fn hide_tokens() {
    if let Err(error) = arguments::hide_tokens() {
        output::note(&format!(
            "could not hide command-line tokens from other users on this machine: {error}"
        ));
    }
}

fn git_head(directory: &Path) -> Option<GitHead> {
    let head = pontoon_git::head(directory)?;
    Some(GitHead {
        id: head.id,
        subject: head.subject,
        branch: head.branch,
        origin: head.origin,
        is_tagged: head.is_tagged,
        is_shallow: head.is_shallow,
        has_uncommitted_changes: head.has_uncommitted_changes,
    })
}

fn git_log(directory: &Path, id: &str) -> Vec<String> {
    pontoon_git::log(directory, id, LOG_COMMITS_MAX).unwrap_or_default()
}
