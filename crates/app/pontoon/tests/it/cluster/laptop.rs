//! The small client on another computer, for which the manager's port 6443 is closed.

mod admin;
mod entry;
mod everyday;
mod foreign;
mod grammar;
mod logins;
mod projects;
mod remote;
mod sites;

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Child, Command};

use pontoon_test_support::client_program;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, binary, cluster_of_managers, run, wait_until};

scenario!(one_manager: set_up => [
    a_folder_is_deployed_and_entered_over_ssh,
    everyday::commands_show_what_the_roles_allow (after a_folder_is_deployed_and_entered_over_ssh),
    admin::server_commands_follow_the_roles,
    admin::only_administrators_administer_the_cluster,
    admin::administration_keeps_the_callers_identity,
    admin::the_dashboard_is_forwarded_if_its_port_is_closed,
    remote::images_are_loaded_from_a_pipe_by_administrators,
    remote::a_label_is_kept_or_refused,
    remote::a_deployer_brings_a_certificate_for_their_own_domain_only,
    sites::a_deploy_warns_about_dns_and_a_closed_port,
    logins::a_second_login_adds_no_role,
    logins::an_invitation_works_through_the_dashboard (after a_folder_is_deployed_and_entered_over_ssh),
    logins::the_certificate_of_an_invitation_has_its_rights_and_ends_with_it,
    projects::a_file_outside_of_the_project_is_sent_only_if_it_is_named,
    projects::files_for_another_context_change_nothing,
    foreign::another_kind_of_cluster_gets_no_token,
    entry::a_new_task_has_the_streams_and_the_exit_code_of_its_command (after a_folder_is_deployed_and_entered_over_ssh),
    entry::a_deployer_enters_only_the_tasks_of_stacks (after a_folder_is_deployed_and_entered_over_ssh),
    projects::a_deploy_needs_no_permission_to_watch,
    projects::a_preview_lacks_the_variable_file_of_its_parent,
    grammar::every_list_prints_json,
    grammar::bash_completes_live_names (after grammar::every_list_prints_json),
]);

/// The person who has logged in with ssh.
const OWNER: &str = "ann";

const DOCKERFILE: &str = r#"FROM box:1
RUN ["/bin/busybox", "ln", "-s", "busybox", "/bin/httpd"]
COPY page /www/index.html
ENV PATH=/bin
EXPOSE 8080
CMD trap exit TERM; httpd -f -p 8080 -h /www & wait
"#;
const COMPOSE_FILE: &str = "name: shop
services:
  web: {build: ., stop_grace_period: 1s, deploy: {update_config: {monitor: 1ms}}}
";

/// A computer whose ssh knows the manager `a` as `my-server`.
struct Laptop {
    world: World,
    sshd: Child,
}

fn set_up() -> Option<Laptop> {
    for program in ["busybox", "nft", "ssh", "sshd", "ssh-keygen"] {
        require(program);
    }
    let world = cluster_of_managers(&["a"])?;
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();

    let laptop = Laptop { sshd: start_sshd(&world), world };
    laptop.close_port(6443);
    laptop.write("page", "hello");
    laptop.pontoon("login root@my-server").expect_ok();
    Some(laptop)
}

