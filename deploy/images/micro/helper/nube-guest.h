/* nube-guest does what the boot scripts cannot do in the shell. Each subcommand has its
 * own file, prints its own errors and returns an exit status. */
#ifndef NUBE_GUEST_H
#define NUBE_GUEST_H

int credit_entropy(const char *seed_path);
int convert_host_key(const char *openssh_path, const char *dropbear_path);
int grow_file_system(const char *mount_point);
int wait_for_identity(const char *seed, const char *directory);
int take_seed(const char *seed, const char *lengths, const char *directory);
int set_network(const char *path);
int start_installed_kernel(const char *kernel_path, const char *initrd_path, const char *cmdline);

#endif
