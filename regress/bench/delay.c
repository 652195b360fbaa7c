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
 * delay microseconds: holds each packet of netfilter queue 0 for that time.
 * It replaces tc-netem(8), which not every kernel has.  The packets stay in
 * the kernel, and only their numbers pass through this process, which runs at
 * real-time priority so that load does not lengthen the delay.  It prints
 * "ready" when it has bound the queue.
 */

#define _GNU_SOURCE
#include <sys/socket.h>

#include <arpa/inet.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>

#include <err.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

/* The most packets that the kernel holds. */
#define CAPACITY	8192
#define MILLION		1000000

struct message {
	struct nlmsghdr	header;
	struct nfgenmsg	queue;
	char		attributes[512];
};

static int netlink;

static int64_t
microseconds(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (int64_t)now.tv_sec * MILLION + now.tv_nsec / 1000;
}

static struct message
request(int type)
{
	return (struct message){ .header = {
		.nlmsg_len = NLMSG_LENGTH(sizeof(struct nfgenmsg)),
		.nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | type,
		.nlmsg_flags = NLM_F_REQUEST
	} };
}

static void
add(struct message *message, int type, const void *value, size_t size)
{
	struct nlattr attribute = { NLA_HDRLEN + size, type };
	char *end = (char *)message + message->header.nlmsg_len;

	memcpy(end, &attribute, sizeof(attribute));
	memcpy(end + NLA_HDRLEN, value, size);
	message->header.nlmsg_len += NLA_ALIGN(attribute.nla_len);
}

static void
submit(const struct message *message)
{
	if (send(netlink, message, message->header.nlmsg_len, 0) == -1)
		err(1, "send");
}

static void
receive(struct message *message)
{
	const struct nlmsgerr *result = NLMSG_DATA(message);

	if (recv(netlink, message, sizeof(*message), 0) == -1)
		err(1, "recv");
	if (message->header.nlmsg_type == NLMSG_ERROR && result->error != 0)
		errx(1, "netfilter queue: %s", strerror(-result->error));
}

static void
bind_queue(void)
{
	struct message message = request(NFQNL_MSG_CONFIG);
	struct nfqnl_msg_config_cmd command = { .command = NFQNL_CFG_CMD_BIND };
	struct nfqnl_msg_config_params mode = { .copy_mode = NFQNL_COPY_META };
	uint32_t capacity = htonl(CAPACITY), unsplit = htonl(NFQA_CFG_F_GSO);
	int bytes = CAPACITY * 1024;

	if ((netlink = socket(AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER)) == -1 ||
	    setsockopt(netlink, SOL_SOCKET, SO_RCVBUFFORCE, &bytes,
	    sizeof(bytes)) == -1)
		err(1, "netlink socket");
	add(&message, NFQA_CFG_CMD, &command, sizeof(command));
	add(&message, NFQA_CFG_PARAMS, &mode, sizeof(mode));
	add(&message, NFQA_CFG_QUEUE_MAXLEN, &capacity, sizeof(capacity));
	add(&message, NFQA_CFG_MASK, &unsplit, sizeof(unsplit));
	add(&message, NFQA_CFG_FLAGS, &unsplit, sizeof(unsplit));
	message.header.nlmsg_flags |= NLM_F_ACK;
	submit(&message);
	receive(&message);
}

/* Returns the number of the next packet, in network byte order. */
static uint32_t
next_packet(void)
{
	struct message message;
	struct nlattr first;
	struct nfqnl_msg_packet_hdr packet;

	receive(&message);
	memcpy(&first, message.attributes, sizeof(first));
	if (first.nla_type != NFQA_PACKET_HDR)
		errx(1, "netfilter queue: message without a packet header");
	memcpy(&packet, message.attributes + NLA_HDRLEN, sizeof(packet));
	return packet.packet_id;
}

static void
release_through(uint32_t packet)
{
	struct message message = request(NFQNL_MSG_VERDICT_BATCH);
	struct nfqnl_msg_verdict_hdr verdict = { htonl(NF_ACCEPT), packet };

	add(&message, NFQA_VERDICT_HDR, &verdict, sizeof(verdict));
	submit(&message);
}

static int
arrives_before(int64_t deadline)
{
	int64_t left = deadline - microseconds();
	struct timespec timeout = { left / MILLION, left % MILLION * 1000 };
	struct pollfd input = { .fd = netlink, .events = POLLIN };

	return left > 0 && ppoll(&input, 1, &timeout, NULL) > 0;
}

int
main(int argc, char *argv[])
{
	static uint32_t packets[CAPACITY];
	static int64_t due[CAPACITY];
	struct sched_param priority = { .sched_priority = 1 };
	uint64_t head = 0, tail = 0;
	int delay;

	if (argc != 2 || (delay = atoi(argv[1])) <= 0)
		errx(1, "usage: delay microseconds");
	if (sched_setscheduler(0, SCHED_FIFO, &priority) == -1)
		warn("load will lengthen the delay: no real-time priority");
	bind_queue();
	puts("ready");
	fflush(stdout);
	for (;;) {
		uint64_t oldest = head;

		if (head == tail || arrives_before(due[head % CAPACITY])) {
			packets[tail % CAPACITY] = next_packet();
			due[tail++ % CAPACITY] = microseconds() + delay;
		}
		while (head < tail && due[head % CAPACITY] <= microseconds())
			head++;
		if (head != oldest)
			release_through(packets[(head - 1) % CAPACITY]);
	}
}
