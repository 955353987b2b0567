//! Shows the plan of a change, asks about its destructive changes, and then makes the change.

use anyhow::{Context, bail};
use pontoon_build_wire::ANNOTATION_REQUIRED_REGISTRIES;
use pontoon_stack_types::plan::{
    ANNOTATION_ACCEPT, DeploymentPlan, PlannedAction, PlannedChange, PlannedKind, refusal,
};
use pontoon_stack_types::{ImageRequest, Stack, StackVersion};
use serde_json::json;

use super::client::StackClient;
use super::implied;
use super::written::Written;
use crate::cli::{Confirm, OutputFormat, PlanOptions, Question};
use crate::client::Whole;
use crate::command::checkout;
use crate::command::resolver::display_name::short_name;
use crate::output::{self, one_line};

/// Details begin in one column, unless a name is longer than this.
const NAME_WIDTH_MAX: usize = 40;
/// The most changes in a row of the history.
const SUMMARY_MAX: usize = 3;

/// A command that may deploy a stack.
#[derive(Clone, Copy)]
pub(in crate::command) struct Deployer<'d> {
    pub client: StackClient<'d>,
    pub options: PlanOptions,
    pub output: OutputFormat,
    /// Whether the stack's name comes from the directory.
    is_implied: bool,
}

impl<'d> Deployer<'d> {
    /// Also shortens the command's output from here on, unless the user wants all of it.
    pub(in crate::command) fn new(
        client: StackClient<'d>,
        options: PlanOptions,
        output: OutputFormat,
    ) -> Self {
        if !options.verbose {
            output::summary::start();
        }
        Self { client, options, output, is_implied: false }
    }

    /// Says whether the command line has left out the stack's name.
    pub(in crate::command) fn implied(self, is_implied: bool) -> Self {
        Self { is_implied, ..self }
    }

    /// Asks before a destructive command. In a dry run, the plan says what would happen.
    pub(super) fn confirm(&self, effect: String) -> anyhow::Result<()> {
        if self.options.dry_run {
            return Ok(());
        }
        let question = Question::undoable(effect).implied(self.is_implied);
        self.options.ask(self.output, &question).map(drop)
    }

