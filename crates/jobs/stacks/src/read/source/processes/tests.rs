//! Which processes a stack gets.

use pontoon_stack_types::{ProjectOrigin, ServiceImage};

use super::*;

const FULL: &str = "web: serve\nrelease: migrate\nworker: work\nconsole: irb";
const GENERATED: Option<&str> = Some("FROM node");

#[derive(Default)]
struct Case {
    settings: AppSettings,
    earlier: StackVersion,
    is_serving: bool,
}

impl Case {
    fn after(processes: Option<AppProcesses>) -> Self {
        let mut case = Self::default();
        let build = ServiceImage { processes, ..ServiceImage::default() };
        case.earlier.builds.insert(APP_SERVICE.to_owned(), build);
        case
    }

    fn resolve(&self, text: &str, generated: Option<&str>) -> (Option<AppProcesses>, String) {
        let choice = ProcessChoice {
            procfile: Procfile::parse(text),
            stack: &StackName::new("default", "shop"),
            settings: &self.settings,
            earlier: &self.earlier,
            is_serving: self.is_serving,
            is_from_git: false,
        };
        let mut warnings = Vec::new();
        let processes = choice.resolve(generated, &mut warnings).unwrap();
        (processes, warnings.join("\n"))
    }
}

#[test]
fn a_new_stack_starts_its_workers_and_explains_other_lines_once() {
    let (processes, warnings) = Case::default().resolve(FULL, GENERATED);
    let first = processes.clone().unwrap();
    assert_eq!(first.release, "migrate");
    assert_eq!((first.services["worker"].replicas, first.services["console"].replicas), (1, 0));
    assert!(warnings.contains("pontoon scale console=1 --stack shop"), "{warnings}");

    assert_eq!(Case::after(processes.clone()).resolve(FULL, GENERATED), (processes, String::new()));
}

#[test]
fn an_existing_stack_or_an_own_dockerfile_needs_the_option() {
    let mut without_builds = Case::default();
    without_builds.earlier.origin = Some(ProjectOrigin::default());
    for (mut case, generated) in
        [(Case::after(None), GENERATED), (without_builds, GENERATED), (Case::default(), None)]
    {
        let (processes, hint) = case.resolve(FULL, generated);
        assert_eq!(processes, None);
        assert!(hint.contains("`pontoon deploy --procfile`") && !hint.contains('\n'), "{hint}");
        assert_eq!(case.resolve("web: serve", generated), (None, String::new()));

        case.settings.procfile = Some(false);
        assert_eq!(case.resolve(FULL, generated), (None, String::new()));
        case.settings.procfile = Some(true);
        assert!(case.resolve(FULL, generated).0.unwrap().has_commands());
    }
}

#[test]
fn later_builds_follow_the_procfile() {
    let (without_file, _) = Case::default().resolve("", GENERATED);
    let (added, _) =
        Case::after(without_file).resolve("web: a\nmail: sidekiq\nclock: b", GENERATED);
    let (edited, _) = Case::after(added).resolve("web: a\nmail: bin/mail", GENERATED);

    let mail = AppProcess { command: "bin/mail".to_owned(), replicas: 1 };
    assert_eq!(edited.unwrap().services, [("mail".to_owned(), mail)].into());
}

#[test]
fn the_web_service_is_omitted_only_if_nothing_needs_it() {
    let omits = |case: &Case, text| case.resolve(text, GENERATED).0.unwrap().omits_web;
    let mut case = Case::default();
    assert!(omits(&case, "worker: bot"));
    assert!(!omits(&case, "release: migrate\nconsole: irb"));

    case.is_serving = true;
    assert!(!omits(&case, "worker: bot"));
    case.is_serving = false;
    case.settings.hosts.push("shop.test".to_owned());
    assert!(!omits(&case, "worker: bot"));
}
