//! Tests on the real kernel: nodes, pods and servers in network namespaces. They need root.

mod admission;
mod direct;
mod dual_stack;
mod firewalls;
mod forward;
mod frames;
mod guard;
mod host_routes;
mod links;
mod load_balancers;
mod lost_nodes;
mod narrow_paths;
mod pods;
mod policies;
mod ports;
mod primaries;
mod repair;
mod return_paths;
mod segments;
mod services;
mod shared_services;
mod tables;
mod vxlan_flows;
