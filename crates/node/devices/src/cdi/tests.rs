//! Reads specs from files, and applies them.

use pontoon_container::{MountKind, User};
use serde_json::{Value, json};

use super::*;

const GPUS: &str = r#"---
cdiVersion: 0.7.0
kind: nvidia.com/gpu
devices:
  - name: 0
    containerEdits:
      deviceNodes: [{path: /dev/gpu0, hostPath: /dev/zero}]
  - name: "1:0"
    containerEdits:
      additionalGids: [0, 44]
      deviceNodes: [{path: /dev/gpu1, type: c, major: 195, minor: 1, fileMode: 0660, gid: 44}]
containerEdits:
  env: [MODE=a=b]
  hooks: [{hookName: createContainer, path: /bin/sh, args: [sh, -c, "true"], timeout: 3}]
  mounts:
    - {hostPath: /bin/sh, containerPath: /lib/gpu.so, options: [ro, nosuid, rbind, rprivate]}
    - {hostPath: tmpfs, containerPath: /scratch, type: tmpfs, options: [size=2m, mode=700]}
"#;

/// The specs in these files, whose paths begin with one of two directories.
fn specs(files: &[(&str, &str)]) -> Specs {
    let root = tempfile::tempdir().unwrap();
    let directories = ["etc", "run"].map(|name| root.path().join(name));
    directories.iter().for_each(|directory| fs::create_dir(directory).unwrap());
    files.iter().for_each(|(path, text)| fs::write(root.path().join(path), text).unwrap());
    Specs::read(&directories)
}

fn apply(specs: &Specs, names: &[&str]) -> Result<ContainerSpec, String> {
    let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
    let env = vec![("MODE".to_owned(), "own".to_owned())];
    let mut container = ContainerSpec { env, ..ContainerSpec::default() };
    specs.apply(&names, &mut container).map_err(|error| error.to_string())?;
    Ok(container)
}

/// A spec whose device `a.io/b=c` has these edits.
fn with_edits(edits: &Value) -> String {
    let devices = json!([{"name": "c", "containerEdits": edits}, {"name": "plain"}]);
    json!({"cdiVersion": "1.0.0", "kind": "a.io/b", "devices": devices}).to_string()
}

#[test]
fn a_container_gets_the_edits_of_its_devices_and_those_of_their_spec_once() {
    let specs = specs(&[("etc/gpus.yaml", GPUS)]);
    let container = apply(&specs, &["gpu=all", "nvidia.com/gpu=0"]).unwrap();

    let nodes = container.edits.nodes.iter();
    let nodes: Vec<_> = nodes.map(|it| (it.path.as_str(), it.major, it.minor, it.mode)).collect();
    assert_eq!(nodes, [("/dev/gpu0", 1, 5, 0o666), ("/dev/gpu1", 195, 1, 0o660)]);
    assert_eq!(container.env, [("MODE".to_owned(), "a=b".to_owned())]);
    assert_eq!(container.user, User::Ids { uid: 0, gid: 0, groups: vec![44] });
    assert_eq!(container.edits.hooks.len(), 1);
    assert!(container.mounts[0].read_only && container.edits.restrictions["/lib/gpu.so"].no_suid);
    let scratch = MountKind::Tmpfs { size_bytes: Some(2 << 20), mode: 0o700 };
    assert_eq!(container.mounts[1].kind, scratch);

    assert_eq!(apply(&specs, &["gpu=1:0"]).unwrap().edits.nodes.len(), 1);
}

#[test]
fn a_later_directory_takes_precedence_but_one_directory_must_agree() {
    let [old, new] = ["old", "new"].map(|it| with_edits(&json!({"env": [format!("MODE={it}")]})));
    let mut files = vec![("etc/a.json", old.as_str()), ("etc/b.json", old.as_str())];
    let error = apply(&specs(&files), &["a.io/b=c"]).unwrap_err();
    assert!(error.contains("a.json describes it too"), "{error}");

    files.push(("run/c.json", &new));
    assert_eq!(apply(&specs(&files), &["a.io/b=c"]).unwrap().env[0].1, "new");
}

#[test]
fn an_unknown_device_comes_with_advice() {
    for (files, name, expected) in [
        (vec![], "gpu=all", "run `nvidia-ctk cdi generate"),
        (vec![], "a.io/b=c", "has the kind a.io/b"),
        (vec![("etc/gpus.yaml", GPUS)], "gpu=7", "this node's nvidia.com/gpu are 0, 1:0"),
        (vec![("etc/broken.yaml", "kind: [")], "nvidia.com/gpu=0", "broken.yaml"),
    ] {
        let error = apply(&specs(&files), &[name]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn what_is_not_served_is_refused_by_name_for_its_device_alone() {
    let mount = |more: Value| json!([{"hostPath": "/", "containerPath": "/a", "options": more}]);
    for (edits, expected) in [
        (json!({"intelRdt": {"closID": "a"}}), "the field intelRdt"),
        (json!({"netDevices": [{"name": "a"}]}), "the field netDevices"),
        (json!({"hooks": [{"hookName": "poststop", "path": "/bin/sh"}]}), "the hook poststop"),
        (json!({"hooks": [{"hookName": "createContainer", "path": "sh"}]}), "no program sh"),
        (json!({"deviceNodes": [{"path": "/dev/a", "type": "p"}]}), "the type p"),
        (json!({"deviceNodes": [{"path": "/dev/null", "type": "b"}]}), "not of the type b"),
        (json!({"deviceNodes": [{"path": "/dev/missing"}]}), "generate the spec again"),
        (json!({"mounts": mount(json!(["idmap"]))}), "the option idmap"),
        (json!({"mounts": mount(json!(["size=1m"]))}), "the option size=1m"),
        (json!({"env": ["A"]}), "no `=`"),
    ] {
        let specs = specs(&[("etc/a.json", &with_edits(&edits))]);
        let error = apply(&specs, &["a.io/b=c"]).unwrap_err();
        assert!(error.contains(expected) && error.contains("a.json"), "{error}");
        apply(&specs, &["a.io/b=plain"]).unwrap();
    }
}
