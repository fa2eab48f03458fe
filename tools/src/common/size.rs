//! Formats byte counts for display, as etcdctl and etcdutl do. Scripts parse that text, and `bytesize` would
//! print `20.5 kB` for their `20 kB`.

/// Formats a size as etcdctl does: decimal units, with one decimal place below 10.
pub(crate) fn human_size(size_bytes: i64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let mut value = size_bytes.max(0) as f64;
    if value < 10.0 {
        return format!("{value} B");
    }
    let mut unit = 0;
    while 1000.0 <= value {
        value /= 1000.0;
        unit += 1;
    }
    let value = (value * 10.0).round() / 10.0;
    let digits = usize::from(value < 10.0);
    format!("{value:.digits$} {}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_as_etcdctl_rounds_them() {
        for (size, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (20_480, "20 kB"),
            (16_384, "16 kB"),
            (2_147_483_648, "2.1 GB"),
            (1_500_000, "1.5 MB"),
        ] {
            assert_eq!(human_size(size), text);
        }
    }
}
