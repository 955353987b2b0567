//! `pontoon ca`: status and rotation of the cluster's certificate authority, and of the key that
//! signs the tokens of service accounts.

use std::io::Write;
use std::time::Duration;

use pontoon_admin_types::cluster::certificates::{Authority, AuthorityStatus, RotateOptions};
use pontoon_admin_types::cluster::membership::MemberList;
use serde_json::{Value, json};

use super::{confirm_permanent, post_revocation};
use crate::cli::admin::CaCommand;
use crate::cli::{ClusterCommand, OutputFormat};
use crate::client::{DaemonClient, Whole};
use crate::output::{self, Stdout, TextTable, or_dash};

const ROTATE_PATH: &str = "/pontoon/v1/authority/rotate";
const CHECK_PATH: &str = "/pontoon/v1/authority/rotate/check";

/// The maximum number of checks whether the reachable nodes have renewed their certificates, which
/// takes about a second.
const CHECKS_MAX: u32 = 20;
/// The interval of these checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The message after the start of a rotation.
const STARTED: &str =
    "The cluster has a new certificate authority. The old CA is still trusted. Next:
  - replace all kubeconfigs (`pontoon kubeconfig`), and on managers the files of `pontoon etcd-env`
  - run `pontoon login` again on each computer
  - restart pods that use the Kubernetes API and read its ca.crt only at startup
  - wait until `pontoon ca status` shows all nodes as ready
Then run `pontoon ca rotate --finish`, with your new kubeconfig or login if you use one.";
/// The message after the end of a rotation.
const FINISHED: &str = "The old certificate authority is no longer trusted. Run `pontoon kubeconfig` to get a \
         valid kubeconfig. Take a new backup too, because older backups contain the old CA.";

/// The message after a rotation of the key of tokens.
const KEY_REPLACED: &str = "Service account tokens are now signed with a new key. Existing tokens stay valid \
         until they expire, for up to a year. Wait a day for all pods to get new tokens, and \
         restart any pods that only read their token at startup. Then run `pontoon ca rotate \
         --token-key --finish` to revoke the old tokens.";
/// The message after the end of the former keys.
const KEYS_DROPPED: &str = "Tokens signed with the old keys no longer work. Service account token Secrets now \
         contain new tokens, so update any copies you use elsewhere.";

/// Runs a `pontoon ca` command.
///
/// # Errors
/// When this node is not a manager, the cluster does not answer, or nodes still need the former
/// CA.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: ClusterCommand<CaCommand>,
) -> anyhow::Result<()> {
    let CaCommand::Rotate { finish, force, token_key, confirm } = options.command else {
        // `pontoon ca status`.
        return show(output, &client.get_as("/pontoon/v1/authority").await?);
    };
    let body = RotateOptions { finish, force, token_key };
    // The commands in the advice must reach the same cluster.
    let advise = |text: &str| {
        let cluster = options.cluster.advice();
        let with_cluster = |text: String, command: &str| {
            text.replace(&format!("`pontoon {command}"), &format!("`pontoon {command}{cluster}"))
        };
        ["ca rotate", "ca status", "kubeconfig"].into_iter().fold(text.to_owned(), with_cluster)
    };
    if !token_key {
        name_silent_nodes(client).await;
    }
    if (finish || confirm.dry_run)
        && confirm_permanent(client, output, confirm, CHECK_PATH, &body).await?.is_dry_run()
    {
        return Ok(());
    }
    if token_key {
        let state = post_revocation(client, ROTATE_PATH, &body).await?;
        let message = if finish { KEYS_DROPPED } else { KEY_REPLACED };
        return output::print_result(output, &state, &advise(message));
    }

    let spinner = output::spinner("rotating the certificate authority …");
    let state = post_revocation(client, ROTATE_PATH, &body).await?;
    let mut state = Whole::<AuthorityStatus>::new(state)?;
    let warning = state.known.warning.get().cloned();
    // Show the state after the nodes have reacted.
    for _ in 0..CHECKS_MAX {
        if !state.known.nodes.iter().any(|node| node.state == "waiting") {
            break;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        state = client.get_as("/pontoon/v1/authority").await?;
    }
    drop(spinner);
    let mut document = state.document().clone();
    document["warning"] = json!(warning);
    output::print_result(output, &document, &advise(if finish { FINISHED } else { STARTED }))
}

/// Says which nodes are off, because the rotation waits for each of them for some seconds.
async fn name_silent_nodes(client: &DaemonClient) {
    // Without the list, the rotation itself says what is wrong.
    let Ok(members) = client.get_as::<MemberList>("/pontoon/v1/members").await else { return };
    let members = members.known.members.into_iter();
    let silent: Vec<String> = members
        .filter(|member| ["suspect", "failed"].contains(&member.status.as_str()))
        .map(|member| member.name)
        .collect();
    if !silent.is_empty() {
        output::note(&format!("waiting a few seconds for {} to respond …", silent.join(", ")));
    }
}

/// Prints the keys that sign and verify the tokens of service accounts.
fn show_token_keys(output: OutputFormat, state: &AuthorityStatus) -> anyhow::Result<()> {
    let keys = state.token_keys.as_ref().filter(|keys| !keys.is_empty());
    let (Some(keys), OutputFormat::Table | OutputFormat::Wide) = (keys, output) else {
        return Ok(());
    };
    writeln!(Stdout)?;
    output::print(output, &Value::Null, |_| {
        let mut table = TextTable::new(&["TOKEN KEY", "USE", "CREATED"]);
        for key in keys {
            let role = match key.replaced {
                None => "signs".to_owned(),
                Some(replaced) => format!("verifies; replaced {replaced}"),
            };
            table.row(vec![key.id.clone(), role, or_dash(key.created)]);
        }
        table
    })
}

/// Prints the CAs, the keys of tokens and, during a rotation, the state of each node.
fn show(output: OutputFormat, response: &Whole<AuthorityStatus>) -> anyhow::Result<()> {
    let state = &response.known;
    output::print(output, response.document(), |_| {
        let mut table = TextTable::new(&["AUTHORITY", "USE", "EXPIRES"]);
        let mut row = |ca: &Authority, role: String| {
            table.row(vec![ca.sha256.clone(), role, or_dash(ca.expires)]);
        };
        row(&state.authority, "signs".to_owned());
        if let Some(former) = &state.former {
            row(former, format!("trusted; replaced {}", or_dash(state.replaced)));
        }
        table
    })?;
    show_token_keys(output, state)?;
    if state.nodes.is_empty() || matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
        return Ok(());
    }
    writeln!(Stdout)?;
    output::print(output, &Value::Null, |_| {
        let mut table = TextTable::new(&["NODE", "ROLE", "STATE"]);
        for node in &state.nodes {
            table.row(vec![node.name.clone(), node.role.clone(), node.state.clone()]);
        }
        table
    })
}
