//! Tests of `pontoon install` in a temporary root directory.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use clap::{CommandFactory, FromArgMatches, Parser};

use super::settings::update;
use super::*;

/// Installs with these options to /usr/local below `root`.
fn install(root: &Path, options: &[&str]) -> EnvironmentFile {
    install_at(&Layout::new(root, Path::new("/usr/local")), options)
}

/// Installs with these options at this layout.
fn install_at(layout: &Layout, options: &[&str]) -> EnvironmentFile {
    let command_line = ["pontoon", "install"].iter().chain(options);
    let matches = Cli::command().try_get_matches_from(command_line).unwrap();
    let global = Cli::from_arg_matches(&matches).unwrap().global;
    let settings = update(layout, &global, &matches).unwrap();
    files::write_all(layout, &settings).unwrap();
    settings
}

/// Every file below a directory with its text, or with its size if it is binary.
fn tree(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(tree(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            let text = String::from_utf8(bytes).unwrap_or_else(|e| e.as_bytes().len().to_string());
            files.insert(path, text);
        }
    }
    files
}

#[test]
fn installing_again_changes_nothing_and_keeps_the_options() {
    let root = tempfile::tempdir().unwrap();
    let first = install(
        root.path(),
        &[
            "--node-name",
            "a",
            "--label",
            "disk=ssd",
            "--label",
            "room=1",
            "--registry-ca",
            "my ca.pem",
        ],
    );
    let ca = std::path::absolute("my ca.pem").unwrap();
    let ca = format!("--registry-ca={}", ca.display());
    let options = ["--node-name=a", "--label=disk=ssd", "--label=room=1", &ca];
    assert_eq!(sorted(first.options()), sorted(options.map(str::to_owned).to_vec()));
    let files = tree(root.path());
    // The binary, its options, two units, the manual page and three completion scripts.
    assert_eq!(files.len(), 8, "{:?}", files.keys());
    assert_eq!(install(root.path(), &[]), first);
    assert_eq!(tree(root.path()), files);
    // Lines of the user are kept.
    let path = root.path().join("etc/default/pontoon");
    fs::write(&path, fs::read_to_string(&path).unwrap() + "HTTPS_PROXY=http://proxy:3128\n")
        .unwrap();
    let second = install(root.path(), &["--run-dir", "/run/other", "--max-pods", "50"]);
    assert_eq!(second.options(), [first.options(), vec!["--max-pods=50".to_owned()]].concat());
    assert_eq!(second.run_dir(), Path::new("/run/other"));
    assert!(fs::read_to_string(&path).unwrap().contains("HTTPS_PROXY=http://proxy:3128\n"));
}

/// The settings after `pontoon install LINE` on a server with this environment file.
fn updated(saved: &str, line: &str) -> anyhow::Result<EnvironmentFile> {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("etc/default")).unwrap();
    fs::write(root.path().join("etc/default/pontoon"), saved).unwrap();
    let command_line = ["pontoon", "install"].into_iter().chain(line.split_whitespace());
    let matches = Cli::command().try_get_matches_from(command_line)?;
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    update(&layout, &Cli::from_arg_matches(&matches)?.global, &matches)
}

#[test]
fn an_option_stays_until_it_is_replaced_or_reset() {
    for (saved, line, expected) in [
        ("--docker-group none", "--docker-symlink", "--docker-group none --docker-symlink"),
        ("--max-pods 50 --no-apparmor", "--max-pods 60", "--no-apparmor --max-pods=60"),
        ("--pod-pids-limit -1 --no-apparmor", "--reset pod-pids-limit,no-apparmor", ""),
        ("--label=a=1 --label b=2", "--label b=3", "--label=a=1 --label=b=3"),
        ("--label=a=1", "--reset label --label b=3", "--label=b=3"),
        // A narrower range must not keep the wider one.
        ("--forward-from=0.0.0.0/0", "--forward-from 10.0.0.0/8", "--forward-from=10.0.0.0/8"),
        ("--etcd-listen=127.0.0.1", "--etcd-insecure", "--etcd-listen=127.0.0.1 --etcd-insecure"),
        ("--data-dir /srv/a", "--audit-log-path -", "--data-dir /srv/a --audit-log-path=-"),
        ("--unknown-option", "", "--unknown-option"),
    ] {
        let settings = updated(&format!("PONTOON_OPTIONS=\"{saved}\""), line).unwrap();
        assert_eq!(settings.options().join(" "), expected, "{saved}, then {line}");
    }

    let moved = updated("PONTOON_OPTIONS=\"--data-dir /srv/a\"", "--data-dir /srv/b").unwrap();
    assert_eq!(moved.data_dir(), Path::new("/srv/b"));
}

