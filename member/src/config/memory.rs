//! Reads the flags that bound a member's memory, and derives their defaults from the memory limit,
//! which is the cgroup's limit or the machine's memory.
//!
//! Invariant: a derived budget never keeps a member from starting.
//!
//! Source: docs/reference/sizing.md and docs/design/memory.md.

use shard::resource_plan::ResourcePlan;

use super::checks::number;
use super::values::Values;
use crate::base::config_error::ConfigError;

/// A smaller budget would not hold an idle member. It is most likely meant in another unit.
const BUDGET_BYTES_MIN: u64 = 32 << 20;
/// Resident pages get this much even when the other uses take the whole budget.
const RESIDENT_BYTES_MIN: u64 = 16 << 20;
/// By default, responses may use the budget divided by this. That is an eighth of the limit.
const RESPONSE_SHARE: u64 = 6;
const BYTES_MAX: i64 = 1 << 50;

/// A member's memory limit, and the flags that divide it.
#[derive(Clone, Copy, Debug)]
pub struct MemorySettings {
    /// The cgroup's limit or the machine's memory, whichever is lower.
    pub limit_bytes: u64,
    /// `--memory-budget-bytes`, if it is set.
    pub explicit_budget_bytes: Option<u64>,
    /// `--response-memory-bytes`, if it is set.
    pub explicit_response_bytes: Option<u64>,
    /// `--test-resident-bytes`, if it is set.
    pub test_resident_bytes: Option<u64>,
}

impl MemorySettings {
    /// Reads the flags.
    pub(super) fn check(
        values: &Values,
        limit_bytes: u64,
        warnings: &mut Vec<String>,
    ) -> Result<MemorySettings, ConfigError> {
        let optional = |name, min| match values.text(name) {
            "" => Ok(None),
            _ => number(values, name, min, BYTES_MAX).map(|bytes| Some(bytes as u64)),
        };
        let settings = MemorySettings {
            limit_bytes,
            explicit_budget_bytes: optional("memory-budget-bytes", 0)?.filter(|bytes| 0 < *bytes),
            explicit_response_bytes: optional("response-memory-bytes", 1 << 20)?,
            test_resident_bytes: optional("test-resident-bytes", 0)?,
        };
        if let Some(bytes) = settings.explicit_budget_bytes.filter(|it| *it < BUDGET_BYTES_MIN) {
            return Err(ConfigError::Invalid(format!(
                "--memory-budget-bytes={bytes} is too small to run a member; give at least \
                 {}MiB, or leave the flag out",
                BUDGET_BYTES_MIN >> 20
            )));
        }
        if settings.test_resident_bytes.is_some() {
            let warning = "a test flag limits the resident pages; do not use it in production";
            warnings.push(warning.to_owned());
        }
        Ok(settings)
    }

    /// The default budget. The rest of the limit is for the kernel's own memory, socket buffers and
    /// the allocator's free space.
    pub fn default_budget_bytes(&self) -> u64 {
        self.limit_bytes / 4 * 3
    }

    /// The budget of the whole member.
    pub fn budget_bytes(&self) -> u64 {
        self.explicit_budget_bytes.unwrap_or(self.default_budget_bytes())
    }

    /// The memory for responses and watch events of the whole member.
    pub fn response_bytes(&self) -> u64 {
        let derived = self.budget_bytes().min(self.default_budget_bytes()) / RESPONSE_SHARE;
        self.explicit_response_bytes.unwrap_or(derived)
    }

    /// One keyspace's share of the budget, and the least memory for its resident pages.
    pub fn keyspace_share(&self, keyspaces: usize) -> (u64, u64) {
        match self.test_resident_bytes {
            Some(bytes) => (0, bytes),
            None => (self.budget_bytes() / keyspaces as u64, RESIDENT_BYTES_MIN),
        }
    }

    /// What is wrong with the budget of a member with this `--cores` and so many fixed keyspaces, if anything.
    /// The default number of cores needs no more memory than one.
    pub fn problem_at_start(&self, cores: u16, fixed: usize) -> Option<BudgetProblem> {
        self.problem(&ResourcePlan { fixed: fixed as u64, ..ResourcePlan::of_cores(cores.into()) })
    }

