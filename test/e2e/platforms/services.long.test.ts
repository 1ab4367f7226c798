// Runs PostgreSQL under systemd, a domain under libvirt and a floating NBD export on two servers, and lets
// those fail (docs/operating/services.md). test/vm/services adds real kernels and devices.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { holdTimeMs } from '../../../src/services/failover/plan.ts'
import { before } from '../../helpers/before.ts'
import { type OpenClient, openClient } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { installMinio } from '../../helpers/object-stores/minio.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { NamespaceServer } from '../../helpers/services/namespace-server.ts'
import { type Fault, faults, isolate, TwoServers } from '../../helpers/services/two-servers.ts'
import { sleep } from '../../helpers/sleep.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('running systemd and libvirt')
await isolate(async () => {
  installMinio()
  installedProgram('libvirt-daemon', '/usr/sbin/libvirtd')
  installedProgram('libvirt-clients', '/usr/bin/virsh')
  installedProgram('libnbd-bin', '/usr/bin/nbdfuse')
  // From its sources, a daemon can take longer than the hold time to restart.
  const program = makeProgram(packageRoot, 'test/helpers/services/loop-device-daemon.ts')
  process.on('exit', program.remove)
  process.env.SHOAL_TEST_PROGRAM = program.dir
})
const test = suite('services')
const pair = new TwoServers((number, dir) => new NamespaceServer(number, dir), 2_000)
const [n1] = pair.servers
const onBoth = (script: string) => Promise.all(pair.servers.map(one => one.run(script)))
const refusal = (command: string) => n1.run(`! shoal ${command} 2>&1`)
let client: OpenClient
let uri = ''

const domain = `<domain type='qemu'>
  <name>vm0</name><uuid>${'1'.repeat(32)}</uuid><memory unit='MiB'>16</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices><controller type='usb' model='none'/><memballoon model='none'/>
    <disk type='block'><driver type='raw' cache='none'/><target dev='vda'/><source dev='/run/links/vm0'/></disk>
  </devices></domain>`

const daemonFaults: Record<string, Fault> = {
  'a pause of the control process': async server => {
    await server.run('systemctl kill --kill-whom=main -s STOP shoal')
    return () => server.run('systemctl kill --kill-whom=main -s CONT shoal')
  },
}

/** Writes a new pattern to one block after another while `work` runs, and then verifies the last ones. */
async function whileWriting(work: () => Promise<unknown>): Promise<void> {
  const written = new Map<number, number>()
  const state = { isDone: false, errors: 0 }
  const write = async () => {
    for (let at = 0; !state.isDone; at++, await sleep(250)) {
      const byte = 1 + ((at + rounds) % 251)
      if (await client.write((at % 4096) * 4096, byte)) written.set(at % 4096, byte)
      else state.errors++
    }
  }
  rounds++
  await Promise.all([write(), work().finally(() => Object.assign(state, { isDone: true }))])
  assert.is(state.errors, 0)
  for (const [at, byte] of written)
    assert.match(await client.run(`read -P ${byte} ${at * 4096} 4096`), /^\s*read 4096/)
}
let rounds = 0

const diskOf = async (server: NamespaceServer) =>
  (await server.run('readlink /run/links/vm0')).trim()

before(test, async () => {
  await tool('sysctl', '-q', 'net.ipv4.tcp_keepalive_time=2', 'net.ipv4.tcp_keepalive_intvl=2')
  await pair.up()
  await pair.startDatabase()
})

test.after(async () => {
  client?.close()
  for (const { name, log } of pair.servers)
    console.log(name, log.match(/^.*service.*$/gm)?.join('\n'))
  await pair.down()
})

test('a service whose units are all of the type oneshot is refused, and none of them starts', async () => {
  await n1.run('shoal volume create once --size 32MiB')
  await onBoth(`mkdir -p /var/once; echo 'unit once.service /var/once' >>/etc/shoal/services.allow
    printf '%s\\n' [Service] Type=oneshot RemainAfterExit=yes 'ExecStart=touch /run/once' >/etc/systemd/user/once.service`)
  const refused = await refusal(
    'service create once --unit once.service --volume once:/var/once --mkfs ext4',
  )
  assert.match(refused, 'once.service keeps no process')
  assert.is(
    (
      await onBoth(
        'find /run /etc/systemd/user -maxdepth 2 -name once -o -name "shoal-service-once*"',
      )
    ).join(''),
    '',
  )
  await n1.run('shoal volume delete once --confirm once')
})

test('maintenance and a cluster file move the database and an export in an orderly way', async () => {
  const keys = join(pair.dir, 'kvm1')
  const [owner, other] = await pair.settle()
  await n1.run(`shoal volume create img --size 16MiB; shoal host create kvm1 --tls-dir ${keys}
    ${codeBlocks('docs/operating/services.md', 'NBD')[0]} shoal service set img --serve-on ${owner.name}`)
  uri = `${(await pair.services(n1)).find(one => one.name === 'img')!.target}?tls-certificates=${keys}`
  client = await openClient(uri, 600)
  await whileWriting(async () => {
    await pair.underLoad(async () => {
      await n1.run(`shoal peer maintenance ${owner.name} on --for 10m`)
      await pair.servedBy(other)
    })
    await owner.run('tail -n 1 /var/log/postgresql/*main.log | grep "is shut down"')
    await n1.run(`shoal peer maintenance ${owner.name} off --wait
      printf '[[service]]\\nname = "%s"\\nserve_on = "${owner.name}"\\n' db img >/run/file.toml
      shoal apply /run/file.toml`)
    await pair.servedBy(owner)
  })
})