#[test]
fn a_reset_also_clears_the_options_variable() {
    let saved = "PONTOON_OPTIONS=\nPONTOON_CONSUL_PORT=18500\n";
    assert!(!updated(saved, "").unwrap().saved_options().is_empty());
    assert!(updated(saved, "--reset consul-port").unwrap().saved_options().is_empty());
}

#[test]
fn options_that_the_daemon_would_refuse_are_not_saved() {
    let saved = "PONTOON_OPTIONS=\"--etcd-listen=127.0.0.1 --etcd-insecure\"";
    for (line, reason) in [
        ("--reset etcd-listen", "not provided: --etcd-listen"),
        ("--ui-cert /a.pem", "not provided: --ui-key"),
        ("--reset data-dir", "expected a daemon option"),
    ] {
        let error = updated(saved, line).unwrap_err().to_string();
        assert!(error.contains(reason), "{line}: {error}");
    }
}

fn sorted(mut words: Vec<String>) -> Vec<String> {
    words.sort();
    words
}

/// A token must not be visible in the process list or in a world-readable file.
#[test]
fn a_token_can_be_read_from_a_file_and_is_not_saved() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("token");
    fs::write(&file, "PNTN-1-secret\n").unwrap();
    let join_options = |join: &str| {
        let command_line =
            ["pontoon", "install", "--join", join, "--token-file", file.to_str().unwrap()];
        let cli::CliCommand::Install(options) = Cli::parse_from(command_line).command else {
            panic!("another command")
        };
        let settings = install(&root.path().join("server"), &command_line[2..]);
        assert!(settings.options().is_empty(), "{:?}", settings.options());
        cluster::join_options(&options.up)
    };
    let join = join_options("192.0.2.1").unwrap().unwrap();
    assert_eq!(join.token.as_deref(), Some("PNTN-1-secret"));
    assert!(join.manager.starts_with("192.0.2.1"), "{}", join.manager);
    let error = join_options("PNTN-1-other@192.0.2.1").err().unwrap().to_string();
    assert!(error.contains("already includes a token"), "{error}");
    let files = tree(&root.path().join("server"));
    assert!(!files.is_empty() && files.values().all(|text| !text.contains("PNTN-1-")));
}

#[test]
fn options_are_migrated_from_a_handwritten_unit() {
    let root = tempfile::tempdir().unwrap();
    let units = root.path().join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    let handwritten = "[Service]\nEnvironment=PONTOON_RUN_DIR=/run/x HTTPS_PROXY=http://proxy:3128\n\
                   ExecStart=/usr/bin/pontoon --data-dir /srv/x daemon \\\n  --node-name a \\\n  --label 'x=y'\n";
    fs::write(units.join("pontoon.service"), handwritten).unwrap();
    let layout = Layout::installed(root.path()).unwrap().unwrap();
    assert!(!layout.is_packaged(), "it does not belong to a package");
    let settings = install(root.path(), &[]);
    assert_eq!(settings.options(), ["--node-name=a", "--label=x=y"]);
    let dirs = (settings.data_dir(), settings.run_dir());
    assert_eq!(dirs, ("/srv/x".into(), "/run/x".into()), "the node keeps its directories");
    let unit = fs::read_to_string(units.join("pontoon.service")).unwrap();
    assert!(unit.contains("ExecStart=/usr/local/bin/pontoon daemon $PONTOON_OPTIONS\n"), "{unit}");
    assert_eq!(install(root.path(), &[]).options(), ["--node-name=a", "--label=x=y"]);
    let options = fs::read_to_string(root.path().join("etc/default/pontoon")).unwrap();
    assert!(options.contains("HTTPS_PROXY=\"http://proxy:3128\"\n"), "{options}");
    let backup = fs::read_to_string(units.join("pontoon.service.old")).unwrap();
    assert_eq!(backup, handwritten, "the old unit is kept, because only its options are migrated");
}

