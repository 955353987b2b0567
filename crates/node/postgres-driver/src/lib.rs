//! Drives one PostgreSQL server.
