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

//! The command line.

use crate::fault::{Fault, Result};
use std::path::PathBuf;
use std::time::Duration;

pub const USAGE: &str = "\
usage: conform [-gl] [-c check] [-e hook] [-j jobs] [-n mails] [-r rounds]
               [-t seconds] [-v files] [-x check] mount mount ...
       conform relay milliseconds from to [from to ...]

Each mount is a writable directory, the same one on different nodes.
  -c check    run only the checks whose names contain this; may be repeated
  -e hook     a shell command that controls the nodes; see below
  -g          the mounts have BSD group inheritance (grpid)
  -j jobs     checks that run at once, and attempts of each (1)
  -l          list the checks
  -n mails    appends per node (100); each node replaces a page twice as often
  -r rounds   repetitions in each direction between the mounts (4)
  -t seconds  give up when a check makes no progress for so long (120)
  -v files    local files to stat so that vnodes are recycled (from sysctl)
  -x check    omit the checks whose names contain this; may be repeated

The hook gets an action and the position of a mount, from 1, as arguments.  It
exits 0 when it is done, or 77 if it does not support the action.
  crash       kill the node, start it, and wait until all mounts work
  cut, heal   take the quorum from the node; restore it and wait
  take, drop  take or drop a snapshot, always of the same name

The relay forwards TCP connections, each from an address:port to another, and
adds that round-trip time.";

pub struct Options {
    pub mounts: Vec<PathBuf>,
    pub only: Vec<String>,
    pub except: Vec<String>,
    pub hook: Option<String>,
    pub bsd_groups: bool,
    pub list: bool,
    pub jobs: usize,
    pub mails: usize,
    pub rounds: usize,
    pub limit: Duration,
    pub churn_files: Option<usize>,
}

impl Options {
    pub fn selects(&self, name: &str) -> bool {
        let matches = |words: &[String]| words.iter().any(|word| name.contains(word));
        (self.only.is_empty() || matches(&self.only)) && !matches(&self.except)
    }
}

pub fn usage(problem: &str) -> Fault {
    Fault::new(format!("{problem}\n{USAGE}"))
}

pub fn number(text: &str) -> Result<usize> {
    match text.parse() {
        Ok(number @ 1..=1_000_000) => Ok(number),
        _ => Err(Fault::new(format!("{text}: not from 1 to 1000000"))),
    }
}

pub fn parse(args: &[String]) -> Result<Options> {
    let mut options = Options {
        mounts: Vec::new(),
        only: Vec::new(),
        except: Vec::new(),
        hook: None,
        bsd_groups: false,
        list: false,
        jobs: 1,
        mails: 100,
        rounds: 4,
        limit: Duration::from_secs(120),
        churn_files: None,
    };
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut value = || {
            args.next()
                .ok_or_else(|| usage(&format!("{arg}: needs a value")))
        };
        match arg.as_str() {
            "-c" => options.only.push(value()?.clone()),
            "-e" => options.hook = Some(value()?.clone()),
            "-g" => options.bsd_groups = true,
            "-j" => options.jobs = number(value()?)?,
            "-l" => options.list = true,
            "-n" => options.mails = number(value()?)?,
            "-r" => options.rounds = number(value()?)?,
            "-t" => options.limit = Duration::from_secs(number(value()?)? as u64),
            "-v" => options.churn_files = Some(number(value()?)?),
            "-x" => options.except.push(value()?.clone()),
            _ if arg.starts_with('-') => return Err(usage(&format!("{arg}: unknown option"))),
            _ => options.mounts.push(arg.into()),
        }
    }
    if options.mounts.len() < 2 && !options.list {
        return Err(usage("two or more mounts are required"));
    }
    Ok(options)
}
