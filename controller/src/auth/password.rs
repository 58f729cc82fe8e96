//! Hashes passwords with Argon2id, and limits how often passwords and codes can be tried. The
//! limits are per controller and in memory, so they treat an unknown address like a known one.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use argon2::password_hash::SaltString;
use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use governor::Quota;
use nube_types::{PrincipalId, Queue};
use tonic::Status;
use unicode_normalization::UnicodeNormalization;

use super::Rates;
use crate::wire::status;

const CHARS_MIN: usize = 10;
const CHARS_MAX: usize = 256;

pub struct Attempts {
    by_source: Rates,
    /// This limit is tighter than `by_person`, so that one source cannot lock a person out.
    by_both: Rates,
    by_person: Rates,
    /// One-time codes are counted only after the right password or link.
    codes: Rates,
    /// Limits the refusals that enter the audit log.
    reports: Rates,
    /// Each hash takes 19 MiB and a core.
    hashing: Queue<Option<IpAddr>>,
}

impl Default for Attempts {
    fn default() -> Self {
        // A limit allows `burst` attempts at once, and then one more every `seconds`.
        let rates = |burst, seconds| {
            let quota =
                Quota::with_period(Duration::from_secs(seconds)).zip(NonZeroU32::new(burst));
            Rates::from_quota(
                quota
                    .map(|(quota, burst)| quota.allow_burst(burst))
                    .expect("neither is zero"),
            )
        };
        Self {
            by_source: rates(60, 2),
            by_both: rates(10, 60),
            by_person: rates(30, 20),
            codes: rates(10, 600),
            reports: rates(20, 60),
            hashing: Queue::new(1, 1),
        }
    }
}

/// Checks the length of a new password.
pub fn check_new(field: &str, password: &str) -> Result<(), Status> {
    match password.chars().take(CHARS_MAX + 1).count() {
        CHARS_MIN..=CHARS_MAX => Ok(()),
        _ => Err(status::invalid(
            field,
            format!("{CHARS_MIN} to {CHARS_MAX} characters; several words make a good one"),
        )),
    }
}

fn subscriber(source: Option<&str>) -> Option<IpAddr> {
    source?.parse().ok().map(nube_types::net::subscriber)
}

fn hash(password: &str, salt: &str) -> argon2::password_hash::Result<String> {
    let salt = SaltString::from_b64(salt)?;
    Ok(Argon2::default()
        .hash_password(password.as_bytes(), &salt)?
        .to_string())
}

/// Converts to NFC, because keyboards and systems differ in how they compose accented letters.
fn normalized(password: &str) -> String {
    password.nfc().collect()
}

/// Returns the position of the first of the `stored` hashes that is the password's. The password is
/// hashed once for all hashes with this salt and the current parameters, and again for each other.
fn position(
    password: &str,
    salt: &str,
    stored: &[String],
) -> argon2::password_hash::Result<Option<usize>> {
    let computed = hash(password, salt)?;
    // In the PHC format, the algorithm, the parameters and the salt precede the last `$`.
    let settings = computed
        .rsplit_once('$')
        .map_or("", |(settings, _)| settings);
    let is_match = |candidate: &String| match candidate.starts_with(settings) {
        true => super::is_same(candidate, &computed),
        false => PasswordHash::new(candidate).is_ok_and(|parsed| {
            Argon2::default()
                .verify_password(password.as_bytes(), &parsed)
                .is_ok()
        }),
    };
    Ok(stored.iter().position(is_match))
}

impl Attempts {
    /// Counts an attempt, and fails if its source or its person has used up a limit.
    pub fn count(&self, source: Option<&str>, person: Option<PrincipalId>) -> Result<(), Status> {
        let source = format!("{:?}", subscriber(source));
        let mut counted = self.by_source.count(&source);
        if let Some(person) = person {
            counted = counted
                .and_then(|()| self.by_both.count(&format!("{source} {person}")))
                .and_then(|()| self.by_person.count(&person.to_string()));
        }
        counted.map_err(status::too_many_attempts)
    }

    pub fn count_code(&self, person: PrincipalId) -> Result<(), Status> {
        self.codes
            .count(&person.to_string())
            .map_err(status::too_many_attempts)
    }

    pub fn may_report(&self) -> bool {
        self.reports.count(&String::new()).is_ok()
    }

    /// Runs `work` on a blocking thread, once the source has its turn in the hashing queue.
    async fn in_turn<T: Send + 'static>(
        &self,
        source: Option<&str>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let turn = self.hashing.take(subscriber(source)).await;
        // The turn lasts as long as the work, also if the caller has left.
        let done = tokio::task::spawn_blocking(move || (work(), turn)).await;
        done.map(|(result, _turn)| result)
            .map_err(|error| status::fault("hashing", &error))
    }

    /// Returns a password's hash in the PHC format, which records the parameters.
    pub async fn hash(
        &self,
        source: Option<&str>,
        password: String,
        salt: String,
    ) -> Result<String, Status> {
        self.in_turn(source, move || hash(&normalized(&password), &salt))
            .await?
            .map_err(|error| status::fault("hashing", &error))
    }

    /// Returns the position of the first stored hash that is the password's. It takes as long for
    /// any number of hashes with this salt, also for none.
    pub async fn verify(
        &self,
        source: Option<&str>,
        password: String,
        salt: String,
        stored: Vec<String>,
    ) -> Result<Option<usize>, Status> {
        let check = move || {
            let normalized = normalized(&password);
            match position(&normalized, &salt, &stored)? {
                // Releases before 0.4.0 stored the password as it was typed.
                None if normalized != password => position(&password, &salt, &stored),
                position => Ok(position),
            }
        };
        let position: argon2::password_hash::Result<_> = self.in_turn(source, check).await?;
        position.map_err(|error| status::fault("hashing", &error))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn one_network_cannot_guess_on_or_lock_a_person_out() {
        let (attempts, person) = (Attempts::default(), Some(PrincipalId(1)));
        let passed = |source: fn(u32) -> String| {
            (0..50)
                .filter(|number| attempts.count(Some(&source(*number)), person).is_ok())
                .count()
        };
        assert_eq!(passed(|number| format!("2001:db8::{number}")), 10);
        assert_eq!(passed(|number| format!("192.0.2.{number}")), 20);
        assert!(
            hash("a password", "0123456789abcdef")
                .expect("a hash")
                .starts_with("$argon2id$v=19$m=19456,t=2,p=1$")
        );
    }

    #[tokio::test]
    async fn a_password_matches_in_either_composition_and_as_an_older_release_stored_it() {
        const SALT: &str = "c2FsdHNhbHRzYWx0";
        let attempts = Attempts::default();
        let composed = "caf\u{e9} au lait";
        let decomposed = "cafe\u{301} au lait";
        let matches = async |typed: &str, stored: &String| {
            let position = attempts.verify(
                None,
                typed.to_owned(),
                SALT.to_owned(),
                vec![stored.clone()],
            );
            position.await.expect("checked").is_some()
        };
        let new = attempts
            .hash(None, decomposed.to_owned(), SALT.to_owned())
            .await
            .expect("hashed");
        assert!(matches(composed, &new).await && matches(decomposed, &new).await);
        assert!(!matches("cafe au lait", &new).await);
        let old = hash(decomposed, SALT).expect("hashed");
        assert!(matches(decomposed, &old).await);
    }
}
