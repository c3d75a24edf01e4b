// This program keeps DEPTH commands in flight on one LUN, with libiscsi and one thread.
// libiscsi.go in the parent directory compiles and runs it.
//
// Usage: client URL WRITE RANDOM FLUSH SIZE DEPTH PLACES FIRST STEP WARM_NS MEASURE_NS
//
// WRITE, RANDOM and FLUSH are 0 or 1. With FLUSH, an operation is a write and then a flush. The LUN
// is divided into PLACES blocks of SIZE bytes. Without RANDOM, operation i uses the block
// (FIRST + i) * STEP modulo PLACES.
//
// The program prints the line "begin" after the warm-up, and "end" with the measured time. Then it
// prints "next" with the FIRST of a run that continues this one, and the latency of each operation
// that completed in the measured time. All times are in nanoseconds.
#include <errno.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include <iscsi/iscsi.h>
#include <iscsi/scsi-lowlevel.h>

enum { BLOCK_SIZE = 512, TIMEOUT_MS = 60000 };

// A stream runs one operation after another.
struct stream {
	unsigned char *data;
	long long started;
};

static struct iscsi_context *iscsi;
static int lun;
static bool writes, is_random, flushes;
static long long size, places, next, step;
static enum { WARMING, MEASURING, DRAINING } phase;
static int running;
static long long *latencies;
static size_t count, capacity;

static void check(bool ok, const char *what) {
	if (!ok) {
		fprintf(stderr, "%s failed: %s\n", what, iscsi ? iscsi_get_error(iscsi) : "no context");
		exit(1);
	}
}

static long long now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

static void start(struct stream *s);

static void operation_done(struct iscsi_context *context, int status, void *task, void *stream) {
	struct stream *s = stream;
	check(status == SCSI_STATUS_GOOD, "command");
	scsi_free_scsi_task(task);
	if (phase == DRAINING) {
		running--;
		return;
	}
	if (phase == MEASURING) {
		if (count == capacity) {
			capacity += 1 << 16;
			latencies = realloc(latencies, capacity * sizeof *latencies);
			check(latencies, "allocation");
		}
		latencies[count++] = now() - s->started;
	}
	start(s);
}

static void flush_after_write(struct iscsi_context *context, int status, void *task, void *stream) {
	check(status == SCSI_STATUS_GOOD, "write");
	scsi_free_scsi_task(task);
	check(iscsi_synchronizecache10_task(iscsi, lun, 0, 0, 0, 0, operation_done, stream), "flush");
}

static void start(struct stream *s) {
	uint64_t lba = (is_random ? random() : next++ * step) % places * (size / BLOCK_SIZE);
	s->started = now();
	if (writes)
		check(iscsi_write16_task(iscsi, lun, lba, s->data, size, BLOCK_SIZE, 0, 0, 0, 0, 0,
			flushes ? flush_after_write : operation_done, s), "write");
	else
		check(iscsi_read16_task(iscsi, lun, lba, size, BLOCK_SIZE, 0, 0, 0, 0, 0, operation_done, s), "read");
}

// service waits for the connection and handles its events.
static void service(void) {
	struct pollfd fd = {.fd = iscsi_get_fd(iscsi), .events = iscsi_which_events(iscsi)};
	int ready = poll(&fd, 1, TIMEOUT_MS);
	if (ready < 0 && errno == EINTR)
		return;
	check(ready > 0, "waiting for the target");
	check(iscsi_service(iscsi, fd.revents) == 0, "connection");
}

static void log_in(const char *address) {
	iscsi = iscsi_create_context("iqn.2026-01.org.blockhouse:libiscsi");
	check(iscsi, "allocation");
	struct iscsi_url *url = iscsi_parse_full_url(iscsi, address);
	check(url, "parsing the URL");
	lun = url->lun;
	iscsi_set_session_type(iscsi, ISCSI_SESSION_NORMAL);
	iscsi_set_targetname(iscsi, url->target);
	iscsi_set_header_digest(iscsi, ISCSI_HEADER_DIGEST_NONE);
	iscsi_set_noautoreconnect(iscsi, 1); // a lost connection must fail the run
	check(iscsi_full_connect_sync(iscsi, url->portal, lun) == 0, "login");
}

int main(int argc, char **argv) {
	if (argc != 12) {
		fputs("usage: client URL WRITE RANDOM FLUSH SIZE DEPTH PLACES FIRST STEP WARM_NS MEASURE_NS\n", stderr);
		return 2;
	}
	writes = atoi(argv[2]);
	is_random = atoi(argv[3]);
	flushes = atoi(argv[4]);
	size = atoll(argv[5]);
	running = atoi(argv[6]);
	places = atoll(argv[7]);
	next = atoll(argv[8]);
	step = atoll(argv[9]);
	long long warm = atoll(argv[10]), measure = atoll(argv[11]);
	srandom(now()); // a repeated sequence would find its blocks allocated or in the activity log
	log_in(argv[1]);

	struct stream *streams = calloc(running, sizeof *streams);
	check(streams, "allocation");
	for (int i = 0; i < running; i++) {
		streams[i].data = malloc(size);
		check(streams[i].data, "allocation");
		for (long long j = 0; j < size / 4; j++)
			((uint32_t *)streams[i].data)[j] = random();
		start(&streams[i]);
	}
	for (long long end = now() + warm; now() < end;)
		service();

	puts("begin");
	fflush(stdout);
	phase = MEASURING;
	long long began = now();
	while (count == 0 || now() < began + measure)
		service();
	printf("end %lld\n", now() - began);
	fflush(stdout);

	phase = DRAINING;
	while (running > 0)
		service();
	if (writes) { // otherwise the next run would pay for flushing this run's data
		struct scsi_task *task = iscsi_synchronizecache10_sync(iscsi, lun, 0, 0, 0, 0);
		check(task && task->status == SCSI_STATUS_GOOD, "flush");
	}
	printf("next %lld\n", next);
	for (size_t i = 0; i < count; i++)
		printf("%lld\n", latencies[i]);
	return 0;
}
