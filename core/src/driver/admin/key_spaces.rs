//! Finds the databases and namespaces that Flota clients have used on a broker.
//!
//! Every client writes a store id in its database and namespace. The search runs in scripts on the existing connection,
//! because a connection to each database would write a store id there, also in those of other applications.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::scope::{is_outage, refusal};
use super::{Admin, Broker, parse, word, words};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key;
use crate::namespace::Namespace;
use crate::options::Options;
use crate::reply::{Info, Reply};
use crate::script::Lua;

/// A database and namespace on one broker. Returned by [`Admin::key_spaces`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct KeySpace {
    /// The database number. `None` means the client's own database, when it is the only one that was searched.
    pub database: Option<u32>,
    /// The full name of the [namespace](crate::options::Options::namespace), or `None` for the keys outside all
    /// namespaces.
    pub namespace: Option<String>,
}

impl KeySpace {
    /// The name of a key in this key space, as the server has it.
    pub(super) fn key(&self, name: &str) -> String {
        self.namespace.as_ref().map_or_else(|| name.into(), |namespace| format!("{namespace}:{name}"))
    }

    /// The database as a script argument.
    pub(super) fn database_arg(&self) -> Bytes {
        self.database.map(word).unwrap_or_default()
    }
}

impl Options {
    /// Replaces the namespace, and the database of every broker that has been configured so far. Discovered brokers always
    /// use database 0.
    pub fn key_space(mut self, space: &KeySpace) -> Self {
        self.settings_mut().namespace.clone_from(&space.namespace);
        let Some(database) = space.database else { return self };
        for broker in self.config().brokers.clone() {
            let table = &mut self.settings_mut().access;
            table.insert(broker.clone(), table.get(&broker).cloned().unwrap_or_default().with_database(database));
        }
        self
    }
}

impl Admin {
    /// Lists the databases and namespaces that clients have used on a broker. A drain covers one of them, so each needs
    /// its own drain before the server is removed.
    ///
    /// The client's own namespace does not limit the search. Without permission for `INFO` and `SELECT`, only
    /// the client's own database is searched.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is unknown or not ready, and when it does not respond or refuses a command.
    pub async fn key_spaces(&self, broker: &Endpoint) -> Result<Vec<KeySpace>, Error> {
        self.broker_at(broker).await?.key_spaces().await
    }
}

impl Broker {
    pub(super) async fn key_spaces(&self) -> Result<Vec<KeySpace>, Error> {
        let mut spaces = match self.in_all_databases().await {
            Err(error) if refusal(&error).is_some() && !is_outage(&error) => BTreeSet::new(),
            spaces => spaces?,
        };
        if spaces.is_empty() {
            spaces = self.in_database(None).await?;
        }
        Ok(spaces.into_iter().collect())
    }

    /// Finds nothing if only one database has keys. That is the client's own, which needs no `SELECT`.
    async fn in_all_databases(&self) -> Result<BTreeSet<KeySpace>, Error> {
        let numbers = |reply: &Reply| Some(Info::of(reply)?.databases().map(|(number, _)| number).collect());
        let databases: Vec<u32> = self.read(words(["INFO", "keyspace"]), numbers).await?;
        let mut spaces = BTreeSet::new();
        if databases.len() > 1 {
            for database in databases {
                spaces.extend(self.in_database(Some(database)).await?);
            }
        }
        Ok(spaces)
    }

    async fn in_database(&self, database: Option<u32>) -> Result<BTreeSet<KeySpace>, Error> {
        let (outer, pattern) = (KeySpace { database, namespace: None }, format!("*{}", key::STORE));
        let (mut spaces, mut cursor) = (BTreeSet::new(), String::from("0"));
        loop {
            let args = [outer.database_arg(), word(&cursor), word(&pattern)];
            let (next, stores) = self.read(Lua::ScanDatabase.call(&[], args), parse::scan).await?;
            let namespaces = stores.iter().filter_map(|store| namespace_of(store));
            spaces.extend(namespaces.map(|namespace| KeySpace { database, namespace }));
            if next == "0" {
                return Ok(spaces);
            }
            cursor = next;
        }
    }
}

/// The namespace of a store id's key. `None` if the key only ends like one.
fn namespace_of(store: &str) -> Option<Option<String>> {
    match store.strip_suffix(key::STORE)? {
        "" => Some(None),
        prefix => Namespace::new(prefix).ok().and(prefix.strip_suffix(':')).map(|name| Some(name.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_namespaces_are_recognized() {
        assert_eq!(namespace_of("streaming:mq:store"), Some(None));
        assert_eq!(namespace_of("shop:prod:streaming:mq:store"), Some(Some("shop:prod".into())));
        for other in ["livestreaming:mq:store", ":streaming:mq:store", "a b:streaming:mq:store", "shop"] {
            assert_eq!(namespace_of(other), None, "{other}");
        }
    }
}
