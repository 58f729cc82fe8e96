//! Isolation levels, which hosts offer and which launches and projects require.

use minicbor::{Decode, Encode};

/// The kinds of isolation, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Isolation {
    /// Emulation, which is not a security boundary.
    #[n(0)]
    None,
    /// A shared kernel with separate user ids (containers).
    #[n(2)]
    SharedKernel,
    /// Hardware virtualisation.
    #[n(1)]
    Hardware,
}

impl Isolation {
    pub fn word(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::SharedKernel => "shared-kernel",
            Self::Hardware => "hardware",
        }
    }
}
