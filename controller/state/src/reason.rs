//! The texts that `apply` stores in `Instance::reason` and in the details of state events.
//! They are part of the state hash, so they never change. No other code matches on them.

use std::fmt;

/// Generates [`Reason`] from templates. Fields are listed in the order of their placeholders.
macro_rules! reasons {
    ($($name:ident $({ $($field:ident),+ })? = $template:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason<'a> {
            $($name $({ $($field: &'a str),+ })?,)*
            /// Text from an agent.
            Other(&'a str),
        }

        impl fmt::Display for Reason<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$name $({ $($field),+ })? => {
                        write!(f, $template $($(, $field = $field)+)?)
                    })*
                    Self::Other(text) => f.write_str(text),
                }
            }
        }

        impl<'a> Reason<'a> {
            /// The first template that matches.
            pub fn parse(text: &'a str) -> Self {
                $(if let Some(&[$($($field),+)?]) = fields($template, text).as_deref() {
                    return Self::$name $({ $($field),+ })?;
                })*
                Self::Other(text)
            }

            #[cfg(test)]
            fn examples() -> Vec<Self> {
                vec![$(Self::$name $({ $($field: stringify!($field)),+ })?),*]
            }
        }
    };
}

reasons! {
    PoweredOff = "the guest switched itself off",
    HostDiskFull = "paused because its host's disk is full; it resumes when there is space",
    HostLost = "its host was lost; it waits for room on another",
    HostLostWithoutBackup = "its host was lost and it has no intact backup, so it waits for the host",
    HostLostWithCopy =
        "its host was lost, and another has a copy that may be newer than its backups; the operator \
         must settle that with `cloudctl cluster differences`",
    HostRemoved { host } =
        "its host {host} was removed for ever, and its disk with it; delete it and launch another",
    DiskLost { name } =
        "its host lost it, disk and all; `cloudctl start {name}` makes it anew from its image, \
         or delete it",
    DiskMissing { disk, advice } = "its {disk} is missing on its host; {advice}",
    TimedOut { state, retry } =
        "its host did not finish `{state}` in time; try `cloudctl {retry}` or delete it",
    SpendingLimit = "its project reached a spending limit; see `cloudctl budget show`",
    Suspended = "the operator suspended its project",
    ProjectEnded = "it was stopped at its project's end date",
    OutsideHours = "it starts with the next lesson of its class",
    NoRoomInTime = "no host had room for it in time; start it to wait again",
    RoomNeeded = "it was stopped, because another server needed its room",
    TurnOver = "it was stopped at the end of its turn, because another server waited for its device",
    IdleWithDevice = "it was stopped when it was idle, to free its device",
    OutsideTimetable = "it is stopped until its next hours",
    Placed { host } = "placed on {host}",
    Replaced { host, lost } = "placed anew on {host}: {lost} was lost",
    Moved { host, from } = "moved to {host} from {from}",
    NodeReachable = "reachable",
    NodeUnreachable = "unreachable",
    NodeFenced = "fenced: nothing that may be replaced runs there",
    OverlayConflict { holder } = "its overlay address or key belongs to host {holder}",
    TrafficCapped = "it reports more traffic than its link carries; the rest waits",
    StateChangedBecause { from, to, reason } = "{from} → {to}: {reason}",
    StateChanged { from, to } = "{from} → {to}",
}

impl Reason<'_> {
    /// Returns whether a limit of the instance's project has stopped it.
    pub fn is_limit(self) -> bool {
        matches!(
            self,
            Self::SpendingLimit | Self::Suspended | Self::ProjectEnded | Self::OutsideHours
        )
    }

    /// Returns whether it says why the cluster has stopped an instance, and so outlasts the shutdown.
    pub fn explains_stop(self) -> bool {
        self.is_limit()
            || matches!(
                self,
                Self::NoRoomInTime
                    | Self::RoomNeeded
                    | Self::TurnOver
                    | Self::IdleWithDevice
                    | Self::OutsideTimetable
            )
    }

    /// The text of an event for a caller who may not see the names of hosts.
    pub fn without_hosts(self) -> String {
        match self {
            Self::Placed { .. } => Self::Placed { host: "a host" },
            Self::Replaced { .. } => Self::Replaced {
                host: "another host",
                lost: "its host",
            },
            Self::Moved { .. } => Self::Moved {
                host: "another host",
                from: "its host",
            },
            other => other,
        }
        .to_string()
    }
}

/// The value of each `{placeholder}`, if the text matches the template.
fn fields<'a>(template: &str, text: &'a str) -> Option<Vec<&'a str>> {
    // Between the braces, the template alternates between literal text and placeholder names.
    let mut literals = template.split(['{', '}']).step_by(2).peekable();
    let mut rest = text.strip_prefix(literals.next()?)?;
    let mut fields = Vec::new();
    while let Some(literal) = literals.next() {
        let (field, after) = match literals.peek() {
            Some(_) => rest.split_once(literal)?,
            None => (rest.strip_suffix(literal)?, ""),
        };
        fields.push(field);
        rest = after;
    }
    rest.is_empty().then_some(fields)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn every_reason_is_parsed_from_its_text() {
        for reason in Reason::examples() {
            assert_eq!(Reason::parse(&reason.to_string()), reason);
        }
    }

    #[test]
    fn other_text_is_kept() {
        for text in [
            "",
            "reachable?",
            "start machine: no KVM",
            "placed anew on h1",
        ] {
            assert_eq!(Reason::parse(text), Reason::Other(text));
            assert_eq!(Reason::parse(text).to_string(), text);
        }
    }

    #[test]
    fn tenants_get_placements_without_host_names() {
        let masked = |text| Reason::parse(text).without_hosts();
        assert_eq!(masked("placed on h1"), "placed on a host");
        assert_eq!(
            masked("placed anew on h2: h1 was lost"),
            "placed anew on another host: its host was lost"
        );
    }
}
