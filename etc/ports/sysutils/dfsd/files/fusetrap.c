/*
 * Copyright (c) 2026 The dfsd authors
 *
 * Permission to use, copy, modify, and distribute this software for any
 * purpose with or without fee is hereby granted, provided that the above
 * copyright notice and this permission notice appear in all copies.
 *
 * THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
 * WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
 * MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
 * ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
 * WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
 * ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
 * OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.
 */

/*
 * fusetrap shows faults of fuse(4) in OpenBSD 8.0, each with a file system of
 * its own, and needs no library or package.  openbsd-faults.txt describes the
 * faults and names the command for each.
 *
 *	cc -o fusetrap fusetrap.c
 *	./fusetrap command
 *
 * Run it as root on a disposable machine.  Several commands leave processes
 * that only a reboot ends, and the reboot may need the reset button.  The
 * command "passed" causes a panic.
 */

#include <sys/param.h>
#include <sys/event.h>
#include <sys/malloc.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/sysctl.h>
#include <sys/uio.h>
#include <sys/wait.h>

#include <dirent.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The protocol, 7.19, as far as it is used here. */
enum {
	LOOKUP = 1, FORGET = 2, GETATTR = 3, SETATTR = 4, OPEN = 14, WRITE = 16,
	STATFS = 17, RELEASE = 18, INIT = 26, OPENDIR = 27, READDIR = 28,
	RELEASEDIR = 29, DESTROY = 38
};

struct request {
	uint32_t	 len, opcode;
	uint64_t	 unique, node;
	uint32_t	 uid, gid, pid, padding;
};

struct answer {
	uint32_t	 len;
	int32_t		 error;
	uint64_t	 unique;
};

struct attr {
	uint64_t	 ino, size, blocks, atime, mtime, ctime;
	uint32_t	 atimensec, mtimensec, ctimensec;
	uint32_t	 mode, nlink, uid, gid, rdev, blksize, padding;
};

union body {
	struct {
		uint64_t	 node, generation, entry_valid, attr_valid;
		uint32_t	 nsec[2];
		struct attr	 attr;
	} entry;
	struct {
		uint64_t	 valid;
		uint32_t	 nsec, dummy;
		struct attr	 attr;
	} attr;
	struct {
		uint32_t	 major, minor, readahead, flags, background;
		uint32_t	 max_write;
	} init;
	struct {
		uint64_t	 numbers[5];
		uint32_t	 bsize, namelen, frsize, padding[7];
	} statfs;
	uint64_t	 handle[2];
	uint32_t	 written[2];
};

/* Inodes: the root, its directory d, d/e, a named pipe, files f0, f1 and so on. */
enum { ROOT = 1, DIR_D, DIR_E, PIPE, FILES = 100 };

#define NAMES	3000		/* in the root, of 16 bytes each */
#define MAX_IO	65536
#define NOBODY	32767

/* What the server does at the GETATTR of f0. */
static enum { SERVE, REFUSE, DIE } at_f0;

static void
set_attr(struct attr *a, uint64_t ino)
{
	a->ino = ino;
	a->nlink = 1;
	a->blksize = 4096;
	if (ino <= DIR_E)
		a->mode = S_IFDIR | 0755;
	else
		a->mode = (ino == PIPE ? S_IFIFO : S_IFREG) | 0644;
}

static uint64_t
find(const char *name)
{
	if (strcmp(name, "d") == 0)
		return DIR_D;
	if (strcmp(name, "e") == 0)
		return DIR_E;
	if (strcmp(name, "pipe") == 0)
		return PIPE;
	return *name == 'f' ? FILES + strtoul(name + 1, NULL, 10) : 0;
}

/* As many names as fit into the size asked for, as most servers do it. */
static size_t
list(char *out, uint64_t from, size_t size)
{
	size_t	 len = 0;

	for (; from < NAMES && len + 40 <= size; from++, len += 40) {
		uint64_t	 head[2] = { FILES + from, from + 1 };
		uint32_t	 tail[2] = { 16, DT_REG };
		char		 name[17];

		snprintf(name, sizeof(name), "f%015llu", (unsigned long long)from);
		memcpy(out + len, head, 16);
		memcpy(out + len + 16, tail, 8);
		memcpy(out + len + 24, name, 16);
	}
	return len;
}

