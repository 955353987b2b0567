//! Asks before a command changes the directory's stack, if the directory's app also runs as another
//! stack. Someone who means staging and forgets its name would otherwise change production.

use pontoon_stack_types::Stack;
use serde::Deserialize;

use super::client::{API, StackClient};
use crate::client::is_refusal;

#[derive(Deserialize)]
struct StackList {
    items: Vec<Stack>,
}

/// The question for a stack that the command line doesn't name.
pub(super) async fn question(client: StackClient<'_>) -> anyhow::Result<Option<String>> {
    let path = format!("{API}/namespaces/{}/stacks", client.namespace);
    let list = match client.cluster.get(&path).await {
        Err(error) if is_refusal(&error) => return Ok(None),
        list => StackList::deserialize(&list?)?,
    };
    Ok(question_among(client.name, &list.items))
}

fn question_among(name: &str, stacks: &[Stack]) -> Option<String> {
    let projects = stacks.iter().filter(|stack| stack.preview().is_none()).filter_map(|stack| {
        Some((stack.metadata.name.as_deref()?, &stack.spec.version.origin.as_ref()?.project))
    });
    let (_, own) = projects.clone().find(|(stack, _)| *stack == name)?;
    let others = projects.filter(|(stack, project)| *stack != name && *project == own);
    let others = Vec::from_iter(others.map(|(stack, _)| stack)).join(" and ");
    (!others.is_empty()).then(|| {
        format!(
            "this changes {name}, but the app also runs as {others}; to skip this question, name \
             the stack in the command"
        )
    })
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::ProjectOrigin;
    use pontoon_stack_types::previews::Preview;

    use super::*;

    fn stack(name: &str, project: &str) -> Stack {
        let mut stack = Stack::default();
        stack.metadata.name = Some(name.to_owned());
        stack.spec.version.origin =
            Some(ProjectOrigin { project: project.to_owned(), ..ProjectOrigin::default() });
        stack
    }

    #[test]
    fn only_another_stack_of_the_same_app_raises_the_question() {
        let mut preview = stack("shop-fix", "/shop");
        preview.spec.version.preview = Some(Preview::default());
        let mut stacks = vec![stack("shop", "/shop"), stack("blog", "/blog"), preview];
        assert_eq!(question_among("shop", &stacks), None);

        stacks.push(stack("shop-staging", "/shop"));
        let question = question_among("shop", &stacks).unwrap();
        assert!(question.contains("changes shop, but the app also runs as shop-staging;"));
        assert_eq!(question_among("blog", &stacks), None);
    }
}
