//! Hashes and verifies passwords with bcrypt on a worker thread. One operation takes about 100 ms,
//! which must not delay other requests.
//!
//! Invariant: a job that gets no random bytes fails alone, and uses no weaker ones.

use std::io;

use shard::effect::PasswordJob;
use shard::input::PasswordOutcome;

use super::thread::Worker;
use crate::base::error::Fault;
use crate::files::data_directory::random_bytes;

/// bcrypt ignores bytes beyond this length. Like etcd, corestone refuses to hash a longer password.
const PASSWORD_SIZE_BYTES_MAX: usize = 72;

/// Hashes and verifies passwords.
#[derive(Debug)]
pub struct PasswordWorker {
    cost: u32,
    random: fn() -> io::Result<[u8; 16]>,
}

impl PasswordWorker {
    /// `cost` is the bcrypt cost factor, from 4 to 31. Each increment doubles the time per hash.
    pub fn new(cost: u32) -> PasswordWorker {
        PasswordWorker { cost, random: random_bytes::<16> }
    }

    fn perform(&self, job: PasswordJob) -> io::Result<PasswordOutcome> {
        let random = self.random;
        Ok(match job {
            PasswordJob::Hash { password } if PASSWORD_SIZE_BYTES_MAX < password.len() => {
                PasswordOutcome::TooLong
            }
            PasswordJob::Hash { password } => {
                let hash = bcrypt::hash_with_salt(password, self.cost, random()?);
                PasswordOutcome::Hashed(hash.expect("the settings have a valid cost").to_string())
            }
            PasswordJob::Compare { password, password_hash } => {
                // These come first, so that a failure does not reveal whether the password is right.
                let (secret, login_key) = (random()?, random()?);
                match bcrypt::verify(password, &password_hash) {
                    Ok(true) => PasswordOutcome::Match { secret, login_key },
                    // A malformed hash matches no password.
                    Ok(false) | Err(_) => PasswordOutcome::Mismatch,
                }
            }
        })
    }
}

impl Worker for PasswordWorker {
    type Job = (u64, PasswordJob);
    type Report = (u64, PasswordOutcome);
    const NAME: &'static str = "passwords";

    fn work(
        &mut self,
        (number, job): (u64, PasswordJob),
    ) -> Result<Option<(u64, PasswordOutcome)>, Fault> {
        Ok(Some((number, self.perform(job).unwrap_or(PasswordOutcome::NoRandomness))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(job: PasswordJob) -> PasswordOutcome {
        let (number, outcome) = PasswordWorker::new(4).work((7, job)).unwrap().unwrap();
        assert_eq!(number, 7);
        outcome
    }

    #[test]
    fn each_hash_has_its_own_salt() {
        let hash = || done(PasswordJob::Hash { password: "a".to_owned() });
        assert_ne!(hash(), hash());
    }

    #[test]
    fn a_job_without_random_bytes_fails_alone() {
        let mut worker = PasswordWorker { cost: 4, random: || Err(io::Error::other("refused")) };
        let compare = |password: &str| PasswordJob::Compare {
            password: password.to_owned(),
            password_hash: bcrypt::hash("a", 4).unwrap(),
        };
        for job in [PasswordJob::Hash { password: "a".to_owned() }, compare("a"), compare("b")] {
            assert_eq!(worker.work((7, job)).unwrap(), Some((7, PasswordOutcome::NoRandomness)));
        }
    }

    #[test]
    fn a_password_matches_only_its_own_hash() {
        let password = "a password".to_string();
        let hashed = done(PasswordJob::Hash { password: password.clone() });
        let PasswordOutcome::Hashed(password_hash) = hashed else { panic!("{hashed:?}") };
        let compare = |password: &str| {
            let (password, password_hash) = (password.to_string(), password_hash.clone());
            done(PasswordJob::Compare { password, password_hash })
        };
        let same = [compare(&password), compare(&password)];
        assert!(same.iter().all(|outcome| matches!(outcome, PasswordOutcome::Match { .. })));
        assert_ne!(same[0], same[1], "token secrets are random");
        assert_eq!(compare("another"), PasswordOutcome::Mismatch);
        let long = PasswordJob::Hash { password: "x".repeat(73) };
        assert_eq!(done(long), PasswordOutcome::TooLong);
        let garbage = PasswordJob::Compare { password, password_hash: "no hash".to_string() };
        assert_eq!(done(garbage), PasswordOutcome::Mismatch);
        // jBCrypt's second test vector. It has the `$2a$` prefix, as etcd's hashes do.
        let password_hash = "$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe";
        let known = PasswordJob::Compare {
            password: "a".to_string(),
            password_hash: password_hash.to_string(),
        };
        assert!(matches!(done(known), PasswordOutcome::Match { .. }));
    }
}
