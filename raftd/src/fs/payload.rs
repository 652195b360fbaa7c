// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! The bulk data of a log entry: in memory for a new entry, or a reference into the log on disk.

use crate::util::invalid;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::any::Any;
use std::sync::Arc;
use std::{fmt, io};

/// Only `len` and `crc` are serialized.  The WAL and the peer protocol carry the bytes separately.
#[derive(Clone, Default)]
pub struct Payload {
    pub len: u32,
    /// crc32c, computed by the first raftd that saw the bytes.
    pub crc: u32,
    pub at: Location,
}

#[derive(Clone, Default)]
pub enum Location {
    /// The payload is empty, or was decoded and has not been joined with its bytes yet.
    #[default]
    Nowhere,
    Memory(Bytes),
    /// In the log, which keeps the bytes at least until the entry is purged or truncated.
    Log(Arc<dyn Stored>),
}

/// The place of a payload in the log.
pub trait Stored: Any + Send + Sync {
    /// Reads the payload, and verifies that its crc32c is `crc`.
    fn read(&self, len: u32, crc: u32) -> io::Result<Bytes>;
}

impl Payload {
    pub fn none() -> Payload {
        Payload::default()
    }

    pub fn new(bytes: Bytes) -> Payload {
        Payload {
            len: bytes.len() as u32,
            crc: crc32c::crc32c(&bytes),
            at: Location::Memory(bytes),
        }
    }

    /// Attaches the bytes to a decoded payload, after verifying their length and checksum.
    pub fn join(&mut self, bytes: Bytes) -> io::Result<()> {
        if bytes.len() != self.len as usize || crc32c::crc32c(&bytes) != self.crc {
            return Err(invalid("payload: checksum mismatch"));
        }
        self.at = Location::Memory(bytes);
        Ok(())
    }

    /// The bytes, read back and verified if they are in the log.
    pub fn bytes(&self) -> io::Result<Bytes> {
        match &self.at {
            Location::Memory(b) => Ok(b.clone()),
            Location::Nowhere if self.len == 0 => Ok(Bytes::new()),
            Location::Nowhere => Err(invalid("payload: bytes missing")),
            Location::Log(stored) => stored.read(self.len, self.crc),
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = match self.at {
            Location::Nowhere => "nowhere",
            Location::Memory(_) => "memory",
            Location::Log(_) => "log",
        };
        write!(f, "Payload({} {:08x} {at})", self.len, self.crc)
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        (self.len, self.crc).serialize(s)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Payload, D::Error> {
        let (len, crc) = Deserialize::deserialize(d)?;
        let at = Location::Nowhere;
        Ok(Payload { len, crc, at })
    }
}
