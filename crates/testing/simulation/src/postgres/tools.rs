//! Answers a manager's `exec` requests as the functions in the scripts for PostgreSQL would.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use pontoon_http::{Body, UrlQuery, full};
use pontoon_streaming::{CommandClient, CommandHandshake, RequestedStreams};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Dump, Instance, ReadOnlyFiles};
use crate::cluster::{SimulatedCluster, spawn_in};
use crate::system::random;

/// The shell, `-c`, the script and the engine come before the function's name.
const WORDS_BEFORE_FUNCTION: usize = 4;
/// Standard input starts with the administrator's name and password.
const HEADER_LINES: usize = 2;
const CALL_MILLISECONDS_MAX: u64 = 100;
const LOAD_MILLISECONDS_MAX: u64 = 2000;
/// These empty the database before they read their input.
const LOADS: [&str; 3] = ["load_server", "load_accounts", "import_dump"];
/// The other functions at which a fault can come.
const STEPS: [&str; 11] = [
    "keep_wal",
    "load_base",
    "load_wal",
    "convert_seed",
    "install_seed",
    "request_read_only",
    "make_writable",
    "dump_server",
    "dump_accounts",
    "export_for_clone",
    "checksums",
];

/// How a function fails.
#[derive(Clone, Copy, Debug)]
enum Failure {
    NoContainer,
    NotReady,
    Sql(&'static str),
}

/// A call of a function.
struct Call {
    pod: String,
    function: String,
    arguments: Vec<String>,
}

/// Serves `/exec/NAMESPACE/POD/CONTAINER`.
pub(crate) fn serve(
    cluster: Arc<SimulatedCluster>,
    node: &'static str,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let query = UrlQuery::<String>::parse(request.uri().query().unwrap()).unwrap();
    let mut words = query.all("command").skip(WORDS_BEFORE_FUNCTION).cloned();
    let call = Call {
        pod: request.uri().path().rsplit('/').nth(1).unwrap().to_owned(),
        function: words.next().unwrap(),
        arguments: words.collect(),
    };
    let (handshake, response) = CommandHandshake::accept(request.headers()).unwrap();
    let upgrade = hyper::upgrade::on(&mut request);

    let process = cluster.power.lock()[node].clone();
    spawn_in(&process, async move {
        let Ok(upgraded) = upgrade.await else { return };
        let streams = RequestedStreams { stdin: true, stdout: true, stderr: false, tty: false };
        let Ok(client) = handshake.open(Box::new(TokioIo::new(upgraded)), streams).await else {
            return;
        };
        converse(&cluster, node, &call, client).await;
    });
    response.map(|()| full(""))
}

async fn converse(
    cluster: &Arc<SimulatedCluster>,
    node: &'static str,
    call: &Call,
    client: CommandClient,
) {
    let CommandClient { stdin: Some(mut stdin), stdout: Some(stdout), result, .. } = client else {
        unreachable!("both streams were requested")
    };
    let read_input = async {
        let mut input = Vec::new();
        while let Some(block) = stdin.next().await {
            input.extend_from_slice(&block);
        }
        String::from_utf8(input).unwrap()
    };
    let exit = tokio::select! {
        biased;
        // The node kills the command.
        () = result.disconnected() => return,
        exit = call.run(cluster, node, read_input) => exit,
    };
    if let Ok(output) = &exit {
        drop(stdout.send(output.as_bytes()).await);
    }
    stdout.close().await;
    result.finish(&status_of(exit.err())).await;
}

/// A Kubernetes `Status`.
fn status_of(failure: Option<Failure>) -> Value {
    let (code, message) = match failure {
        None => return json!({"status": "Success"}),
        Some(Failure::NoContainer) => return json!({"message": "the container is not running"}),
        Some(Failure::NotReady) => ("75", "the database doesn't accept connections yet"),
        Some(Failure::Sql(message)) => ("3", message),
    };
    json!({"message": message, "details": {"causes": [{"message": code}]}})
}

impl Call {
    async fn run(
        &self,
        cluster: &Arc<SimulatedCluster>,
        node: &'static str,
        read_input: impl Future<Output = String>,
    ) -> Result<String, Failure> {
        let function = self.function.as_str();
        let is_load = LOADS.contains(&function);
        let step = async || {
            if is_load || STEPS.contains(&function) {
                cluster.step(function, Some(node));
            }
            sleep(Duration::from_millis(1 + random() % CALL_MILLISECONDS_MAX)).await;
        };

        step().await;
        if is_load {
            self.with_instance(cluster, node, |mut instance| instance.empty())?;
            sleep(Duration::from_millis(random() % LOAD_MILLISECONDS_MAX)).await;
        }
        let input = read_input.await;
        let input = input.lines().nth(HEADER_LINES).unwrap_or_default();
        let exit = self.with_instance(cluster, node, |mut instance| instance.call(self, input));
        if let Err(failure) = &exit {
            tracing::info!(pod = self.pod, function, ?failure, "a database tool has failed");
        }
        step().await;
        exit
    }

