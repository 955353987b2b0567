//! Answers that a client sends with its order, so that the manager doesn't have to ask.
//!
//! They only save round trips. A manager still asks for whatever else it needs, so the client needs
//! no rule of Compose to be right. But it must not send a file that a manager wouldn't ask for.

use std::collections::BTreeMap;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::local::LocalProject;
use super::{Question, ToManager};
use crate::mentions::{COMPOSE_VARIABLES, referred_variables};

/// In the response that opens a stream, if the manager accepts [`EarlyAnswers`] on it.
pub const EARLY_ANSWERS_HEADER: &str = "x-pontoon-early-answers";
/// The content type of an [`AnsweredOrder`] that is the body of a plain request.
pub const PLAIN_ORDER_TYPE: &str = "application/vnd.pontoon.order+json";

/// A manager asks for a larger file, or for the names in a larger directory.
const EARLY_BYTES_MAX: usize = 256 << 10;
const COMPOSE_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// What a manager reads in a directory with one of the [`COMPOSE_FILES`].
const BESIDE_COMPOSE_FILES: [&str; 5] = [
    ".env",
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];
const DOCKERFILES: [&str; 2] = ["Dockerfile", "dockerfile"];
/// The variables with which a shell chooses other files than the default ones.
const SELECTIONS: [&str; 2] = ["COMPOSE_FILE", "COMPOSE_ENV_FILES"];

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlyAnswers {
    /// Questions with their answers or refusals. A manager skips those that it doesn't know.
    pub(super) files: Vec<(Value, Value)>,
    /// The variables of the shell that are settled. Those that are not set have no value.
    pub(super) variables: BTreeMap<String, Option<String>>,
}

#[derive(Serialize, Deserialize)]
pub struct AnsweredOrder {
    pub order: Value,
    pub answers: EarlyAnswers,
}

/// The response to a plain request. It is null instead if the order needs a stream, which also
/// reports any error.
#[derive(Serialize, Deserialize)]
pub struct PlainResult {
    pub result: Value,
    /// The `x-context` that the client would have had to confirm on a stream.
    pub context: Option<String>,
}

impl EarlyAnswers {
    fn add(&mut self, question: Question, answer: io::Result<Value>) {
        let answer = json!(ToManager::answer(answer));
        if answer.to_string().len() <= EARLY_BYTES_MAX {
            self.files.push((json!(question), answer));
        }
    }
}

impl LocalProject {
    /// Answers the first questions about a project whose order names no files.
    pub fn early_answers(&mut self, directory: &str) -> EarlyAnswers {
        let mut set = self.variables(COMPOSE_VARIABLES.map(str::to_owned).into());
        let has_selection = SELECTIONS.iter().any(|name| set.contains_key(*name));
        let variables = COMPOSE_VARIABLES.map(|name| (name.to_owned(), set.remove(name))).into();
        let mut answers = EarlyAnswers { files: Vec::new(), variables };
        if has_selection {
            return answers;
        }

        if self.read_early(directory, &COMPOSE_FILES, &mut answers) {
            self.read_early(directory, &BESIDE_COMPOSE_FILES, &mut answers);
        } else {
            self.read_early(directory, &DOCKERFILES, &mut answers);
            let names = self.names(directory).map(|names| json!(names));
            answers.add(Question::Names { path: directory.to_owned() }, names);
        }
        answers
    }

    /// Returns whether any of these files exists.
    fn read_early(&mut self, directory: &str, names: &[&str], answers: &mut EarlyAnswers) -> bool {
        let mut has_any = false;
        for name in names {
            let path = format!("{}/{name}", directory.trim_end_matches('/'));
            let content = self.read(&path);
            has_any |= content.is_ok();
            if let Ok(content) = &content
                && content.len() <= EARLY_BYTES_MAX
            {
                // The value of a variable that is set waits until the manager asks for it.
                let mut unset = referred_variables(content);
                unset.retain(|name| !self.environment.contains_key(name));
                answers.variables.extend(unset.into_iter().map(|name| (name, None)));
            }
            answers.add(Question::Read { path }, content.map(|it| STANDARD.encode(it).into()));
        }
        has_any
    }

