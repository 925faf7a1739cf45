//! Typed access to the values of a reply. Each accessor returns `None` if the value has another type.

use bytes::Bytes;
use core::fmt;

use super::tape::parse_int;
use super::{Kind, Node, Reply, Tree};

/// A borrowed view of one value in a reply. It is cheap to copy.
#[derive(Clone, Copy)]
pub struct View<'a>(At<'a>);

#[derive(Clone, Copy)]
enum At<'a> {
    /// A top-level scalar.
    Flat(&'a Reply),
    /// A node of a tree.
    Node { tree: &'a Tree, index: u32, node: Node },
}

/// The error for a reply that does not have the structure expected for its command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnexpectedShape {
    /// A description of the expected structure.
    pub expected: &'static str,
}

impl<'a> View<'a> {
    pub(super) fn of_flat(reply: &'a Reply) -> Self {
        Self(At::Flat(reply))
    }

    pub(super) fn of_tree(tree: &'a Tree, index: u32) -> Self {
        // Every tree has a root, and indexes come from its own nodes.
        Self(At::Node { tree, index, node: tree.nodes()[index as usize] })
    }

    /// The RESP type of the value.
    #[must_use]
    pub fn kind(self) -> Kind {
        match self.0 {
            At::Node { node, .. } => node.kind,
            At::Flat(Reply::Int(_)) => Kind::Int,
            At::Flat(Reply::Status(_)) => Kind::Status,
            At::Flat(Reply::Error(_)) => Kind::Error,
            At::Flat(Reply::Bulk(_)) => Kind::Bulk,
            At::Flat(_) => Kind::Nil,
        }
    }

    /// Whether the value is a null.
    #[must_use]
    pub fn is_nil(self) -> bool {
        self.kind() == Kind::Nil
    }

    /// Returns an integer, or parses a string that holds exactly one 64-bit decimal integer.
    #[must_use]
    pub fn as_int(self) -> Option<i64> {
        match (self.kind(), self.0) {
            (Kind::Int, At::Node { node, .. }) => Some(node.as_int()),
            (Kind::Int, At::Flat(&Reply::Int(n))) => Some(n),
            (Kind::Bulk | Kind::Status, _) => parse_int(self.text()?),
            _ => None,
        }
    }

    /// Returns a RESP3 boolean.
    #[must_use]
    pub fn as_bool(self) -> Option<bool> {
        match self.0 {
            At::Node { node, .. } if node.kind == Kind::Bool => Some(node.a == 1),
            _ => None,
        }
    }

    /// Returns the bytes of a bulk or simple string, or the text of a double or big number. Returns `None` for an
    /// error.
    #[must_use]
    pub fn as_bytes(self) -> Option<&'a [u8]> {
        if self.kind() == Kind::Error { None } else { self.text() }
    }

    /// Like [`as_bytes`](Self::as_bytes), but also returns `None` if the bytes are not UTF-8.
    #[must_use]
    pub fn as_str(self) -> Option<&'a str> {
        core::str::from_utf8(self.as_bytes()?).ok()
    }

    /// Like [`as_bytes`](Self::as_bytes), but returns an owned buffer. Inside a tree it shares the whole reply's
    /// buffer; a top-level value is usually copied.
    #[must_use]
    pub fn slice(self) -> Option<Bytes> {
        match self.0 {
            At::Flat(Reply::Status(text) | Reply::Bulk(text)) => Some(text.to_bytes()),
            At::Flat(_) => None,
            At::Node { tree, .. } => self.as_bytes().map(|bytes| tree.bytes().slice_ref(bytes)),
        }
    }

    /// Returns the text of an error, up to the first invalid UTF-8.
    #[must_use]
    pub fn error(self) -> Option<&'a str> {
        match self.0 {
            At::Flat(Reply::Error(error)) => Some(error.text()),
            At::Node { node, .. } if node.kind == Kind::Error => {
                Some(self.text()?.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
            }
            _ => None,
        }
    }

    /// Iterates over the elements of an array, set or push message, or over the alternating keys and values of a map.
    #[must_use]
    pub fn items(self) -> Option<Items<'a>> {
        match self.0 {
            At::Node { tree, index, node } if node.kind.is_aggregate() => {
                Some(Items { tree, next: index + 1, left: node.a })
            }
            _ => None,
        }
    }

    /// Iterates over the pairs of a map, or of its RESP2 form: an array of alternating keys and values.
    #[must_use]
    pub fn pairs(self) -> Option<Pairs<'a>> {
        let items = self.items()?;
        let paired = matches!(self.kind(), Kind::Map | Kind::Array) && items.left.is_multiple_of(2);
        paired.then_some(Pairs(items))
    }

    /// Returns the first value with this key in a map or its RESP2 form.
    #[must_use]
    pub fn value_of(self, key: &[u8]) -> Option<Self> {
        self.pairs()?.find(|(is, _)| is.as_bytes() == Some(key)).map(|(_, value)| value)
    }

    /// The bytes of any string-like value, including an error.
    fn text(self) -> Option<&'a [u8]> {
        match self.0 {
            At::Flat(Reply::Status(text) | Reply::Bulk(text)) => Some(text.as_bytes()),
            At::Flat(Reply::Error(error)) => Some(error.text().as_bytes()),
            At::Flat(_) => None,
            At::Node { tree, .. } => self.range().and_then(|(a, b)| tree.bytes().get(a as usize..b as usize)),
        }
    }

    /// The tree that contains the value.
    pub(super) fn tree(self) -> Option<&'a Tree> {
        match self.0 {
            At::Node { tree, .. } => Some(tree),
            At::Flat(_) => None,
        }
    }

    /// The range of the value's text in the tree's buffer.
    pub(super) fn range(self) -> Option<(u32, u32)> {
        match self.0 {
            At::Node { node: Node { kind, a, b }, .. } => {
                matches!(kind, Kind::Bulk | Kind::Status | Kind::Error | Kind::Double | Kind::BigNumber)
                    .then_some((a, b))
            }
            At::Flat(_) => None,
        }
    }

    /// The child nodes of a map or even-length array, if none of them has children.
    pub(super) fn flat_pairs(self) -> Option<&'a [Node]> {
        let count = self.pairs()?.0.left as usize;
        let below = self.nodes().get(1..)?;
        (below.len() == count).then_some(below)
    }

    /// The nodes of the value and its descendants, parents first.
    pub(super) fn nodes(self) -> &'a [Node] {
        match self.0 {
            At::Node { tree, index, node } => {
                let end = if node.kind.is_aggregate() { node.b } else { index + 1 };
                &tree.nodes()[index as usize..end as usize]
            }
            At::Flat(_) => &[],
        }
    }
}

