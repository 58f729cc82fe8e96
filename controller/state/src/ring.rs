//! A bounded collection that many owners use. When it is full, the owner with the most entries
//! loses its oldest first, so a flood does not displace other owners' entries.

use imbl::{OrdMap, OrdSet};

/// Entries by owner and key. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rings<O: Ord + Clone, K: Ord + Clone, V: Clone> {
    rings: OrdMap<O, Ring<K, V>>,
    by_weight: OrdSet<(usize, O)>,
    weight: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Ring<K: Ord + Clone, V: Clone> {
    items: OrdMap<K, (V, usize)>,
    weight: usize,
}

impl<O: Ord + Clone, K: Ord + Clone, V: Clone> Default for Rings<O, K, V> {
    fn default() -> Self {
        Self {
            rings: OrdMap::new(),
            by_weight: OrdSet::new(),
            weight: 0,
        }
    }
}

impl<O: Ord + Clone, K: Ord + Clone, V: Clone> Rings<O, K, V> {
    /// Adds an entry whose key must be new. Its weight counts towards the bound.
    pub fn put(&mut self, owner: &O, key: K, value: V, weight: usize) {
        let mut ring = self.take_out(owner);
        ring.items.insert(key, (value, weight));
        ring.weight += weight;
        self.put_back(owner, ring);
    }

    pub fn remove(&mut self, owner: &O, key: &K) {
        let mut ring = self.take_out(owner);
        if let Some((_, weight)) = ring.items.remove(key) {
            ring.weight -= weight;
        }
        self.put_back(owner, ring);
    }

    /// The oldest entry of the owner with the greatest weight.
    pub fn next_out(&self) -> Option<(&O, &K, &V)> {
        let (_, owner) = self.by_weight.get_max()?;
        let (key, (value, _)) = self.rings.get(owner)?.items.get_min()?;
        Some((owner, key, value))
    }

    /// The oldest entry of each owner.
    pub fn oldest(&self) -> impl Iterator<Item = (&O, &K, &V)> {
        self.rings.iter().filter_map(|(owner, ring)| {
            let (key, (value, _)) = ring.items.get_min()?;
            Some((owner, key, value))
        })
    }

    /// Returns one owner's entries from a key on, oldest first.
    pub fn from<'a>(
        &'a self,
        owner: &O,
        first: K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, O, K, V> {
        let items = self.rings.get(owner).map(|ring| ring.items.range(first..));
        let items = items.into_iter().flatten();
        items.map(|(key, (value, _))| (key, value))
    }

    /// The total weight of all owners.
    pub fn weight(&self) -> usize {
        self.weight
    }

    fn take_out(&mut self, owner: &O) -> Ring<K, V> {
        let ring = self.rings.remove(owner).unwrap_or_else(|| Ring {
            items: OrdMap::new(),
            weight: 0,
        });
        self.by_weight.remove(&(ring.weight, owner.clone()));
        self.weight -= ring.weight;
        ring
    }

    fn put_back(&mut self, owner: &O, ring: Ring<K, V>) {
        if !ring.items.is_empty() {
            self.weight += ring.weight;
            self.by_weight.insert((ring.weight, owner.clone()));
            self.rings.insert(owner.clone(), ring);
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_entries() {
        let mut rings = Rings::default();
        for at in 0..3 {
            rings.put(&"quiet", at, (), 1);
        }
        for at in 3..1_000 {
            rings.put(&"greedy", at, (), 1);
            while rings.weight() > 100 {
                let (owner, key, ()) = rings.next_out().expect("something is kept");
                let (owner, key) = (*owner, *key);
                assert_eq!(owner, "greedy");
                rings.remove(&owner, &key);
            }
        }
        let oldest: Vec<_> = rings
            .oldest()
            .map(|(owner, at, ())| (*owner, *at))
            .collect();
        assert_eq!(oldest, [("greedy", 903), ("quiet", 0)]);
        assert_eq!(rings.from(&"greedy", 998).count(), 2);
        assert_eq!(rings.from(&"nobody", 0).count(), 0);
        for at in 0..3 {
            rings.remove(&"quiet", &at);
        }
        assert_eq!((rings.weight(), rings.oldest().count()), (97, 1));
    }
}
