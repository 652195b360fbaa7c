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

//! Copies the output of a command to the log, within limits.

use common::sys::poll::{self, PollFlags};
use common::{log_info, log_warnx};
use std::io::{PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// The most lines logged for one run, and the most bytes of each.
const LINES_MAX: usize = 50;
const LINE_MAX: usize = 500;
/// As much as a pipe holds.
const CHUNK: usize = 64 << 10;

pub struct Output {
    name: String,
    /// None once all writers have closed it.
    pipe: Option<PipeReader>,
    line: Vec<u8>,
    lines: usize,
    /// Bytes beyond the limits.
    dropped: u64,
    /// The messages for the log, while they are held back.
    held: Option<Vec<String>>,
}

impl Output {
    pub fn new(name: &str, pipe: PipeReader) -> Output {
        Output {
            name: name.into(),
            pipe: Some(pipe),
            line: Vec::new(),
            lines: 0,
            dropped: 0,
            held: None,
        }
    }

    /// Logs nothing from now on, but keeps the lines for `take_held`.
    pub fn hold(&mut self) {
        self.held = Some(Vec::new());
    }

    /// The log messages for what the command has written since `hold`.
    pub fn take_held(&mut self) -> Vec<String> {
        self.read();
        self.log_line();
        self.held.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Reads the pipe once, without blocking, and logs the complete lines.
    pub fn read(&mut self) {
        let Some(pipe) = &mut self.pipe else { return };
        if !poll::wait(pipe.as_fd(), PollFlags::POLLIN, Some(Duration::ZERO)).unwrap_or(false) {
            return;
        }
        let mut chunk = [0; CHUNK];
        match pipe.read(&mut chunk).unwrap_or(0) {
            0 => self.pipe = None,
            len if self.lines == LINES_MAX => self.dropped += len as u64,
            len => chunk.iter().take(len).for_each(|byte| self.add(*byte)),
        }
    }

    /// Adds a byte to the current line, and logs the line at a newline.  Bytes beyond the limits
    /// are only counted.
    fn add(&mut self, byte: u8) {
        match byte {
            b'\n' if self.lines < LINES_MAX => self.log_line(),
            _ if self.lines < LINES_MAX && self.line.len() < LINE_MAX => self.line.push(byte),
            _ => self.dropped += 1,
        }
    }

    /// Logs the current line, unless it is empty.  The log escapes control characters, and the word
    /// "output" keeps the line from passing for a message of dfsd.
    fn log_line(&mut self) {
        if !self.line.is_empty() {
            let text = String::from_utf8_lossy(&self.line);
            let message = format!("{}: output: {text}", self.name);
            match &mut self.held {
                Some(held) => held.push(message),
                None => log_info!("{message}"),
            }
            self.line.clear();
            self.lines += 1;
        }
    }

    /// Logs what is left when the command has ended.
    pub fn finish(&mut self) {
        self.read();
        self.log_line();
        if self.dropped > 0 && self.held.is_none() {
            let name = &self.name;
            let bytes = self.dropped;
            log_warnx!("{name}: too much output: {bytes} bytes not logged");
        }
    }
}
