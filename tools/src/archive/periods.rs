//! Divides a series into *periods*, within which the times rise and are equally trustworthy, and finds
//! the period that has a given time.
//!
//! Invariant: unless the operator overrides it, a time is looked up only in a period whose clock
//! nothing has contradicted, and only if no other such period has that time.

use super::error::ArchiveError;
use super::segment::{Doubt, Header};
use super::series::Series;
use super::time;

/// Consecutive segments, of one or more eras.
#[derive(Clone, Debug)]
pub(super) struct Period {
    /// The first segment.
    pub sequence: u64,
    pub from_us: i64,
    /// The last readable segment.
    pub last: Header,
    pub doubt: Doubt,
}

/// Returns the periods, oldest first. It reads one header per era.
pub(super) async fn read(series: &Series) -> Result<Vec<Period>, ArchiveError> {
    let (mut ends, mut next) = (Vec::new(), series.tail.clone());
    while let Some(last) = next {
        let before = last.era.unwrap_or_default().sequence.saturating_sub(1);
        ends.push(last);
        next = series.readable_header(series.retained_from(), before, &mut Vec::new()).await?;
    }
    Ok(join(ends))
}

/// `ends` has the last header of each era, newest first.
fn join(ends: Vec<Header>) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    // The run of the era after this one, and the doubt that applies to all eras of that run.
    let (mut later_run, mut run_doubt, mut later_doubt) = (None, Doubt::None, Doubt::None);
    // The first segments of a series have no time.
    for last in ends.into_iter().filter(|last| 0 < last.time_us) {
        let era = last.era.unwrap_or_default();
        if later_run.replace(era.run) != Some(era.run) {
            // If a clock jumped and did not return, either side of the jump may be the wrong one.
            run_doubt = match (era.doubt(), later_doubt) {
                (doubt @ Doubt::Jumped, _) | (_, doubt @ Doubt::WentBack) => doubt,
                _ => Doubt::None,
            };
        }
        later_doubt = era.doubt();
        let doubt = if era.doubt() == Doubt::None { run_doubt } else { era.doubt() };
        match periods.last_mut() {
            Some(later)
                if [doubt, later.doubt] == [Doubt::None; 2] && last.time_us <= later.from_us =>
            {
                (later.sequence, later.from_us) = (era.sequence, era.from_us);
            }
            _ => periods.push(Period { sequence: era.sequence, from_us: era.from_us, last, doubt }),
        }
    }
    periods.reverse();
    periods
}

/// The period in which to look for a time, or why none can be used. `periods` is not empty.
pub(super) fn find(
    periods: &[Period],
    time_us: i64,
    trusts_clock: bool,
) -> Result<&Period, String> {
    let has_time = |it: &&Period| (it.from_us..=it.last.time_us).contains(&time_us);
    let is_trusted = |it: &&Period| it.doubt == Doubt::None;
    let (trusted, doubted): (Vec<_>, Vec<_>) =
        periods.iter().filter(has_time).partition(is_trusted);
    let remedy = "give --to-revision, or --trust-clock to go by the times as they were recorded";
    // A period that only a later clock has put in doubt may have been the right one.
    let has_rival = doubted.iter().any(|it| it.last.era.unwrap_or_default().doubt() == Doubt::None);
    match (&trusted[..], &doubted[..]) {
        ([period], _) if !has_rival => Ok(period),
        ([.., period], _) | ([], [.., period]) if trusts_clock => Ok(period),
        ([_, ..], _) => Err(format!("the backup's clock showed it more than once; {remedy}")),
        ([], [.., period]) => Err(format!("{}; {remedy}", period.describe())),
        ([], []) => {
            // The search in the first or the last period reports where the archive begins or ends.
            let first = periods.first().filter(is_trusted).filter(|it| time_us < it.from_us);
            let last = periods.last().filter(is_trusted).filter(|it| it.last.time_us < time_us);
            first.or(last).ok_or_else(|| {
                "the backup's clock, which was wrong at times, did not show it while the backup ran; \
                 `corestone backup list` shows the times and revisions"
                    .to_owned()
            })
        }
    }
}

impl Period {
    pub(super) fn describe(&self) -> String {
        let (from, to) = (time::show(self.from_us), time::show(self.last.time_us));
        format!("the times from {from} to {to} may be wrong: {}", self.doubt.reason())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::segment::Era;

    /// The first segment of the period that each time is found in. An era is a run, its first and
    /// last time, and its doubt.
    fn found<const N: usize>(
        eras: &[(u64, i64, i64, Doubt)],
        times_us: [i64; N],
        trusts_clock: bool,
    ) -> [Option<u64>; N] {
        let ends = eras.iter().enumerate().map(|(index, &(run, from_us, time_us, doubt))| {
            let era = Era { sequence: index as u64 + 1, from_us, run, doubt: doubt.into() };
            Header { time_us, era: Some(era), ..Header::default() }
        });
        let periods = join(ends.rev().collect());
        times_us.map(|time_us| find(&periods, time_us, trusts_clock).ok().map(|it| it.sequence))
    }

    #[test]
    fn a_jump_that_is_undone_affects_only_its_own_times() {
        for (from_us, to_us) in [(12, 18), (90, 96)] {
            let eras = [
                (1, 10, 20, Doubt::None),
                (1, from_us, to_us, Doubt::Jumped),
                (1, 26, 40, Doubt::None),
            ];
            assert_eq!(found(&eras, [15, 23, 30], false), [Some(1), None, Some(3)]);
        }
    }

    #[test]
    fn a_jump_that_stays_puts_its_whole_run_in_doubt() {
        let eras = [
            (1, 1, 10, Doubt::None),
            (2, 10, 20, Doubt::None),
            (2, 50, 60, Doubt::Jumped),
            (3, 61, 70, Doubt::None),
        ];
        assert_eq!(found(&eras, [5, 15, 55, 65], false), [Some(1), None, None, Some(4)]);
        assert_eq!(found(&eras, [15, 30, 55], true), [Some(2), None, Some(3)]);
    }

    #[test]
    fn a_start_in_the_past_puts_both_runs_in_doubt() {
        let eras = [
            (1, 20, 30, Doubt::None),
            (2, 30, 90, Doubt::None),
            (3, 5, 9, Doubt::WentBack),
            (4, 10, 25, Doubt::None),
        ];
        assert_eq!(found(&eras, [7, 15, 22, 28, 50], false), [None, Some(4), None, Some(1), None]);
        // A restart with the same wrong clock reaches the times of the run that was right.
        let eras = [(1, 30, 90, Doubt::None), (2, 5, 9, Doubt::WentBack), (3, 10, 60, Doubt::None)];
        assert_eq!(found(&eras, [50], false), [None]);
    }
}
