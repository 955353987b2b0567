//! `pontoon members`: the nodes as gossip sees them.

use pontoon_admin_types::cluster::membership::{MemberList, MemberSummary};

use crate::cli::OutputFormat;
use crate::cli::admin::{MembersFormat, MembersOptions};
use crate::client::{DaemonClient, Whole};
use crate::output::{self, Stdout, TextTable, or_dash};

/// `pontoon members`.
///
/// # Errors
/// When this node is not in a cluster.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &MembersOptions,
) -> anyhow::Result<()> {
    let members = client.get_as::<MemberList>("/pontoon/v1/members").await?;
    if options.format == Some(MembersFormat::Consul) {
        return consul_members(&members);
    }
    output::print(output, members.document(), |_| {
        let mut table = TextTable::new(&["NAME", "ADDRESS", "STATUS", "ROLE", "VERSION"]);
        for MemberSummary { name, address, status, role, version } in &members.known.members {
            table.row([name, address, status, role, version].map(String::clone).into());
        }
        table
    })
}

/// The members in the columns of `consul members`.
fn consul_members(members: &Whole<MemberList>) -> anyhow::Result<()> {
    let consul = members.known.consul.as_ref();
    let build = or_dash(consul.map(|consul| &consul.build));
    let datacenter = or_dash(consul.map(|consul| &consul.datacenter));
    let row = |member: &MemberSummary| {
        let (kind, segment) = match member.role == "manager" {
            true => ("server", "<all>"),
            false => ("client", "<default>"),
        };
        // A suspected node counts as alive, as in Consul.
        let status = match member.status == "suspect" {
            true => "alive".to_owned(),
            false => member.status.clone(),
        };
        // The version of Consul's gossip protocol, which its agents show.
        let protocol = "2";
        let [kind, protocol, segment] = [kind, protocol, segment].map(str::to_owned);
        let (name, address) = (member.name.clone(), member.address.clone());
        vec![name, address, status, kind, build.clone(), protocol, datacenter.clone(), segment]
    };
    let mut rows: Vec<Vec<String>> = members.known.members.iter().map(row).collect();
    // Servers first, then by name. The last column is the segment, and `<all>` is sorted before
    // `<default>`.
    let order = |row: &Vec<String>| (row.last().cloned(), row[0].clone());
    rows.sort_by_key(order);
    let headings = ["Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Segment"];
    let headings = headings.map(str::to_owned);
    let spaces_between_columns = 2;
    let rows = rows.iter().map(Vec::as_slice);
    output::print_columns_with_gap(&headings, rows, spaces_between_columns, &mut Stdout)?;
    output::print_warning(members.document());
    Ok(())
}
