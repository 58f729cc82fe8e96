//! The history of a disk or a data directory, as a chain of random marks. Counters repeat after a
//! restore of the cluster, but marks do not, so any two copies can be compared.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// A lineage remembers this many marks. Of copies that are further apart, the order is unknown.
pub const MARKS_MAX: usize = 32;

/// A host's reason for refusing to start or copy a disk under another image than its own. The state
/// machine recognizes it in a failed collection, so it must not be reworded.
pub const OTHER_IMAGE: &str = "the guest's disk was made on another image; the operator can keep it \
                               as `cloudctl cluster differences` says, and a rebuild erases it";

/// One point in a lineage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Mark {
    /// The value of the lineage's first mark.
    #[n(0)]
    pub origin: u64,
    /// The position in the lineage, from 1.
    #[n(1)]
    pub number: u64,
    #[n(2)]
    pub value: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The value of the first mark.
    pub origin: u64,
    /// The number of the newest mark.
    pub count: u64,
    /// The values of the last marks, newest first.
    pub recent: Vec<u64>,
}

/// How one copy relates to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Same,
    /// The other copy was made from this one, which has not been written since.
    Older,
    Newer,
    /// Each has been written since they parted.
    Diverged,
    Unknown,
}

impl Relation {
    /// Returns whether the other copy makes this one dispensable.
    pub fn is_superseded(self) -> bool {
        matches!(self, Self::Same | Self::Older)
    }
}

impl Lineage {
    /// Returns the lineage with a further mark, or a new one. `random` must not repeat.
    pub fn extended(previous: Option<Self>, random: u64) -> Self {
        let mut lineage = previous.unwrap_or(Self {
            origin: random,
            count: 0,
            recent: Vec::new(),
        });
        lineage.count = lineage.count.saturating_add(1);
        lineage.recent.insert(0, random);
        lineage.recent.truncate(MARKS_MAX);
        lineage
    }

    pub fn newest(&self) -> Mark {
        Mark {
            origin: self.origin,
            number: self.count,
            value: self.recent.first().copied().unwrap_or_default(),
        }
    }

    /// Returns whether the lineage has passed through a mark, or `None` if it no longer remembers.
    pub fn contains(&self, mark: Mark) -> Option<bool> {
        if mark.origin != self.origin || mark.number > self.count {
            return Some(false);
        }
        let age = usize::try_from(self.count - mark.number).ok()?;
        self.recent.get(age).map(|value| *value == mark.value)
    }
}

/// Returns how `copy` relates to `other`. A copy that an agent before 0.5.0 has written has no lineage.
pub fn compare(copy: Option<&Lineage>, other: Option<&Lineage>) -> Relation {
    let (Some(copy), Some(other)) = (copy, other) else {
        return Relation::Unknown;
    };
    match (other.contains(copy.newest()), copy.contains(other.newest())) {
        (Some(true), Some(true)) => Relation::Same,
        (Some(true), _) => Relation::Older,
        (_, Some(true)) => Relation::Newer,
        (Some(false), Some(false)) => Relation::Diverged,
        (None, _) | (_, None) => Relation::Unknown,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn of(marks: impl IntoIterator<Item = u64>) -> Option<Lineage> {
        let extend = |lineage, mark| Some(Lineage::extended(lineage, mark));
        marks.into_iter().fold(None, extend)
    }

    #[test]
    fn any_two_copies_have_a_relation() {
        let far = MARKS_MAX as u64;
        for (copy, other, expected) in [
            (of([7, 8]), of([7, 8]), Relation::Same),
            (of([7]), of([7, 8]), Relation::Older),
            (of([7, 8, 9]), of([7]), Relation::Newer),
            (of([7, 8]), of([7, 9]), Relation::Diverged),
            (of([7, 8]), of([7, 9, 5]), Relation::Diverged),
            (of([7]), of([6, 7]), Relation::Diverged),
            (of([1]), of(1..=far), Relation::Older),
            (of([1]), of(1..=far + 1), Relation::Unknown),
            (of([]), of([7]), Relation::Unknown),
        ] {
            let relation = compare(copy.as_ref(), other.as_ref());
            assert_eq!(relation, expected, "{copy:?} and {other:?}");
        }
    }
}
