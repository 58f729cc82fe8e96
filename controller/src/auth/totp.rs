//! One-time codes (RFC 6238) and recovery codes, all derived from a person's seed.

use data_encoding::BASE32_NOPAD;
use nube_state::identity::person::{Code, RECOVERY_CODES};
use nube_types::PrincipalId;
use ring::hmac;

use super::is_same;
use super::secret::Secret;

const STEP_S: u64 = 30;

/// The part of the secret that the authenticator gets. The rest keeps the recovery codes from it.
const SHARED_KEY_BYTES: usize = 20;

/// Computes and checks the codes of one person.
pub struct Generator {
    secret: [u8; 32],
}

impl Generator {
    pub fn new(secret: &Secret, person: PrincipalId, seed: u64) -> Self {
        let context = [person.0, seed].map(u64::to_be_bytes);
        Self {
            secret: secret.derive("totp", context.as_flattened()),
        }
    }

    fn key(&self) -> &[u8] {
        &self.secret[..SHARED_KEY_BYTES]
    }

    /// Returns the key in the form that an authenticator app takes.
    pub fn base32(&self) -> String {
        BASE32_NOPAD.encode(self.key())
    }

    /// Returns the six-digit code of a time step.
    fn code(&self, step: u64) -> String {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, self.key()),
            &step.to_be_bytes(),
        );
        // This is the dynamic truncation of RFC 4226, section 5.3: the low four bits of the last
        // byte are the offset of a 31-bit number.
        let start = usize::from(tag.as_ref()[19] & 15);
        let number = u32::from_be_bytes(std::array::from_fn(|at| tag.as_ref()[start + at]));
        format!("{:06}", (number & 0x7fff_ffff) % 1_000_000)
    }

    /// Returns the recovery code of this number, as four groups of four hexadecimal digits.
    pub fn recovery_code(&self, number: u8) -> String {
        let digits = blake3::keyed_hash(&self.secret, &[number]).to_hex();
        [0, 4, 8, 12].map(|at| &digits[at..at + 4]).join("-")
    }

    /// Accepts the steps beside the current one too, and any spaces, dashes and letter case.
    pub fn verify(&self, typed: &str, now_s: u64) -> Option<Code> {
        let normalize = |text: &str| {
            text.replace(|c: char| !c.is_alphanumeric(), "")
                .to_lowercase()
        };
        let typed = normalize(typed);
        let current_step = now_s / STEP_S;
        let step = (current_step.saturating_sub(1)..=current_step + 1)
            .find(|step| is_same(&self.code(*step), &typed));
        let recovery = (0..RECOVERY_CODES)
            .find(|number| is_same(&normalize(&self.recovery_code(*number)), &typed));
        step.map(Code::Step).or(recovery.map(Code::Recovery))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn codes_match_the_rfc_and_last_for_three_steps() {
        let generator = Generator {
            secret: *b"12345678901234567890............",
        };
        assert_eq!(
            generator.verify("081 804", 1_111_111_109),
            Some(Code::Step(37_037_036))
        );
        assert_eq!(generator.verify("287082", 89), Some(Code::Step(1)));
        assert_eq!(generator.verify("287082", 90), None);
        assert_eq!(generator.verify("", 59), None);
        assert_eq!(
            generator.verify(&generator.recovery_code(9).to_uppercase(), 0),
            Some(Code::Recovery(9))
        );
    }
}
