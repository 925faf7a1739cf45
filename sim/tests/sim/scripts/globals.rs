//! Checks the libraries of each row. Libraries define only locals, so a name whose library is missing, or comes too late,
//! compiles to a global. The bytecode shows that even on a branch that never runs.

use std::collections::BTreeSet;
use std::path::Path;

use flota_core::script::Lua;

/// The globals of Redis 6.2 that later servers also have.
const PROVIDED: &str = "ARGV KEYS _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getmetatable \
    ipairs load loadstring math next pairs pcall rawequal rawget rawset redis select setmetatable string struct table \
    tonumber tostring type unpack xpcall";

// From `lopcodes.h` of Lua 5.1.
const GETGLOBAL: u32 = 5;
const SETGLOBAL: u32 = 7;

#[test]
fn no_row_lacks_a_library() {
    let mut found: Vec<_> = Lua::ALL.iter().map(|row| (row.name(), forbidden_globals(row.text()))).collect();
    found.retain(|(_, names)| !names.is_empty());
    assert!(found.is_empty(), "a library is missing or too late, or `local` is missing: {found:?}");
}

#[test]
fn leaving_out_any_library_is_detected() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/src");
    let mut unused = Vec::new();
    for row in Lua::ALL {
        let files = row.files();
        let texts: Vec<_> = files.iter().map(|file| std::fs::read_to_string(core.join(file)).unwrap()).collect();
        assert!(texts.concat() == row.text(), "{} differs from its files", row.name());
        for (omitted, library) in files[..files.len() - 1].iter().enumerate() {
            let mut rest = texts.clone();
            rest.remove(omitted);
            if forbidden_globals(&rest.concat()).is_empty() {
                unused.push((row.name(), library));
            }
        }
    }
    assert!(unused.is_empty(), "these rows list a library that they do not need: {unused:?}");
}

#[test]
fn a_late_definition_and_a_write_to_a_global_are_detected() {
    let library = "local function whole(n) return math.floor(n + 0.5) end ";
    let user = "local function never() return function() return whole(1) == true end end ";
    assert_eq!(forbidden_globals(&[library, user].concat()), BTreeSet::new());
    assert_eq!(forbidden_globals(&[user, library].concat()), ["whole".into()].into());
    assert_eq!(forbidden_globals("if KEYS[9] then next = server end"), ["next".into(), "server".into()].into());
}

/// The globals that a script writes, and those that it reads although a server may lack them.
fn forbidden_globals(script: &str) -> BTreeSet<String> {
    let lua = mlua::Lua::new();
    let bytes = lua.load(script).into_function().unwrap().dump(false);
    let mut bytecode = Bytecode(&bytes);
    assert!(bytecode.take(12).starts_with(b"\x1bLua\x51"), "not the bytecode of Lua 5.1");
    let mut found = BTreeSet::new();
    bytecode.function(&mut found);
    assert!(bytecode.0.is_empty(), "bytes are left after the main function");
    found
}

/// The unread bytes of a chunk, in the format of `ldump.c` and with this machine's integers.
struct Bytecode<'a>(&'a [u8]);

impl<'a> Bytecode<'a> {
    fn function(&mut self, found: &mut BTreeSet<String>) {
        // The source, the first and last line, and four sizes.
        self.string();
        self.take(12);
        let code = self.list(Self::int);
        let constants = self.list(Self::constant);
        for instruction in code {
            let opcode @ (GETGLOBAL | SETGLOBAL) = instruction & 0x3f else { continue };
            let name = String::from_utf8_lossy(constants[(instruction >> 14) as usize]);
            if opcode == SETGLOBAL || !PROVIDED.split(' ').any(|provided| provided == name) {
                found.insert(name.into());
            }
        }
        self.list(|nested| nested.function(found));
        // Debug information: lines, locals and upvalues.
        self.list(Self::int);
        self.list(|local| (local.string(), local.take(8)));
        self.list(Self::string);
    }

    fn constant(&mut self) -> &'a [u8] {
        // Nil, a boolean, a number or a string.
        match self.take(1)[0] {
            0 => &[],
            1 => self.take(1),
            3 => self.take(8),
            4 => self.string(),
            other => panic!("a constant of type {other}"),
        }
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.int()).map(|_| item(self)).collect()
    }

    fn string(&mut self) -> &'a [u8] {
        let length = usize::from_ne_bytes(self.take(size_of::<usize>()).try_into().unwrap());
        self.take(length).strip_suffix(b"\0").unwrap_or_default()
    }

    fn int(&mut self) -> u32 {
        u32::from_ne_bytes(self.take(4).try_into().unwrap())
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        self.0.split_off(..length).unwrap()
    }
}
