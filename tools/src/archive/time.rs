//! Times in an archive, which are microseconds since 1970 on the clock of the host that runs the
//! backup.

use std::time::Duration;

use jiff::Timestamp;

pub(super) fn microseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Formats a time in UTC, without rounding, so that [`parse`] returns the same time.
pub(super) fn show(time_us: i64) -> String {
    Timestamp::from_microsecond(time_us)
        .map_or("an invalid time".to_owned(), |time| format!("{time:.6}"))
}

pub(super) fn parse(text: &str) -> Result<i64, &'static str> {
    let time = text.trim().parse::<Timestamp>();
    time.map(Timestamp::as_microsecond).map_err(|_| {
        "give a date, a time and a UTC offset, such as 2030-01-31T14:05:00Z or \
         2030-01-31T15:05:00.25+01:00"
    })
}
