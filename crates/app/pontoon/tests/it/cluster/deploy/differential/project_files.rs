//! Read-only copies and file secrets, the time zone, and directories that projects share.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use crate::cluster::deploy::{Cluster, QUICK, assert_refused};

const FILE: &str = "services:
  root: {IDLE, secrets: [key], volumes: ['./conf:/conf:ro', '../media:/media']}
  user: {IDLE, secrets: [key], user: '1234', volumes: ['./conf:/conf:ro']}
  drops: {IDLE, secrets: [key], entrypoint: [env],
          volumes: ['/usr/share/zoneinfo/Pontoon/Missing:/etc/localtime:ro']}
secrets: {key: {file: key}}
";

pub(super) fn copies_are_exact_and_readable(cluster: &Cluster) {
    let idle = format!("image: 'box:1', command: sleep 3600, init: true, {QUICK}");
    let file = FILE.replace("IDLE", &idle);
    let directory = cluster.write("files/exact", &[("compose.yaml", &file), ("key", "secret")]);
    cluster.write("files/exact/conf/private", &[("token", "token")]);
    fs::create_dir(directory.join("conf/empty")).unwrap();
    symlink("private/token", directory.join("conf/link")).unwrap();
    for (path, mode) in [("key", 0o600), ("conf/empty", 0o775), ("conf/private", 0o700)] {
        fs::set_permissions(directory.join(path), Permissions::from_mode(mode)).unwrap();
        lchown(directory.join(path), Some(1000), Some(1000)).unwrap();
    }
    cluster.root(&format!("deploy {}", directory.display()));

    let run = |service: &str, line: &str| cluster.root(&format!("exec exact_{service} -- {line}"));
    let stat = |service, paths: &str| run(service, &format!("stat -c %a:%u {paths}"));
    let paths = "/conf/empty /conf/private /run/secrets/key";
    assert_eq!(stat("root", paths), "775:1000\n700:1000\n600:1000\n");
    assert_eq!(run("root", "readlink /conf/link"), "private/token\n");
    assert_eq!(stat("user", paths), "775:1000\n700:1234\n600:1234\n");
    assert_eq!(run("user", "cat /conf/link /run/secrets/key"), "tokensecret");
    assert_eq!(stat("drops", "/run/secrets/key"), "444:0\n");
    assert_eq!(cluster.stack("exact")["spec"]["grants"], serde_json::json!([]));
    assert!(!fs::exists("/usr/share/zoneinfo/Pontoon").unwrap());

    let file = format!("services: {{app: {{{idle}, ports: ['8472'], volumes: ['../media:/m']}}}}");
    let other = cluster.write("files/other", &[("compose.yaml", &file)]).display().to_string();
    let result = cluster.world.pontoon("a", &["deploy", &other, "--dry-run"]);
    assert!(result.out.contains("add    grant    port=auto:8472"), "{}", result.out);
    assert_refused(result, &["the stack exact also mounts files in ../media"]);
    cluster.root("stack rm exact");
}
