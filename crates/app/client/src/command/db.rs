//! `pontoon db`. The manager makes the changes; this client asks, shows progress and moves dumps.

mod advice;
mod client;
mod dump_end;
mod list;
mod settings;
mod tools;

use std::process::ExitCode;

use pontoon_admin_types::databases::DatabaseAction;
use pontoon_model::stack::StackName;

use self::advice::Advice;
use self::client::{DatabaseClient, Interrupted};
use super::namespace_choice::{Subject, choose};
use super::stack::client::StackClient;
use super::stack::sleep::{KeptAwake, keep_awake};
use super::{deploy, stack_scope};
use crate::cli::{
    Confirm, DatabaseChange, DbCommand, DbListing, Global, NewDatabase, PitrState, StackAction,
    StandbyCommand,
};
use crate::client::{DaemonClient, is_refusal};
use crate::output;

/// What a shell returns after Ctrl-C.
const INTERRUPTED: u8 = 130;

pub(super) async fn run(
    global: &Global,
    options: StackAction<DbCommand>,
) -> anyhow::Result<ExitCode> {
    let StackAction { command, choice } = options;
    let command = command.unwrap_or_else(|| DbCommand::Ls(DbListing::default()));
    let cluster = DaemonClient::choose(global, &choice.cluster).await?;
    let stack = match (&choice.stack, &command) {
        (None, DbCommand::Ls(listing)) if listing.all_namespaces => StackName::new("", ""),
        (None, DbCommand::Ls(listing)) if listing.all => {
            StackName::new(&choose(&cluster, &choice.namespace, Subject::Listing).await?, "")
        }
        _ => stack_scope::require(&cluster, &choice).await?.stack,
    };

    let node_is_off = matches!(
        &command,
        DbCommand::Switch(options) | DbCommand::Undo { options, .. }
            | DbCommand::Failover { options, .. } if options.node_is_off
    );
    let client = DatabaseClient {
        cluster,
        is_implied: choice.stack.is_none(),
        advice: Advice::new(&choice, &stack),
        stack,
        output: global.output,
        node_is_off,
    };
    let _awake = match command {
        DbCommand::Ls(_) => KeptAwake::default(),
        _ if command.is_dry_run() => KeptAwake::default(),
        _ => wake(&client).await?,
    };
    match dispatch(&client, command).await {
        Err(error) if error.is::<Interrupted>() => {
            output::print_error(&client.advice.complete_error(error));
            Ok(ExitCode::from(INTERRUPTED))
        }
        result => result.map_err(|error| client.advice.complete_error(error)),
    }
}

async fn wake(client: &DatabaseClient) -> anyhow::Result<KeptAwake> {
    client.cluster.announce();
    match keep_awake(&client.cluster, &client.stack).await {
        // The command's own request says which permission is missing.
        Err(error) if is_refusal(&error) => Ok(KeptAwake::default()),
        result => result,
    }
}

async fn dispatch(client: &DatabaseClient, command: DbCommand) -> anyhow::Result<ExitCode> {
    let ask = Confirm::default();
    let of = |change: DatabaseChange, action| (change.choice.database, action, change.confirm);
    let (database, action, confirm) = match command {
        DbCommand::Ls(listing) => {
            return list::run(client, &listing).await.map(|()| ExitCode::SUCCESS);
        }
        DbCommand::Connect { choice, arguments } => {
            return tools::connect(client, choice.database, arguments).await;
        }
        DbCommand::Export { choice, file } => {
            let exported = tools::export(client, choice.database, file.as_deref()).await;
            return exported.map(|()| ExitCode::SUCCESS);
        }
        DbCommand::Import { file, change } => {
            return tools::import(client, &file, change).await.map(|()| ExitCode::SUCCESS);
        }
        DbCommand::Set(options) => {
            return settings::set(client, options).await.map(|()| ExitCode::SUCCESS);
        }
        DbCommand::Add(NewDatabase { image, name, variable, engine }) => {
            ensure_namespace(client).await?;
            (name, DatabaseAction::Add { image, engine, variable }, ask)
        }
        DbCommand::Attach { source, variable } => {
            (source.database, DatabaseAction::Attach { stack: source.stack, variable }, ask)
        }
        DbCommand::Detach(change) => of(change, DatabaseAction::Detach),
        DbCommand::Rm { database, confirm } => (Some(database), DatabaseAction::Remove, confirm),
        DbCommand::Rotate(choice) => (choice.database, DatabaseAction::Rotate, ask),
        DbCommand::ResetPassword(change) => of(change, DatabaseAction::ResetPassword),
        DbCommand::Pitr { state, change } => {
            of(change, DatabaseAction::Pitr { is_enabled: state == PitrState::On })
        }
        DbCommand::Standby(StandbyCommand::Add { node, change }) => {
            of(change, DatabaseAction::AddStandby { node })
        }
        DbCommand::Standby(StandbyCommand::Rm(change)) => of(change, DatabaseAction::RemoveStandby),
        DbCommand::Switchover(choice) => (choice.database, DatabaseAction::Switchover, ask),
        DbCommand::Failover { node, options, .. } => {
            of(options.change, DatabaseAction::ForceFailover { node })
        }
        DbCommand::Clone { source, change } => {
            of(change, DatabaseAction::Clone { stack: source.stack, database: source.database })
        }
        DbCommand::Upgrade { version, change } => of(change, DatabaseAction::Upgrade { version }),
        DbCommand::Restore { time, change } => {
            of(change, DatabaseAction::Restore { time: time.resolve() })
        }
        DbCommand::Switch(options) => of(options.change, DatabaseAction::Switch),
        DbCommand::Undo { discard: false, options } => of(options.change, DatabaseAction::Undo),
        DbCommand::Undo { options, .. } => of(options.change, DatabaseAction::DiscardUndo),
    };

    client.change_and_print(database, action, confirm).await?;
    Ok(ExitCode::SUCCESS)
}

/// `db add` may be a project's first command, so it creates the namespace as `deploy` does.
async fn ensure_namespace(client: &DatabaseClient) -> anyhow::Result<()> {
    let StackName { namespace, name } = &client.stack;
    if deploy::lacks_namespace(&client.cluster, namespace).await {
        let stack = StackClient { cluster: &client.cluster, namespace, name };
        deploy::create_namespace(stack, false).await?;
    }
    Ok(())
}