static void
serve(int fd)
{
	static char	 in[2 * MAX_IO], out[MAX_IO];
	struct request	*req = (struct request *)in;

	for (;;) {
		union body	 body = { 0 };
		struct answer	 head = { 0 };
		struct iovec	 iov[2] = { { &head, sizeof(head) }, { &body, 0 } };
		uint64_t	 ino;
		char		*arg = in + sizeof(*req);

		if (read(fd, in, sizeof(in)) == -1) {
			if (errno == EINTR)
				continue;
			_exit(0);
		}
		switch (req->opcode) {
		case INIT:
			body.init.major = 7;
			body.init.minor = 19;
			body.init.max_write = MAX_IO;
			iov[1].iov_len = sizeof(body.init);
			break;
		case LOOKUP:
			if (strcmp(arg, "broken") == 0) {
				head.error = -EIO;
				break;
			}
			if ((ino = find(arg)) == 0) {
				head.error = -ENOENT;
				break;
			}
			body.entry.node = ino;
			set_attr(&body.entry.attr, ino);
			iov[1].iov_len = sizeof(body.entry);
			break;
		case GETATTR:
		case SETATTR:
			if (req->node == FILES && at_f0 == DIE)
				raise(SIGKILL);
			if (req->node == FILES && at_f0 == REFUSE) {
				at_f0 = SERVE;
				head.error = -EIO;
				break;
			}
			set_attr(&body.attr.attr, req->node);
			iov[1].iov_len = sizeof(body.attr);
			break;
		case READDIR:
			memcpy(&ino, arg + 8, sizeof(ino));
			iov[1].iov_base = out;
			iov[1].iov_len = list(out, ino, *(uint32_t *)(arg + 16));
			break;
		case OPEN:
		case OPENDIR:
			iov[1].iov_len = sizeof(body.handle);
			break;
		case WRITE:
			memcpy(body.written, arg + 16, 4);
			iov[1].iov_len = sizeof(body.written);
			break;
		case STATFS:
			body.statfs.bsize = body.statfs.frsize = 4096;
			iov[1].iov_len = sizeof(body.statfs);
			break;
		case FORGET:
			continue;
		case RELEASE:
		case RELEASEDIR:
		case DESTROY:
			break;
		default:
			head.error = -EOPNOTSUPP;
		}
		head.len = sizeof(head) + iov[1].iov_len;
		head.unique = req->unique;
		if (writev(fd, iov, iov[1].iov_len == 0 ? 1 : 2) == -1)
			warn("answer to %u", req->opcode);
	}
}

/* A mount, and its server, which has the only descriptor of the device. */
static pid_t
server(const char *point)
{
	struct fusefs_args	 args = { 0 };
	pid_t			 pid;
	int			 fd;

	if (mkdir(point, 0755) == -1 && errno != EEXIST)
		err(1, "%s", point);
	if ((fd = open("/dev/fuse0", O_RDWR)) == -1)
		err(1, "/dev/fuse0");
	args.fd = fd;
	args.max_read = MAX_IO;
	args.allow_other = 1;
	if (mount(MOUNT_FUSEFS, point, 0, &args) == -1)
		err(1, "mount %s", point);
	if ((pid = fork()) == -1)
		err(1, "fork");
	if (pid == 0)
		serve(fd);
	close(fd);
	return pid;
}

static void
end(pid_t pid)
{
	kill(pid, SIGKILL);
	waitpid(pid, NULL, 0);
}

static int
do_stat(const char *path)
{
	struct stat	 st;

	return stat(path, &st);
}

static int
do_unmount(const char *path)
{
	return unmount(path, MNT_FORCE);
}

/* Says what the call returns, or that it hangs. */
static int
try(const char *what, int (*call)(const char *), const char *path)
{
	pid_t	 pid;
	int	 i, status;

	if ((pid = fork()) == -1)
		err(1, "fork");
	if (pid == 0)
		_exit(call(path) == -1 ? errno : 0);
	for (i = 0; i < 50; i++) {
		if (waitpid(pid, &status, WNOHANG) == pid) {
			printf("%s %s: %s\n", what, path, WEXITSTATUS(status) == 0 ?
			    "ok" : strerror(WEXITSTATUS(status)));
			return 0;
		}
		usleep(100000);
	}
	kill(pid, SIGKILL);
	usleep(500000);
	printf("%s %s: HANGS%s\n", what, path, waitpid(pid, &status, WNOHANG) == pid ?
	    "" : ", and cannot be killed");
	return -1;
}

/* Unmounts, and ends the server. */
static void
finish(pid_t pid)
{
	try("unmount", do_unmount, "/tmp/trap.a");
	end(pid);
}

/*
 * In this process: a lock goes by the address of its owner, which the next
 * process may have if this one has ended.
 */
static void
stat_here(const char *path)
{
	printf("stat %s: %s\n", path,
	    do_stat(path) == -1 ? strerror(errno) : "ok");
}

static void
getattr(void)
{
	pid_t	 pid;

	at_f0 = REFUSE;
	pid = server("/tmp/trap.a");
	stat_here("/tmp/trap.a/f0");
	try("the same by another process, stat", do_stat, "/tmp/trap.a/f0");
	end(pid);
}

