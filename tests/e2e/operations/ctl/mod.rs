//! Tests the administrative commands of `corestone ctl`.