#[test]
fn the_daemons_options_are_migrated_from_a_unit_with_pontoon_up() {
    let root = tempfile::tempdir().unwrap();
    let units = root.path().join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    let handwritten =
        "[Service]\nExecStart=-/opt/pontoon up --cluster-cidr 10.9.0.0/16 --node-name b\n";
    fs::write(units.join("pontoon.service"), handwritten).unwrap();
    let layout = Layout::installed(root.path()).unwrap().unwrap();
    assert_eq!(layout.prefix(), Path::new("/usr/local"), "/opt is not a bin directory");
    assert_eq!(layout.current_binary().unwrap(), root.path().join("opt/pontoon"));
    assert_eq!(install(root.path(), &[]).options(), ["--node-name=b"]);
}

#[test]
fn variables_in_a_unit_are_expanded_if_they_are_defined() {
    let root = tempfile::tempdir().unwrap();
    let units = root.path().join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    let read = |lines: &str| {
        fs::write(units.join("pontoon.service"), format!("[Service]\n{lines}\n")).unwrap();
        EnvironmentFile::read(&layout)
    };
    let start = "ExecStart=/usr/local/bin/pontoon daemon --max-pods=9 $MORE";
    let defined = read(&format!("Environment=\"MORE=--node-name a\"\n{start}")).unwrap();
    assert_eq!(sorted(defined.options()), ["--max-pods=9", "--node-name=a"]);
    let outdated = read(&format!("Environment=MORE=--bypass-proxy\n{start}")).unwrap();
    assert_eq!(outdated.options(), ["--max-pods=9"]);
    assert!(outdated.has_removed_flag("--bypass-proxy"), "a rollback needs it");
    for undefined in [start, "ExecStart=/bin/sh -c 'exec pontoon daemon --max-pods=9'"] {
        let error = read(undefined).unwrap_err().to_string();
        assert!(error.contains("/etc/default/pontoon first, as PONTOON_OPTIONS="), "{error}");
    }
}

#[test]
fn a_masked_unit_stays_masked() {
    let root = tempfile::tempdir().unwrap();
    let package = Layout::new(root.path(), Path::new("/usr"));
    let settings = install_at(&package, &[]);
    let units = root.path().join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    symlink("/dev/null", units.join("pontoon.service")).unwrap();
    assert_eq!(Layout::installed(root.path()).unwrap(), Some(package));
    let local = Layout::new(root.path(), Path::new("/usr/local"));
    let error = files::write_all(&local, &settings).unwrap_err().to_string();
    assert!(error.contains("systemctl unmask pontoon.service"), "{error}");
    assert!(!root.path().join("usr/local").exists());
}

#[test]
fn an_installation_keeps_its_prefix_unless_another_is_given() {
    let options = |arguments: &[&str]| {
        let arguments = ["pontoon", "install"].iter().chain(arguments);
        match Cli::parse_from(arguments).command {
            cli::CliCommand::Install(options) => options,
            _ => panic!("another command"),
        }
    };
    // The prefix that is used if there is an installation at `existing`.
    let prefix = |existing: Option<&str>, arguments: &[&str]| {
        let existing = existing.map(|prefix| Layout::new(Path::new("/"), Path::new(prefix)));
        choose_layout(existing.as_ref(), &options(arguments))
            .map(|layout| layout.prefix().to_owned())
    };
    assert_eq!(prefix(None, &[]).unwrap(), Path::new("/usr/local"));
    assert_eq!(prefix(Some("/opt/x"), &[]).unwrap(), Path::new("/opt/x"));
    assert_eq!(prefix(Some("/opt/x"), &["--prefix", "/opt/y"]).unwrap(), Path::new("/opt/y"));
    assert_eq!(prefix(Some("/usr"), &[]).unwrap(), Path::new("/usr"));
    let error = prefix(Some("/usr"), &["--prefix", "/opt/y"]).unwrap_err().to_string();
    assert!(error.contains("installed from a package"), "{error}");
}

