//! The ways around a site's domain and its password.

use super::{Cluster, assert_refused};

const ADMIN: &str = "services:
  web:
    image: box:1
    scale: 0
    labels:
      traefik.http.routers.admin.middlewares: staff
      traefik.http.middlewares.staff.basicauth.users: 'ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='";

pub(super) fn a_new_domain_leaves_no_way_around(cluster: &Cluster) {
    let directory = cluster.write("backoffice", &[("compose.yaml", ADMIN)]);
    let dev = |line: &str| cluster.dev(&directory, line);
    dev("deploy").expect_ok();
    let refused = dev("domain add backoffice.test web:80 --yes");
    assert_refused(refused, &["to everyone", "middleware \"staff\"", "Nothing has changed"]);
    dev("stack rm backoffice").expect_ok();

    let node_ports = || {
        let nodes = "jsonpath={.items[*].spec.ports[*].nodePort}";
        cluster.kubectl(&format!("get services -o {nodes}")).split_whitespace().count()
    };
    let before = node_ports();
    dev("deploy --name draft --image box:1 --port 80 --replicas 0 --no-site-check").expect_ok();
    assert_eq!(node_ports(), before + 1);
    dev("domain add draft.test web:80 --stack draft --no-site-check").expect_ok();
    assert_eq!(node_ports(), before);
    dev("env set A=1 --stack draft").expect_ok();
    assert_eq!(node_ports(), before);
    dev("stack rm draft").expect_ok();
}