    fn with_instance<T>(
        &self,
        cluster: &SimulatedCluster,
        node: &str,
        work: impl FnOnce(Instance<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut disks = cluster.disks.lock();
        let disk = disks.get_mut(node).unwrap();
        let uid = disk.server_in(&self.pod).ok_or(Failure::NoContainer)?;
        work(disk.instance(&uid).unwrap())
    }
}

fn boolean(value: bool) -> String {
    if value { "t" } else { "f" }.to_owned()
}

/// A number as the last argument asks for a sample, which misses the latest rows.
fn checksums(rows: &[u64], call: &Call) -> String {
    let is_sample = call.arguments.last().is_some_and(|last| last.parse::<u32>().is_ok());
    let rows = if is_sample { &rows[..rows.len().min(1)] } else { rows };
    format!("{} {} table rows", rows.len(), rows.iter().sum::<u64>())
}

impl Instance<'_> {
    /// `input` is a password or a dump.
    fn call(&mut self, call: &Call, input: &str) -> Result<String, Failure> {
        let owner = self.directory.files.owner.as_ref();
        let is_owner =
            owner.is_some() && (call.arguments.is_empty() || call.arguments.first() == owner);
        // These only read files.
        match call.function.as_str() {
            "read_only_owner" => return Ok(owner.cloned().unwrap_or_default()),
            "is_read_only" if owner.is_none() => return Ok(boolean(false)),
            "make_writable" if !is_owner => return Ok(String::new()),
            "free_bytes" => return Ok((1_u64 << 40).to_string()),
            "discard_seed" => {
                self.directory.seed = None;
                self.directory.upgraded = None;
                return Ok(String::new());
            }
            "has_failed_rebuild" => return Ok(boolean(false)),
            "print_instance" => return Ok(format!("{}\n1 1", self.server.started.as_second())),
            _ => self.connect()?,
        }

        let argument = call.arguments.first().map_or("", String::as_str);
        let password = self.directory.logins.get(argument).map(String::as_str);
        Ok(match call.function.as_str() {
            "data_size" => ((8 << 20) + self.rows.0.len()).to_string(),
            "table_count" => usize::from(!self.rows.0.is_empty()).to_string(),
            "major_version" => self.directory.major.to_string(),
            "print_main_database" => "app".to_owned(),
            "is_checking_indexes" => boolean(false),
            "is_read_only" => boolean(self.server.is_standby),
            "check_login" if password == Some(input) => "accepted".to_owned(),
            "check_login" => "rejected".to_owned(),
            "ensure_login" if password.is_some() && call.arguments[1] == "keep" => String::new(),
            "dump_programs" if random().is_multiple_of(3) => {
                return Err(Failure::Sql("the new image has another C library"));
            }
            "new_checkpoint" => format!("{0}\n{0}", self.directory.position()),
            "wal_end" if self.server.is_standby => self.directory.position().to_string(),
            "wal_end" => return Err(Failure::Sql("the original database still accepts writes")),
            "newest_segment" => self.seed().map(|seed| seed.position.clone()).unwrap_or_default(),
            "convert_seed" => self.seed()?.position.clone(),
            "seed_checksums" => checksums(&self.seed()?.rows, call),
            "dump_server" | "dump_accounts" | "export_for_clone" | "dump_base" | "dump_wal" => {
                json!(Dump::of(self.rows, self.directory)).to_string()
            }
            "checksums" => checksums(&self.rows.0, call),
            // The database has no extensions, settings or other databases.
            "find_obstacles" | "used_modules" | "available_modules" | "other_databases"
            | "dump_settings" | "load_settings" | "end_sessions" | "stale_databases"
            | "dump_programs" | "load_programs" | "advance_seed" | "analyze" => String::new(),
            function => self.change(function, argument, input).map(|()| String::new())?,
        })
    }

    /// `argument` is a user or an operation.
    fn change(&mut self, function: &str, argument: &str, input: &str) -> Result<(), Failure> {
        let dump = || serde_json::from_str::<Dump>(input).map_err(|_| Failure::Sql("bad dump"));
        match function {
            "request_read_only" => {
                let owner = Some(argument.to_owned());
                self.directory.files = ReadOnlyFiles { owner, has_standby_signal: true };
            }
            "keep_wal" => self.directory.files.owner = Some(argument.to_owned()),
            // A replay stops without an error at a damaged record.
            "load_wal" if random().is_multiple_of(3) => {}
            "load_base" | "load_wal" => self.directory.seed = Some(dump()?),
            "install_seed" => {
                self.directory.upgraded = Some(self.seed()?.clone());
                self.directory.seed = None;
            }
            "make_writable" => {
                if std::mem::take(&mut self.server.is_standby) {
                    self.directory.promote();
                }
                self.directory.files = ReadOnlyFiles::default();
            }
            "ensure_login" | "set_password" => {
                self.begin_write()?;
                self.directory.logins.insert(argument.to_owned(), input.to_owned());
            }
            "disable_login" => {
                self.begin_write()?;
                self.directory.logins.remove(argument);
            }
            "load_accounts" | "import_dump" | "load_server" => {
                let Dump { rows, logins, .. } = dump()?;
                self.begin_write()?;
                if function != "import_dump" {
                    self.directory.logins = logins;
                }
                if function != "load_accounts" {
                    self.rows.0 = rows;
                }
            }
            _ => panic!("the function {function} is not simulated"),
        }
        Ok(())
    }

    fn seed(&self) -> Result<&Dump, Failure> {
        self.directory.seed.as_ref().ok_or(Failure::Sql("there is no seed"))
    }

    fn connect(&self) -> Result<(), Failure> {
        if self.server.accepts_connections() { Ok(()) } else { Err(Failure::NotReady) }
    }

    fn begin_write(&mut self) -> Result<(), Failure> {
        self.connect()?;
        if self.server.is_standby {
            return Err(Failure::Sql("cannot write in a read-only transaction"));
        }
        self.directory.log(None);
        Ok(())
    }

    fn empty(&mut self) -> Result<(), Failure> {
        self.begin_write()?;
        self.rows.0.clear();
        Ok(())
    }
}
