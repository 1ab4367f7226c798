// Two nodes that run the Perl code of Proxmox VE on Debian sid, each beside a peer of a real cluster.
// That code needs QEMU 10.1 or newer. test/tools/proxmox/node has the stand-ins for the rest of a node.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../../src/common/version.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { unpackedSuite } from '../debian.ts'
import type { LoopHosts } from './loop-hosts.ts'

const tools = join(packageRoot, 'test/tools/proxmox/node')
const packages = `
  qemu-system-x86 qemu-utils perl bash dash coreutils util-linux mount iproute2 socat genisoimage
  libanyevent-perl libauthen-pam-perl libclass-methodmaker-perl libclone-perl
  libcrypt-openssl-random-perl libcrypt-openssl-rsa-perl libdevel-cycle-perl libdigest-hmac-perl
  libfile-chdir-perl libfilesys-df-perl libio-multiplex-perl libio-stringy-perl libjson-perl
  libjson-xs-perl liblinux-inotify2-perl libmime-base32-perl libnet-dbus-perl libnet-ip-perl
  libnet-ldap-perl libnet-subnet-perl libnetaddr-ip-perl libposix-strptime-perl librrds-perl
  libstring-shellquote-perl libtimedate-perl libuuid-perl libwww-perl libxml-libxml-perl
  libyaml-libyaml-perl`

/** The nodes p1 and p2. Both see `DIR/files` as `/srv/files`, and their peer below `/run/shoal`. */
export class ProxmoxNodes {
  readonly #dir: string
  #namespaces: ChildProcess | undefined

  /** `dir` is that of the cluster. */
  constructor(dir: string) {
    this.#dir = dir
  }

  /** Installs the plugin's package beside the files of Proxmox in `proxmox`, and starts the nodes. */
  async start(proxmox: string, hosts: LoopHosts): Promise<void> {
    const debian = unpackedSuite('sid', ...packages.trim().split(/\s+/))
    const plugin = join(this.#dir, 'plugin')
    const deb = await tool(join(packageRoot, 'integrations/proxmox/build'), this.#dir)
    await tool('dpkg-deb', '--extract', deb.trim(), plugin)
    mkdirSync(join(this.#dir, 'files'))
    for (const peer of ['p1', 'p2']) {
      await hosts.listen(peer)
      mkdirSync(hosts.linkDir(peer))
    }
    const flags = ['--mount', '--net', '--pid', '--fork', '--mount-proc', '--kill-child']
    const boot = [join(tools, 'boot'), this.#dir, [plugin, proxmox, debian].join(':')]
    const child = spawn('unshare', [...flags, ...boot], { stdio: ['ignore', 'pipe', 'inherit'] })
    this.#namespaces = child
    await Promise.race([once(child.stdout, 'data'), once(child, 'exit')])
    if (child.exitCode !== null) throw new Error('the nodes did not start')
  }

  /** Runs a command line on a node, and returns its output. Throws if it fails. */
  run(node: string, line: string): Promise<string> {
    const ns = `/proc/${this.#namespaces!.pid}/ns`
    const flags = [`--mount=${ns}/mnt`, `--net=${ns}/net`, `--pid=${ns}/pid_for_children`]
    const root = join(this.#dir, 'nodes', node)
    return tool('nsenter', ...flags, join(tools, 'enter'), root, 'sh', '-c', line)
  }

  /** Ends the nodes with all their machines. */
  async stop(): Promise<void> {
    if (this.#namespaces?.kill('SIGKILL')) await once(this.#namespaces, 'exit')
  }
}
