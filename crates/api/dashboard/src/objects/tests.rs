//! Tests of the conversion of pasted texts.

use super::*;

fn paste(text: &str) -> Result<Converted, Status> {
    let pasted = json!({"text": text, "namespace": "team", "project": "shop"});
    convert(&ResourceRegistry::default(), pasted.to_string().as_bytes())
}

fn paths(converted: &Converted) -> Vec<&str> {
    converted.objects.iter().map(|placed| placed.path.as_str()).collect()
}

#[test]
fn manifests_become_objects_with_namespaces_first() {
    let text = "---\n# nothing\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: a, uid: u}\n\
        spec: {command: [sleep, infinity], mode: 0644, text: '0644'}\n---\n\
        {\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [\n\
         {\"apiVersion\": \"apps/v1\", \"kind\": \"Deployment\",\n\
          \"metadata\": {\"name\": \"b?\", \"namespace\": \"own\"}}]}\n---\n\
        apiVersion: v1\nkind: NamespaceList\nitems: [{metadata: {name: own}}]\n";
    let converted = paste(text).unwrap();
    let expected = [
        "/api/v1/namespaces/own",
        "/api/v1/namespaces/team/pods/a",
        "/apis/apps/v1/namespaces/own/deployments/b%3F",
    ];
    assert_eq!((converted.format, paths(&converted)), ("manifest", expected.to_vec()));
    let pod = &converted.objects[1].object;
    assert_eq!(pod["metadata"], json!({"name": "a", "namespace": "team"}));
    assert_eq!(pod["spec"], json!({"command": ["sleep", "infinity"], "mode": 420, "text": "0644"}));
}

#[test]
fn errors_name_the_line() {
    let first = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n---\n";
    for (second, why) in [
        ("a: b: c", ""),
        ("just words", "an object needs `apiVersion`"),
        ("{apiVersion: v1, kind: Pod}", "the Pod needs `metadata.name`"),
        ("{apiVersion: v1, kind: Pod, metadata: {name: ..}}", "the name of the Pod"),
        ("{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: a/b}}", "the namespace of"),
        ("{apiVersion: a/v1, kind: Widget}", "this cluster has no kind Widget"),
        ("{apiVersion: extensions/v1beta1, kind: Ingress}", "Ingress is served in networking"),
        ("{apiVersion: v1, kind: List, items: [1]}", "items[0]: an object needs"),
    ] {
        let message = paste(&format!("{first}{second}\n")).unwrap_err().message;
        assert!(message.starts_with(&format!("line 5: {why}")), "{second}: {message}");
    }
}

