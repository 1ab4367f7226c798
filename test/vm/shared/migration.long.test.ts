// Runs the live migration of docs/operating/shared-volumes.md with two libvirt daemons, each in a
// mount namespace with its own peer. The machine's disk is an NBD export, because the host may lack ublk.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireGuest, root } from '../guest.ts'

requireGuest()
const limitMs = 600_000
const test = suite('live migration')
const demo = new DemoCluster()
const daemons: ChildProcess[] = []
const consolePath = join(demo.dir, 'console')

/** The guest counts on its disk. It stops unless each read returns what it has last written. */
const init = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs devtmpfs /dev
for module in /keep/*.ko; do insmod $module; done
count=0
while count=$((count + 1)); echo $count | dd of=/dev/vda bs=512 conv=sync oflag=direct status=none; do
  sleep 0.1
  [ "$(dd if=/dev/vda bs=512 count=1 iflag=direct status=none | head -n 1)" = $count ] || break
  echo count $count
done
echo FAILED
`

test.after(async () => {
  for (const daemon of daemons) if (daemon.kill('SIGKILL')) await once(daemon, 'exit')
  await demo.down()
})

test('libvirt moves a machine that is writing to another peer', async () => {
  await demo.up('--no-volume')
  await demo.json('p1', 'volume', 'create', 'vm0', '--size', '64MiB')
  const api = apiOf(demo.peer('p1').server)
  const { uri } = await exportAt(api, 'vm0', { limitMs })
  const [disk, migrate] = codeBlocks('docs/operating/shared-volumes.md', 'Live migration')
  assert.match(uri, `${demo.peer('p1').dir}/run/nbd.d/vm0.sock`)
  // The name of an export contains the volume's ID, and the one in the guide is an example.
  const name = new URL(uri).pathname.slice(1)
  assert.match(name, /^vm0~\d+$/)
  writeFileSync(join(demo.dir, 'vm0.xml'), domain(disk!.replace(/vm0~\d+/, name)))
  await Promise.all(['p1', 'p2'].map(startLibvirt))
  await onHost('p1', `virsh create ${demo.dir}/vm0.xml`)
  await keepsCounting()
  // Both daemons have the same address, and the test has no SSH.
  const target = `'qemu+unix:///system?socket=${demo.dir}/libvirt-p2/libvirt-sock' tcp://127.0.0.1`
  await onHost('p1', migrate!.replace('qemu+ssh://p2/system', target))
  await keepsCounting()
  assert.match(await onHost('p2', 'virsh domstate vm0'), 'running')
  assert.not.match(await onHost('p1', 'virsh list'), 'vm0')
  const { head, shared, attachments } = await api.call('volume.show', { params: { name: 'vm0' } })
  assert.equal([head, shared, attachments.length], ['p2', false, 1])
})

/** Waits for 20 more writes. */
async function keepsCounting(): Promise<void> {
  const read = () => readFileSync(consolePath, 'utf8')
  const count = () => read().match(/^count \d+/gm)?.length ?? 0
  const goal = count() + 20
  await poll(limitMs, 200, () => count() >= goal || read().includes('FAILED') || undefined)
  assert.ok(count() >= goal, read())
}

/** Starts a libvirt daemon that sees the directory of `peer` as /var/lib/shoal. */
async function startLibvirt(peer: string): Promise<void> {
  const sockets = join(demo.dir, `libvirt-${peer}`)
  const unconfined = ['security_driver="none"', 'namespaces=[]', 'cgroup_controllers=[]']
  const qemu = ['user="root"', 'group="root"', 'stdio_handler="file"', ...unconfined]
  const script = `
    hostname ${peer}
    mount -t overlay -o lowerdir=${unpackedTree('libvirt-daemon', 'libvirt-clients')}/usr:/usr overlay /usr
    mkdir -p ${sockets}/etc/libvirt
    { cat /etc/passwd; echo libvirt-qemu:x:64055:64055::/:/bin/false; } >${sockets}/etc/passwd
    { cat /etc/group; echo libvirt-qemu:x:64055:; } >${sockets}/etc/group
    mount -t overlay -o lowerdir=${sockets}/etc:/etc overlay /etc
    for dir in /etc/libvirt /run /var/lib /var/log /var/cache; do mount -t tmpfs tmpfs $dir; done
    printf '%s\\n' '${qemu.join("' '")}' >/etc/libvirt/qemu.conf
    printf '%s\\n' 'host_uuid="${randomUUID()}"' 'auth_unix_rw="none"' >/etc/libvirt/libvirtd.conf
    mkdir /run/libvirt /var/lib/shoal
    mount --bind ${sockets} /run/libvirt
    mount --bind ${demo.peer(peer).dir} /var/lib/shoal
    libvirtd`
  // The PID namespace ends QEMU together with its daemon.
  const namespaces = ['--mount', '--uts', '--pid', '--mount-proc', '--kill-child']
  const stdio: ['ignore', 'inherit', 'inherit'] = ['ignore', 'inherit', 'inherit']
  daemons.push(spawn('unshare', [...namespaces, 'sh', '-ec', script], { stdio }))
  assert.ok(
    await poll(hangGuardMs, 100, () => existsSync(join(sockets, 'libvirt-sock')) || undefined),
  )
}

/** Runs a script with the libvirt daemon and the Shoal daemon of `peer`. */
function onHost(peer: string, script: string): Promise<string> {
  const { pid } = daemons[peer === 'p1' ? 0 : 1]!
  const inside = [`--mount=/proc/${pid}/ns/mnt`, `--pid=/proc/${pid}/ns/pid_for_children`]
  const path = `PATH=${join(root, 'bin')}:${process.env.PATH}`
  return tool('nsenter', ...inside, 'env', path, 'sh', '-ec', script)
}

/** Returns the definition of a machine with this disk, which boots into `init`. */
function domain(disk: string): string {
  const kernel = execFileSync(join(root, 'test/vm/prepare'), { encoding: 'utf8' }).trim()
  mkdirSync(join(demo.dir, 'initramfs'))
  writeFileSync(join(demo.dir, 'initramfs/init'), init, { mode: 0o755 })
  const pack = `{ cat ${kernel}/initramfs.gz; echo init | cpio -o -H newc --quiet | gzip; } >../initrd`
  execFileSync('sh', ['-ec', pack], { cwd: join(demo.dir, 'initramfs') })
  return `<domain type='qemu'>
    <name>vm0</name>
    <memory unit='MiB'>192</memory>
    <os>
      <type arch='x86_64' machine='pc'>hvm</type>
      <kernel>${kernel}/vmlinuz</kernel>
      <initrd>${demo.dir}/initrd</initrd>
      <cmdline>console=ttyS0 quiet mitigations=off norandmaps</cmdline>
    </os>
    <devices>
      ${disk}
      <serial type='file'><source path='${consolePath}' append='on'/></serial>
      <controller type='usb' model='none'/>
      <memballoon model='none'/>
    </devices>
  </domain>`
}

test.run()
