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

//! Typed messages over a Unix stream socket, modelled on OpenBSD's imsg_init(3).  No input causes a
//! panic, and only the `*_blocking` and `wait_*` functions block.
//!
//! A frame, with all integers little-endian:
//!
//! | offset | size | field                                                          |
//! | ------ | ---- | -------------------------------------------------------------- |
//! |      0 |    4 | type: 0 for the version frame, otherwise `Message::CHANNEL`    |
//! |      4 |    4 | length, including this header; top bit: carries a descriptor   |
//! |      8 |    4 | peerid: request, mount or client number                        |
//! |     12 |    4 | pid of the sender (a hint; nothing may depend on it)           |
//! |     16 |    . | the message in postcard                                        |
//! |      . |    . | bulk bytes, exactly as many as the message announces           |
//!
//! The first frame in each direction has type 0, and the sender's IMSG_VERSION in four bytes.
//!
//! A descriptor is sent with the first byte of its frame, and the kernel ends a receive after data
//! that carried one.  So a descriptor received with the bytes [a, b) belongs to the first marked
//! frame whose header begins in [a, b).  Unclaimed and surplus descriptors are closed.  If the
//! kernel cannot deliver a descriptor, because the receiver has no free slot or too many are in
//! flight, the frame arrives with `fd_lost`.

mod reader;
mod writer;

pub use reader::{ImsgReader, ReadStatus};
pub use writer::ImsgWriter;

use crate::encoding::{DecodeError, EncodeError};
use serde::{Serialize, de::DeserializeOwned};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// Increment this when the encoding of a message changes, so that different builds refuse each other.
pub const IMSG_VERSION: u32 = 18;

pub const IMSG_HEADER_SIZE: usize = 16;
/// The usual `max_frame`; only raftd and fused raise it.
pub const MAX_IMSGSIZE: usize = 16384;

const FD_MARK: u32 = 0x8000_0000;
const TYPE_VERSION: u32 = 0;

/// The messages of one direction of a channel.
pub trait Message: Serialize + DeserializeOwned {
    /// The frame type: not 0, and different for each direction.
    const CHANNEL: u32;

    /// The name for logs, such as `IMSG_FS_REQ`.
    fn name(&self) -> &'static str;

    /// The exact number of bulk bytes that follow this message.
    fn bulk_len(&self) -> usize {
        0
    }

    /// Whether this message may carry a descriptor.  `Imsg::take_fd` makes it mandatory.
    fn wants_fd(&self) -> bool {
        false
    }
}

/// Implements `Message`: the channel number, each variant's name for logs, and the variants that
/// carry a descriptor or bulk bytes.
macro_rules! message {
    ($enum:ident, $channel:literal, { $($pat:pat => $name:literal),+ $(,)? }
     $(, fd: $fd:pat)? $(, bulk: $bulk:pat => $len:expr)?) => {
        impl $crate::imsg::Message for $enum {
            const CHANNEL: u32 = $channel;

            fn name(&self) -> &'static str {
                match self {
                    $($pat => $name),+
                }
            }

            $(fn wants_fd(&self) -> bool {
                matches!(self, $fd)
            })?

            $(fn bulk_len(&self) -> usize {
                match self {
                    $bulk => $len,
                    _ => 0,
                }
            })?
        }
    };
}
pub(crate) use message;

/// Checks a frame's `got` bulk bytes and its descriptor against what `msg` announces and allows.
fn check_attachments(msg: &impl Message, got: usize, fd_mark: bool) -> Result<(), ImsgError> {
    let name = msg.name();
    let want = msg.bulk_len();
    if got != want {
        return Err(ImsgError::Bulk { name, got, want });
    }
    if fd_mark && !msg.wants_fd() {
        return Err(ImsgError::FdUnexpected { name });
    }
    Ok(())
}

