//! Compares the value `restore` with the one under which a volume was filled, because a volume that
//! holds a member is never restored.
//!
//! Invariant: the record is written with the member, whether that restores or joins, and never changes.

use serde::{Deserialize, Serialize};

use super::retry::{Result, report};
use super::volume;

const RECORD: &str = "pod-restore.json";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RestoreValue {
    /// Empty if the value is.
    command: Vec<String>,
    /// The claim that holds the backup. The record of a volume may lack it.
    claim: Option<String>,
}

impl RestoreValue {
    pub(super) fn new(command: &[String]) -> RestoreValue {
        let claim = std::env::var("CORESTONE_POD_RESTORE_CLAIM").ok();
        RestoreValue { command: command.to_vec(), claim }
    }

    pub(super) fn stage(&self) -> Result {
        volume::write_record(volume::STAGED, RECORD, &serde_json::to_string(self)?)
    }

    /// Describes the difference, if the pod is asked for a backup that its volume does not come from.
    pub(super) fn mismatch(&self) -> Result<Option<String>> {
        if self.command.is_empty() {
            return Ok(None);
        }
        let recorded = volume::record(RECORD)?.and_then(|text| serde_json::from_str(&text).ok());
        match recorded {
            Some(recorded) if self.differs_from(&recorded) => {
                let (asked, found) = (self.describe(), recorded.describe());
                return Ok(Some(format!(
                    "the backup has not been restored: the value `restore` asks for {asked}, but \
                     this volume holds a member, which was created with {found}"
                )));
            }
            Some(_) => report("not restoring again: the volume was filled under this `restore`"),
            None => report(&format!(
                "Warning: the value `restore` is ignored, because this volume holds a member. It \
                 has no record of what it was restored from. {REMEDY}"
            )),
        }
        Ok(None)
    }

    fn differs_from(&self, recorded: &RestoreValue) -> bool {
        let claims = self.claim.as_ref().zip(recorded.claim.as_ref());
        self.words().ne(recorded.words()) || claims.is_some_and(|(one, other)| one != other)
    }

    /// In a record of release 0.2.4, an exact restore has no flag about the revision.
    fn words(&self) -> impl Iterator<Item = &String> {
        self.command.iter().filter(|word| *word != "--bump-revision=0")
    }

    fn describe(&self) -> String {
        match &self.claim {
            _ if self.command.is_empty() => "no backup".to_owned(),
            Some(claim) => format!("`{}` from the claim {claim}", self.command.join(" ")),
            None => format!("`{}`", self.command.join(" ")),
        }
    }
}

pub(super) const REMEDY: &str = "To replace the data with the backup, delete all members' volume \
    claims and pods. To keep the data, clear `restore`, and delete any pods that still wait";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_command_or_claim_is_another_backup() {
        let command = vec!["a.db".into(), "--bump-revision=0".into()];
        let asked = RestoreValue { command, claim: Some("x".into()) };
        for (record, differs) in [
            (r#"{"command": ["a.db", "--bump-revision=0"], "claim": "x"}"#, false),
            (r#"{"command": ["a.db", "--bump-revision=9"], "claim": "x"}"#, true),
            (r#"{"command": ["a.db"], "claim": "x"}"#, false),
            (r#"{"command": ["a.db"], "claim": null, "later": 1}"#, false),
            (r#"{"command": ["a.db"], "claim": "y"}"#, true),
            (r#"{"command": ["b.db"], "claim": "x"}"#, true),
            (r#"{"command": [], "claim": null}"#, true),
        ] {
            assert_eq!(
                asked.differs_from(&serde_json::from_str(record).unwrap()),
                differs,
                "{record}"
            );
        }
    }
}
