//! Every limit of the cloud in one place, with the reason for it or with what breaks
//! when it is larger.

/// Names are host names (RFC 1123): resolvers refuse longer labels.
pub const NAME_BYTES_MAX: usize = 63;
/// Labels per object. All of them are in every list answer.
pub const LABELS_MAX: usize = 32;
/// Longer keys do not fit into a column of a table.
pub const LABEL_KEY_BYTES_MAX: usize = 63;
/// Labels are short notes. Larger data belongs into storage.
pub const LABEL_VALUE_BYTES_MAX: usize = 255;
/// The same as in EC2. User-data is part of the log entry that creates the instance.
pub const USER_DATA_BYTES_MAX: usize = 16 * 1024;
/// Enough for an RSA key of 16384 bits in OpenSSH form. No public key is longer.
pub const SSH_PUBLIC_KEY_BYTES_MAX: usize = 16 * 1024;
/// Shorter RSA keys can be broken (RFC 8270, NIST SP 800-57).
pub const SSH_RSA_BITS_MIN: u32 = 2048;
/// Comments are in every list answer, and longer ones do not help people.
pub const SSH_KEY_COMMENT_BYTES_MAX: usize = 255;
/// A new key is compared with all keys of its project, one by one.
pub const SSH_KEYS_PER_PROJECT_MAX: usize = 1_000;
/// All keys of an instance must fit into one firmware file.
pub const SSH_KEYS_PER_INSTANCE_MAX: usize = 16;
/// A single log entry creates all instances of a launch.
pub const INSTANCES_PER_LAUNCH_MAX: u32 = 100;
/// Instances of one cell. Their records are in memory.
pub const INSTANCES_MAX: usize = 1_000_000;
/// Hosts of one cell. More of them cost more sessions, and placements take longer.
pub const NODES_MAX: usize = 10_000;
/// Projects of one cell. Each call looks up a project by its name.
pub const PROJECTS_MAX: usize = 10_000;
/// People and programs of one cell. They are found by name, one by one.
pub const PRINCIPALS_MAX: usize = 10_000;
/// Every answer about a principal contains all of its roles.
pub const ROLES_PER_PRINCIPAL_MAX: usize = 64;
/// The keys of a principal are counted one by one.
pub const ACCESS_KEYS_PER_PRINCIPAL_MAX: usize = 100;
/// Keys of EC2 never end. After a year people have forgotten that a key exists.
pub const ACCESS_KEY_TTL_SECONDS_MAX: u64 = 365 * 24 * 3600;
/// A key with a shorter life would end before anybody uses it.
pub const ACCESS_KEY_TTL_SECONDS_MIN: u64 = 60;
/// Events are in memory. The oldest are removed for new ones.
pub const EVENTS_MAX: usize = 100_000;
/// Hosts in the stored explanation of each instance. Each takes some hundred bytes.
pub const VERDICTS_KEPT_MAX: usize = 8;
/// Hosts in the answer to a preview. More do not fit on a terminal.
pub const VERDICTS_SHOWN_MAX: usize = 20;
/// Images of one cell.
pub const IMAGES_MAX: usize = 10_000;
/// Projects that one image is shared with. All of them are in its record, which is written
/// anew with each change. An image for more is public.
pub const IMAGE_SHARES_MAX: usize = 32;
/// Ports that an application's image says it listens on. They are in its record as well.
pub const IMAGE_PORTS_MAX: usize = 64;
/// A page of this size stays below the message limit of 4 MiB.
pub const PAGE_SIZE_MAX: u32 = 1_000;
/// The size of a page if the client asks for none.
pub const PAGE_SIZE_DEFAULT: u32 = 200;
/// The default of tonic, which refuses larger messages without reading them.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of the pieces in which images, snapshots and tunnels are sent.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// Size of one image file.
pub const IMAGE_FILE_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// Size of an image's disk as the guest sees it.
pub const IMAGE_DISK_BYTES_MAX: u64 = 2 << 40;
/// Disk space that uploads of images leave free. Smaller: on a small machine they take
/// the space of the log, and the whole cell stops.
pub const IMAGE_VOLUME_FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// Uploads of one caller at the same time through one controller. Each takes some MiB
/// of memory.
pub const UPLOADS_PER_CALLER_MAX: usize = 4;
/// Uploads of all callers at the same time through one controller.
pub const UPLOADS_MAX: usize = 64;
/// Uploads of one project that no image refers to yet.
pub const UPLOADS_PER_PROJECT_MAX: usize = 64;
/// How long room stays reserved for an upload, and a stored file waits for its image.
pub const UPLOAD_KEPT_MS: u64 = 3600 * 1000;
/// An upload that sends nothing for so long ends: what it holds is for others.
pub const UPLOAD_IDLE_MS: u64 = 30 * 1000;
/// The kernel cuts a longer command line.
pub const CMDLINE_BYTES_MAX: usize = 1024;
/// Answers that are kept for repeated requests. The oldest are removed for new ones.
pub const REQUESTS_REMEMBERED_MAX: usize = 200_000;
/// How long they are kept. After a day no client repeats a request any more.
pub const REQUEST_REMEMBERED_MS: u64 = 24 * 3600 * 1000;
/// How long deleted instances stay visible.
pub const DELETED_KEPT_MS: u64 = 3600 * 1000;
/// How long a released address is not used again, until caches and leases have
/// forgotten it.
pub const ADDRESS_QUARANTINE_MS: u64 = 60 * 1000;
/// Each network is a namespace, a device and a set of rules on its hosts.
pub const NETWORKS_PER_PROJECT_MAX: usize = 100;
/// Each subnet adds a gateway and routes on every host of the network.
pub const SUBNETS_PER_NETWORK_MAX: usize = 16;
/// In a larger subnet it would take long to find a free address.
pub const SUBNET_PREFIX_LENGTH_MIN: u8 = 16;
/// A smaller subnet has no room beside the addresses that the cloud keeps. AWS has the
/// same limit.
pub const SUBNET_PREFIX_LENGTH_MAX: u8 = 28;
/// Every host of a network knows all of its ports.
pub const PORTS_PER_NETWORK_MAX: usize = 16_384;
/// Security groups of one project.
pub const SECURITY_GROUPS_PER_PROJECT_MAX: usize = 500;
/// Rules of one group in both directions. The first packet of each connection is
/// compared with all of them.
pub const RULES_PER_SECURITY_GROUP_MAX: usize = 120;
/// Security groups of one instance. AWS allows as many.
pub const SECURITY_GROUPS_PER_INSTANCE_MAX: usize = 5;
/// Ranges of public addresses of one cell.
pub const ADDRESS_POOLS_MAX: usize = 100;
/// Load balancers of one project.
pub const LOAD_BALANCERS_PER_PROJECT_MAX: usize = 100;
/// Listeners of one load balancer.
pub const LISTENERS_PER_LOAD_BALANCER_MAX: usize = 10;
/// All targets of a load balancer are in one map of the packet filter.
pub const TARGETS_PER_LOAD_BALANCER_MAX: usize = 256;
/// How often a host reports what its guests sent and received.
pub const TRAFFIC_REPORT_MS: u64 = 60 * 1000;
/// What a host's link carries in each direction (10 Gbit/s). More: a host that lies bills
/// more; less: honest hosts are billed late.
pub const LINK_BYTES_PER_MS: u64 = 1_250_000;
/// How often the leader proposes a tick: the bill is exact to this.
pub const TICK_MS: u64 = 1_000;
/// How often signs of life of the hosts are written into the log.
pub const NODE_SEEN_COMMIT_MS: u64 = 30 * 1000;
/// How often an agent sends a sign of life to each controller.
pub const HEARTBEAT_MS: u64 = 1_000;
/// After this long without a sign of life the leader calls a host unreachable.
pub const NODE_UNREACHABLE_MS: u64 = 10 * 1000;
/// Serial output that is kept for each guest.
pub const SERIAL_RING_BYTES: u64 = 1024 * 1024;
/// Reasons in records are for people. One paragraph is enough.
pub const REASON_BYTES_MAX: usize = 500;
/// Watch streams on one controller at the same time. Each commit wakes all of them.
pub const WATCHERS_MAX: usize = 10_000;
/// Requests that one caller with an access key may send to one controller each second,
/// when his burst is used up. Smaller: scripts that look at many things wait. Larger: a
/// few callers together keep the disk of the log busy.
pub const REQUESTS_PER_SECOND_MAX: u32 = 100;
/// Requests that may come at once after some quiet seconds.
pub const REQUESTS_BURST_MAX: u32 = 1_000;
/// Voters and learners of one cell. Each additional one makes commits slower.
pub const MEMBERS_MAX: usize = 9;
/// Removed controllers whose names are remembered.
pub const MEMBERS_REMOVED_KEPT: usize = 100;
/// A DNS name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// How long a join token is valid. It is short, because whoever has the token can join
/// the cell.
pub const JOIN_TOKEN_LIFE_MS: u64 = 10 * 60 * 1000;
/// Join tokens that are valid at the same time. Each tick checks all of them.
pub const JOIN_TOKENS_MAX: usize = 1_000;
/// Tunnels through one controller at the same time.
pub const TUNNELS_MAX: usize = 1_000;
/// Users of one container, counted from 0. Each container has as many on its host that
/// are nobody else's.
pub const CONTAINER_UIDS: u32 = 65_536;
/// Bytes that a container reads, and that it writes, on its disk in a second. Larger: a few
/// that copy files slow down all guests of their host.
pub const CONTAINER_DISK_BYTES_PER_S: u64 = 128 * 1024 * 1024;
/// Reads, and writes, on its disk in a second. Larger: as above, with small files.
pub const CONTAINER_DISK_OPERATIONS_PER_S: u64 = 3_000;
/// Arguments and variables of a command in a container, with one byte for the end of
/// each. The kernel takes no longer argument.
pub const EXEC_COMMAND_BYTES_MAX: usize = 128 * 1024;
/// Commands that run in the containers of one host at the same time. Each takes some MiB
/// of the host's memory that no container is charged for.
pub const EXECS_MAX: usize = 256;

