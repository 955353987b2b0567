//! Checks which programs the product executes.

use crate::tree::{non_test_code, product_sources};

/// Allowed are this executable itself, programs that the user names (in a container or local
/// machine, for a lock, in a script check, as a new version), `systemctl` and OpenRC's tools for
/// `pontoon install`, `apparmor_parser`, `ssh` and `scp` for machines that are servers, `ssh` for Git repositories,
/// the user's `ssh`, `git` and credential helper of Docker in the client, the tools of replicated
/// volumes, the tools of the host's firewall for `pontoon firewall`, and the hooks of CDI, which
/// start as the programs of containers do.
#[test]
fn the_source_executes_only_allowed_programs() {
    // What follows `Command::new(` where a file executes this executable itself: by its path, or by
    // a file descriptor of it.
    let this_executable =
        ["\"/proc/self/exe\"", "std::env::current_exe()", "format!(\"/proc/self/fd/{}\""];
    // The files that execute the other programs.
    let allowed_files = [
        "api/consul/src/agent/probe/script.rs",
        "build-wire/src/checkout.rs",
        "build-wire/src/logins.rs",
        "client/src/client/ssh.rs",
        "client/src/command/git_head.rs",
        "container/src/apparmor.rs",
        "container/src/shim/wrapper.rs",
        "drbd/src/program.rs",
        "git/src/ssh.rs",
        "machine/src/init.rs",
        "machine/src/enter.rs",
        "machine/src/ssh.rs",
        "pontoon/src/command/firewall/apply.rs",
        "pontoon/src/command/install/service.rs",
        "pontoon/src/command/lock.rs",
        "pontoon/src/command/upgrade.rs",
        "pontoon/src/command/upgrade/compatible.rs",
    ];
    // The functions below `Command`, and the file that executes the containers' programs by one.
    let low_level_functions = ["posix_spawn", "posix_spawnp", "execl", "execlp", "execle", "execv"]
        .into_iter()
        .chain(["execve", "execvp", "execvpe", "execveat", "fexecve"]);
    let low_level_calls: Vec<String> =
        low_level_functions.map(|function| format!("{function}(")).collect();
    let launcher = "container/src/kernel.rs";
    let mut faults = Vec::new();
    let mut call_count = 0;
    for file in product_sources() {
        let code = non_test_code(&file);
        // In a static binary `posix_spawn` cannot change the directory, so the standard library
        // forks. That would copy the daemon's page tables for each container.
        if code.contains(".current_dir(") {
            faults.push(format!("{}: Command::current_dir forks", file.display()));
        }
        for call in low_level_calls.iter().filter(|call| code.contains(call.as_str())) {
            call_count += 1;
            if !file.ends_with(launcher) {
                faults.push(format!("{}: {call}", file.display()));
            }
        }
        // The names of other types can end in `Command`.
        let is_other = |at: usize| code[..at].ends_with(char::is_alphanumeric);
        for (at, call) in code.match_indices("Command::new(").filter(|(at, _)| !is_other(*at)) {
            let argument = &code[at + call.len()..];
            call_count += 1;
            let is_allowed = this_executable.iter().any(|text| argument.starts_with(text))
                || allowed_files.iter().any(|allowed_file| file.ends_with(allowed_file));
            if !is_allowed {
                let line = argument.lines().next().unwrap();
                faults.push(format!("{}: Command::new({line}", file.display()));
            }
        }
    }
    assert!(call_count > 0, "this test no longer finds the calls");
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
