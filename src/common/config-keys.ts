// The schema of shoal.toml: the type, default and description of every key. config.ts validates
// against this table, and the shoal.toml(5) manual page is generated from it.

interface KeyBase {
  /** Description for the manual page; also the hint when a value is invalid. */
  doc: string
}

/** The definition of one key. Sizes and durations are written as in the file, such as `2s`. */
export type ConfigKey = KeyBase &
  (
    | { kind: 'text'; default: string | null }
    | { kind: 'address'; default: string | null }
    | { kind: 'choice'; choices: readonly string[]; default: string }
    | { kind: 'size'; default: string | null; min: string; max: string }
    | { kind: 'duration'; default: string; min: string; max: string }
    | { kind: 'count'; default: number | null; min: number; max: number }
    | { kind: 'url' | 'proxy'; default: null }
    | { kind: 'grants'; default: null }
    | { kind: 'flag'; default: boolean }
    | { kind: 'addresses'; default: readonly string[] }
  )

/** All settings of `shoal.toml`, by `section.key`. */
export const configKeys = {
  'peer.name': {
    kind: 'text',
    default: null,
    doc: 'Name with which this peer joins, unique in the cluster. Default: the host name, unless that is localhost.',
  },
  'peer.rack': {
    kind: 'text',
    default: '',
    doc: 'Rack with which this peer joins, used as a failure domain. Change it later with shoal peer set.',
  },
  'peer.zone': {
    kind: 'text',
    default: '',
    doc: 'Zone with which this peer joins, used as a failure domain. Change it later with shoal peer set.',
  },
  'api.socket': {
    kind: 'text',
    default: null,
    doc: 'Path of the API socket. Default: run/shoal.sock in the peer directory.',
  },
  'api.group': {
    kind: 'text',
    default: 'shoal',
    doc:
      'Group that may access the API and NBD sockets, and therefore every volume. If the group ' +
      'does not exist, only root and the user that runs the daemon have access.',
  },
  'export.group': {
    kind: 'text',
    default: 'shoal-export',
    doc:
      'Group whose only member may open the sockets of new NBD and vhost-user exports, but neither ' +
      'the API nor the common NBD socket. If it has several, name the user of each export with --user.',
  },
  'api.remote': {
    kind: 'flag',
    default: true,
    doc:
      'Serve the API over TLS to clients that have a token, and to other peers for --peer. The ' +
      'port is open only while this peer is a member of a cluster.',
  },
  'api.remote_provisioning': {
    kind: 'flag',
    default: false,
    doc:
      'Let admin tokens do through this peer what otherwise needs a local socket: create join ' +
      'tokens, add disks, force removals, and accept the loss of data or a step of the time. ' +
      'Such a token can then destroy locked snapshots.',
  },
  'api.listen': {
    kind: 'address',
    default: null,
    doc:
      'Address on which to serve the API over TLS, as HOST:PORT. Default: `net.listen` with a ' +
      'port that is 1000 higher, normally 8440.',
  },
  'api.advertise': {
    kind: 'addresses',
    default: [],
    doc:
      'Additional addresses at which clients reach the API, as HOST:PORT, such as a DNS name or ' +
      'a load balancer. The certificate that the cluster issues covers their hosts.',
  },
  'api.cert_file': {
    kind: 'text',
    default: null,
    doc:
      'PEM file with a certificate chain to present to clients instead of the certificate that ' +
      'the cluster issues. A replaced file takes effect within a minute.',
  },
  'api.key_file': {
    kind: 'text',
    default: null,
    doc: 'PEM file with the unencrypted private key for `api.cert_file`.',
  },
  'oidc.issuer': {
    kind: 'url',
    default: null,
    doc:
      'Issuer of the OpenID Connect provider with which users sign in to the console and with ' +
      'shoal login, as an https URL. Without it, this peer accepts only tokens.',
  },
  'oidc.client_id': {
    kind: 'text',
    default: 'shoal',
    doc: 'ID of the client that is registered with the provider.',
  },
  'oidc.client_secret_file': {
    kind: 'text',
    default: null,
    doc: 'File with the secret of that client. Without it, Shoal acts as a public client.',
  },
  'oidc.ca_file': {
    kind: 'text',
    default: null,
    doc: 'PEM file with the certificates to trust for the provider, instead of the public authorities.',
  },
  'oidc.proxy': {
    kind: 'proxy',
    default: null,
    doc:
      'HTTP proxy through which the provider is reached, as http://HOST:PORT. Without it, ' +
      'HTTPS_PROXY and NO_PROXY of the environment apply, which may include a password.',
  },
  'oidc.scopes': {
    kind: 'text',
    default: 'openid profile email',
    doc: 'Scopes to request, separated by spaces. Some providers report groups only for `groups`.',
  },
  'oidc.groups_claim': {
    kind: 'text',
    default: 'groups',
    doc:
      "Claim of the ID token, or else of UserInfo, that lists the user's groups. Dots select a " +
      'nested one, as in `realm_access.roles`.',
  },
  'oidc.groups': {
    kind: 'grants',
    default: null,
    doc:
      'Table from the name of a group to what its members receive: `viewer`, `operator` or ' +
      '`admin`, or `viewer:PROJECT` or `operator:PROJECT`. A user in none of these groups cannot ' +
      'sign in. In the environment, it is a JSON object.',
  },
  'net.listen': {
    kind: 'address',
    default: '0.0.0.0:7440',
    doc:
      'Address on which the data process listens for other peers, as HOST:PORT. `[::]` listens ' +
      'on IPv6 and IPv4, and is the default on a host that has only IPv6 addresses. A host name ' +
      'is resolved at startup, so the daemon then does not start while DNS is down.',
  },
  'net.advertise': {
    kind: 'addresses',
    default: [],
    doc:
      'Addresses advertised to other peers. Default: `net.listen`, or the addresses of the ' +
      'host. If gossip listens on all addresses, it is advertised at the same hosts.',
  },
  'net.seek': {
    kind: 'addresses',
    default: [],
    doc:
      'Additional addresses at which to look for other peers, as HOST:PORT. Needed only once, ' +
      'when all peers change their addresses at the same time and cannot notify each other.',
  },
  'gossip.listen': {
    kind: 'address',
    default: null,
    doc:
      'Address on which to listen for gossip, as HOST:PORT. Default: `net.listen` with the ' +
      'next higher port.',
  },
  'gossip.enabled': {
    kind: 'flag',
    default: true,
    doc:
      'Distribute peer status and changes of the cluster state by gossip. If disabled, this ' +
      'peer polls a voter for changes.',
  },
  'gossip.digest_interval': {
    kind: 'duration',
    default: '10s',
    min: '500ms',
    max: '1m',
    doc:
      'Interval at which a peer publishes its status when nothing has changed. It is ' +
      'lengthened automatically in large clusters.',
  },
  'gossip.sync_interval': {
    kind: 'duration',
    default: '30s',
    min: '500ms',
    max: '10m',
    doc:
      'Interval at which a peer compares its gossip state with a neighbour to fetch missed ' +
      'updates.',
  },
  'gossip.down_after': {
    kind: 'duration',
    default: '20s',
    min: '1s',
    max: '10m',
    doc:
      'Time without gossip after which a peer is displayed as unreachable. Its shares and ' +
      'services then move to another peer. This never affects membership.',
  },
  'data.io_threads': {
    kind: 'count',
    default: 0,
    min: 0,
    max: 64,
    doc:
      'Number of threads that serve volume I/O. 0 selects one per core up to 4, or a quarter of the ' +
      'cores if that is more.',
  },
  'data.link_threads': {
    kind: 'count',
    default: null,
    min: 0,
    max: 8,
    doc:
      'Number of threads that a heavily loaded I/O thread or disk starts, to encrypt and carry its traffic ' +
      'with other peers. 0 disables them. Default: 0 below 6 cores, 2 below 16 cores, otherwise 3.',
  },
  'data.lanes': {
    kind: 'count',
    default: null,
    min: 0,
    max: 16,
    doc:
      'Most I/O threads among which one busy volume is divided. With 1, such a volume only leaves a ' +
      'thread that it shares with a light one. 0 disables both. Default: half of the cores.',
  },
  'data.confine': {
    kind: 'flag',
    default: true,
    doc:
      'Limit the capabilities, the writable files and the system calls of the data process. Disable ' +
      'it only if the data log shows that a needed system call is refused, and report that.',
  },
  'data.poll_us': {
    kind: 'count',
    default: 400,
    min: 0,
    max: 1000,
    doc:
      'Longest time in microseconds for which a thread polls, instead of sleeping, for the result ' +
      'of a request or for the next one. This uses idle cores to lower the latency at small queue ' +
      'depths. 0 disables polling.',
  },
  'data.memory': {
    kind: 'size',
    default: null,
    min: '64MiB',
    max: '1TiB',
    doc:
      'Memory budget for the index caches, checksums and dirty blocks of all disks of this peer. ' +
      'Default: the larger of 512 MiB and 0.5 GiB per TiB of disk, limited to half of the ' +
      "machine's memory. The requests in flight share a further sixteenth of it, plus 1 MiB and " +
      'one request per client.',
  },
  'data.lease': {
    kind: 'duration',
    default: '2s',
    min: '500ms',
    max: '60s',
    doc:
      'Duration of the lease under which a peer serves volumes. A longer lease delays takeover ' +
      'after the peer fails. A peer whose host refuses connections is waited for a quarter of it.',
  },
  'data.trust_clock': {
    kind: 'flag',
    default: false,
    doc:
      'Rely on the clock of this virtual machine, and serve clients on other machines without ' +
      'confirming each read. Enable it only if the machine is never suspended, saved or migrated.',
  },
  'data.never_restored': {
    kind: 'flag',
    default: false,
    doc:
      'Continue after a restart even if no other peer can confirm that the data of this one is ' +
      'current. Enable it only if neither the machine nor its disks are ever restored from a snapshot.',
  },
  'alert.settle_time': {
    kind: 'duration',
    default: '15s',
    min: '0s',
    max: '1h',
    doc:
      'Time for which the health must stay the same before this peer sends an alert. Changes ' +
      'within it are combined into one message, and a shorter problem is not announced.',
  },
  'disk.health_interval': {
    kind: 'duration',
    default: '10m',
    min: '0s',
    max: '1d',
    doc:
      'Interval at which the SMART data of each disk is read with smartctl. A drive in standby ' +
      'is not woken. 0s disables the readings.',
  },
  'disk.drain_failing': {
    kind: 'flag',
    default: true,
    doc: 'Drain a disk of this peer when its drive reports through SMART that it is failing.',
  },
  'device.link_dir': {
    kind: 'text',
    default: '/dev/shoal',
    doc: 'Directory for the symbolic links to the devices of attached volumes.',
  },
  'device.no_probe': {
    kind: 'text',
    default: '',
    doc:
      'Volumes whose contents udev must not probe on this host, as patterns separated by spaces, ' +
      'such as `vm-* backup`. Use it for the disks of virtual machines, so that the host does ' +
      'not activate their LVM volume groups or RAID arrays.',
  },
  'device.trim_interval': {
    kind: 'duration',
    default: '7d',
    min: '0s',
    max: '365d',
    doc:
      'Interval at which each ext4 or XFS file system on a volume of this peer is trimmed, which ' +
      'returns the space of deleted files to the pool. 0s disables the trims.',
  },
  'docker.enabled': {
    kind: 'flag',
    default: true,
    doc: 'Serve the volume plugin for Docker and Podman.',
  },
  'docker.socket': {
    kind: 'text',
    default: '/run/docker/plugins/shoal.sock',
    doc:
      'Path of the socket of the volume plugin. Docker derives the name of the driver from the ' +
      'name of the file. If the socket cannot be created, the daemon runs without the plugin.',
  },
  'docker.mount_dir': {
    kind: 'text',
    default: '/run/shoal/docker',
    doc: 'Directory below which the volume plugin mounts volumes.',
  },
  'docker.default_size': {
    kind: 'size',
    default: '10GiB',
    min: '16MiB',
    max: '64TiB',
    doc: 'Size of a container volume that is created without the option `size`.',
  },
  'reconcile.joins_max': {
    kind: 'count',
    default: 1024,
    min: 1,
    max: 1024,
    doc:
      'Maximum number of placement groups that copy data to a joining member at the same time, ' +
      'cluster-wide. Eight resyncs count as one. Use shoal task set for per-disk and per-peer ' +
      'limits.',
  },
  'reconcile.resync_backoff_max': {
    kind: 'duration',
    default: '2m',
    min: '0s',
    max: '1h',
    doc:
      'Maximum backoff before a repeatedly failing peer or disk is resynced. The backoff is 5 ' +
      's after the third failure in ten minutes and doubles with each further failure. ' +
      'Placement groups that cannot serve I/O without the replica are resynced immediately.',
  },
  'reconcile.interval': {
    kind: 'duration',
    default: '1s',
    min: '100ms',
    max: '1m',
    doc:
      'Minimum interval between reconciliation passes. A tenth of it applies while one step ' +
      'leads to the next. No pass runs unless something has changed.',
  },
  'log.level': {
    kind: 'choice',
    choices: ['debug', 'info', 'warn', 'error'],
    default: 'info',
    doc: 'Minimum severity of logged messages.',
  },
  'log.max_size': {
    kind: 'size',
    default: '16MiB',
    min: '64KiB',
    max: '1TiB',
    doc: 'Size at which a log in the peer directory is rotated.',
  },
  'log.keep': {
    kind: 'count',
    default: 4,
    min: 1,
    max: 100,
    doc: 'Number of rotated files that are kept of each log. The newest ends in `.1`.',
  },
} as const satisfies Record<string, ConfigKey>

/** A key in `section.key` form. */
export type ConfigKeyName = keyof typeof configKeys