    /// Takes the result of a plain request.
    ///
    /// # Errors
    /// If the project's `x-context` is meant for another cluster.
    pub fn accept_result(&mut self, plain: PlainResult) -> io::Result<Value> {
        plain.context.map_or(Ok(()), |name| self.check_context(&name))?;
        Ok(plain.result)
    }

    /// Returns the messages for the user that have accumulated since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::{ProjectClient, ProjectScope, order_project};

    const SECRET: &str = "PASSWORD=secret";

    fn project_in(root: &Path, files: &[(&str, &str)], shell: &[&str]) -> (LocalProject, String) {
        for (name, text) in files {
            fs::write(root.join(name), text).unwrap();
        }
        let mut scope = ProjectScope::default();
        let directory = scope.allow_project(root).unwrap();
        let mut project = LocalProject::new(scope);
        project.environment =
            shell.iter().map(|name| ((*name).to_owned(), "value".to_owned())).collect();
        (project, directory)
    }

    fn sends_env_file(files: &[(&str, &str)], shell: &[&str]) -> bool {
        let root = tempfile::tempdir().unwrap();
        let (mut project, directory) = project_in(root.path(), files, shell);
        json!(project.early_answers(&directory)).to_string().contains(&STANDARD.encode(SECRET))
    }

    #[test]
    fn the_env_file_is_only_sent_if_compose_reads_it() {
        let with_compose_file = [("compose.yaml", ""), (".env", SECRET)];
        assert!(sends_env_file(&with_compose_file, &[]));
        assert!(!sends_env_file(&with_compose_file, &["COMPOSE_ENV_FILES"]));
        assert!(!sends_env_file(&[("Dockerfile", ""), (".env", SECRET)], &[]));
    }

    #[test]
    fn no_early_answer_leads_out_of_the_project() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().join("shop");
        fs::create_dir(&root).unwrap();
        std::os::unix::fs::symlink("../secret", root.join(".env")).unwrap();
        let files = [("compose.yaml", ""), ("../secret", SECRET)];
        let (mut project, directory) = project_in(&root, &files, &[]);

        let sent = json!(project.early_answers(&directory)).to_string();
        assert!(sent.contains("--allow-path") && !sent.contains(&STANDARD.encode(SECRET)));
    }

    #[tokio::test]
    async fn a_manager_asks_only_for_what_it_lacks() {
        let root = tempfile::tempdir().unwrap();
        let files = [("compose.yaml", "a: $SET $UNSET")];
        let (mut project, directory) = project_in(root.path(), &files, &["SET"]);
        let path = Path::new(&directory).join("compose.yaml");
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();

        let absent = ProjectClient::absent(project.early_answers(&directory));
        assert_eq!(absent.read(&path).unwrap(), b"a: $SET $UNSET");
        assert!(absent.variables(names(&["UNSET", "COMPOSE_FILE"])).await.unwrap().is_empty());
        absent.confirm_context("prod".to_owned()).await.unwrap();
        assert_eq!(absent.plain_result(Value::Null).context.as_deref(), Some("prod"));
        absent.variables(names(&["SET"])).await.unwrap_err();

        let (ours, theirs) = tokio::io::duplex(64);
        let manager = async {
            let (client, order) = ProjectClient::accept(Box::new(theirs)).await.unwrap();
            client.read(&path).unwrap();
            let values = client.variables(names(&["SET", "UNSET"])).await.unwrap();
            client.finish(Ok(json!([order, values]))).await;
        };
        let answers = Some(project.early_answers(&directory));
        let order = json!("deploy");
        let mut report = drop;
        let ordering = order_project(Box::new(ours), &order, answers, &mut project, &mut report);
        let (result, ()) = tokio::join!(ordering, manager);
        assert_eq!(result, Ok(json!(["deploy", {"SET": "value"}])));
    }
}