#[test]
fn a_compose_file_becomes_the_objects_of_its_stack() {
    let text = "services:\n  base: {image: 'web:${TAG:-1}', volumes: ['/srv:/srv']}\n  \
        web:\n    extends: base\n    environment: [PRICE=$$1]\n    configs: [page]\n    \
        deploy: {labels: {pontoon.io/autoscale: 'max=3,cpu=200m'}}\n\
        configs: {page: {content: hello}}\n";
    let converted = paste(text).unwrap();
    assert_eq!(converted.format, "compose");
    assert!(paths(&converted).iter().all(|path| path.contains("/namespaces/team/")));
    let web = &converted.objects.last().unwrap().object;
    assert_eq!(web["spec"]["template"]["spec"]["containers"][0]["image"], "web:1");
    assert_eq!(web["metadata"]["annotations"]["pontoon.io/autoscale"], "max=3,cpu=200m");
    assert_eq!(paste(r#"{"services": {"a": {"image": "i"}}}"#).unwrap().format, "compose");
}

#[test]
fn compose_gets_no_file_and_no_variable_of_the_manager() {
    // A file and a variable that this process has.
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    assert!(std::env::var("PATH").is_ok());
    let service = |fields: &str| format!("services:\n  a: {{image: i, {fields}}}\n");
    let section = |line: &str| format!("services: {{a: {{image: i}}}}\n{line}\n");
    for (text, name) in [
        (service("env_file: FILE"), "services.a.env_file"),
        (service("env_file: [{path: .env, required: false}]"), "services.a.env_file"),
        (service("label_file: FILE"), "services.a.label_file"),
        (service("extends: {file: FILE, service: b}"), "services.a.extends.file"),
        (service("command: 'echo ${PATH}'"), "the value of PATH"),
        (service("command: echo $PATH"), "the value of PATH"),
        (service("environment: [PATH]"), "give PATH a value"),
        (service("volumes: ['./data:/data']"), "./data"),
        (service("volumes: ['~/.ssh:/data']"), "~/.ssh"),
        (service("volumes: [{type: bind, source: data, target: /data}]"), "instead of data"),
        (section("volumes: {v: {driver_opts: {o: bind, type: none, device: ../up}}}"), "../up"),
        (section("include: [FILE]"), "include"),
        (section("secrets: {s: {file: FILE}}"), "secrets.s.file"),
        (section("secrets: {s: {environment: PATH}}"), "secrets.s.environment"),
        (section("configs: {c: {file: FILE}}"), "configs.c.file"),
        (section("configs: {c: {<<: {file: FILE}}}"), "configs.c.file"),
    ] {
        let message = paste(&text.replace("FILE", file)).unwrap_err().message;
        let is_named = message.contains(name) && message.contains("can't read other files");
        assert!(message.starts_with("compose.yaml:2: ") && is_named, "{text}: {message}");
    }
    let defaulted = paste(&service("environment: {A: '${PATH:-unset}'}")).unwrap();
    assert!(json!(defaulted).to_string().contains(r#""value":"unset""#));
}

#[test]
fn a_compose_file_gets_the_pasted_variables() {
    let text = "name: a\nservices:\n  a: {image: 'web:${TAG:?set it}', environment: [KEY]}\n";
    let with = |variables: &str| {
        let converted = convert(
            &ResourceRegistry::default(),
            json!({"text": text, "variables": variables}).to_string().as_bytes(),
        );
        converted.map(|all| json!(all).to_string()).map_err(|status| status.message)
    };
    let objects = with("# a comment\nTAG=7\nKEY='pa$word'\n").unwrap();
    assert!(objects.contains(r#""web:7""#) && objects.contains(r#""pa$word""#), "{objects}");
    let growing = format!("A={}\n{}", "a".repeat(1000), "A=$A$A\n".repeat(30));
    for (variables, why) in [
        ("KEY=1", "the variable TAG is not set: set it"),
        ("TAG=7", "give KEY a value"),
        ("TAG=7\nnot a name", "the variables, line 2: "),
        ("TAG=7\nKEY=$PATH", "the variables use $PATH, which is not set"),
        ("#".repeat(65 << 10).as_str(), "the variables have more than"),
        (growing.as_str(), "the variables, line "),
    ] {
        let message = with(variables).unwrap_err();
        assert!(message.contains(why), "{message}");
    }
}

#[test]
fn sizes_and_aliases_are_bounded() {
    assert_eq!(paste(&"#".repeat(TEXT_BYTES_MAX + 1)).unwrap_err().code, 413);
    let pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: a}}\n";
    assert_eq!(paste(&pod.repeat(OBJECTS_MAX + 1)).unwrap_err().code, 413);
    let uses = |level: usize| format!("*a{level},").repeat(10);
    for head in ["services: {a: {image: i}}", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}"] {
        let nested = |first: &str, levels: usize| {
            let more = (1..=levels).map(|at| format!("x-{at}: &a{at} [{}]\n", uses(at - 1)));
            paste(&format!("{head}\nx-0: &a0 {first}\n{}", more.collect::<String>()))
        };
        assert!(nested("a", 2).is_ok(), "{head}");
        assert!(nested("a", 9).is_err(), "{head}");
        assert!(nested(&"a".repeat(100_000), 2).is_err(), "{head}");
    }
}
