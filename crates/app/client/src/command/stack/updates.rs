//! `pontoon updates`: lists and applies newer images.

mod schedule;

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use pontoon_model::stack::StackName;
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::{CheckedImage, UPDATES_LIST, UpdateReport};
use serde::Deserialize;
use serde_json::json;

use super::chosen::ChosenStack;
use super::client::{API, StackClient};
use super::edit::{deploy_edit, write_edit};
use super::plan::Deployer;
use super::wait;
use crate::cli::{
    ApplyUpdates, Global, NamespaceOptions, OutputFormat, StackAction, StackChoice, UpdatesCommand,
};
use crate::client::{DaemonClient, suggest_namespace};
use crate::command::namespace_choice::{self, Subject, choose_scope};
use crate::command::namespaces::segment;
use crate::command::project;
use crate::output::{self, TextTable};

const CHECKS_AT_ONCE: usize = 4;

pub(in crate::command) async fn run(
    global: &Global,
    StackAction { command, choice }: StackAction<UpdatesCommand>,
) -> anyhow::Result<()> {
    match command.unwrap_or(UpdatesCommand::List { all_namespaces: false }) {
        UpdatesCommand::List { all_namespaces } => list(global, &choice, all_namespaces).await,
        UpdatesCommand::Apply(options) if options.all => apply_all(global, &choice, &options).await,
        UpdatesCommand::Apply(options) => {
            let first = options.services.first().map(String::as_str);
            let chosen = ChosenStack::with_service(global, choice, first).await?;
            let services = chosen.service_names(&options.services).await?;
            let deployer = chosen.deployer(options.plan);
            let report = check(deployer.client.cluster, &deployer.client.id()).await?;
            apply(deployer, &report, &services).await
        }
        UpdatesCommand::Schedule(mut options) => {
            let chosen = ChosenStack::find(global, choice).await?;
            options.include = chosen.service_names(&options.include).await?;
            options.exclude = chosen.service_names(&options.exclude).await?;
            schedule::run(&chosen, options).await
        }
    }
}

async fn check(cluster: &DaemonClient, stack: &StackName) -> anyhow::Result<UpdateReport> {
    Ok(serde_json::from_value(project::list(cluster, UPDATES_LIST, stack).await?)?)
}

/// Checks the stack that is named, or else all of them.
async fn check_chosen(
    cluster: &DaemonClient,
    namespace: Option<&str>,
    name: Option<&str>,
) -> anyhow::Result<Vec<UpdateReport>> {
    let stacks = match namespace.zip(name) {
        Some((namespace, name)) => vec![StackClient { cluster, namespace, name }.get().await?],
        None => {
            let list = cluster.get(&format!("{API}{}/stacks", segment(namespace))).await;
            let suggest = |error| suggest_namespace(namespace.unwrap_or_default(), error);
            Vec::deserialize(&list.map_err(suggest)?["items"])?
        }
    };

    let _spinner = output::spinner("checking for newer images");
    let checks = stacks.iter().map(|stack| async { check(cluster, &stack.full_name()).await });
    stream::iter(Vec::from_iter(checks)).buffered(CHECKS_AT_ONCE).try_collect().await
}

async fn list(global: &Global, choice: &StackChoice, all_namespaces: bool) -> anyhow::Result<()> {
    ensure!(!all_namespaces || choice.stack.is_none(), "use either --stack or --all-namespaces");
    let cluster = DaemonClient::choose(global, &choice.cluster).await?;
    let scope = NamespaceOptions { namespace: choice.namespace.clone(), all_namespaces };
    let name = choice.stack.as_deref();
    let namespace = choose_scope(&cluster, &scope, Subject::stack_or_listing(name)).await?;
    let reports = check_chosen(&cluster, namespace.as_deref(), name).await?;
    let result = json!({ "stacks": reports });

    let hidden = usize::from(!all_namespaces);
    let headings = ["NAMESPACE", "STACK", "SERVICE", "IMAGE", "CURRENT", "LATEST", "NOTES"];
    let mut table = TextTable::new(&headings[hidden..]);
    let mut is_empty = true;
    for report in &reports {
        let is_shown = |it: &&CheckedImage| it.is_outdated || global.output == OutputFormat::Wide;
        for image in report.images.iter().filter(is_shown) {
            table.row(cells(report, image)[hidden..].to_vec());
            is_empty = false;
        }
    }

    let checked = ensure_checked(reports.iter().flat_map(|report| &report.images));
    match (is_empty, checked.is_ok()) {
        (false, _) => output::print(global.output, &result, |_| table)?,
        (true, true) => output::print_result(global.output, &result, "all images are up to date")?,
        (true, false) => output::print_result(global.output, &result, "found no newer images")?,
    }
    checked
}

fn cells(report: &UpdateReport, image: &CheckedImage) -> [String; 7] {
    let short = |digest: &str| match digest.strip_prefix("sha256:") {
        Some(digits) => format!("{digits:.12}"),
        None => "unknown".to_owned(),
    };
    let manual = format!("run `{}`", image.manual_command);
    let notes = [
        (image.is_base, "base image"),
        (image.has_data, "has data"),
        (image.is_held, "pull_policy: missing"),
        (image.is_scheduled, "scheduled"),
        (image.is_outdated && !image.manual_command.is_empty(), manual.as_str()),
    ];
    let notes = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note));
    [
        report.namespace.clone(),
        report.stack.clone(),
        image.service.clone(),
        image.image.clone(),
        short(&image.current),
        short(&image.latest),
        Vec::from_iter(notes).join(", "),
    ]
}

