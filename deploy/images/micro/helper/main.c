/* nube-guest: dispatches to a subcommand. Called by the boot scripts, such as
 * rootfs/usr/lib/nube/prepare and finish; not intended for users. */
#include "nube-guest.h"

#include <stdio.h>
#include <string.h>

int main(int argc, char **argv)
{
	if (argc == 3 && strcmp(argv[1], "entropy") == 0)
		return credit_entropy(argv[2]);
	if (argc == 4 && strcmp(argv[1], "hostkey") == 0)
		return convert_host_key(argv[2], argv[3]);
	if (argc == 3 && strcmp(argv[1], "grow") == 0)
		return grow_file_system(argv[2]);
	if (argc == 4 && strcmp(argv[1], "moment") == 0)
		return wait_for_identity(argv[2], argv[3]);
	if (argc == 3 && strcmp(argv[1], "network") == 0)
		return set_network(argv[2]);
	if (argc == 5 && strcmp(argv[1], "kexec") == 0)
		return start_installed_kernel(argv[2], argv[3], argv[4]);
	fputs("usage: nube-guest entropy FILE | hostkey OPENSSH_FILE DROPBEAR_FILE | "
	      "grow MOUNT_POINT | moment SEED_DIRECTORY DIRECTORY | network FILE | "
	      "kexec KERNEL INITRD COMMAND_LINE\n",
	      stderr);
	return 2;
}
