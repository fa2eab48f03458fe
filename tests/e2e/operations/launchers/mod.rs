//! Tests how a member starts beside other programs' files, and through discovery.
