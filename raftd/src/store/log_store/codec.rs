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

//! Converts between log entries and WAL records.

use crate::fs::payload::Payload;
use crate::store::indirect;
use crate::store::types::{Entry, EntryPayload};
use crate::store::wal::{Kind, Record};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::io;

/// Approximate memory of an entry without its body and payload, in bytes.
const ENTRY_COST: usize = 256;

/// Approximate memory of an entry, in bytes, given the lengths of its body and payload.
pub(super) fn cost(body: usize, payload: usize) -> usize {
    body + payload + ENTRY_COST
}

pub(super) fn payload(entry: &Entry) -> Option<&Payload> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.payload),
        _ => None,
    }
}

/// The WAL record of an entry.  That of a large write names the target of an indirect write.
pub(super) fn record(entry: &Entry) -> io::Result<Record> {
    let mut record = Record::new(Kind::Entry, entry.log_id.index, encode(entry)?);
    if let Some(payload) = payload(entry) {
        record.payload = match payload.len {
            0 => Bytes::new(),
            _ => payload.bytes()?,
        };
        record.payload_crc = payload.crc;
    }
    if let EntryPayload::Normal(cmd) = &entry.payload {
        if record.payload.len() >= indirect::WRITE_MIN {
            record.target = cmd.target();
        }
    }
    Ok(record)
}

pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_stdvec(value).map_err(io::Error::other)
}

/// Decodes one value.  None if that fails, or bytes are left over.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}
