//! The model follows Valkey 8.1. These are the known differences of Valkey 9.1, applied to the model's replies.

use bytes::Bytes;

use crate::differential::wire::Wire;

const MODELLED: &str = "8.1.8";

/// Rewrites a reply of the model as the server with this version number gives it.
pub(crate) fn translate(wire: Wire, version: &str) -> Wire {
    let each = |items: Vec<Wire>| add_lua_module(items.into_iter().map(|item| translate(item, version)).collect());
    let renumber = |text: Bytes| match std::str::from_utf8(&text) {
        Ok(MODELLED) => Bytes::from(version.to_string()),
        Ok(info) => info.replace(&format!("valkey_version:{MODELLED}"), &format!("valkey_version:{version}")).into(),
        Err(_) => text,
    };
    match wire {
        Wire::Error(text) => Wire::Error(without_checksum(text.replace("This Redis command", "This Valkey command"))),
        Wire::Bulk(text) => Wire::Bulk(renumber(text)),
        Wire::Verbatim(text) => Wire::Verbatim(renumber(text)),
        Wire::Array(items) => Wire::Array(each(items)),
        Wire::Map(items) => Wire::Map(each(items)),
        other => other,
    }
}

/// Rewrites the model's refusal of a command. `needs_auth` tells whether its connection has yet to log in.
pub(crate) fn translate_refusal(text: &mut String, command: &[u8], needs_auth: impl FnOnce() -> bool) {
    let command = String::from_utf8_lossy(command).to_lowercase();
    let is_malformed = ["ERR unknown ", "ERR wrong number of arguments"].iter().any(|start| text.starts_with(start));
    if text == "ERR Command not allowed inside a transaction" {
        *text = format!("ERR Command '{command}' not allowed inside a transaction");
    } else if is_malformed && !["auth", "hello", "quit", "reset"].contains(&command.as_str()) && needs_auth() {
        // Authentication is checked before the command is looked up.
        *text = "NOAUTH Authentication required.".into();
    }
}

/// A script's error no longer names the script.
fn without_checksum(text: String) -> String {
    let parts = text.rsplit_once(" script: ").and_then(|(error, rest)| Some((error, rest.split_once(", on ")?.1)));
    parts.map_or_else(|| text.clone(), |(error, place)| format!("{error} script: on {place}"))
}

/// Lua is a module now, which `HELLO` lists. It is a map where the reply is one.
fn add_lua_module(mut items: Vec<Wire>) -> Vec<Wire> {
    let text = |text: &'static str| Wire::Bulk(text.into());
    let is_resp3 = items.get(5) == Some(&Wire::Int(3));
    if let [.., name, Wire::Array(modules)] = items.as_mut_slice()
        && *name == text("modules")
    {
        let mut lua = vec![text("name"), text("lua"), text("ver"), Wire::Int(1)];
        lua.extend([text("path"), text("lua"), text("args"), Wire::Array(Vec::new())]);
        modules.push(if is_resp3 { Wire::Map(lua) } else { Wire::Array(lua) });
    }
    items
}