/// Number of log entries between two comparisons of the replicas' states. Larger: a
/// replica with a wrong state serves it for longer. Smaller: more entries in the log
/// that change nothing.
pub const STATE_HASH_EVERY_ENTRIES: u64 = 1_000;

/// How long an instance may be starting (replicated time). After that its state becomes
/// `failed`, with a reason.
pub const STARTING_DEADLINE_MS: u64 = 10 * 60 * 1000;
/// A guest that ignores the power button is switched off after this time.
pub const STOP_GRACE_MS: u64 = 30 * 1000;
/// How long an instance may be stopping. This includes the time for the power button.
pub const STOPPING_DEADLINE_MS: u64 = 2 * 60 * 1000;

/// For how long a host may run guests that another host can replace, counted from the
/// moment at which it sent a heartbeat. Larger: guests of a lost host start later on
/// another one. Smaller: guests are ended when the leader changes.
pub const LEASE_MS: u64 = 15_000;
/// The host ends its leased guests this long before the end of the lease. Smaller: a
/// guest that is slow to end may outlive the lease.
pub const LEASE_STOP_MARGIN_MS: u64 = 3_000;
/// How much the clocks of two machines may differ in speed. Larger: guests of a lost
/// host start later on another one.
pub const LEASE_DRIFT_PERCENT: u64 = 1;
/// Allowance for rounding and delays on both sides. Larger: guests of a lost host start
/// later on another one.
pub const LEASE_SLACK_MS: u64 = 1_000;
/// How long after its last grant the leader must wait until the lease has certainly
/// ended.
pub const LEASE_WAIT_MS: u64 = LEASE_MS * (100 + LEASE_DRIFT_PERCENT) / 100 + LEASE_SLACK_MS;
