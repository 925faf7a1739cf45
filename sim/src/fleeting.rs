//! A queue that is empty nearly all the time, and takes no more than a pointer then: there are several for each of
//! millions of connections, most of which are idle.

use std::collections::VecDeque;

/// First in, first out.
#[derive(Clone, Debug)]
#[allow(clippy::box_collection, reason = "one word while there is nothing: there are very many of them")]
pub(crate) struct Fleeting<T>(Option<Box<VecDeque<T>>>);

impl<T> Default for Fleeting<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Fleeting<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |queue| queue.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.0.as_ref()?.front()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter().flat_map(|queue| queue.iter())
    }

    pub(crate) fn push_back(&mut self, value: T) {
        self.0.get_or_insert_default().push_back(value);
    }

    pub(crate) fn push_front(&mut self, value: T) {
        self.0.get_or_insert_default().push_front(value);
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let queue = self.0.as_mut()?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.0 = None;
        }
        first
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_keeps_order_and_frees_its_memory_when_empty() {
        let mut queue = Fleeting::default();
        queue.push_back(2);
        queue.push_back(3);
        queue.push_front(1);
        assert_eq!((queue.len(), queue.front(), queue.iter().sum::<i32>()), (3, Some(&1), 6));
        assert_eq!([queue.pop_front(), queue.pop_front()], [Some(1), Some(2)]);
        assert!(!queue.is_empty());
        assert_eq!([queue.pop_front(), queue.pop_front()], [Some(3), None]);
        assert!(queue.is_empty() && queue.0.is_none());
    }
}
