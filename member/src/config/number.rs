//! Parses integers as etcd does: with Go's syntax in flags, and with YAML 1.1's in a file. No library reads
//! both `01750` and `1_000` as Go does.

/// Parses a Go integer literal with an optional sign: `1_000`, `0x3e8`, `0o1750`, `01750` or
/// `0b1`. Digits after a leading zero are decimal only if they cannot be octal, as in `09`.
pub(super) fn parse(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') && !unsigned.contains(['8', '9']) => (8, &unsigned[..]),
        _ => (10, &unsigned[..]),
    };
    let has_stray_underscore =
        unsigned.starts_with('_') || digits.ends_with('_') || digits.contains("__");
    if has_stray_underscore || digits.contains(['+', '-']) {
        return None;
    }
    let magnitude = i128::from(u64::from_str_radix(&digits.replace('_', ""), radix).ok()?);
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// Parses a YAML 1.1 number that has no fraction, such as `1__000`, `1000.0` or `1e3`.
pub(super) fn parse_yaml(text: &str) -> Option<i128> {
    let plain = text.replace('_', "");
    // Printing a float gives its shortest decimal form, without an exponent.
    parse(&plain).or_else(|| parse(&plain.parse::<f64>().ok()?.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_hold_go_literals() {
        for text in ["1000", "+1000", "1_000", "0x3e8", "0X_3E8", "0o1750", "01750", "0_1750"] {
            assert_eq!(parse(text), Some(1000), "{text}");
        }
        assert_eq!(["0", "-0b11", "09"].map(parse), [Some(0), Some(-3), Some(9)]);
        assert_eq!(parse("18446744073709551615"), Some(u64::MAX.into()));
        for text in ["", "-", "0x", "_1", "1_", "1__0", "--1", "0x+1", "1.0", "1e3", " 1", "1k"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse("18446744073709551616"), None);
    }

    #[test]
    fn files_also_hold_floats_without_a_fraction() {
        for text in ["1__000_", "1000.0", "1000.", "1e3", "1.0E+3", "1_000.0", ".1e4", "01750"] {
            assert_eq!(parse_yaml(text), Some(1000), "{text}");
        }
        assert_eq!(parse_yaml("8.589934592e+09"), Some(8 << 30));
        for text in ["1.5", "1e30", "inf", "NaN", "", "1,000"] {
            assert_eq!(parse_yaml(text), None, "{text}");
        }
    }
}
