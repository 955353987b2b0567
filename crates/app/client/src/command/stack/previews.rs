//! `pontoon preview`, and the stack that `pontoon deploy --preview` deploys to.

use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use pontoon_http::percent::encode;
use pontoon_model::stack::{LABEL_PREVIEW_OF, StackName};
use pontoon_stack_types::Stack;
use pontoon_stack_types::previews::{Preview, PreviewSettings, SITE_USER};
use pontoon_units::format_span;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::chosen::ChosenStack;
use super::client::{API, StackClient};
use super::{removal, show};
use crate::cli::{
    Confirm, Global, OutputFormat, PreviewChanges, PreviewCommand, Question, StackAction,
};
use crate::client::{DaemonClient, already_exists};
use crate::output::{self, TextTable};

/// How long the leader may take to act on new settings, and how often that is checked.
const TIMEOUT: Duration = Duration::from_secs(150);
const PAUSE: Duration = Duration::from_millis(200);

/// Creates a preview unless it exists, and returns the name of its stack.
pub(in crate::command) async fn open(
    cluster: &DaemonClient,
    parent: &StackName,
    name: &str,
    is_dry_run: bool,
) -> anyhow::Result<String> {
    let client = StackClient { cluster, namespace: &parent.namespace, name: &parent.name };
    let settings = client.get().await?.spec.previews.with_context(|| are_off(client))?;

    let wanted = Preview { parent: parent.name.clone(), name: name.into(), ..Preview::default() };
    let own = wanted.stack_name(client.namespace);
    let client = StackClient { name: &own, ..client };
    if client.find().await?.is_none() {
        ensure!(!is_dry_run, "the preview doesn't exist yet; deploy {name} once without --dry-run");
        let mut stack = Stack::default();
        (stack.metadata.name, stack.spec.version.preview) = (Some(own.clone()), Some(wanted));
        match cluster.post(&collection(client), &json!(stack)).await {
            Err(error) if !already_exists(&error) => return Err(error),
            _ => {}
        }
    }

    let stack = client.get().await?;
    let preview = stack.preview().filter(|found| found.parent == parent.name && found.name == name);
    let preview = preview.with_context(|| format!("{own} is taken; choose another --preview"))?;
    let argument = cluster.argument(&parent.namespace, &parent.name);
    output::note(&format!("this preview's stack is named {own}"));
    output::note(&format!(
        "previews don't load .env by default; set environment variables with `pontoon preview \
         enable --stack {argument} --env NAME=VALUE`"
    ));
    if preview.copy_volumes {
        output::note(&format!(
            "the preview starts with a copy of your volumes and is password-protected; run \
             `pontoon preview ls --stack {argument}` to see the password"
        ));
    } else if settings.copy_volumes {
        let remove = format!("pontoon stack rm {}", client.argument());
        output::note(&format!(
            "warning: --copy-volumes only applies to new previews; remove this preview with \
             `{remove}`, then deploy it again"
        ));
    }
    Ok(own)
}

fn are_off(client: StackClient<'_>) -> String {
    let command = format!("pontoon preview enable --stack {} --domain DOMAIN", client.argument());
    format!("previews are off for {}; turn them on with `{command}`", client.name)
}

fn collection(client: StackClient<'_>) -> String {
    format!("{API}/namespaces/{}/stacks", client.namespace)
}

pub(in crate::command) async fn run(
    global: &Global,
    options: StackAction<PreviewCommand>,
) -> anyhow::Result<()> {
    let chosen = ChosenStack::find(global, options.choice).await?;
    let client = chosen.client();
    let output = global.output;
    match options.command.unwrap_or(PreviewCommand::List) {
        PreviewCommand::List => print_state(client, chosen.stack.clone(), output).await,
        PreviewCommand::Enable(changes) => enable(&chosen, &changes).await,
        PreviewCommand::Disable(confirm) => turn_off(&chosen, confirm).await,
        PreviewCommand::Rm { name, confirm } => remove(client, &name, confirm, output).await,
    }
}

async fn remove(
    parent: StackClient<'_>,
    name: &str,
    confirm: Confirm,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let mut found = children(parent).await?;
    found.retain(|stack| {
        stack.full_name().name == name
            || stack.preview().is_some_and(|preview| preview.name == name)
    });
    ensure!(found.len() < 2, "several previews are named {name}; use the full stack name instead");
    let stack = found.first().with_context(|| {
        format!(
            "{} has no preview {name:?}; see `pontoon preview ls --stack {}`",
            parent.name,
            parent.argument()
        )
    })?;
    // The command names the preview, even if its parent comes from the directory.
    let preview = stack.full_name();
    removal::run(StackClient { name: &preview.name, ..parent }, confirm, false, output).await
}

