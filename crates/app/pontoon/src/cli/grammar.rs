//! Checks that every command follows the grammar.
