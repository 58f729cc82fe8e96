//! All limits in one place, each with its reason or with what breaks if it is larger.

/// Names are host names (RFC 1123): resolvers refuse longer labels.
pub const NAME_BYTES_MAX: usize = 63;
/// Labels per resource, as many as EC2 has tags.
pub const LABELS_MAX: usize = 50;
/// Labels whose keys start with `aws:`, beyond [`LABELS_MAX`].
pub const AWS_LABELS_MAX: usize = 16;
/// The same as for EC2's tags.
pub const LABEL_KEY_CHARS_MAX: usize = 128;
pub const LABEL_VALUE_CHARS_MAX: usize = 256;
/// All labels of a resource. The response to the largest launch must fit one message.
pub const LABELS_BYTES_MAX: usize = 32 * 1024;
/// Earlier labels of one project's resources, in memory until their month is archived.
pub const LABEL_HISTORY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Memory for one project's usage records and deleted resources, until their month is archived.
pub const HISTORY_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// What each instance of the project's quota adds to that: about 30 starts a day.
pub const HISTORY_BYTES_PER_INSTANCE: u64 = 1024 * 1024;
/// Invoices leave memory after this many months, and can then only be read.
pub const INVOICE_OPEN_MONTHS: u32 = 24;
/// A host's labels are checked when a log entry is applied, so these limits cannot change.
pub const NODE_LABELS_MAX: usize = 32;
pub const NODE_LABEL_KEY_BYTES_MAX: usize = 63;
pub const NODE_LABEL_VALUE_BYTES_MAX: usize = 255;
/// The same as in EC2. User-data is part of the log entry that creates the instance.
pub const USER_DATA_BYTES_MAX: usize = 16 * 1024;
/// Enough for an RSA key of 16384 bits in OpenSSH form. No public key is longer.
pub const SSH_PUBLIC_KEY_BYTES_MAX: usize = 16 * 1024;
/// Shorter RSA keys can be broken (RFC 8270, NIST SP 800-57).
pub const SSH_RSA_BITS_MIN: u32 = 2048;
/// Key comments are included in every list response.
pub const SSH_KEY_COMMENT_BYTES_MAX: usize = 255;
/// A new key is compared with all keys of its project, one by one.
pub const SSH_KEYS_PER_PROJECT_MAX: usize = 1_000;
/// All keys of an instance must fit into one firmware file.
pub const SSH_KEYS_PER_INSTANCE_MAX: usize = 16;
/// Remembered keys that a project revoked, and that were taken from one instance. Every update of a
/// guest includes them. The oldest are forgotten first.
pub const SSH_KEYS_WITHDRAWN_MAX: usize = 100;
/// Ten years. A later expiry is a typing error.
pub const INSTANCE_EXPIRY_SECONDS_MAX: u64 = 3_653 * 24 * 3600;
/// 64 TiB, more than any host has.
pub const DISK_MIB_MAX: u64 = 64 * 1024 * 1024;
/// How often a host measures its instances, and how many measurements it keeps: one hour.
pub const METRICS_INTERVAL_MS: u64 = 10 * 1000;
pub const METRICS_SAMPLES_MAX: usize = 360;
/// A single log entry creates all instances of a launch.
pub const INSTANCES_PER_LAUNCH_MAX: u32 = 100;
/// Instances of one cluster. Their records are in memory.
pub const INSTANCES_MAX: usize = 1_000_000;
/// Hosts of one cluster. More of them cost more sessions, and placements take longer.
pub const NODES_MAX: usize = 10_000;
/// Projects of one cluster. Each call looks up a project by its name.
pub const PROJECTS_MAX: usize = 10_000;
/// Principals per cluster. Lookup by name is a linear scan.
pub const PRINCIPALS_MAX: usize = 10_000;
/// Every answer about a principal contains all of its roles.
pub const ROLES_PER_PRINCIPAL_MAX: usize = 64;
/// The keys of a principal are counted one by one.
pub const ACCESS_KEYS_PER_PRINCIPAL_MAX: usize = 100;
/// The longest expiry. After a year a key has usually been forgotten.
pub const ACCESS_KEY_TTL_SECONDS_MAX: u64 = 365 * 24 * 3600;
/// A shorter-lived key would expire before it is used.
pub const ACCESS_KEY_TTL_SECONDS_MIN: u64 = 60;
/// Events in memory. If they come faster than they may be archived, the oldest are dropped.
pub const EVENTS_MAX: usize = 100_000;
/// Hosts in the stored explanation of each instance. Each takes some hundred bytes.
pub const VERDICTS_KEPT_MAX: usize = 8;
/// Hosts in the answer to a preview. More do not fit on a terminal.
pub const VERDICTS_SHOWN_MAX: usize = 20;
/// Images of one cluster.
pub const IMAGES_MAX: usize = 10_000;
/// Projects that one image is shared with. Its record lists them and is rewritten on each change.
/// For more projects, make the image public.
pub const IMAGE_SHARES_MAX: usize = 32;
/// Exposed ports of an application image. They are stored in its record.
pub const IMAGE_PORTS_MAX: usize = 64;
/// Entries of a page. It has fewer if they would exceed half of the message limit.
pub const PAGE_SIZE_MAX: u32 = 1_000;
/// The size of a page if the client asks for none.
pub const PAGE_SIZE_DEFAULT: u32 = 200;
/// The default of tonic, which refuses larger messages without reading them.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The fields and list elements of one request. Two bytes can make a value of hundreds in memory.
pub const REQUEST_VALUES_MAX: usize = 50_000;
/// Size of the pieces in which images, snapshots and tunnels are sent.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// Size of one image file.
pub const IMAGE_FILE_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// Size of an image's disk as the guest sees it.
pub const IMAGE_DISK_BYTES_MAX: u64 = 2 << 40;
/// Disk space that uploads of images leave free. Smaller: on a small machine they take the space of
/// the log, and the whole cluster stops.
pub const IMAGE_VOLUME_FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// Uploads of one caller at the same time through one controller. Each takes some MiB
/// of memory.
pub const UPLOADS_PER_CALLER_MAX: usize = 4;
/// Uploads of all callers at the same time through one controller.
pub const UPLOADS_MAX: usize = 64;
/// Uploads of one project that no image refers to yet.
pub const UPLOADS_PER_PROJECT_MAX: usize = 64;
/// How long quota stays reserved for an upload, and a stored file waits for its image.
pub const UPLOAD_KEPT_MS: u64 = 3600 * 1000;
/// How often each controller removes the files that nothing refers to.
pub const COLLECT_EVERY_MS: u64 = 5 * 60 * 1000;
/// It keeps newer files, which may belong to an upload that has just finished.
pub const COLLECT_AGE_MS: u64 = 10 * 60 * 1000;
/// An upload that is idle for this long is aborted, which frees its slot.
pub const UPLOAD_IDLE_MS: u64 = 30 * 1000;
/// The kernel cuts a longer command line.
pub const CMDLINE_BYTES_MAX: usize = 1024;
/// Outcomes kept for deduplicating requests. The oldest are evicted first.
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
/// Without the gateways that networks are created with.
pub const GATEWAYS_PER_PROJECT_MAX: usize = 100;
/// Without the networks' main tables.
pub const ROUTE_TABLES_PER_PROJECT_MAX: usize = 200;
/// Each adds rules on every host of the network.
pub const NAT_GATEWAYS_PER_NETWORK_MAX: usize = 16;
/// In both directions.
pub const ACL_ENTRIES_MAX: usize = 20;
pub const PREFIX_LISTS_PER_PROJECT_MAX: usize = 100;
/// Of all templates together. They are in every controller's memory.
pub const TEMPLATE_VERSIONS_PER_PROJECT_MAX: usize = 500;
/// Enough for the largest user-data in base64.
pub const TEMPLATE_VERSION_BYTES_MAX: usize = 32 << 10;
/// Of zones, image owners and images together.
pub const AWS_ALIASES_MAX: usize = 256;
/// As in EC2.
pub const METADATA_HOPS_MAX: u8 = 64;
/// Of a security group or a rule, as in EC2.
pub const DESCRIPTION_CHARS_MAX: usize = 255;
/// Keeps a group with all its rules far below the size of a message.
pub const RULE_LABELS_BYTES_MAX: usize = 2 * 1024;
/// Other names for instance types, in the whole cluster.
pub const TYPE_ALIASES_MAX: usize = 500;
/// In a larger subnet it would take long to find a free address.
pub const SUBNET_PREFIX_LENGTH_MIN: u8 = 16;
/// A smaller subnet would be mostly reserved addresses. AWS has the same limit.
pub const SUBNET_PREFIX_LENGTH_MAX: u8 = 28;
/// Every host of a network knows all of its ports.
pub const PORTS_PER_NETWORK_MAX: usize = 16_384;
pub const SECURITY_GROUPS_PER_PROJECT_MAX: usize = 500;
/// Rules of one group in both directions. The first packet of each connection is
/// compared with all of them.
pub const RULES_PER_SECURITY_GROUP_MAX: usize = 120;
/// Security groups of one instance. AWS allows as many.
pub const SECURITY_GROUPS_PER_INSTANCE_MAX: usize = 5;
/// Address pools per cluster.
pub const ADDRESS_POOLS_MAX: usize = 100;
pub const LOAD_BALANCERS_PER_PROJECT_MAX: usize = 100;
pub const LISTENERS_PER_LOAD_BALANCER_MAX: usize = 10;
/// All targets of a load balancer are in one map of the packet filter.
pub const TARGETS_PER_LOAD_BALANCER_MAX: usize = 256;
/// The leader examines every group twice per tick.
pub const SCALING_GROUPS_PER_PROJECT_MAX: usize = 50;
/// A group is deleted in one log entry, and with a rollout's extra members must fit one network.
pub const SCALING_GROUP_SIZE_MAX: u32 = 10_000;
/// How often a host reports what its guests sent and received.
pub const TRAFFIC_REPORT_MS: u64 = 60 * 1000;
/// Assumed link speed of a host in each direction (10 Gbit/s), which caps reported traffic. Larger:
/// a compromised host can inflate bills more. Smaller: real traffic is billed late.
pub const LINK_BYTES_PER_MS: u64 = 1_250_000;
/// How often the leader proposes a tick: the bill is exact to this.
pub const TICK_MS: u64 = 1_000;
/// How often the time of each host's last heartbeat is committed to the log.
pub const NODE_SEEN_COMMIT_MS: u64 = 30 * 1000;
/// How often an agent sends a heartbeat to each controller.
pub const HEARTBEAT_MS: u64 = 1_000;
/// How often a host compares its desired state and networks with the leader's. Each time, the leader
/// reads all instances of the cluster once.
pub const DIGEST_EVERY_MS: u64 = 60 * 1000;
/// After this long without a heartbeat, the leader marks a host unreachable.
pub const NODE_UNREACHABLE_MS: u64 = 10 * 1000;
/// Serial output that is kept for each guest.
pub const SERIAL_RING_BYTES: u64 = 1024 * 1024;
/// Human-readable reasons in records. One paragraph is enough.
pub const REASON_BYTES_MAX: usize = 500;
/// Watch streams on one controller at the same time. Each commit wakes all of them.
pub const WATCHERS_MAX: usize = 10_000;
/// Sustained request rate of one access key caller on one controller, after the burst. Smaller:
/// scripts that read many objects wait. Larger: a few callers can saturate the log's disk.
pub const REQUESTS_PER_SECOND_MAX: u32 = 100;
/// Requests that may come at once after some quiet seconds.
pub const REQUESTS_BURST_MAX: u32 = 1_000;
/// Voters and learners of one cluster. Each additional one makes commits slower.
pub const MEMBERS_MAX: usize = 9;
/// Removed controllers whose names are remembered.
pub const MEMBERS_REMOVED_KEPT: usize = 100;
/// A DNS name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// How long a join token is valid. It is short, because the token alone allows joining the cluster.
pub const JOIN_TOKEN_LIFE_MS: u64 = 10 * 60 * 1000;
/// Join tokens that are valid at the same time. Each tick checks all of them.
pub const JOIN_TOKENS_MAX: usize = 1_000;
/// Tunnels through one controller at the same time.
pub const TUNNELS_MAX: usize = 1_000;
/// User ids of one container, counted from 0. They map to a host range that no other container
/// uses.
pub const CONTAINER_UIDS: u32 = 65_536;
/// Disk read rate, and write rate, of a container. Larger: a few containers that copy files slow
/// down all guests of their host.
pub const CONTAINER_DISK_BYTES_PER_S: u64 = 128 * 1024 * 1024;
/// Disk reads, and writes, per second of a container. Larger: as above, with small files.
pub const CONTAINER_DISK_OPERATIONS_PER_S: u64 = 3_000;
/// Arguments and variables of a command in a container, with one byte for the end of
/// each. The kernel takes no longer argument.
pub const EXEC_COMMAND_BYTES_MAX: usize = 128 * 1024;
/// Commands that run in the containers of one host at the same time. Each takes some MiB
/// of the host's memory that no container is charged for.
pub const EXECS_MAX: usize = 256;

