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
 * A library for LD_PRELOAD that makes the file calls of regress/conform through
 * io_uring, in the kernel's worker threads.  It never falls back to a system
 * call.  At exit it appends to the file URING_COUNTS how many requests of each
 * kind have succeeded.  Child processes do not load it.
 */

#define _GNU_SOURCE
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>

#include <linux/io_uring.h>

#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define PTR(p)		((uintptr_t)(p))
#define SUBMIT(op, ...)	submit((struct io_uring_sqe){ \
	.opcode = IORING_OP_##op, .flags = IOSQE_ASYNC, __VA_ARGS__ })
#define ALIAS(name, of)	__typeof__(name) name __attribute__((alias(#of)))
#define NAME(op)	[IORING_OP_##op] = #op
/* Holds both queues of a ring with one entry. */
#define MAP_BYTES	4096

static const char *const names[IORING_OP_LAST] = {
	NAME(OPENAT), NAME(CLOSE), NAME(STATX), NAME(READ), NAME(WRITE),
	NAME(FSYNC), NAME(FALLOCATE), NAME(UNLINKAT), NAME(RENAMEAT),
	NAME(MKDIRAT), NAME(LINKAT), NAME(SYMLINKAT)
};
static _Atomic unsigned long counts[IORING_OP_LAST];

/* Each thread has its own ring, with at most one request in it. */
static _Thread_local struct ring {
	struct io_uring_params	 params;
	struct io_uring_sqe	*entry;
	char			*queues;
	int			 fd;
} ring;
static pthread_key_t ring_key;

static void *
ring_map(off_t offset)
{
	void *p;

	p = mmap(NULL, MAP_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, ring.fd,
	    offset);
	if (p == MAP_FAILED)
		err(2, "io_uring: mmap");
	return p;
}

static void
ring_open(void)
{
	if ((ring.fd = syscall(SYS_io_uring_setup, 1, &ring.params)) == -1)
		err(2, "io_uring_setup");
	ring.queues = ring_map(IORING_OFF_SQ_RING);
	ring.entry = ring_map(IORING_OFF_SQES);
	pthread_setspecific(ring_key, &ring);
}

static void
ring_close(void *arg)
{
	struct ring *r = arg;

	munmap(r->queues, MAP_BYTES);
	munmap(r->entry, MAP_BYTES);
	syscall(SYS_close, r->fd);
	*r = (struct ring){ 0 };
}

static _Atomic unsigned *
ring_word(unsigned offset)
{
	return (_Atomic unsigned *)(ring.queues + offset);
}

/* Runs one request, and returns its result as a system call would. */
static int
submit(struct io_uring_sqe request)
{
	struct io_uring_params *p = &ring.params;
	struct io_uring_cqe *completions;
	unsigned number;
	int result;

	if (ring.queues == NULL)
		ring_open();
	*ring.entry = request;
	number = (*ring_word(p->sq_off.tail))++;
	while (*ring_word(p->cq_off.tail) == number) {
		if (syscall(SYS_io_uring_enter, ring.fd,
		    *ring_word(p->sq_off.head) == number, 1,
		    IORING_ENTER_GETEVENTS, NULL, 0L) == -1 && errno != EINTR)
			err(2, "io_uring_enter");
	}
	completions = (struct io_uring_cqe *)(ring.queues + p->cq_off.cqes);
	result = completions[number % p->cq_entries].res;
	(*ring_word(p->cq_off.head))++;
	if (result < 0) {
		errno = -result;
		return -1;
	}
	counts[request.opcode]++;
	return result;
}

/* A forked child must not use the ring that it shares with its parent. */
static void
ring_forget(void)
{
	ring = (struct ring){ 0 };
}

__attribute__((constructor)) static void
start(void)
{
	unsetenv("LD_PRELOAD");
	if (pthread_key_create(&ring_key, ring_close) != 0 ||
	    pthread_atfork(NULL, NULL, ring_forget) != 0)
		errx(2, "io_uring: cannot register the thread handlers");
}

__attribute__((destructor)) static void
report(void)
{
	const char *path = getenv("URING_COUNTS");
	FILE *file;

	if (path == NULL || (file = fopen(path, "a")) == NULL)
		return;
	for (int op = 0; op < IORING_OP_LAST; op++)
		if (names[op] != NULL)
			fprintf(file, "%s %lu\n", names[op], counts[op]);
	fclose(file);
}

