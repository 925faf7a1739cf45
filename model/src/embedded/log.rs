//! The append-only command log that persists a broker's data. [`FILE`] documents its format.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};

use super::Fsync;
use crate::broker::{Logged, ServerTime};

/// The file name of the command log in a broker's directory.
///
/// The file starts with [`MAGIC`], followed by records. Each record holds one atomic change: a single command, or the
/// commands of a transaction or script between `MULTI` and `EXEC`.
///
/// ```text
/// u32  length of the payload
/// u32  CRC-32 of the four length bytes
/// u32  CRC-32 of the payload
/// payload:
///   u64  server time of the change, in microseconds since 1970-01-01
///   commands, up to the end of the payload:
///     u32  number of arguments, including the command name
///     each argument: u32 length, then its bytes
/// ```
///
/// Numbers are little-endian. The CRC is the one used by zip and by Python's `zlib.crc32`. Replaying the commands in
/// order, each at its recorded time, restores the data.
///
/// A record is written to the operating system before the replies to its commands are sent, so a confirmed write
/// survives a crash of the process. It survives a machine crash only with [`Fsync::Always`]. The log is never
/// compacted: it grows with every write, and startup replays all of it at about 200,000 changes per second.
pub const FILE: &str = "commands.log";
/// The first bytes of a command log, which identify the format version.
pub const MAGIC: &[u8] = b"flota commands 1\n";

/// The size of a record header, in bytes.
const HEADER: usize = 12;
/// Twice the largest argument that a client may send. A longer record is treated as damage.
const PAYLOAD_MAX: usize = 1 << 30;
/// The capacity that the write buffer is shrunk to after a write, in bytes. Records may be larger.
const KEEP: usize = 1 << 20;

/// An open command log. The file is locked exclusively, because two brokers writing to it would corrupt it.
#[derive(Debug)]
pub(super) struct Log {
    file: File,
    path: PathBuf,
    fsync: Fsync,
    /// Encoded records that are not written to the file yet.
    pending: Vec<u8>,
    /// The commands of a transaction whose `EXEC` has not been appended yet.
    open: Option<Vec<Logged>>,
}

/// The result of replaying a log.
#[derive(Debug, Default)]
pub(super) struct Replayed {
    /// The number of commands replayed.
    pub(super) commands: u64,
    /// The number of bytes truncated because the last record was incomplete.
    pub(super) torn: u64,
}

