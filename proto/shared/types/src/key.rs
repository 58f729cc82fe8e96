//! Encodes the keys of records as bytes that sort like the keys themselves, because the
//! store keeps all records in one ordered key space.

pub trait KeyBytes {
    /// The key without its newtypes, such as `u64` for every id. It sorts like the key. Maps that
    /// are keyed by it share their compiled code.
    type Plain: Ord + Clone + std::fmt::Debug;

    fn plain(&self) -> Self::Plain;

    /// Appends the key. Numbers are big-endian, so that their bytes sort like the numbers.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl KeyBytes for u64 {
    type Plain = u64;

    fn plain(&self) -> Self::Plain {
        *self
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_be_bytes());
    }
}

impl KeyBytes for u32 {
    type Plain = u64;

    fn plain(&self) -> Self::Plain {
        u64::from(*self)
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_be_bytes());
    }
}

/// Nothing marks the end of the text, so it may only be the last part of a key.
impl KeyBytes for String {
    type Plain = Self;

    fn plain(&self) -> Self::Plain {
        self.clone()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.as_bytes());
    }
}

impl<const LENGTH: usize> KeyBytes for [u8; LENGTH] {
    type Plain = Self;

    fn plain(&self) -> Self::Plain {
        *self
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }
}

impl KeyBytes for crate::RequestId {
    type Plain = Self;

    fn plain(&self) -> Self::Plain {
        *self
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
    }
}

impl<T: KeyBytes> KeyBytes for Option<T> {
    type Plain = Option<T::Plain>;

    fn plain(&self) -> Self::Plain {
        self.as_ref().map(T::plain)
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.is_some().into());
        if let Some(key) = self {
            key.append_to(bytes);
        }
    }
}

impl<A: KeyBytes, B: KeyBytes> KeyBytes for (A, B) {
    type Plain = (A::Plain, B::Plain);

    fn plain(&self) -> Self::Plain {
        (self.0.plain(), self.1.plain())
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
        self.1.append_to(bytes);
    }
}