/// Each threshold sends a message once a month.
pub const THRESHOLDS_PER_BUDGET_MAX: usize = 10;
/// A budget or a credit balance, in nano-units. Larger sums could overflow with VAT.
pub const AMOUNT_NANOS_MAX: i64 = 1_000_000_000_000_000_000;
/// Webhooks of one project, and those for all projects. Each gets a copy of every message.
pub const WEBHOOKS_PER_OWNER_MAX: usize = 5;
/// Undelivered messages about one project to one webhook. The oldest is dropped for a new one.
pub const DELIVERIES_PENDING_MAX: usize = 20;
pub const WEBHOOK_URL_BYTES_MAX: usize = 500;
pub const WEBHOOK_NETWORKS_MAX: usize = 32;

/// Number of log entries between two comparisons of the replicas' states. Larger: a
/// replica with a wrong state serves it for longer. Smaller: more entries in the log
/// that change nothing.
pub const STATE_HASH_EVERY_ENTRIES: u64 = 1_000;

/// How long an instance may be starting (replicated time). After that its state becomes
/// `failed`, with a reason.
pub const STARTING_DEADLINE_MS: u64 = 10 * 60 * 1000;
/// A guest that ignores the power button is switched off after this time.
pub const STOP_GRACE_MS: u64 = 30 * 1000;
/// The time that an owner can give a guest to shut down. A move or a delete waits as long.
pub const STOP_TIMEOUT_S: std::ops::RangeInclusive<u32> = 30..=3600;
/// Windows installs its updates while it shuts down.
pub const STOP_TIMEOUT_WINDOWS_S: u32 = 600;
/// A host renews the mark in its data directory this often, at the cost of one log entry. A copy of
/// the directory that is younger than this may pass for the directory itself.
pub const MARK_RENEWAL_MS: u64 = 5 * 60 * 1000;
/// Schedules start no backup while their project has this many running.
pub const SCHEDULED_BACKUPS_AT_ONCE: usize = 4;
/// A disk without a backup of less than this age counts as unprotected. A daily backup may be late.
pub const RECENT_BACKUP_S: u64 = 2 * 86_400;
/// How long an instance may be stopping. This includes the time for the power button.
pub const STOPPING_DEADLINE_MS: u64 = 2 * 60 * 1000;