/// An iterator over the elements of an aggregate.
#[derive(Clone)]
pub struct Items<'a> {
    tree: &'a Tree,
    next: u32,
    left: u32,
}

impl<'a> Iterator for Items<'a> {
    type Item = View<'a>;

    fn next(&mut self) -> Option<View<'a>> {
        self.left = self.left.checked_sub(1)?;
        let index = self.next;
        let node = self.tree.nodes()[index as usize];
        self.next = if node.kind.is_aggregate() { node.b } else { index + 1 };
        Some(View(At::Node { tree: self.tree, index, node }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

impl ExactSizeIterator for Items<'_> {}

/// An iterator over the key-value pairs of a map.
#[derive(Clone)]
pub struct Pairs<'a>(Items<'a>);

impl<'a> Iterator for Pairs<'a> {
    type Item = (View<'a>, View<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.next()?, self.0.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.0.left as usize / 2;
        (left, Some(left))
    }
}

impl ExactSizeIterator for Pairs<'_> {}

impl PartialEq for View<'_> {
    fn eq(&self, other: &Self) -> bool {
        let (mine, theirs) = (self.nodes(), other.nodes());
        if mine.len() <= 1 && theirs.len() <= 1 {
            return same_value(*self, *other);
        }
        // The kinds and child counts in wire order determine the whole structure.
        let (Some(a), Some(b)) = (self.tree(), other.tree()) else { return false };
        let at = |tree, node: &Node, index| View(At::Node { tree, index, node: *node });
        mine.len() == theirs.len() && mine.iter().zip(theirs).all(|(m, t)| same_value(at(a, m, 0), at(b, t, 0)))
    }
}

/// Compares two values without their children.
fn same_value(a: View<'_>, b: View<'_>) -> bool {
    let count = |v: View<'_>| v.items().map(|items| items.left);
    a.kind() == b.kind() && a.as_bool() == b.as_bool() && count(a) == count(b) && a.text() == b.text() && {
        a.kind() != Kind::Int || a.as_int() == b.as_int()
    }
}

impl Eq for View<'_> {}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind() {
            Kind::Nil => f.write_str("nil"),
            Kind::Int => write!(f, "{}", self.as_int().unwrap_or_default()),
            Kind::Bool => write!(f, "{}", self.as_bool().unwrap_or_default()),
            Kind::Bulk => write!(f, "\"{}\"", self.text().unwrap_or_default().escape_ascii()),
            Kind::Error => write!(f, "!{}", self.text().unwrap_or_default().escape_ascii()),
            Kind::Status | Kind::Double | Kind::BigNumber => {
                write!(f, "{}", self.text().unwrap_or_default().escape_ascii())
            }
            Kind::Map => f.debug_map().entries(self.pairs().into_iter().flatten()).finish(),
            Kind::Set => f.debug_set().entries(self.items().into_iter().flatten()).finish(),
            Kind::Array => f.debug_list().entries(self.items().into_iter().flatten()).finish(),
            Kind::Push => {
                f.write_str(">")?;
                f.debug_list().entries(self.items().into_iter().flatten()).finish()
            }
        }
    }
}

impl fmt::Display for UnexpectedShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unexpected reply: expected {}", self.expected)
    }
}

impl core::error::Error for UnexpectedShape {}