#[test]
fn the_previous_binary_is_kept_for_a_rollback() {
    let root = tempfile::tempdir().unwrap();
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    let file = |name: &str, text: &str| {
        let path = root.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let (version_1, version_2) = (file("one", "1"), file("two", "2"));
    // A new installation, then an upgrade from version 1 to 2, then version 2 again.
    assert!(!layout.keep_for_rollback(&root.path().join("none"), &version_1).unwrap());
    assert!(layout.keep_for_rollback(&version_1, &version_2).unwrap());
    assert!(!layout.keep_for_rollback(&version_2, &file("copy", "2")).unwrap(), "installed twice");
    assert_eq!(fs::read_to_string(layout.rollback_binary()).unwrap(), "1");
    // An upgrade of version 2 was interrupted: first before it replaced the binary, then after.
    for (current, kept) in [(&version_2, "1"), (&version_1, "2")] {
        fs::write(layout.replaced_binary(), "2").unwrap();
        layout.finish_upgrade(current).unwrap();
        assert_eq!(fs::read_to_string(layout.rollback_binary()).unwrap(), kept);
        assert!(!layout.replaced_binary().exists());
    }
}

#[test]
fn uninstall_removes_only_a_prefix_of_its_own() {
    let root = tempfile::tempdir().unwrap();
    for (prefix, stays) in [("/opt/pontoon", false), ("/usr/local", true)] {
        let layout = Layout::new(root.path(), Path::new(prefix));
        install_at(&layout, &[]);
        // Any file can stand for the version that is kept for a rollback. It must be removed, too.
        layout.keep_for_rollback(Path::new("/dev/null"), &layout.path(&layout.binary())).unwrap();
        layout.remove().unwrap();
        assert_eq!(layout.path(Path::new(prefix)).exists(), stays, "{prefix}");
        assert!(!layout.path(&layout.binary()).exists());
    }
    assert!(root.path().join("opt").exists());
}

#[test]
fn concurrent_changes_of_an_installation_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    let first = layout.lock().unwrap();
    assert!(layout.lock().unwrap_err().to_string().contains("is running"));
    drop(first);
    layout.lock().unwrap();
}

/// A source that fails after the first bytes, like a write to a full disk.
struct FailingReader {
    has_started: bool,
}

impl io::Read for FailingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match std::mem::replace(&mut self.has_started, true) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(buffer.len()),
        }
    }
}

#[test]
fn a_failed_write_does_not_change_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pontoon");
    fs::write(&path, "old").unwrap();
    let error = disk::replace(&path, 0o755, &mut FailingReader { has_started: false })
        .unwrap_err()
        .to_string();
    assert!(error.contains("write ") && error.contains("/pontoon"), "{error}");
    assert_eq!(tree(dir.path()), BTreeMap::from([(path, "old".to_owned())]));
}

#[test]
fn a_symbolic_link_is_replaced_and_the_mode_of_the_options_is_kept() {
    let root = tempfile::tempdir().unwrap();
    install(root.path(), &[]);
    let binary = root.path().join("usr/local/bin/pontoon");
    let elsewhere = root.path().join("elsewhere");
    fs::rename(&binary, &elsewhere).unwrap();
    symlink(&elsewhere, &binary).unwrap();
    let options = root.path().join("etc/default/pontoon");
    fs::set_permissions(&options, fs::Permissions::from_mode(0o600)).unwrap();
    install(root.path(), &["--max-pods", "50"]);
    assert!(!binary.is_symlink() && elsewhere.exists());
    assert_eq!(fs::metadata(options).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn directories_follow_the_daemons_precedence() {
    let root = tempfile::tempdir().unwrap();
    let options = root.path().join("etc/default/pontoon");
    install(root.path(), &["--data-dir", "/srv/a"]);
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    assert_eq!(EnvironmentFile::read(&layout).unwrap().data_dir(), Path::new("/srv/a"));
    for daemon_options in ["--data-dir=/srv/b --max-pods=9", "--max-pods=9 --data-dir /srv/b"] {
        for quote in ['"', '\''] {
            let text = format!(
                "PONTOON_OPTIONS={quote}{daemon_options}{quote}\nPONTOON_DATA_DIR=\"/srv/a\"\n"
            );
            fs::write(&options, text).unwrap();
            let settings = EnvironmentFile::read(&layout).unwrap();
            let data_dir = settings.data_dir();
            assert_eq!(data_dir, Path::new("/srv/b"), "an option has precedence over a variable");
        }
    }
    fs::write(&options, "PONTOON_OPTIONS=\nPONTOON_DATA_DIR='/srv/c'\n").unwrap();
    assert_eq!(EnvironmentFile::read(&layout).unwrap().data_dir(), Path::new("/srv/c"));
}

#[test]
fn options_from_a_windows_editor_are_read() {
    let root = tempfile::tempdir().unwrap();
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    let path = layout.settings();
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let text = "\u{feff}PONTOON_OPTIONS=\"--node-name=a\"\r\n";
    fs::write(&path, text).unwrap();
    assert_eq!(EnvironmentFile::read(&layout).unwrap().options(), ["--node-name=a"]);
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&path, utf_16).unwrap();
    let error = format!("{:#}", EnvironmentFile::read(&layout).unwrap_err());
    assert!(error.contains("etc/default/pontoon") && error.contains("UTF-16"), "{error}");
}

#[test]
fn options_that_cannot_be_saved_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let command_line = ["pontoon", "install", "--registry-ca", "it's.pem"];
    let matches = Cli::command().try_get_matches_from(command_line).unwrap();
    let global = Cli::from_arg_matches(&matches).unwrap().global;
    let layout = Layout::new(root.path(), Path::new("/usr/local"));
    let error = update(&layout, &global, &matches).unwrap_err().to_string();
    assert!(error.contains("it's.pem") && error.contains("quotes"), "{error}");
    assert!(!root.path().join("etc").exists());
}