/// How long a host may run replaceable guests, counted from when it sent a heartbeat. Larger:
/// guests of a lost host start later on another one. Smaller: guests are killed when the leader
/// changes.
pub const LEASE_MS: u64 = 15_000;
/// The host kills its leased guests this long before the lease expires. Smaller: a guest that is
/// slow to exit may outlive the lease.
pub const LEASE_STOP_MARGIN_MS: u64 = 3_000;
/// How much the clocks of two machines may differ in speed. Larger: guests of a lost
/// host start later on another one.
pub const LEASE_DRIFT_PERCENT: u64 = 1;
/// Allowance for rounding and delays on both sides. Larger: guests of a lost host start
/// later on another one.
pub const LEASE_SLACK_MS: u64 = 1_000;
/// How long after its last grant the leader must wait until the lease has certainly
/// ended.
pub const LEASE_WAIT_MS: u64 = lease_wait_ms(LEASE_MS);

/// Returns [`LEASE_WAIT_MS`] for a lease of any length.
pub const fn lease_wait_ms(lease_ms: u64) -> u64 {
    lease_ms * (100 + LEASE_DRIFT_PERCENT) / 100 + LEASE_SLACK_MS
}

/// Volumes of one instance besides a root volume: a VM has this many spare PCI ports.
pub const VOLUMES_PER_INSTANCE_MAX: u8 = 4;
/// Names are looked up by a scan of the project's volumes.
pub const VOLUMES_PER_PROJECT_MAX: usize = 1_000;
/// The smallest size holds a file system with a journal, and the largest is ext4's for one file.
pub const VOLUME_MIB: std::ops::RangeInclusive<u64> = 16..=16 * 1024 * 1024 - 1;
/// A volume's default I/O limits. Higher ones need a role in the cluster.
pub const VOLUME_IOPS: u32 = 3_000;
pub const VOLUME_MIB_PER_S: u32 = 125;
/// Every backup keeps a list of its files in the replicated state.
pub const BACKUPS_PER_PROJECT_MAX: usize = 5_000;
/// Each backup freezes its guest briefly and adds a file, so a smaller interval would cost too much.
pub const BACKUP_EVERY_S: std::ops::RangeInclusive<u64> = 5 * 60..=366 * 86_400;
/// The limit applies to each of a schedule's four counts.
pub const BACKUPS_KEPT_MAX: u32 = 100;
/// How long a host may be silent before its instances with the policy `restore` go elsewhere. A
/// shorter delay would kill guests during a leader election.
pub const RESTORE_DELAY_S: std::ops::RangeInclusive<u32> = 30..=86_400;
/// The default delay outlasts the reboot of a server with slow firmware.
pub const RESTORE_DELAY_DEFAULT_S: u32 = 600;
/// Running operations that a project may ask for.
pub const OPERATIONS_PER_PROJECT_MAX: usize = 16;
/// Moves that one host sends or receives at a time. More would share the same link and disk.
pub const MOVES_PER_HOST_MAX: usize = 2;
/// A VM's UEFI variables after compression. Images, backups and boot volumes keep them in the
/// replicated state. Boot entries take about 1 KiB, and Secure Boot's lists up to 40.
pub const UEFI_VARIABLES_BYTES_MAX: usize = 64 * 1024;
/// The encrypted state of a TPM, which is kept like UEFI variables. It is about 10 KiB, and less
/// than this with all of the TPM's memory in use.
pub const TPM_STATE_BYTES_MAX: usize = 256 * 1024;
pub const CD_DRIVES: usize = 2;
/// The disk of a rescue system, whose changes take space on the host that nobody pays for.
pub const RESCUE_DISK_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Viewers of one screen. QEMU encodes the picture for each of them.
pub const SCREEN_VIEWERS_MAX: usize = 4;
/// Bytes that WireGuard (80) and VXLAN (50) add to a guest's packet between hosts.
pub const OVERLAY_BYTES: u32 = 130;
/// MTU of guest interfaces on links of the usual 1500 bytes.
pub const GUEST_MTU: u32 = 1500 - OVERLAY_BYTES;
/// IPv6 needs 1280 bytes.
pub const LINK_MTU_MIN: u32 = 1280 + OVERLAY_BYTES;
/// The usual size of jumbo frames.
pub const LINK_MTU_MAX: u32 = 9000;
/// Each is a rule that the first packet of a connection passes.
pub const EXPOSED_PORTS_PER_NETWORK_MAX: usize = 500;
pub const EXPOSED_PORTS_PER_LAUNCH_MAX: usize = 8;
/// All of them are in one record, which each host of the network gets at every change.
pub const NAMES_PER_NETWORK_MAX: usize = 500;
/// Each takes up to eight entries in the proxy's memory. Further ranges let nobody in.
pub const CLIENT_RANGES_PER_NAME_MAX: usize = 512;
/// Links to a name outlive it, and must not lead to another project's site.
pub const NAME_RESERVATION_MS: u64 = 30 * 86_400_000;
/// A project that gives up more names than this loses its oldest reservations.
pub const RESERVED_NAMES_PER_PROJECT_MAX: usize = 100;
/// A mistake in a domain's DNS records must not take its site down before somebody can react.
pub const DOMAIN_PROOF_GRACE_MS: u64 = 3 * 86_400_000;
/// The proxy takes a certificate and its key in one command of 16 KiB.
pub const CERTIFICATE_BYTES_MAX: usize = 14 << 10;
/// One slow site must not take all of the proxy's connections.
pub const PROXY_REQUESTS_PER_NAME_MAX: u32 = 2_000;
/// The link into a name that requires a login stays in the browser's history, so it works only briefly.
/// With less, a proxy whose clock is a little ahead would refuse it.
pub const NAME_TICKET_SECONDS: u64 = 120;
/// While the controllers are down, nothing but this time ends a visit to such a name.
pub const NAME_VISIT_HOURS: u64 = 12;
/// Of port ranges, of IPv6 prefixes and of external networks. Every network's settings list them.
pub const UPLINK_ENTRIES_MAX: usize = 64;
pub const BANDWIDTH_MBIT_MAX: u32 = 100_000;

