//! Writes keys, names and other text from outside so that a terminal shows them as text. Control
//! characters, and those that reorder text, are escaped.

use std::borrow::Cow;
use std::fmt::{self, Write};

use base64::Engine;
use serde::Serialize;
use serde_json::{Map, Value};

/// Escapes whatever is not a printable character, and the backslash.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Escapes only control characters. Unlike [`escaped`], this leaves a shell command fit to be copied.
pub fn escaped_controls(text: &str) -> String {
    let escape = |c: char| if is_control(c) { c.escape_default().collect() } else { c.to_string() };
    text.chars().map(escape).collect()
}

/// Makes whole lines safe for a terminal, by escaping each control character but the line feed and the tab. The
/// escapes are those of JSON, which therefore keeps its value.
pub fn for_terminal(text: &str) -> Cow<'_, str> {
    let is_raw = |c: char| is_control(c) && !matches!(c, '\n' | '\t');
    if !text.contains(is_raw) {
        return text.into();
    }
    let escape =
        |c: char| if is_raw(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    text.chars().map(escape).collect()
}

/// Whether a character controls the terminal, separates lines or reverses the direction of text.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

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

/// Quotes a word for a shell command, if it needs that.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if word.contains(is_control) {
        // Only these quotes have escapes.
        return format!("$'{}'", word.as_bytes().escape_ascii());
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Encodes a value as JSON in printable ASCII.
pub fn ascii_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("the value has only strings as keys");
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            ' '..='~' => text.push(character),
            _ => character.encode_utf16(&mut [0; 2]).iter().for_each(|unit| {
                write!(text, "\\u{unit:04x}").expect("writing to a String cannot fail");
            }),
        }
    }
    text
}

/// Adds bytes to a JSON object as the text `name`. If they are not UTF-8, that text has replacement
/// characters, and the exact bytes are added as `name_base64`.
pub fn add_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    object.insert(name.to_owned(), String::from_utf8_lossy(bytes).into());
    if str::from_utf8(bytes).is_err() {
        let exact = base64::engine::general_purpose::STANDARD.encode(bytes);
        object.insert(format!("{name}_base64"), exact.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b[2J\n\x7f\u{9b}\u{202e}\\'é😀";

    #[test]
    fn a_path_stays_one_word_in_a_command() {
        assert_eq!(shell_word("/var/lib/a-1"), "/var/lib/a-1");
        assert_eq!(shell_word("/my disk/it's $x"), r"'/my disk/it'\''s $x'");
        assert_eq!(shell_word("it's\x1b\n$x"), r"$'it\'s\x1b\n$x'");
    }

    #[test]
    fn only_printable_characters_reach_the_terminal() {
        let bytes = [HOSTILE.as_bytes(), b"\xff"].concat();
        assert_eq!(escaped(&bytes), r"a\u{1b}[2J\n\u{7f}\u{9b}\u{202e}\\'é😀\xff");
    }

    #[test]
    fn json_keeps_its_value_without_a_control_character() {
        let json = for_terminal(&serde_json::to_string(HOSTILE).unwrap()).into_owned();
        assert!(!json.contains(is_control), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), HOSTILE);
    }

    #[test]
    fn control_bytes_are_escaped_and_long_keys_are_cut() {
        assert_eq!(Quoted(b"a\n\x1b[2J\"\\\xff").to_string(), r#""a\n\x1b[2J\"\\\xff""#);
        let expected = format!("\"{}\"... (513 bytes)", "k".repeat(512));
        assert_eq!(Quoted(&[b'k'; 513]).to_string(), expected);
    }

    #[test]
    fn json_is_ascii_and_keeps_every_byte() {
        let mut object = Map::new();
        add_bytes(&mut object, "text", HOSTILE.as_bytes());
        add_bytes(&mut object, "binary", b"a\xff");
        let json = ascii_json(&object);
        assert!(json.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{json}");
        let expected =
            serde_json::json!({"text": HOSTILE, "binary": "a\u{fffd}", "binary_base64": "Yf8="});
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), expected);
    }
}
