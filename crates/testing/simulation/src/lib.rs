//! Deterministic simulation of the leader's jobs. This crate's README says what is real, what fails,
//! and what is checked.

#![cfg(test)]

mod agent;
mod backups;
mod cluster;
mod db_commands;
mod directories;
mod disk;
mod engine;
mod faults;
mod host;
mod ledger;
mod manager;
mod postgres;
mod project;
mod runner;
mod second_commands;
mod stories;
mod system;
mod user;