impl Log {
    /// Opens the log in `folder`, creating both if necessary, and passes every logged command to `apply` in order.
    ///
    /// An incomplete last record is truncated; the broker never replied to its commands.
    ///
    /// # Errors
    ///
    /// On an I/O error, if another broker has locked the log, or if a record is damaged.
    pub(super) fn open(folder: &Path, fsync: Fsync, apply: impl FnMut(&Logged)) -> io::Result<(Self, Replayed)> {
        let failed = |what: &str, path: &Path, why: &io::Error| {
            io::Error::new(why.kind(), format!("cannot {what} {}: {why}", path.display()))
        };
        std::fs::create_dir_all(folder).map_err(|why| failed("create the directory", folder, &why))?;
        let path = folder.join(FILE);
        let file = File::options().read(true).append(true).create(true).open(&path);
        let file = file.map_err(|why| failed("open the command log", &path, &why))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|why| {
            let next = "if another broker is using this directory, stop it or choose a different directory";
            io::Error::new(io::ErrorKind::ResourceBusy, format!("cannot lock {}: {why}; {next}", path.display()))
        })?;
        let mut log = Self { file, path, fsync, pending: Vec::new(), open: None };
        let replayed = log.replay(apply)?;
        Ok((log, replayed))
    }

    /// Buffers a command for the next [`write`](Self::write). A transaction's commands are held back until its `EXEC`.
    pub(super) fn append(&mut self, logged: Logged) {
        let is = |word: &str| logged.args.first().is_some_and(|name| name.as_ref() == word.as_bytes());
        let (begins, ends) = (is("MULTI"), is("EXEC"));
        match &mut self.open {
            Some(open) => open.push(logged),
            None if begins => self.open = Some(vec![logged]),
            None => return encode(&[logged], &mut self.pending),
        }
        if ends && let Some(whole) = self.open.take() {
            encode(&whole, &mut self.pending);
        }
    }

    /// Writes the buffered records to the file, and syncs it with [`Fsync::Always`].
    ///
    /// # Errors
    ///
    /// On an I/O error. The file may then end in a partial record, so the log must not be written again.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.file.write_all(&self.pending).map_err(|why| self.failed(&why))?;
        self.pending.clear();
        self.pending.shrink_to(KEEP);
        if self.fsync == Fsync::Always { self.sync() } else { Ok(()) }
    }

    /// Syncs the file to disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data().map_err(|why| self.failed(&why))
    }

    fn failed(&self, why: &io::Error) -> io::Error {
        let next = "check the disk and restart the broker; every confirmed write is in the log";
        io::Error::new(why.kind(), format!("cannot write {}: {why}; {next}", self.path.display()))
    }

    fn replay(&mut self, mut apply: impl FnMut(&Logged)) -> io::Result<Replayed> {
        let length = self.file.seek(SeekFrom::End(0))?;
        self.file.seek(SeekFrom::Start(0))?;
        let mut reader = Records { file: BufReader::with_capacity(1 << 18, &self.file), at: 0, length };
        let mut replayed = Replayed::default();
        let mut whole = 0;
        if reader.magic().map_err(|why| self.damaged(0, &why))? {
            whole = reader.at;
            while let Some(record) = reader.next().map_err(|why| self.damaged(whole, &why))? {
                record.iter().for_each(&mut apply);
                replayed.commands += record.len() as u64;
                whole = reader.at;
            }
        }
        drop(reader);
        replayed.torn = length - whole;
        if replayed.torn > 0 {
            self.file.set_len(whole).map_err(|why| self.failed(&why))?;
        }
        if whole == 0 {
            self.file.write_all(MAGIC).map_err(|why| self.failed(&why))?;
        }
        Ok(replayed)
    }

    fn damaged(&self, at: u64, fault: &Fault) -> io::Error {
        match fault {
            Fault::Io(why) => io::Error::new(why.kind(), format!("cannot read {}: {why}", self.path.display())),
            Fault::Damaged(why) => {
                let path = self.path.display();
                let next = format!(
                    "the file was not modified. Move it away to start empty, or run `truncate -s {at} {path}` \
                     to keep the records before the damage and lose all later ones"
                );
                io::Error::new(io::ErrorKind::InvalidData, format!("{path} is damaged at byte {at}: {why}; {next}"))
            }
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // Closing the file is not enough. While another thread starts a child process, the child briefly shares the
        // descriptor, and with it the lock.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

/// An error from reading a log.
#[derive(Debug)]
enum Fault {
    Io(io::Error),
    Damaged(String),
}

impl From<io::Error> for Fault {
    fn from(why: io::Error) -> Self {
        Self::Io(why)
    }
}

impl From<&str> for Fault {
    fn from(why: &str) -> Self {
        Self::Damaged(why.to_string())
    }
}

/// A reader of log records.
struct Records<R> {
    file: R,
    /// The number of bytes read so far.
    at: u64,
    length: u64,
}

impl<R: Read> Records<R> {
    /// Checks the file header. Returns `false` if it is incomplete, as after a crash while the log was being created.
    fn magic(&mut self) -> Result<bool, Fault> {
        let there = usize::try_from(self.left()).unwrap_or(usize::MAX).min(MAGIC.len());
        let read = self.bytes(there)?;
        if !MAGIC.starts_with(&read) {
            return Err("the file header is not that of a supported command log".into());
        }
        Ok(read.len() == MAGIC.len())
    }

    /// Reads the next record. Returns `None` at the end of the file or at an incomplete last record.
    fn next(&mut self) -> Result<Option<Vec<Logged>>, Fault> {
        if self.left() < HEADER as u64 {
            return Ok(None);
        }
        let header = self.bytes(HEADER)?;
        let mut words = Words(&header);
        let (length, of_length, of_payload) = (words.u32(), words.u32(), words.u32());
        let (Some(length), Some(of_length), Some(of_payload)) = (length, of_length, of_payload) else {
            return Ok(None);
        };
        if crc32(&length.to_le_bytes()) != of_length {
            // A machine crash can leave a zero-filled tail: the file grew, but its data never reached the disk.
            let empty = header.iter().all(|byte| *byte == 0) && self.rest_is_zero()?;
            return if empty { Ok(None) } else { Err("a record's header has the wrong checksum".into()) };
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > PAYLOAD_MAX {
            return Err("a record exceeds the maximum length of 1 GiB".into());
        }
        if self.left() < length as u64 {
            return Ok(None);
        }
        let payload = self.bytes(length)?;
        if crc32(&payload) != of_payload {
            return if self.left() == 0 { Ok(None) } else { Err("a record has the wrong checksum".into()) };
        }
        decode(&payload).map(Some).ok_or_else(|| "a record has a valid checksum but cannot be decoded".into())
    }

    fn rest_is_zero(&mut self) -> Result<bool, Fault> {
        let mut rest = [0; 4096];
        loop {
            match self.file.read(&mut rest)? {
                0 => return Ok(true),
                n if rest.iter().take(n).any(|byte| *byte != 0) => return Ok(false),
                _ => {}
            }
        }
    }

    fn left(&self) -> u64 {
        self.length.saturating_sub(self.at)
    }

    fn bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.file.read_exact(&mut bytes)?;
        self.at += count as u64;
        Ok(bytes)
    }
}

/// Encodes one record. All its commands have the same timestamp.
fn encode(record: &[Logged], into: &mut Vec<u8>) {
    // An argument's length fits in a `u32`, because the request parser limits it to 512 MiB.
    let u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX).to_le_bytes();
    let length = |logged: &Logged| 4 + logged.args.iter().map(|word| 4 + word.len()).sum::<usize>();
    let length = 8 + record.iter().map(length).sum::<usize>();
    into.extend(u32(length));
    into.extend(crc32(&u32(length)).to_le_bytes());
    let checksum = into.len();
    into.extend([0; 4]);
    into.extend(record.first().map_or(0, |logged| logged.at.0).to_le_bytes());
    for logged in record {
        into.extend(u32(logged.args.len()));
        for word in &logged.args {
            into.extend(u32(word.len()));
            into.extend_from_slice(word);
        }
    }
    let crc = crc32(into.get(checksum + 4..).unwrap_or_default());
    if let Some(place) = into.get_mut(checksum..checksum + 4) {
        place.copy_from_slice(&crc.to_le_bytes());
    }
}

fn decode(payload: &[u8]) -> Option<Vec<Logged>> {
    let mut words = Words(payload);
    let at = ServerTime(words.u64()?);
    let mut record = Vec::new();
    while !words.0.is_empty() {
        let count = words.u32()?;
        let mut args = Vec::new();
        for _ in 0..count {
            let length = usize::try_from(words.u32()?).ok()?;
            args.push(Bytes::copy_from_slice(words.take(length)?));
        }
        record.push(Logged { at, args });
    }
    Some(record)
}

/// A cursor that reads little-endian numbers and byte strings.
struct Words<'a>(&'a [u8]);

impl<'a> Words<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(head)
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }
}

/// The CRC-32 used by zip, chosen because other tools that read a log will already have it.
fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc, byte| {
        let index = (crc as u8 ^ byte) as usize;
        CRC_TABLE.get(index).copied().unwrap_or_default() ^ (crc >> 8)
    })
}

const CRC_TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut n = 0;
    while n < 256 {
        let mut value = n as u32;
        let mut bit = 0;
        while bit < 8 {
            value = if value & 1 == 1 { 0xedb8_8320 ^ (value >> 1) } else { value >> 1 };
            bit += 1;
        }
        table[n] = value;
        n += 1;
    }
    table
};

#[cfg(test)]
mod tests;