test('a domain starts, and cannot be started by hand on the standby', async () => {
  const [owner, other] = await pair.settle()
  await onBoth(`echo "${domain}" >/run/vm0.xml; virsh define /run/vm0.xml
    echo 'domain vm0' >>/etc/shoal/services.allow`)
  await owner.run(`shoal volume create vm0 --size 16MiB; shoal attach vm0
    dd if=${await buildCountingGuest(pair.dir)} of=/run/links/vm0 conv=fsync; shoal detach vm0
    ${codeBlocks('docs/operating/services.md', 'Virtual machines')[0]!.trim()} --peer ${owner.name}`)
  await n1.run(`shoal service set vm0 --add-peer ${other.name}`)
  assert.match(await other.run('! virsh start vm0 2>&1'), 'belongs to the service vm0')
})

test('a daemon that restarts after a crash keeps all three running', async () => {
  const [owner] = await pair.settle()
  const processes = () => owner.run('pgrep -ox postgres; pgrep qemu-system')
  const starts = () => owner.log.split('this peer serves a service').length
  const [running, started] = [await processes(), starts()]
  await whileWriting(async () => {
    await owner.run('systemctl kill --kill-whom=main -s KILL shoal')
    await pair.until('the new daemon', async () => starts() >= started + 3)
    // Every deadline that the former daemon has set passes in this time.
    await sleep(holdTimeMs(2_000))
  })
  assert.is(await processes(), running)
  assert.is((await pair.settle())[0], owner)
})

for (const [name, fault] of Object.entries({ ...faults, ...daemonFaults }))
  test(`all three move after ${name}, and lose no write`, async () => {
    let counted = 0
    const inject: Fault = async server => {
      counted = await countedSectors(await diskOf(server as NamespaceServer), pair.dir)
      return fault(server)
    }
    await whileWriting(() =>
      pair.failOver(inject, async (victim, survivor) => {
        const disk = await diskOf(survivor)
        assert.ok(counted > 0 && (await countedSectors(disk, pair.dir)) >= counted)
        const writes = () => survivor.run('virsh domblkstat vm0 vda | grep wr_req')
        const first = await writes()
        await pair.until('writes of the guest', async () => (await writes()) !== first)
        if (name === 'a kill' || name === 'a pause') return
        assert.equal([victim.count('postgres'), victim.count('qemu')], [0, 0])
        assert.not.match(await victim.run('ip address'), '10.0.0.5')
      }),
    )
  })

test('a host that has lost its access does not regain it with a move', async () => {
  const [, other] = await pair.settle()
  await n1.run(
    `shoal export set img --remove-host kvm1; shoal service set img --serve-on ${other.name}`,
  )
  assert.is(await tool('nbdinfo', uri).catch(() => 'refused'), 'refused')
  await n1.run('shoal export set img --host kvm1')
  await pair.until('the access', () => tool('nbdinfo', uri))
})

test('a unit that root has not allowed is neither started nor stopped', async () => {
  await n1.run('shoal volume create app --size 32MiB')
  await onBoth(`mkdir -p /var/app; echo 'unit app.service /var/app' >>/etc/shoal/services.allow
    printf '[Service]\\nExecStart=sh -c "echo >>/run/starts; [ ! -e /run/broken ] || exit 7; exec sleep 1d"\\n' \\
      >/etc/systemd/user/app.service`)
  for (const flags of [
    'libvirtd.service --volume app:/run',
    'app.service --volume app:/etc/cron.d',
  ])
    assert.match(await refusal(`service create app --unit ${flags}`), 'its root has not allowed')
  await onBoth('systemctl is-active libvirtd; [ ! -e /run/starts ]')
})

test('a start that fails is tried three times on each peer, and the finding has its error', async () => {
  await n1.run(`shoal service create app --unit app.service --volume app:/var/app --mkfs ext4
    shoal service set app --disable`)
  await onBoth('touch /run/broken; : >/run/starts')
  await refusal('service set app --enable')
  const finding = (await pair.status(n1)).reasons.find(one => one.code === 'service_down')
  assert.match(finding!.message, /n1: app.service has failed: exit-code, status 7.*n2: app/)
  assert.equal(await onBoth('rm /run/broken; wc -l </run/starts'), ['3\n', '3\n'])
  await n1.run('shoal service set app --enable; shoal service delete app --confirm app')
  await onBoth('! systemctl is-active app')
  await pair.until('the end of the mounts', () => onBoth('! mountpoint /var/app'))
})

test('a standby covers its mount point, and is unfit with a line in fstab', async () => {
  await n1.run(`shoal service create app --unit app.service --volume app:/var/app
    shoal service set app --serve-on ${pair.servers[1].name}`)
  await pair.until('the cover', () => n1.run('grep "^shoal-standby /var/app " /proc/mounts'))
  await n1.run('mkdir /var/app/data')
  await n1.run(`echo '/run/links/app /mnt ext4 x-shoal 0 0' >/etc/fstab`)
  await pair.until('the report', () => n1.run('shoal service show app | grep "unfit.*fstab"'))
  await n1.run(': >/etc/fstab; shoal service delete app --confirm app')
  await pair.until('the end of the covers', () => onBoth('! mountpoint /var/app'))
  await n1.run('[ ! -e /var/app/data ]')
})

test.run()
