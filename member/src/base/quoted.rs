//! Formats keys and names from a backup so that they are safe to print.

use std::fmt;

/// Displays bytes in double quotes and escapes everything but printable ASCII, so that a key cannot
/// forge a line or control the terminal. Long input is truncated and followed by its size.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub &'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES_MAX)];
        write!(f, "\"{}\"", shown.escape_ascii())?;
        if shown.len() < self.0.len() {
            write!(f, "... ({} bytes)", self.0.len())?;
        }
        Ok(())
    }
}

const SHOWN_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_bytes_are_escaped_and_long_keys_are_cut() {
        assert_eq!(Quoted(b"a\n\x1b[2J\"\\\xff").to_string(), r#""a\n\x1b[2J\"\\\xff""#);
        let expected = format!("\"{}\"... (513 bytes)", "k".repeat(512));
        assert_eq!(Quoted(&[b'k'; 513]).to_string(), expected);
    }
}
