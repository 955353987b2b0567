//! Tests of parsing and planning.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::json;

use crate::expand::Variables;
use crate::*;

const BASE: &str = r#"{"architecture":"amd64","os":"linux","config":{"Env":["PATH=/bin","A=1"],
    "Cmd":["sh"],"Labels":null,"WorkingDir":"/srv"}}"#;
const TRIGGERED: &str = r#"{"config":{"OnBuild":["COPY . /app","ENV B=$A"],"Env":["A=2"]}}"#;

fn options(arguments: &[(&str, &str)]) -> PlanOptions {
    let arguments = arguments.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    PlanOptions {
        arguments: arguments.collect(),
        architecture: "amd64".into(),
        ..Default::default()
    }
}

fn try_plan(text: &str, options: &PlanOptions) -> Result<Plan, PlanError> {
    let image =
        |name: &str, text: &str| (name.into(), ImageDocument::parse(text.as_bytes()).unwrap());
    let images = BTreeMap::from([image("base", BASE), image("triggered", TRIGGERED)]);
    plan(&Dockerfile::parse(text).map_err(PlanError::Invalid)?, options, &images)
}

fn planned(body: &str) -> Plan {
    try_plan(&format!("FROM base\n{body}"), &options(&[])).unwrap()
}

fn last_action(plan: &Plan) -> Action {
    plan.stages.last().unwrap().steps.last().unwrap().action.clone().unwrap()
}

fn run(body: &str) -> Run {
    let Action::Run(run) = last_action(&planned(body)) else { unreachable!() };
    run
}

fn copy(body: &str) -> CopyFiles {
    let Action::Copy(copy) = last_action(&planned(body)) else { unreachable!() };
    copy
}

