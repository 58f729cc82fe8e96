/* Copies the seed of a resumed VM to the directory that the boot scripts read.
 *
 * A shell would need one process per file, which is slow under emulation. */
#include "nube-guest.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* Larger than any file that the host provides. */
#define FILE_BYTES_MAX (512 * 1024)

/* The host lists the lengths in this order (`seed::files` in the agent). */
static const char *const names[] = { "meta-data", "network", "authorized-keys",
				     "ssh-host-ed25519-key", "user-data" };
static char bytes[FILE_BYTES_MAX];

/* The fw_cfg driver still reports the file sizes from the boot snapshot, so the caller
 * passes the length. */
static int copy(const char *from, const char *to, size_t length)
{
	size_t done = 0;
	ssize_t n = 1;
	int fd = open(from, O_RDONLY | O_CLOEXEC);

	if (fd < 0 || length > sizeof(bytes))
		return -1;
	while (done < length && (n = read(fd, bytes + done, length - done)) > 0)
		done += (size_t)n;
	close(fd);
	if (n <= 0)
		return -1;
	fd = open(to, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
	if (fd < 0)
		return -1;
	n = write(fd, bytes, length);
	return close(fd) != 0 || n != (ssize_t)length ? -1 : 0;
}

int take_seed(const char *seed, const char *lengths, const char *directory)
{
	char from[256], to[256], *end;
	size_t i, length;

	for (i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
		length = strtoul(lengths, &end, 10);
		snprintf(from, sizeof(from), "%s/%s/raw", seed, names[i]);
		snprintf(to, sizeof(to), "%s/%s", directory, names[i]);
		if (end == lengths || copy(from, to, length) != 0) {
			fprintf(stderr, "nube-guest: cannot copy %s\n", from);
			return 2;
		}
		lengths = end;
	}
	return 0;
}