    /// Like [`Self::submit_amended`], for a change that puts a version of the manager in place. That
    /// is a deploy, so it resolves tags unless the change says otherwise.
    pub(in crate::command) async fn submit_version(
        &self,
        version: &Whole<StackVersion>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Written>> {
        self.submit_reviewed(version, change, DeploymentPlan::default()).await
    }

    /// Like [`Self::submit_version`], and adds what the client's own checks have found to the plan.
    pub(in crate::command) async fn submit_reviewed(
        &self,
        version: &Whole<StackVersion>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
        found: DeploymentPlan,
    ) -> anyhow::Result<Option<Written>> {
        let amend = |plan: &mut DeploymentPlan| {
            plan.destructive_changes.extend(found.destructive_changes);
            plan.questions.extend(found.questions);
            plan.warnings.extend(found.warnings);
        };
        let deploy = |stack: &mut Stack| {
            change(stack)?;
            if stack.spec.image_request().is_none() {
                stack.spec.images = Some(ImageRequest::resolve_all(&stack.spec.request));
            }
            Ok(())
        };
        self.submit_amended(Some(version), deploy, amend).await
    }

    /// Changes the stack if its plan allows that. `amend` adds what the command does beyond the
    /// manager's plan. `None` after a dry run.
    pub(super) async fn submit_amended(
        &self,
        version: Option<&Whole<StackVersion>>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
        amend: impl FnOnce(&mut DeploymentPlan),
    ) -> anyhow::Result<Option<Written>> {
        let present = self.client.find_whole().await?.unwrap_or_default();
        self.submit_from(&present, version, change, amend).await
    }

    /// Like [`Self::submit_amended`], for a command that has just read the stack.
    pub(super) async fn submit_from(
        &self,
        present: &Whole<Stack>,
        version: Option<&Whole<StackVersion>>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
        amend: impl FnOnce(&mut DeploymentPlan),
    ) -> anyhow::Result<Option<Written>> {
        let mut plan = self.client.plan(Some(present), version, &change).await?;
        if let Some(plan) = &mut plan {
            amend(plan);
        }

        self.show(plan.as_ref())?;
        let mut plan = plan.unwrap_or_default();
        // A script always means the same stack.
        if self.is_implied && self.may_ask() && !self.options.yes && !checkout::is_ci() {
            plan.questions.extend(implied::question(self.client).await?);
        }
        let accepted = self.consent(&plan)?;
        if self.options.dry_run {
            return Ok(None);
        }

        let change = |stack: &mut Stack| {
            accept(stack, &accepted);
            change(stack)?;
            // If it were stored, it would apply to the plans of later commands.
            stack
                .metadata
                .annotations
                .get_or_insert_default()
                .remove(ANNOTATION_REQUIRED_REGISTRIES);
            Ok(())
        };
        self.client.change_version(Some(present), version, change).await.map(Some)
    }

    /// The plan is the result of a dry run, and otherwise part of the progress.
    pub(in crate::command) fn show(&self, plan: Option<&DeploymentPlan>) -> anyhow::Result<()> {
        let StackClient { namespace, name, .. } = self.client;
        if !self.options.dry_run {
            let text = plan.map(|plan| describe_progress(name, plan)).unwrap_or_default();
            text.lines().for_each(output::note);
            return Ok(());
        }

        let plan = plan.context("can't show a plan, because the stack has never been deployed")?;
        plan.warnings.iter().for_each(|text| output::warn_once(text));
        let result = json!({"namespace": namespace, "stack": name, "plan": plan});
        output::print_result(self.output, &result, &describe(name, plan))
    }

    fn may_ask(&self) -> bool {
        !self.options.dry_run && Confirm::can_ask()
    }

    /// Fails unless the user accepts the destructive changes and, on a terminal, the questions.
    /// Returns the IDs of the destructive changes.
    pub(in crate::command) fn consent(&self, plan: &DeploymentPlan) -> anyhow::Result<String> {
        let destructive_changes = &plan.destructive_changes;
        let yes = self.options.yes;
        let may_ask = self.may_ask();
        let is_refused = !(destructive_changes.is_empty() || yes || may_ask);
        if is_refused || destructive_changes.iter().any(|destructive| destructive.is_conflict) {
            bail!(
                "{}\nNothing has changed.",
                refusal(destructive_changes, "To deploy anyway, add --yes.")
            );
        }
        destructive_changes.iter().for_each(|destructive| {
            output::note(&format!("warning: {}", one_line(&destructive.message)))
        });
        plan.questions.iter().for_each(|question| output::warn_once(&one_line(question)));

        // Some CI services give their jobs a terminal.
        let has_questions = may_ask && !plan.questions.is_empty() && !checkout::is_ci();
        let needs_answer = !yes && (has_questions || !destructive_changes.is_empty());
        if needs_answer {
            Confirm::require("Deploy anyway?")?;
        }

        Ok(Vec::from_iter(destructive_changes.iter().map(|destructive| destructive.id.as_str()))
            .join(","))
    }
}

/// Lets the next write of a stack accept these destructive changes, and no others.
pub(in crate::command) fn accept(stack: &mut Stack, ids: &str) {
    let annotations = stack.metadata.annotations.get_or_insert_default();
    match ids {
        "" => annotations.remove(ANNOTATION_ACCEPT),
        _ => annotations.insert(ANNOTATION_ACCEPT.to_owned(), ids.to_owned()),
    };
}

/// The plan as a deploy shows it. A summary leaves out the volumes that don't change.
pub(super) fn describe_progress(stack: &str, plan: &DeploymentPlan) -> String {
    // The deploy names its grants once it has them.
    let mut plan = DeploymentPlan { grants: Vec::new(), ..plan.clone() };
    if output::summary::is_active() {
        plan.changes.retain(|change| {
            change.action != PlannedAction::Keep || change.kind != PlannedKind::Volume
        });
    }
    describe(stack, &plan)
}

pub(super) fn describe(stack: &str, plan: &DeploymentPlan) -> String {
    let mut lines = vec![match plan.files.as_slice() {
        [] => format!("plan for {stack}:"),
        files => format!("plan for {stack}, from {}:", files.join(", ")),
    }];

    let detailed = plan.changes.iter().filter(|change| !change.detail.is_empty());
    let widths = detailed.map(|change| shown_name(stack, change).chars().count());
    let width = widths.filter(|width| *width <= NAME_WIDTH_MAX).max().unwrap_or(0);
    let share_line = |a: &PlannedChange, b: &PlannedChange| {
        a.kind == PlannedKind::Variable
            && (a.kind, a.action, &a.detail) == (b.kind, b.action, &b.detail)
    };
    for group in plan.changes.chunk_by(share_line) {
        let PlannedChange { action, kind, detail, gap, .. } = &group[0];
        let [action, kind] = [json!(action), json!(kind)].map(|word| output::text(&word));
        let names = Vec::from_iter(group.iter().map(|change| shown_name(stack, change))).join(", ");
        let gap = if *gap { "; stops first, so expect downtime" } else { "" };
        lines.push(format!("  {action:<6} {kind:<8} {names:<width$}  {detail}{gap}"));
    }

    lines.extend(plan.grants.iter().map(|grant| format!("  add    grant    {grant}")));

    let keeps_all = plan.changes.iter().all(|change| change.action == PlannedAction::Keep);
    if keeps_all && plan.grants.is_empty() {
        lines.push("  nothing changes".to_owned());
    }
    Vec::from_iter(lines.iter().map(|line| one_line(line.trim_end()))).join("\n")
}

/// The manager's plan has full names, such as `shop_web`.
fn shown_name<'c>(stack: &str, change: &'c PlannedChange) -> &'c str {
    match change.kind {
        PlannedKind::Service | PlannedKind::Step | PlannedKind::Volume => {
            short_name(stack, &change.name)
        }
        _ => &change.name,
    }
}

