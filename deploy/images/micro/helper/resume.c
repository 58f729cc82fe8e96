/* Waits for the guest's identity. The host takes the boot snapshot during this wait.
 *
 * Each VM that resumes from the snapshot reads new contents from the fw_cfg file: the
 * host's current time and the lengths of the other seed files. It reseeds the kernel's
 * random number generator before it does anything else. */
#include "nube-guest.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* The length is fixed, because the kernel caches it. */
#define TEXT_BYTES 64
#define PAUSE_NS 4000000L

static const char waits[] = "wait";

static int read_text(int fd, char *text)
{
	ssize_t length = pread(fd, text, TEXT_BYTES, 0);

	if (length < 0)
		return -1;
	text[length] = '\0';
	return 0;
}

/* The clock is stale after a resume. Advances `text` past the timestamp. */
static int set_clock(char **text)
{
	struct timespec now = { .tv_sec = strtoll(*text, text, 10) };

	if (now.tv_sec <= 0)
		return -1;
	if (**text == '.')
		now.tv_nsec = strtol(*text + 1, text, 10);
	return clock_settime(CLOCK_REALTIME, &now);
}

/* Returns 0 after a resume, 1 in a cold boot, and 2 if a resumed VM must not continue, for
 * example because it would generate the same random numbers as other VMs. */
int wait_for_identity(const char *seed, const char *directory)
{
	const struct timespec pause = { .tv_nsec = PAUSE_NS };
	char buffer[TEXT_BYTES + 1], *text = buffer, path[128];
	int fd;

	snprintf(path, sizeof(path), "%s/moment/raw", seed);
	fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0 || read_text(fd, text) != 0 || strncmp(text, waits, sizeof(waits) - 1) != 0)
		return 1;
	/* The host waits for this console marker. */
	puts("nube: waits for its identity");
	fflush(stdout);
	do {
		nanosleep(&pause, NULL);
		if (read_text(fd, text) != 0) {
			perror(path);
			return 2;
		}
	} while (strncmp(text, waits, sizeof(waits) - 1) == 0);
	/* The snapshot may have been taken during the last read, which then mixes old and
	 * new bytes. */
	if (read_text(fd, text) != 0) {
		perror(path);
		return 2;
	}
	close(fd);
	snprintf(path, sizeof(path), "%s/entropy/raw", seed);
	if (credit_entropy(path) != 0)
		return 2;
	if (set_clock(&text) != 0)
		fputs("nube-guest: the host told no time\n", stderr);
	return take_seed(seed, text, directory);
}
