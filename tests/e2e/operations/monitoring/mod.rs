//! Tests the metrics, and the alerts that are built on them.
