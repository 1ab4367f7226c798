// Gives a real systemd the units and the fstab entries that Shoal generates, with each form of name and path.
// The file runs itself again in namespaces, with a user manager as in helpers/services/namespace-server.ts.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Fstab } from '../../../src/filesystems/fstab.ts'
import {
  coverCommands,
  MountPoints,
} from '../../../src/services/failover/workloads/mount-points.ts'
import { showUnits, systemctl } from '../../../src/services/failover/workloads/systemd.ts'
import { UnitGate } from '../../../src/services/failover/workloads/unit-gate.ts'
import type { WorkloadSpec } from '../../../src/services/failover/workloads/workload-server.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('namespaces')

if (process.argv[2] !== 'isolated') {
  const manager = installedProgram('systemd', '/lib/systemd/systemd')
  const inner = `echo $$ >"$0/cgroup.procs"; mount -t tmpfs none /run; mount -t tmpfs none /etc/systemd
    mkdir -p /etc/systemd/user /run/systemd/system /run/lock; ln -s user /etc/systemd/system
    XDG_RUNTIME_DIR=/run ${manager} --user --unit=basic.target & "$@" isolated`
  const outer = `[ -e /sys/fs/cgroup/cgroup.procs ] || mount -t cgroup2 none /sys/fs/cgroup
    group=/sys/fs/cgroup/shoal-units-$$; mkdir $group; trap 'find $group -type d -delete' EXIT
    unshare --mount --net --pid --fork --kill-child --mount-proc sh -ec "$0" $group "$@"`
  const self = [process.execPath, ...process.execArgv, import.meta.filename]
  const args = ['--mount', 'sh', '-ec', outer, inner, ...self]
  process.exit(spawnSync('unshare', args, { stdio: 'inherit' }).status ?? 1)
}

const test = suite('generated units')
const unitDir = '/etc/systemd/user'
const runDir = '/run/shoal/services/0a1b-w7'
const service = '[Service]\nExecStart=/bin/sleep infinity\n'

async function install(name: string, files: Record<string, string>, listed = Object.keys(files)) {
  for (const [file, text] of Object.entries(files)) writeFileSync(`${unitDir}/${file}`, text)
  await systemctl('daemon-reload')
  const note = JSON.stringify({ dir: '/srv/100% "ü"\n\\' })
  const gate = new UnitGate(name, runDir, note, [])
  await gate.install(listed, await showUnits(listed))
  return gate
}

before(test, () => until('systemd', () => existsSync('/run/systemd/private')))

test('systemd accepts the gate for each form of name, and each type of unit', async () => {
  const long = `${'x'.repeat(92)}.service`
  const files = {
    'A_b:c.d-e.service': service,
    'db@.service': service,
    [long]: service,
    'app.service': `${service}ExecCondition=/bin/true\n`,
    'app.socket': '[Socket]\nListenStream=/run/app.sock\n',
    'app.timer': '[Timer]\nOnActiveSec=1d\n',
    'app.path': '[Path]\nPathExists=/run/app\n',
    'app-sub.slice': '[Slice]\n',
    'app.target': '[Unit]\nDescription=App\n',
  }
  const listed = Object.keys(files).map(one => one.replace('@', '@15-main'))
  for (const name of ['0', 'a.b_c-', 'a.target', 'n'.repeat(63)]) {
    const gate = await install(name, files, listed)
    // This also loads the units that the target wants.
    const verify = 'XDG_RUNTIME_DIR=/run/lock systemd-analyze verify --user --man=no "$0" 2>&1'
    assert.is((await tool('sh', '-c', verify, gate.target)).trim(), '')
    await systemctl('start', '--', gate.target)
    const services = await showUnits(listed.filter(one => one.endsWith('.service')))
    assert.equal([...new Set(services.map(one => one.MainPID))], ['0'])
    await systemctl('stop', '--', gate.target)
    await gate.remove()
  }
})

test('a gate that a later drop-in has reset is reported, unlike one that it extends', async () => {
  const dropIn = 'web.service.d/zz.conf'
  mkdirSync(`${unitDir}/web.service.d`)
  const installWith = (line: string) =>
    install('web', { 'web.service': service, [dropIn]: `[Service]\n${line}\n` }, ['web.service'])
  await installWith('ExecCondition=/bin/true')
  const { message } = await failure(installWith('ExecCondition='), 'refused')
  assert.match(message, 'web.service, which could start on a standby')
})

test('the boot covers the mount points before the daemon starts, which can undo that', async () => {
  const dir = '/run/data@1.x+'
  const volumes = [null, '/run/missing', dir].map((dir, id) => ({ id, name: `v${id}`, dir }))
  const spec = { volumes } as WorkloadSpec
  await tool('install', '-d', '-o', '7', '-g', '8', '-m', '750', dir)
  // A user manager has no such target of its own.
  writeFileSync(`${unitDir}/sysinit.target`, '[Unit]\nDescription=Boot\n')
  writeFileSync(`${unitDir}/early.service`, service)
  await systemctl('daemon-reload')
  const gate = new UnitGate('early', runDir, '', coverCommands(spec, runDir))
  await gate.install(['early.service'], await showUnits(['early.service']))
  const boot = async () => {
    await systemctl('stop', 'sysinit.target', 'shoal-service-early-cover.service')
    await systemctl('start', 'sysinit.target')
  }
  await boot()
  writeFileSync(`${dir}/database`, '')
  assert.is(await tool('stat', '-c', '%u %g %a', dir), '7 8 750\n')
  await new MountPoints(spec, runDir).uncover()
  assert.equal(readdirSync(dir), [])
  await boot()
  assert.equal(readdirSync(runDir), [], 'the daemon is in charge')
  await gate.remove()
  assert.not.match(await tool('find', `${unitDir}/`), 'shoal-service-early')
  rmSync(runDir, { recursive: true })
})

test('systemd loads the entry in fstab for each form of path, and a skipped one is reported', async () => {
  const names = [
    'a b',
    'a\tb',
    'a\\b',
    '100%i',
    'ü#"\'$x',
    '.a-b',
    `${'d'.repeat(200)}/${'e'.repeat(200)}`,
  ]
  const dirs = names.map(name => `/srv/${name}`)
  // The generator skips the mount points of the kernel's own file systems.
  const skipped = '/dev/console'
  const path = '/run/fstab'
  const fstab = new Fstab(path)
  for (const dir of [...dirs, skipped])
    await fstab.set({ device: '/dev/shoal/db.0-a@snap', id: 1, dir, type: 'ext4', options: ['ro'] })
  const generator = '/lib/systemd/system-generators/systemd-fstab-generator'
  await tool('env', `SYSTEMD_FSTAB=${path}`, generator, unitDir, unitDir, unitDir)
  await systemctl('daemon-reload')
  for (const dir of dirs) assert.is(await fstab.whyIgnored(dir), null)
  assert.match((await fstab.whyIgnored(skipped)) ?? '', 'systemd has not loaded the entry')
})

test.run()