#[test]
fn variables_are_expanded_as_by_a_shell() {
    let mut variables = Variables::default();
    variables.set_all(&["V=a.b.c".into(), "E=".into(), "S=x y".into()]);
    for (word, expanded) in [
        ("$V-${V}_$NONE.", "a.b.c-a.b.c_."),
        (r#"'$V' "$S" \$V "\a\$" $ 5$"#, r"$V x y $V \a$ $ 5$"),
        ("${E:-d}${E-d}${NONE-${V}}", "da.b.c"),
        ("${E:+a}${E+b}${NONE+c}", "b"),
        ("${V#*.} ${V##*.} ${V%.*} ${V%%.*} ${V#x}", "b.c c a.b a a.b.c"),
        (r"${V/./-} ${V//./$E} ${V/b*/\}}", r"a-b.c abc a.\}"),
        ("$1a$$", "a"),
    ] {
        assert_eq!(variables.expand(word, '\\').as_deref(), Ok(expanded), "{word}");
    }
    assert_eq!(variables.expand("${E:?set it}", '\\'), Err("E: set it".into()));
    assert_eq!(variables.expand_text("'$V' \\$V").unwrap(), "'a.b.c' $V");
}

#[test]
fn lines_are_joined_as_people_save_them() {
    let text = "\u{feff}# syntax=docker/dockerfile:1.7\r\n\r\nfrom base\r\n  RUN a \\ \r\n# note\r\n\r\n  b\\\r\nc # d";
    let Action::Run(run) = last_action(&try_plan(text, &options(&[])).unwrap()) else {
        unreachable!()
    };
    assert_eq!(run.command, ["/bin/sh", "-c", "a   bc # d"]);

    let text = "# escape=`\nFROM base\nENV A=c:\\x `\n B=`$A";
    assert_eq!(
        try_plan(text, &options(&[])).unwrap().document.config.env[1..],
        ["A=c:\\x", "B=$A"]
    );
}

#[test]
fn instructions_set_the_configuration() {
    let plan = planned(
        r#"ENV A="b c" B=$A
ENV C  two words
LABEL "a b"=$B c=
EXPOSE 80 53/UDP 8080:90-91
VOLUME ["/data", "/$B"]
WORKDIR app
USER $B:2
STOPSIGNAL SIGINT
SHELL ["/bin/bash", "-ec"]
ENTRYPOINT serve $A
HEALTHCHECK --interval=1m30s --retries=2 CMD ["check"]
ONBUILD RUN make"#,
    );

    let expected = json!({
        "User": "1:2", "WorkingDir": "/srv/app", "StopSignal": "SIGINT", "OnBuild": ["RUN make"],
        "Env": ["PATH=/bin", "A=b c", "B=1", "C=two words"], "Labels": {"a b": "1", "c": ""},
        "ExposedPorts": {"80/tcp": {}, "53/udp": {}, "90/tcp": {}, "91/tcp": {}},
        "Volumes": {"/data": {}, "/1": {}}, "Shell": ["/bin/bash", "-ec"],
        "Entrypoint": ["/bin/bash", "-ec", "serve $A"],
        "Healthcheck": {"Test": ["CMD", "check"], "Interval": 90_000_000_000_u64, "Retries": 2},
    });
    assert_eq!(json!(plan.document.config), expected);
    assert_eq!(planned("CMD [\"own\"]\nENTRYPOINT [\"e\"]").document.config.cmd, ["own"]);
}

#[test]
fn arguments_are_declared_for_each_stage() {
    let text = "ARG IMAGE=base V=global\nARG HIDDEN=x\nFROM $IMAGE AS a\nARG V TARGETARCH GIVEN=no UNSET\n\
                ENV GIVEN=${GIVEN}!\nFROM a\nRUN x";
    let plan = try_plan(text, &options(&[("GIVEN", "yes"), ("HTTP_PROXY", "p")])).unwrap();

    let Action::Run(run) = last_action(&plan) else { unreachable!() };
    assert_eq!(run.env, ["PATH=/bin", "A=1", "V=global", "TARGETARCH=amd64", "GIVEN=yes!"]);
    assert_eq!(plan.document.config.env, ["PATH=/bin", "A=1", "GIVEN=yes!"]);
    assert_eq!(plan.proxy_variables, ["http_proxy=p", "HTTP_PROXY=p"]);
    let history = plan.stages[1].steps[1].history.as_deref();
    assert_eq!(history, Some("RUN |4 V=global TARGETARCH=amd64 GIVEN=yes! UNSET /bin/sh -c x"));
}

#[test]
fn only_the_stages_of_the_target_are_planned() {
    let text = "FROM missing AS unused\nFROM base AS Build\nFROM scratch AS last\nCOPY --from=1 a b\n\
                RUN --mount=from=build,target=/m --mount=src=go.*,dst=x x\nFROM unused";
    let mut options = PlanOptions { target: Some("LAST".into()), ..options(&[]) };
    let plan = try_plan(text, &options).unwrap();
    assert_eq!(plan.stages.iter().map(|stage| &stage.name).collect::<Vec<_>>(), ["build", "last"]);
    assert_eq!(plan.contexts(), BTreeMap::from([(String::new(), ["go.*".to_owned()].into())]));

    options.target = None;
    let needed = PlanError::NeedsImage { name: "missing".into(), line: 1 };
    assert_eq!(try_plan(text, &options).unwrap_err(), needed);
    options.contexts.insert("unused".into(), NamedContext::Directory("files".into()));
    assert_eq!(try_plan(text, &options).unwrap().stages[0].base, Source::Context("files".into()));
}

#[test]
fn triggers_run_once() {
    let plan = try_plan("FROM triggered AS a\nFROM a", &options(&[])).unwrap();
    let texts: Vec<_> =
        plan.stages.iter().flat_map(|stage| &stage.steps).map(|s| &s.text).collect();
    assert_eq!(texts, ["FROM triggered AS a", "ONBUILD COPY . /app", "ONBUILD ENV B=$A", "FROM a"]);
    assert!(plan.document.config.env.contains(&"B=2".to_owned()));
    assert!(plan.document.config.on_build.is_empty());
}

#[test]
fn heredocs_are_commands_scripts_or_files() {
    assert_eq!(run("RUN <<-E\n\ta $A\n\t# b\n\tE").command[2], "a $A\n# b\n");
    assert_eq!(
        run("RUN cat <<A >x && cat << 'B'\n1\nA\n2\nB").command[2],
        "cat <<A >x && cat << 'B'\n1\nA\n2\nB"
    );
    assert_eq!(run("RUN echo '<<A' \"a <<B\" <<<c").command[2], "echo '<<A' \"a <<B\" <<<c");
    assert_eq!(run("RUN <<E\n#!/bin/awk\nE").script.as_deref(), Some("#!/bin/awk\n"));

    let text =
        |name: &str, content: &str| CopySource::Text { name: name.into(), content: content.into() };
    let copied = copy("COPY <<a <<\"b\" etc/\n'$A'\na\n$A\nb");
    assert_eq!(copied.sources, [text("a", "'1'\n"), text("b", "$A\n")]);
    assert_eq!((copied.destination.as_str(), copied.is_into_directory), ("/srv/etc", true));
}

#[test]
fn sources_stay_in_their_context() {
    let path = |pattern: &str, included: Option<&str>, unpacks| CopySource::Path {
        pattern: pattern.into(),
        included: included.map(Into::into),
        unpacks,
    };
    assert_eq!(copy("ADD ../../etc/passwd /").sources, [path("etc/passwd", None, true)]);
    assert_eq!(copy(r#"COPY ["a b", "."]"#).sources, [path("a b", None, false)]);
    let expected = [path("x", Some("y/*.c"), false), path("", Some("z"), false)];
    assert_eq!(copy("COPY --parents ./x/./y/*.c z /").sources, expected);

    let CopySource::Url { name, unpacks, .. } =
        &copy("ADD https://a.test/b/c.tgz?d=/e /").sources[0]
    else {
        unreachable!()
    };
    assert_eq!((name.as_str(), *unpacks), ("c.tgz", false));
}

#[test]
fn mounts_have_defaults() {
    let mounts = run("RUN --mount=type=cache,target=c,uid=$A --mount=type=secret,id=a/key \
                      --mount=type=secret,id=b,env=B,required --mount=target=/in,rw x")
    .mounts;
    let summary: Vec<_> =
        mounts.iter().map(|one| (one.target.as_str(), one.is_read_only)).collect();
    assert_eq!(
        summary,
        [("/srv/c", false), ("/run/secrets/key", true), ("", true), ("/in", false)]
    );

    let MountKind::Cache(cache) = &mounts[0].kind else { unreachable!() };
    assert_eq!(
        (cache.id.as_str(), cache.access),
        ("/c", FileAccess { uid: 1, gid: 0, mode: 0o755 })
    );
}

#[test]
fn faults_have_their_line_and_cause() {
    let doubling = format!("FROM base\nENV A=xx\n{}", "ENV A=$A$A\n".repeat(30));
    let nested = format!("FROM base\nUSER {}", "${A:-".repeat(100));
    for (text, line, cause) in [
        ("", 1, "has no FROM"),
        ("RUN x\nFROM base", 1, "RUN must follow a FROM"),
        ("FROM base\n\nRUNN x", 3, "unknown instruction: RUNN"),
        ("F\0R\0O\0M\0", 1, "UTF-16"),
        (
            "# syntax=example.test/other\nFROM base",
            1,
            "frontend example.test/other is not supported",
        ),
        ("FROM --platform=linux/arm64 base", 1, "this node builds for linux/amd64"),
        ("FROM $NONE", 1, "give its ARG a value"),
        ("FROM base\nRUN <<E\nx", 2, "add a line with only E"),
        ("FROM base\nRUN --mount=type=ssh x", 2, "ssh are not supported"),
        ("FROM base\nRUN --security=insecure x", 2, "--security is not supported"),
        ("FROM base\nRUN --mount=type=tmpfs,dst=/a,uid=1 x", 2, "no field uid"),
        ("FROM base\nCOPY --chwon=1 a b", 2, "COPY has no option --chwon"),
        ("FROM base\nCOPY --chmod=888 a b", 2, "--chmod=888 is invalid"),
        (
            "FROM base\nCOPY --from=b a b\nFROM base AS b\nFROM base\nCOPY --from=0 a b",
            2,
            "must be above",
        ),
        ("FROM base\nADD https://a.test/b.git#v1 /", 2, "Git repository"),
        ("FROM base\nCMD [1]", 2, "double quotes"),
        ("FROM base\nEXPOSE 70000", 2, "not a port"),
        (&doubling, 21, "1 MiB"),
        (&nested, 2, "nested"),
    ] {
        let Err(PlanError::Invalid(error)) = try_plan(text, &options(&[])) else {
            unreachable!("{text} is accepted")
        };
        assert!(error.line == line && error.message.contains(cause), "{text:.80}: {error}");
    }
}

#[test]
fn the_last_pattern_of_an_ignore_file_decides() {
    let text = "\u{feff}# all logs\r\n**/*.log\r\n/build/\n!build/keep\n*.md\n! README*.md\ntmp?\n[a-c]x\n";
    let patterns = Patterns::of_ignore_file(text).unwrap();
    for path in ["a.log", "x/y/a.log", "build", "build/a/b", "NOTES.md", "tmp1/x", "bx"] {
        assert!(patterns.matches(path.as_bytes()), "{path}");
    }
    for path in ["build/keep/a", "sub/a.md", "README.md", "tmp", "dx", "x/build", "# all logs"] {
        assert!(!patterns.matches(path.as_bytes()), "{path}");
    }

    let patterns = Patterns::of_ignore_file("*\n!src/app").unwrap();
    assert!(patterns.has_exception_below(b"src") && !patterns.has_exception_below(b"vendor"));
    assert!(Patterns::of_ignore_file("[a").is_err());
}

#[test]
fn modes_change_as_with_chmod() {
    for (change, before, is_directory, after) in [
        ("0644", 0o755, false, 0o644),
        ("+x", 0o640, false, 0o751),
        ("u=rwX,go=rX", 0o600, false, 0o644),
        ("u=rwX,go=rX", 0o600, true, 0o755),
        ("g=u,o-rwx+t,u+s", 0o754, false, 0o5770),
    ] {
        assert_eq!(
            ModeChange::parse(change.into()).unwrap().apply(before, is_directory),
            after,
            "{change}"
        );
    }
}

proptest! {
    #[test]
    fn no_text_panics(
        lines in prop::collection::vec(
            "(FROM|RUN|COPY|ADD|ENV|ARG|EXPOSE|HEALTHCHECK|ONBUILD|WORKDIR) (--(mount|chmod|from)=)?\
             ([ \"'$\\\\{}<=,:/#%*+\\[\\]aAé0-]|<<|\\$\\{A){0,12}",
            1..4,
        ),
    ) {
        if let Err(PlanError::Invalid(error)) = try_plan(&format!("FROM base\n{}", lines.join("\n")), &options(&[])) {
            prop_assert!((1..=lines.len() + 1).contains(&error.line));
        }
    }

    #[test]
    fn an_argument_stays_text(value in "\\PC{0,20}") {
        let plan = try_plan("FROM base\nARG V\nENV E=$V F=\"${V}\"", &options(&[("V", &value)])).unwrap();
        prop_assert_eq!(&plan.document.config.env[2..], [format!("E={value}"), format!("F={value}")]);
    }
}

#[test]
fn a_short_dockerfile_cannot_stand_for_gigabytes() {
    let head = format!("FROM base AS a\nENV A=0123456789abcdef\n{}", "ENV A=$A$A\n".repeat(15));
    for (keyword, item, count) in [
        ("ARG", " A", 600),
        ("VOLUME", " $A", 600),
        ("RUN", " --mount=type=tmpfs,target=/$A", 600),
        ("EXPOSE", " 1-65535", 120),
        ("", "FROM a AS a\nENV B=$A\n", 35),
    ] {
        let end = if keyword == "RUN" { " true" } else { "" };
        let text = format!("{head}{keyword}{}{end}", item.repeat(count));

        let Err(PlanError::Invalid(error)) = try_plan(&text, &options(&[])) else {
            unreachable!("{item} is accepted")
        };
        assert!(error.message.contains("64 MiB"), "{item}: {error}");
    }
}

#[test]
fn stages_are_nested_up_to_a_limit() {
    for stage in ["FROM a AS a\n", "FROM base AS a\nRUN --mount=from=a,dst=/a true\n"] {
        let nested = |depth: usize| {
            try_plan(&format!("FROM base AS a\n{}", stage.repeat(depth - 1)), &options(&[]))
        };
        assert_eq!(nested(40).unwrap().stages.len(), 40);
        assert!(
            matches!(nested(41), Err(PlanError::Invalid(error)) if error.message.contains("40 deep"))
        );
    }
}