/// A received message.
#[derive(Debug)]
pub struct Imsg<M> {
    pub msg: M,
    pub peerid: u32,
    pub pid: u32,
    /// Closed when dropped.
    pub fd: Option<OwnedFd>,
    /// A descriptor was sent and the kernel could not deliver it.
    pub fd_lost: bool,
    /// The whole frame; the bulk bytes begin at `bulk_at`.
    pub frame: Vec<u8>,
    pub bulk_at: usize,
}

impl<M: Message> Imsg<M> {
    /// Takes the descriptor, or fails if there is none.
    pub fn take_fd(&mut self) -> Result<OwnedFd, ImsgError> {
        let name = self.msg.name();
        self.fd.take().ok_or(ImsgError::FdMissing { name })
    }

    /// The raw bytes, such as file data, that follow the encoded message in its frame.
    pub fn bulk(&self) -> &[u8] {
        self.frame.get(self.bulk_at..).unwrap_or(&[])
    }
}

/// A channel error.  On receiving, every error is final: the frame boundaries are lost, or the
/// other end is the wrong program.
#[derive(Debug)]
#[non_exhaustive]
pub enum ImsgError {
    /// A system call failed.
    Io(io::Error),
    /// The programs come from different builds.
    Version { ours: u32, theirs: u32 },
    /// The first frame was not a version frame.
    NoVersion,
    /// A frame's length is not between a header and the maximum.
    Length { len: usize, max: usize },
    /// The frame belongs to another channel or direction.
    Type { got: u32, want: u32 },
    /// A received message does not decode.
    Payload(DecodeError),
    /// A message to be sent does not encode.
    Encode(EncodeError),
    /// More or fewer bytes follow the message than it announces.
    Bulk {
        name: &'static str,
        got: usize,
        want: usize,
    },
    /// The message has a descriptor, and may not carry one.
    FdUnexpected { name: &'static str },
    /// `Imsg::take_fd` found no descriptor.
    FdMissing { name: &'static str },
    /// A descriptor was passed without `allow_fdpass`.
    FdNotAllowed,
    /// The stream ended inside a frame.
    Truncated,
}

impl fmt::Display for ImsgError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImsgError::Io(err) => write!(f, "imsg: {err}"),
            ImsgError::Version { ours, theirs } => write!(
                f,
                "IMSG_VERSION: {theirs} from the other end, {ours} here: run dfsctl restart"
            ),
            ImsgError::NoVersion => write!(
                f,
                "IMSG_VERSION: not the first message: stop and start dfsd"
            ),
            ImsgError::Length { len, max } => {
                write!(f, "imsg: length {len}, not in {IMSG_HEADER_SIZE} to {max}")
            }
            ImsgError::Type { got, want } => write!(f, "imsg: type {got}, expected {want}"),
            ImsgError::Payload(err) => write!(f, "imsg: payload: {err:?}"),
            ImsgError::Encode(err) => write!(f, "imsg: cannot encode: {err:?}"),
            ImsgError::Bulk { name, got, want } => {
                write!(f, "{name}: {got} bytes after the message, expected {want}")
            }
            ImsgError::FdUnexpected { name } => write!(f, "{name}: unexpected descriptor"),
            ImsgError::FdMissing { name } => write!(f, "{name}: no descriptor"),
            ImsgError::FdNotAllowed => write!(f, "imsg: descriptor passing not allowed"),
            ImsgError::Truncated => write!(f, "imsg: closed inside a message"),
        }
    }
}

impl std::error::Error for ImsgError {}

impl From<io::Error> for ImsgError {
    fn from(err: io::Error) -> Self {
        ImsgError::Io(err)
    }
}

/// A frame header.  `fd_mark`, the top bit of the encoded length, announces a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    typ: u32,
    len: usize,
    fd_mark: bool,
    peerid: u32,
    pid: u32,
}

impl Header {
    fn decode(bytes: &[u8; IMSG_HEADER_SIZE]) -> Header {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *bytes;
        let len = u32::from_le_bytes([e, f, g, h]);
        Header {
            typ: u32::from_le_bytes([a, b, c, d]),
            len: (len & !FD_MARK) as usize,
            fd_mark: len & FD_MARK != 0,
            peerid: u32::from_le_bytes([i, j, k, l]),
            pid: u32::from_le_bytes([m, n, o, p]),
        }
    }

