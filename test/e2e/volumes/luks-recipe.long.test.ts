// Runs the guide's recipe for a peer directory on LUKS with a real tang server, as far as that needs no
// device-mapper: whether clevis obtains a passphrase that opens the header. It never maps or mounts
// the device.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram, unpackedTree } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { until } from '../../helpers/until.ts'

const test = suite('LUKS recipe')
const dir = mkdtempSync(join(tmpdir(), 'shoal-luks-'))
const [keys, device] = [join(dir, 'tang'), join(dir, 'device')]
const [, format = '', , unit = '', rebind = ''] = codeBlocks(
  'docs/operating/encryption.md',
  'Protect a stolen server',
)
let [tang, port]: [ChildProcess | undefined, number] = [undefined, 0]
let tree = ''

const shell = (script: string) => tool('sh', '-ec', script)
const opens = (image: string) =>
  shell(`clevis luks pass -d ${image} -s 1 | cryptsetup open --test-passphrase -d - ${image}`).then(
    () => true,
    () => false,
  )

async function startTang(): Promise<void> {
  const listen = `TCP-LISTEN:${port},bind=127.0.0.1,reuseaddr,fork`
  tang = spawn('socat', [listen, `EXEC:${tree}/usr/libexec/tangd ${keys}`], { stdio: 'ignore' })
  await until('tang', async () => (await fetch(`${process.env.TANG}/adv`)).ok)
}

async function stopTang(): Promise<void> {
  if (tang?.kill()) await once(tang, 'exit')
  tang = undefined
}

before(test, async () => {
  // clevis generates its passphrase with pwmake, which needs the dictionary that this package builds.
  installedProgram('cracklib-runtime', '/var/cache/cracklib/cracklib_dict.pwd')
  // Unpacked, the packages start no service and do not change the initramfs.
  tree = unpackedTree('tang', 'clevis-luks', 'cryptsetup-bin', 'socat')
  port = (await findFreePorts(1, systemRandom))[0]!
  const triplet = (await shell('uname -m')).trim()
  Object.assign(process.env, {
    PATH: `${tree}/usr/bin:${tree}/usr/sbin:${process.env.PATH}`,
    LD_LIBRARY_PATH: `${tree}/usr/lib/${triplet}-linux-gnu`,
    TANG: `http://127.0.0.1:${port}`,
    DEVICE: device,
    KEY: join(dir, 'recovery'),
  })
  mkdirSync(keys)
  await tool(`${tree}/usr/libexec/tangd-keygen`, keys)
  writeFileSync(device, '')
  truncateSync(device, 32 * 2 ** 20)
  await startTang()
})
test.after(async () => {
  await stopTang()
  rmSync(dir, { recursive: true })
})

test('the device is bound only to the server with the given thumbprint', async () => {
  await shell(`THUMBPRINT=${'A'.repeat(43)}\n${format}`).then(
    () => assert.unreachable('an unknown server was trusted'),
    ({ message }) => assert.match(message, /Unable to fetch advertisement: .*AAAA/),
  )
  await shell(`THUMBPRINT=$(tang-show-keys ${port})\n${format}`)
  assert.ok(await opens(device))
})

test('away from the server, only the recovery passphrase opens it', async () => {
  await stopTang()
  assert.not(await opens(device))
  await shell('cryptsetup open --test-passphrase --key-file "$KEY" "$DEVICE"')
  await startTang()
  assert.ok(await opens(device))
})

test('a stolen device stays open to a thief on the network until the old keys are deleted', async () => {
  const stolen = join(dir, 'stolen')
  copyFileSync(device, stolen)
  await tool(`${tree}/usr/libexec/tangd-rotate-keys`, '-d', keys)
  await shell(rebind)
  assert.equal([await opens(device), await opens(stolen)], [true, true])
  await shell(`rm ${keys}/.*.jwk`)
  assert.equal([await opens(device), await opens(stolen)], [true, false])
})

test("the unit that unlocks it forms no ordering cycle with Shoal's units", async () => {
  const analyze = installedProgram('systemd', '/usr/bin/systemd-analyze')
  const units = join(dir, 'units')
  mkdirSync(join(units, 'shoal.service.requires'), { recursive: true })
  writeFileSync(join(units, 'shoal-directory.service'), unit)
  await shell(`cd ${units}; cp ${packageRoot}/systemd/shoal* .
    ln -s ../shoal-directory.service shoal.service.requires/`)
  const verify = () => shell(`${analyze} verify --man=no ${units}/shoal.service 2>&1 || true`)
  assert.is(await verify(), '')
  // This is the order that the option _netdev would give it.
  writeFileSync(
    join(units, 'shoal-directory.service'),
    `${unit}[Unit]\nAfter=remote-fs-pre.target\n`,
  )
  assert.match(await verify(), 'ordering cycle')
})

test.run()
