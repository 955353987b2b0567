//! The order in which options, variables, the project and files count.

use super::*;
use crate::client::contexts::tests::add;

/// Three files, each with a context `shared` and a current one. The file names their servers.
fn sources(directory: &Path) -> ClusterSources {
    let file = |name: &str| {
        let path = directory.join(name);
        add(&path, "shared", &format!("{name}-shared"));
        add(&path, name, name);
        path
    };
    ClusterSources {
        owns_node: false,
        names_daemon: false,
        listed: Some(vec![file("listed")]),
        own: Some(file("own")),
        of_kubectl: Some(file("kubectl")),
    }
}

fn chosen(sources: &ClusterSources, choice: &ClusterChoice) -> String {
    match sources.choose(choice) {
        Ok(Some(context)) => context.server.replace("https://", ""),
        Ok(None) => "daemon".to_owned(),
        Err(error) => format!("{error:#}"),
    }
}

#[test]
fn a_login_comes_after_the_variable_and_before_the_file_of_kubectl() {
    let directory = tempfile::tempdir().unwrap();
    let all = sources(directory.path());
    let node = ClusterSources { owns_node: true, ..all.clone() };
    let mistyped = ClusterSources { listed: Some(Vec::new()), ..all.clone() };
    let laptop = ClusterSources { listed: None, ..all.clone() };
    let logged_out = ClusterSources { own: None, ..laptop.clone() };

    for (sources, context, expected) in [
        (&node, None, "daemon"),
        (&node, Some("own"), "own"),
        (&all, None, "listed"),
        (&all, Some("shared"), "listed-shared"),
        (&all, Some("kubectl"), "context \"kubectl\" not found; see `pontoon context ls`"),
        (&mistyped, None, "daemon"),
        (&laptop, None, "own"),
        (&laptop, Some("shared"), "own-shared"),
        (&laptop, Some("kubectl"), "kubectl"),
        (&ClusterSources { names_daemon: true, ..laptop.clone() }, None, "daemon"),
        (&logged_out, None, "kubectl"),
    ] {
        let choice = ClusterChoice { context: context.map(str::to_owned), ..Default::default() };
        assert_eq!(chosen(sources, &choice), expected);
    }

    let file = ClusterChoice { kubeconfig: all.of_kubectl, ..Default::default() };
    assert_eq!(chosen(&node, &file), "kubectl");
    assert!(node.choose(&file).unwrap().unwrap().login.is_none());
}

#[test]
fn only_options_override_a_pin() {
    let directory = tempfile::tempdir().unwrap();
    let all = sources(directory.path());
    let choice = ClusterChoice { project: Some(directory.path().into()), ..Default::default() };
    let pin = |file: &str, name: &str| {
        std::fs::write(directory.path().join(file), format!("x-context: {name}")).unwrap();
    };

    pin("compose.yaml", "own");
    assert_eq!(chosen(&all, &choice), "own");
    let named = ClusterChoice { context: Some("listed".to_owned()), ..choice.clone() };
    assert_eq!(chosen(&all, &named), "listed");

    pin("compose.override.yaml", "unknown");
    assert!(chosen(&all, &choice).contains("--name unknown"));
    assert_eq!(chosen(&ClusterSources { own: None, ..all }, &choice), "listed");
}

#[test]
fn removing_the_current_context_leads_to_no_other_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let laptop = ClusterSources { listed: None, ..sources(directory.path()) };
    let remove = |contexts: &mut Contexts| {
        contexts.remove("own");
        Ok(())
    };
    Contexts::change(laptop.own.as_ref().unwrap(), remove).unwrap();

    assert!(chosen(&laptop, &ClusterChoice::default()).contains("pontoon context use"));
}

#[test]
fn a_reported_pin_must_lead_to_the_chosen_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let laptop = ClusterSources { listed: None, ..sources(directory.path()) };
    let choice = ClusterChoice { project: Some(directory.path().into()), ..Default::default() };
    let error = |pin| laptop.check_pin(&choice, Some("own"), pin).unwrap_err().to_string();

    laptop.check_pin(&choice, Some("own"), "own").unwrap();
    assert!(error("shared").ends_with("`--context shared`"));
    assert!(error("unknown").contains("--name unknown"));

    let named = ClusterChoice { context: Some("own".to_owned()), ..choice.clone() };
    laptop.check_pin(&named, Some("own"), "shared").unwrap();
    let node = ClusterSources { owns_node: true, ..laptop.clone() };
    assert!(node.check_pin(&choice, None, "own").is_err());

    // The loaded files have no pin, but the default file has one.
    laptop.check_pin(&choice, Some("own"), "").unwrap();
    for (pin, is_accepted) in [("own", true), ("shared", false)] {
        std::fs::write(directory.path().join("compose.yaml"), format!("x-context: {pin}")).unwrap();
        assert_eq!(laptop.check_pin(&choice, Some(pin), "").is_ok(), is_accepted);
        laptop.check_pin(&named, Some("own"), "").unwrap();
    }
}
