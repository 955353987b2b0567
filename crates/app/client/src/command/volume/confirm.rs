//! Confirms a destructive `volume` or `backup` command, with a manager's preview of its request.

use anyhow::{bail, ensure};
use pontoon_admin_types::cluster::administration::ADMINISTRATOR_PATH;
use pontoon_admin_types::data::volumes::Preview;
use serde::Serialize;

use super::choice::{ChosenVolume, Origin, Parameters};
use crate::cli::{Confirm, Decision, OutputFormat, Question};
use crate::client::{DaemonClient, is_not_found, is_refusal};

/// What a command needs to ask its question.
#[derive(Clone, Copy)]
pub(in crate::command) struct Consent {
    pub confirm: Confirm,
    pub output: OutputFormat,
}

impl Consent {
    /// Confirms a request about one volume. `outline` is for a manager without previews.
    pub(super) async fn for_volume(
        self,
        volume: &ChosenVolume<'_>,
        (action, parameters): (&str, &Parameters<'_>),
        outline: Preview,
    ) -> anyhow::Result<Decision> {
        let path = volume.path(&format!("{action}/preview"), parameters);
        let preview = self.fetch(volume.client, &path, &(), outline).await?;
        self.ask(&preview, volume.origin)
    }

    /// Confirms a request about the whole cluster.
    pub(in crate::command) async fn for_cluster(
        self,
        client: &DaemonClient,
        (path, body): (&str, &impl Serialize),
        outline: Preview,
    ) -> anyhow::Result<Decision> {
        let preview = self.fetch(client, &format!("{path}/preview"), body, outline).await?;
        self.ask(&preview, Origin::CommandLine)
    }

    pub(super) async fn fetch(
        self,
        client: &DaemonClient,
        path: &str,
        body: &impl Serialize,
        outline: Preview,
    ) -> anyhow::Result<Preview> {
        let error = match client.post_as::<Preview>(path, body).await {
            Ok(preview) => return Ok(preview.known),
            Err(error) => error,
        };

        let is_old = (is_not_found(&error) || is_refusal(&error))
            && client.get(ADMINISTRATOR_PATH).await.is_err_and(|error| is_not_found(&error));
        if !is_old {
            return Err(error);
        }
        ensure!(
            !self.confirm.dry_run,
            "the manager is too old for --dry-run, so nothing has changed; upgrade the cluster"
        );
        Ok(outline)
    }

    pub(super) fn ask(self, preview: &Preview, origin: Origin) -> anyhow::Result<Decision> {
        let Confirm { dry_run, yes } = self.confirm;
        let effect = effect(preview);
        if origin == Origin::OnlyMatch && !(dry_run || yes || Confirm::can_ask()) {
            bail!(
                "{effect}\nNothing has changed, because the command names no stack. To continue, \
                 add --stack NAME or --yes."
            );
        }

        let question = if preview.permanent {
            Question::permanent(effect)
        } else {
            Question::undoable(effect)
        };
        self.confirm.ask(self.output, &question.implied(origin != Origin::CommandLine))
    }
}

/// A change that can be undone, as in `outline("deletes the volume data")`.
pub(in crate::command) fn outline(action: impl Into<String>) -> Preview {
    Preview { action: action.into(), ..Preview::default() }
}

fn effect(Preview { action, warning, .. }: &Preview) -> String {
    // A list gets no period.
    let end = if action.contains('\n') { "" } else { "." };
    let warning = warning.as_ref().map(|warning| format!("\nNote: {warning}."));
    format!("This {action}{end}{}", warning.unwrap_or_default())
}
