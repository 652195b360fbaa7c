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

//! One row for each command.  The parser, the help and the shell completions all read these rows.

use crate::arguments::*;
use crate::backup::{Target, diff, export, import, mirror, restore};
use crate::files::{self, report::Outcome};
use crate::flags::Operand::{self, *};
use Action::{Backup, Files, Health, Help, Lock, Next, Options, Recover, Send, Top, Words};
use common::ctl::CtlReq::{self, *};
use common::ctl::audit::Audited;
use common::ctl::service::ServiceCommand;
use common::getopt::Args;
use std::ffi::OsString;

/// The getopt(3) string of the options before the command.
pub const GLOBAL_OPTIONS: &str = "D:hIjNs:Vy";

pub struct Row {
    /// The word, then its arguments as help shows them.
    pub synopsis: &'static str,
    /// The getopt(3) string.  All commands accept -I and -y; those that can ask list them.
    pub options: &'static str,
    pub operands: &'static [Operand],
    pub action: Action,
    /// The text in the list of commands.
    pub about: &'static str,
    /// The text for -h.
    pub details: &'static str,
}

/// The rows of one position, in one group for each release that added any, oldest first.  A
/// released group never gains or loses a word, so that its abbreviations keep their meaning.
pub type Table = &'static [&'static [Row]];

pub enum Action {
    /// Sends this request.  `CtlReq::describe` decides its audit line, question and output.
    Send(CtlReq),
    /// Sends the request for these words, which do not go through getopt(3).
    Words(fn(&[OsString]) -> Outcome<CtlReq>),
    /// Sends the request for these options and operands.
    Options(fn(Args) -> Outcome<CtlReq>),
    /// Runs with the control socket and the option -j, and is logged under this name.
    Files(fn(Args, &std::path::Path, bool) -> Outcome, Option<Audited>),
    /// Is logged under this name, unless it has the option -n.
    Backup(fn(Args, &Target) -> Outcome, Option<Audited>),
    /// Another word follows.
    Next(Table),
    Health,
    Help,
    Lock,
    Recover,
    Top,
}

#[rustfmt::skip]
pub const fn row(synopsis: &'static str, options: &'static str, operands: &'static [Operand],
    action: Action, about: &'static str, details: &'static str) -> Row {
    Row { synopsis, options, operands, action, about, details }
}

pub fn rows(table: Table) -> impl Iterator<Item = &'static Row> {
    table.iter().copied().flatten()
}

impl Row {
    pub fn word(&self) -> &'static str {
        self.synopsis.split(' ').next().unwrap_or_default()
    }

    /// The pledge(2) promises with which the command starts.
    pub fn promises(&self, as_json: bool) -> Option<&'static str> {
        Some(match self.action {
            // These restrict themselves: no promise allows chroot(2) or a set-ID mode.
            Backup(..) => return None,
            // rpath: resolving relative paths.  proc, exec, tty: the command.
            Lock => "stdio rpath unix proc exec tty",
            // getpw: the names of owners.  sendfd: the socket for raftd.
            Files(..) => "stdio rpath getpw unix sendfd",
            // getpw: the names of users.  tty: the size and modes of the terminal.
            Top if !as_json => "stdio getpw unix tty",
            // unix: the control socket.
            Send(_) | Words(_) | Options(_) | Health | Recover | Top => "stdio unix",
            Help | Next(_) => "stdio",
        })
    }
}

