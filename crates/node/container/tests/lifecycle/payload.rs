//! The program that runs in the containers. Its first argument selects what it does.
#![expect(unsafe_code, reason = "the system calls that must be refused have no safe wrapper")]

use std::io::{BufRead as _, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

/// Runs the command and exits, if this process is the program of a container.
pub(crate) fn run_if_payload() {
    let arguments: Vec<String> = std::env::args().collect();
    if arguments.first().is_none_or(|name| name != super::fixture::PROGRAM) {
        return;
    }
    let command: Vec<&str> = arguments[1..].iter().map(String::as_str).collect();
    std::process::exit(run(&command));
}

fn run(command: &[&str]) -> i32 {
    match command {
        ["exit", code] => return code.parse().unwrap(),
        ["sleep"] => loop {
            std::thread::park_timeout(Duration::from_secs(3600));
        },
        ["say", text] => println!("{text}"),
        ["print", text] => print!("{text}"),
        ["print_error", text] => eprintln!("{text}"),
        ["flood", lines] => {
            let line = "x".repeat(99);
            let mut out = std::io::stdout().lock();
            for _ in 0..lines.parse::<u32>().unwrap() {
                writeln!(out, "{line}").unwrap();
            }
        }
        ["cat", path] => match std::fs::read_to_string(path) {
            Ok(text) => print!("{text}"),
            Err(error) => println!("{error}"),
        },
        ["list", path] => list(path),
        ["write", path, text] => match std::fs::write(path, text) {
            Ok(()) => println!("written"),
            Err(error) => println!("{error}"),
        },
        ["mkdir", path] => std::fs::create_dir(path).unwrap(),
        ["mount", path] => {
            let (flags, no_options) = (rustix::mount::MountFlags::empty(), None::<&std::ffi::CStr>);
            rustix::mount::mount("tmpfs", *path, "tmpfs", flags, no_options).unwrap();
        }
        ["open", path] => match std::fs::File::open(path) {
            Ok(_) => println!("opened"),
            Err(error) => println!("{error}"),
        },
        ["echo"] => {
            for line in std::io::stdin().lines() {
                println!("got {}", line.unwrap());
            }
            println!("end");
        }
        ["orphan"] => wait_for_orphan(),
        // Prints the id of a child that it does not wait for.
        ["leave_child"] => println!("{}", start(&["exit", "0"]).id()),
        ["tree", rest @ ..] => return run_with_tree(rest),
        ["daemonize"] => daemonize(),
        ["as_nobody", rest @ ..] => return run_as_nobody(rest),
        ["allocate", bytes] => allocate(bytes.parse().unwrap()),
        ["spawn"] => spawn_processes(),
        ["use_cpu"] => use_cpu(),
        ["describe"] => print!("{}", describe()),
        ["syscalls"] => print!("{}", call_restricted()),
        ["mknod", major, minor] => mknod(major.parse().unwrap(), minor.parse().unwrap()),
        ["tty"] => tty(),
        ["chmod_stdin"] => chmod_stdin(),
        ["env", name] => println!("{}", std::env::var(name).unwrap_or_default()),
        ["owner", path] => {
            let stat = rustix::fs::stat(*path).unwrap();
            println!("{}:{} {:o}", stat.st_uid, stat.st_gid, stat.st_mode & 0o7777);
        }
        ["link", name] => println!("{}", std::fs::read_link(name).unwrap().display()),
        other => panic!("unknown command {other:?}"),
    }
    0
}

/// Starts a child and an orphan, and then runs another command.
fn run_with_tree(command: &[&str]) -> i32 {
    let _child = start(&["sleep"]).id();
    start(&["daemonize"]).wait().unwrap();
    println!("started");
    run(command)
}

/// Leaves a child in a new session.
fn daemonize() {
    rustix::process::setsid().unwrap();
    let _child = start(&["sleep"]).id();
}

fn run_as_nobody(command: &[&str]) -> i32 {
    let nobody = rustix::fs::Uid::from_raw(65534);
    rustix::thread::set_thread_res_uid(nobody, nobody, nobody).unwrap();
    run(command)
}

/// Sets the current mode, so nothing changes if it is permitted.
fn chmod_stdin() {
    let mode = rustix::fs::fstat(std::io::stdin()).unwrap().st_mode;
    match rustix::fs::fchmod(std::io::stdin(), mode.into()) {
        Ok(()) => println!("changed"),
        Err(error) => println!("{error}"),
    }
}

fn list(path: &str) {
    let mut names: Vec<_> = std::fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    println!("{}", names.join(" "));
}

/// Allocates memory and writes to it.
fn allocate(bytes: usize) {
    let mut all = Vec::new();
    for _ in 0..bytes / (1 << 20) {
        all.push(vec![1_u8; 1 << 20]);
    }
    println!("allocated {} MiB", all.len());
}

/// Starts this program with other arguments.
fn start(arguments: &[&str]) -> std::process::Child {
    std::process::Command::new("/proc/self/exe")
        .arg0(super::fixture::PROGRAM)
        .args(arguments)
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap()
}

/// Waits until somebody else has reaped an orphan.
fn wait_for_orphan() {
    let output = start(&["leave_child"]).wait_with_output().unwrap();
    let orphan = String::from_utf8(output.stdout).unwrap();
    while std::path::Path::new("/proc").join(orphan.trim()).exists() {
        std::thread::yield_now();
    }
    println!("reaped");
}

/// Starts up to 200 processes; prints the error if that fails.
fn spawn_processes() {
    let mut children = Vec::new();
    for number in 0..200 {
        match std::process::Command::new("/proc/self/exe")
            .arg0(super::fixture::PROGRAM)
            .arg("sleep")
            .spawn()
        {
            Ok(child) => children.push(child),
            Err(error) => {
                println!("after {number}: {error}");
                break;
            }
        }
    }
    for mut child in children {
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

/// Uses 60 ms of CPU time, however long that takes, prints `used`, and sleeps.
fn use_cpu() {
    let used = || rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    while used().tv_sec == 0 && used().tv_nsec < 60_000_000 {
        std::hint::spin_loop();
    }
    println!("used");
    std::io::stdout().flush().unwrap();
    run(&["sleep"]);
}

/// Prints ids, capabilities and the like, one `name=value` per line.
fn describe() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let fields =
        ["Uid", "Gid", "Groups", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp"];
    let mut text = String::new();
    for line in status.lines() {
        if let Some((name, value)) = line.split_once(':').filter(|(name, _)| fields.contains(name))
        {
            let values: Vec<_> = value.split_whitespace().collect();
            text += &format!("{name}={}\n", values.join(","));
        }
    }
    for namespace in ["pid", "net", "ipc", "uts", "mnt", "cgroup"] {
        let link = std::fs::read_link(format!("/proc/self/ns/{namespace}")).unwrap();
        text += &format!("{namespace}={}\n", link.display());
    }
    text +=
        &format!("host={}\n", std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap().trim());
    let score = std::fs::read_to_string("/proc/self/oom_score_adj").unwrap();
    text += &format!("oom_score_adj={}\n", score.trim());
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    text += &format!("files={}/{}\n", files.current.unwrap(), files.maximum.unwrap());
    text += &format!("cwd={}\n", std::env::current_dir().unwrap().display());
    let mut fds: Vec<_> = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    fds.sort();
    // The last descriptor is that of the directory being read.
    text += &format!("fds={}\n", fds.len() - 1);
    text
}

/// Makes system calls that the filter allows or refuses, and prints their errnos, one `name=errno`
/// per line.
fn call_restricted() -> String {
    let mut text = String::new();
    let mut record = |name: &str, result: libc::c_long| {
        let error = std::io::Error::last_os_error().raw_os_error().unwrap_or(0);
        text += &format!("{name}={}\n", if result < 0 { error } else { 0 });
    };
    // SAFETY: null pointers and invalid numbers: the calls always fail, and the test compares the
    // errno.
    unsafe {
        record("mount", libc::syscall(libc::SYS_mount, 0, 0, 0, 0, 0));
        record("keyctl", libc::syscall(libc::SYS_keyctl, 0, -3, 0, 0, 0));
        record("unshare", libc::syscall(libc::SYS_unshare, libc::CLONE_NEWUSER));
        record("clone3", libc::syscall(libc::SYS_clone3, 0, 0));
        record("future", libc::syscall(9999));
        record("io_uring", libc::syscall(libc::SYS_io_uring_setup, 0, 0));
        record("vsock", libc::syscall(libc::SYS_socket, 40, 1, 0));
        record("inet", libc::syscall(libc::SYS_socket, 2, 1, 0));
        record("personality", libc::syscall(libc::SYS_personality, 0xffff_ffff_u32));
        record("read_implies_exec", libc::syscall(libc::SYS_personality, 0x0040_0000));
    }
    text
}

/// Creates a device node and opens it.
fn mknod(major: u32, minor: u32) {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
    let created =
        mknodat(CWD, "/node", FileType::CharacterDevice, Mode::RUSR, makedev(major, minor));
    let opened = created.and_then(|()| {
        rustix::fs::open("/node", rustix::fs::OFlags::RDONLY, Mode::empty()).map(drop)
    });
    println!("created={} opened={opened:?}", created.is_ok());
}

/// Prints the terminal's name, and after a line of input its size.
fn tty() {
    let size = |prefix: &str| {
        let size = rustix::termios::tcgetwinsize(std::io::stdin()).unwrap();
        println!("{prefix}{}x{}", size.ws_row, size.ws_col);
    };
    let name = rustix::termios::ttyname(std::io::stdin(), Vec::new()).unwrap();
    println!("name={} term={}", name.to_string_lossy(), std::env::var("TERM").unwrap());
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line).unwrap();
    size("size=");
    let mut rest = Vec::new();
    std::io::stdin().lock().read_to_end(&mut rest).unwrap();
}
