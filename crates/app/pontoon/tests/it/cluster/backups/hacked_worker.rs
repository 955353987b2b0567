//! What root on a worker can do to the backups, with all that the worker has during a job: its
//! memory, its files, its certificate, its signed requests, and a lender that answers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::Arc;
use std::thread::scope;

use pontoon_restic::{
    Action, Backup, Client, Credentials, Lender, Permit, Purpose, Reason, Repository, Signer,
    Source,
};

use super::super::consul::curl;
use super::super::hostile::membership;
use super::Site;
use super::gate::Step;
use super::s3::{ACCESS_KEY_ID, BUCKET, PASSWORD, SECRET_ACCESS_KEY};
use crate::harness::require;
use crate::world::{run, text};

const PAGE_BYTES: u64 = 4096;
/// The `Content-MD5` of [`JUNK`].
const JUNK_MD5: &str = "DIIfZ18TLXkLPyXnnac5pw==";
const JUNK: &str = "junk";

/// The worker must have a volume, and so must another node.
pub(super) fn assert_worker_is_confined(site: &Site, manager: &str, worker: &str) {
    let memory = tempfile::NamedTempFile::new().unwrap();
    site.gate.hold(site.world.address(worker), Step("PUT", "index"));
    scope(|scope| {
        let backup = scope.spawn(|| site.pontoon(manager, "backup now"));
        site.gate.wait_until_holding();
        copy_memory(site, worker, memory.as_file());
        site.gate.open();
        // Only the scenario's large directory may be left out.
        let done = backup.join().unwrap();
        let is_one_path = done.err.contains("error: 1 of ") && done.err.contains("other data:");
        assert!(done.ok || is_one_path, "{done:?}");
    });
    let has = |secret: &str| {
        let mut grep = Command::new("grep");
        grep.args(["-rqaF", "--devices=skip", "-e", secret]).arg(memory.path());
        grep.arg(site.world.data_dir(worker));
        run(grep).ok
    };

    let repository_of = |node: &str| {
        let listed = site.world.json(manager, &["backup", "ls"]);
        let mut all = listed["snapshots"].as_array().unwrap().iter();
        let found = all.find(|saved| saved["node"] == node && saved["kind"] == "volumes").unwrap();
        text(&found["repository"]).rsplit('/').next().unwrap().to_owned()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let root = root_client(site);
    let [own, other] = [worker, manager]
        .map(|node| runtime.block_on(root.open_nested(&repository_of(node))).unwrap());

    assert!(has(&key_of(&own)), "the search finds what the worker has");
    let root_key = site.s3().restic("", &["cat", "masterkey", "--no-lock", "--quiet"]).expect_ok();
    for secret in [PASSWORD, SECRET_ACCESS_KEY, &encryption_key(&root_key.out), &key_of(&other)] {
        assert!(!has(secret), "the worker has {secret}");
    }

    misuse_certificate(site, manager, worker);
    let before = site.s3().snapshots();
    let written = misuse_signatures(site, worker);
    runtime.block_on(misuse_lender(&own, &other, &written));
    assert_eq!(site.s3().snapshots(), before);
    runtime.block_on(forge_snapshots(&root, &own));
}

fn root_client(site: &Site) -> Client {
    let credentials = Some(Credentials {
        access_key_id: ACCESS_KEY_ID.to_owned(),
        secret_access_key: SECRET_ACCESS_KEY.into(),
        session_token: None,
    });
    let plain = Repository::new(site.gate.target().parse().unwrap(), PASSWORD);
    Client::new(Repository { credentials, is_root: true, ..plain }).in_process()
}

fn key_of(repository: &Repository) -> String {
    encryption_key(repository.nested.as_ref().unwrap().key.expose())
}

fn encryption_key(key: &str) -> String {
    text(&serde_json::from_str::<serde_json::Value>(key).unwrap()["encrypt"])
}

/// Copies the pages that the machine's daemon and its jobs have written.
fn copy_memory(site: &Site, machine: &str, mut copy: &File) {
    let search = ["pgrep", "-f", "pontoon daemon|^pontoon-restic"];
    for pid in site.world.run_inside(machine, &search).expect_ok().out.lines() {
        let process = format!("/proc/{}/root/proc/{pid}", site.world.pid(machine));
        let open = |name: &str| File::open(format!("{process}/{name}"));
        let (Ok(memory), Ok(pages)) = (open("mem"), open("pagemap")) else { continue };

        let maps = fs::read_to_string(format!("{process}/maps")).unwrap_or_default();
        for (range, _) in maps.lines().filter_map(|line| line.split_once(" rw")) {
            let page_at = |address| u64::from_str_radix(address, 16).unwrap() / PAGE_BYTES;
            let [first, end] = <[&str; 2]>::from(range.split_once('-').unwrap()).map(page_at);
            let mut entries = vec![0; usize::try_from(end - first).unwrap() * 8];
            pages.read_exact_at(&mut entries, first * 8).ok();

            // The two highest bits say that a page is in memory, or swapped out.
            let mut page = vec![0; PAGE_BYTES.try_into().unwrap()];
            for (number, _) in (first..end).zip(entries.chunks(8)).filter(|(_, bits)| bits[7] >= 64)
            {
                if memory.read_exact_at(&mut page, number * PAGE_BYTES).is_ok() {
                    copy.write_all(&page).unwrap();
                }
            }
        }
    }
}

/// The status of the server's answer. A write has [`JUNK`] as its content.
fn status_of(method: &str, url: &str, headers: &BTreeMap<String, String>) -> String {
    let mut curl = Command::new(require("curl"));
    curl.args([
        "--silent",
        "--noproxy",
        "*",
        "--output",
        "/dev/null",
        "--write-out",
        "%{http_code}",
    ]);
    curl.args(["--max-time", "60", "-X", method, url]);
    if method == "PUT" {
        curl.args(["--header", "Content-Type:", "--data-binary", JUNK]);
    }
    for (name, value) in headers.iter().filter(|(name, _)| *name != "content-length") {
        let header = if value.is_empty() { format!("{name};") } else { format!("{name}: {value}") };
        curl.args(["--header", &header]);
    }
    run(curl).out
}

fn misuse_certificate(site: &Site, manager: &str, worker: &str) {
    let credentials = &membership(&site.world, worker)["credentials"];
    let pem = ["certificate_pem", "key_pem"].map(|field| text(&credentials[field])).join("\n");
    let file = site.world.machine_dir(worker).join("client.pem").display().to_string();
    fs::write(&file, pem).unwrap();

    for port_and_path in [
        "6443/api/v1/namespaces/kube-system/secrets/pontoon-backup",
        "10250/backups/run",
        "10250/volumes/download",
        "10250/volumes/borrow",
    ] {
        let url = format!("https://{}:{port_and_path}", site.world.address(manager));
        let request = ["-k", "-w", "%{http_code}", "--cert", &file, &url];
        let response = curl(&site.world, worker, &request).expect_ok().out;
        assert!(response.ends_with("403"), "{url}: {response}");
    }
}

/// Tries the worker's last signatures on other requests. Returns the path of a pack of its own.
fn misuse_signatures(site: &Site, worker: &str) -> String {
    let last = |step| site.gate.last(site.world.address(worker), step);
    let (pack, write) = last(Step("PUT", "data"));
    let ((lock, read), (_, remove)) = (last(Step("GET", "locks")), last(Step("DELETE", "locks")));
    let config = format!("http://{}/{BUCKET}/cluster/config", site.gate.address);

    assert_eq!(status_of("GET", &lock, &read), "404", "the signature is still good");
    assert_eq!(status_of("PUT", &pack, &write), "412");
    for headers in [&write, &read, &remove, &BTreeMap::new()] {
        for (method, url) in [("GET", &config), ("PUT", &config), ("DELETE", &pack)] {
            assert_eq!(status_of(method, url, headers), "403", "{method} {url}");
        }
    }
    pack[pack.rfind("/data/").unwrap() + 1..].to_owned()
}

fn lender_of(repository: &Repository) -> Arc<Lender> {
    let purpose = Purpose::Backup { host: "lender".to_owned(), tags: vec!["true".to_owned()] };
    Arc::new(Lender::new(repository, purpose).unwrap())
}

async fn misuse_lender(own: &Repository, other: &Repository, pack: &str) {
    let (lender, other) = (lender_of(own), &other.nested.as_ref().unwrap().name);
    let write = |path: &str| Action::Write { path: path.to_owned(), md5: JUNK_MD5.to_owned() };
    let list = |directory: &str| Action::List { directory: directory.to_owned(), page: None };
    for action in [
        Action::Read { path: "../../config".to_owned() },
        Action::Read { path: format!("../{other}/config") },
        Action::Remove { path: pack.to_owned() },
        Action::Remove { path: "config".to_owned() },
        list("../../snapshots"),
        list("keys"),
        write("config"),
        write(&format!("snapshots/{}", "0".repeat(64))),
    ] {
        let refusal = lender.permit(action.clone()).await.unwrap_err();
        assert_eq!(refusal.reason, Reason::Denied, "{action:?}");
    }
    assert_eq!(lender.permit(write(pack)).await, Ok(Permit::Written));

    // This server would obey the header if the signature did not cover it.
    let permit = lender.permit(write(&format!("data/00/{}", "0".repeat(64)))).await;
    let Ok(Permit::Signed { url, mut headers }) = permit else { panic!("{permit:?}") };
    headers.insert("x-amz-copy-source".to_owned(), format!("/{BUCKET}/cluster/config"));
    assert_eq!(status_of("PUT", &url, &headers), "403");
}

/// Temporary access gives one snapshot, with the lender's host and tags.
async fn forge_snapshots(root: &Client, own: &Repository) {
    let files = tempfile::tempdir().unwrap();
    let forged = Backup {
        tags: vec!["pontoon=cluster".to_owned()],
        ..Backup::new("forger", vec![Source::new(files.path(), "/forged")])
    };
    let borrowed = own.for_borrower(Some("access".to_owned()));
    let borrower = Client::new(borrowed).in_process().signed_by(lender_of(own));
    for _ in 0..2 {
        borrower.backup(&forged, None).await.unwrap();
    }

    let mut added = root.snapshots().await.unwrap();
    added.retain(|snapshot| snapshot.paths == ["/forged"]);
    let [added] = added.try_into().unwrap();
    assert_eq!((&*added.host, &*added.tags.concat()), ("lender", "true"));
    root.forget(&[added.id]).await.unwrap();
}
