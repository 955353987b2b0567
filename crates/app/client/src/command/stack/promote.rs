//! `pontoon promote`.

use anyhow::{Context, ensure};
use pontoon_stack_types::requests::PromoteOrder;
use pontoon_stack_types::{ImageRequest, Stack, StackVersion};

use super::chosen::ChosenStack;
use super::client::{StackClient, new_request};
use super::wait;
use crate::cli::{Global, PromoteOptions, StackArgument};
use crate::client::Whole;
use crate::command::project::SharedFiles;
use crate::output;

pub(in crate::command) async fn run(
    global: &Global,
    options: PromoteOptions,
) -> anyhow::Result<()> {
    let PromoteOptions { source, to, plan, choice } = options;
    let target =
        ChosenStack::find(global, choice.with_argument(&StackArgument { name: to })?).await?;
    let deployer = target.deployer(plan);
    let client = deployer.client;
    ensure!(source != target.name, "can't promote {source} to itself; choose the target with --to");
    StackClient { name: &source, ..client }.get().await?;

    let order = PromoteOrder { source };
    let version = SharedFiles::none(client.cluster)
        .order(&client.id(), &order)
        .await
        .with_context(|| format!("can't promote {} to {}", order.source, target.name))?;
    let version = Whole::<StackVersion>::new(version)?;
    if let Some(git) = &target.stack.spec.git {
        output::note(&format!(
            "warning: {} deploys from {}, so the next commit will replace the images you're \
             promoting",
            target.name, git.url
        ));
    }

    let request = new_request();
    let replace = |stack: &mut Stack| {
        // The images were checked against the settings that the stack had then.
        ensure!(
            stack.spec.version == target.stack.spec.version,
            "{} was changed while this command was running; try again",
            target.name
        );
        stack.spec.version.clone_from(&version.known);
        stack.spec.request.clone_from(&request);
        stack.spec.rollback_to = None;
        stack.spec.images = Some(ImageRequest::keep(&request));
        Ok(())
    };
    match deployer.submit_version(&version, replace).await? {
        Some(written) => wait::for_version(client, &written, global.output).await,
        None => Ok(()),
    }
}
