//! The handshake between two members: sender, receiver, cluster and incarnation. The transport's
//! client sends it once per stream. Before checking it, the transport compares `from` with the
//! peer's certificate.

use bytes::{BufMut, Bytes, BytesMut};

const FORMAT: u32 = 1;
/// The format, the cluster id, `from`, `to` and the incarnation, in this order.
const ENCODED_BYTES: usize = 4 + 16 + 8 + 8 + 8;

/// The first message of a stream between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    pub cluster_id: [u8; 16],
    pub from: u64,
    /// Member id that the sender expects at the other end.
    pub to: u64,
    /// How often the sender has started with its directory.
    pub incarnation: u64,
}

/// Why a stream is refused (invariant B5).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefused {
    #[error("malformed handshake")]
    Malformed,
    #[error("the peer belongs to another cluster")]
    WrongCluster,
    #[error("the peer expects member {meant}, but this is member {own}")]
    WrongMember { meant: u64, own: u64 },
    /// A newer incarnation of the sender was seen before. This one is a restored backup or a stale
    /// process.
    #[error("incarnation {found} of member {from} is older than {known}")]
    OldIncarnation { from: u64, found: u64, known: u64 },
}

impl PeerHello {
    /// Encodes the handshake with a fixed length, for the first frame or a header of the stream.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(ENCODED_BYTES);
        out.put_u32_le(FORMAT);
        out.put_slice(&self.cluster_id);
        out.put_u64_le(self.from);
        out.put_u64_le(self.to);
        out.put_u64_le(self.incarnation);
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, PeerRefused> {
        let u64_at = |at: usize| -> Option<u64> {
            Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
        };
        let read = || -> Option<Self> {
            if bytes.len() != ENCODED_BYTES || bytes.get(..4)? != FORMAT.to_le_bytes() {
                return None;
            }
            Some(Self {
                cluster_id: bytes.get(4..20)?.try_into().ok()?,
                from: u64_at(20)?,
                to: u64_at(28)?,
                incarnation: u64_at(36)?,
            })
        };
        read().ok_or(PeerRefused::Malformed)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_handshake_survives_its_bytes_and_any_cut_is_refused() {
        let hello = PeerHello {
            cluster_id: [7; 16],
            from: 1,
            to: 2,
            incarnation: 3,
        };
        let bytes = hello.encode();
        assert_eq!(PeerHello::decode(&bytes), Ok(hello));
        for cut in 0..bytes.len() {
            assert_eq!(
                PeerHello::decode(&bytes[..cut]),
                Err(PeerRefused::Malformed)
            );
        }
    }
}
