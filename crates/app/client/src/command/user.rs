//! `pontoon user`: users of the Kubernetes API.

use std::io::Write;
use std::net::IpAddr;

use anyhow::ensure;
use http::Method;
use pontoon_admin_types::services::users::{
    AddedUser, HostAccessList, NewUser, RemovedUser, UserList,
};
use pontoon_http::percent::encode;
use serde_json::json;

use super::kubeconfig_file::write_kubeconfig;
use crate::cli::{
    ClusterCommand, Confirm, Global, NewUserOptions, OutputFormat, Question, UserCommand, values,
};
use crate::client::{DaemonClient, Whole};
use crate::output::{self, Stdout, TextTable, text};

const PATH: &str = "/pontoon/v1/users";

/// Runs a command on users.
///
/// # Errors
/// When the caller isn't an administrator, or the cluster does not answer.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<UserCommand>,
) -> anyhow::Result<()> {
    let client = &DaemonClient::choose(global, &options.cluster).await?;
    let output = global.output;
    match options.command {
        UserCommand::Add(options) => add(client, output, &options).await,
        UserCommand::Ls => {
            let users = client.get_as::<UserList>(PATH).await?;
            output::print(output, users.document(), |_| table(&users.known))
        }
        UserCommand::Rm { name, confirm } => remove(client, output, &name, confirm).await,
        UserCommand::HostAccess { confirm } => host_access(client, output, confirm).await,
    }
}

async fn host_access(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: bool,
) -> anyhow::Result<()> {
    let path = format!("{PATH}/host-access");
    let list = match confirm {
        true => client.post_as::<HostAccessList>(&path, &json!({})).await?,
        false => client.get_as::<HostAccessList>(&path).await?,
    };
    let exceptions = &list.known.exceptions;
    if exceptions.is_empty() {
        return output::print_result(output, list.document(), "no host access needs a review");
    }

    output::print(output, list.document(), |_| {
        let mut table = TextTable::new(&["NAMESPACE", "KIND", "NAME", "HOST ACCESS"]);
        for one in exceptions {
            let grants = one.grants.join(" ");
            table.row(vec![one.namespace.clone(), one.kind.clone(), one.name.clone(), grants]);
        }
        table
    })?;
    output::note(match confirm {
        true => "confirmed this host access",
        false => "Delete what you don't expect, then run `pontoon user host-access --confirm`.",
    });
    Ok(())
}

async fn add(
    client: &DaemonClient,
    output: OutputFormat,
    options: &NewUserOptions,
) -> anyhow::Result<()> {
    let NewUserOptions { name, role, namespace, group, server, file } = options;
    let body = NewUser {
        name: name.clone(),
        group: group.clone(),
        role: role.clone(),
        namespace: namespace.clone(),
        server: server.clone().or_else(|| reachable_server(client)),
    };
    let response = client.post_as::<AddedUser>(PATH, &body).await?;
    let AddedUser { kubeconfig: config, other_groups, role_description, notice, .. } =
        &response.known;
    ensure!(!config.is_empty(), "the daemon's response has no kubeconfig");
    if file.is_some() || output != OutputFormat::Json {
        output::print_warning(response.document());
    }
    for note in [role_description, notice].into_iter().flatten() {
        output::note(note);
    }
    if !other_groups.is_empty() {
        output::note(&format!(
            "{name}'s other kubeconfigs have groups that this one lacks: {}. To include a group, \
             run this command again with `--group`",
            other_groups.join(", ")
        ));
    }
    if server.is_none() {
        note_api_port(client);
    }
    let Some(file) = file else {
        return match output {
            OutputFormat::Json => output::print_document(output, response.document()),
            // The kubeconfig is YAML already.
            _ => Ok(Stdout.write_all(config.as_bytes())?),
        };
    };
    write_kubeconfig(file, config)?;
    let file = file.display().to_string();
    let message = format!("wrote {file}: anyone with this file can access the cluster as {name}");
    output::print_result(output, &json!({ "user": name, "file": file }), &message)
}

/// Says that a kubeconfig needs a port that this command hasn't used.
pub(super) fn note_api_port(client: &DaemonClient) {
    if client.is_indirect() {
        output::note(
            "This kubeconfig connects to the Kubernetes API port (6443 by default), so make sure \
             that your firewall allows it.",
        );
    }
}

/// The address that this computer uses, since a manager behind NAT knows only its private one. A
/// name without a dot would be taken for the name of a node.
pub(super) fn reachable_server(client: &DaemonClient) -> Option<String> {
    let is_domain = |host: &str| host.contains('.') && values::host_name(host).is_ok();
    client.server_host().filter(|host| host.parse::<IpAddr>().is_ok() || is_domain(host))
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    confirm: Confirm,
) -> anyhow::Result<()> {
    // The list lacks a user who only has a dashboard session, so it can't refuse a real removal.
    if confirm.dry_run {
        let users = client.get_as::<UserList>(PATH).await?.known.users;
        let exists = users.iter().any(|user| user.name == name);
        ensure!(exists, "user {name:?} has no certificate or role; see `pontoon user ls`");
    }
    // `user add` brings a user back, and a script that revokes access must not stop.
    let question = Question::undoable(format!(
        "This revokes the certificates and roles of user {name}, and closes their connections."
    ));
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }

    let path = format!("{PATH}/{}", encode(name));
    let response = Whole::<RemovedUser>::new(client.call(Method::DELETE, &path, None).await?)?;
    let mut message = format!("removed user {name}, whose certificates are revoked");
    let others = &response.known.other_bindings;
    if !others.is_empty() {
        message += &format!(
            "\nThese role bindings were kept because they were created separately. A new user \
             with the same name would inherit them: {}",
            others.join(", ")
        );
    }
    output::print_result(output, response.document(), &message)
}

fn table(list: &UserList) -> TextTable {
    let mut table = TextTable::new(&["NAME", "GROUPS", "ROLES", "EXPIRES"]);
    for user in &list.users {
        let roles = Vec::from_iter(user.roles.iter().map(ToString::to_string)).join(", ");
        table.row(vec![
            user.name.clone(),
            user.groups.join(", "),
            roles,
            text(&json!(user.expires)),
        ]);
    }
    table
}
