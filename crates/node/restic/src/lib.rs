//! Repositories in the format of restic.
