//! Tests the certificates and keys that a member accepts and refuses.
