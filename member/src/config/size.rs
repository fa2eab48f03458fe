//! Parses and prints sizes with units. As in Kubernetes, `G` and `GB` are powers of 1000, and `Gi`
//! and `GiB` are powers of 1024.

use bytesize::ByteSize;

use super::number;
use super::values::Values;

/// What a size must be, for error messages.
pub(super) const EXPECTED: &str = "a number of bytes, or a size such as 512MiB or 8GB";

const PREFIXES: [&str; 6] = ["", "K", "M", "G", "T", "P"];

/// Flags that accept any size, each with the size below which a unit was probably forgotten.
pub(super) const PLAUSIBLE_BYTES_MIN: [(&str, i128); 4] = [
    ("quota-backend-bytes", 1_000_000),
    ("space-reserve-bytes", 64 << 10),
    ("scrub-bytes-per-second", 4 << 10),
    ("max-request-bytes", 1 << 10),
];

/// Parses a number of bytes, which may be negative, or a size such as `8GiB`, `1.5 GB` or `512Mi`.
/// Letter case does not matter. A fraction of a byte is dropped.
pub fn parse_size(text: &str) -> Result<i64, String> {
    let bytes = text.parse().ok().or_else(|| number::parse(text)).or_else(|| with_unit(text));
    let bytes = bytes.ok_or_else(|| format!("give {EXPECTED}"))?;
    i64::try_from(bytes).map_err(|_| "give a size below 8192 PiB".to_owned())
}

fn with_unit(text: &str) -> Option<i128> {
    let bytes = text.parse::<ByteSize>().ok().filter(|_| text.ends_with(char::is_alphabetic))?.0;
    // Most flags give 0 a special meaning, which rounding must not select.
    (0 < bytes || !text.contains(|digit| matches!(digit, '1'..='9'))).then_some(bytes.into())
}

/// Prints a size in the largest unit that divides it, and in bytes.
pub(super) fn format(bytes: i128) -> String {
    let mut units = (1..PREFIXES.len() as u32).rev().flat_map(|power| {
        [(1024_i128.pow(power), power, "iB"), (1000_i128.pow(power), power, "B")]
    });
    match units.find(|(unit, ..)| bytes != 0 && bytes % unit == 0) {
        Some((unit, power, end)) => {
            format!("{} {}{end} ({bytes} bytes)", bytes / unit, PREFIXES[power as usize])
        }
        None if bytes == 1 => "1 byte".to_owned(),
        None => format!("{bytes} bytes"),
    }
}

/// Warns of each size that is too small to be meant.
pub(super) fn check_plausible(values: &Values, warnings: &mut Vec<String>) {
    for (name, min) in PLAUSIBLE_BYTES_MIN {
        if let Some(bytes) = values.text(name).parse().ok().filter(|it| (1..min).contains(it)) {
            warnings.push(format!(
                "--{name} is only {}; if you meant more, give a unit such as MiB or GiB",
                format(bytes)
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_decimal_or_binary() {
        for text in ["8GiB", "8Gi", "8 gib", "8192MiB", "8589934592B", "0x2_0000_0000"] {
            assert_eq!(parse_size(text), Ok(8 << 30), "{text}");
        }
        for text in ["1.5GB", "1.5G", "1500 MB", "1500000kB", ".0015T", "01500000000"] {
            assert_eq!(parse_size(text), Ok(1_500_000_000), "{text}");
        }
        assert_eq!(["-1", "0B", "0x1B", "0.1KiB"].map(parse_size), [-1, 0, 27, 102].map(Ok));
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["", "GiB", "1.5", "8 ", "8iB", "8GG", "1.2.3G", "-1GiB", "0.1B", "8é"] {
            assert!(parse_size(text).unwrap_err().contains("such as"), "{text}");
        }
        for text in ["8192PiB", &("9".repeat(38) + "PiB")] {
            assert!(parse_size(text).unwrap_err().contains("below"), "{text}");
        }
    }

    #[test]
    fn sizes_are_printed_exactly() {
        assert_eq!([0, 1, 1025].map(format), ["0 bytes", "1 byte", "1025 bytes"]);
        assert_eq!(format(1_572_864), "1536 KiB (1572864 bytes)");
        assert_eq!(format(2_000_000), "2 MB (2000000 bytes)");
    }
}
