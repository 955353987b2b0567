//! `pontoon problems` and `pontoon changes`.

use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::services::history::{
    ChangeList, ListedChange, ListedProblem, ListedSubject, ProblemList,
};
use pontoon_http::percent::encode;
use pontoon_model::stack::StackName;
use serde_json::json;

use super::stack_scope;
use crate::cli::{ChangesOptions, Global, OutputFormat, PastTime, ProblemsOptions};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, age, text};

const CHANGES_DEFAULT: SignedDuration = SignedDuration::from_hours(24);

/// Which problems or changes a command asks for.
struct Selection<'s> {
    namespace: Option<&'s str>,
    stack: Option<&'s StackName>,
    name: Option<&'s str>,
    since: Option<Timestamp>,
}

impl Selection<'_> {
    fn path(&self, list: &str) -> String {
        let stack = self.stack.map(|stack| stack.name.as_str());
        let namespace = self.stack.map(|stack| stack.namespace.as_str()).or(self.namespace);
        // Only the changes of newer managers know `stack`. The others find it by its name.
        let name = match (stack, self.name) {
            (Some(stack), Some(name)) if name != stack && short_name(stack, name).is_none() => {
                Some(format!("{stack}_{name}"))
            }
            (stack, name) => name.or(stack).map(str::to_owned),
        };
        let since = self.since.map(|time| time.to_string());
        let [namespace, stack, name, since] = [namespace, stack, name.as_deref(), since.as_deref()]
            .map(|value| encode(value.unwrap_or_default()));
        format!("/pontoon/v1/{list}?namespace={namespace}&stack={stack}&name={name}&since={since}")
    }
}

/// `web` in `shop_web`.
fn short_name<'t>(stack: &str, title: &'t str) -> Option<&'t str> {
    title.strip_prefix(stack)?.strip_prefix('_')
}

fn is_table(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Table | OutputFormat::Wide)
}

fn print_empty(list: &str, since: Option<Timestamp>) -> anyhow::Result<()> {
    let when = since.map_or("now; --since lists earlier ones".to_owned(), |time| {
        format!("since {}", PastTime::format(time))
    });
    Ok(output::print_line(&format!("no {list} {when}"))?)
}

/// The name within `stack`, if the subject belongs to one.
fn name(ListedSubject { kind, title, .. }: &ListedSubject, stack: &str) -> String {
    let title = short_name(stack, title).filter(|_| !stack.is_empty()).unwrap_or(title);
    match kind.as_str() {
        "Node" | "Stack" => format!("{} {title}", kind.to_lowercase()),
        "PersistentVolumeClaim" => format!("volume {title}"),
        _ => title.to_owned(),
    }
}

pub(super) async fn problems(global: &Global, options: &ProblemsOptions) -> anyhow::Result<()> {
    let ProblemsOptions { name, since, choice } = options;
    let since = since.as_ref().map(|time| time.resolve("--since"));
    let client = DaemonClient::choose(global, &choice.cluster).await?;
    let stack = match choice.stack {
        Some(_) => Some(stack_scope::require(&client, choice).await?.stack),
        None => None,
    };
    let namespace = choice.namespace.given.as_deref();
    let selection = Selection { namespace, stack: stack.as_ref(), name: name.as_deref(), since };

    let list = client.get_as::<ProblemList>(&selection.path("problems")).await?;
    if list.known.problems.is_empty() && is_table(global.output) {
        // An outdated empty list must not read as an all-clear.
        if let Some(warning) = &list.known.warning {
            anyhow::bail!("{warning}");
        }
        return print_empty("problems", since);
    }
    let stack = stack.map(|stack| stack.name).unwrap_or_default();
    output::print(global.output, list.document(), |_| problem_table(&list.known.problems, &stack))
}

fn problem_table(problems: &[ListedProblem], stack: &str) -> TextTable {
    let headings = ["NAMESPACE", "NAME", "PROBLEM", "BEGAN", "STATE", "CAUSE", "KIND", "SINCE"];
    let mut table = TextTable::new(&headings).with_wide_columns(2);
    let now = Timestamp::now();
    for problem in problems {
        let since = json!(problem.since);
        let state = match problem.ended {
            Some(end) => format!("over after {}", age(&since, end)),
            None if problem.is_recovering => "recovering".to_owned(),
            None if problem.silenced_until.is_some() => "silenced".to_owned(),
            None => problem.severity.clone(),
        };
        // A problem that could not be recorded may have only the time of this request.
        let began = match problem.id == 0 && problem.since == Some(problem.opened) {
            true => "unknown".to_owned(),
            false => format!("{} ago", age(&since, now)),
        };
        table.row(vec![
            problem.subject.namespace.clone(),
            name(&problem.subject, stack),
            problem.verdict.clone(),
            began,
            state,
            problem.cause.clone(),
            problem.subject.kind.clone(),
            text(&since),
        ]);
    }
    table
}

pub(super) async fn changes(global: &Global, options: &ChangesOptions) -> anyhow::Result<()> {
    let ChangesOptions { name, since, all_namespaces, choice } = options;
    let since = since.as_ref().map(|time| time.resolve("--since"));
    let since = since.or_else(|| Some(Timestamp::now() - CHANGES_DEFAULT));
    let client = DaemonClient::choose(global, &choice.cluster).await?;
    // A name may be that of a node or of another stack.
    let stack = match *all_namespaces || (name.is_some() && choice.stack.is_none()) {
        true => None,
        false => stack_scope::for_list(&client, choice, "changes -A").await?,
    };
    let namespace = choice.namespace.given.as_deref();
    let selection = Selection { namespace, stack: stack.as_ref(), name: name.as_deref(), since };

    let list = client.get_as::<ChangeList>(&selection.path("changes")).await?;
    if list.known.changes.is_empty() && is_table(global.output) {
        return print_empty("changes", since);
    }
    output::print(global.output, list.document(), |_| {
        change_table(&list.known.changes, stack.as_ref())
    })
}

fn change_table(changes: &[ListedChange], only: Option<&StackName>) -> TextTable {
    let mut headings = vec!["TIME"];
    if only.is_none() {
        headings.extend(["NAMESPACE", "STACK"]);
    }
    headings.extend(["NAME", "WHO", "CHANGE", "KIND"]);

    let mut table = TextTable::new(&headings).with_wide_columns(1);
    let or_dash = |text: &str| output::or_dash(Some(text).filter(|text| !text.is_empty()));
    for ListedChange { subject, at, what, user, stack, commit } in changes {
        let mut cells = vec![PastTime::format(*at)];
        if only.is_none() {
            cells.extend([or_dash(&subject.namespace), or_dash(stack)]);
        }
        let name = name(subject, only.map_or(stack, |only| &only.name));
        let change = if commit.is_empty() { what.clone() } else { format!("{what} \"{commit}\"") };
        cells.extend([name, or_dash(user), change, subject.kind.clone()]);
        table.row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_that_knows_no_stack_parameter_gets_the_full_name() {
        let shop = StackName::new("team", "shop");
        for (name, expected) in
            [(None, "shop"), (Some("web"), "shop_web"), (Some("shop_web"), "shop_web")]
        {
            let selection = Selection { namespace: None, stack: Some(&shop), name, since: None };
            let path =
                format!("/pontoon/v1/changes?namespace=team&stack=shop&name={expected}&since=");
            assert_eq!(selection.path("changes"), path);
        }
    }
}
