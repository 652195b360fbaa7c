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

//! Why an attempt failed: a system call's error, or a wrong result.

use nix::errno::Errno;
use std::fmt::{self, Debug, Display};
use std::io;
use std::path::Path;

pub type Result<T = ()> = std::result::Result<T, Fault>;

#[derive(Clone)]
pub struct Fault {
    text: String,
    /// None for a wrong result.
    pub errno: Option<Errno>,
}

impl Fault {
    pub fn new(text: impl Into<String>) -> Fault {
        Fault {
            text: text.into(),
            errno: None,
        }
    }

    pub fn within(self, context: impl Display) -> Fault {
        Fault {
            text: format!("{context}: {}", self.text),
            ..self
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Adds the name of the failed call to its error.
pub trait During<T>: Sized {
    fn during(self, call: impl Display) -> Result<T>;

    fn on(self, call: &str, path: &Path) -> Result<T> {
        self.during(format_args!("{call} {}", path.display()))
    }
}

impl<T, E: Into<io::Error>> During<T> for std::result::Result<T, E> {
    fn during(self, call: impl Display) -> Result<T> {
        self.map_err(|error| {
            let error = error.into();
            Fault {
                text: format!("{call}: {error}"),
                errno: Some(Errno::from_raw(error.raw_os_error().unwrap_or(0))),
            }
        })
    }
}

pub fn expect<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> Result {
    if found == expected {
        return Ok(());
    }
    Err(Fault::new(format!(
        "{what}: {found:?}, expected {expected:?}"
    )))
}

pub fn expect_error<T>(what: &str, result: Result<T>, errno: Errno) -> Result {
    match result {
        Err(fault) if fault.errno == Some(errno) => Ok(()),
        Err(fault) => Err(fault),
        Ok(_) => Err(Fault::new(format!("{what}: succeeded, expected {errno:?}"))),
    }
}