#[rustfmt::skip]
pub const MAIN: Table = &[&[
    row("cancel number", "", &[Word], Words(|w| number(w).map(CancelLock)),
        "end a wait that show locks lists", "
Cancel the waiting lock request that \"show locks\" lists under this number."),
    row("lock [-w seconds] path command ...", "w:", &[Path, Program], Lock,
        "run a command under a file lock", "
Run a command while holding a cluster-wide exclusive lock on path.
  -w seconds   wait at most this long for the lock, then exit 75"),
    row("log", "", &[], Next(LOG), "", ""),
    row("quota [-d] [-b bytes] [-i inodes] [path]", "b:di:Iy", &[Path], Options(quota),
        "show, set or delete a quota", "
Show all quotas or the one that covers path, or change that of a directory.
  -b bytes     limit the space, such as 500M; 0 is unlimited
  -d           delete the quota
  -i inodes    limit the number of inodes; 0 is unlimited"),
    row("reload", "", &[], Send(Reload), "reread dfsd.conf", "
Reload dfsd.conf.  If it has an error, the old configuration stays in effect."),
    row("show", "", &[], Next(SHOW), "", ""),
    row("status", "", &[], Send(ShowSummary), "show this node, peers and mounts", "
Show the state of this node, the members of the cluster and the mounts.
The exit status is 0 if there is a quorum and this node is current."),
    row("stop", "Iy", &[], Send(Stop), "unmount and stop dfsd", "
Detach all mounts and stop dfsd.  Open files do not work again after the next
start; \"restart\" keeps them."),
], &[
    row("address node address [port]", "Iy", &[Node, Word, Word], Words(address),
        "change the address of a node", "
Set the numeric address at which the other members connect to a node.
The default port is 7400."),
    row("demote node", "Iy", &[Node], Words(|w| set_voter(w, false)), "make a voter a learner", "
Turn a voter into a learner, which keeps a full copy but does not vote."),
    row("init name [address]", "", &[Word, Word], Options(init), "create a cluster on this node", "
Create a cluster with this node as its only member.  The name has letters,
digits and ._-.  The numeric address is where other nodes will reach this one."),
    row("join [-f] [-l | -w] token", "flw", &[Word], Options(join),
        "join (-l: learner, -w: witness)", "
Join the cluster that issued the token, by default as a voter.
If token is -, it is read from standard input, where ps(1) does not show it.
  -f           join even if the disk seems too small
  -l           as a learner, which has a full copy but no vote
  -w           as a witness, which has a vote but no file data"),
    row("leave", "Iy", &[], Send(Leave), "remove this node from the cluster", "
Remove this node from the cluster permanently, and stop dfsd.
To take a node down for a while, use \"stop\"."),
    row("promote node", "", &[Node], Words(|w| set_voter(w, true)), "make a learner a voter", "
Turn a learner into a voter, as soon as it has caught up."),
    row("recover", "", &[], Recover, "continue alone after loss of quorum", "
Make this node the only member of a cluster that has lost its majority for good.
This can lose data: first read \"Loss of quorum\" in dfs-repair(7).  The name of
the cluster is read from standard input as confirmation, even with -y."),
    row("remove node", "Iy", &[Node], Words(|w| node(w).map(Remove)),
        "remove a node that is down", "
Permanently remove a node that is down.  Its data directory can never rejoin."),
    row("replace node", "Iy", &[Node], Words(|w| node(w).map(Replace)),
        "readmit a peer that lost its disk", "
Let a peer of dfsd.conf that has lost its data directory return with an empty
one, and keep its ID.  The node must be down."),
    row("token [-j] [node]", "jIy", &[Node], Words(|w| optional_node(w).map(CreateToken)),
        "print a join token (removing node)", "
Print a token with which one new node can join within an hour.
With a node ID or name, first remove that node permanently.  It must be down.
  -j           print the token as JSON"),
    row("transfer [node]", "", &[Node], Words(|w| optional_node(w).map(Transfer)),
        "move leadership to another node", "
Transfer the leadership to the given node, or to any suitable voter."),
    row("verify", "", &[], Send(Verify), "compare the data of all nodes", "
Check and compare the data on the disks of all nodes."),
], &[
    row("export [-kS] [-f snapshot] [-i base] [path]", "f:i:kS", &[Path],
        Backup(export::main, Some(Audited::Export)), "write a pax archive to stdout", "
Write path, by default the root, to standard output as a pax archive.
  -f snapshot  export this snapshot instead of the present state
  -i base      write only what differs from the snapshot base
  -k           keep going past damage, and list the losses
  -S           store sparse files without their holes"),
    row("get [-v] path", "v", &[Path], Files(files::get, None), "copy a file to stdout", "
Copy a file to standard output.
  -v           print its file version on standard error"),
    row("health [-p] [-t seconds]", "pt:", &[], Health, "list the problems of the cluster", "
List the problems of the entire cluster, each with its remedy.
Exit status: 0 ok, 1 warning, 2 critical, 3 unknown.
  -p           add performance data to the first line
  -t seconds   wait this long for raftd instead of 4.5 seconds"),
    row("help [command]", "", &[], Help, "show this list, or a command's usage", "
List the commands, or describe one.  So does -h or --help after a command."),
    row("import [-fimn] [path]", "fimnIy", &[Path], Backup(import::main, Some(Audited::Import)),
        "read a pax archive from stdin", "
Create the directory path from the archive on standard input,
which may be compressed with gzip, zstd, xz or bzip2.
  -f           even with no end marker, another cluster or a directory in use
  -i           apply an increment to the existing directory path
  -m           map owners by name instead of keeping their IDs
  -n           only verify the archive; this needs no path and no dfsd"),
    row("ls [-lR] [path]", "lR", &[Path], Files(files::ls, None),
        "list files (-l: with versions)", "
List a directory, by default the root.
  -l           with type, mode, owner, size and file version
  -R           with everything below it"),
    row("mirror [-f snapshot] path directory", "f:", &[Path, Directory],
        Backup(mirror::main, Some(Audited::Mirror)), "update a copy in a local directory", "
Make a local directory an exact copy of path, removing all other files from it.
  -f snapshot  copy from this snapshot instead of the present state"),
    row("put [-fvx] [-c version] [-m mode] [-o owner] path [file]", "c:fm:o:vx", &[Path, File],
        Files(files::put, Some(Audited::Put)), "replace a file atomically", "
Create or replace path atomically with a local file, or with standard input.
  -c version   only if path has this file version
  -f           even in a directory that is in use
  -m mode      set this octal mode
  -o owner     set the owner: user, user:group or :group
  -v           print the new file version
  -x           only if path does not exist"),
    row("restart", "", &[], Send(Restart), "run new programs, keeping the mounts", "
Run the installed programs in place of the running ones, and apply all of
dfsd.conf.  The mounts stay in place, with their open files."),
    row("revoke id | token", "", &[Word], Words(revoke), "make a join token invalid", "
Make an unused join token invalid.  \"show tokens\" lists the IDs."),
    row("rm [-f] [-c version | -r] path", "c:frIy", &[Path], Files(files::rm, Some(Audited::Rm)),
        "remove a file or directory", "
Remove a file or an empty directory.
  -c version   only if it has this file version
  -f           even in a directory that is in use
  -r           remove a directory with everything below it"),
    row("snapshot", "", &[], Next(SNAPSHOT), "", ""),
    row("txn [-f] [script]", "f", &[File], Files(files::txn, Some(Audited::Txn)),
        "change many paths atomically", "
Test and change several paths at once, as the script or standard input says.
Its statements are if, put, mkdir, rename and rm, and last of all commit.
  -f           change even a directory that is in use"),
], &[
    row("minfree [-b bytes] [-i inodes]", "b:i:", &[], Options(minfree),
        "show or set the reserve for root", "
Show or set how much of the free space and inodes only root may use.
  -b bytes     reserve this much space, such as 500M; 0 is none
  -i inodes    reserve this many inodes; 0 is none"),
    row("top [-j] [-n rows] [-o order] [-w seconds]", "jn:o:w:", &[], Top,
        "show who causes load, and where", "
Show the operations, bytes and latency of the cluster by node, user, process
and, for root, path.  A terminal is refreshed until you press q or Ctrl-C.
  -j           report once, as JSON
  -n rows      show up to this many rows in each table; the default is 10
  -o order     rank the rows by ops (the default), read, write or time
  -w seconds   measure for this long; the default is 2"),
    row("rekey", "", &[], Send(Rekey), "replace the key of this node", "
Replace the key with which this node authenticates to its peers.  Its unused
join tokens end, and earlier copies of its data directory can no longer connect."),
], &[
    // Not released yet: new rows go here.
    row("drain node", "", &[Node], Words(|w| drain(w, true)), "move all services off a node", "
Move all services off a node, and keep them off until \"undrain\", even after a
reboot.  Its other mounts and its vote stay."),
    row("service", "", &[], Next(SERVICE), "", ""),
    row("undrain node", "", &[Node], Words(|w| drain(w, false)), "allow services on a node again", "
Make a drained node a standby again.  No service moves back by itself."),
]];

#[rustfmt::skip]
pub const LOG: Table = &[&[
    row("brief", "", &[], Send(LogVerbose(false)), "log state changes only", "
Log errors, changes of state and administrative commands.  This is the default."),
    row("verbose", "", &[], Send(LogVerbose(true)), "log debug messages too", "
Also log debugging messages."),
], &[
    // Not released yet: new rows go here.
]];

#[rustfmt::skip]
pub const SHOW: Table = &[&[
    row("locks", "", &[], Send(ShowLocks), "list file locks and waiters", "
List the file locks that are held or awaited on all nodes."),
    row("log", "", &[], Send(ShowLog), "show the state of the Raft log", "
Show the indexes and the size of the Raft log on this node."),
    row("mounts", "", &[], Send(ShowMounts), "list the mounts of this node", "
List the configured mounts, with their open files and states."),
    row("peers", "", &[], Send(ShowPeers), "list the nodes of the cluster", "
List the members of the cluster, with their node IDs, roles and states."),
    row("summary", "", &[], Send(ShowSummary), "the same as status", "
The same as \"status\"."),
], &[
    row("discovery", "", &[], Send(ShowDiscovery), "query the discovery sources", "
Query each discovery source of dfsd.conf, and show the addresses that it gives."),
    row("recoveries", "", &[], Send(ShowRecoveries), "list past uses of recover", "
List each forced recovery in the history of the cluster."),
    row("sync", "", &[], Send(ShowSync), "show the progress of resyncs", "
Show the progress of every node that is joining or resyncing."),
], &[
    row("hooks", "", &[], Send(ShowHooks), "list the hooks of this node", "
List the hooks of this node, with their runs, last results and states."),
    row("metrics", "", &[], Send(ShowMetrics), "print metrics for Prometheus", "
Print the metrics of this node in the text format of Prometheus."),
    row("requests", "", &[], Send(ShowRequests), "list the requests that wait", "
List the requests of this node's mounts that are waiting, and for what."),
    row("snapshots", "", &[], Send(ShowSnapshots), "list the snapshots and schedules", "
List the snapshots, oldest first, and the schedules.
\"dfsctl -D directory show snapshots\" reads them from a stopped node."),
    row("tokens", "", &[], Send(ShowTokens), "list the valid join tokens", "
List the join tokens that are still valid, by their IDs.  -N adds their issuers."),
], &[
    row("names", "", &[], Send(ShowNames), "list the names of the nodes", "
List the names of present and former members.  Commands accept a name in place
of a node ID.  Other output has the names with \"dfsctl -N\"."),
], &[
    row("cluster", "", &[], Send(ShowCluster), "list releases and last scrubs", "
Show the name of the cluster, and for each member its name, its release and
when its last scrub was completed."),
], &[
    // Not released yet: new rows go here.
    row("services", "", &[], Send(ShowServices), "list the services of the cluster", "
List the services, each with its state, its holder and since when, its standbys
in the order in which they would take over, and its last failure."),
]];

#[rustfmt::skip]
pub const SERVICE: Table = &[&[
    // Not released yet: new rows go here.
    row("move name node", "", &[Word, Node], Words(move_service), "move a service to a node", "
Stop a service where it runs, and wait until it runs on the given node."),
    row("start name", "", &[Word], Words(|w| service(w, ServiceCommand::Start)),
        "start a service on the best node", "
Let a stopped service run again, forget its recent failures, and wait until it
runs."),
    row("stop name", "", &[Word], Words(|w| service(w, ServiceCommand::Stop)),
        "stop a service on all nodes", "
Stop a service for the whole cluster, until \"service start\"."),
]];

#[rustfmt::skip]
pub const SNAPSHOT: Table = &[&[
    row("diff old [new] [path]", "", &[Word, Word, Path], Backup(diff::main, None),
        "list what has changed", "
List what was added (+), removed (-) or modified (M) at and below path, between
the snapshot old and the snapshot new or the present state."),
    row("drop name", "", &[Word], Words(|w| name(w).map(DropSnapshot)), "remove a snapshot", "
Remove a snapshot permanently, with the files that only it keeps."),
    row("every period keep number [grace period | never]", "Iy", &[Word; 5], Words(schedule),
        "set a schedule (keep 0: end it)", "
Take a snapshot in each period, such as 15m, 1h or 1d, and keep the newest.
A lower number drops the older ones at once; keep 0 ends the schedule and
leaves them.  When space is low, older ones may be dropped after the grace
period; \"grace never\" forbids that."),
    row("restore [-dfn] name path [to]", "dfnIy", &[Word, Path, Path],
        Backup(restore::main, Some(Audited::Restore)), "restore a file or directory", "
Restore path from a snapshot, in place or at the path to.  Both are paths in the
replicated file system.  Unlike with cp(1), a directory to is replaced: files
there that are not in the snapshot are removed.
  -d           if the snapshot does not have path, remove it
  -f           restore even a directory or an SQLite database that is in use
  -n           only list what would change"),
    row("take [-j] name", "j", &[Word], Words(|w| name(w).map(TakeSnapshot)),
        "take a snapshot of all files", "
Take a snapshot of the entire file system, which stays until it is dropped.
  -j           print its name as JSON"),
], &[
    row("hold name", "", &[Word], Words(|w| hold(w, true)), "keep a snapshot from being dropped", "
Protect a snapshot from being dropped, until \"snapshot release\"."),
    row("release name", "Iy", &[Word], Words(|w| hold(w, false)), "end the holds of a snapshot", "
End the hold on a snapshot.  Its schedule may then drop it at once."),
], &[
    // Not released yet: new rows go here.
]];
