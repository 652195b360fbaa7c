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

//! The sending half of a channel: encodes messages and queues them for the socket.

use super::{Header, IMSG_HEADER_SIZE, ImsgError, Message, TYPE_VERSION, check_attachments};
use crate::sys::poll::{PollFlags, wait};
use crate::sys::socket;
use nix::sys::socket::{Shutdown, shutdown};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Below every system's IOV_MAX.
const WRITE_IOVS: usize = 64;

type Bulk = Box<dyn AsRef<[u8]> + Send + Sync>;

/// A queued frame.  `head` has the header, the message and any copied bulk bytes.
struct Out {
    head: Vec<u8>,
    bulk: Option<Bulk>,
    bulk_len: usize,
    fd: Option<OwnedFd>,
}

impl Out {
    fn len(&self) -> usize {
        self.head.len() + self.bulk_len
    }

    /// The raw bytes that follow `head` and were queued without a copy.  Empty if there are none,
    /// or if their buffer has shrunk since.
    fn bulk(&self) -> &[u8] {
        let bulk = self.bulk.as_deref();
        bulk.and_then(|bulk| bulk.as_ref().get(..self.bulk_len))
            .unwrap_or(&[])
    }
}

/// The sending half.
pub struct ImsgWriter<Tx> {
    socket: Arc<OwnedFd>,
    max_frame: usize,
    fdpass: bool,
    pid: u32,
    queue: VecDeque<Out>,
    /// The bytes of the first frame that have been sent.
    sent: usize,
    queued: usize,
    tx: PhantomData<fn(Tx)>,
}

impl<Tx: Message> ImsgWriter<Tx> {
    /// Creates the sending half without queuing the frame that announces the protocol version.
    pub(super) fn without_version(socket: Arc<OwnedFd>, max_frame: usize) -> Self {
        ImsgWriter {
            socket,
            max_frame,
            fdpass: false,
            pid: std::process::id(),
            queue: VecDeque::new(),
            sent: 0,
            queued: 0,
            tx: PhantomData,
        }
    }

    /// Creates the sending half, and queues the first frame, which has the protocol version.
    pub(super) fn new(socket: Arc<OwnedFd>, max_frame: usize, version: u32) -> Self {
        let mut writer = Self::without_version(socket, max_frame);
        writer.send_version(version);
        writer
    }

    /// Queues a message, followed by a copy of the raw bytes `bulk`.  On error nothing is queued.
    pub fn compose(
        &mut self,
        msg: &Tx,
        peerid: u32,
        fd: Option<OwnedFd>,
        bulk: &[u8],
    ) -> Result<(), ImsgError> {
        let mut head = self.encode(msg, peerid, fd.is_some(), bulk.len(), bulk.len())?;
        head.extend_from_slice(bulk);
        self.enqueue(head, None, 0, fd);
        Ok(())
    }

    /// Queues a message, followed by the raw bytes `bulk`, which are not copied.  `bulk` must
    /// always return the same slice, as a Vec, Arc or Bytes does.
    pub fn compose_owned(
        &mut self,
        msg: &Tx,
        peerid: u32,
        fd: Option<OwnedFd>,
        bulk: impl AsRef<[u8]> + Send + Sync + 'static,
    ) -> Result<(), ImsgError> {
        let len = bulk.as_ref().len();
        let head = self.encode(msg, peerid, fd.is_some(), len, 0)?;
        self.enqueue(head, Some(Box::new(bulk)), len, fd);
        Ok(())
    }

    /// Encodes the header and the message into a buffer with capacity for `spare` more bytes.
    /// `bulk_len` raw bytes will follow, and a descriptor if `fd_mark`; both must suit the message.
    fn encode(
        &self,
        msg: &Tx,
        peerid: u32,
        fd_mark: bool,
        bulk_len: usize,
        spare: usize,
    ) -> Result<Vec<u8>, ImsgError> {
        check_attachments(msg, bulk_len, fd_mark)?;
        if fd_mark && !self.fdpass {
            return Err(ImsgError::FdNotAllowed);
        }
        let mut head = Vec::with_capacity(IMSG_HEADER_SIZE + 112 + spare);
        head.extend_from_slice(&[0; IMSG_HEADER_SIZE]);
        let mut head = postcard::serialize_with_flavor(msg, head).map_err(ImsgError::Encode)?;
        let len = head.len().saturating_add(bulk_len);
        let max = self.max_frame;
        if len > max {
            return Err(ImsgError::Length { len, max });
        }
        let header = Header {
            typ: Tx::CHANNEL,
            len,
            fd_mark,
            peerid,
            pid: self.pid,
        };
        if let Some(to) = head.first_chunk_mut() {
            *to = header.encode();
        }
        Ok(head)
    }

