//! `pontoon stack rm` and `pontoon preview rm`.

use std::time::{Duration, Instant};

use anyhow::bail;
use http::Method;
use pontoon_backoff::Schedule;
use pontoon_stack_types::Stack;
use serde_json::json;

use super::client::StackClient;
use super::{previews, retained};
use crate::cli::{Confirm, OutputFormat, Question};
use crate::client::explain_not_found;
use crate::output;

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
const REMOVAL_PAUSES: Schedule =
    Schedule::new(Duration::from_millis(10), Duration::from_millis(200));

pub(super) async fn run(
    client: StackClient<'_>,
    confirm: Confirm,
    is_implied: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let stack = client.get().await?;
    let previews = match stack.spec.previews {
        Some(_) => previews::names(client).await?,
        None => Vec::new(),
    };
    if confirm.dry_run {
        // The manager checks that this user may delete it.
        client.cluster.call(Method::DELETE, &(client.path() + "?dryRun=All"), None).await?;
    }

    client.cluster.announce();
    let question = Question::undoable(effect(&stack, &previews)).implied(is_implied);
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }
    remove(client, output).await
}

fn effect(stack: &Stack, previews: &[String]) -> String {
    let name = stack.full_name().argument();
    if stack.preview().is_some() {
        return format!("This removes the preview {name} with its volumes.");
    }

    let mut lines =
        vec![format!("This removes the stack {name}: its services, history and builds.")];
    if !stack.status.urls.is_empty() {
        lines.push(format!("It will no longer serve {}.", stack.status.urls.join(", ")));
    }
    let domains = Vec::from_iter(stack.spec.version.domains.keys().map(String::as_str));
    if !domains.is_empty() {
        lines.push(format!("Its custom domains are removed: {}.", domains.join(", ")));
    }
    if !previews.is_empty() {
        lines
            .push(format!("Its previews are removed with their volumes: {}.", previews.join(", ")));
    }
    lines.push("Its own volumes and environment variables are kept.".to_owned());
    lines.join("\n")
}

async fn remove(client: StackClient<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let (name, began) = (client.name, Instant::now());
    let deleted = client.cluster.call(Method::DELETE, &client.path(), None).await;
    let spec = deleted.map_err(explain_not_found("stack", name, "stack ls"))?["spec"].take();
    let rest = match (spec["version"]["preview"].is_object(), spec["previews"].is_object()) {
        (true, _) => " with its volumes",
        (_, true) => " with its previews; its own volumes stay",
        _ => "; its volumes stay",
    };

    let spinner = output::spinner(format!("removing {name}"));
    let mut pauses = REMOVAL_PAUSES.start();
    while let Some(stack) =
        client.find().await?.filter(|stack| stack.metadata.deletion_timestamp.is_some())
    {
        if began.elapsed() > REMOVAL_TIMEOUT {
            bail!(
                "timed out waiting for {name} to be removed (the cluster will keep trying): {}",
                stack.status.cause
            );
        }
        tokio::time::sleep(pauses.next_exact_delay()).await;
    }
    drop(spinner);

    let version = &spec["version"];
    let variables = if !version["variables"].is_object() || version["preview"].is_object() {
        ""
    } else if retained::read(client).await.is_ok_and(|all| !all.is_empty()) {
        ". Deploy the same project again to get its environment variables back"
    } else {
        ". This cluster hasn't kept its environment variables"
    };
    output::print_result(
        output,
        &json!({"stack": name, "state": "removed"}),
        &format!("{name} is removed{rest}{variables}"),
    )
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::previews::Preview;

    use super::*;

    #[test]
    fn the_question_says_what_goes_and_what_stays() {
        let mut stack = Stack::default();
        stack.metadata.name = Some("shop".to_owned());
        stack.metadata.namespace = Some("eu".to_owned());
        stack.status.urls = vec!["https://shop.test".to_owned()];
        let text = effect(&stack, &["shop-fix".to_owned()]);
        for part in ["stack shop -n eu:", "https://shop.test", "volumes: shop-fix", "are kept"] {
            assert!(text.contains(part), "{text}");
        }

        stack.spec.version.preview = Some(Preview::default());
        assert!(!effect(&stack, &[]).contains("kept"));
    }
}
