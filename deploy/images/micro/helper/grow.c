/* Grows a mounted ext4 file system to the size of its disk. Calling the ioctl directly
 * keeps resize2fs and its five libraries out of the image. */
#include "nube-guest.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/sysmacros.h>
#include <unistd.h>

/* Some kernel releases do not export this definition. */
#ifndef EXT4_IOC_RESIZE_FS
#define EXT4_IOC_RESIZE_FS _IOW('f', 16, uint64_t)
#endif

/* The size of the block device, in 512-byte sectors. */
static int disk_sectors(dev_t device, uint64_t *sectors)
{
	char path[64];
	FILE *file;
	int matched;

	snprintf(path, sizeof(path), "/sys/dev/block/%u:%u/size", major(device), minor(device));
	file = fopen(path, "re");
	if (file == NULL)
		return -1;
	matched = fscanf(file, "%" SCNu64, sectors);
	fclose(file);
	return matched == 1 ? 0 : -1;
}

int grow_file_system(const char *mount_point)
{
	struct stat metadata;
	struct statfs fs;
	uint64_t sectors, blocks;
	int status = 0, fd = open(mount_point, O_RDONLY | O_DIRECTORY | O_CLOEXEC);

	if (fd < 0 || fstat(fd, &metadata) != 0 || fstatfs(fd, &fs) != 0 ||
	    disk_sectors(metadata.st_dev, &sectors) != 0) {
		perror(mount_point);
		return 1;
	}
	blocks = sectors * 512 / (uint64_t)fs.f_bsize;
	/* Resizing to the current size succeeds and has no effect. EPERM means a bad
	 * backup superblock or a file system that was mounted with errors; the caller
	 * reports it. */
	if (ioctl(fd, EXT4_IOC_RESIZE_FS, &blocks) != 0) {
		perror("nube-guest: grow");
		status = 1;
	}
	close(fd);
	return status;
}
