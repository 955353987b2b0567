//! `GET /containers/{id}/top`: the processes of a container, in the columns of `ps`.

use std::collections::BTreeMap;
use std::fs;

use jiff::Timestamp;
use pontoon_docker_types::error::{DockerError, DockerResult};
use serde_json::{Value, json};

/// The columns of `ps -ef` and `ps aux`, by the names that `-o` takes.
const FULL: &str = "user,pid,ppid,c,stime,tty,time,cmd";
const AUX: &str = "user,pid,%cpu,%mem,vsz,rss,tty,stat,start,time,command";
/// The kernel's unit of CPU time, per second.
const TICKS: u64 = 100;
const DAY: i64 = 24 * 3600;

/// A column: the names by which `-o` knows it, and its title.
const COLUMNS: [(&[&str], &str); 17] = [
    (&["user", "euser", "uname"], "USER"),
    (&["uid", "euid"], "UID"),
    (&["pid", "tgid"], "PID"),
    (&["ppid"], "PPID"),
    (&["c"], "C"),
    (&["stime", "start_time"], "STIME"),
    (&["start"], "START"),
    (&["tty", "tt", "tname"], "TTY"),
    (&["time", "cputime"], "TIME"),
    (&["etimes"], "ELAPSED"),
    (&["cmd", "args"], "CMD"),
    (&["command"], "COMMAND"),
    (&["comm", "ucmd"], "COMMAND"),
    (&["%cpu", "pcpu"], "%CPU"),
    (&["vsz", "vsize"], "VSZ"),
    (&["rss", "rssize"], "RSS"),
    (&["stat", "s", "state"], "STAT"),
];

/// The processes with these ids. `arguments` are those of `ps`.
pub(super) fn processes(ids: &[u32], arguments: Option<&str>) -> DockerResult<Value> {
    let (columns, is_full) = columns(arguments.unwrap_or("-ef"))?;
    let machine = ProcessContext::read();
    let processes = ids.iter().filter_map(|id| ProcessInfo::read(*id));
    let rows = processes.map(|process| {
        columns.iter().map(|column| process.value(column, &machine)).collect::<Vec<_>>()
    });
    let title = |column: &String| match column.as_str() {
        "user" if is_full => "UID".to_owned(),
        "%mem" => "%MEM".to_owned(),
        name => find(name).map_or_else(|| name.to_uppercase(), |(_, title)| (*title).to_owned()),
    };
    let titles: Vec<String> = columns.iter().map(title).collect();
    Ok(json!({"Titles": titles, "Processes": rows.collect::<Vec<_>>()}))
}

fn find(name: &str) -> Option<&'static (&'static [&'static str], &'static str)> {
    COLUMNS.iter().find(|(names, _)| names.contains(&name))
}

/// The columns that the arguments of `ps` ask for, and whether they are those of `-f`.
fn columns(arguments: &str) -> DockerResult<(Vec<String>, bool)> {
    let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    let mut chosen = Vec::new();
    let mut words = arguments.split_whitespace();
    while let Some(word) = words.next() {
        match word {
            "-ef" | "ef" | "-f" | "-e" | "-A" => {}
            "aux" | "-aux" | "ax" | "u" => chosen = list(AUX),
            "-o" | "-eo" | "o" | "--format" => {
                chosen.extend(list(words.next().unwrap_or_default()))
            }
            _ => match word.strip_prefix("-o") {
                Some(columns) => chosen.extend(list(columns)),
                None => return Err(unsupported(word)),
            },
        }
    }
    if chosen.is_empty() {
        return Ok((list(FULL), true));
    }
    match chosen.iter().find(|name| find(name).is_none() && *name != "%mem") {
        Some(unknown) => Err(unsupported(unknown)),
        None => Ok((chosen, false)),
    }
}

fn unsupported(word: &str) -> DockerError {
    DockerError::unsupported(format!(
        "`ps` with {word:?} is not supported; use -ef, aux, or -o with pid,ppid,user,stat,time,cmd and the like"
    ))
}

/// The state of the machine from which the columns are computed.
struct ProcessContext {
    now: i64,
    booted: i64,
    memory_kib: u64,
    /// The names of users by id.
    users: BTreeMap<String, String>,
}

impl ProcessContext {
    fn read() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let number = |text: &str, name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0)
        };
        let users = read("/etc/passwd");
        let users = users.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            Some((fields.nth(1)?.to_owned(), name))
        });
        Self {
            now: Timestamp::now().as_second(),
            booted: i64::try_from(number(&read("/proc/stat"), "btime")).unwrap_or(0),
            memory_kib: number(&read("/proc/meminfo"), "MemTotal:"),
            users: users.collect(),
        }
    }
}

