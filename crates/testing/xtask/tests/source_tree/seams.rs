//! Checks that the product does not go around the seams that ARCHITECTURE.md lists.

use crate::tree::{non_test_code, product_sources, root};

/// Code that belongs behind a seam.
struct Seam {
    /// Any of these texts marks such code.
    marks: &'static [&'static str],
    /// The paths below `crates` that may have it.
    homes: &'static [&'static str],
    advice: &'static str,
}

const ADD_A_JOB: &str = "add a job to the daemon's list, or implement Dialect::leader_tasks";

const SEAMS: [Seam; 12] = [
    Seam {
        marks: &[r#""mariadbd""#, r#""redis-server""#, r#""pg_control""#, "ON_ERROR_STOP"],
        homes: &["core/database-engines"],
        advice: "use the list of engines and the scripts in pontoon-database-engines",
    },
    Seam {
        marks: &[r"'\u{feff}'", "from_utf16", "decode_utf16"],
        // The Compose editor decodes nothing. It escapes this character when it writes a value.
        homes: &["common/text", "jobs/compose/src/kept/edits/text.rs"],
        advice: "use pontoon-text",
    },
    Seam {
        marks: &["tls.connect("],
        homes: &["state/cluster"],
        advice: "reach a node with NodeDialer",
    },
    Seam {
        marks: &["client::conn"],
        homes: &["common/http", "node/proxy"],
        advice: "use the client of pontoon-http",
    },
    Seam {
        marks: &["reqwest::Client::builder(", "reqwest::Client::new(", ".get(RETRY_AFTER)"],
        homes: &["common/egress"],
        advice: "use pontoon-egress",
    },
    Seam { marks: &["openat2("], homes: &["common/tree"], advice: "use pontoon-tree" },
    Seam {
        marks: &[r#""Succeeded" |"#, r#"| "Succeeded""#, r#"== "Succeeded""#],
        homes: &["core/model"],
        advice: "use PodPhase",
    },
    Seam {
        marks: &[r#".status == "True""#, r#".status != "True""#, r#".status == "False""#],
        homes: &["core/model"],
        advice: "use ConditionExt",
    },
    Seam {
        marks: &["condition(PodConditionType::Ready)", "condition(NodeConditionType::Ready)"],
        homes: &["core/model", "control/controllers/src/node_lifecycle"],
        advice: "use is_ready or ready_condition, because Ready lags during a grace period",
    },
    Seam {
        marks: &[".is_me).await", ".is_me) =>", ".is_me ||"],
        // The manager waits for its controllers to end, and a new cluster for its first election.
        homes: &[
            "state/store",
            "control/manager/src/leader.rs",
            "app/daemon/src/member/manager.rs",
        ],
        advice: ADD_A_JOB,
    },
    Seam {
        marks: &["while_leading"],
        // The jobs only start once the migrations have run.
        homes: &[
            "state/store",
            "app/daemon/src/member/leader_jobs.rs",
            "jobs/migrations/src/runner.rs",
        ],
        advice: ADD_A_JOB,
    },
    Seam {
        marks: &[".borrow().is_me"],
        // Only the leader accepts etcd's MoveLeader. Every manager checks the aggregated servers
        // for its own discovery, and only the leader stores the result.
        homes: &[
            "state/store",
            "api/etcd/src/maintenance.rs",
            "api/kube/src/aggregation/checks.rs",
        ],
        advice: ADD_A_JOB,
    },
];

#[test]
fn no_code_goes_around_a_seam() {
    let crates = root().join("crates");
    let mut faults = Vec::new();
    for file in product_sources() {
        let (code, path) = (non_test_code(&file), file.strip_prefix(&crates).unwrap());

        for seam in &SEAMS {
            let is_home = seam.homes.iter().any(|home| path.starts_with(home));
            if !is_home && seam.marks.iter().any(|mark| code.contains(mark)) {
                faults.push(format!("{}: {}", path.display(), seam.advice));
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