/// Fails if a registry could not be checked, so that a script doesn't take that for "up to date".
fn ensure_checked<'i>(images: impl Iterator<Item = &'i CheckedImage>) -> anyhow::Result<()> {
    let failed = images.filter(|image| !image.error.is_empty());
    let lines = failed.map(|image| format!("cannot check {}: {}", image.image, image.error));
    let lines = Vec::from_iter(BTreeSet::from_iter(lines));
    ensure!(lines.is_empty(), "{}", lines.join("\n"));
    Ok(())
}

async fn apply_all(
    global: &Global,
    choice: &StackChoice,
    options: &ApplyUpdates,
) -> anyhow::Result<()> {
    ensure!(choice.stack.is_none(), "use either --stack or --all");
    let cluster = &DaemonClient::choose(global, &choice.cluster).await?;
    cluster.announce();
    let namespace =
        namespace_choice::choose(cluster, &choice.namespace, Subject::AllStacks).await?;

    let mut failed = Vec::new();
    for report in check_chosen(cluster, Some(&namespace), None).await? {
        let client = StackClient { cluster, namespace: &report.namespace, name: &report.stack };
        let deployer = Deployer::new(client, options.plan, global.output);
        if let Err(error) = apply(deployer, &report, &[]).await {
            output::print_error(&error);
            failed.push(report.stack);
        }
    }
    ensure!(failed.is_empty(), "these stacks were not fully updated: {}", failed.join(", "));
    Ok(())
}

/// The images that a command is about. Without names, that excludes `pull_policy: missing`.
fn choose<'r>(report: &'r UpdateReport, names: &[String]) -> anyhow::Result<Vec<&'r CheckedImage>> {
    for name in names {
        ensure!(
            report.images.iter().any(|image| image.service == *name),
            "{} has no service {name:?} with a tag to update; {}",
            report.stack,
            advice(report, name)
        );
    }
    let is_chosen = |image: &&CheckedImage| match names {
        [] => !image.is_held,
        _ => names.contains(&image.service),
    };
    Ok(report.images.iter().filter(is_chosen).collect())
}

/// What to do about a name that isn't one of the stack's services.
fn advice(report: &UpdateReport, name: &str) -> String {
    let stack = StackName::new(&report.namespace, &report.stack).argument();
    if name == report.stack {
        format!("to update the whole stack, run `pontoon updates apply --stack {stack}`")
    } else {
        "see `pontoon updates -o wide`, or pass --stack NAME for another stack".to_owned()
    }
}

async fn apply(
    deployer: Deployer<'_>,
    report: &UpdateReport,
    names: &[String],
) -> anyhow::Result<()> {
    let name = &report.stack;
    let chosen = choose(report, names)?;
    let outdated = chosen.iter().copied().filter(|image| image.is_outdated);
    let (ready, manual): (Vec<_>, Vec<_>) = outdated.partition(|it| it.manual_command.is_empty());
    let held = report.images.iter().filter(|it| it.is_held && it.is_outdated && names.is_empty());
    for CheckedImage { service, .. } in held {
        output::note(&format!(
            "warning: skipping {service} because of its pull_policy; name it to update it"
        ));
    }

    let checked = ensure_checked(chosen.into_iter());
    let services = BTreeSet::from_iter(ready.iter().map(|image| image.service.clone()));
    if !ready.is_empty() {
        ensure!(report.obstacle.is_empty(), "can't update {name}: {}", report.obstacle);
        match ready.iter().any(|image| image.is_base) {
            true => rebuild(deployer, services).await?,
            false => deploy_edit(deployer, &StackEdit::Update(services)).await?,
        }
    } else if manual.is_empty() && checked.is_ok() {
        let result = json!({"namespace": report.namespace, "stack": name, "deployment": null});
        output::print_result(deployer.output, &result, &format!("{name} has no updates to apply"))?;
    }

    if let Some(CheckedImage { service, image, manual_command, .. }) = manual.first() {
        bail!(
            "the base image {image} of {service} in {name} has an update, but the cluster doesn't \
             have the source of the running version; run `{manual_command}`"
        );
    }
    checked
}

/// Has the leader build the stack's commit again, on the newest base images.
async fn rebuild(deployer: Deployer<'_>, services: BTreeSet<String>) -> anyhow::Result<()> {
    let Deployer { client, options, output, .. } = deployer;
    if options.dry_run {
        let result =
            json!({"namespace": client.namespace, "stack": client.name, "services": services});
        let names = Vec::from_iter(services).join(", ");
        let text = format!("this would rebuild {} and update {names}", client.name);
        return output::print_result(output, &result, &text);
    }

    let stack = write_edit(client, &StackEdit::Rebuild(services)).await?;
    wait::for_commit(client, &stack, output).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_name_for_an_update_gets_the_right_command() {
        let report = UpdateReport {
            namespace: "default".to_owned(),
            stack: "shop".to_owned(),
            images: vec![CheckedImage { service: "db".to_owned(), ..CheckedImage::default() }],
            ..UpdateReport::default()
        };
        for (name, expected) in [
            ("shop", "`pontoon updates apply --stack shop`"),
            ("shop_web", "`pontoon updates -o wide`"),
        ] {
            let error = choose(&report, &[name.to_owned()]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
