//! Volumes and backups.
