/* Configures the guest's only interface from the seed's `network` file. Each run of `ip`
 * would take up to 40 ms under emulation. */
#include "nube-guest.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <net/if.h>
#include <net/if_arp.h>
#include <net/route.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#define TEXT_BYTES_MAX 4096

/* Copied from linux/ipv6.h, which conflicts with netinet/in.h on some systems. */
struct address_v6 {
	struct in6_addr address;
	uint32_t prefix_length;
	int interface;
};

struct network {
	char *address, *gateway, *address6, *gateway6, *mac, *mtu;
};

static int read_lines(const char *path, char *text, struct network *network)
{
	struct {
		const char *name;
		char **value;
	} const known[] = {
		{ "address: ", &network->address },   { "gateway: ", &network->gateway },
		{ "address6: ", &network->address6 }, { "gateway6: ", &network->gateway6 },
		{ "mac: ", &network->mac },	      { "mtu: ", &network->mtu },
	};
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t length = fd < 0 ? -1 : read(fd, text, TEXT_BYTES_MAX - 1);
	char *line, *rest;
	size_t i;

	if (fd >= 0)
		close(fd);
	if (length < 0)
		return -1;
	text[length] = '\0';
	for (line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest))
		for (i = 0; i < sizeof(known) / sizeof(known[0]); i++)
			if (strncmp(line, known[i].name, strlen(known[i].name)) == 0)
				*known[i].value = line + strlen(known[i].name);
	return network->address ? 0 : -1;
}

/* A resumed VM still has the MAC address from the boot snapshot, so take the first
 * Ethernet interface. */
static int find_interface(int fd, struct ifreq *request)
{
	struct if_nameindex *all = if_nameindex(), *one;
	int found = -1;

	for (one = all; one && one->if_name && found != 0; one++) {
		strncpy(request->ifr_name, one->if_name, IFNAMSIZ - 1);
		if (ioctl(fd, SIOCGIFHWADDR, request) == 0 &&
		    request->ifr_hwaddr.sa_family == ARPHRD_ETHER)
			found = 0;
	}
	if (all)
		if_freenameindex(all);
	return found;
}

/* Parses an address with a prefix length, such as 10.0.0.5/16. */
static int parse(int family, char *text, void *address, int *prefix_length)
{
	char *slash = strchr(text, '/');

	if (slash) {
		*slash = '\0';
		*prefix_length = atoi(slash + 1);
	}
	return inet_pton(family, text, address) == 1 ? 0 : -1;
}

/* The port's addresses are unique. Duplicate address detection would leave the IPv6
 * addresses unusable for two seconds. */
static void skip_duplicate_detection(const char *interface)
{
	char path[96];
	int fd;

	snprintf(path, sizeof(path), "/proc/sys/net/ipv6/conf/%s/dad_transmits", interface);
	fd = open(path, O_WRONLY | O_CLOEXEC);
	if (fd < 0)
		return;
	if (write(fd, "0", 1) != 1)
		perror(path);
	close(fd);
}

static int set_link(int fd, struct ifreq *request, const struct network *network)
{
	unsigned char *mac = (unsigned char *)request->ifr_hwaddr.sa_data;

	if (network->mac) {
		if (sscanf(network->mac, "%hhx:%hhx:%hhx:%hhx:%hhx:%hhx", mac, mac + 1, mac + 2,
			   mac + 3, mac + 4, mac + 5) != 6 ||
		    ioctl(fd, SIOCSIFHWADDR, request) != 0)
			return -1;
	}
	request->ifr_mtu = network->mtu ? atoi(network->mtu) : 1500;
	if (ioctl(fd, SIOCSIFMTU, request) != 0 || ioctl(fd, SIOCGIFFLAGS, request) != 0)
		return -1;
	request->ifr_flags |= IFF_UP;
	return ioctl(fd, SIOCSIFFLAGS, request);
}

static int set_route(int fd, char *interface, struct in_addr to, struct in_addr mask,
		     struct in_addr gateway)
{
	struct rtentry route = { .rt_dev = interface, .rt_flags = RTF_UP };
	struct sockaddr_in *part = (struct sockaddr_in *)&route.rt_dst;

	*part = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr = to };
	part = (struct sockaddr_in *)&route.rt_genmask;
	*part = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr = mask };
	part = (struct sockaddr_in *)&route.rt_gateway;
	*part = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr = gateway };
	if (gateway.s_addr)
		route.rt_flags |= RTF_GATEWAY;
	return ioctl(fd, SIOCADDRT, &route);
}

static int set_v4(int fd, struct ifreq *request, const struct network *network)
{
	struct sockaddr_in *part = (struct sockaddr_in *)&request->ifr_addr;
	struct in_addr any = { 0 }, gateway, alone = { 0xffffffff };
	int prefix_length = 32;

	*part = (struct sockaddr_in){ .sin_family = AF_INET };
	if (parse(AF_INET, network->address, &part->sin_addr, &prefix_length) != 0 ||
	    prefix_length < 1 || prefix_length > 32 || ioctl(fd, SIOCSIFADDR, request) != 0)
		return -1;
	part->sin_addr.s_addr = htonl(0xffffffffu << (32 - prefix_length));
	if (ioctl(fd, SIOCSIFNETMASK, request) != 0)
		return -1;
	if (!network->gateway)
		return 0;
	if (inet_pton(AF_INET, network->gateway, &gateway) != 1)
		return -1;
	/* With a /32 address, the gateway needs an on-link route. */
	if (prefix_length == 32 && set_route(fd, request->ifr_name, gateway, alone, any) != 0)
		return -1;
	return set_route(fd, request->ifr_name, any, any, gateway);
}

static int set_v6(struct ifreq *request, const struct network *network)
{
	int status, prefix_length = 128, fd = socket(AF_INET6, SOCK_DGRAM | SOCK_CLOEXEC, 0);
	struct address_v6 address = { .interface = (int)if_nametoindex(request->ifr_name) };
	struct in6_rtmsg route = { .rtmsg_ifindex = address.interface,
				   .rtmsg_flags = RTF_UP | RTF_GATEWAY,
				   .rtmsg_metric = 1024 };

	if (fd < 0)
		return -1;
	status = parse(AF_INET6, network->address6, &address.address, &prefix_length);
	address.prefix_length = (uint32_t)prefix_length;
	if (status == 0)
		status = ioctl(fd, SIOCSIFADDR, &address);
	if (status == 0 && network->gateway6) {
		status = inet_pton(AF_INET6, network->gateway6, &route.rtmsg_gateway) == 1 ? 0 : -1;
		if (status == 0)
			status = ioctl(fd, SIOCADDRT, &route);
	}
	close(fd);
	return status;
}

int set_network(const char *path)
{
	char text[TEXT_BYTES_MAX];
	struct network network = { 0 };
	struct ifreq request = { 0 };
	int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);

	if (fd < 0 || read_lines(path, text, &network) != 0) {
		perror(path);
		return 1;
	}
	if (find_interface(fd, &request) != 0) {
		fputs("nube-guest: there is no network interface\n", stderr);
		return 1;
	}
	skip_duplicate_detection(request.ifr_name);
	if (set_link(fd, &request, &network) != 0 || set_v4(fd, &request, &network) != 0) {
		perror("nube-guest: network");
		return 1;
	}
	/* Not fatal, because the user may have disabled IPv6. */
	if (network.address6 && set_v6(&request, &network) != 0)
		perror("nube-guest: IPv6");
	close(fd);
	return 0;
}