/// Starts sshd on the manager, and writes an `ssh` that knows it.
fn start_sshd(world: &World) -> Child {
    let (directory, address) = (world.machine_dir("a").join("ssh"), world.address("a"));
    fs::create_dir_all(directory.join("bin")).unwrap();
    symlink(binary(), directory.join("bin/pontoon")).unwrap();
    for key in ["key", "host_key"] {
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(directory.join(key));
        run(command).expect_ok();
    }

    let path = directory.to_str().unwrap();
    let config = format!(
        "Host my-server\nHostName {address}\nPort 2222\nIdentityFile {path}/key\nIdentityAgent none\n\
         UserKnownHostsFile {path}/known_hosts\nStrictHostKeyChecking accept-new\nBatchMode yes\n"
    );
    fs::write(directory.join("config"), config).unwrap();
    let client = format!("#!/bin/sh\nexec {} -F {path}/config \"$@\"\n", require("ssh").display());
    fs::write(directory.join("bin/ssh"), client).unwrap();
    fs::set_permissions(directory.join("bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ssh/in-machine");
    let program = require("sshd").display().to_string();
    let option = "PONTOON_SSHD_OPTION=AllowTcpForwarding no";
    let sshd =
        world.spawn_inside("a", &["env", option, "unshare", "--mount", script, &program, path]);
    wait_until("sshd listens", || TcpStream::connect((address, 2222)).ok());
    sshd
}

/// Eve, who logs in by an invitation, has the Windows client if a variable names it.
fn client_of(person: &str) -> Command {
    let windows_client = std::env::var_os("PONTOON_WINDOWS_CLIENT").filter(|_| person == "eve");
    let Some(program) = windows_client else { return Command::new(client_program()) };

    let mut wine = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/under-wine"));
    wine.arg(program);
    wine
}

impl Laptop {
    fn path(&self, name: &str) -> PathBuf {
        self.world.machine_dir("a").join(name)
    }

    /// Writes a file below the directory in which the commands run.
    fn write(&self, name: &str, content: &str) {
        let path = self.path("project").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// The client as this person, who has a home directory of their own.
    fn command(&self, person: &str, line: &str) -> Command {
        let mut client = client_of(person);
        client.args(split_words(line));
        let programs =
            format!("{}:{}", self.path("ssh/bin").display(), std::env::var("PATH").unwrap());

        let mut command = with_deadline(&client, 3 * DEADLINE);
        command.current_dir(self.path("project")).env_clear().env("PATH", programs);
        command.env("USER", person).env("HOME", self.path(person));
        // The computer of the tests may be a node.
        command.envs(["PONTOON_RUN_DIR", "PONTOON_DATA_DIR"].map(|name| (name, self.path("none"))));
        command
    }

    fn pontoon(&self, line: &str) -> CommandOutput {
        self.pontoon_as(OWNER, line)
    }

    fn pontoon_as(&self, person: &str, line: &str) -> CommandOutput {
        run(self.command(person, line))
    }

    /// Makes this the manager's only port that other computers cannot reach.
    fn close_port(&self, port: u16) {
        self.close_ports(&[port]);
    }

    fn close_ports(&self, ports: &[u16]) {
        let list = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
        let rules = format!(
            "add table inet laptop; flush table inet laptop; \
             add chain inet laptop input {{ type filter hook input priority 0; }}; \
             add rule inet laptop input iifname eth0 tcp dport {{ {list} }} reject with tcp reset"
        );
        self.world.run_inside("a", &["nft", &rules]).expect_ok();
        assert!(TcpStream::connect((self.world.address("a"), ports[0])).is_err());
    }

    fn ssh_logins(&self) -> usize {
        fs::read_to_string(self.path("ssh/log")).unwrap().matches("Accepted publickey").count()
    }

    fn is_dial_running(&self) -> bool {
        let program = self.path("ssh/bin/pontoon").display().to_string();
        fs::read_dir("/proc").unwrap().flatten().any(|process| {
            let arguments = fs::read_to_string(process.path().join("cmdline"));
            arguments.is_ok_and(|arguments| arguments.contains(&program))
        })
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        self.sshd.kill().ok();
        self.sshd.wait().ok();
    }
}

fn a_folder_is_deployed_and_entered_over_ssh(laptop: &Laptop) {
    laptop.write("Dockerfile", DOCKERFILE);
    laptop.write("compose.yaml", COMPOSE_FILE);
    let logins = laptop.ssh_logins();

    let deployed = laptop.pontoon("deploy").expect_ok();
    assert!(deployed.err.contains("cluster: my-server (ssh root@my-server)"), "{deployed:?}");

    assert_eq!(laptop.pontoon("exec --new web -- cat /www/index.html").expect_ok().out, "hello");
    // The connection of the login may still be open.
    assert!(laptop.ssh_logins() <= logins + 1, "the commands share a connection");
    wait_until("the server's ends have exited", || (!laptop.is_dial_running()).then_some(()));

    let advice = laptop.pontoon("firewall ports").expect_error();
    let program = laptop.path("ssh/bin/pontoon");
    let line = format!("ssh root@my-server {} firewall ports", program.display());
    assert!(advice.contains(&line), "{advice}");
}
