//! Hashes and verifies passwords with bcrypt on a worker thread. One operation takes about 100 ms,
//! which must not delay other requests.

use shard::effect::PasswordJob;
use shard::input::PasswordOutcome;

use super::thread::Worker;
use crate::base::error::Fault;
use crate::files::data_directory::random_u64;

/// bcrypt ignores bytes beyond this length. Like etcd, corestone refuses to hash a longer password.
const PASSWORD_SIZE_BYTES_MAX: usize = 72;

/// Hashes and verifies passwords.
#[derive(Debug)]
pub struct PasswordWorker {
    cost: u32,
}

impl PasswordWorker {
    /// `cost` is the bcrypt cost factor. Each increment doubles the time per hash.
    pub fn new(cost: u32) -> PasswordWorker {
        PasswordWorker { cost }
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
        let outcome = match job {
            PasswordJob::Hash { password } if PASSWORD_SIZE_BYTES_MAX < password.len() => {
                PasswordOutcome::TooLong
            }
            PasswordJob::Hash { password } => match bcrypt::hash(password, self.cost) {
                Ok(hash) => PasswordOutcome::Hashed(hash),
                Err(error) => return Err(Fault::Password(error.to_string())),
            },
            // A malformed hash matches no password.
            PasswordJob::Compare { password, password_hash } => {
                match bcrypt::verify(password, &password_hash) {
                    Ok(true) => PasswordOutcome::Match { secret: secret()?, login_key: secret()? },
                    Ok(false) | Err(_) => PasswordOutcome::Mismatch,
                }
            }
        };
        Ok(Some((number, outcome)))
    }
}

/// Returns the unguessable prefix for a new auth token.
fn secret() -> Result<[u8; 16], Fault> {
    let draw = || random_u64().map_err(|error| Fault::Password(error.to_string()));
    let mut secret = [0; 16];
    secret[..8].copy_from_slice(&draw()?.to_le_bytes());
    secret[8..].copy_from_slice(&draw()?.to_le_bytes());
    Ok(secret)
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
