// Runs libvirt daemons with Shoal's hook, each beside a peer of a real cluster. A daemon has its own host
// name and directories, and ends with all its guests when it is killed.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync, mkdirSync, openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { peerPaths } from '../../../src/common/paths.ts'
import { type DemoCluster, tool } from '../cluster/demo-cluster.ts'
import { installedProgram } from '../debian.ts'
import { shoalPath } from '../run-shoal.ts'
import { until } from '../until.ts'
import type { LoopHosts } from './loop-hosts.ts'

/** The libvirt daemons of a test. Each sees its peer's sockets in `/run/peer`, and its devices in `/run/links`. */
export class LibvirtHosts {
  /** The processes that hold the namespaces, by peer. */
  readonly daemons: Record<string, ChildProcess> = {}
  /** The paths of the API sockets that provide devices, by peer. */
  readonly sockets: Record<string, string> = {}
  readonly #demo: DemoCluster
  readonly #hosts: LoopHosts

  constructor(demo: DemoCluster, hosts: LoopHosts) {
    installedProgram('libvirt-daemon', '/usr/sbin/libvirtd')
    installedProgram('libvirt-clients', '/usr/bin/virsh')
    this.#demo = demo
    this.#hosts = hosts
  }

  dirOf(peer: string): string {
    return join(this.#demo.dir, `libvirt-${peer}`)
  }

  uriOf(peer: string): string {
    return `qemu+unix:///system?socket=${this.dirOf(peer)}/libvirt-sock`
  }

  virsh(peer: string, ...args: string[]): Promise<string> {
    return tool('virsh', '-c', this.uriOf(peer), ...args)
  }

  /** Starts the daemon of a peer. Its hook takes the devices in `linkDir` for volumes. */
  async start(peer: string, linkDir = '/run/links'): Promise<void> {
    const dir = this.dirOf(peer)
    for (const path of [join(dir, 'etc/hooks/qemu.d'), this.#hosts.linkDir(peer)])
      mkdirSync(path, { recursive: true })
    this.sockets[peer] = await this.#hosts.listen(peer)
    const hook = `#!/bin/sh\nexec ${shoalPath} libvirt-hook --server unix:${this.sockets[peer]} --link-dir ${linkDir} -- "$@"\n`
    writeFileSync(join(dir, 'etc/hooks/qemu.d/shoal'), hook, { mode: 0o755 })
    const uuid = `${peer.slice(1)}0000000-0000-4000-8000-000000000000`
    writeFileSync(
      join(dir, 'etc/libvirtd.conf'),
      `unix_sock_dir="${dir}"\nauth_unix_rw="none"\nhost_uuid="${uuid}"\n`,
    )
    const qemu =
      'user="root"\ngroup="root"\nsecurity_driver="none"\n' +
      'cgroup_controllers=[]\nnamespaces=[]\nstdio_handler="file"\nremember_owner=0\n'
    writeFileSync(join(dir, 'etc/qemu.conf'), qemu)
    const script = `set -e; hostname ${peer}
    for path in /run /var/lib /var/log /var/cache; do mount -t tmpfs none $path; done
    mkdir -p /run/peer /run/links /run/etc/upper /run/etc/work
    mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work none /etc
    mkdir -p /etc/libvirt; mount --bind ${dir}/etc /etc/libvirt
    echo libvirt-qemu:x:64055:64055::/:/bin/false >>/etc/passwd
    echo libvirt-qemu:x:64055: >>/etc/group
    mount --bind ${peerPaths(this.#demo.peer(peer).dir).run} /run/peer
    mount --bind ${this.#hosts.linkDir(peer)} /run/links
    libvirtd & wait`
    const log = openSync(join(dir, 'log'), 'a')
    const flags = ['--mount', '--uts', '--pid', '--fork', '--mount-proc', '--kill-child']
    this.daemons[peer] = spawn('unshare', [...flags, 'sh', '-c', script], {
      stdio: ['ignore', log, log],
    })
    await until(`libvirt on ${peer}`, () => existsSync(join(dir, 'libvirt-sock')))
    await this.virsh(peer, 'version')
  }

  stop(): void {
    for (const daemon of Object.values(this.daemons)) daemon.kill('SIGKILL')
  }
}
