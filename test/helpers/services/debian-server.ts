// A Debian server in a container: systemd is its first process, apt works, and Shoal runs under its own
// units. Its daemon is loop-device-daemon.ts, because the host may have no ublk. Without SHOAL_TEST_PROGRAM,
// the server has no Shoal until the test installs a package.
import { execFileSync, spawn } from 'node:child_process'
import { hash } from 'node:crypto'
import { existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { packageRoot } from '../../../src/common/version.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { installedProgram } from '../debian.ts'
import { until } from '../until.ts'
import { runningPrograms } from './processes.ts'
import type { TestServer } from './two-servers.ts'

const basePackages = [
  ...['systemd', 'systemd-sysv', 'dbus', 'procps', 'curl', 'e2fsprogs', 'fuse3', 'libnbd-bin'],
  ...['iproute2', 'iputils-arping', 'ndisc6', 'libndp-tools', 'libatomic1', 'postgresql'],
]
/** The packages of a server by the name of its release: Debian 12 or 13. */
const packagesOf = {
  bookworm: ['mariadb-server', 'docker.io', 'docker-compose', 'lxc', 'busybox-static'],
  trixie: [
    ...['docker.io', 'docker-cli', 'docker-compose', 'podman', 'crun', 'lxc'],
    ...['busybox-static', 'xfsprogs', 'kmod'],
  ],
}
type Release = keyof typeof packagesOf

/** The files of these packages stay in /debs, so that a server can upgrade them without a network. */
const keepPackages = `mkdir "$1/debs"; cd "$1/var/cache/apt/archives"
  find . -regextype egrep -regex './(postgresql-([0-9]+|common)|mariadb-server|docker.io)_.*' -exec cp {} "$1/debs" ';'`

function packageList(release: Release): string {
  return [...basePackages, ...packagesOf[release]].join()
}

function treeOf(release: Release): string {
  const key = hash('sha256', packageList(release)).slice(0, 16)
  return join(packageRoot, '.cache/debian', `server-${key}`)
}

/** Creates the root file system that all servers start from, unless it is cached. It needs the network. */
export function installServerTree(release: Release = 'bookworm'): void {
  const tree = treeOf(release)
  if (existsSync(tree)) return
  console.log(`Installing a Debian server into ${tree}. That takes some minutes, but only once.`)
  installedProgram('mmdebstrap', '/usr/bin/mmdebstrap')
  const query = ['indextargets', '--format', '$(REPO_URI)', 'Origin: Debian', 'Label: Debian']
  const [mirror] = execFileSync('apt-get', query, { encoding: 'utf8' }).split('\n')
  const omitted = ['doc', 'man', 'locale'].map(dir => `--dpkgopt=path-exclude=/usr/share/${dir}/*`)
  const options = ['--quiet', '--variant=apt', '--dpkgopt=force-unsafe-io', ...omitted]
  const contents = [`--include=${packageList(release)}`, `--customize-hook=${keepPackages}`]
  const source = `deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${mirror} ${release} main`
  rmSync(`${tree}.new`, { recursive: true, force: true })
  mkdirSync(dirname(tree), { recursive: true })
  execFileSync('mmdebstrap', [...options, ...contents, release, `${tree}.new`, source], {
    stdio: 'inherit',
  })
  renameSync(`${tree}.new`, tree)
}

/** Runs in the new root before its first boot. The masked units would change the host, or only cost time. */
const install = `echo $NAME >etc/hostname; echo "127.0.0.1 localhost $NAME" >etc/hosts
  printf '%032d\\n' \${NAME#n} >etc/machine-id
  for unit in systemd-{sysctl,binfmt,modules-load,random-seed,pstore,remount-fs}.service \\
    {fstrim,e2scrub_all,apt-daily,apt-daily-upgrade,dpkg-db-backup}.timer \\
    {e2scrub_reap,console-getty,getty-static,lxc-net,lxc-monitord,nftables,apparmor}.service
  do ln -s /dev/null etc/systemd/system/$unit; done
  systemctl --root=. --quiet disable docker.service docker.socket containerd
  rm -f etc/systemd/system/*.wants/mariadb.service
  if [ "$PROGRAM" ]; then
    sed '/^Limit[NM]/d' "$CHECKOUT/systemd/shoal.service" >etc/systemd/system/shoal.service
    cp -r "$CHECKOUT"/systemd/{shoal-*,docker-.scope.d} etc/systemd/system/
    mkdir -p etc/containers/systemd; cp -r "$CHECKOUT/systemd/container.d" etc/containers/systemd/
    systemctl --root=. --quiet enable shoal
    ln -s /opt/shoal/bin/shoal usr/local/bin/shoal
  fi
  mkdir -p etc/shoal
  printf '[data]\\nio_threads = 1\\npoll_us = 0\\nmemory = "128MiB"\\n' >etc/shoal/shoal.toml
  printf %s "$SETTINGS" >>etc/shoal/shoal.toml`

/** Runs as the first process of the new namespaces. It waits for the network before it becomes systemd. */
const boot = `hostname $NAME
  layers="lowerdir=$TREE,upperdir=$DIR/upper,workdir=$DIR/work"
  mount -t overlay -o "$layers,redirect_dir=on,index=off" none "$DIR/root"
  cd "$DIR/root"
  [ -e etc/shoal ] || { ${install}; }
  mount -t proc none proc; mount --bind proc/sys proc/sys; mount -o remount,bind,ro proc/sys
  mount -t sysfs -o ro none sys; mount -t cgroup2 none sys/fs/cgroup
  mount -t tmpfs -o mode=755 none dev; mkdir dev/pts dev/shm
  mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
  ln -s pts/ptmx dev/ptmx; ln -s /proc/self/fd dev/fd
  cp -a /dev/{null,zero,full,random,urandom,tty,fuse,loop-control} dev/
  for number in {0..127}; do mknod dev/loop$number b 7 $number; done
  bind() { mkdir -p ".$2"; mount --bind -o $3 "$1" ".$2"; }
  bind "$DIR/peer" /var/lib/shoal rw; bind "$DIR/disks" /disks rw; bind "$DIR/../nas" /nas rw
  if [ "$PROGRAM" ]; then
    bind "$PROGRAM" /opt/shoal ro; bind "$CHECKOUT/node_modules" "$CHECKOUT/node_modules" ro
  fi
  mkdir -p old; pivot_root . old; umount --lazy /old
  read -r _
  exec env -i container=other setpriv --bounding-set -sys_time,-sys_module,-sys_rawio /lib/systemd/systemd </dev/null`

const namespaces = ['--net', '--mount', '--uts', '--ipc', '--pid', '--cgroup']
const environment = [
  'PATH=/usr/local/bin:/usr/sbin:/usr/bin',
  'HOME=/root',
  'LANG=C.UTF-8',
  'DEBIAN_FRONTEND=noninteractive',
]

/**
 * Owns the processes and the files of one server. The caller must have mount and network namespaces of its
 * own. Besides eth0 on `switch`, a server has eth1 (10.0.1.N) on the bridge `storage`. All share /nas.
 */
export class DebianServer implements TestServer {
  readonly name: string
  readonly disk = '/disks/disk'
  /** Further sections of its shoal.toml. Set them before its first boot. */
  settings = ''
  readonly #number: number
  readonly #dir: string
  readonly #group: string
  readonly #tree: string
  /** The ID of its first process. */
  #pid = 0

  constructor(number: number, dir: string, release: Release = 'bookworm') {
    this.#tree = treeOf(release)
    this.name = `n${number}`
    this.#number = number
    this.#dir = join(dir, this.name)
    this.#group = `/sys/fs/cgroup/${basename(dir)}-${this.name}`
    for (const name of ['root', 'upper', 'work', 'peer', 'disks', '../nas'])
      mkdirSync(join(this.#dir, name), { recursive: true })
    execFileSync('truncate', ['-s', '3G', join(this.#dir, this.disk)])
    if (!existsSync('/sys/fs/cgroup/cgroup.procs'))
      execFileSync('mount', ['-t', 'cgroup2', 'none', '/sys/fs/cgroup'])
    execFileSync('sh', ['-c', 'ip link show storage 2>&1 || ip link add storage up type bridge'])
  }

  async boot(): Promise<void> {
    const { name } = this
    mkdirSync(this.#group)
    const paths = {
      SETTINGS: this.settings,
      DIR: this.#dir,
      TREE: this.#tree,
      CHECKOUT: packageRoot,
    }
    const env = { ...process.env, ...paths, NAME: name, PROGRAM: process.env.SHOAL_TEST_PROGRAM }
    const start = ['unshare', ...namespaces, '--fork', 'bash', '-ec', boot]
    const args = ['-c', 'echo $$ >"$0/cgroup.procs"; exec "$@"', this.#group, ...start]
    const parent = spawn('sh', args, { env, stdio: ['pipe', 'inherit', 'inherit'] })
    await until('its first process', async () => {
      this.#pid = Number(await tool('pgrep', '-P', `${parent.pid}`))
      return true
    })
    const [number, pid] = [this.#number, this.#pid]
    const mac = `02:00:00:00:0${number}:0`
    const connect = `
      ip link add ${name} up master switch type veth peer eth0 address ${mac}0 netns ${pid}
      ip link add ${name}-storage up master storage type veth peer eth1 address ${mac}1 netns ${pid}
      nsenter -t ${pid} --net sh -ec 'ip address add 10.0.0.${number}/24 dev eth0
        ip address add fd00::${number}/64 dev eth0 nodad; ip address add 10.0.1.${number}/24 dev eth1
        for link in lo eth0 eth1; do ip link set $link up; done'`
    await tool('sh', '-ec', connect)
    parent.stdin.end('\n')
    await until('systemd', () => existsSync(`/proc/${pid}/root/run/systemd/private`))
    await this.run('systemctl is-system-running --wait || true')
  }

  run(script: string): Promise<string> {
    const enter = ['-t', `${this.#pid}`, ...namespaces, '--root', '--wd']
    return tool('nsenter', ...enter, 'env', '-i', ...environment, 'bash', '-ec', script)
  }

  /** Returns the URI by which the test reaches an export on a unix socket of this server. */
  uriOnHost(uri: string): string {
    return uri.replace('/var/lib/shoal', join(this.#dir, 'peer'))
  }

  setPaused(isPaused: boolean): void {
    writeFileSync(join(this.#group, 'cgroup.freeze'), `${Number(isPaused)}`)
  }

  /** The cables go first, because a machine without power closes no connection. */
  async kill(): Promise<void> {
    if (!existsSync(this.#group)) return
    const unplug = `ip link delete ${this.name}; ip link delete ${this.name}-storage`
    await tool('sh', '-c', unplug).catch(() => null)
    writeFileSync(join(this.#group, 'cgroup.kill'), '1')
    await until('the end of its processes', () =>
      tool('find', this.#group, '-type', 'd', '-delete').then(() => true),
    )
  }

  /** Shuts it down in an orderly way. */
  async shutDown(): Promise<void> {
    await this.run('systemctl poweroff').catch(() => null)
    await until('the shutdown', () => !existsSync(`/proc/${this.#pid}`))
    await this.kill()
  }

  /** Returns the names of its processes that can run code. Those of `run` are not among them. */
  programs(): string[] {
    return runningPrograms(this.#group)
  }
}
