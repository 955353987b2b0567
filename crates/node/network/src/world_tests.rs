//! Tests on the real kernel: nodes, pods and servers in network namespaces. They need root.

mod dual_stack;
mod firewalls;
mod forward;
mod frames;
mod guard;
mod links;
mod load_balancers;
mod lost_nodes;
mod pods;
mod policies;
mod ports;
mod repair;
mod return_paths;
mod segments;
mod services;
mod tables;
