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

//! What `dfsctl help command` says about each command, below its synopsis.

const YES: &str = "  -I           ask before destroying anything
  -y           do not ask, even with -I\n";

/// The name of a command, whether it may ask for confirmation, and its description and options.
#[rustfmt::skip]
const DETAILS: &[(&str, bool, &str)] = &[
    ("address", true, "
Set the numeric address at which the other members connect to a node.
The default port is 7400."),
    ("cancel", false, "
Cancel the waiting lock request that \"show locks\" lists under this number."),
    ("demote", true, "
Turn a voter into a learner, which keeps a full copy but does not vote."),
    ("export", false, "
Write path, by default the root, to standard output as a pax archive.
  -f snapshot  export this snapshot instead of the present state
  -i base      write only what differs from the snapshot base
  -k           keep going past damage, and list the losses
  -S           store sparse files without their holes"),
    ("get", false, "
Copy a file to standard output.
  -v           print its file version on standard error"),
    ("health", false, "
List the problems of the entire cluster, each with its remedy.
Exit status: 0 ok, 1 warning, 2 critical, 3 unknown.
  -p           add performance data to the first line
  -t seconds   wait this long for raftd instead of 4.5 seconds"),
    ("help", false, "
List the commands, or describe one.  So does -h or --help after a command."),
    ("import", true, "
Create the directory path from the archive on standard input,
which may be compressed with gzip, zstd, xz or bzip2.
  -f           accept a missing end marker, or an increment of another cluster
  -i           apply an increment to the existing directory path
  -n           only verify the archive; this needs no path and no dfsd"),
    ("init", false, "
Create a cluster with this node as its only member.  The name has letters,
digits and ._-.  The numeric address is where other nodes will reach this one."),
    ("join", false, "
Join the cluster that issued the token, by default as a voter.
  -f           join even if the disk seems too small
  -l           as a learner, which has a full copy but no vote
  -w           as a witness, which has a vote but no file data"),
    ("leave", true, "
Remove this node from the cluster permanently, and stop dfsd.
To take a node down for a while, use \"stop\"."),
    ("lock", false, "
Run a command while holding a cluster-wide exclusive lock on path.
  -w seconds   wait at most this long for the lock, then exit 75"),
    ("log brief", false, "
Log errors, changes of state and administrative commands.  This is the default."),
    ("log verbose", false, "
Also log debugging messages."),
    ("ls", false, "
List a directory, by default the root.
  -l           with type, mode, owner, size and file version
  -R           with everything below it"),
    ("minfree", false, "
Show or set how much of the free space and inodes only root may use.
  -b bytes     reserve this much space, such as 500M; 0 is none
  -i inodes    reserve this many inodes; 0 is none"),
    ("mirror", false, "
Make a local directory an exact copy of path, removing all other files from it.
  -f snapshot  copy from this snapshot instead of the present state"),
    ("promote", false, "
Turn a learner into a voter, as soon as it has caught up."),
    ("put", false, "
Create or replace path atomically with a local file, or with standard input.
  -c version   only if path has this file version
  -m mode      set this octal mode
  -o owner     set the owner: user, user:group or :group
  -v           print the new file version
  -x           only if path does not exist"),
    ("quota", true, "
Show all quotas or the one that covers path, or change that of a directory.
  -b bytes     limit the space, such as 500M; 0 is unlimited
  -d           delete the quota
  -i inodes    limit the number of inodes; 0 is unlimited"),
    ("recover", false, "
Make this node the only member of a cluster that has lost its majority for good.
This can lose data: first read \"Loss of quorum\" in dfsd(8).  The name of the
cluster is read from standard input as confirmation, even with -y."),
    ("rekey", false, "
Replace the key with which this node authenticates to its peers.  Its unused
join tokens end, and earlier copies of its data directory can no longer connect."),
    ("reload", false, "
Reload dfsd.conf.  If it has an error, the old configuration stays in effect."),
    ("remove", true, "
Permanently remove a node that is down.  Its data directory can never rejoin."),
    ("replace", true, "
Let a peer of dfsd.conf that has lost its data directory return with an empty
one, and keep its ID.  The node must be down."),
    ("restart", false, "
Run the installed programs in place of the running ones, and apply all of
dfsd.conf.  The mounts stay in place, with their open files."),
    ("revoke", false, "
Make an unused join token invalid.  \"show tokens\" lists the IDs."),
    ("rm", false, "
Remove a file or an empty directory.
  -c version   only if it has this file version"),
    ("show discovery", false, "
Query each discovery source of dfsd.conf, and show the addresses that it gives."),
    ("show hooks", false, "
List the hooks of this node, with their runs, last results and states."),
    ("show locks", false, "
List the file locks that are held or awaited on all nodes."),
    ("show log", false, "
Show the indexes and the size of the Raft log on this node."),
    ("show metrics", false, "
Print the metrics of this node in the text format of Prometheus."),
    ("show mounts", false, "
List the configured mounts, with their open files and states."),
    ("show names", false, "
List the names of present and former members.  Commands accept a name in place
of a node ID.  Other output has the names with \"dfsctl -N\"."),
    ("show peers", false, "
List the members of the cluster, with their node IDs, roles and states."),
    ("show recoveries", false, "
List each forced recovery in the history of the cluster."),
    ("show requests", false, "
List the requests of this node's mounts that are waiting, and for what."),
    ("show snapshots", false, "
List the snapshots, oldest first, and the schedules.
\"dfsctl -D directory show snapshots\" reads them from a stopped node."),
    ("show summary", false, "
The same as \"status\"."),
    ("show sync", false, "
Show the progress of every node that is joining or resyncing."),
    ("show tokens", false, "
List the join tokens that are still valid, by their IDs.  -N adds their issuers."),
    ("snapshot diff", false, "
List what was added (+), removed (-) or modified (M) at and below path, between
the snapshot old and the snapshot new or the present state."),
    ("snapshot drop", false, "
Remove a snapshot permanently, with the files that only it keeps."),
    ("snapshot every", true, "
Take a snapshot in each period, such as 15m, 1h or 1d, and keep the newest.
A lower number drops the older ones at once; keep 0 ends the schedule and
leaves them.  When space is low, older ones may be dropped after the grace
period; \"grace never\" forbids that."),
    ("snapshot hold", false, "
Protect a snapshot from being dropped, until \"snapshot release\"."),
    ("snapshot release", true, "
End the hold on a snapshot.  Its schedule may then drop it at once."),
    ("snapshot restore", true, "
Restore path from a snapshot, in place or at the path to.  Both are paths in the
replicated file system.  Unlike with cp(1), a directory to is replaced: files
there that are not in the snapshot are removed.
  -d           if the snapshot does not have path, remove it
  -n           only list what would change"),
    ("snapshot take", false, "
Take a snapshot of the entire file system, which stays until it is dropped.
  -j           print its name as JSON"),
    ("status", false, "
Show the state of this node, the members of the cluster and the mounts.
The exit status is 0 if there is a quorum and this node is current."),
    ("stop", true, "
Detach all mounts and stop dfsd.  Open files do not work again after the next
start; \"restart\" keeps them."),
    ("token", true, "
Print a token with which one new node can join within an hour.
With a node ID or name, first remove that node permanently.  It must be down.
  -j           print the token as JSON"),
    ("top", false, "
Show the operations, bytes and latency of the cluster by node, user, process
and, for root, path.  With -I, a terminal is refreshed until an interrupt.
  -j           report once, as JSON
  -n rows      show up to this many rows in each table; the default is 10
  -o order     rank the rows by ops (the default), read, write or time
  -w seconds   measure for this long; the default is 2"),
    ("transfer", false, "
Transfer the leadership to the given node, or to any suitable voter."),
    ("txn", false, "
Test and change several paths at once, as the script or standard input says.
Its statements are if, put, mkdir, rename and rm, and last of all commit."),
    ("verify", false, "
Check and compare the data on the disks of all nodes."),
];

/// The lines about the command `name`, after an empty one.
pub fn details(name: &str) -> Option<String> {
    let (_, asks, text) = DETAILS.iter().find(|(command, ..)| *command == name)?;
    let yes = if *asks { YES } else { "" };
    Some(format!("{text}\n{yes}{}", reference(name)))
}

/// An empty line, and the manual page for the command or group of commands `name`.
pub fn reference(name: &str) -> &'static str {
    match name.contains("snapshot") || matches!(name, "export" | "import" | "mirror") {
        true => "\nSee dfs-backup(7).",
        false => "\nSee dfsctl(8).",
    }
}
