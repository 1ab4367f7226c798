// Tests which machines count as no old image after a crash, on trees that have the layout of sysfs.
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant, type Mutant } from '../../../src/common/mutants.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { hasSurvivedCrash, ServiceMark } from '../../../src/daemon/directory/crash-evidence.ts'

const test = suite('the evidence of a crash')
const top = mkdtempSync(join(tmpdir(), 'shoal-evidence-'))
test.after(() => rmSync(top, { recursive: true }))

const pci = 'pci0000:00/0000:00:01.0'
const sata = `${pci}/ata1/host0/target0:0:0/0:0:0:0/block/sda/sda1`
const subsystem = 'virtual/nvme-subsystem/nvme-subsys0'

/** Returns a peer that is in service. Each drive is a path below /sys/devices, or null for a file. */
async function peerWith(drives: (string | null)[], files = {}, reachable = true) {
  const root = mkdtempSync(join(top, 'machine-'))
  const paths = peerPaths(join(root, 'peer'))
  const disks = drives.map((_, disk_id) => ({ disk_id, path: `${disk_id}` }))
  for (const [path, text] of Object.entries({
    ...files,
    'peer/disks.json': JSON.stringify({ disks }),
  })) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), text)
  }
  mkdirSync(join(root, 'sys/dev/block'), { recursive: true })
  for (const [at, drive] of drives.entries()) {
    if (drive === null) continue
    mkdirSync(join(root, 'sys/devices', drive), { recursive: true })
    symlinkSync(`../../devices/${drive}`, join(root, `sys/dev/block/8:${at}`))
  }
  mkdirSync(paths.run)
  const mark = new ServiceMark(paths.serviceMark)
  await mark.follow({ reachable })
  const deviceAt = async (path: string) => (drives[Number(path)] === null ? null : `8:${path}`)
  return { mark, isTrusted: () => hasSurvivedCrash(paths, { root, deviceAt }) }
}

const isTrusted = async (drives: (string | null)[], files = {}) =>
  (await peerWith(drives, files)).isTrusted()
const transport = (name: string) => ({ [`sys/devices/${subsystem}/nvme0/transport`]: `${name}\n` })

/** Declares a test that must pass, and must fail with each of the `mutants`. */
function rule(name: string, mutants: Mutant[], check: () => Promise<void>): void {
  test(name, async () => {
    await check()
    for (const mutant of mutants) {
      activateMutant(mutant)
      const thrown = await check()
        .catch(error => error)
        .finally(() => activateMutant(null))
      assert.instance(thrown, assert.Assertion, `the mutant ${mutant} is not detected`)
    }
  })
}

test('a physical machine with local drives is no image', async () => {
  const sas = `${pci}/host1/port-1:0/end_device-1:0/target1:0:0/1:0:0:0/block/sdb`
  assert.ok(await isTrusted([sata, sas, `${pci}/nvme/nvme0/nvme0n1`]))
  assert.ok(await isTrusted([`${subsystem}/nvme0n1/nvme0n1p2`], transport('pcie')))
})

const ofDrives: Mutant[] = ['EvidenceOfRemoteDrive', 'EvidenceOfOneDrive']
rule('one disk whose storage can take snapshots removes the evidence', ofDrives, async () => {
  for (const other of [
    null,
    'virtual/block/dm-0',
    'virtual/block/zd0',
    'platform/host3/session1/target3:0:0/3:0:0:0/block/sdc',
    `${pci}/host4/rport-4:0-1/target4:0:0/4:0:0:0/block/sdd`,
    `${pci}/virtio2/host5/target5:0:0/5:0:0:0/block/sde`,
    `${subsystem}/nvme0n1`,
  ])
    assert.not(await isTrusted([sata, other], transport('tcp')), `${other}`)
})

rule(
  'a virtual machine, and a peer without disks, have no evidence',
  ['EvidenceOfGuest'],
  async () => {
    assert.not(await isTrusted([sata], { 'proc/cpuinfo': 'flags\t: fpu hypervisor\n' }))
    assert.not(await isTrusted([]))
  },
)

rule(
  'a machine that was shut down cleanly may have been copied',
  ['EvidenceAfterShutdown'],
  async () => {
    const peer = await peerWith([sata])
    await peer.mark.remove()
    await peer.mark.follow({ reachable: true })
    await peer.mark.restore()
    assert.not(await peer.isTrusted())
  },
)

rule('an image does not become trusted by a crash', ['EvidenceWithoutLeader'], async () => {
  const peer = await peerWith([sata], {}, false)
  await peer.mark.restore()
  assert.not(await peer.isTrusted())
})

test.run()