    /// What is wrong with the budget of a member with this plan, if anything.
    pub fn problem(&self, plan: &ResourcePlan) -> Option<BudgetProblem> {
        let (budget, limit) = (self.budget_bytes(), self.limit_bytes);
        let needed = plan.memory_bytes_busy() + self.explicit_response_bytes.unwrap_or(0);
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let raise_limit = format!("raise the memory limit to {} MiB", mib(needed.div_ceil(3) * 4));
        if limit - limit / 10 < budget {
            return Some(BudgetProblem {
                found: format!(
                    "the memory budget of {} MiB leaves the kernel too little of the memory limit \
                     of {} MiB",
                    mib(budget),
                    mib(limit)
                ),
                effect: "the kernel will drop pages that the member counts on, and reading them \
                         stalls all requests",
                remedy: format!(
                    "lower --memory-budget-bytes to {}MiB, or raise the memory limit",
                    self.default_budget_bytes() >> 20
                ),
            });
        }
        let is_for_cores =
            ResourcePlan { cores: 1, ..*plan }.memory_bytes_busy() < plan.memory_bytes_busy();
        (budget < needed).then(|| BudgetProblem {
            found: format!(
                "the memory budget of {} MiB is below the {} MiB that this member may need",
                mib(budget),
                mib(needed)
            ),
            effect: "under sustained writes or large responses, the member can exceed it, and the \
                     kernel kills a member that exceeds its memory limit",
            remedy: match (self.explicit_budget_bytes, needed <= self.default_budget_bytes()) {
                (None, _) => raise_limit,
                (Some(_), true) => format!("raise --memory-budget-bytes to {}MiB", mib(needed)),
                (Some(_), false) => {
                    format!("{raise_limit} and --memory-budget-bytes to {}MiB", mib(needed))
                }
            } + if is_for_cores { ", or lower --cores" } else { "" },
        })
    }
}

/// A budget that does not suit the limit or the member. Each field is a clause in lower case.
#[derive(Debug)]
pub struct BudgetProblem {
    /// What is wrong.
    pub found: String,
    /// What may happen because of it.
    pub effect: &'static str,
    /// What the operator should change.
    pub remedy: String,
}

impl std::fmt::Display for BudgetProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}; {}", self.found, self.effect, self.remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Invocation, read};
    use super::*;

    const MIB: u64 = 1 << 20;

    fn check(flags: &[&str], limit_mib: u64, keyspaces: usize) -> (MemorySettings, String) {
        let flags: Vec<_> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let Ok(Invocation::Run(values)) = read(&flags, &[]) else { panic!("{flags:?}") };
        let mut warnings = Vec::new();
        let settings = MemorySettings::check(&values, limit_mib * MIB, &mut warnings).unwrap();
        let problem =
            settings.problem_at_start(values.text("cores").parse().unwrap(), keyspaces - 1);
        warnings.extend(problem.map(|problem| problem.to_string()));
        (settings, warnings.concat())
    }

    #[test]
    fn the_defaults_follow_the_limit() {
        for flags in [&[][..], &["--memory-budget-bytes=0"]] {
            let (settings, warnings) = check(flags, 2048, 2);
            assert_eq!((settings.budget_bytes(), &*warnings), (1536 * MIB, ""));
            assert_eq!(settings.response_bytes(), 256 * MIB);
            assert_eq!(settings.keyspace_share(2), (768 * MIB, RESIDENT_BYTES_MIN));
        }
        assert_eq!(check(&[], 512, 1).1, "");
    }

    #[test]
    fn responses_shrink_with_the_budget_unless_their_flag_is_set() {
        let budget = "--memory-budget-bytes=629145600";
        assert_eq!(check(&[budget], 8192, 1).0.response_bytes(), 100 * MIB);
        assert_eq!(check(&[budget], 400, 1).0.response_bytes(), 50 * MIB);
        let (settings, warnings) = check(&[budget, "--response-memory-bytes=524288000"], 8192, 1);
        assert_eq!(settings.response_bytes(), 500 * MIB);
        assert!(warnings.contains("below the 884 MiB"), "{warnings}");
    }

    #[test]
    fn a_budget_that_does_not_suit_gives_a_warning_with_the_remedy() {
        for (flags, limit_mib, keyspaces, remedy) in [
            (&[][..], 16, 1, "raise the memory limit to 512 MiB"),
            (&[], 512, 2, "raise the memory limit to 1024 MiB"),
            (&["--cores=64"], 512, 1, "raise the memory limit to 992 MiB, or lower --cores"),
            (&["--memory-budget-bytes=67108864"], 1024, 1, "raise --memory-budget-bytes to 384M"),
            (&["--memory-budget-bytes=67108864"], 128, 1, "512 MiB and --memory-budget-bytes"),
            (&["--memory-budget-bytes=1073741824"], 1024, 1, "lower --memory-budget-bytes to 768M"),
        ] {
            let (_, warnings) = check(flags, limit_mib, keyspaces);
            assert!(warnings.contains(remedy), "{flags:?}: {warnings}");
        }
    }

    #[test]
    fn a_budget_in_another_unit_is_refused() {
        let flags = ["--memory-budget-bytes=512".to_owned()];
        let Ok(Invocation::Run(values)) = read(&flags, &[]) else { panic!() };
        let error = MemorySettings::check(&values, 1 << 30, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("too small to run a member"), "{error}");
    }
}
