//! A sorted map that usually has one entry, and stores that entry without allocating.

use smallvec::SmallVec;

/// The entries, sorted by key.
pub(super) struct Few<K, V>(SmallVec<(K, V), 1>);

impl<K, V> Default for Few<K, V> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}

impl<K: Ord + Copy, V: Default> Few<K, V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.0.get(self.find(key).ok()?).map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let at = self.find(key).ok()?;
        self.0.get_mut(at).map(|(_, value)| value)
    }

    /// Returns the value for `key`, inserting a default if there is none.
    pub(super) fn at(&mut self, key: K) -> &mut V {
        let at = self.find(key).unwrap_or_else(|at| {
            self.0.insert(at, (key, V::default()));
            at
        });
        &mut self.0[at].1
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        *self.at(key) = value;
    }

    pub(super) fn remove(&mut self, key: K) -> Option<V> {
        self.find(key).ok().map(|at| self.0.remove(at).1)
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(K, &mut V) -> bool) {
        self.0.retain_mut(|(key, value)| keep(*key, value));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.0.iter().map(|(key, value)| (*key, value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = K> {
        self.0.iter().map(|(key, _)| *key)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    fn find(&self, key: K) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.cmp(&key))
    }
}

impl<K, V> IntoIterator for Few<K, V> {
    type Item = (K, V);
    type IntoIter = smallvec::IntoIter<(K, V), 1>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_behaves_like_a_sorted_map() {
        let mut few = Few::default();
        for key in [5, 1, 3] {
            few.insert(key, key * 10);
        }
        few.insert(3, 7);
        *few.at(4) += 2;
        assert_eq!(few.iter().collect::<Vec<_>>(), [(1, &10), (3, &7), (4, &2), (5, &50)]);
        assert_eq!((few.get(3), few.get(2)), (Some(&7), None));
        assert_eq!((few.remove(1), few.remove(1)), (Some(10), None));
        few.retain(|key, _| key != 4);
        assert_eq!(few.into_iter().collect::<Vec<_>>(), [(3, 7), (5, 50)]);
    }
}
