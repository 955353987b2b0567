//! `pontoon env`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::failure::resume_running;
use pontoon_stack_types::requests::{EnvFileOrder, UnusedVariablesOrder};
use pontoon_stack_types::{Stack, VERSION_BYTES_MAX};
use serde::Serialize;
use serde_json::json;

use super::chosen::ChosenStack;
use super::client::StackClient;
use super::edit::{deploy_edit, note_warnings};
use super::plan::Deployer;
use super::retained;
use crate::cli::{EnvCommand, Global, OutputFormat, StackAction};
use crate::client::Whole;
use crate::command::project::SharedFiles;
use crate::output::{self, Stdout, TextTable, UsageError};

#[derive(Serialize)]
pub(super) struct Variable<'v> {
    pub name: &'v str,
    source: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<&'v str>,
}

pub(in crate::command) async fn run(
    global: &Global,
    options: StackAction<EnvCommand>,
) -> anyhow::Result<()> {
    if let Some(EnvCommand::List { show_values, removed: true, .. }) = options.command {
        return retained::list(global, options.choice, show_values).await;
    }
    let mut chosen = ChosenStack::find(global, options.choice).await?;
    if chosen.stack.status.latest != chosen.stack.status.current {
        // A change starts from the version that runs, so that is also what a list shows.
        let history = chosen.client().history().await?;
        resume_running(&mut chosen.stack.spec, &history);
    }
    match options.command.unwrap_or(EnvCommand::List {
        name: None,
        show_values: false,
        removed: false,
    }) {
        EnvCommand::List { name: Some(name), .. } => print_value(&chosen, &name),
        EnvCommand::List { show_values, .. } => list(&chosen, show_values),
        EnvCommand::Set { variables, plan } => set(chosen.deployer(plan), &variables).await,
        EnvCommand::Unset { names, plan } => {
            let deployer = chosen.deployer(plan);
            let edit = StackEdit::UnsetVariables(names);
            note_warnings(&edit, &deployer.client.get().await?.spec.version, &[]);
            deploy_edit(deployer, &edit).await
        }
        EnvCommand::Import { file, plan } => {
            let piped = (!io::stdin().is_terminal()).then(|| "-".into());
            let usage = || UsageError("name a file, or pipe the variables in".to_owned());
            let file = file.or(piped).ok_or_else(usage)?;
            let variables = read_file(chosen.client(), &file)
                .await
                .with_context(|| format!("can't import {}", file.display()))?;
            set(chosen.deployer(plan), &variables).await
        }
    }
}

/// A stack variable hides the shell variable with its name.
pub(super) fn variables_of<'v>(
    of_stack: &'v BTreeMap<String, String>,
    of_shell: &'v BTreeMap<String, String>,
    shows_values: bool,
) -> Vec<Variable<'v>> {
    let mut by_name = BTreeMap::new();
    for (source, variables) in [("shell", of_shell), ("stack", of_stack)] {
        for (name, value) in variables {
            by_name.insert(
                name,
                Variable { name, source, value: shows_values.then_some(value.as_str()) },
            );
        }
    }
    by_name.into_values().collect()
}

fn print_value(chosen: &ChosenStack, name: &str) -> anyhow::Result<()> {
    let version = &chosen.stack.spec.version;
    let variables = variables_of(&version.variables, &version.environment, true);
    let variable = variables.iter().find(|variable| variable.name == name).with_context(|| {
        format!(
            "{} has no variable {name}, unless it's only in your Compose or env files",
            chosen.name
        )
    })?;
    match chosen.output {
        OutputFormat::Json | OutputFormat::Yaml => {
            output::print_document(chosen.output, &json!({ "variables": [variable] }))
        }
        // A script needs the exact value.
        _ => Ok(writeln!(Stdout, "{}", variable.value.unwrap_or_default())?),
    }
}

fn list(chosen: &ChosenStack, shows_values: bool) -> anyhow::Result<()> {
    let version = &chosen.stack.spec.version;
    let variables = variables_of(&version.variables, &version.environment, shows_values);
    output::print(chosen.output, &json!({ "variables": variables }), |_| {
        let mut table = TextTable::new(&["NAME", "SOURCE", "VALUE"]);
        for Variable { name, source, value } in &variables {
            table.row([*name, *source, value.unwrap_or("(hidden)")].map(str::to_owned).into());
        }
        table
    })?;
    if !shows_values && !variables.is_empty() {
        output::note("To see the values, add --show-values or a variable's name.");
    }
    if chosen.stack.status.latest != chosen.stack.status.current {
        output::note(
            "warning: the last deploy hasn't succeeded, so your app may not be using these values",
        );
    }
    if !version.files.is_empty() {
        output::note("Variables that are only in your Compose or env files aren't listed.");
    }
    Ok(())
}

async fn read_file(client: StackClient<'_>, path: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let limit = VERSION_BYTES_MAX as u64 + 1;
    let mut content = Vec::new();
    if path == Path::new("-") {
        io::stdin().take(limit).read_to_end(&mut content)?;
    } else {
        std::fs::File::open(path)?.take(limit).read_to_end(&mut content)?;
    }
    ensure!(
        content.len() <= VERSION_BYTES_MAX,
        "it is larger than {} KiB",
        VERSION_BYTES_MAX >> 10
    );

    let order = EnvFileOrder { content: ByteString(content) };
    let variables = SharedFiles::none(client.cluster).order(&client.id(), &order).await?;
    ensure!(!variables.is_empty(), "it has no NAME=VALUE lines or JSON fields");
    Ok(Vec::from_iter(variables))
}

async fn set(deployer: Deployer<'_>, variables: &[(String, String)]) -> anyhow::Result<()> {
    let client = deployer.client;
    let stack = client.find_whole().await?.with_context(|| client.not_found())?;
    note_unused(client, &stack, variables.iter().map(|(name, _)| name)).await?;

    let edit = StackEdit::SetVariables(variables.iter().cloned().collect());
    note_warnings(&edit, &stack.known.spec.version, &[]);
    deploy_edit(deployer, &edit).await
}

/// Warns of variables that the stack's files do not use.
async fn note_unused(
    client: StackClient<'_>,
    stack: &Whole<Stack>,
    names: impl Iterator<Item = &String>,
) -> anyhow::Result<()> {
    let order =
        UnusedVariablesOrder { version: stack.version().json(), names: names.cloned().collect() };
    let unused = SharedFiles::none(client.cluster).ask(&client.id(), &order).await?;

    for name in order.names.iter().filter(|name| unused.contains(name)) {
        output::note(&format!(
            "warning: {name} has no effect on a service until the Compose file uses ${{{name}}}"
        ));
    }
    Ok(())
}
