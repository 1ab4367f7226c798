// The layout of a peer directory (docs/internals/formats/peer.md). The daemon, the CLI and the demo
// all derive their paths here.
import { join } from 'node:path'

/** The peer directory of the system daemon. */
export const defaultDir = '/var/lib/shoal'
/** The settings of the system daemon. */
export const systemConfig = '/etc/shoal/shoal.toml'

/** The longest unix socket path that the kernel accepts, excluding the terminating NUL. */
export const socketPathBytesMax = 107

/** The files and directories of one peer. */
export interface PeerPaths {
  dir: string
  config: string
  /** Holds sockets and pid files, which need not survive a reboot. */
  run: string
  apiSocket: string
  dataSocket: string
  /** The start-up configuration of the data process. */
  dataConfig: string
  controlPid: string
  dataPid: string
  /** Exists from a peer's first contact with a leader until its clean shutdown. */
  serviceMark: string
  /** The socket for NBD clients. The export name selects the volume. */
  nbdSocket: string
  /** The directory of the sockets that serve one export each. */
  nbdSocketDir: string
  /** The directory of the sockets of the exported backups. */
  backupSocketDir: string
  /** The directory of the sockets of vhost-user exports. */
  vhostSocketDir: string
  /** The file that names the user of each socket in those directories. */
  socketUsers: string
  deviceDir: string
  /**
   * The directory of the grants, which name the files that the data process may create or overwrite
   * while they are being added as disks.
   */
  grantDir: string
  /** The peer's Ed25519 key, mode 0600. */
  identity: string
  /** Exists while no cluster has seen that key. */
  unusedKeyMark: string
  /** The cluster's Ed25519 key, mode 0600, on peers that have voted. */
  authority: string
  /** The key that succeeds `authority`, during a rotation. */
  nextAuthority: string
  /** The certificate with which clients verify the remote API. */
  caCertificate: string
  logDir: string
  controlLog: string
  dataLog: string
  diskDir: string
  /** The directory of the imports that this peer runs as tasks. */
  importDir: string
  /** The path of the file that holds the state of the Docker volume plugin. */
  dockerFile: string
  /** The path of the file that holds the recorded I/O and capacity. */
  trendsFile: string
  /** The path of the file in which releases up to 3.0 have kept those. */
  oldTrendsFile: string
  /** The path of the file that holds the times of this peer's last trims. */
  trimsFile: string
  /** The path of the file that holds the answers that the tie-breaker has given this peer. */
  tieBreakFile: string
  /** The network interface of each of this host's addresses. */
  portsFile: string
  /** The path of the file that describes the media which this peer has released. */
  releasedFile: string
  /** The path of the file that records a running drill of `shoal qualify`. */
  drillFile: string
  /** The path of the file that the daemon overwrites to prove that its system disk works. */
  writeProbe: string
  /** The path of the file in which the data process has set space aside for the consensus log. */
  reserve: string
}

/** Returns the paths below the peer directory `dir`, without accessing the file system. */
export function peerPaths(dir: string): PeerPaths {
  const run = join(dir, 'run')
  const logDir = join(dir, 'log')
  return {
    dir,
    config: join(dir, 'shoal.toml'),
    run,
    apiSocket: join(run, 'shoal.sock'),
    dataSocket: join(run, 'data.sock'),
    dataConfig: join(run, 'data.json'),
    controlPid: join(run, 'control.pid'),
    dataPid: join(run, 'data.pid'),
    serviceMark: join(run, 'in-service'),
    nbdSocket: join(run, 'nbd.sock'),
    nbdSocketDir: join(run, 'nbd.d'),
    backupSocketDir: join(run, 'backup.d'),
    vhostSocketDir: join(run, 'vhost.d'),
    socketUsers: join(dir, 'socket-users.json'),
    deviceDir: join(run, 'devices'),
    grantDir: join(run, 'disk-grants'),
    identity: join(dir, 'identity.key'),
    unusedKeyMark: join(dir, 'identity.unused'),
    authority: join(dir, 'authority.key'),
    nextAuthority: join(dir, 'authority-next.key'),
    caCertificate: join(dir, 'ca.pem'),
    logDir,
    controlLog: join(logDir, 'control.log'),
    dataLog: join(logDir, 'data.log'),
    diskDir: join(dir, 'disks'),
    importDir: join(dir, 'imports'),
    dockerFile: join(dir, 'docker.json'),
    trendsFile: join(dir, 'trends.db'),
    oldTrendsFile: join(dir, 'trends.json'),
    trimsFile: join(dir, 'trims.json'),
    tieBreakFile: join(dir, 'tie-break.json'),
    portsFile: join(dir, 'ports.json'),
    releasedFile: join(dir, 'released.json'),
    drillFile: join(dir, 'drill.json'),
    writeProbe: join(dir, 'write-probe'),
    reserve: join(dir, 'meta', 'reserve'),
  }
}
