//! `status`, `ps`, `top`, `logs`, `volume` and `backup`, for the owner and for a team's deployer.

use serde_json::json;

use super::Laptop;
use crate::world::wait_until;

/// Creates a namespace with a claim, and a pod that no node takes.
fn add_team(laptop: &Laptop, team: &str) {
    laptop.world.api_create("a", "/api/v1/namespaces", &json!({"metadata": {"name": team}}));

    let pod =
        json!({"nodeSelector": {"disk": "none"}, "containers": [{"name": "a", "image": "box:1"}]});
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    for (resource, spec) in [("pods", pod), ("persistentvolumeclaims", claim)] {
        let object = json!({"metadata": {"name": format!("of-{team}")}, "spec": spec});
        laptop.world.api_create("a", &format!("/api/v1/namespaces/{team}/{resource}"), &object);
    }
}

pub(super) fn commands_show_what_the_roles_allow(laptop: &Laptop) {
    laptop.close_port(6443);
    add_team(laptop, "crew");
    add_team(laptop, "rivals");
    let mate = |line: &str| laptop.pontoon_as("mate", line);
    mate("login root@my-server --role pontoon:deployer --namespace crew").expect_ok();

    for line in ["ps -A", "volume ls -A"] {
        let (all, own) = (laptop.pontoon(line).expect_ok().out, mate(line).expect_ok().out);
        assert!(all.contains("of-crew") && all.contains("of-rivals"), "{all}");
        assert!(own.contains("of-crew") && !own.contains("of-rivals"), "{own}");
    }
    wait_until("the manager explains the pod", || {
        mate("ps").expect_ok().err.contains("of-crew: Unschedulable").then_some(())
    });

    assert!(laptop.pontoon("status").expect_ok().out.contains("Leader    a"));
    let status = mate("status").expect_ok().out;
    assert!(status.contains("namespace crew") && !status.contains("Leader"), "{status}");
    mate("top").expect_ok();
    mate("traffic").expect_ok();
    // The login has selected the namespace, and renewing it keeps that.
    mate("login root@my-server").expect_ok();
    assert!(mate("requests").expect_ok().err.contains("namespace: crew"));
    assert!(mate("backup status").expect_ok().out.contains("an administrator can"));

    // The stack is not named after its directory.
    let notes = laptop.pontoon("logs web").expect_ok().err;
    assert!(notes.contains("web is shop_web"), "{notes}");

    for (line, reason) in [
        ("volume ls -n rivals", "cannot list persistentvolumeclaims"),
        ("traffic -n rivals", "cannot get pods/log"),
        ("requests -n rivals", "cannot get pods/log"),
        ("volume erase --all -n crew", "cluster-admin"),
        ("backup setup /mnt/backups", "cluster-admin"),
        ("backup restore /mnt/backups", "/bin/pontoon backup restore"),
    ] {
        let error = mate(line).expect_error();
        assert!(error.contains(reason), "{line}: {error}");
    }
}