async fn enable(chosen: &ChosenStack, changes: &PreviewChanges) -> anyhow::Result<()> {
    let client = chosen.client();
    let mut parent = chosen.stack.clone();
    ensure!(parent.spec.previews.is_some() || changes.domain.is_some(), are_off(client));
    if *changes != PreviewChanges::default() {
        parent = change(client, parent.spec.previews, changes).await?;
    }

    let PreviewChanges { domain, copy_volumes, sleep_after, .. } = changes;
    let is_for_new = domain.is_some() || copy_volumes.is_some() || sleep_after.is_some();
    if is_for_new && !children(client).await?.is_empty() {
        output::note(
            "--domain, --copy-volumes and --sleep-after don't affect previews that are already \
             deployed",
        );
    }
    print_state(client, parent, chosen.output).await
}

/// Prints the preview settings and the previews.
async fn print_state(
    client: StackClient<'_>,
    parent: Stack,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let previews = children(client).await?;
    output::note(&parent.spec.previews.as_ref().map_or_else(|| are_off(client), describe));
    list(parent, &previews, output)
}

async fn children(client: StackClient<'_>) -> anyhow::Result<Vec<Stack>> {
    let selector = encode(&format!("{LABEL_PREVIEW_OF}={}", client.name));
    let path = format!("{}?labelSelector={selector}", collection(client));
    let all = Vec::<Stack>::deserialize(&client.cluster.get(&path).await?["items"])?;
    Ok(all.into_iter().filter(|stack| stack.preview().is_some()).collect())
}

async fn write(client: StackClient<'_>, settings: Value) -> anyhow::Result<Stack> {
    let patch = json!({"spec": {"previews": settings}});
    Ok(Stack::deserialize(&client.cluster.merge(&client.path(), &patch).await?)?)
}

/// The names of the previews' stacks.
pub(super) async fn names(client: StackClient<'_>) -> anyhow::Result<Vec<String>> {
    Ok(children(client).await?.iter().map(|stack| stack.full_name().name).collect())
}

async fn turn_off(chosen: &ChosenStack, confirm: Confirm) -> anyhow::Result<()> {
    let (client, output) = (chosen.client(), chosen.output);
    let removed = names(client).await?;
    let mut effect = format!("This turns previews off for {}.", client.id().argument());
    if !removed.is_empty() {
        effect += &format!(" These are removed with their volumes: {}.", removed.join(", "));
    }
    let question = Question::undoable(effect).implied(chosen.is_implied && !removed.is_empty());
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }
    write(client, json!({"domain": ""})).await?;

    let removal = async {
        let _spinner = output::spinner("removing the previews");
        while client.get().await?.status.previews.is_some() || !children(client).await?.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
        anyhow::Ok(())
    };
    let waited = tokio::time::timeout(TIMEOUT, removal).await;
    waited.context("previews are still being removed; see `pontoon stack ls -A`")??;

    let text = format!("previews are off for {}; {} removed", client.name, removed.len());
    output::print_result(output, &json!({"stack": client.name, "removed": removed}), &text)
}