    fn encode(&self) -> [u8; IMSG_HEADER_SIZE] {
        let mark = if self.fd_mark { FD_MARK } else { 0 };
        let words = [self.typ, self.len as u32 | mark, self.peerid, self.pid];
        let mut bytes = [0; IMSG_HEADER_SIZE];
        for (to, word) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(words) {
            to.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }
}

/// One end of a channel: sends `Tx`, receives `Rx`.  Most methods forward to `ImsgReader` or
/// `ImsgWriter`, and are described there.
pub struct Imsgbuf<Tx, Rx> {
    r: ImsgReader<Rx>,
    w: ImsgWriter<Tx>,
}

impl<Tx: Message, Rx: Message> Imsgbuf<Tx, Rx> {
    /// Takes a connected stream socket; queues the version frame.  `max_frame` applies both ways.
    pub fn new(fd: OwnedFd, max_frame: usize) -> Self {
        Self::with_version(fd, max_frame, IMSG_VERSION)
    }

    /// Like `new`, but announces and accepts the `version` of another build.  Only for messages
    /// whose encoding is the same there.
    pub fn with_version(fd: OwnedFd, max_frame: usize, version: u32) -> Self {
        let socket = Arc::new(fd);
        let max_frame = max_frame.min(!FD_MARK as usize);
        let w = ImsgWriter::new(Arc::clone(&socket), max_frame, version);
        let r = ImsgReader::new(socket, max_frame, version);
        Imsgbuf { r, w }
    }

    /// Returns the sending half of a channel on which an earlier program has sent the version frame.
    /// Only for messages whose encoding never changes.
    pub fn continue_writing(fd: OwnedFd, max_frame: usize) -> ImsgWriter<Tx> {
        ImsgWriter::without_version(Arc::new(fd), max_frame)
    }

    /// Allows sending and receiving file descriptors.
    pub fn allow_fdpass(&mut self) {
        self.r.allow_fdpass();
        self.w.allow_fdpass();
    }

    /// Receives once from the socket, without blocking.  `get` then returns the messages.
    pub fn read(&mut self) -> io::Result<ReadStatus> {
        self.r.read()
    }

    /// Removes and returns the next complete message that `read` has received, if any.
    pub fn get(&mut self) -> Result<Option<Imsg<Rx>>, ImsgError> {
        self.r.get()
    }

    /// Waits for a message; None when the other end has closed.  Sends nothing: flush first.
    pub fn recv_blocking(&mut self) -> Result<Option<Imsg<Rx>>, ImsgError> {
        self.r.recv_blocking()
    }

    /// Waits until the socket is readable.  Returns false on timeout.
    pub fn wait_readable(&self, timeout: Option<Duration>) -> io::Result<bool> {
        self.r.wait_readable(timeout)
    }

    /// Queues a message, followed by a copy of the raw bytes `bulk`.  `write` sends it.
    pub fn compose(
        &mut self,
        msg: &Tx,
        peerid: u32,
        fd: Option<OwnedFd>,
        bulk: &[u8],
    ) -> Result<(), ImsgError> {
        self.w.compose(msg, peerid, fd, bulk)
    }

    /// Sends until nothing is queued (true) or the socket is full (false).
    pub fn write(&mut self) -> io::Result<bool> {
        self.w.write()
    }

    pub fn queued_bytes(&self) -> usize {
        self.w.queued_bytes()
    }

    pub fn flush_blocking(&mut self) -> io::Result<()> {
        self.w.flush_blocking()
    }

    /// Splits the channel for two threads.  The socket is closed when both halves are dropped.
    pub fn into_split(self) -> (ImsgReader<Rx>, ImsgWriter<Tx>) {
        (self.r, self.w)
    }
}

impl<Tx, Rx> AsFd for Imsgbuf<Tx, Rx> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.r.as_fd()
    }
}
