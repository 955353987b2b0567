//! Images, sites, users, alerts and usage.
