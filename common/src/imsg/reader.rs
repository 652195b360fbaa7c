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

//! The receiving half of a channel: splits the stream into frames and decodes them.

use super::{Header, IMSG_HEADER_SIZE, Imsg, ImsgError, Message, TYPE_VERSION, check_attachments};
use crate::sys::poll::{PollFlags, wait};
use crate::sys::socket;
use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// The most bytes read at once, in addition to the rest of a partial frame.
const READ_SIZE: usize = 65536;

/// A frame whose payload has not been decoded.
#[derive(Debug)]
struct Frame {
    header: Header,
    fd: Option<OwnedFd>,
    bytes: Vec<u8>,
    /// Bytes received so far.
    got: usize,
}

/// Cuts a stream into frames.  Does no I/O.
#[derive(Debug, Default)]
struct Decoder {
    max_frame: usize,
    fdpass: bool,
    /// The first bytes of an incomplete header, and the descriptor that came with them.
    head: Vec<u8>,
    head_fd: Option<OwnedFd>,
    partial: Option<Frame>,
    ready: VecDeque<Frame>,
    broken: Option<ImsgError>,
}

impl Decoder {
    /// Returns the part of the partial frame's buffer that is still to be filled.
    fn missing(&mut self) -> &mut [u8] {
        match &mut self.partial {
            Some(frame) => frame.bytes.get_mut(frame.got..).unwrap_or(&mut []),
            None => &mut [],
        }
    }

    /// Processes one recvmsg(2): `direct` bytes that went straight into the incomplete frame, then
    /// `rest`, which is split into frames, and the descriptor that came with either.
    fn received(&mut self, direct: usize, mut rest: &[u8], mut fd: Option<OwnedFd>) {
        self.advance(direct);
        while !rest.is_empty() && self.broken.is_none() {
            rest = match self.partial {
                Some(_) => self.fill(rest),
                None => self.take_head(rest, &mut fd),
            };
        }
        if self.broken.is_some() {
            self.partial = None;
            self.head_fd = None;
        }
    }

    /// Copies bytes into the partial frame, and returns those that belong to later frames.
    fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let missing = self.missing();
        let n = missing.len().min(bytes.len());
        let (now, later) = bytes.split_at(n);
        if let Some(to) = missing.get_mut(..n) {
            to.copy_from_slice(now);
        }
        self.advance(n);
        later
    }

    /// Counts `n` more bytes of the partial frame as received, and queues it if it is complete.
    fn advance(&mut self, n: usize) {
        if let Some(frame) = &mut self.partial {
            frame.got += n;
        }
        if let Some(frame) = self.partial.take_if(|f| f.got >= f.bytes.len()) {
            self.ready.push_back(frame);
        }
    }

    /// Accumulates a frame header, and begins the frame when it is complete.  Returns the remaining
    /// bytes.  A descriptor travels with the first byte of its frame, so `fd`, received with
    /// `bytes`, belongs to this frame only if its header begins here and announces one (`fd_mark`).
    fn take_head<'a>(&mut self, bytes: &'a [u8], fd: &mut Option<OwnedFd>) -> &'a [u8] {
        let begins_here = self.head.is_empty();
        let n = (IMSG_HEADER_SIZE - self.head.len()).min(bytes.len());
        let (now, later) = bytes.split_at(n);
        self.head.extend_from_slice(now);
        let Some(head) = self.head.first_chunk().copied() else {
            if begins_here {
                self.head_fd = fd.take();
            }
            return later;
        };
        self.head.clear();
        let header = Header::decode(&head);
        let own = if !begins_here {
            // The descriptor is closed if this frame does not claim it.
            self.head_fd.take().filter(|_| header.fd_mark)
        } else if header.fd_mark {
            fd.take()
        } else {
            None
        };
        self.begin(header, head, own);
        later
    }

    /// Allocates the frame, or marks the stream as broken if the header is not acceptable.
    fn begin(&mut self, header: Header, head: [u8; IMSG_HEADER_SIZE], fd: Option<OwnedFd>) {
        let len = header.len;
        let max = self.max_frame;
        if len < IMSG_HEADER_SIZE || len > max {
            self.broken = Some(ImsgError::Length { len, max });
            return;
        }
        if header.fd_mark && !self.fdpass {
            self.broken = Some(ImsgError::FdNotAllowed);
            return;
        }
        let mut bytes = vec![0; len];
        if let Some(to) = bytes.first_chunk_mut() {
            *to = head;
        }
        self.partial = Some(Frame {
            header,
            fd,
            bytes,
            got: 0,
        });
        self.advance(IMSG_HEADER_SIZE);
    }

    /// Records the end of the stream, which is an error inside a frame.
    fn end(&mut self) {
        let inside = self.partial.is_some() || !self.head.is_empty();
        if inside && self.broken.is_none() {
            self.broken = Some(ImsgError::Truncated);
        }
    }
}

/// Checks that a channel's first frame announces the protocol version `ours`.
fn check_version(frame: &Frame, ours: u32) -> Result<(), ImsgError> {
    let payload = frame.bytes.get(IMSG_HEADER_SIZE..).unwrap_or(&[]);
    let Ok(bytes) = <[u8; 4]>::try_from(payload) else {
        return Err(ImsgError::NoVersion);
    };
    if frame.header.typ != TYPE_VERSION || frame.header.fd_mark {
        return Err(ImsgError::NoVersion);
    }
    let theirs = u32::from_le_bytes(bytes);
    if theirs != ours {
        return Err(ImsgError::Version { ours, theirs });
    }
    Ok(())
}