/// Invitations of one project that have not expired, also used ones. Each can send a mail to anyone.
pub const INVITATIONS_PER_PROJECT_MAX: usize = 50;
/// A parent's hard limit halts all of its children in one log entry.
pub const CHILDREN_PER_PROJECT_MAX: u32 = 2_000;
/// A deleted child keeps its usage in memory until it is invoiced. With those, a parent may have this
/// many times the children that the operator allows.
pub const DELETED_CHILDREN_FACTOR: u32 = 4;
/// A further login ends the person's oldest. Each login rewrites the list.
pub const LOGINS_PER_PERSON_MAX: usize = 32;
/// Warnings mailed for one project in a day. A tenant can cause them at will.
pub const NOTICES_PER_DAY_MAX: u32 = 50;
/// A project's list of payments stays in memory. Older ones remain in the audit log.
pub const PAYMENTS_PER_PROJECT_MAX: u64 = 200;
/// One-off charges on one invoice.
pub const CHARGES_PER_MONTH_MAX: usize = 50;
/// Each import holds its file on a host's disk, outside any quota.
pub const IMPORTS_PER_PROJECT_MAX: usize = 2;
/// The logo is part of the replicated state.
pub const LOGO_BYTES_MAX: usize = 64 * 1024;

/// The idle time before a sleep. Each sleep adds usage records.
pub const SLEEP_AFTER_SECONDS_MIN: u32 = 10;
pub const SLEEP_AFTER_SECONDS_MAX: u32 = 30 * 86_400;
/// A host compares packets with each.
pub const WAKE_SOURCES_MAX: usize = 64;
/// Sleeps and wakes of one instance that the controllers have not confirmed. Then it stays awake.
pub const SLEEP_ENTRIES_MAX: usize = 2_000;

