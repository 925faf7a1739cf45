//! Removes the prefix from the keys and connection names in a reply.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Namespace;
use crate::reply::{Kind, Node, Reply, Tree};

/// Where a reply has prefixed names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    /// `XREAD`: the key of each stream.
    Streams,
    /// `BLPOP`: the first element.
    First,
    /// `KEYS`: every element.
    All,
    /// `SCAN`: every element of the second element.
    Scan,
    /// `CLIENT LIST`: the name of each connection. Connections outside the namespace are omitted.
    Clients,
}

impl Namespace {
    /// Rewrites a reply for the state machines. Errors and replies of an unexpected shape are left as they are.
    #[inline(never)]
    pub(crate) fn remove_prefix(&self, names: Names, reply: &mut Reply) {
        match (names, &*reply) {
            (Names::Clients, Reply::Bulk(list)) => *reply = Reply::bulk(&self.own_clients(list.as_bytes())),
            (_, Reply::Tree(tree)) => *reply = self.shorten(tree, keys(tree.nodes(), names)),
            _ => {}
        }
    }

    /// A keyspace notification without the prefix. `None` if its key is outside the namespace.
    pub(crate) fn own_notification(&self, push: &Reply) -> Option<Reply> {
        let Reply::Tree(tree) = push else { return None };
        let key = children(tree.nodes(), 0).nth(2).filter(|key| self.is_prefixed(tree, *key))?;
        Some(self.shorten(tree, [key]))
    }

    /// Moves the start of each key past the prefix. The buffer, which holds the message bodies, is shared.
    fn shorten(&self, tree: &Tree, keys: impl IntoIterator<Item = usize>) -> Reply {
        let mut nodes: Box<[Node]> = tree.nodes().into();
        for key in keys.into_iter().filter(|key| self.is_prefixed(tree, *key)) {
            nodes[key].a += self.prefix.len() as u32;
        }
        Reply::Tree(Tree::new(tree.bytes().clone(), nodes))
    }

    fn is_prefixed(&self, tree: &Tree, index: usize) -> bool {
        let node = tree.nodes().get(index).filter(|node| node.kind == Kind::Bulk);
        let text = node.and_then(|node| tree.bytes().get(node.a as usize..node.b as usize));
        text.is_some_and(|text| text.starts_with(self.prefix.as_bytes()))
    }

    fn own_clients(&self, list: &[u8]) -> Vec<u8> {
        const FIELD: &[u8] = b" name=";
        let mut own = Vec::new();
        for line in list.split_inclusive(|byte| *byte == b'\n') {
            let Some(at) = line.windows(FIELD.len()).position(|window| window == FIELD) else { continue };
            let (head, name) = line.split_at(at + FIELD.len());
            if let Some(rest) = name.strip_prefix(self.prefix.as_bytes()) {
                own.extend_from_slice(head);
                own.extend_from_slice(rest);
            }
        }
        own
    }
}

/// The indexes of the nodes that hold keys.
fn keys(nodes: &[Node], names: Names) -> Vec<usize> {
    let top = children(nodes, 0);
    match names {
        // RESP3 has a map from key to entries, RESP2 an array of pairs.
        Names::Streams if nodes.first().is_some_and(|root| root.kind == Kind::Map) => top.step_by(2).collect(),
        Names::Streams => top.filter_map(|pair| children(nodes, pair).next()).collect(),
        Names::First => top.take(1).collect(),
        Names::All => top.collect(),
        Names::Scan => top.skip(1).take(1).flat_map(|page| children(nodes, page)).collect(),
        Names::Clients => Vec::new(),
    }
}

/// The indexes of the children of a node. A scalar has none.
fn children(nodes: &[Node], parent: usize) -> impl Iterator<Item = usize> {
    let aggregate = |index: usize| nodes.get(index).filter(|node| node.kind.is_aggregate());
    let next = move |child: &usize| Some(aggregate(*child).map_or(child + 1, |node| node.b as usize));
    core::iter::successors(Some(parent + 1), next).take(aggregate(parent).map_or(0, |node| node.a as usize))
}