static int
vopenat(int dir, const char *path, int flags, va_list ap)
{
	int creates = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE;

	return SUBMIT(OPENAT, .fd = dir, .addr = PTR(path), .open_flags = flags,
	    .len = creates ? va_arg(ap, mode_t) : 0);
}

int
open(const char *path, int flags, ...)
{
	va_list ap;
	int fd;

	va_start(ap, flags);
	fd = vopenat(AT_FDCWD, path, flags, ap);
	va_end(ap);
	return fd;
}
ALIAS(open64, open);

int
openat(int dir, const char *path, int flags, ...)
{
	va_list ap;
	int fd;

	va_start(ap, flags);
	fd = vopenat(dir, path, flags, ap);
	va_end(ap);
	return fd;
}
ALIAS(openat64, openat);

int
close(int fd)
{
	return SUBMIT(CLOSE, .fd = fd);
}

int
statx(int dir, const char *path, int flags, unsigned mask, struct statx *buf)
{
	return SUBMIT(STATX, .fd = dir, .addr = PTR(path), .statx_flags = flags,
	    .len = mask, .addr2 = PTR(buf));
}

/*
 * Reads or writes at the file position.  The offset -1 would do that, but with
 * direct I/O the kernel does not advance the position.
 */
static ssize_t
transfer(int opcode, int fd, uintptr_t buf, size_t len)
{
	off_t off = lseek(fd, 0, SEEK_CUR);
	int done;

	done = submit((struct io_uring_sqe){ .opcode = opcode,
	    .flags = IOSQE_ASYNC, .fd = fd, .addr = buf, .len = len, .off = off });
	if (done > 0 && off != -1)
		lseek(fd, done, SEEK_CUR);
	return done;
}

/* With direct I/O, the kernel repeats a read that crosses the end of the file. */
ssize_t
read(int fd, void *buf, size_t len)
{
	off_t off = lseek(fd, 0, SEEK_CUR);
	struct stat st;

	if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_size > off &&
	    (size_t)(st.st_size - off) < len)
		len = st.st_size - off;
	return transfer(IORING_OP_READ, fd, PTR(buf), len);
}

ssize_t
write(int fd, const void *buf, size_t len)
{
	return transfer(IORING_OP_WRITE, fd, PTR(buf), len);
}

ssize_t
pwrite64(int fd, const void *buf, size_t len, off64_t off)
{
	return SUBMIT(WRITE, .fd = fd, .addr = PTR(buf), .len = len, .off = off);
}

ssize_t
pwrite(int fd, const void *buf, size_t len, off_t off)
{
	return pwrite64(fd, buf, len, off);
}

int
fsync(int fd)
{
	return SUBMIT(FSYNC, .fd = fd);
}

int
fallocate(int fd, int mode, off_t off, off_t len)
{
	return SUBMIT(FALLOCATE, .fd = fd, .len = mode, .off = off, .addr = len);
}

int
unlinkat(int dir, const char *path, int flags)
{
	return SUBMIT(UNLINKAT, .fd = dir, .addr = PTR(path),
	    .unlink_flags = flags);
}

int
unlink(const char *path)
{
	return unlinkat(AT_FDCWD, path, 0);
}

int
rmdir(const char *path)
{
	return unlinkat(AT_FDCWD, path, AT_REMOVEDIR);
}

int
rename(const char *from, const char *to)
{
	return SUBMIT(RENAMEAT, .fd = AT_FDCWD, .addr = PTR(from),
	    .len = AT_FDCWD, .addr2 = PTR(to));
}

int
mkdirat(int dir, const char *path, mode_t mode)
{
	return SUBMIT(MKDIRAT, .fd = dir, .addr = PTR(path), .len = mode);
}

int
mkdir(const char *path, mode_t mode)
{
	return mkdirat(AT_FDCWD, path, mode);
}

int
linkat(int from_dir, const char *from, int to_dir, const char *to, int flags)
{
	return SUBMIT(LINKAT, .fd = from_dir, .addr = PTR(from), .len = to_dir,
	    .addr2 = PTR(to), .hardlink_flags = flags);
}

int
symlink(const char *target, const char *path)
{
	return SUBMIT(SYMLINKAT, .fd = AT_FDCWD, .addr = PTR(target),
	    .addr2 = PTR(path));
}