/// A start or a wake waits this long for room. A VM that a lesson has put to sleep must outlast a
/// whole day of lessons.
pub const ROOM_WAIT_MS: u64 = 24 * 3600 * 1000;
/// A wait for room that lasts this long is a problem for the operator.
pub const ROOM_WAIT_LONG_MS: u64 = 15 * 60 * 1000;
/// A VM with a device is warned this long before it is stopped, so that its user can save their work.
pub const DEVICE_WARNING_MS: u64 = 10 * 60 * 1000;
/// The root ports of a VM's devices are the functions of one slot.
pub const DEVICES_PER_INSTANCE_MAX: u32 = 8;
/// The offers are part of the host's record, which each of its reports rewrites.
pub const DEVICES_PER_HOST_MAX: usize = 32;

/// Problems that the leader keeps for the cluster, and for each project. More would not be read.
pub const PROBLEMS_MAX: usize = 200;
/// A problem is reported once it has lasted this long. A shorter time would report a restart.
pub const PROBLEM_BEGINS_MS: u64 = 90 * 1000;
/// The end of a problem is reported once it has stayed away this long.
pub const PROBLEM_ENDS_MS: u64 = 60 * 1000;
/// A problem that returns within this time must stay away as long before its end is reported again.
/// So a flapping host causes three messages, and then none until it is stable.
pub const PROBLEM_RELAPSE_MS: u64 = 3600 * 1000;
/// For this long, it is no problem that a host in maintenance is down.
pub const MAINTENANCE_MS: u64 = 2 * 3600 * 1000;

