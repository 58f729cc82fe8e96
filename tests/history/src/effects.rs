//! Checks that a request id has at most one effect. The effects come from the log or another
//! authoritative record, and are compared with the acknowledgements that clients received.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    pub request: String,
    /// The log index, or another number that no two effects share.
    pub at: u64,
    /// Id of the created resource, as in the acknowledgement.
    pub made: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub request: String,
    /// The log index in the answer.
    pub at: u64,
    /// Id of the object in the answer.
    pub made: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EffectError {
    #[error("one request took effect twice: {first:?} and {second:?}")]
    Twice { first: Effect, second: Effect },
    /// A request was acknowledged, but it has no effect, or the effect was lost again.
    #[error("acknowledged and not there: {0:?}")]
    Lost(Ack),
    /// A request was acknowledged with another effect than it had.
    #[error("acknowledged as {told:?}, but it was {was:?}")]
    Other { told: Ack, was: Effect },
}

/// Compares effects with acknowledgements. If an answer was repeated, `acks` may contain every
/// copy; all of them must be right.
///
/// # Errors
/// The first request with two effects or, if there is none, the first wrong answer.
pub fn check(effects: &[Effect], acks: &[Ack]) -> Result<(), EffectError> {
    let mut happened: BTreeMap<&str, &Effect> = BTreeMap::new();
    for effect in effects {
        if let Some(first) = happened.insert(&effect.request, effect) {
            return Err(EffectError::Twice {
                first: first.clone(),
                second: effect.clone(),
            });
        }
    }
    for told in acks {
        match happened.get(told.request.as_str()) {
            None => return Err(EffectError::Lost(told.clone())),
            Some(was) if was.at != told.at || was.made != told.made => {
                return Err(EffectError::Other {
                    told: told.clone(),
                    was: (*was).clone(),
                });
            }
            Some(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::{Ack, Effect, EffectError, check};

    fn effect(request: &str, at: u64, made: &str) -> Effect {
        Effect {
            request: request.into(),
            at,
            made: made.into(),
        }
    }

    fn ack(request: &str, at: u64, made: &str) -> Ack {
        Ack {
            request: request.into(),
            at,
            made: made.into(),
        }
    }

    #[test]
    fn one_effect_acknowledged_many_times_is_good() {
        let effects = [effect("r1", 4, "i-1"), effect("r2", 5, "i-2")];
        // The client of r2 never got an answer.
        assert_eq!(
            check(&effects, &[ack("r1", 4, "i-1"), ack("r1", 4, "i-1")]),
            Ok(())
        );
    }

    #[test]
    fn two_effects_are_found_even_without_an_acknowledgement() {
        let effects = [
            effect("r1", 4, "i-1"),
            effect("r2", 5, "i-2"),
            effect("r1", 9, "i-3"),
        ];
        assert!(matches!(
            check(&effects, &[]),
            Err(EffectError::Twice {
                second: Effect { at: 9, .. },
                ..
            })
        ));
    }

    #[test]
    fn a_lost_acknowledged_request_is_found() {
        let lost = ack("r7", 4, "i-1");
        assert_eq!(
            check(&[effect("r1", 4, "i-1")], std::slice::from_ref(&lost)),
            Err(EffectError::Lost(lost))
        );
    }

    #[test]
    fn a_retry_with_another_answer_is_found() {
        let effects = [effect("r1", 4, "i-1")];
        for told in [ack("r1", 5, "i-1"), ack("r1", 4, "i-2")] {
            assert!(matches!(
                check(&effects, &[ack("r1", 4, "i-1"), told.clone()]),
                Err(EffectError::Other { told: found, .. }) if found == told
            ));
        }
    }
}
