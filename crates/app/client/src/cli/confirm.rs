//! `--dry-run` and `--yes`, and the only code that asks the user a yes-or-no question.

use std::io::{self, IsTerminal, Write};

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::json;

use super::OutputFormat;
use crate::command::checkout::is_ci;
use crate::output;

// The options of every destructive command. clap would show a doc comment as the help.
#[derive(Args, Clone, Copy, Debug, Default)]
#[group(id = Confirm::GROUP)]
pub struct Confirm {
    /// Show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// What a command is about to do.
#[derive(Clone, Debug)]
pub struct Question {
    effect: String,
    is_permanent: bool,
    is_target_implied: bool,
}

impl Question {
    /// A change that the user can undo, so a script doesn't need `--yes`. The effect is a whole
    /// sentence that names the target, such as "This removes stack shop."
    pub fn undoable(effect: impl Into<String>) -> Self {
        Self { effect: effect.into(), is_permanent: false, is_target_implied: false }
    }

    /// A change that can't be undone, so a script needs `--yes`.
    pub fn permanent(effect: impl Into<String>) -> Self {
        Self { is_permanent: true, ..Self::undoable(effect) }
    }

    /// If the target came from the current directory alone, a script must name it or add `--yes`.
    #[must_use]
    pub fn implied(self, is_target_implied: bool) -> Self {
        Self { is_target_implied, ..self }
    }
}

/// Whether the command goes on. A refusal is an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a dry run must stop here"]
pub enum Decision {
    Proceed,
    DryRun,
}

impl Decision {
    #[must_use]
    pub fn is_dry_run(self) -> bool {
        self == Self::DryRun
    }
}

/// Who runs the command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Person,
    /// Some CI services give their jobs a terminal, which nobody watches.
    CiTerminal,
    Script,
}

impl Caller {
    fn current() -> Self {
        match (Confirm::can_ask(), is_ci()) {
            (true, false) => Self::Person,
            (true, true) => Self::CiTerminal,
            (false, _) => Self::Script,
        }
    }
}

impl Confirm {
    /// The ID of the clap group.
    pub const GROUP: &str = "Confirm";

    /// Prints the effect, and gets the user's consent. Call this after the command's checks, and
    /// before its first change. In a dry run, the effect is the command's result.
    ///
    /// # Errors
    /// When the user declines, or a script lacks `--yes`.
    pub fn ask(self, format: OutputFormat, question: &Question) -> anyhow::Result<Decision> {
        let effect = &question.effect;
        if self.dry_run {
            let result = json!({"dryRun": true, "message": effect});
            output::print_result(format, &result, &format!("{effect}\nDry run: nothing changed."))?;
            return Ok(Decision::DryRun);
        }

        let needs_answer = self.needs_answer(question, Caller::current())?;
        effect.lines().for_each(output::note);
        if needs_answer {
            Self::require("Continue?")?;
        }
        Ok(Decision::Proceed)
    }

    fn needs_answer(self, question: &Question, caller: Caller) -> anyhow::Result<bool> {
        let Question { effect, is_permanent, is_target_implied } = question;
        match caller {
            _ if self.yes => Ok(false),
            Caller::Person => Ok(true),
            Caller::CiTerminal => Ok(*is_permanent || *is_target_implied),
            Caller::Script if *is_permanent => {
                bail!("{effect}\nNothing has changed. To continue, add --yes.")
            }
            Caller::Script if *is_target_implied => bail!(
                "{effect}\nNothing has changed, because the stack came from the current \
                 directory. To continue, name it with --stack, or add --yes."
            ),
            Caller::Script => Ok(false),
        }
    }

    /// Whether someone will read the effect before anything changes. Otherwise a command can skip
    /// the requests that only check what the change itself checks again.
    #[must_use]
    pub fn wants_checks(self) -> bool {
        self.dry_run || (!self.yes && Self::can_ask())
    }

    /// Whether there is a terminal to ask on.
    #[must_use]
    pub fn can_ask() -> bool {
        io::stdin().is_terminal() && io::stderr().is_terminal()
    }

    /// Asks a question whose default is no, for a command that has printed its own plan.
    ///
    /// # Errors
    /// Unless the answer is yes.
    pub fn require(question: &str) -> anyhow::Result<()> {
        ensure!(prompt(question, false)?, "canceled; nothing has changed");
        Ok(())
    }

    /// Offers an optional, harmless step. The default is yes.
    ///
    /// # Errors
    /// When the terminal fails.
    pub fn offer(question: &str) -> io::Result<bool> {
        prompt(question, true)
    }
}

/// Without a terminal, and at the end of the input, the answer is no.
fn prompt(question: &str, default: bool) -> io::Result<bool> {
    if !Confirm::can_ask() {
        return Ok(false);
    }

    output::summary::print_warnings();
    let choices = if default { "[Y/n]" } else { "[y/N]" };
    write!(io::stderr(), "{} {choices} ", output::one_line(question))?;
    let mut answer = String::new();
    let has_answer = io::stdin().read_line(&mut answer)? > 0;
    Ok(match answer.trim().to_ascii_lowercase().as_str() {
        "" => has_answer && default,
        answer => answer == "y" || answer == "yes",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_needs_yes_only_for_a_permanent_change_or_an_implied_target() {
        let undoable = Question::undoable("This removes stack shop.");
        let implied = undoable.clone().implied(true);
        let permanent = Question::permanent("This erases volume data.");

        // `None` is a refusal.
        for (question, expected) in [
            (undoable, [Some(true), Some(false), Some(false)]),
            (implied, [Some(true), Some(true), None]),
            (permanent, [Some(true), Some(true), None]),
        ] {
            let asks = |yes| {
                let confirm = Confirm { dry_run: false, yes };
                [Caller::Person, Caller::CiTerminal, Caller::Script]
                    .map(|caller| confirm.needs_answer(&question, caller).ok())
            };
            assert_eq!(asks(false), expected, "{question:?}");
            assert_eq!(asks(true), [Some(false); 3], "{question:?}");
        }
    }

    #[test]
    fn a_dry_run_stops_even_with_yes() {
        let confirm = Confirm { dry_run: true, yes: true };
        let decision = confirm.ask(OutputFormat::Json, &Question::permanent("This erases data."));
        assert_eq!(decision.unwrap(), Decision::DryRun);
    }
}