/// The highest start priority of an instance. The default is 0.
pub const START_PRIORITY_MAX: u32 = 100;
/// An instance waits until those with a higher start priority have run for this long.
pub const HEAD_START_MS: u64 = 30 * 1000;
/// An instance waits for the others at most this long, which is half of the deadline of its start.
pub const START_TURN_MS_MAX: u64 = 5 * 60 * 1000;

/// The cluster backups that a schedule keeps. The leader reads the list of each after a backup.
pub const CLUSTER_BACKUPS_MAX: u32 = 1_000;

/// A folder of a backup is listed up to this many entries.
pub const BACKUP_LISTING_MAX: usize = 5_000;
/// One download from a backup has at most this much data. More is restored as a volume.
pub const BACKUP_DOWNLOAD_BYTES_MAX: u64 = 2 << 30;
/// One download from a backup has at most this many files and folders.
pub const BACKUP_DOWNLOAD_ENTRIES_MAX: usize = 50_000;
/// A download leaves out longer paths below its folder. A damaged file system may have a loop.
pub const BACKUP_PATH_BYTES_MAX: usize = 512;
/// A project lists or downloads this many backups at once, on each controller.
pub const BACKUP_READERS_MAX: usize = 4;

/// Each assistant of a class may be sent an invitation.
pub const ASSISTANTS_PER_CLASS_MAX: usize = 20;
/// The leader looks at every handout of every student once a second.
pub const HANDOUTS_PER_CLASS_MAX: usize = 30;
/// The console holds a handout in memory, and the leader sends it to each server.
pub const HANDOUT_BYTES_MAX: u64 = 64 << 20;
/// Each collection keeps a backup of every server, outside the students' quotas.
pub const COLLECTIONS_PER_CLASS_MAX: usize = 20;
/// A longer exam is taken for a mistyped date.
pub const EXAM_HOURS_MAX: u64 = 7 * 24;
/// A reset keeps the disk that it replaces for this long.
pub const REPLACED_DISK_DAYS: u64 = 7;
/// Each replaced disk adds to the highest cost of a class. None is dropped before its time,
/// so fewer would refuse the resets of an exam.
pub const REPLACED_DISKS_MAX: usize = 5;
/// A timetable is stored in one record, and shown in one line.
pub const LESSONS_PER_WEEK_MAX: usize = 50;
/// Instances start at most this long before a lesson.
pub const LEAD_SECONDS_MAX: u32 = 2 * 3600;
/// The students share this many files and folders in the archive of a collection, in equal parts.
pub const COLLECTION_ENTRIES_MAX: usize = 300_000;

