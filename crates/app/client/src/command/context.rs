//! `pontoon context`: the clusters that this computer is logged in to.

use std::path::Path;

use pontoon_model::names::NAMESPACE_DEFAULT;
use serde_json::{Value, json};

use crate::cli::{ContextCommand, OutputFormat, Question};
use crate::client::contexts::Contexts;
use crate::client::kubeconfig::ClusterContext;
use crate::client::pin::pinned_context;
use crate::client::route::Route;
use crate::output::{self, TextTable, text};

pub(super) fn run(output: OutputFormat, command: &ContextCommand) -> anyhow::Result<()> {
    let path = &Contexts::path()?;
    match command {
        ContextCommand::Ls => list(output, &Contexts::read(path)?),
        ContextCommand::Use { name } => {
            Contexts::change(path, |contexts| {
                contexts.get(name).map(|_| contexts.set_current(name))
            })?;

            warn_if_overridden(name);
            let message = format!("{name} is the current context");
            output::print_result(output, &json!({ "name": name }), &message)
        }
        ContextCommand::Rm { name, confirm } => {
            Contexts::read(path)?.get(name)?;
            let question = Question::undoable(format!(
                "This removes the context {name} and its credentials from this computer."
            ));
            if confirm.ask(output, &question)?.is_dry_run() {
                return Ok(());
            }

            let removed = Contexts::change(path, |contexts| {
                contexts.get(name).inspect(|_| contexts.remove(name))
            })?;

            let user = removed.login.unwrap_or_default().user;
            let message = format!(
                "removed the context {name}. To also revoke all of this user's logins, run \
                 `pontoon user rm {user}` on a manager"
            );
            output::print_result(output, &json!({ "name": name }), &message)
        }
    }
}

/// Warns if the current context does not count in this directory or shell.
pub(super) fn warn_if_overridden(current: &str) {
    if let Ok(Some(pinned)) = pinned_context(Path::new(".")) {
        if pinned != current {
            output::note(&format!(
                "warning: this project sets `x-context: {pinned}`, which overrides the current \
                 context"
            ));
        }
    } else if std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty()) {
        output::note(&format!(
            "warning: $KUBECONFIG overrides the current context; unset it, or add --context \
             {current}"
        ));
    }
}

/// A context without its credentials.
pub(super) fn describe(context: &ClusterContext, is_current: bool) -> Value {
    let login = context.login.as_ref();
    json!({
        "name": context.name,
        "current": is_current,
        "user": login.map(|login| &login.user),
        "namespace": context.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT),
        "route": Route::turns(context).iter().flatten().next().map(Route::to_string),
        "expires": login.and_then(|login| login.expires),
    })
}

fn list(output: OutputFormat, contexts: &Contexts) -> anyhow::Result<()> {
    let mut names = contexts.names();
    names.sort_unstable();
    let mut rows = Vec::new();
    for name in names {
        rows.push(describe(&contexts.get(name)?, contexts.current() == Some(name)));
    }

    if let Some(current) = contexts.current() {
        warn_if_overridden(current);
    }
    output::print(output, &json!({ "contexts": rows }), table)
}

fn table(list: &Value) -> TextTable {
    let mut table = TextTable::new(&["NAME", "CURRENT", "USER", "ROUTE", "EXPIRES", "NAMESPACE"]);
    for context in list["contexts"].as_array().into_iter().flatten() {
        let [name, user, route, expires, namespace] =
            ["name", "user", "route", "expires", "namespace"].map(|field| text(&context[field]));
        let current = if context["current"] == true { "*" } else { "" };
        table.row(vec![name, current.to_owned(), user, route, expires, namespace]);
    }
    table
}