    fn enqueue(&mut self, head: Vec<u8>, bulk: Option<Bulk>, bulk_len: usize, fd: Option<OwnedFd>) {
        let out = Out {
            head,
            bulk,
            bulk_len,
            fd,
        };
        self.queued += out.len();
        self.queue.push_back(out);
    }

    /// Queues the first frame of a channel, which announces the protocol version.
    fn send_version(&mut self, version: u32) {
        let header = Header {
            typ: TYPE_VERSION,
            len: IMSG_HEADER_SIZE + 4,
            fd_mark: false,
            peerid: 0,
            pid: self.pid,
        };
        let mut head = header.encode().to_vec();
        head.extend_from_slice(&version.to_le_bytes());
        self.enqueue(head, None, 0, None);
    }

    /// Sends until nothing is queued (true) or the socket is full (false).
    pub fn write(&mut self) -> io::Result<bool> {
        while !self.queue.is_empty() {
            match self.send_some() {
                Ok(n) => self.drain(n),
                Err(err) => match err.raw_os_error() {
                    Some(libc::EINTR) => (),
                    Some(libc::EAGAIN | libc::ENOBUFS) => return Ok(false),
                    // Too many descriptors are in flight (EMFILE on OpenBSD).  Send the frame
                    // without its descriptor; it arrives with `fd_lost`.
                    Some(libc::ETOOMANYREFS | libc::EMFILE) if self.drop_fd() => (),
                    _ => return Err(err),
                },
            }
        }
        Ok(true)
    }

    /// Calls sendmsg(2) once, for the queued frames up to the next one that has a descriptor: a
    /// descriptor must travel with the first byte of its frame.  Returns the bytes sent.
    fn send_some(&self) -> io::Result<usize> {
        let mut iov = [IoSlice::new(&[]); WRITE_IOVS];
        let mut slots = iov.iter_mut();
        let mut used = 0;
        let mut fd = None;
        let mut skip = self.sent;
        'frames: for (i, out) in self.queue.iter().enumerate() {
            if let Some(own) = &out.fd {
                if i > 0 {
                    break;
                }
                fd = Some(own.as_fd());
            }
            for part in [out.head.as_slice(), out.bulk()] {
                let unsent = part.get(skip..).unwrap_or(&[]);
                skip = skip.saturating_sub(part.len());
                if unsent.is_empty() {
                    continue;
                }
                let Some(slot) = slots.next() else {
                    break 'frames;
                };
                *slot = IoSlice::new(unsent);
                used += 1;
            }
        }
        if used == 0 {
            // An owned bulk buffer has shrunk since it was queued.
            return Err(io::ErrorKind::InvalidData.into());
        }
        socket::send(self.socket.as_fd(), iov.get(..used).unwrap_or(&[]), fd)
    }

    /// Removes `n` sent bytes from the queue, and closes the descriptor that went with them.
    fn drain(&mut self, n: usize) {
        self.drop_fd();
        self.queued = self.queued.saturating_sub(n);
        self.sent += n;
        while let Some(frame) = self.queue.front().filter(|frame| frame.len() <= self.sent) {
            self.sent -= frame.len();
            self.queue.pop_front();
        }
    }

    /// Closes the first frame's descriptor.  Returns whether it had one.
    fn drop_fd(&mut self) -> bool {
        let first = self.queue.front_mut();
        first.is_some_and(|frame| frame.fd.take().is_some())
    }

    /// Bytes not yet sent; the measure for back-pressure.
    pub fn queued_bytes(&self) -> usize {
        self.queued
    }

    /// Sends all that is queued, waiting for room.
    pub fn flush_blocking(&mut self) -> io::Result<()> {
        while !self.write()? {
            wait(self.socket.as_fd(), PollFlags::POLLOUT, None)?;
        }
        Ok(())
    }

    /// The socket, to register for readiness (one registration serves both halves).
    pub fn socket(&self) -> Arc<OwnedFd> {
        Arc::clone(&self.socket)
    }

    /// Allows sending file descriptors.
    pub fn allow_fdpass(&mut self) {
        self.fdpass = true;
    }

    /// Shuts the socket down in both directions, which also wakes a blocked reader.
    pub fn shutdown(&self) -> io::Result<()> {
        Ok(shutdown(self.socket.as_raw_fd(), Shutdown::Both)?)
    }

    /// Ends only the sending direction, so that the peer reads the end of the stream.  Queued
    /// messages are never sent.
    pub fn shutdown_sending(&self) -> io::Result<()> {
        Ok(shutdown(self.socket.as_raw_fd(), Shutdown::Write)?)
    }
}

impl<Tx> AsFd for ImsgWriter<Tx> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
