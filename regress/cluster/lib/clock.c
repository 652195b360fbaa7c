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
 * clock.c: a library for LD_PRELOAD that gives a node its own wall clock.  The
 * file $CLOCK_OFFSET has the difference in seconds, as a long.  It is mapped,
 * so that a test can set the clock of a process in a sandbox.
 */

#define _GNU_SOURCE
#include <sys/mman.h>

#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static int		(*real_gettime)(clockid_t, struct timespec *);
static volatile long	*offset;

__attribute__((constructor)) static void
map_offset(void)
{
	const char	*path = getenv("CLOCK_OFFSET");
	int		 fd;

	real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	if (path == NULL || (fd = open(path, O_RDONLY)) == -1)
		abort();
	offset = mmap(NULL, sizeof(*offset), PROT_READ, MAP_SHARED, fd, 0);
	if (offset == MAP_FAILED)
		abort();
	close(fd);
}

int
clock_gettime(clockid_t id, struct timespec *now)
{
	int	result = real_gettime(id, now);

	if (result == 0 && id == CLOCK_REALTIME)
		now->tv_sec += *offset;
	return result;
}