#[test]
fn an_installation_is_found_by_its_unit() {
    let root = tempfile::tempdir().unwrap();
    assert_eq!(Layout::installed(root.path()).unwrap(), None);
    for prefix in ["/usr", "/opt/pontoon"] {
        let layout = Layout::new(root.path(), Path::new(prefix));
        install_at(&layout, &[]);
        assert_eq!(Layout::installed(root.path()).unwrap(), Some(layout));
    }
}

#[test]
fn the_manual_page_has_every_command_and_option() {
    let page = manual::page(Cli::command()).replace("\\-", "-");
    for text in [".SS pontoon install\n", ".SS pontoon node drain", "--max-pods", "--data-dir"] {
        assert!(page.contains(text), "{text}");
    }
    let is_request = |line: &&str| line.starts_with('.');
    let expected = [".TH", ".SH", ".SS", ".TP", ".PP", ".B", ".I", ".nf", ".fi"];
    let unexpected =
        page.lines().filter(is_request).find(|l| !expected.contains(&l.split(' ').next().unwrap()));
    assert_eq!(unexpected, None);
}

/// A root directory in which OpenRC is installed.
fn openrc_root() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for dir in ["sbin/openrc-run", "etc/init.d"] {
        fs::create_dir_all(root.path().join(dir)).unwrap();
    }
    root
}

#[test]
fn openrc_gets_a_script_instead_of_units() {
    let root = openrc_root();
    let layout = Layout::new(root.path(), Path::new("/opt/pontoon"));
    install_at(&layout, &[]);
    let script = root.path().join("etc/init.d/pontoon");
    assert_eq!(fs::metadata(script).unwrap().permissions().mode() & 0o777, 0o755);
    assert!(!root.path().join("etc/systemd").exists());
    let settings = fs::read_to_string(layout.settings()).unwrap();
    assert!(settings.contains("`rc-service pontoon restart`"), "{settings}");
    assert_eq!(Layout::installed(root.path()).unwrap().as_ref(), Some(&layout));

    layout.remove().unwrap();
    assert_eq!(Vec::from_iter(tree(root.path()).into_keys()), [layout.settings()]);
}

#[test]
fn the_openrc_script_passes_options_unchanged() {
    let root = openrc_root();
    let label = "--registry-ca=/a  b;c * (d) #e";
    install(root.path(), &["--node-name=a", label, "--registry-ca=/x&y"]);
    // This is how OpenRC evaluates the command.
    let start = r#". "$0/etc/init.d/pontoon"; . "$0/etc/default/pontoon"; binary=echo
        eval $command $command_args"#;
    let out = std::process::Command::new("sh").args(["-c", start]).arg(root.path()).output();
    let printed = String::from_utf8(out.unwrap().stdout).unwrap();
    assert_eq!(printed, format!("daemon --node-name=a {label} --registry-ca=/x&y\n"));
}

#[test]
fn a_custom_openrc_script_is_never_replaced() {
    let root = openrc_root();
    let script = root.path().join("etc/init.d/pontoon");
    let custom = "#!/sbin/openrc-run\ncommand_args='up --data-dir /srv'\n";
    fs::write(&script, custom).unwrap();
    install(root.path(), &[]);
    let layout = Layout::installed(root.path()).unwrap().unwrap();
    let error = reject_custom_init_script(&layout).unwrap_err().to_string();
    assert!(error.contains("remove the script"), "{error}");

    layout.remove().unwrap();
    assert_eq!(fs::read_to_string(script).unwrap(), custom);
}