/// Returns once the leader has listed the branches, so the next push counts as new.
async fn change(
    client: StackClient<'_>,
    present: Option<PreviewSettings>,
    changes: &PreviewChanges,
) -> anyhow::Result<Stack> {
    let written = write(client, patch(present.unwrap_or_default(), changes)?).await?;

    let _spinner = output::spinner("waiting for the leader");
    let observed = async {
        loop {
            let stack = client.get().await?;
            let status = stack.status.previews.clone().unwrap_or_default();
            if Some(status.observed_generation) >= written.metadata.generation {
                let why = status.fetch_error;
                ensure!(
                    why.is_empty(),
                    "the settings are saved, but listing the branches failed: {why}"
                );
                return anyhow::Ok(stack);
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let waited = tokio::time::timeout(TIMEOUT, observed).await;
    waited.context("the settings are saved, but not in effect yet; see `pontoon status`")?
}

/// A merge patch of the settings. A name is either set or inherited.
fn patch(mut present: PreviewSettings, changes: &PreviewChanges) -> anyhow::Result<Value> {
    let mut variables = json!({});
    for name in &changes.unset {
        let is_known = present.inherit.remove(name) || present.variables.contains_key(name);
        ensure!(is_known, "previews have no environment variable {name}");
        variables[name] = Value::Null;
    }
    for name in &changes.inherit {
        present.inherit.insert(name.clone());
        variables[name] = Value::Null;
    }
    for (name, value) in &changes.env {
        present.inherit.remove(name);
        variables[name] = json!(value);
    }

    let branches = Vec::from_iter(changes.branches.iter().filter(|pattern| !pattern.is_empty()));
    let fields = [
        ("domain", json!(changes.domain)),
        ("branches", json!((!changes.branches.is_empty()).then_some(branches))),
        ("variables", variables),
        ("inherit", json!(present.inherit)),
        ("copyVolumes", json!(changes.copy_volumes)),
        ("submodules", json!(changes.submodules)),
        ("limit", json!(changes.limit)),
        ("expireAfterSeconds", json!(changes.expire_after)),
        ("sleepAfterSeconds", json!(changes.sleep_after)),
    ];
    Ok(fields.into_iter().filter(|(_, value)| !value.is_null()).collect())
}

fn describe(settings: &PreviewSettings) -> String {
    let source = match settings.branches.join(", ").as_str() {
        "" => "`pontoon deploy --preview NAME` only".to_owned(),
        branches => format!("new commits on {branches}"),
    };
    let inherited = settings.inherit.iter().map(|name| format!("{name} (inherited)"));
    let variables = Vec::from_iter(settings.variables.keys().cloned().chain(inherited)).join(", ");
    format!(
        "up to {} previews at *.{}, for {source}; volumes: {}; variables: {}",
        settings.limit(),
        settings.domain,
        if settings.copy_volumes { "copied" } else { "empty" },
        if variables.is_empty() { "none" } else { &variables },
    )
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedPreview {
    name: String,
    is_of_branch: bool,
    state: String,
    /// `None` for a branch that is over the preview limit.
    #[serde(flatten)]
    deployed: Option<DeployedPreview>,
}

#[derive(Default, Serialize)]
struct DeployedPreview {
    stack: Option<String>,
    urls: Vec<String>,
    login: Option<String>,
    expires: Option<Timestamp>,
}

fn list(parent: Stack, previews: &[Stack], output: OutputFormat) -> anyhow::Result<()> {
    let (settings, status) = (parent.spec.previews, parent.status.previews.unwrap_or_default());
    let item = |stack: &Stack| {
        let Preview { name, is_of_branch, password, .. } = stack.preview()?;
        let deployed = DeployedPreview {
            stack: stack.metadata.name.clone(),
            urls: stack.status.urls.clone(),
            login: (!password.is_empty()).then(|| format!("{SITE_USER}:{password}")),
            expires: settings.as_ref().map(|settings| settings.expiry(stack.changed_at())),
        };
        Some(ListedPreview {
            name: name.clone(),
            is_of_branch: *is_of_branch,
            state: show::state(stack),
            deployed: Some(deployed),
        })
    };
    for stack in previews {
        let of_commit =
            stack.status.git.iter().flat_map(|git| [&git.fetch_error, &git.build_error]);
        if let Some(why) = of_commit.chain([&stack.status.cause]).find_map(|why| why.lines().next())
        {
            let command = format!("pontoon stack logs {}", stack.full_name().argument());
            output::note(&format!("warning: {}; see `{command}`", output::one_line(why)));
        }
    }

    let waiting = |name: &String| ListedPreview {
        name: name.clone(),
        is_of_branch: true,
        state: "OverLimit".to_owned(),
        deployed: None,
    };
    let items = previews.iter().filter_map(item).chain(status.waiting.iter().map(waiting));
    let items = Vec::from_iter(items);

    let warning = [status.fetch_error, status.refusal].into_iter().find(|why| !why.is_empty());
    let document = json!({"settings": settings, "previews": items, "warning": warning});
    output::print(output, &document, |_| {
        let mut table = TextTable::new(&["NAME", "STACK", "STATE", "EXPIRES", "URLS", "LOGIN"]);
        for ListedPreview { name, state, deployed, .. } in items {
            let DeployedPreview { stack, urls, login, expires } = deployed.unwrap_or_default();
            let left = expires.map(|end| end.duration_since(Timestamp::now()).as_secs().max(0));
            let left = left.map(|seconds| format!("in {}", format_span(seconds)));
            let [stack, login] = [stack, login].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
            table.row(vec![name, stack, state, left.unwrap_or_default(), urls.join(", "), login]);
        }
        table
    })
}