/// Such as `+TOKEN ~web`.
pub(super) fn summary(stack: &str, plan: &DeploymentPlan) -> String {
    let mut changes = Vec::from_iter(plan.changes.iter().filter_map(|change| {
        let sign = match change.action {
            _ if matches!(change.kind, PlannedKind::Source | PlannedKind::Copy) => return None,
            PlannedAction::Add => '+',
            PlannedAction::Change => '~',
            PlannedAction::Remove => '-',
            PlannedAction::Run | PlannedAction::Skip | PlannedAction::Keep => return None,
        };
        Some((change.kind, format!("{sign}{}", shown_name(stack, change))))
    }));
    // A variable is the cause of its services' change.
    changes.sort_by_key(|(kind, _)| *kind != PlannedKind::Variable);

    let mut words = Vec::from_iter(changes.iter().take(SUMMARY_MAX).map(|(_, word)| word.as_str()));
    words.extend((changes.len() > SUMMARY_MAX).then_some("…"));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::PlannedAction::{Add, Change, Keep};
    use super::PlannedKind::{Service, Variable, Volume};
    use super::*;

    #[test]
    fn a_plan_has_a_line_for_each_change_and_one_for_its_variables() {
        let changes = vec![
            PlannedChange { gap: true, ..PlannedChange::new(Change, Service, "shop_db", "image") },
            PlannedChange::new(Add, Variable, "A", ""),
            PlannedChange::new(Add, Variable, "B", ""),
            PlannedChange::new(Keep, Volume, "shop_data", "on a"),
        ];
        let plan = DeploymentPlan {
            files: vec!["compose.yaml".to_owned()],
            changes,
            grants: vec!["host-path=/srv".to_owned()],
            ..Default::default()
        };

        let expected = "plan for shop, from compose.yaml:
  change service  db    image; stops first, so expect downtime
  add    variable A, B
  keep   volume   data  on a
  add    grant    host-path=/srv";
        assert_eq!(describe("shop", &plan), expected);
        assert_eq!(summary("shop", &plan), "+A +B ~db");
    }
}
