/* Starts the kernel that is installed on the disk, unless it is already running. The host
 * boots the image's kernel directly, even after the guest has installed a newer one. */
#include "nube-guest.h"

#include <fcntl.h>
#include <linux/reboot.h>
#include <stdio.h>
#include <string.h>
#include <sys/reboot.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

/* The field of the bzImage setup header that holds the offset of the version string, minus
 * one sector. */
#define VERSION_POINTER 0x20e
#define SECTOR 0x200

/* The string is "RELEASE (BUILDER) VERSION". An update may change only VERSION. */
static int is_running(int kernel)
{
	struct utsname own;
	unsigned short at;
	char text[256] = "";

	if (uname(&own) != 0 || pread(kernel, &at, sizeof at, VERSION_POINTER) != sizeof at ||
	    pread(kernel, text, sizeof text - 1, at + SECTOR) <= 0)
		return 0;
	size_t length = strlen(own.release);
	return strncmp(text, own.release, length) == 0 && text[length] == ' ' &&
	       strstr(text, own.version) != NULL;
}

int start_installed_kernel(const char *kernel_path, const char *initrd_path, const char *cmdline)
{
	int kernel = open(kernel_path, O_RDONLY);

	if (kernel >= 0 && is_running(kernel))
		return 0;
	int initrd = open(initrd_path, O_RDONLY);
	if (kernel >= 0 && initrd >= 0 &&
	    syscall(SYS_kexec_file_load, kernel, initrd, strlen(cmdline) + 1, cmdline, 0) == 0) {
		puts("nube: starting the installed kernel");
		fflush(stdout);
		sync();
		reboot(LINUX_REBOOT_CMD_KEXEC);
	}
	perror("nube: warning: cannot start the installed kernel");
	return 1;
}
