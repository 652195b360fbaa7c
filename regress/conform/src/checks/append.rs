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

//! Appends from several nodes are all there, whole and in each writer's order.

use super::Check;
use crate::fault::{During, Fault, Result, expect, expect_error};
use crate::files;
use crate::node::is_openbsd;
use crate::run::{Run, Trial, in_parallel};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::os::unix::fs::FileExt;
use std::path::Path;

const HEADER: &str = "mailbox\n";

#[derive(Clone, Copy)]
enum Descriptor {
    PerMail,
    LongLived,
}

pub fn checks() -> Vec<Check> {
    let check = |name, how, descriptor, per_node| {
        let guarantee = format!("no append is lost, torn or reordered: {how}");
        Check::new(name, guarantee, move |run| {
            deliver_all(run, descriptor, per_node)
        })
    };
    vec![
        check("append-mbox", "an open for each", Descriptor::PerMail, 1),
        check(
            "append-mbox-writers",
            "three writers per node",
            Descriptor::PerMail,
            3,
        ),
        check(
            "append-log",
            "long-lived descriptors",
            Descriptor::LongLived,
            1,
        ),
        check(
            "append-log-writers",
            "three such per node",
            Descriptor::LongLived,
            3,
        ),
        Check::new(
            "append-pwrite",
            "pwrite beside an appender keeps its offset",
            |run| {
                run.trials(
                    |trial| files::create(&trial.writer_dir.join("f"), HEADER),
                    positional,
                )
            },
        ),
    ]
}

/// One line.  The lengths vary, so that mails cross page boundaries at different places.
fn mail(writer: usize, serial: usize) -> String {
    let body = "x".repeat((writer * 131 + serial * 37) % 400);
    format!("{writer} {serial} {body}.\n")
}

fn deliver(run: &Run, path: &Path, how: Descriptor, writer: usize, count: usize) -> Result {
    let mut mails = (0..count)
        .map(|serial| mail(writer, serial))
        .inspect(|_| run.progress.tick());
    match how {
        Descriptor::PerMail => mails.try_for_each(|m| files::write_with(path, OFlag::O_APPEND, &m)),
        Descriptor::LongLived => {
            let file = files::open(path, OFlag::O_WRONLY | OFlag::O_APPEND)?;
            mails.try_for_each(|mail| files::write(&file, &mail))?;
            files::close(file)
        }
    }
}

fn deliver_all(run: &Run, how: Descriptor, per_node: usize) -> Result {
    let path = |node| run.dir(node).join("mbox");
    let writers = run.nodes.len() * per_node;
    let count = run.options.mails.div_ceil(per_node);
    files::create(&path(&run.nodes[0]), HEADER)?;
    run.step("appending");
    in_parallel(0..writers, |writer| {
        let node = &run.nodes[writer / per_node];
        let result = deliver(run, &path(node), how, writer, count);
        run.record(format_args!("writer on mount {}", node.number), result);
    });
    for node in run.nodes {
        let label = format!("mailbox on mount {}", node.number);
        run.attempt(label, || verify(&files::read(&path(node))?, writers, count));
    }
    Ok(())
}

fn verify(mailbox: &str, writers: usize, count: usize) -> Result {
    let mails = mailbox
        .strip_prefix(HEADER)
        .ok_or(Fault::new("its start is overwritten"))?;
    let mut last = vec![None; writers];
    let mut whole = 0;
    let mut torn = 0;
    let mut misplaced = 0;
    for line in mails.split_inclusive('\n') {
        let mut numbers = line.split(' ').map(|word| word.parse::<usize>().ok());
        match (numbers.next().flatten(), numbers.next().flatten()) {
            (Some(writer), Some(serial))
                if writer < writers && serial < count && line == mail(writer, serial) =>
            {
                whole += 1;
                misplaced += usize::from(last[writer].replace(serial) >= Some(serial));
            }
            _ => torn += 1,
        }
    }
    let sent = writers * count;
    if (whole, torn, misplaced) == (sent, 0, 0) {
        return Ok(());
    }
    Err(Fault::new(format!(
        "{whole} of {sent} mails are whole, {torn} torn, {misplaced} repeated or out of order"
    )))
}

/// OpenBSD does not say which descriptor a write comes from.  The hardest case for fused is
/// therefore a pwrite at the end of file that its node knows, after another node has appended.
/// Through a handle that it shares with an appender, its requests are those of an append, and
/// dfs-posix(7) promises EIO and that nothing is overwritten.
fn positional(trial: &Trial) -> Result {
    let path = trial.reader_dir.join("f");
    let remote = trial.writer_dir.join("f");
    let open_appender = || files::open(&path, OFlag::O_WRONLY | OFlag::O_APPEND);
    let mode = [OFlag::O_WRONLY, OFlag::O_RDWR][trial.variant / 2 % 2];
    let (appender, plain) = if trial.variant % 2 == 1 {
        let plain = files::open(&path, mode)?;
        (open_appender()?, plain)
    } else {
        (open_appender()?, files::open(&path, mode)?)
    };
    let appended = files::write_with(&remote, OFlag::O_APPEND, "remote\n");
    let is_shared = is_openbsd() && mode == OFlag::O_WRONLY && trial.variant.is_multiple_of(2);
    // An open that fused has seen holds an exclusive open lock.
    if is_openbsd() && !is_shared {
        return expect_error("append on another node", appended, Errno::EBUSY);
    }
    appended?;
    let pwrite = |data, offset| {
        let written = plain.write_at(data, offset as u64).during("pwrite")?;
        expect("bytes written", written, 2)
    };
    let expected = match pwrite(b"RE", HEADER.len()) {
        Err(fault) if is_shared && fault.errno == Some(Errno::EIO) => "MAilbox\nremote\nRElocal\n",
        result => result.map(|()| "MAilbox\nREmote\nlocal\n")?,
    };
    pwrite(b"MA", 0)?;
    files::write(&appender, "local\n")?;
    files::close(plain)?;
    files::close(appender)?;
    let order = ["appender first", "appender last"][trial.variant % 2];
    files::expect_data(&remote, expected)
        .map_err(|fault| fault.within(format_args!("{order}, pwrite with {mode:?}")))
}