static void
unmount_dead(void)
{
	pid_t	 pid;

	at_f0 = DIE;
	pid = server("/tmp/trap.a");
	printf("the server dies\n");
	stat_here("/tmp/trap.a/f0");
	waitpid(pid, NULL, 0);
	try("unmount", do_unmount, "/tmp/trap.a");
}

/* Whoever works in d/e needs d only when he goes there. */
static void
parent(void)
{
	struct stat	 st;
	char		 name[64];
	int		 i, mib[2] = { CTL_KERN, KERN_MAXVNODES }, max;
	size_t		 len = sizeof(max);
	pid_t		 pid;

	if (sysctl(mib, 2, &max, &len, NULL, 0) == -1)
		err(1, "sysctl");
	pid = server("/tmp/trap.a");
	if (chdir("/tmp/trap.a/d/e") == -1)
		err(1, "chdir");
	printf("looking up %d other files\n", 2 * max);
	for (i = 1; i < 2 * max; i++) {
		snprintf(name, sizeof(name), "/tmp/trap.a/f%d", i);
		if (stat(name, &st) == -1)
			err(1, "%s", name);
	}
	stat_here("..");
	try("stat", do_stat, "/tmp/trap.a/d");
	end(pid);
}

/* The server refuses RENAME, so every round finds the same directories. */
static int
do_renames(const char *path)
{
	int	 i;

	for (i = 0; i < 300; i++)
		rename(path, "/tmp/trap.a/d/e/new");
	return 0;
}

static void
rename_into_itself(void)
{
	pid_t	 pid, reader;

	pid = server("/tmp/trap.a");
	if ((reader = fork()) == -1)
		err(1, "fork");
	while (reader == 0)
		do_stat("/tmp/trap.a/d/e");
	try("300 times beside a reader, rename", do_renames, "/tmp/trap.a/d");
	kill(reader, SIGKILL);
	end(pid);
}

/* The message has the last reference to the file when its socket is closed. */
static void
passed_descriptor(void)
{
	union {
		struct cmsghdr	 head;
		char		 room[CMSG_SPACE(sizeof(int))];
	}		 control;
	struct iovec	 text = { "text", 4 };
	struct msghdr	 message = { 0 };
	pid_t		 pid;
	int		 fd, pair[2];

	pid = server("/tmp/trap.a");
	if (socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == -1)
		err(1, "socketpair");
	if ((fd = open("/tmp/trap.a/f1", O_WRONLY)) == -1)
		err(1, "open");
	memset(&control, 0, sizeof(control));
	control.head.cmsg_len = CMSG_LEN(sizeof(fd));
	control.head.cmsg_level = SOL_SOCKET;
	control.head.cmsg_type = SCM_RIGHTS;
	memcpy(CMSG_DATA(&control.head), &fd, sizeof(fd));
	message.msg_iov = &text;
	message.msg_iovlen = 1;
	message.msg_control = &control;
	message.msg_controllen = sizeof(control);
	if (sendmsg(pair[0], &message, 0) == -1)
		err(1, "sendmsg");
	close(fd);
	printf("discarding a descriptor that was passed\n");
	sync();
	close(pair[0]);
	close(pair[1]);
	sleep(2);
	printf("no panic\n");
	finish(pid);
}

/* This is the query of malloc(3) in every new process. */
static int
do_sysctl(const char *name)
{
	int	 mib[2] = { CTL_VM, VM_MALLOC_CONF };
	char	 value[16];
	size_t	 len = sizeof(value);

	return sysctl(mib, 2, value, &len, NULL, 0);
}

static void
working_directory(void)
{
	char	 path[PATH_MAX];
	size_t	 len = sizeof(path);
	int	 mib[3] = { CTL_KERN, KERN_PROC_CWD, getpid() };
	pid_t	 pid, query;

	pid = server("/tmp/trap.a");
	if (chdir("/tmp/trap.a/d") == -1)
		err(1, "chdir");
	kill(pid, SIGSTOP);
	try("the server is stopped, sysctl", do_sysctl, "vm.malloc_conf");
	if ((query = fork()) == -1)
		err(1, "fork");
	if (query == 0)
		_exit(sysctl(mib, 3, path, &len, NULL, 0) == -1);
	sleep(1);
	try("beside KERN_PROC_CWD, sysctl", do_sysctl, "vm.malloc_conf");
	kill(pid, SIGCONT);
	waitpid(query, NULL, 0);
	if (chdir("/") == -1)
		err(1, "chdir");
	finish(pid);
}

