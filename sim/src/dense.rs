//! Values under numbers that count up from zero, as connections and hosts have them: each has a place of its own, and
//! finding it is one step, however many there are.

/// By number.
#[derive(Debug)]
pub(crate) struct Dense<T> {
    slots: Vec<Option<T>>,
    len: usize,
}

impl<T> Default for Dense<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), len: 0 }
    }
}

impl<T> Dense<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        self.slots.get(number as usize)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        self.slots.get_mut(number as usize)?.as_mut()
    }

    /// Puts a value there, and gives back the one that was.
    pub(crate) fn insert(&mut self, number: u32, value: T) -> Option<T> {
        let at = number as usize;
        if self.slots.len() <= at {
            self.slots.resize_with(at + 1, || None);
        }
        let before = self.slots.get_mut(at)?.replace(value);
        self.len += usize::from(before.is_none());
        before
    }

    pub(crate) fn remove(&mut self, number: u32) -> Option<T> {
        let gone = self.slots.get_mut(number as usize)?.take();
        self.len -= usize::from(gone.is_some());
        gone
    }

    /// Every value with its number, in the order of the numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.slots.iter().zip(0u32..).filter_map(|(slot, number)| slot.as_ref().map(|value| (number, value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_behaves_like_a_map_with_integer_keys() {
        let mut dense = Dense::default();
        assert_eq!((dense.insert(3, 'a'), dense.insert(1, 'b'), dense.insert(3, 'c')), (None, None, Some('a')));
        assert_eq!((dense.get(3), dense.get(2), dense.get(9), dense.len()), (Some(&'c'), None, None, 2));
        assert_eq!(dense.iter().collect::<Vec<_>>(), [(1, &'b'), (3, &'c')]);
        assert_eq!((dense.remove(1), dense.remove(1), dense.remove(9), dense.len()), (Some('b'), None, None, 1));
    }
}