/// Decodes a frame into a message, and checks its type, bulk bytes and descriptor.
fn decode<M: Message>(frame: Frame) -> Result<Imsg<M>, ImsgError> {
    let header = frame.header;
    let got = header.typ;
    let want = M::CHANNEL;
    if got != want {
        return Err(ImsgError::Type { got, want });
    }
    let payload = frame.bytes.get(IMSG_HEADER_SIZE..).unwrap_or(&[]);
    let (msg, bulk) = postcard::take_from_bytes::<M>(payload).map_err(ImsgError::Payload)?;
    check_attachments(&msg, bulk.len(), header.fd_mark)?;
    Ok(Imsg {
        msg,
        peerid: header.peerid,
        pid: header.pid,
        fd_lost: header.fd_mark && frame.fd.is_none(),
        fd: frame.fd,
        bulk_at: frame.bytes.len() - bulk.len(),
        frame: frame.bytes,
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStatus {
    /// Data has arrived: call `get` until it returns None.
    Data,
    WouldBlock,
    /// The other end has closed.  `get` fails if that happened inside a frame.
    Closed,
}

/// The receiving half.
pub struct ImsgReader<Rx> {
    socket: Arc<OwnedFd>,
    decoder: Decoder,
    version: u32,
    versioned: bool,
    buf: Vec<u8>,
    rx: PhantomData<fn() -> Rx>,
}

impl<Rx: Message> ImsgReader<Rx> {
    pub(super) fn new(socket: Arc<OwnedFd>, max_frame: usize, version: u32) -> Self {
        ImsgReader {
            socket,
            decoder: Decoder {
                max_frame,
                ..Decoder::default()
            },
            version,
            versioned: false,
            buf: vec![0; max_frame.clamp(IMSG_HEADER_SIZE, READ_SIZE)],
            rx: PhantomData,
        }
    }

    /// Calls recvmsg(2) once.  Then call `get` until it returns None, or messages accumulate.
    ///
    /// It receives first into the rest of an incomplete frame, which saves a copy, and then into
    /// `buf`.  A broken stream reports `Data`, so that the caller gets the error from `get`.
    pub fn read(&mut self) -> io::Result<ReadStatus> {
        if self.decoder.broken.is_some() {
            return Ok(ReadStatus::Data);
        }
        let fdpass = self.decoder.fdpass;
        let missing = self.decoder.missing();
        let capacity = missing.len();
        let mut iov = [IoSliceMut::new(missing), IoSliceMut::new(&mut self.buf)];
        let (n, fd) = loop {
            match socket::recv(self.socket.as_fd(), &mut iov, fdpass) {
                Ok(got) => break got,
                Err(err) => match err.kind() {
                    io::ErrorKind::Interrupted => (),
                    io::ErrorKind::WouldBlock => return Ok(ReadStatus::WouldBlock),
                    // The other end closed with unread messages.
                    io::ErrorKind::ConnectionReset => break (0, None),
                    // OpenBSD had no slot for the descriptor and dropped it.  The next call returns
                    // the bytes, and the frame gets `fd_lost`.
                    _ if err.raw_os_error() == Some(libc::EMSGSIZE) => (),
                    _ => return Err(err),
                },
            }
        };
        if n == 0 {
            self.decoder.end();
            return Ok(ReadStatus::Closed);
        }
        let direct = n.min(capacity);
        let rest = self.buf.get(..n - direct).unwrap_or(&[]);
        self.decoder.received(direct, rest, fd);
        Ok(ReadStatus::Data)
    }

    /// Returns the next complete message, if any.  After an error no more will come.
    pub fn get(&mut self) -> Result<Option<Imsg<Rx>>, ImsgError> {
        let result = self.next_imsg();
        if result.is_err() {
            self.decoder.ready.clear();
            self.decoder.broken = Some(ImsgError::Truncated);
        }
        result
    }

    /// Decodes the next complete frame; the first of a channel only carries the protocol version.
    /// A stream error is returned after the frames that preceded it.
    fn next_imsg(&mut self) -> Result<Option<Imsg<Rx>>, ImsgError> {
        loop {
            let Some(frame) = self.decoder.ready.pop_front() else {
                return self.decoder.broken.take().map_or(Ok(None), Err);
            };
            if self.versioned {
                return decode(frame).map(Some);
            }
            check_version(&frame, self.version)?;
            self.versioned = true;
        }
    }

    /// Waits for a message; None when the other end closed.
    pub fn recv_blocking(&mut self) -> Result<Option<Imsg<Rx>>, ImsgError> {
        loop {
            if let Some(imsg) = self.get()? {
                return Ok(Some(imsg));
            }
            // Linux would also wake a thread in recvmsg(2) whenever the other end reads a message.
            self.wait_readable(None)?;
            if self.read()? == ReadStatus::Closed {
                return self.get();
            }
        }
    }

    /// Waits until the socket is readable.  Returns false on timeout.
    pub fn wait_readable(&self, timeout: Option<Duration>) -> io::Result<bool> {
        wait(self.socket.as_fd(), PollFlags::POLLIN, timeout)
    }

    /// The socket, to register for readiness (one registration serves both halves).
    pub fn socket(&self) -> Arc<OwnedFd> {
        Arc::clone(&self.socket)
    }

    /// Allows receiving file descriptors.
    pub fn allow_fdpass(&mut self) {
        self.decoder.fdpass = true;
    }
}

impl<Rx> AsFd for ImsgReader<Rx> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
