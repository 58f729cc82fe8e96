//! Encodes the keys of records as bytes that sort like the keys themselves, because the
//! store keeps all records in one ordered key space.

pub trait KeyBytes {
    /// Appends the key. Numbers are big-endian, so that their bytes sort like the numbers.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl KeyBytes for u64 {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_be_bytes());
    }
}

impl KeyBytes for u32 {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_be_bytes());
    }
}

/// Nothing marks the end of the text, so it may only be the last part of a key.
impl KeyBytes for String {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.as_bytes());
    }
}

impl<const LENGTH: usize> KeyBytes for [u8; LENGTH] {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }
}

impl KeyBytes for crate::RequestId {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
    }
}

impl<T: KeyBytes> KeyBytes for Option<T> {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.is_some().into());
        if let Some(key) = self {
            key.append_to(bytes);
        }
    }
}

impl<A: KeyBytes, B: KeyBytes> KeyBytes for (A, B) {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
        self.1.append_to(bytes);
    }
}
