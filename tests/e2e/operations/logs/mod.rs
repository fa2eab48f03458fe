//! Tests that the log records what an operator needs to know.
