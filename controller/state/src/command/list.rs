//! The macro that turns the list in `command.rs` into [`super::Command`] and its dispatch.

use crate::cluster::version;

/// Each entry is `NUMBER since VERSION Name(c: Type)`, or
/// `NUMBER since VERSION Name { 0 field: Type, … }`, followed by `=> effect` and, unless only the
/// control plane sends it, `, When audit`. `VERSION` is the first [cluster version](version) whose
/// controllers know the command.
///
/// An effect checks first, and then makes changes that cannot fail.
///
/// An entry without a version or an effect does not match this macro, so it does not compile.
macro_rules! commands {
    ($(
        $(#[$doc:meta])*
        $number:literal since $version:literal $name:ident
        $(($command:ident: $type:ty))?
        $({ $($index:literal $field:ident: $field_type:ty),+ })?
        => $effect:path $(, $when:ident $audit:path)?;
    )*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Encode)]
        pub enum Command {$(
            $(#[$doc])*
            #[n($number)]
            $name($(#[n(0)] $type)? $($(#[n($index)] $field_type),+)?),
        )*}

        /// Reads what the derived `Encode` writes. A derived `Decode` is one function, whose frame
        /// takes half of a thread's stack in an unoptimized build, so each command has its own.
        impl<'bytes, C> Decode<'bytes, C> for Command {
            fn decode(decoder: &mut Decoder<'bytes>, _: &mut C) -> Result<Self, decode::Error> {
                let start = decoder.position();
                if decoder.array()? != Some(2) {
                    return Err(decode::Error::message("expected enum (2-element array)").at(start));
                }
                let start = decoder.position();
                let read: fn(&mut Decoder<'_>) -> Result<Self, decode::Error> = match decoder.i64()? {
                    $($number => |decoder| {
                        #[derive(Decode)]
                        struct Fields($(#[n(0)] $type)? $($(#[n($index)] $field_type),+)?);
                        let Fields($($command)? $($($field),+)?) = decoder.decode()?;
                        Ok(Self::$name($($command)? $($($field),+)?))
                    },)*
                    number => return Err(decode::Error::unknown_variant(number).at(start)),
                };
                read(decoder)
            }
        }

        /// The highest number of a [`Command`]. Numbers have no gaps.
        pub const COMMAND_MAX: u64 = [$($number),*].len() as u64 - 1;

        const _: () = assert!(
            list::versions_are_in_order(&[$($version),*]),
            "a command's version is at least that of the one before it, and at most version::MAX"
        );

        impl Command {
            /// The cluster version that introduced this command. Some values of its fields may
            /// need a later one; [`version::needed`] covers those.
            pub fn since(&self) -> u32 {
                match self {$(Self::$name { .. } => $version,)*}
            }

            pub fn number(&self) -> u64 {
                match self {$(Self::$name { .. } => $number,)*}
            }

            pub(crate) fn run(&self, state: &mut State) -> Result<Outcome, Refusal> {
                match self {$(
                    Self::$name($($command)? $($($field),+)?) => {
                        $effect(state, $($command)? $($(Clone::clone($field)),+)?)
                    }
                )*}
            }

            #[allow(unused_variables, reason = "some commands have no audit record")]
            pub(crate) fn note(&self, state: &State, when: When) -> Option<Note> {
                match self {$(
                    Self::$name($($command)? $($($field),+)?) => commands!(
                        @note when (state, $($command)? $($(Clone::clone($field)),+)?)
                        $($when $audit)?
                    ),
                )*}
            }
        }
    };
    (@note $now:ident $arguments:tt) => { None };
    (@note $now:ident ($($argument:tt)*) $when:ident $audit:path) => {
        if $now == When::$when { $audit($($argument)*).into() } else { None }
    };
}
pub(super) use commands;

/// Commands are only appended, so a later one never has a lower version.
pub(super) const fn versions_are_in_order(versions: &[u32]) -> bool {
    let mut index = 1;
    while index < versions.len() && versions[index - 1] <= versions[index] {
        index += 1;
    }
    index == versions.len() && versions[index - 1] <= version::MAX
}

/// Which state an audit record is built from. A command that deletes its resource needs the state
/// before. Records are part of the state hash, so a command's choice never changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    Before,
    After,
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn versions_never_fall_and_never_pass_the_highest() {
        assert!(versions_are_in_order(&[0, 0, 2, version::MAX]));
        assert!(!versions_are_in_order(&[0, 2, 1, version::MAX]));
        assert!(!versions_are_in_order(&[0, version::MAX + 1]));
    }
}
