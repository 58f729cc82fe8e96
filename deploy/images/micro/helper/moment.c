/* Waits at the moment before the guest learns who it is.
 *
 * The host keeps such a moment, memory and all, and lets other guests continue
 * from it. Each of them finds another text in the file: when it began, by the
 * host's clock, and how long the other files are. It takes fresh entropy before it
 * does anything else. */
#include "nube-guest.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* The host never changes this length: the kernel has remembered it. */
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

/* The clock stood still while the moment was kept. Moves the text to what follows. */
static int set_clock(char **text)
{
	struct timespec now = { .tv_sec = strtoll(*text, text, 10) };

	if (now.tv_sec <= 0)
		return -1;
	if (**text == '.')
		now.tv_nsec = strtol(*text + 1, text, 10);
	return clock_settime(CLOCK_REALTIME, &now);
}

/* Returns 0 when the guest has continued, 1 when it boots by itself, and 2 when it
 * continued and must not go on: others would draw the same random numbers. */
int wait_for_identity(const char *seed, const char *directory)
{
	const struct timespec pause = { .tv_nsec = PAUSE_NS };
	char buffer[TEXT_BYTES + 1], *text = buffer, path[128];
	int fd;

	snprintf(path, sizeof(path), "%s/moment/raw", seed);
	fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0 || read_text(fd, text) != 0 || strncmp(text, waits, sizeof(waits) - 1) != 0)
		return 1;
	/* The host looks for this line. */
	puts("nube: waits for its identity");
	fflush(stdout);
	do {
		nanosleep(&pause, NULL);
		if (read_text(fd, text) != 0) {
			perror(path);
			return 2;
		}
	} while (strncmp(text, waits, sizeof(waits) - 1) == 0);
	/* The moment may lie within that read, which then has bytes of both texts. */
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