/// A process, from its files in `/proc`.
struct ProcessInfo {
    id: u32,
    uid: String,
    name: String,
    command: String,
    state: String,
    parent: String,
    terminal: u32,
    /// CPU time and the time of its start after the boot, in ticks.
    used: u64,
    started: u64,
    memory_bytes: u64,
    resident_kib: u64,
}

impl ProcessInfo {
    /// `None` if it has exited.
    fn read(id: u32) -> Option<Self> {
        let read = |file: &str| fs::read(format!("/proc/{id}/{file}"));
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let stat = text(read("stat").ok()?);
        // The name may have spaces and parentheses.
        let (head, rest) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let number = |index: usize| fields.get(index).and_then(|field| field.parse::<u64>().ok());
        let status = text(read("status").ok()?);
        let uid = status.lines().find_map(|line| line.strip_prefix("Uid:"));
        // `stat` counts pages, whose size depends on the kernel. A zombie has no such line.
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.and_then(|size| size.split_whitespace().next()?.parse().ok());
        let mut command = read("cmdline").unwrap_or_default();
        command.iter_mut().filter(|byte| **byte == 0).for_each(|byte| *byte = b' ');
        let name = head.split_once(" (").map(|(_, name)| name.to_owned())?;
        let command = text(command).trim_end().to_owned();
        Some(Self {
            id,
            uid: uid.and_then(|uid| uid.split_whitespace().nth(1)).unwrap_or_default().to_owned(),
            // Threads of the kernel have no command line.
            command: if command.is_empty() { format!("[{name}]") } else { command },
            name,
            state: (*fields.first()?).to_owned(),
            parent: (*fields.get(1)?).to_owned(),
            terminal: u32::try_from(number(4)?).unwrap_or(0),
            used: number(11)? + number(12)?,
            started: number(19)?,
            memory_bytes: number(20)?,
            resident_kib: resident.unwrap_or(0),
        })
    }

    fn value(&self, column: &str, machine: &ProcessContext) -> String {
        let started = machine.booted + i64::try_from(self.started / TICKS).unwrap_or(0);
        let age = u64::try_from(machine.now - started).unwrap_or(0);
        // In tenths of a percent.
        let cpu = self.used * 1000 / TICKS / age.max(1);
        let resident = self.resident_kib;
        let tenths = |value: u64| format!("{}.{}", value / 10, value % 10);
        match find(column).map(|(names, _)| names[0]) {
            Some("user") => machine.users.get(&self.uid).unwrap_or(&self.uid).clone(),
            Some("uid") => self.uid.clone(),
            Some("pid") => self.id.to_string(),
            Some("ppid") => self.parent.clone(),
            Some("c") => (cpu / 10).to_string(),
            Some("stime" | "start") => start_time(started, machine.now),
            Some("tty") => terminal(self.terminal),
            Some("time") => clock(self.used / TICKS),
            Some("etimes") => age.to_string(),
            Some("cmd" | "command") => self.command.clone(),
            Some("comm") => self.name.clone(),
            Some("%cpu") => tenths(cpu),
            Some("vsz") => (self.memory_bytes / 1024).to_string(),
            Some("rss") => resident.to_string(),
            Some("stat") => self.state.clone(),
            _ => tenths(resident * 1000 / machine.memory_kib.max(1)),
        }
    }
}

/// The time of day in UTC, or the date of an older process.
fn start_time(started: i64, now: i64) -> String {
    let time = Timestamp::from_second(started).unwrap_or(Timestamp::UNIX_EPOCH);
    time.strftime(if now - started < DAY { "%H:%M" } else { "%b%d" }).to_string()
}

fn clock(seconds: u64) -> String {
    format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// The name of a terminal from its device number.
fn terminal(device: u32) -> String {
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    if device == 0 { "?".to_owned() } else { format!("pts/{minor}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::recorded::{assert_like, recorded};

    #[test]
    fn the_columns_are_those_of_ps() {
        let own = [std::process::id()];
        let all = processes(&own, None).unwrap();
        let recorded = recorded("container_top").response;
        assert_like(&recorded, &all, &[]);
        assert_eq!(all["Titles"], recorded["Titles"]);
        assert_eq!(all["Processes"][0][1], std::process::id().to_string());
        let chosen = processes(&own, Some("-o pid,cmd")).unwrap();
        assert_eq!(chosen["Titles"], json!(["PID", "CMD"]));
        assert_eq!(chosen["Processes"][0].as_array().unwrap().len(), 2);
        assert_eq!(processes(&own, Some("aux")).unwrap()["Titles"][3], "%MEM");
        for wrong in ["--forest", "-o nosuch"] {
            assert!(processes(&own, Some(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_and_terminals_are_readable() {
        assert_eq!(
            (clock(3725), terminal(0), terminal(0x8803)),
            ("01:02:05".into(), "?".into(), "pts/3".into())
        );
        assert_eq!(start_time(3600, 3700), "01:00");
        assert_eq!(start_time(3600, 10 * DAY), "Jan01");
    }
}
