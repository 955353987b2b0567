//! `pontoon cp`.

use std::fs;
use std::os::unix::fs::symlink;

use super::{Cluster, QUICK, assert_refused};

/// `bare:1` has no `tar` on its path.
pub(super) fn files_go_in_and_out_as_the_containers_user(cluster: &Cluster) {
    let service = format!("image: bare:1, command: [/bin/busybox, sleep, '999'], {QUICK}");
    let file = format!(
        "services:
  web: {{{service}, volumes: ['data:/data']}}
  guest: {{{service}, user: '1000', tmpfs: [/scratch]}}
volumes: {{data: {{}}}}"
    );
    let directory = cluster.write("ferry", &[("compose.yaml", &file)]);
    let large = "0123456789".repeat(300_000);
    let site = cluster.write("ferry/site", &[("page", "one"), ("large", &large)]);
    symlink("page", site.join("link")).unwrap();
    let dev = |line: &str| cluster.dev(&directory, line);
    let read = |path: &str| fs::read_to_string(directory.join(path)).unwrap();
    dev("deploy").expect_ok();

    let copied = dev("cp site web:/data").expect_ok();
    assert!(copied.out.contains("to web.1:/data/site"), "{}", copied.out);
    assert!(!copied.err.contains("isn't on a volume"), "{}", copied.err);
    assert!(dev("cp site/. web:/copy").expect_ok().err.contains("/copy isn't on a volume"));
    dev("cp web:/data/site back").expect_ok();
    dev("cp -L web.1:/copy/link target").expect_ok();
    assert!(read("back/large") == large && read("target") == "one");
    assert!(directory.join("back/link").is_symlink());
    assert!(dev("cp web:/copy/page -").expect_ok().out.starts_with("page\0"));

    assert_refused(dev("cp web:/missing target"), &["web.1:/missing", "No such file"]);
    assert_refused(dev("cp web:/copy target"), &["not a directory"]);
    assert_refused(dev("cp site web:/copy/page"), &["not a directory"]);
    assert_eq!(read("target"), "one");
    assert_eq!(dev("cp site back").code, Some(2));

    assert_refused(dev("cp site/page guest:/bin"), &["Permission denied", "ID 1000"]);
    dev("cp site guest:/scratch").expect_ok();
    let owner = dev("exec guest -- /bin/busybox stat -c %u /scratch/site/page").expect_ok().out;
    assert_eq!(owner, "1000\n");
    dev("stack rm ferry").expect_ok();
}
