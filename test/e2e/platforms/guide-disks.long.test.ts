// Reads every definition of a virtual machine's disk from the operator's guide, boots a guest from each with
// the libvirt and QEMU of Debian sid, and restarts the peer. Only the volume and the network address are
// replaced. A block device needs a kernel driver, so test/vm restarts the peer under those.
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { TlsCluster } from '../../helpers/cluster/tls-cluster.ts'
import { unpackedSuite } from '../../helpers/debian.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running libvirt')
const test = suite('the disks of the guide')
const cluster = new TlsCluster()
const { demo } = cluster
const root = join(demo.dir, 'host')
let namespaces: ChildProcess | undefined
/** The URI at which the test reads each guest's volume, by the name of both. */
const guests = new Map<string, string>()

const guide = join(packageRoot, 'docs/operating')
const pages = readdirSync(guide, { recursive: true, encoding: 'utf8' })
  .filter(name => name.endsWith('.md'))
  .map(name => readFileSync(join(guide, name), 'utf8'))
const matches = (pattern: RegExp) => pages.flatMap(page => page.match(pattern) ?? [])
const blocks = matches(/(?<=^```xml\n)[^`]*<disk [^`]*/gm)
const commands = matches(/qemu-system-x86_64 (?:\.\.\.|-accel)(?:.*\\\n)*.*/g)

/** A host that has the peer's directory and the certificates where the guide expects them. */
async function startHost(): Promise<void> {
  const packages = ['libvirt-clients', 'libvirt-daemon-driver-qemu', 'qemu-system-x86', 'dash']
  const script = `set -e; mkdir ${root}; mount -t tmpfs none ${root}; cd ${root}; mkdir upper work root
    mount -t overlay -o lowerdir=${unpackedSuite('sid', ...packages)},upperdir=upper,workdir=work none root
    cd root; mkdir -p embed/etc etc run tmp; chmod 1777 tmp; [ ! -e usr/lib64 ] || ln -s usr/lib64 .
    mount -m --rbind /dev dev; mount -m -t proc none proc; mount -m -t sysfs none sys
    mount -m --bind ${demo.peer('p1').dir} var/lib/shoal
    mount -m --bind ${demo.dir}/a etc/pki/shoal
    mount -m --bind ${demo.dir}/domains domains
    cp /etc/passwd /etc/group etc
    echo libvirt-qemu:x:64055:64055::/:/bin/false >>etc/passwd; echo libvirt-qemu:x:64055: >>etc/group
    printf 'user="root"\\ngroup="root"\\nsecurity_driver="none"\\nremember_owner=0\\n' >embed/etc/qemu.conf
    printf 'cgroup_controllers=[]\\nnamespaces=[]\\nstdio_handler="file"\\n' >>embed/etc/qemu.conf
    echo ready; sleep infinity & wait`
  mkdirSync(join(demo.dir, 'domains'))
  const flags = ['--mount', '--pid', '--fork', '--kill-child']
  namespaces = spawn('unshare', [...flags, 'sh', '-c', script], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  await Promise.race([once(namespaces.stdout!, 'data'), once(namespaces, 'exit')])
  assert.is(namespaces.exitCode, null, 'the host did not start')
}

function onHost(line: string): Promise<string> {
  const ns = `/proc/${namespaces!.pid}/ns`
  const flags = [`--mount=${ns}/mnt`, `--pid=${ns}/pid_for_children`]
  return tool('nsenter', ...flags, 'chroot', join(root, 'root'), 'sh', '-c', line)
}

/** Puts the guest on an existing volume, and returns that volume's `NAME~ID`. */
async function install(name: string): Promise<string> {
  const { uri } = await exportAt(cluster.api(), name, { limitMs: hangGuardMs })
  const image = await buildCountingGuest(demo.dir)
  await tool('qemu-img', 'convert', '-n', '-f', 'raw', '-O', 'raw', image, uri)
  guests.set(name, uri)
  return new URL(uri).pathname.slice(1)
}

/** Exports a new volume for a block of XML, and returns the command of virsh that starts its domain. */
async function define(name: string, block: string): Promise<string> {
  await createVolume(cluster.api(), name, 8 << 20)
  const xml = block.replaceAll('vm0~17', await install(name)).replaceAll('vm0.sock', `${name}.sock`)
  const kind = xml.includes('vhostuser') ? 'vhost-user' : 'nbd'
  const body = { volume: name, kind } as const
  await cluster.api().call('export.create', { body })
  const parts = xml.includes('<devices>') ? xml : `<devices>${xml}</devices>`
  const none = `<devices><controller type='usb' model='none'/><memballoon model='none'/>`
  const domain = `<domain type='qemu'><name>${name}</name><memory unit='MiB'>16</memory>
    <os><type arch='x86_64' machine='pc'>hvm</type></os>${parts.replace('<devices>', none)}</domain>`
  // In a container, libvirt may be unable to raise the limit on locked memory, and then refuses the domain.
  const mayLock = spawnSync('sh', ['-c', 'ulimit -l unlimited']).status === 0
  const usable = mayLock ? domain : domain.replace('<locked/>', '')
  writeFileSync(join(demo.dir, `domains/${name}.xml`), usable)
  return `create /domains/${name}.xml`
}

const count = (name: string) => countedSectors(guests.get(name)!, demo.dir)

async function allKeepWriting(names: string[]): Promise<void> {
  for (const name of names) {
    let first: number | undefined
    await until(`further writes of ${name}`, async () => {
      const now = await count(name)
      first ??= now
      return now > first + 5
    })
  }
}

before(test, async () => {
  await cluster.start(1)
  await startHost()
})

test.after(async () => {
  if (namespaces?.kill('SIGKILL')) await once(namespaces, 'exit')
  await demo.down()
})

test('a guest boots from every definition', async () => {
  assert.is(blocks.length, matches(/<disk /g).length)
  assert.is(commands.length, matches(/ -(drive|blockdev|chardev) /g).length)
  const exports = blocks.filter(block => !block.includes("<disk type='block'"))
  assert.equal([exports.length >= 3, commands.length], [true, 2])
  const lines: string[] = []
  for (const [at, block] of exports.entries()) lines.push(await define(`vm${at}`, block))
  // This one shows that the test can tell the difference.
  const nbd = exports.find(block => block.includes("protocol='nbd'"))!
  lines.push(await define('fragile', nbd.replace(/<reconnect .*/, '')))
  const output = await onHost(`virsh -c 'qemu:///embed?root=/embed' '${lines.join('; ')}' 2>&1`)
  assert.is(output.match(/ created from /g)?.length, lines.length, output)
  const [host, port] = cluster.address.split(':')
  const headless = 'qemu-system-x86_64 -nodefaults -display none -m 16 -daemonize'
  await createVolume(cluster.api(), 'tutorial', 8 << 20)
  for (const command of commands) {
    const volume = await install(command.includes('img~17') ? 'img' : 'tutorial')
    const line = command
      .replace(/qemu-system-x86_64 (\.\.\.|.* -nographic)/, headless)
      .replace('host=10.0.0.1,port=10809', `host=${host},port=${port}`)
      .replace('vm0.sock', 'tutorial.sock')
    await onHost(line.replace(/img~17|vm0~1/, volume))
  }
  await allKeepWriting([...guests.keys()])
})

test('the check before a restart names the clients that do not or may not reconnect', async () => {
  const input = { params: { name: 'p1' }, query: { restart: true } }
  const check = () => cluster.api().call('peer.ok_to_stop', input)
  const named = async () => (await check()).reasons.filter(one => one.startsWith('process'))
  await until('the objection', async () => (await named()).length > 0)
  assert.match((await named()).join('\n'), /^process \d+ \(\S+ for fragile\) uses fragile, .*$/)
  assert.equal((await check()).unverified, ['host a uses img over the network'])
})

test('the guests lose no write in an orderly restart or in a crash', async () => {
  const names = [...guests.keys()].filter(name => name !== 'fragile')
  for (const stop of [() => demo.shutDown('p1'), () => demo.killAtOnce('p1')]) {
    await stop()
    await demo.act('start', 'p1')
    await allKeepWriting(names)
  }
  const halted = await count('fragile')
  await allKeepWriting(names)
  assert.is(await count('fragile'), halted)
  namespaces!.kill('SIGKILL')
  await once(namespaces!, 'exit')
  namespaces = undefined
  const isIdle = async () => (await cluster.api().call('device.list')).every(one => !one.clients)
  await until('the end of the guests', isIdle)
  for (const name of names) await countedSectors(guests.get(name)!, demo.dir, true)
})

test.run()
