//! Procfiles as people save them.

use super::*;

fn lines(text: &str) -> Vec<String> {
    let procfile = Procfile::parse(text);
    let web = procfile.web.as_deref().map(|command| ("web", command));
    let all = web.into_iter().chain(procfile.commands());
    all.map(|(name, command)| format!("{name}={command}")).collect()
}

#[test]
fn common_spellings_mean_the_same() {
    for text in [
        "web: serve a:b\nworker: work\n",
        "web:serve a:b\r\n\r\nworker:\twork\r\n",
        "web: serve a:b\rworker: work",
        "# start\n  Web : serve a:b\n// worker: old\nWorker: work\nclock:",
        "web serve a:b\nworker work",
        "web: serve \\\n    a:b\nworker: old\nworker: work \\\n",
    ] {
        assert_eq!(lines(text), ["web=serve a:b", "worker=work"], "{text:?}");
        assert!(Procfile::parse(text).invalid_lines.is_empty(), "{text:?}");
    }
}

#[test]
fn names_become_service_names_or_are_reported() {
    assert_eq!(lines("_Mail.Worker: a\nlow_queue: b"), ["low_queue=b", "mail-worker=a"]);

    let text = format!("python app.py\n\nmy worker: a\n--: a\n{}: a\nok: \0", "x".repeat(33));
    let expected = Procfile { invalid_lines: vec![1, 3, 4, 5, 6], ..Procfile::default() };
    assert_eq!(Procfile::parse(&text), expected);
    assert_eq!(Procfile::parse(&"é\n".repeat(100)).invalid_lines.len(), INVALID_LINES_MAX);
}

#[test]
fn processes_and_commands_have_limits() {
    let check = |count: usize, bytes: usize| {
        let line = |number| format!("p{number}: {}\n", "a".repeat(bytes));
        Procfile::parse(&String::from_iter((0..count).map(line))).check_limits()
    };
    assert_eq!(check(PROCESSES_MAX, COMMAND_BYTES_MAX), Ok(()));
    assert_eq!(check(PROCESSES_MAX + 1, 1), Err(ProcfileError::TooManyProcesses));
    assert_eq!(check(1, COMMAND_BYTES_MAX + 1), Err(ProcfileError::LongCommand("p0".to_owned())));
}

#[test]
fn only_known_workers_start_by_themselves() {
    for (name, command, expected) in [
        ("worker", "python bot.py", true),
        ("worker_high", "a", true),
        ("mail-workers-2", "a", true),
        ("celerybeat", "a", true),
        ("urgent", "bundle exec sidekiq -q urgent", true),
        ("tasks", "celery -A shop worker", true),
        ("tasks", "celery -A shop purge", false),
        ("console", "rails console", false),
        ("reset", "rails db:reset", false),
        ("clear-queue", "rake jobs:clear", false),
        ("test_worker", "bundle exec sidekiq", false),
        ("css", "yarn build:css --watch", false),
    ] {
        assert_eq!(is_worker(name, command), expected, "{name}: {command}");
    }
}

#[test]
fn commands_are_adapted_to_generated_images() {
    let python = "FROM python\nENV VIRTUAL_ENV=/opt/venv";
    let go = "FROM debian\nCOPY --from=build /out/app /usr/local/bin/app";
    let bin_names = ["release".to_owned()];
    for (command, dockerfile, expected) in [
        ("uv run a && poetry run b", python, "a && b"),
        ("uv run a", "", "uv run a"),
        ("./bin/shop migrate", go, "/usr/local/bin/app migrate"),
        ("bin/mail", &format!("RUN go build -o bin/mail .\n{go}"), "bin/mail"),
        ("bin/migrate.sh", go, "bin/migrate.sh"),
        ("bin/release", go, "bin/release"),
        ("./bin/release; true", go, "./bin/release; true"),
        ("bin/tasks/seed", go, "bin/tasks/seed"),
        ("bin/jobs", python, "bin/jobs"),
    ] {
        assert_eq!(command_in_image(command, dockerfile, &bin_names).unwrap(), expected);
    }

    assert!(has_runtime(go));
    assert!(!has_runtime(&format!("FROM node AS build\nFROM {}\n", crate::site::IMAGE)));
}