static void
minor_number(void)
{
	pid_t	 a, b;

	a = server("/tmp/trap.a");
	try("stat", do_stat, "/tmp/trap.a/f1");
	end(a);
	b = server("/tmp/trap.b");
	try("another server, stat", do_stat, "/tmp/trap.b/f1");
	try("the dead one, unmount", do_unmount, "/tmp/trap.a");
	try("the other one, stat", do_stat, "/tmp/trap.b/f1");
	end(b);
}

static long
kernel_memory(void)
{
	int		 mib[4] = { CTL_KERN, KERN_MALLOCSTATS,
			    KERN_MALLOC_KMEMSTATS, M_FUSEFS };
	struct kmemstats ks;
	size_t		 len = sizeof(ks);

	if (sysctl(mib, 4, &ks, &len, NULL, 0) == -1)
		err(1, "sysctl");
	return ks.ks_memuse / 1024;
}

static void
listings(void)
{
	DIR	*dir;
	pid_t	 pid;
	int	 i;

	pid = server("/tmp/trap.a");
	for (i = 0; i <= 50; i++) {
		if (i % 10 == 0)
			printf("after %d listings: %ld KB\n", i, kernel_memory());
		if ((dir = opendir("/tmp/trap.a")) == NULL)
			err(1, "opendir");
		while (readdir(dir) != NULL)
			continue;
		closedir(dir);
	}
	finish(pid);
}

static void
named_pipe(void)
{
	ssize_t	 n;
	pid_t	 pid;
	int	 fd;

	pid = server("/tmp/trap.a");
	if ((fd = open("/tmp/trap.a/pipe", O_RDWR)) == -1)
		err(1, "open");
	n = write(fd, "text", 4);
	printf("write to a named pipe: %zd bytes, written to the server\n", n);
	close(fd);
	finish(pid);
}

static void
lookup_error(void)
{
	pid_t	 pid;

	pid = server("/tmp/trap.a");
	try("the server answers EIO, stat", do_stat, "/tmp/trap.a/broken");
	finish(pid);
}

static int
do_chmod(const char *path)
{
	return setuid(NOBODY) == -1 ? -1 : chmod(path, 0666);
}

static void
foreign_chmod(void)
{
	pid_t	 pid;

	pid = server("/tmp/trap.a");
	try("root's file as nobody, chmod", do_chmod, "/tmp/trap.a/f1");
	finish(pid);
}

static int
do_limited_write(const char *path)
{
	struct rlimit	 limit = { 1, 1 };
	int		 fd;

	signal(SIGXFSZ, SIG_IGN);
	if (setrlimit(RLIMIT_FSIZE, &limit) == -1 ||
	    (fd = open(path, O_WRONLY)) == -1)
		return -1;
	return pwrite(fd, "text", 4, 100);
}

static void
size_limit(void)
{
	pid_t	 pid;

	pid = server("/tmp/trap.a");
	try("beyond RLIMIT_FSIZE, write", do_limited_write, "/tmp/trap.a/f1");
	finish(pid);
}

static void
write_event(void)
{
	struct timespec	 wait = { 1, 0 };
	struct kevent	 event;
	pid_t		 pid;
	int		 fd, kq;

	pid = server("/tmp/trap.a");
	if ((fd = open("/tmp/trap.a/f1", O_RDWR)) == -1)
		err(1, "open");
	EV_SET(&event, fd, EVFILT_VNODE, EV_ADD, NOTE_WRITE, 0, NULL);
	if ((kq = kqueue()) == -1 || kevent(kq, &event, 1, NULL, 0, NULL) == -1)
		err(1, "kqueue");
	if (write(fd, "text", 4) == -1)
		err(1, "write");
	printf("events after a write: %d\n",
	    kevent(kq, NULL, 0, &event, 1, &wait));
	close(fd);
	finish(pid);
}

int
main(int argc, char *argv[])
{
	static const struct {
		const char	*name;
		void		(*run)(void);
	} faults[] = {
		{ "getattr", getattr }, { "unmount", unmount_dead },
		{ "parent", parent }, { "rename", rename_into_itself },
		{ "passed", passed_descriptor },
		{ "cwd", working_directory }, { "minor", minor_number },
		{ "readdir", listings }, { "chmod", foreign_chmod },
		{ "fifo", named_pipe }, { "lookup", lookup_error },
		{ "kqueue", write_event }, { "fsize", size_limit },
	};
	size_t	 i;

	setvbuf(stdout, NULL, _IOLBF, 0);
	for (i = 0; argc == 2 && i < nitems(faults); i++) {
		if (strcmp(argv[1], faults[i].name) == 0) {
			faults[i].run();
			return 0;
		}
	}
	fprintf(stderr, "usage: fusetrap command\ncommands:");
	for (i = 0; i < nitems(faults); i++)
		fprintf(stderr, " %s", faults[i].name);
	fprintf(stderr, "\n");
	return 1;
}