/// Each further interface of a VM takes one of the PCI slots 21 to 28.
pub const INTERFACES_PER_INSTANCE_MAX: usize = 8;
/// A host copies each frame to all other interfaces of its segment.
pub const INTERFACES_PER_SEGMENT_MAX: usize = 32;
/// Each segment that spans hosts has a device on each of them.
pub const SEGMENTS_PER_PROJECT_MAX: usize = 500;
/// The frames that one interface may send in a second, counted once for each copy that its host makes.
/// More would let one guest keep a core of the host busy.
pub const SEGMENT_FRAMES_PER_SECOND_MAX: u32 = 200_000;
/// The share of those that may be broadcast or multicast, which every receiver must process.
pub const SEGMENT_BROADCASTS_PER_SECOND_MAX: u32 = 10_000;
/// A capture of an interface ends after this time.
pub const CAPTURE_SECONDS_MAX: u32 = 600;
/// A capture of an interface ends at this size.
pub const CAPTURE_BYTES_MAX: usize = 64 << 20;
/// Each lab's definition stays in the controllers' memory.
pub const LABS_PER_PROJECT_MAX: usize = 50;
/// A lab is made in one log entry.
pub const SERVERS_PER_LAB_MAX: usize = 32;
/// The name of a server's instance joins the lab's name and the server's, and has at most 63 bytes.
pub const LAB_NAME_BYTES_MAX: usize = 30;
/// A lab's files are sent in one request.
pub const LAB_FILES_MAX: usize = 1_000;
/// The same request has at most this many bytes of files.
pub const LAB_SOURCE_BYTES_MAX: usize = 2 << 20;
/// The packed files and start scripts of all servers are part of a lab's record.
pub const LAB_USER_DATA_BYTES_MAX: usize = 256 << 10;
